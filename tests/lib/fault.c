#include "tests/lib/fault.h"
#include "base/list.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

#define MAX_INJECTED 16
#define MAX_INDETERMINATE 8

struct late_request {
    LIST_LINK(late_request) link;
    enum fault_op op;
    struct backend_conn *inner;  /* A separate connection, because the sender closes its own. */
    struct lock_request request; /* This copy owns its strings. */
    struct lock_grant grant;
    struct backend_lease lease;
    bool queue;
};

struct fault {
    struct backend_ops ops;
    const struct backend_ops *inner;
    uint64_t random;
    struct {
        enum fault_op op;
        enum fault_kind kind;
    } injected[MAX_INJECTED];
    int n_injected;
    unsigned rates[FAULT_OPS][FAULT_KINDS];
    int count[FAULT_OPS][FAULT_KINDS];
    int misuses;
    /* The owners of the most recent acquires that returned OP_INDETERMINATE. */
    unsigned char indeterminate_owners[MAX_INDETERMINATE][16];
    int n_indeterminate;
    int retries;
    fault_delay_fn *delay;
    void *delay_data;
    LIST_OF(late_request) late_requests;
};

struct backend {
    struct backend *inner;
    struct fault *fault;
};

struct backend_conn {
    struct backend_conn *inner;
    struct backend *backend;
    bool failed;
};

static struct fault *next_to_open;

/* --- choosing and applying faults --- */

static unsigned random_below(struct fault *fault, unsigned limit) {
    fault->random ^= fault->random >> 12; /* xorshift64* */
    fault->random ^= fault->random << 25;
    fault->random ^= fault->random >> 27;
    return (unsigned)((fault->random * UINT64_C(2685821657736338717)) >> 33) % limit;
}

static enum fault_kind pop_injected(struct fault *fault, enum fault_op op) {
    for (int i = 0; i < fault->n_injected; i++) {
        if (fault->injected[i].op != op) continue;
        enum fault_kind kind = fault->injected[i].kind;
        memmove(&fault->injected[i], &fault->injected[i + 1],
                (size_t)(fault->n_injected - i - 1) * sizeof fault->injected[0]);
        fault->n_injected--;
        return kind;
    }
    return FAULT_KINDS;
}

static enum fault_kind choose_fault(struct fault *fault, enum fault_op op) {
    enum fault_kind kind = pop_injected(fault, op);
    if (kind == FAULT_KINDS) {
        unsigned point = random_below(fault, 1000);
        kind = FAULT_NONE;
        for (enum fault_kind k = FAULT_REFUSED; k < FAULT_KINDS; k++) {
            if (point < fault->rates[op][k]) {
                kind = k;
                break;
            }
            point -= fault->rates[op][k];
        }
    }

    fault->count[op][kind]++;
    return kind;
}

static bool simulate_delay(struct fault *fault, enum fault_phase phase, struct deadline deadline) {
    return !fault->delay || fault->delay(phase, deadline.at_ns, fault->delay_data);
}

/* Returns the result and the error that the caller sees for this kind of fault. */
static enum op_result fail_call(struct backend_conn *conn, enum fault_kind kind,
                                struct deadline deadline, pawl_error *error) {
    if (kind == FAULT_DENIED) {
        error_set(error, PAWL_EDENIED, "fault", "request denied on purpose");
        return OP_FAILED;
    }

    conn->failed = true;
    if (kind != FAULT_REFUSED) simulate_delay(conn->backend->fault, FAULT_PHASE_TIMEOUT, deadline);
    error_set(error, PAWL_EUNREACHABLE, "fault", "request %s on purpose",
              kind == FAULT_REFUSED ? "refused" : "lost");
    return kind == FAULT_REFUSED ? OP_FAILED : OP_INDETERMINATE;
}

struct call {
    struct backend_conn *conn;
    struct fault *fault;
    const struct backend_ops *inner;
    enum fault_kind kind;
    struct deadline deadline;
    bool delivered; /* The request reaches the service during this call. */
};

static struct call begin_call(struct backend_conn *conn, enum fault_op op,
                              struct deadline deadline) {
    struct fault *fault = conn->backend->fault;
    if (conn->failed) fault->misuses++;
    enum fault_kind kind = choose_fault(fault, op);
    bool delivered = kind == FAULT_NONE || kind == FAULT_REPLY_LOST || kind == FAULT_DUPLICATE;
    if (delivered && !simulate_delay(fault, FAULT_PHASE_REQUEST, deadline)) {
        fault->count[op][kind]--;
        fault->count[op][kind = FAULT_REQUEST_LOST]++;
        delivered = false;
    }
    return (struct call){conn, fault, fault->inner, kind, deadline, delivered};
}

