/* Administrative calls: breaking locks, simulated faults, tokens and initialization. */
#include "api/client.h"
#include "api/queries.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl_private.h"
#include <stdio.h>
#include <string.h>

static int unsupported(const pawl_client *client, const char *predicate, pawl_error *error) {
    return error_set(error, PAWL_EUNSUPPORTED, NULL, "the %s backend %s",
                     client->service.caps.scheme, predicate);
}

/* --- breaking a lock --- */

static void mark_session_lost(pawl_client *client, struct conn *conn) {
    list_for_each (pin, &conn->pins, link)
        lock_mark_lost(container_of(pin, pawl_lock, pin), PAWL_LOST_SESSION,
                       "the connection that held the lock ended: this client broke a lock on it");
    pool_discard(&client->pool, conn);
}

/* Marks this client's locks on `name` as lost if they were granted before the break was sent. */
static void mark_own_locks_lost(pawl_client *client, const char *name, int64_t sent_ns) {
    scheduler_lock(&client->scheduler);
    list_for_each (lock, &client->locks, link) {
        if (lock->state != LOCK_HELD || lock->stats.granted_ns >= sent_ns) continue;
        if (lock->role == ROLE_GROUP || strcmp(lock->name, name) != 0) continue;

        if (lock->pin.conn)
            mark_session_lost(client, lock->pin.conn);
        else
            lock_mark_lost(lock, PAWL_LOST_REVOKED, "this client broke the lock");
    }
    client_leave(client);
}

