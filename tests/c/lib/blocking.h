/* Blocking wrappers around the calls of backend.h, for tests that drive a backend directly.
 *
 * A call cannot be withdrawn. If the deadline passes or the connection breaks, a wrapper therefore
 * closes the connection and sets *conn to NULL. The warning of a call that did not fail is stored
 * in `error` with the code PAWL_OK. */
#ifndef PAWL_TESTS_LIB_BLOCKING_H
#define PAWL_TESTS_LIB_BLOCKING_H
#include "backend.h"
#include "os/clock.h"
#include <stdlib.h>

/* Opens and starts a backend. */
static inline enum op_result blocking_open(const struct backend_ops *ops, const struct url *url,
                                           struct backend **ret, pawl_error *error) {
    static const struct client_info client = {.ttl_ms = 15000, .holder_info = ""};
    struct backend_caps caps = ops->caps;
    enum op_result result = ops->conn->open(url, &caps, ret, error);
    if (result == OP_OK && ops->conn->start) ops->conn->start(*ret, &client);
    return result;
}

/* Closes *conn unless it is NULL. */
static inline void blocking_disconnect(const struct backend_ops *ops, struct backend_conn **conn) {
    if (*conn) ops->conn->disconnect(*conn, CLOSE_NORMAL);
    *conn = NULL;
}

/* Polls and processes a connection once. Returns PAWL_OK, PAWL_ETIMEOUT, PAWL_ECANCELLED, or
 * PAWL_EUNREACHABLE if the connection is broken. */
static inline int blocking_step(const struct backend_ops *ops, struct backend_conn *conn,
                                struct deadline deadline, pawl_error *error) {
    struct wait_set set = WAIT_SET_INIT;
    ops->conn->wait_set(conn, &set);

    struct poll_entry fds[WAIT_SET_MAX_FDS + 1];
    for (int i = 0; i < set.n_fds; i++)
        fds[i] = (struct poll_entry){.fd = set.fds[i].fd, .events = set.fds[i].events};
    fds[set.n_fds] = (struct poll_entry){.fd = deadline.cancel_fd, .events = POLLER_READ};
    poller_wait(fds, (size_t)set.n_fds + 1,
                clock_poll_ms(clock_now_ns(), min_i64(deadline.at_ns, set.wake_at_ns)));
    for (int i = 0; i < set.n_fds; i++)
        set.fds[i].revents = fds[i].revents;

    if (ops->conn->process(conn, &set, error) == CONN_BROKEN) return PAWL_EUNREACHABLE;
    if (fds[set.n_fds].revents) return PAWL_ECANCELLED;
    return clock_now_ns() < deadline.at_ns ? PAWL_OK : PAWL_ETIMEOUT;
}

/* Processes a subscription once, without waiting. Closes it and sets *conn to NULL if it breaks. */
static inline void blocking_read_notifications(const struct backend_ops *ops,
                                               struct backend_conn **conn, pawl_error *error) {
    if (ops->conn->process(*conn, NULL, error) != CONN_OK) blocking_disconnect(ops, conn);
}

/* Frees the state of the completed calls, which marks them as complete. Returns their number. */
static inline int blocking_collect(struct call_list *completed, const pawl_error *cause) {
    int n = 0;
    list_for_each (call, &completed->calls, link) {
        if (!call->state) abort(); /* completed twice */
        free(call->state);
        call->state = NULL;
        call->completed = NULL;
        bool failed = call->result == OP_FAILED || call->result == OP_INDETERMINATE;
        if (failed && call->error.code == PAWL_OK) call->error = *cause;
        n++;
    }
    list_reset(&completed->calls);
    return n;
}

/* Submits `n` calls, whose arguments are set, as one pipeline. Returns when all are complete. */
static inline void blocking_pipeline(const struct backend_ops *ops, struct backend_conn **conn,
                                     call_submit_fn *submit, struct call calls[], int n,
                                     struct deadline deadline) {
    struct call_list completed = {0};
    for (struct call *call = calls; call < calls + n; call++) {
        call->deadline = deadline;
        call->busy = (struct lock_busy_info){.wake_fd = -1};
        call->error = (pawl_error)PAWL_ERROR_INIT;
        call->warning[0] = 0;
        call->completed = &completed;
        call->state = calloc(1, ops->call_state_size ? ops->call_state_size : 1);
        if (!call->state || !*conn) abort();
        submit(*conn, call);
    }

    pawl_error cause = PAWL_ERROR_INIT;
    int code = PAWL_OK;
    if (ops->conn->flush && ops->conn->flush(*conn, &cause) == CONN_BROKEN)
        code = PAWL_EUNREACHABLE;
    int pending = n - blocking_collect(&completed, &cause);
    while (pending > 0 && code == PAWL_OK) {
        code = blocking_step(ops, *conn, deadline, &cause);
        pending -= blocking_collect(&completed, &cause);
    }
    if (pending == 0 && code != PAWL_EUNREACHABLE) return;

    if (code == PAWL_ECANCELLED) error_set(&cause, code, NULL, "the request was cancelled");
    for (struct call *call = calls; call < calls + n; call++)
        if (code == PAWL_ETIMEOUT && call->state) ops->conn->explain_timeout(*conn, call, &cause);

    ops->conn->disconnect(*conn, CLOSE_ABORT);
    if (blocking_collect(&completed, &cause) != pending) abort(); /* a call was dropped */
    for (struct call *call = calls; call < calls + n; call++)
        if (call->request && call->request->pinned_conn == *conn) call->request->pinned_conn = NULL;
    *conn = NULL;
}

