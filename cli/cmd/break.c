/* pawl break: revokes a stuck lock from its holder. */
#include "cli/cmd/commands.h"
#include "cli/common/listing.h"
#include "cli/common/lock_name.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl break [options] NAME\n"
    "\n"
    "Revokes a lock. The old holder can no longer renew it, and the next token is higher.\n"
    "If you can reach the holder, stop that process instead.\n"
    "\n"
    "  redis:       the lock stays reserved until the old holder's lease expires\n"
    "  etcd:        the lock is freed immediately, and the old holder is notified\n"
    "  kubernetes:  as for redis:\n"
    "  postgresql:  the holder's session is terminated\n"
    "  mysql:       the same as redis:\n"
    "  file:        not supported; stop the holder\n"
    "  redlock:     not supported; stop the holder, and the lock expires within its TTL\n"
    "\n"
    "      --immediate   free the lock immediately; only a fence can then stop late writes\n"
    "      --label TEXT  the reason, shown by pawl who and to the old holder (Redis)\n"
    "      --json        print the result as JSON\n"
    "  -w, --wait 5s     how long to wait for the service to reply\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 revoked; 1 already free; 119 unsupported; 120 unreachable; 123 or 124\n"
    "still held by a prepared transaction or a surviving session (PostgreSQL); 125 failed.\n";

/* etcd frees the lock before the old holder notices. Returns a warning about that, or NULL. */
static const char *notification_hint(const char *url, const pawl_break_result *result) {
    if (!result->was_held || result->free_in_ms || strcmp(backend_of_url(url), "etcd") != 0)
        return NULL;
    return "the old holder is notified immediately, or at its next renewal if it is not "
           "watching the lock. Until then, only a fence can stop its writes";
}

static void print_json(const char *name, const char *url, const pawl_break_result *result,
                       const char *hint) {
    json_t *object = json_object();
    json_object_set_new(object, "name", jsonl_string(name));
    json_object_set_new(object, "url", jsonl_string(url));
    json_object_set_new(object, "broken", json_boolean(result->was_held));
    json_object_set_new(object, "holder", jsonl_string(result->was_held ? result->holder : NULL));
    json_object_set_new(object, "token", jsonl_token(result->token));
    json_object_set_new(object, "free_in_ms", json_integer(result->free_in_ms));
    json_object_set_new(object, "hint", jsonl_string(hint));
    print_json_line(object);
}

static void print_text(const char *name, const pawl_break_result *result, const char *hint) {
    char duration[FORMAT_SIZE], token[FORMAT_SIZE] = "";
    print_escaped(stdout, name);
    if (!result->was_held) {
        puts(" is free");
        return;
    }

    format_duration(result->free_in_ms, duration, sizeof duration);
    if (result->token) snprintf(token, sizeof token, ", token %" PRId64, result->token);
    fputs(": revoked from ", stdout);
    print_escaped(stdout, result->holder);
    if (result->free_in_ms)
        printf("%s; free in %s, when the old lease expires\n", token, duration);
    else
        printf("%s; free now%s%s\n", token, hint ? "; " : "", hint ? hint : "");
}

/* Lists the processes to kill when the backend cannot revoke a lock. */
static void log_holders(pawl_client *client, const struct common_options *common,
                        const char *name) {
    struct listing lock = {.detect_slots = !lock_name_is_file(common, name)};
    pawl_error error = PAWL_ERROR_INIT;
    int code = listing_fetch(client, name, common->timeout_ms, &lock, &error);

    for (size_t i = 0; code == PAWL_OK && i < lock.count; i++) {
        const pawl_entry *entry = &lock.entries[i];
        if (!entry->held || !entry->pid) continue;
        log_error(0, name, "held by %s; kill that process", listing_describe(entry, true).text);
    }

    listing_free(&lock);
}

/* NAME is only the first slot of a semaphore. Returns another slot that is held, or 0. */
static int find_other_held_slot(pawl_client *client, const char *name, int64_t wait_ms) {
    char held[PAWL_MAX_SLOTS + 1];
    if (pawl_scan_slots(client, name, PAWL_MAX_SLOTS, wait_ms, held, NULL)) return 0;

    for (int slot = 2; slot <= PAWL_MAX_SLOTS; slot++)
        if (held[slot]) return slot;
    return 0;
}

static int break_lock(pawl_client *client, const struct common_options *common, const char *name,
                      bool immediate) {
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_break(client, name, immediate ? PAWL_BREAK_IMMEDIATE : 0, common->timeout_ms, &result,
                   &error)) {
        int code = log_pawl_error(name, &error);
        if (error.code == PAWL_EUNSUPPORTED) log_holders(client, common, name);
        return code;
    }

    int slot = result.was_held ? 0 : find_other_held_slot(client, name, common->timeout_ms);
    if (slot)
        return log_error(EXIT_FAILED, name,
                         "slot 1 is free, but other slots are held; name the one to revoke, as in "
                         "'%s#%d'",
                         name, slot);

    if (!log_settings.quiet) {
        char *url = display_url(common->url);
        const char *hint = notification_hint(common->url, &result);
        if (common->json)
            print_json(name, url, &result, hint);
        else
            print_text(name, &result, hint);
        free(url);
    }
    return result.was_held ? 0 : EXIT_LOCK_FREE;
}

int cmd_break(int argc, char **argv) {
    /* On Redis, `pawl who` shows this process and its label until the old lease expires. */
    const char *label = "reserved by pawl break";
    bool immediate = false;
    const struct option_spec options[] = {
        {"immediate", OPT_ON, &immediate}, {"label", OPT_TEXT, &label}, {NULL}};
    const struct subcommand subcommand = {
        .name = "break",
        .usage = usage,
        .options = options,
        SUBCOMMAND_QUERY,
        SUBCOMMAND_OPERANDS(1, "NAME"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    common.label = label;

    pawl_client *client;
    code = open_client(&common, argv[1], &client);
    if (code) return code;

    code = break_lock(client, &common, argv[1], immediate);
    pawl_close(client);
    return code;
}
