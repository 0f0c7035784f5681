/* Adapts libpawl to the Go binding, so that Go needs to know the layout of no public struct.
 *
 * A function takes the fields of its options as arguments. It yields its other results to the host,
 * which collects them in order. bindings/go/generate exports the functions go_* of this file, and
 * each function of libpawl that the binding calls directly. */
#include "os/wasm/host.h"
#include "pawl_binding.h"
#include "pawl_fence.h"
#include "pawl_private.h"
#include <stdio.h>
#include <stdlib.h>

HOST(yield_number) void yield_number(int64_t);
HOST(yield_text) void yield_text(const char *); /* NULL becomes "" */
HOST(mirror) int host_mirror(void *user, int64_t deadline_ns, int reason, const char *cause);
HOST(has_events) void host_has_events(void *user);

static void yield_handle(const void *handle) {
    yield_number((intptr_t)handle);
}

/* --- errors --- */

pawl_error *go_new_error(void) {
    pawl_error *error = malloc(sizeof *error);
    if (error) *error = (pawl_error)PAWL_ERROR_INIT;
    return error;
}

static void yield_failure(const char *message, const char *holder, int reason) {
    yield_text(message);
    yield_text(holder);
    yield_number(reason);
}

void go_describe(const pawl_error *error) {
    yield_failure(error->message, error->holder, error->reason);
}

/* --- clients --- */

/* The host has its own timers, so it ignores PAWL_WAKE_DEADLINE. */
static void wake(int reason, void *user) {
    if (reason == PAWL_WAKE_EVENTS) host_has_events(user);
}

int go_open(const char *url, const char *password, const char *label, int64_t ttl_ms,
            int64_t margin_ms, int64_t max_pending, bool for_correctness, bool fenced, void *user,
            pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.password = password;
    options.label = label;
    if (ttl_ms) options.ttl_ms = ttl_ms;
    options.margin_ms = margin_ms;
    options.max_pending = max_pending;
    options.for_correctness = for_correctness;
    options.flags = PAWL_PROBLEM_EVENTS | (fenced ? PAWL_FENCED : 0);

    pawl_client *client;
    int code = pawl_open(url, &options, &client, error);
    if (code) return code;

    pawl_backend_info info = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(client, &info);
    pawl_mirror_deadlines(client, host_mirror);
    pawl_set_wake(client, wake, user);
    yield_handle(client);
    yield_text(info.scheme);
    return PAWL_OK;
}

/* Returns the type of the event, or 0. Most events only say that an operation has succeeded. */
int go_next_event(pawl_client *client) {
    pawl_event event;
    event.size = sizeof event;
    if (!pawl_next_event(client, &event)) return 0;

    yield_handle(event.user);
    yield_number(event.token);
    yield_text(*event.message && event.lock ? pawl_name(event.lock) : NULL);
    yield_number(event.code);
    yield_failure(event.message, event.holder, event.reason);
    return event.type;
}

int go_break(pawl_client *client, const char *name, bool immediate, int64_t wait_ms,
             pawl_error *error) {
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    int code =
        pawl_break(client, name, immediate ? PAWL_BREAK_IMMEDIATE : 0, wait_ms, &result, error);
    yield_number(result.was_held);
    yield_text(result.holder);
    yield_number(result.token);
    yield_number(result.free_in_ms);
    return code;
}

static int yield_entry(const pawl_entry *entry, void *data) {
    const char *texts[] = {entry->name, entry->label, entry->host, entry->user, entry->command};
    int64_t numbers[] = {entry->pid,    entry->token,    entry->remaining_ms, entry->held,
                         entry->shared, entry->detached, entry->position,     entry->since_ms};
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
        yield_text(texts[i]);
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++)
        yield_number(numbers[i]);
    return 0;
}

int go_inspect(pawl_client *client, const char *name, int64_t wait_ms, pawl_error *error) {
    return pawl_inspect(client, name, wait_ms, yield_entry, NULL, error);
}

int go_metrics(void) {
    for (size_t size = 16 << 10;; size *= 2) {
        char *text = malloc(size);
        if (!text) abort();

        bool fits = pawl_metrics(text, size) < size;
        if (fits) yield_text(text);
        free(text);
        if (fits) return PAWL_OK;
    }
}

int go_version(void) {
    yield_text(pawl_version());
    return PAWL_OK;
}

/* --- locks --- */

void go_grants(const pawl_lock *lock) {
    yield_number(pawl_slot(lock));
    for (size_t i = 0; i < pawl_name_count(lock); i++) {
        yield_text(pawl_name_at(lock, i));
        yield_number(pawl_token_at(lock, i));
    }
}

