/* The public functions that connect, verify and extend, and connections for admin operations. */
#include "api/queries.h"
#include "api/client.h"
#include "api/group.h"
#include "base/export.h"
#include "core/wait.h"
#include "os/clock.h"

static int await_result(struct query *query, pawl_error *error) {
    struct task_wait wait = {
        .task = &query->task, .is_done = query_is_finished, .until_ns = INT64_MAX};
    wait_for_task(query->client, &wait);
    return query_result(query, error);
}

/* Returns request.connect_ms for a `wait_ms` parameter. */
static int connect_ms_of(const pawl_client *client, int64_t wait_ms) {
    return wait_ms > 0 ? 0 : service_connect_ms(&client->service.caps);
}

/* Runs a query to its end. After PAWL_OK, the caller owns *ret unless `ret` is NULL. */
static int run_query(pawl_client *client, enum query_type type, pawl_lock *lock,
                     struct deadline deadline, int connect_ms, struct query **ret,
                     pawl_error *error) {
    struct query *query;
    int code = client_enter(client, error);
    if (code) return code;

    code = query_start(client, type, lock, deadline.at_ns, &query, error);
    if (code == PAWL_OK) {
        query->request.connect_ms = connect_ms;
        code = await_result(query, error);
        if (ret) query_extend(query, clock_now_ns());
        if (code == PAWL_OK && ret)
            *ret = query;
        else
            query_dispose(query);
    }
    client_leave(client);
    return code;
}

static int check_capacity(const pawl_client *client, pawl_error *error) {
    if (client->state != CLIENT_OPEN) return context_closed_error(error);
    if ((int64_t)client->n_queries < client->options.max_pending) return PAWL_OK;

    return error_set(error, PAWL_EOVERLOAD, NULL,
                     "this client already has %zu verify or connect calls with unread results; "
                     "read its events, or raise max_pending",
                     client->n_queries);
}

static int start_async(pawl_client *client, enum query_type type, pawl_lock *lock, int64_t wait_ms,
                       void *user, pawl_error *error) {
    struct query *query = NULL;
    int code = client_enter(client, error);
    if (code) return code;

    code = check_capacity(client, error);
    if (!code)
        code = query_start(client, type, lock, client_deadline(wait_ms).at_ns, &query, error);
    if (!code) {
        query->request.connect_ms = connect_ms_of(client, wait_ms);
        query->is_async = true;
        query->user = user;
    }
    client_leave(client);
    return code;
}

PAWL_EXPORT int pawl_connect(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    return run_query(client, QUERY_CONNECT, NULL, client_deadline(wait_ms),
                     connect_ms_of(client, wait_ms), NULL, error);
}

PAWL_EXPORT int pawl_connect_async(pawl_client *client, int64_t wait_ms, void *user,
                                   pawl_error *error) {
    return start_async(client, QUERY_CONNECT, NULL, wait_ms, user, error);
}

PAWL_EXPORT int pawl_scan_slots(pawl_client *client, const char *name, int n_slots, int64_t wait_ms,
                                char *ret_held, pawl_error *error) {
    struct query *query;
    assert(n_slots > 0 && n_slots <= PAWL_MAX_SLOTS);

    int code = client_check_name(client, name, error);
    if (!code) code = group_check_slot_name(client, name, error);
    if (!code) code = client_enter(client, error);
    if (code) return code;

    code = query_start_scan(client, name, n_slots, client_deadline(wait_ms).at_ns, &query, error);
    if (code == PAWL_OK) {
        query->request.connect_ms = connect_ms_of(client, wait_ms);
        code = await_result(query, error);
        for (int slot = 0; slot <= n_slots; slot++)
            ret_held[slot] = code == PAWL_OK && slot_set_has(&query->scan->held, slot);
        query_dispose(query);
    }
    client_leave(client);
    return code;
}

PAWL_EXPORT int pawl_verify(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    return run_query(lock->client, QUERY_VERIFY, lock, client_deadline(wait_ms),
                     connect_ms_of(lock->client, wait_ms), NULL, error);
}

PAWL_EXPORT int pawl_verify_async(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    return start_async(lock->client, QUERY_VERIFY, lock, wait_ms, lock->user, error);
}

PAWL_EXPORT int pawl_extend(pawl_lock *lock, int64_t ttl_ms, int64_t wait_ms, pawl_error *error) {
    pawl_client *client = lock->client;
    if (!lock->request.fixed)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "cannot extend a lock that is renewed automatically; acquire it with a fixed lease");

    int code = client_round_fixed_ttl(client, &ttl_ms, error);
    if (!code) code = client_enter(client, error);
    if (code) return code;

    struct query *query;
    code = query_start(client, QUERY_EXTEND, lock, client_deadline(wait_ms).at_ns, &query, error);
    if (code == PAWL_OK) {
        query->request.connect_ms = connect_ms_of(client, wait_ms);
        query->ttl_ms = ttl_ms;
        code = await_result(query, error);
        query_dispose(query);
    }
    client_leave(client);
    return code;
}

/* --- admin operations --- */

const struct admin_ops *queries_admin_ops(const pawl_client *client) {
    static const struct admin_ops none;
    return client->service.ops->admin ? client->service.ops->admin : &none;
}

struct admin_call queries_admin_call(pawl_client *client, int64_t wait_ms) {
    return (struct admin_call){.client = client,
                               .started_ns = clock_now_ns(),
                               .deadline = client_deadline(wait_ms),
                               .connect_ms = connect_ms_of(client, wait_ms)};
}

int queries_check_out(struct admin_call *call, pawl_error *error) {
    int code = run_query(call->client, QUERY_CHECKOUT, NULL, call->deadline, call->connect_ms,
                         &call->query, error);
    if (code) return code;

    /* The operation can connect to further nodes, such as those of a cluster. */
    int64_t connect_ms = call->connect_ms ? call->client->service.caps.connect_timeout_ms : 0;
    call->deadline.at_ns =
        max_i64(call->query->request.deadline_ns, clock_after_ms(call->started_ns, connect_ms));
    call->conn = call->query->pin.conn->handle;
    call->error = (pawl_error)PAWL_ERROR_INIT;
    return PAWL_OK;
}

bool queries_check_in(struct admin_call *call, enum op_result result) {
    pawl_client *client = call->client;
    bool broken = result == OP_INDETERMINATE ||
                  (result == OP_FAILED && call->error.code == PAWL_EUNREACHABLE);
    call->failures += !call->query->reused_conn; /* a stale connection does not count */

    scheduler_lock(&client->scheduler);
    pool_return(&client->pool, &call->query->pin, broken);
    query_dispose(call->query);
    client_leave(client);

    if (result == OP_FAILED &&
        client_await_password(client, call->error.code, &call->logins, call->deadline.at_ns))
        return true;
    return broken && call->failures < MAX_ATTEMPTS &&
           clock_after_ms(clock_now_ns(), MIN_REQUEST_TIMEOUT_MS) < call->deadline.at_ns;
}