PAWL_EXPORT int pawl_break(pawl_client *client, const char *name, unsigned flags, int64_t wait_ms,
                           pawl_break_result *ret, pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(client);
    int code = client_start(client, error);
    if (!code) code = client_check_name(client, name, error);
    if (code) return code;
    if (flags & ~PAWL_BREAK_IMMEDIATE)
        return error_set(error, PAWL_EINVALID, NULL, "pawl_break: unknown flags");
    if (!ops->break_lock)
        return unsupported(
            client, "cannot break locks; find the holder with pawl who and stop that process",
            error);

    char holder_info[HOLDER_INFO_SIZE];
    holder_info_encode_marked(HOLDER_INFO_BROKEN, client->label, client->options.pid, holder_info);
    struct lock_request request = {
        .name = name,
        .name_len = strlen(name),
        .holder_info = holder_info,
        .ttl_ms = client->options.ttl_ms,
    };
    random_bytes(request.owner, sizeof request.owner);

    struct admin_call call = queries_admin_call(client, wait_ms);
    struct break_result revoked = {.token = 0};
    int64_t sent_ns = clock_now_ns();
    enum op_result result;

    /* Retry only if the request certainly had no effect. Otherwise the retry could break the next
     * holder's lock. */
    do {
        code = queries_check_out(&call, error);
        if (code) return code;
        result = ops->break_lock(call.conn, &request, flags & PAWL_BREAK_IMMEDIATE, call.deadline,
                                 &revoked, &call.error);
    } while (queries_check_in(&call, result) && result == OP_FAILED);
    if (!request_completed(result)) return request_error(&call.error, error);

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

/* --- simulated faults --- */

struct simulated_loss {
    const struct url *url;
    const char *name;
    uint64_t last_token;
};

static void report_simulated_loss(pawl_client *client, void *data) {
    const struct simulated_loss *loss = data;
    const struct url *url = client->service.url;
    if (strcmp(url->scheme, loss->url->scheme) != 0 || strcmp(url->path, loss->url->path) != 0)
        return;

    list_for_each (lock, &client->locks, link)
        if (lock->state == LOCK_HELD && lock->role != ROLE_GROUP &&
            lock->grant.token <= loss->last_token && slot_belongs_to(lock->name, loss->name))
            lock_mark_lost(lock, PAWL_LOST_REVOKED, "the loss was simulated");
}

PAWL_EXPORT int pawl_simulate(pawl_client *client, int fault, const char *name, pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(client);
    if (!ops->simulate) return unsupported(client, "cannot simulate faults; use mem:", error);
    if (fault < PAWL_FAULT_LOSS || fault > PAWL_FAULT_RECOVERY)
        return error_set(error, PAWL_EINVALID, NULL, "pawl_simulate: unknown fault %d", fault);
    if (fault != PAWL_FAULT_LOSS && name)
        return error_set(error, PAWL_EINVALID, NULL,
                         "pawl_simulate: an outage affects all locks, so the name must be NULL");

    struct simulated_loss loss = {.url = client->service.url, .name = name};
    int code = client_start(client, error);
    if (!code && fault == PAWL_FAULT_LOSS) code = client_check_name(client, name, error);
    if (!code) code = ops->simulate(client->service.backend, fault, name, &loss.last_token, error);
    if (!code && fault == PAWL_FAULT_LOSS) client_for_each(report_simulated_loss, &loss);
    return code;
}

/* --- token counter --- */

static int request_tokens(pawl_client *client, bool advance, uint64_t to, int64_t wait_ms,
                          pawl_tokens *ret, pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(client);
    if (!ops->tokens) return unsupported(client, "has no token counter to inspect", error);

    struct admin_call call = queries_admin_call(client, wait_ms);
    struct token_info info = {0};
    enum op_result result;
    do { /* advancing twice is harmless, so retries are safe */
        int code = queries_check_out(&call, error);
        if (code) return code;
        result = ops->tokens(call.conn, advance, to, call.deadline, &info, &call.error);
    } while (queries_check_in(&call, result));
    if (result != OP_OK) return request_error(&call.error, error);
    if (info.last > INT64_MAX || info.since > INT64_MAX || info.clock_us < 0)
        return error_set(
            error, PAWL_EUNREACHABLE, NULL,
            "the server reported a negative token or time; check its clock and its token counter");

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

#define INIT_TIMEOUT_MS 30000

static int initialize(pawl_client *client, uint64_t floor, int64_t wait_ms, pawl_error *error) {
    int code = client_enter(client, error);
    if (code) return code;
    bool closed = client->state != CLIENT_OPEN;
    client_leave(client);
    if (closed) return context_closed_error(error);

    /* The backend connects by itself, with a single deadline. So a connect timeout needs a separate
     * connection. Its other errors may only mean that the service is not initialized yet. */
    pawl_error cause = PAWL_ERROR_INIT;
    int64_t connect_ms = client->service.caps.connect_timeout_ms;
    if (wait_ms <= 0 && connect_ms && pawl_connect(client, 0, &cause) == PAWL_EUNREACHABLE)
        return request_error(&cause, error);
    if (wait_ms <= 0) wait_ms = INIT_TIMEOUT_MS + connect_ms;

    cause = (pawl_error)PAWL_ERROR_INIT;
    const struct admin_ops *ops = queries_admin_ops(client);
    if (ops->init(client->service.backend, floor, client_deadline(wait_ms), &cause) != OP_OK) {
        /* The caller would take an unsupported server for one that needs no initialization. */
        if (cause.code == PAWL_EUNSUPPORTED && !floor) cause.code = PAWL_EUNSAFE;
        return request_error(&cause, error);
    }

    bool has_warning = !cause.code && *cause.message;
    if (has_warning) error_copy(error, &cause);
    return PAWL_OK;
}

PAWL_EXPORT int pawl_init(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    if (!queries_admin_ops(client)->init)
        return unsupported(client, "needs no initialization", error);
    return initialize(client, 0, wait_ms, error);
}

PAWL_EXPORT int pawl_init_above(pawl_client *client, int64_t floor, int64_t wait_ms,
                                pawl_error *error) {
    if (!queries_admin_ops(client)->init)
        return unsupported(client, "has no floor setting; use pawl token advance --to instead",
                           error);

    int code = token_check_advance(floor, clock_wall_us(), error);
    return code ? code : initialize(client, (uint64_t)floor, wait_ms, error);
}

PAWL_EXPORT const char *pawl_init_script(pawl_client *client) {
    return queries_admin_ops(client)->init_script;
}