/* Returns how many times the request reaches the service during this call. */
static int delivery_count(const struct call *call) {
    if (!call->delivered) return 0;
    return call->kind == FAULT_DUPLICATE ? 2 : 1;
}

/* Returns the service's result, unless the request or the reply was lost. */
static enum op_result finish_call(const struct call *call, enum op_result result,
                                  pawl_error *error) {
    if (!call->delivered || call->kind == FAULT_REPLY_LOST)
        return fail_call(call->conn, call->kind, call->deadline, error);
    if (!simulate_delay(call->fault, FAULT_PHASE_REPLY, call->deadline))
        return fail_call(call->conn, FAULT_REPLY_LOST, call->deadline, error);
    return result;
}

/* --- late requests --- */

static void free_late(struct fault *fault, struct late_request *late) {
    list_remove(&fault->late_requests, late, link);
    fault->inner->disconnect(late->inner, false);
    free((char *)late->request.name);
    free((char *)late->request.holder_info);
    free(late);
}

static void discard_late_requests(struct fault *fault) {
    list_for_each_safe (late, &fault->late_requests, link) {
        free_late(fault, late);
    }
}

static void save_if_late(struct call *call, enum fault_op op, const struct lock_request *request,
                         const struct lock_grant *grant, bool queue) {
    struct late_request *late = call->kind == FAULT_LATE ? calloc(1, sizeof *late) : NULL;
    if (!late) return;
    if (call->inner->connect(call->conn->backend->inner, call->deadline, &late->inner, NULL) !=
        OP_OK) {
        free(late);
        return;
    }

    late->op = op;
    late->queue = queue;
    late->request = *request;
    late->request.name = strdup(request->name);
    late->request.holder_info = strdup(request->holder_info ? request->holder_info : "");
    if (grant) late->grant = *grant;
    late->grant.request = &late->request;
    late->lease = (struct backend_lease){.ttl_ms = request->ttl_ms, .grant = &late->grant};
    late->request.lease = &late->lease;
    list_append(&call->fault->late_requests, late, link);
}

static void deliver_request(const struct backend_ops *inner, struct late_request *late) {
    struct deadline deadline = {INT64_MAX, -1};
    struct lock_grant grant = {0};
    struct lock_grant *saved_grant = &late->grant;
    struct backend_lease *lease = &late->lease;
    struct lock_busy_info busy = {.wake_fd = -1};
    enum op_result result;
    int64_t remaining_ms;

    if (late->op == FAULT_ACQUIRE) {
        if (inner->acquire(late->inner, &late->request, late->queue, deadline, &grant, &busy,
                           NULL) == OP_OK)
            inner->free_grant(&grant, false);
    } else if (late->op == FAULT_CANCEL)
        inner->cancel(late->inner, &late->request, deadline, NULL);
    else if (late->op == FAULT_RELEASE)
        inner->release(late->inner, &saved_grant, 1, deadline, &result, NULL);
    else if (late->op == FAULT_RENEW)
        inner->renew(late->inner, &lease, 1, deadline, &result, &remaining_ms, NULL);
}

int fault_deliver_late(struct fault *fault) {
    int n = 0;
    list_for_each_safe (late, &fault->late_requests, link) {
        n++;
        deliver_request(fault->inner, late);
        free_late(fault, late);
    }
    return n;
}

/* --- backend operations --- */

static enum op_result fault_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = malloc(sizeof *backend);
    struct backend *inner = NULL;

    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    enum op_result result = next_to_open->inner->open(url, &inner, error);
    if (result != OP_OK) {
        free(backend);
        return result;
    }

    *backend = (struct backend){inner, next_to_open};
    *ret = backend;
    return OP_OK;
}

static void fault_close(struct backend *backend, bool forked) {
    discard_late_requests(backend->fault);
    backend->fault->inner->close(backend->inner, forked);
    free(backend);
}

static enum op_result fault_connect(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    conn->backend = backend;
    struct call call = begin_call(conn, FAULT_CONNECT, deadline);
    enum op_result result = call.delivered
                                ? call.inner->connect(backend->inner, deadline, &conn->inner, error)
                                : OP_FAILED;
    result = finish_call(&call, result, error);
    if (result == OP_OK) {
        *ret = conn;
        return OP_OK;
    }

    if (conn->inner) call.inner->disconnect(conn->inner, false);
    free(conn);
    return result;
}

static void fault_disconnect(struct backend_conn *conn, bool forked) {
    conn->backend->fault->inner->disconnect(conn->inner, forked);
    free(conn);
}

static int fault_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    return conn->backend->fault->inner->fds(conn->inner, grant, ret, max);
}

