/* Administrative calls: listing and breaking locks, the token counter, and initialization. */
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/metrics.h"
#include "base/token.h"
#include "core/client.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <string.h>

/* --- listing locks --- */

struct inspection {
    pawl_entry_fn *fn;
    void *data;
    bool delivered; /* a retry would repeat entries */
};

static bool deliver_entry(const struct lock_record *record, void *data) {
    struct inspection *inspection = data;
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry,
                        .name = record->name,
                        .token = (int64_t)record->token,
                        .since_ms = record->since_ms,
                        .remaining_ms = record->remaining_ms < 0 ? 0 : record->remaining_ms,
                        .held = record->position == 0,
                        .shared = record->shared,
                        .position = record->position};
    holder_info_parse(record->holder_info, &holder_info, &entry);
    inspection->delivered = true;
    bool keep_going = inspection->fn(&entry, inspection->data) == 0;
    holder_info_free(&holder_info);
    return keep_going;
}

PAWL_EXPORT int pawl_inspect(pawl_client *client, const char *name, int64_t wait_ms,
                             pawl_entry_fn *fn, void *data, pawl_error *error) {
    struct pool_conn *conn;
    struct inspection inspection = {fn, data, false};
    pawl_error op_error = PAWL_ERROR_INIT;
    enum op_result result;
    int code = name ? client_check_name(name, error) : PAWL_OK;
    int attempts = 0;
    if (!code) code = client_enter(client, error);
    if (code) return code;

    const struct deadline deadline = client_deadline(client, wait_ms);
    do {
        code = pool_checkout(client, POOL_ANY, deadline, &conn, error);
        if (code) return code;
        result =
            client->ops->list(conn->handle, name, deliver_entry, &inspection, deadline, &op_error);
    } while (pool_checkin_should_retry(client, conn, result, &op_error, deadline, &attempts) &&
             !inspection.delivered);
    if (result == OP_OK) return PAWL_OK;

    return request_error(&op_error, error);
}

/* --- breaking a lock --- */

/* Marks this client's locks on `name` as lost if they were granted before the break was sent. */
static void mark_own_locks_lost(pawl_client *client, const char *name, int64_t sent_ns) {
    pthread_mutex_lock(&client->mutex);
    list_for_each (lock, &client->locks, link) {
        if (lock->state != LOCK_HELD || lock->stats.granted_ns >= sent_ns) continue;
        if (strcmp(lock->name, name) != 0) continue;

        if (lock->conn)
            pool_mark_dead_locked(client, lock->conn, "this client broke a lock on it");
        else
            lock_mark_lost_locked(lock, PAWL_LOST_REVOKED, "this client broke the lock");
    }
    pthread_mutex_unlock(&client->mutex);
}

PAWL_EXPORT int pawl_break(pawl_client *client, const char *name, unsigned flags, int64_t wait_ms,
                           pawl_break_result *ret, pawl_error *error) {
    struct pool_conn *conn;
    struct break_result revoked = {.token = 0};
    pawl_error op_error = PAWL_ERROR_INIT;
    enum op_result result;
    int code = client_enter(client, error);
    int attempts = 0;
    if (!code) code = client_check_name(name, error);
    if (code) return code;
    if (flags & ~PAWL_BREAK_IMMEDIATE)
        return error_set(error, PAWL_EINVALID, NULL, "pawl_break: unknown flags");
    if (!client->ops->break_lock)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "the %s backend cannot break locks; find the holder with pawl who and "
                         "stop that process",
                         client->ops->caps.scheme);
    const struct deadline deadline = client_deadline(client, wait_ms);
    struct lock_request request = {.name = name,
                                   .name_len = strlen(name),
                                   .holder_info = client->holder_info,
                                   .ttl_ms = client->options.ttl_ms};
    random_bytes(request.owner, sizeof request.owner);
    int64_t sent_ns = client_now(client);

    /* Retry only if the request certainly had no effect. Otherwise the retry could break the next
     * holder's lock. */
    do {
        /* The request must not travel on a connection that it terminates. */
        code = pool_checkout(client, POOL_DEDICATED, deadline, &conn, error);
        if (code) return code;
        result = client->ops->break_lock(conn->handle, &request, flags & PAWL_BREAK_IMMEDIATE,
                                         deadline, &revoked, &op_error);
    } while (pool_checkin_should_retry(client, conn, result, &op_error, deadline, &attempts) &&
             result == OP_FAILED);
    if (!request_completed(result)) return request_error(&op_error, error);

    mark_own_locks_lost(client, name, sent_ns);
    pawl_break_result broken = {.size = sizeof broken, .was_held = result == OP_OK};
    if (result == OP_OK) {
        holder_info_describe(revoked.holder, broken.holder, sizeof broken.holder);
        broken.token = (int64_t)revoked.token;
        broken.free_in_ms = revoked.free_in_ms;
    }

    abi_struct_write(ret, &broken);
    return PAWL_OK;
}

