#include "core/conn.h"
#include "base/lookup.h"
#include "os/clock.h"
#include "os/poller.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A connection that has been idle for this long is checked for a hang-up before reuse. */
#define IDLE_CHECK_NS NS_PER_S

/* Some NATs and proxies silently forget a connection that is idle for this long. */
#define DORMANT_NS (30 * NS_PER_S)

/* Limits how long partial replies count as progress, because they may belong to other calls. */
#define MAX_CALL_NS (20 * NS_PER_S)

struct call_storage {
    struct call call;
    max_align_t state[];
};

struct conn *conn_new(const struct service *service, struct scheduler *scheduler) {
    struct conn *conn = malloc(sizeof *conn);
    if (!conn) return NULL;

    *conn = (struct conn){
        .service = service,
        .scheduler = scheduler,
        .state = CONN_STATE_OPEN,
        .error = PAWL_ERROR_INIT,
        .io_error = PAWL_ERROR_INIT,
        .progress_ns = clock_now_ns(),
        .wait_set = WAIT_SET_INIT,
        .poll_slot = -1,
        .session_fd = -1,
        .session_slot = -1,
    };
    return conn;
}

void conn_free(struct conn *conn) {
    free(conn->spare_call);
    free(conn);
}

static void refresh_wait_set(struct conn *conn) {
    const struct conn_ops *ops = conn->service->ops->conn;
    if (!ops->wait_set) return;

    conn->wait_set = (struct wait_set)WAIT_SET_INIT;
    ops->wait_set(conn->handle, &conn->wait_set);
}

static enum op_result connect_backend(struct connector *connector, struct deadline deadline,
                                      pawl_error *error) {
    struct conn *conn = container_of(connector, struct conn, connector);
    const struct service *service = conn->service;
    struct backend_conn *handle;

    enum op_result result = service->ops->conn->connect(service->backend, deadline, &handle, error);
    if (result != OP_OK) return result;

    conn->handle = handle;
    refresh_wait_set(conn);
    return OP_OK;
}

void conn_start_connect(struct conn *conn, int64_t deadline_ns) {
    assert(!conn->handle && conn->n_calls == 0);
    conn->state = CONN_STATE_CONNECTING;
    connector_start(&conn->connector, conn->scheduler, connect_backend, deadline_ns);
}

/* --- calls --- */

static struct call_storage *new_call(struct conn *conn) {
    size_t size = sizeof(struct call_storage) + conn->service->ops->call_state_size;
    void *storage = conn->spare_call ? conn->spare_call : malloc(size);
    conn->spare_call = NULL;
    return storage ? memset(storage, 0, size) : NULL;
}

void conn_free_call(struct conn *conn, struct call *call) {
    free(conn->spare_call);
    conn->spare_call = call;
}

bool conn_add_request(struct conn *conn, struct request *request, int64_t deadline_ns,
                      int64_t now_ns) {
    assert(conn->state == CONN_STATE_OPEN && request->state == REQUEST_IDLE);
    struct call_storage *storage = new_call(conn);
    if (!storage) return false;

    if (!conn_is_in_use(conn) && now_ns - conn->progress_ns > IDLE_CHECK_NS) {
        conn->must_check = true;
        conn->used = true;
        conn->was_dormant = now_ns - conn->progress_ns >= DORMANT_NS;
    }
    if (conn->n_calls == 0) conn->progress_ns = now_ns;

    struct call *call = &storage->call;
    call->origin = request;
    call->conn = conn;
    call->sent_ns = now_ns;
    call->reused_conn = conn->used;
    call->may_batch = request->may_batch;
    call->deadline = (struct deadline){.at_ns = deadline_ns, .cancel_fd = -1};
    call->busy.wake_fd = -1;
    call->error.size = sizeof call->error;
    call->completed = &conn->completed;
    call->state = storage->state;
    call->submit = request->ops->prepare(request, call);

    request->state = REQUEST_IN_FLIGHT;
    request->call = call;
    list_append(&conn->calls, call, conn_link);
    list_append(&conn->outbox.calls, call, link);
    conn->n_calls++;
    conn->n_acquires += request->class == CLASS_ACQUIRE;
    return true;
}

void conn_submit_nothing(struct backend_conn *handle, struct call *call) {
    (void)handle;
    call_complete(call, OP_OK);
}

static void supply_error(const struct conn *conn, pawl_error *error) {
    if (!error->code) *error = conn->error;
    if (!error->code) error_set(error, PAWL_EUNREACHABLE, NULL, "the connection was closed");
}