static bool is_retry(const struct fault *fault, const unsigned char owner[16]) {
    for (int i = 0; i < fault->n_indeterminate && i < MAX_INDETERMINATE; i++)
        if (memcmp(fault->indeterminate_owners[i], owner, 16) == 0) return true;
    return false;
}

static void record_indeterminate(struct fault *fault, const unsigned char owner[16]) {
    memcpy(fault->indeterminate_owners[fault->n_indeterminate++ % MAX_INDETERMINATE], owner, 16);
}

static enum op_result fault_acquire(struct backend_conn *conn, struct lock_request *request,
                                    bool queue, struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *ret_busy, pawl_error *error) {
    struct call call = begin_call(conn, FAULT_ACQUIRE, deadline);
    enum op_result result = OP_INDETERMINATE;
    struct lock_grant grant = {0};
    struct lock_busy_info busy = {.wake_fd = -1};

    if (is_retry(call.fault, request->owner)) call.fault->retries++;
    save_if_late(&call, FAULT_ACQUIRE, request, NULL, queue);
    for (int i = 0; i < delivery_count(&call); i++) {
        if (result == OP_OK) call.inner->free_grant(&grant, false);
        result = call.inner->acquire(conn->inner, request, queue, deadline, &grant, &busy, error);
    }

    enum op_result reported = finish_call(&call, result, error);
    if (reported == OP_INDETERMINATE) record_indeterminate(call.fault, request->owner);
    if (reported == OP_OK)
        *ret = grant;
    else if (result == OP_OK)
        call.inner->free_grant(&grant, false);
    if (reported == OP_REJECTED) *ret_busy = busy;
    return reported;
}

static enum op_result fault_cancel(struct backend_conn *conn, struct lock_request *request,
                                   struct deadline deadline, pawl_error *error) {
    struct call call = begin_call(conn, FAULT_CANCEL, deadline);
    enum op_result result = OP_INDETERMINATE;
    save_if_late(&call, FAULT_CANCEL, request, NULL, false);
    for (int i = 0; i < delivery_count(&call); i++)
        result = call.inner->cancel(conn->inner, request, deadline, error);
    return finish_call(&call, result, error);
}

static enum op_result fault_release(struct backend_conn *conn, struct lock_grant *const grants[],
                                    int n, struct deadline deadline, enum op_result ret[],
                                    pawl_error *error) {
    struct call call = begin_call(conn, FAULT_RELEASE, deadline);
    enum op_result result = OP_INDETERMINATE;
    for (int i = 0; i < n; i++)
        save_if_late(&call, FAULT_RELEASE, grants[i]->request, grants[i], false);
    for (int i = 0; i < delivery_count(&call); i++)
        result = call.inner->release(conn->inner, grants, n, deadline, ret, error);
    return finish_call(&call, result, error);
}

static enum op_result fault_renew(struct backend_conn *conn, struct backend_lease *const leases[],
                                  int n, struct deadline deadline, enum op_result ret[],
                                  int64_t ret_remaining_ms[], pawl_error *error) {
    struct call call = begin_call(conn, FAULT_RENEW, deadline);
    enum op_result result = OP_INDETERMINATE;
    for (int i = 0; i < n && leases[i]->grant; i++)
        save_if_late(&call, FAULT_RENEW, leases[i]->grant->request, leases[i]->grant, false);
    for (int i = 0; i < delivery_count(&call); i++)
        result = call.inner->renew(conn->inner, leases, n, deadline, ret, ret_remaining_ms, error);
    return finish_call(&call, result, error);
}

static enum op_result fault_create_lease(struct backend_conn *conn, struct backend_lease *lease,
                                         struct deadline deadline, int64_t *ret_remaining_ms,
                                         pawl_error *error) {
    struct call call = begin_call(conn, FAULT_LEASE, deadline);
    enum op_result result = OP_INDETERMINATE;
    int64_t remaining_ms = 0;
    for (int i = 0; i < delivery_count(&call); i++)
        result = call.inner->create_lease(conn->inner, lease, deadline, &remaining_ms, error);
    result = finish_call(&call, result, error);
    if (result == OP_OK) *ret_remaining_ms = remaining_ms;
    return result;
}

static enum op_result fault_revoke_lease(struct backend_conn *conn, struct backend_lease *lease,
                                         struct deadline deadline, pawl_error *error) {
    struct call call = begin_call(conn, FAULT_LEASE, deadline);
    enum op_result result = call.delivered
                                ? call.inner->revoke_lease(conn->inner, lease, deadline, error)
                                : OP_INDETERMINATE;
    return finish_call(&call, result, error);
}

