/* The names and tokens of `pawl run` and `pawl hold`, which can acquire a slot or several names. */
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/supervisor/state.h"
#include <string.h>

/* Returns the explanation if two options cannot be combined, or NULL. */
static const char *find_conflict(const struct run_options *options) {
    if (options->shared && options->seals.count)
        return "--seal needs an exclusive lock, because shared holders would fence each other out; "
               "omit --shared or --seal";

    if (options->slots && options->shared)
        return "--slots cannot be combined with --shared; to limit readers, use "
               "pawl run --slots N OTHER pawl run -s NAME";
    if (options->slots && options->also.count)
        return "--slots cannot be combined with --also; use "
               "pawl run --slots N NAME pawl run --also B A";

    if (options->ticket && options->repeat)
        return "--ticket cannot be combined with --repeat, because a ticket works only once";

    if (options->period_offset_ms && !options->period_ms) return "--period-offset needs --once-per";
    if (options->period_ms && options->shared)
        return "--once-per needs a single holder; omit --shared, or use "
               "pawl run --once-per DUR OTHER pawl run -s NAME";
    if (options->period_ms && options->slots)
        return "--once-per needs a single holder; omit --slots, or use "
               "pawl run --once-per DUR OTHER pawl run --slots N NAME";
    if (options->period_ms && options->repeat)
        return "--once-per cannot be combined with --repeat; start pawl from cron or a timer";
    return NULL;
}

int grant_check_options(const struct run_options *options, const char *subcommand) {
    const char *conflict = find_conflict(options);
    if (conflict) return log_error(EXIT_FAILED, NULL, "%s: %s", subcommand, conflict);
    if (grant_count_names(options) > PAWL_MAX_NAMES)
        return log_error(EXIT_FAILED, NULL,
                         "%s: --also can be given at most %d times; use one lock that covers "
                         "several resources",
                         subcommand, PAWL_MAX_NAMES - 1);

    if (strncmp(options->common.url, "mem:", 4) == 0)
        return log_error(EXIT_FAILED, options->name,
                         "cannot use mem: (from %s), because its locks do not exclude other "
                         "processes; use file: or a lock service",
                         options->common.url_source);

    int code = 0;
    for (int i = 0; !code && i < options->also.count; i++) {
        code = reject_url_as_name(options->also.values[i]);
        if (!code) code = lock_name_check(&options->common, options->also.values[i]);
    }
    return code;
}

void grant_set_acquire_options(const struct run_options *options, pawl_acquire_options *acquire) {
    acquire->wait_ms = options->wait_ms;
    acquire->shared = options->shared;
    acquire->ticket = options->ticket;
    acquire->slots = (int)options->slots;
    acquire->also = options->also.values;
    acquire->n_also = (size_t)options->also.count;
}

int grant_count_names(const struct run_options *options) {
    return 1 + options->also.count;
}

const char *grant_name(const struct run_options *options, int slot, int index,
                       char buffer[PATH_MAX]) {
    if (slot > 1) return lock_name_of_slot(options->name, slot, buffer);

    const char *name = index == 0 ? options->name : options->also.values[index - 1];
    return lock_name_canonical(&options->common, name, buffer);
}

int64_t grant_token(const struct run_result *result, int index) {
    return index == 0 ? result->token : result->also_tokens[index - 1];
}

void grant_record(const struct run_options *options, const pawl_lock *lock,
                  struct run_result *result) {
    result->granted = true;
    result->token = pawl_token(lock);
    for (int i = 0; i < options->also.count; i++)
        result->also_tokens[i] = pawl_token_at(lock, (size_t)i + 1);

    /* For the library, a semaphore with one slot is a plain lock. */
    result->slot = options->slots == 1 ? 1 : pawl_slot(lock);
}

void grant_add_to_json(const struct run_options *options, const struct run_result *result,
                       json_t *object) {
    if (result->slot) json_object_set_new(object, "slot", json_integer(result->slot));
    if (options->also.count == 0) return;

    json_t *also = json_array();
    for (int i = 0; i < options->also.count; i++) {
        json_t *name = jsonl_string(options->also.values[i]);
        json_t *token = jsonl_token(result->also_tokens[i]);
        json_array_append_new(also, json_pack("{s:o, s:o}", "name", name, "token", token));
    }
    json_object_set_new(object, "also", also);
}