struct call *conn_next_completed(struct conn *conn, int64_t now_ns) {
    struct call *call = list_first(&conn->completed.calls);
    if (!call) return NULL;
    assert(call->conn == conn && call->origin->call == call);

    /* Replies to later calls must not hide that the oldest one is stuck. */
    if (call == list_first(&conn->calls)) {
        conn->progress_ns = now_ns;
        conn->overdue = false;
        conn->was_dormant = false;
    }

    list_remove(&conn->completed.calls, call, link);
    list_remove(&conn->calls, call, conn_link);
    conn->n_calls--;
    conn->n_abandoned -= call->abandoned;
    conn->n_acquires -= call->origin->class == CLASS_ACQUIRE;
    assert(conn->n_abandoned <= conn->n_calls && conn->n_acquires <= conn->n_calls);
    conn->used = true;
    conn->had_indeterminate |= call->result == OP_INDETERMINATE;

    if (!request_completed(call->result) && !call->unbatched) {
        supply_error(conn, &call->error);
        call->stale_conn = call->reused_conn && conn->state != CONN_STATE_OPEN &&
                           call->error.code == PAWL_EUNREACHABLE;
    }
    return call;
}

static void fail_unsent(struct call_list *unsent) {
    list_for_each_safe (call, &unsent->calls, link)
        call_complete(call, OP_FAILED);
    list_reset(&unsent->calls);
}

/* --- I/O --- */

static bool has_ready_fd(const struct wait_set *set) {
    for (int i = 0; i < set->n_fds; i++)
        if (set->fds[i].revents) return true;
    return false;
}

/* Returns whether input shows that the server is working on a call. A call can take several round
 * trips, so it can make progress without completing. With several servers, input does not count,
 * because the call may be waiting for another one. */
static bool has_partial_reply(const struct conn *conn, int64_t now_ns) {
    return conn->n_calls > 0 && conn->wait_set.n_fds == 1 &&
           conn->wait_set.fds[0].revents == POLLER_READ && now_ns - conn->progress_ns < MAX_CALL_NS;
}

int64_t conn_next_ns(const struct conn *conn) {
    bool drained = conn->state == CONN_STATE_DRAINING && conn->n_calls == 0;
    if (!list_is_empty(&conn->outbox.calls) || conn->must_close || drained) return 0;
    return has_ready_fd(&conn->wait_set) ? 0 : conn->wait_set.wake_at_ns;
}

/* Runs without the mutex. */
static enum conn_status receive(struct conn *conn, bool check, int64_t now_ns, pawl_error *error) {
    const struct conn_ops *ops = conn->service->ops->conn;
    if (!ops->process || !conn->handle) return CONN_OK;

    if (check || now_ns >= conn->wait_set.wake_at_ns)
        return ops->process(conn->handle, NULL, error);
    if (has_ready_fd(&conn->wait_set)) return ops->process(conn->handle, &conn->wait_set, error);
    return CONN_OK;
}

/* Runs without the mutex. */
static enum conn_status send_calls(struct conn *conn, struct call_list *batch, pawl_error *error) {
    const struct conn_ops *ops = conn->service->ops->conn;
    const struct call *first = list_first(&batch->calls);
    if (!first) return CONN_OK;
    if (!conn->handle && connect_backend(&conn->connector, first->deadline, error) != OP_OK)
        return CONN_BROKEN;

    list_for_each_safe (call, &batch->calls, link) {
        call->exchange = conn->n_exchanges;
        call->submit(conn->handle, call);
    }
    list_reset(&batch->calls);
    return ops->flush ? ops->flush(conn->handle, error) : CONN_OK;
}

static void begin_io(struct conn *conn) {
    assert(conn->driver != DRIVER_NONE && !conn->in_io);
    conn->in_io = true;
    scheduler_unlock(conn->scheduler);
}

static void end_io(struct conn *conn) {
    scheduler_lock(conn->scheduler);
    conn->in_io = false;
}