static enum op_result fault_verify(struct backend_conn *conn, const struct lock_grant *grant,
                                   struct deadline deadline, pawl_error *error) {
    struct call call = begin_call(conn, FAULT_VERIFY, deadline);
    enum op_result result =
        call.delivered ? call.inner->verify(conn->inner, grant, deadline, error) : OP_INDETERMINATE;
    return finish_call(&call, result, error);
}

static enum op_result fault_list(struct backend_conn *conn, const char *name,
                                 lock_record_fn *callback, void *data, struct deadline deadline,
                                 pawl_error *error) {
    return conn->backend->fault->inner->list(conn->inner, name, callback, data, deadline, error);
}

static enum op_result fault_tokens(struct backend_conn *conn, bool advance, uint64_t to,
                                   struct deadline deadline, struct token_info *ret,
                                   pawl_error *error) {
    return conn->backend->fault->inner->tokens(conn->inner, advance, to, deadline, ret, error);
}

static enum op_result fault_notify_open(struct backend *backend, struct deadline deadline,
                                        pawl_error *error) {
    return backend->fault->inner->notify_open(backend->inner, deadline, error);
}

static int fault_notify_fd(struct backend *backend) {
    return backend->fault->inner->notify_fd(backend->inner);
}

static bool drop_notification(const unsigned char owner[16], void *data) {
    return owner || data;
}

static enum op_result fault_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                        pawl_error *error) {
    const struct backend_ops *inner = backend->fault->inner;
    enum fault_kind kind = choose_fault(backend->fault, FAULT_NOTIFY);

    if (kind == FAULT_REFUSED) {
        inner->notify_close(backend->inner, false);
        error_set(error, PAWL_EUNREACHABLE, "fault", "notification channel closed on purpose");
        return OP_FAILED;
    }
    return inner->notify_read(backend->inner, kind == FAULT_REQUEST_LOST ? drop_notification : wake,
                              data, error);
}

static void fault_notify_close(struct backend *backend, bool forked) {
    backend->fault->inner->notify_close(backend->inner, forked);
}

static void fault_notify_watch(struct backend *backend, const struct lock_grant *grant) {
    backend->fault->inner->notify_watch(backend->inner, grant);
}

/* --- control --- */

struct fault *fault_new(uint64_t seed) {
    struct fault *fault = calloc(1, sizeof *fault);
    if (fault) fault->random = seed * UINT64_C(0x9E3779B97F4A7C15) + 1;
    return fault;
}

void fault_free(struct fault *fault) {
    free(fault);
}

const struct backend_ops *fault_backend(struct fault *fault, const struct backend_ops *inner) {
    fault->inner = inner;
    fault->ops = (struct backend_ops){
        .caps = inner->caps,
        .open = fault_open,
        .close = fault_close,
        .connect = fault_connect,
        .disconnect = fault_disconnect,
        .fds = fault_fds,
        .acquire = fault_acquire,
        .cancel = fault_cancel,
        .release = fault_release,
        .renew = inner->renew ? fault_renew : NULL,
        .verify = fault_verify,
        .free_grant = inner->free_grant,
        .create_lease = inner->create_lease ? fault_create_lease : NULL,
        .revoke_lease = inner->revoke_lease ? fault_revoke_lease : NULL,
        .free_lease = inner->free_lease,
        .list = fault_list,
        .tokens = fault_tokens,
        .notify_open = inner->notify_open ? fault_notify_open : NULL,
        .notify_fd = inner->notify_fd ? fault_notify_fd : NULL,
        .notify_read = inner->notify_read ? fault_notify_read : NULL,
        .notify_close = inner->notify_close ? fault_notify_close : NULL,
        .notify_watch = inner->notify_watch ? fault_notify_watch : NULL,
    };
    next_to_open = fault;
    return &fault->ops;
}

void fault_inject_once(struct fault *fault, enum fault_op op, enum fault_kind kind) {
    if (fault->n_injected == MAX_INJECTED) abort();
    fault->injected[fault->n_injected].op = op;
    fault->injected[fault->n_injected++].kind = kind;
}

void fault_set_rate(struct fault *fault, enum fault_op op, enum fault_kind kind,
                    unsigned per_mille) {
    fault->rates[op][kind] = per_mille;
}

void fault_clear_rates(struct fault *fault) {
    memset(fault->rates, 0, sizeof fault->rates);
}

void fault_set_delay(struct fault *fault, fault_delay_fn *delay, void *data) {
    fault->delay = delay;
    fault->delay_data = data;
}

int fault_count(const struct fault *fault, enum fault_op op, enum fault_kind kind) {
    return fault->count[op][kind];
}

int fault_retry_count(const struct fault *fault) {
    return fault->retries;
}

int fault_misuse_count(const struct fault *fault) {
    return fault->misuses;
}