/* With a budget of 0, the client's thread sends the request. */
int go_acquire(pawl_client *client, const char *name, const char *label, const char *ticket,
               const char *const *also, size_t n_also, int64_t wait_ms, int64_t ttl_ms,
               int64_t max_hold_ms, int slots, bool shared, bool fixed, void *user,
               int64_t budget_ms, pawl_error *error) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.label = label;
    options.ticket = ticket;
    options.also = also;
    options.n_also = n_also;
    options.wait_ms = wait_ms;
    options.ttl_ms = ttl_ms;
    options.max_hold_ms = max_hold_ms;
    options.slots = slots;
    options.shared = shared;
    options.fixed = fixed;

    pawl_lock *lock = NULL;
    int code = budget_ms ? pawl_acquire_begin(client, name, &options, user, budget_ms, &lock, error)
                         : pawl_acquire_async(client, name, &options, user, &lock, error);
    yield_handle(lock);
    return code == PAWL_OK && !budget_ms ? PAWL_EPENDING : code;
}

/* pawl_release_async fails if the client is closing. */
int go_release(pawl_lock *lock, int64_t budget_ms, pawl_error *error) {
    if (!budget_ms && pawl_release_async(lock, NULL) == PAWL_OK) return PAWL_EPENDING;
    return pawl_release_begin(lock, budget_ms, error);
}

int go_detach(pawl_lock *lock, int64_t ttl_ms, pawl_error *error) {
    char ticket[PAWL_TICKET_SIZE] = "";
    int code = pawl_detach(lock, ttl_ms, 0, ticket, error);
    yield_text(ticket);
    return code;
}

/* --- periods; go_once_step takes what go_once_period yields --- */

int go_once_period(pawl_client *client, int64_t length_ms, int64_t offset_ms, pawl_error *error) {
    pawl_period period = PAWL_PERIOD_INIT;
    int code = pawl_once_period(client, length_ms, offset_ms, &period, error);
    yield_text(period.id);
    yield_number(period.now_ms);
    yield_number(period.start_ms);
    yield_number(period.end_ms);
    yield_number(period.length_ms);
    return code;
}

int go_once_step(pawl_lock *lock, bool commits, const char *id, int64_t now_ms, int64_t start_ms,
                 int64_t end_ms, int64_t length_ms, int64_t wait_ms, pawl_error *error) {
    pawl_period period = {sizeof period, now_ms, start_ms, end_ms, length_ms};
    snprintf(period.id, sizeof period.id, "%s", id);
    if (commits) return pawl_once_commit(lock, &period, wait_ms, error);

    int is_done = 0;
    int code = pawl_once_check(lock, &period, wait_ms, &is_done, error);
    yield_number(is_done);
    return code;
}

/* --- fences --- */

#define GRANT_PARAMETERS const char *name, int64_t token, const char *backend
#define GRANT (&(pawl_grant){sizeof(pawl_grant), name, token, backend})

static pawl_seal_mode seal_mode(bool is_strict) {
    return is_strict ? PAWL_SEAL_STRICT : PAWL_SEAL_REPEATABLE;
}

int go_seal_directory(const char *path, GRANT_PARAMETERS, bool is_strict, int64_t seal_id,
                      const char *writer, int64_t wait_ms, pawl_error *error) {
    pawl_fence_options options = {sizeof options, wait_ms, writer, .seal_id = seal_id};
    return pawl_seal_directory(path, GRANT, seal_mode(is_strict), &options, error);
}

int go_open_draft(const char *path, GRANT_PARAMETERS, bool single_use, const char *writer,
                  int64_t wait_ms, pawl_error *error) {
    pawl_fence_options options = {sizeof options, wait_ms, writer, single_use};
    pawl_draft *draft = NULL;
    int code = pawl_draft_open(path, GRANT, &options, &draft, error);
    yield_handle(draft);
    return code;
}

static int yield_texts(int code, char ***texts) {
    if (code) return code;

    for (char **text = *texts; *text; text++)
        yield_text(*text);
    pawl_fence_free(*texts);
    return PAWL_OK;
}

int go_install_sql(const char *dialect, pawl_error *error) {
    char **texts;
    return yield_texts(pawl_install_sql(dialect, &texts, error), &texts);
}

int go_fence_sql(const char *dialect, GRANT_PARAMETERS, pawl_error *error) {
    char **texts;
    return yield_texts(pawl_fence_sql(dialect, GRANT, &texts, error), &texts);
}

int go_seal_sql(const char *dialect, GRANT_PARAMETERS, bool is_strict, pawl_error *error) {
    char **texts;
    return yield_texts(pawl_seal_sql(dialect, GRANT, seal_mode(is_strict), &texts, error), &texts);
}

int go_fence_lua(const char *script, GRANT_PARAMETERS, pawl_error *error) {
    char **texts;
    return yield_texts(pawl_fence_lua(script, GRANT, &texts, error), &texts);
}

int go_seal_lua(GRANT_PARAMETERS, bool is_strict, pawl_error *error) {
    char **texts;
    return yield_texts(pawl_seal_lua(GRANT, seal_mode(is_strict), &texts, error), &texts);
}