/* --- token counter --- */

static int request_tokens(pawl_client *client, bool advance, uint64_t to, int64_t wait_ms,
                          pawl_tokens *ret, pawl_error *error) {
    struct pool_conn *conn;
    struct token_info info = {0};
    pawl_error op_error = PAWL_ERROR_INIT;
    enum op_result result;
    int code = client_enter(client, error);
    int attempts = 0;
    if (code) return code;

    const struct deadline deadline = client_deadline(client, wait_ms);
    do { /* advancing twice is harmless, so retries are safe */
        code = pool_checkout(client, POOL_ANY, deadline, &conn, error);
        if (code) return code;
        result = client->ops->tokens(conn->handle, advance, to, deadline, &info, &op_error);
    } while (pool_checkin_should_retry(client, conn, result, &op_error, deadline, &attempts));
    if (result != OP_OK) return request_error(&op_error, error);

    int64_t skew_us = info.clock_us - clock_wall_us();
    if (info.clock_us && client->url->n_hosts)
        metrics_skew(&process_metrics, client->url->hosts[0].host, skew_us);
    pawl_tokens tokens = {
        sizeof tokens, (int64_t)info.last, (int64_t)info.since, info.clock_us, "", ""};
    snprintf(tokens.stored_id, sizeof tokens.stored_id, "%s", info.stored_id);
    snprintf(tokens.server_id, sizeof tokens.server_id, "%s", info.server_id);
    abi_struct_write(ret, &tokens);
    return PAWL_OK;
}

PAWL_EXPORT int pawl_tokens_get(pawl_client *client, int64_t wait_ms, pawl_tokens *ret,
                                pawl_error *error) {
    return request_tokens(client, false, 0, wait_ms, ret, error);
}

PAWL_EXPORT int pawl_tokens_advance(pawl_client *client, int64_t to, int64_t wait_ms,
                                    pawl_tokens *ret, pawl_error *error) {
    int code = to ? token_check_advance(to, clock_wall_us(), error) : PAWL_OK;
    if (code) return code;
    return request_tokens(client, true, (uint64_t)to, wait_ms, ret, error);
}

/* --- initialization --- */

/* Passes an error, or the warning of a successful call, to the caller. */
static int finish_init(enum op_result status, const pawl_error *op_error, pawl_error *error) {
    if (status == OP_OK && (op_error->code || !*op_error->message)) return PAWL_OK;
    error_copy(error, op_error);
    if (status == OP_OK) return PAWL_OK;
    return op_error->code ? op_error->code : PAWL_EUNREACHABLE;
}

PAWL_EXPORT int pawl_init(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    pawl_error op_error = PAWL_ERROR_INIT;
    int code = client_enter(client, error);
    if (code) return code;
    if (!client->ops->init)
        return error_set(error, PAWL_EUNSUPPORTED, NULL, "the %s backend needs no initialization",
                         client->ops->caps.scheme);
    return finish_init(
        client->ops->init(client->backend, client_deadline(client, wait_ms), &op_error), &op_error,
        error);
}

PAWL_EXPORT int pawl_init_above(pawl_client *client, int64_t floor, int64_t wait_ms,
                                pawl_error *error) {
    pawl_error op_error = PAWL_ERROR_INIT;
    int code = client_enter(client, error);
    if (code) return code;
    if (!client->ops->init_above)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "the %s backend has no floor setting; use pawl token advance --to instead",
                         client->ops->caps.scheme);
    code = token_check_advance(floor, clock_wall_us(), error);
    if (code) return code;
    return finish_init(client->ops->init_above(client->backend, (uint64_t)floor,
                                               client_deadline(client, wait_ms), &op_error),
                       &op_error, error);
}

PAWL_EXPORT const char *pawl_init_script(pawl_client *client) {
    return client->ops->init_script ? client->ops->init_script() : NULL;
}