void conn_exchange(struct conn *conn, int64_t now_ns) {
    pawl_error *error = &conn->io_error;
    struct call_list batch = conn->outbox;
    bool must_close = conn->must_close;
    bool check = conn->must_check || must_close; /* the server may have sent a reason */
    bool can_send = conn->state == CONN_STATE_OPEN && !must_close;
    bool sends_oldest = conn->n_calls > 0 && !list_first(&conn->calls)->exchange;
    bool had_input = has_partial_reply(conn, now_ns);

    list_reset(&conn->outbox.calls);
    error->code = PAWL_OK;
    conn->must_check = false;
    conn->n_exchanges++;

    begin_io(conn);
    enum conn_status status = receive(conn, check, now_ns, error);
    if (status == CONN_OK && can_send) status = send_calls(conn, &batch, error);
    if (status != CONN_BROKEN && conn->handle) refresh_wait_set(conn);
    end_io(conn);
    conn->has_backlog = conn->wait_set.backlog;
    if (conn->wait_set.connecting) conn->connecting_ns = now_ns;

    /* The stall timeout counts from the write, and not from when the call was queued. This process
     * may have been paused in between, which says nothing about the server. */
    if (sends_oldest && conn->wait_set.n_fds > 0) conn->progress_ns = clock_now_ns();
    if (had_input && status == CONN_OK && list_is_empty(&conn->completed.calls))
        conn->input_ns = now_ns;

    fail_unsent(&batch);
    if (status != CONN_OK && error->code) conn->error = *error;
    if (status == CONN_DRAINING) conn->state = CONN_STATE_DRAINING;
    if (status == CONN_BROKEN || must_close) conn->state = CONN_STATE_CLOSED;
}

void conn_disconnect(struct conn *conn) {
    enum close_mode mode =
        conn->n_calls > 0 || conn->had_indeterminate ? CLOSE_ABORT : CLOSE_NORMAL;
    const char *cause = conn->error.message;

    conn->state = CONN_STATE_CLOSED;
    snprintf(conn->loss_message, sizeof conn->loss_message,
             "the connection that held the lock ended%s%.460s", *cause ? ": " : "", cause);
    list_for_each (pin, &conn->pins, link)
        scheduler_wake(conn->scheduler, pin->task);

    /* The kernel keeps a closed socket open while another thread polls it, so the server would keep
     * the session and its locks. Waking the worker ends that poll. */
    if (conn->session_slot >= 0) scheduler_wake_worker(conn->scheduler);

    begin_io(conn);
    if (conn->handle) conn->service->ops->conn->disconnect(conn->handle, mode);
    end_io(conn);

    conn->handle = NULL;
    fail_unsent(&conn->outbox);
}

void conn_close_after_fork(struct conn *conn) {
    /* If a thread was inside the backend during the fork, that state is not safe to free. */
    bool inconsistent = conn->in_io || (conn->reserved && conn->lane == LANE_ADMIN);

    if (conn->state == CONN_STATE_CONNECTING)
        connector_close_after_fork(&conn->connector);
    else if (!inconsistent && conn->handle)
        conn->service->ops->conn->disconnect(conn->handle, CLOSE_FORKED);
    else if (conn->state != CONN_STATE_CLOSED)
        poller_close(&conn->session_fd); /* it would keep the parent's locks alive */

    conn->state = CONN_STATE_CLOSED;
    conn->driver = DRIVER_NONE;
}

/* --- errors --- */

static void list_hosts(const struct url *url, char *ret, size_t size) {
    size_t length = 0;
    for (size_t i = 0; i < (size_t)url->n_hosts && length < size; i++) {
        char port[16] = "";
        if (url->hosts[i].port) snprintf(port, sizeof port, ":%d", (int)url->hosts[i].port);
        length += (size_t)snprintf(ret + length, size - length, "%s%s%s", i > 0 ? ", " : "",
                                   url->hosts[i].host, port);
    }
}

void conn_explain_timeout(const struct service *service, const struct call *call,
                          pawl_error *error) {
    /* Only one thread may use the backend's connection. If the driver is not inside the backend
     * now, it cannot enter while this thread holds the mutex. */
    const struct conn_ops *ops = service->ops->conn;
    if (call && !call->conn->in_io && call->exchange && ops->explain_timeout) {
        ops->explain_timeout(call->conn->handle, call, error);
        return;
    }

    char hosts[400] = "";
    if (!call && resolver_find_unanswered(service->url->resolver, clock_now_ns(), hosts)) {
        error_set(error, PAWL_EUNREACHABLE, hosts, "cannot resolve %s: " NO_DNS_REPLY, hosts);
        return;
    }

    list_hosts(service->url, hosts, sizeof hosts);
    error_set(error, PAWL_EUNREACHABLE, hosts, "timed out waiting for a reply from %s",
              *hosts ? hosts : "the service");
}