static inline enum op_result blocking_call(const struct backend_ops *ops,
                                           struct backend_conn **conn, call_submit_fn *submit,
                                           struct call *call, struct deadline deadline,
                                           pawl_error *error) {
    blocking_pipeline(ops, conn, submit, call, 1, deadline);
    if (call->result == OP_FAILED || call->result == OP_INDETERMINATE)
        error_copy(error, &call->error);
    else if (call->warning[0])
        error_set(error, PAWL_OK, NULL, "%s", call->warning);
    return call->result;
}

static inline enum op_result blocking_acquire(const struct backend_ops *ops,
                                              struct backend_conn **conn,
                                              struct lock_request *request, bool queue,
                                              struct deadline deadline, struct lock_grant *ret,
                                              struct lock_busy_info *ret_busy, pawl_error *error) {
    struct call call = {.request = request, .grant = ret, .queue = queue};
    ret->request = request;
    if (blocking_call(ops, conn, ops->lock->acquire, &call, deadline, error) == OP_REJECTED)
        *ret_busy = call.busy;
    return call.result;
}

static inline enum op_result blocking_cancel(const struct backend_ops *ops,
                                             struct backend_conn **conn,
                                             struct lock_request *request, struct deadline deadline,
                                             pawl_error *error) {
    struct call call = {.request = request};
    return blocking_call(ops, conn, ops->lock->cancel, &call, deadline, error);
}

static inline enum op_result blocking_release(const struct backend_ops *ops,
                                              struct backend_conn **conn, struct lock_grant *grant,
                                              struct deadline deadline, pawl_error *error) {
    struct call call = {.grant = grant};
    return blocking_call(ops, conn, ops->lock->release, &call, deadline, error);
}

static inline enum op_result blocking_verify(const struct backend_ops *ops,
                                             struct backend_conn **conn, struct lock_grant *grant,
                                             struct deadline deadline, pawl_error *error) {
    struct call call = {.grant = grant};
    return blocking_call(ops, conn, ops->lock->verify, &call, deadline, error);
}

/* The result arrays are filled only after OP_OK. */
static inline enum op_result blocking_renew(const struct backend_ops *ops,
                                            struct backend_conn **conn,
                                            struct backend_lease *const leases[], int n,
                                            struct deadline deadline, enum op_result ret[],
                                            int64_t ret_remaining_ms[], pawl_error *error) {
    struct call call = {.renewals = calloc((size_t)n, sizeof *call.renewals), .n_renewals = n};
    if (!call.renewals) abort();
    for (int i = 0; i < n; i++)
        call.renewals[i] = (struct lease_renewal){.lease = leases[i], .result = OP_INDETERMINATE};

    blocking_call(ops, conn, ops->lease->renew, &call, deadline, error);
    for (int i = 0; i < n && call.result == OP_OK; i++) {
        ret[i] = call.renewals[i].result;
        ret_remaining_ms[i] = call.renewals[i].remaining_ms;
    }
    free(call.renewals);
    return call.result;
}

static inline enum op_result blocking_create_lease(const struct backend_ops *ops,
                                                   struct backend_conn **conn,
                                                   struct backend_lease *lease,
                                                   struct deadline deadline,
                                                   int64_t *ret_remaining_ms, pawl_error *error) {
    struct call call = {.lease = lease};
    blocking_call(ops, conn, ops->lease->create, &call, deadline, error);
    *ret_remaining_ms = call.remaining_ms;
    return call.result;
}

static inline enum op_result blocking_revoke_lease(const struct backend_ops *ops,
                                                   struct backend_conn **conn,
                                                   struct backend_lease *lease,
                                                   struct deadline deadline, pawl_error *error) {
    struct call call = {.lease = lease};
    return blocking_call(ops, conn, ops->lease->revoke, &call, deadline, error);
}
#endif
