#include "tests/lib/fault.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

#define SCRIPT 16
#define UNKNOWN_KEPT 8

struct late {
    struct late *next;
    enum fault_op op;
    struct backend_conn *inner;  /* of its own: the one that sent it is dropped */
    struct lock_request request; /* with copies of what it points at */
    struct lock_grant grant;
    struct backend_lease lease;
    bool queue;
};

struct fault {
    struct backend_ops table;
    const struct backend_ops *inner;
    uint64_t random;
    struct {
        enum fault_op op;
        enum fault_kind kind;
    } script[SCRIPT];
    int n_script;
    unsigned odds[FAULT_OPS][FAULT_KINDS];
    int count[FAULT_OPS][FAULT_KINDS];
    int misuses;
    unsigned char unknown[UNKNOWN_KEPT][16]; /* owners of the last takes that ended UNKNOWN */
    int n_unknown, repeats;
    fault_delay_fn *pass;
    void *pass_data;
    struct late *late;
};

struct backend {
    struct backend *inner;
    struct fault *fault;
};

struct backend_conn {
    struct backend_conn *inner;
    struct backend *backend;
    bool dead;
};

static struct fault *opening;

/* --- what goes wrong --- */

static unsigned draw(struct fault *fault, unsigned below) {
    fault->random ^= fault->random >> 12; /* xorshift64* */
    fault->random ^= fault->random << 25;
    fault->random ^= fault->random >> 27;
    return (unsigned)((fault->random * UINT64_C(2685821657736338717)) >> 33) % below;
}

static enum fault_kind scripted(struct fault *fault, enum fault_op op) {
    for (int i = 0; i < fault->n_script; i++) {
        if (fault->script[i].op != op) continue;
        enum fault_kind kind = fault->script[i].kind;
        memmove(&fault->script[i], &fault->script[i + 1],
                (size_t)(fault->n_script - i - 1) * sizeof fault->script[0]);
        fault->n_script--;
        return kind;
    }
    return FAULT_KINDS;
}

static enum fault_kind decide(struct fault *fault, enum fault_op op) {
    enum fault_kind kind = scripted(fault, op);
    if (kind == FAULT_KINDS) {
        unsigned point = draw(fault, 1000);
        kind = FAULT_NONE;
        for (enum fault_kind k = FAULT_REFUSED; k < FAULT_KINDS; k++) {
            if (point < fault->odds[op][k]) {
                kind = k;
                break;
            }
            point -= fault->odds[op][k];
        }
    }
    fault->count[op][kind]++;
    return kind;
}

static bool travel(struct fault *fault, enum fault_phase leg, struct deadline deadline) {
    return !fault->pass || fault->pass(leg, deadline.at_ns, fault->pass_data);
}

/* What the caller sees of a question that goes wrong before or after its effect. */
static enum op_result wrong(struct backend_conn *conn, enum fault_kind kind,
                            struct deadline deadline, pawl_error *error) {
    if (kind == FAULT_DENIED) {
        error_set(error, PAWL_EDENIED, "fault", "asking: denied on purpose");
        return OP_FAILED;
    }
    conn->dead = true;
    if (kind != FAULT_REFUSED) travel(conn->backend->fault, FAULT_PHASE_TIMEOUT, deadline);
    error_set(error, PAWL_EUNREACHABLE, "fault", "asking: %s on purpose",
              kind == FAULT_REFUSED ? "refused" : "lost");
    return kind == FAULT_REFUSED ? OP_FAILED : OP_INDETERMINATE;
}

struct request {
    struct backend_conn *conn;
    struct fault *fault;
    const struct backend_ops *inner;
    enum fault_kind kind;
    struct deadline deadline;
    bool effect; /* the request arrives now */
};

static struct request ask(struct backend_conn *conn, enum fault_op op, struct deadline deadline) {
    struct fault *fault = conn->backend->fault;
    if (conn->dead) fault->misuses++;
    enum fault_kind kind = decide(fault, op);
    bool effect = kind == FAULT_NONE || kind == FAULT_REPLY_LOST || kind == FAULT_DUPLICATE;
    if (effect && !travel(fault, FAULT_PHASE_REQUEST, deadline)) {
        fault->count[op][kind]--;
        fault->count[op][kind = FAULT_REQUEST_LOST]++;
        effect = false;
    }
    return (struct request){conn, fault, fault->inner, kind, deadline, effect};
}

/* `says` is what the service said, if it was asked. */
static enum op_result answer(const struct request *q, enum op_result result, pawl_error *error) {
    if (!q->effect || q->kind == FAULT_REPLY_LOST)
        return wrong(q->conn, q->kind, q->deadline, error);
    if (!travel(q->fault, FAULT_PHASE_REPLY, q->deadline))
        return wrong(q->conn, FAULT_REPLY_LOST, q->deadline, error);
    return result;
}

/* --- requests that come late --- */

static void free_late(struct fault *fault, struct late *late) {
    fault->inner->disconnect(late->inner, false);
    free((char *)late->request.name);
    free((char *)late->request.holder_info);
    free(late);
}

static void throw_late_away(struct fault *fault) {
    for (struct late *late; (late = fault->late);) {
        fault->late = late->next;
        free_late(fault, late);
    }
}

static void keep_late(struct request *q, enum fault_op op, const struct lock_request *request,
                      const struct lock_grant *grant, bool queue) {
    struct late *late = q->kind == FAULT_LATE ? calloc(1, sizeof *late) : NULL;
    if (!late) return;
    if (q->inner->connect(q->conn->backend->inner, q->deadline, &late->inner, NULL) != OP_OK) {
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
    struct late **end = &q->fault->late;
    while (*end)
        end = &(*end)->next;
    *end = late;
}

static void arrive(const struct backend_ops *inner, struct late *late) {
    struct deadline deadline = {INT64_MAX, -1};
    struct lock_grant grant = {0}, *one = &late->grant;
    struct backend_lease *lease = &late->lease;
    struct lock_busy_info busy = {.wake_fd = -1};
    enum op_result result;
    int64_t left;
    if (late->op == FAULT_ACQUIRE) {
        if (inner->acquire(late->inner, &late->request, late->queue, deadline, &grant, &busy,
                           NULL) == OP_OK)
            inner->free_grant(&grant, false);
    } else if (late->op == FAULT_CANCEL)
        inner->cancel(late->inner, &late->request, deadline, NULL);
    else if (late->op == FAULT_RELEASE)
        inner->release(late->inner, &one, 1, deadline, &result, NULL);
    else if (late->op == FAULT_RENEW)
        inner->renew(late->inner, &lease, 1, deadline, &result, &left, NULL);
}

int fault_deliver_late(struct fault *fault) {
    int n = 0;
    for (struct late *late; (late = fault->late); n++) {
        fault->late = late->next;
        arrive(fault->inner, late);
        free_late(fault, late);
    }
    return n;
}

/* --- the table --- */

static enum op_result fault_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = malloc(sizeof *backend), *inner = NULL;
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    enum op_result result = opening->inner->open(url, &inner, error);
    if (result != OP_OK) {
        free(backend);
        return result;
    }
    *backend = (struct backend){inner, opening};
    *ret = backend;
    return OP_OK;
}

static void fault_close(struct backend *backend, bool forked) {
    throw_late_away(backend->fault);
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
    struct request q = ask(conn, FAULT_CONNECT, deadline);
    enum op_result result =
        q.effect ? q.inner->connect(backend->inner, deadline, &conn->inner, error) : OP_FAILED;
    result = answer(&q, result, error);
    if (result == OP_OK) {
        *ret = conn;
        return OP_OK;
    }
    if (conn->inner) q.inner->disconnect(conn->inner, false);
    free(conn);
    return result;
}

static void fault_drop(struct backend_conn *conn, bool forked) {
    conn->backend->fault->inner->disconnect(conn->inner, forked);
    free(conn);
}

static int fault_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    return conn->backend->fault->inner->fds(conn->inner, grant, ret, max);
}

static void note_take(struct fault *fault, const unsigned char owner[16], bool after,
                      enum op_result told) {
    int n = fault->n_unknown < UNKNOWN_KEPT ? fault->n_unknown : UNKNOWN_KEPT;
    for (int i = 0; !after && i < n; i++)
        if (memcmp(fault->unknown[i], owner, 16) == 0) {
            fault->repeats++;
            return;
        }
    if (after && told == OP_INDETERMINATE)
        memcpy(fault->unknown[fault->n_unknown++ % UNKNOWN_KEPT], owner, 16);
}

static enum op_result fault_acquire(struct backend_conn *conn, struct lock_request *request,
                                    bool queue, struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *ret_busy, pawl_error *error) {
    struct request q = ask(conn, FAULT_ACQUIRE, deadline);
    enum op_result result = OP_INDETERMINATE;
    struct lock_grant grant = {0};
    struct lock_busy_info busy = {.wake_fd = -1};
    note_take(q.fault, request->owner, false, OP_OK);
    keep_late(&q, FAULT_ACQUIRE, request, NULL, queue);
    for (int i = 0; q.effect && i < (q.kind == FAULT_DUPLICATE ? 2 : 1); i++) {
        if (result == OP_OK) q.inner->free_grant(&grant, false);
        result = q.inner->acquire(conn->inner, request, queue, deadline, &grant, &busy, error);
    }
    enum op_result told = answer(&q, result, error);
    note_take(q.fault, request->owner, true, told);
    if (told == OP_OK)
        *ret = grant;
    else if (result == OP_OK)
        q.inner->free_grant(&grant, false);
    if (told == OP_REJECTED) *ret_busy = busy;
    return told;
}

static enum op_result fault_cancel(struct backend_conn *conn, struct lock_request *request,
                                   struct deadline deadline, pawl_error *error) {
    struct request q = ask(conn, FAULT_CANCEL, deadline);
    enum op_result result = OP_INDETERMINATE;
    keep_late(&q, FAULT_CANCEL, request, NULL, false);
    for (int i = 0; q.effect && i < (q.kind == FAULT_DUPLICATE ? 2 : 1); i++)
        result = q.inner->cancel(conn->inner, request, deadline, error);
    return answer(&q, result, error);
}

static enum op_result fault_release(struct backend_conn *conn, struct lock_grant *const grants[],
                                    int n, struct deadline deadline, enum op_result ret[],
                                    pawl_error *error) {
    struct request q = ask(conn, FAULT_RELEASE, deadline);
    enum op_result result = OP_INDETERMINATE;
    for (int i = 0; i < n; i++)
        keep_late(&q, FAULT_RELEASE, grants[i]->request, grants[i], false);
    for (int i = 0; q.effect && i < (q.kind == FAULT_DUPLICATE ? 2 : 1); i++)
        result = q.inner->release(conn->inner, grants, n, deadline, ret, error);
    return answer(&q, result, error);
}

static enum op_result fault_renew(struct backend_conn *conn, struct backend_lease *const leases[],
                                  int n, struct deadline deadline, enum op_result ret[],
                                  int64_t ret_remaining_ms[], pawl_error *error) {
    struct request q = ask(conn, FAULT_RENEW, deadline);
    enum op_result result = OP_INDETERMINATE;
    for (int i = 0; i < n && leases[i]->grant; i++)
        keep_late(&q, FAULT_RENEW, leases[i]->grant->request, leases[i]->grant, false);
    for (int i = 0; q.effect && i < (q.kind == FAULT_DUPLICATE ? 2 : 1); i++)
        result = q.inner->renew(conn->inner, leases, n, deadline, ret, ret_remaining_ms, error);
    return answer(&q, result, error);
}

static enum op_result fault_create_lease(struct backend_conn *conn, struct backend_lease *lease,
                                         struct deadline deadline, int64_t *ret_remaining_ms,
                                         pawl_error *error) {
    struct request q = ask(conn, FAULT_LEASE, deadline);
    enum op_result result = OP_INDETERMINATE;
    int64_t remaining_ms = 0;
    for (int i = 0; q.effect && i < (q.kind == FAULT_DUPLICATE ? 2 : 1); i++)
        result = q.inner->create_lease(conn->inner, lease, deadline, &remaining_ms, error);
    result = answer(&q, result, error);
    if (result == OP_OK) *ret_remaining_ms = remaining_ms;
    return result;
}

static enum op_result fault_revoke_lease(struct backend_conn *conn, struct backend_lease *lease,
                                         struct deadline deadline, pawl_error *error) {
    struct request q = ask(conn, FAULT_LEASE, deadline);
    enum op_result result =
        q.effect ? q.inner->revoke_lease(conn->inner, lease, deadline, error) : OP_INDETERMINATE;
    return answer(&q, result, error);
}

static enum op_result fault_verify(struct backend_conn *conn, const struct lock_grant *grant,
                                   struct deadline deadline, pawl_error *error) {
    struct request q = ask(conn, FAULT_VERIFY, deadline);
    enum op_result result =
        q.effect ? q.inner->verify(conn->inner, grant, deadline, error) : OP_INDETERMINATE;
    return answer(&q, result, error);
}

static enum op_result fault_records(struct backend_conn *conn, const char *name,
                                    lock_record_fn *each, void *data, struct deadline deadline,
                                    pawl_error *error) {
    return conn->backend->fault->inner->list(conn->inner, name, each, data, deadline, error);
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

static bool hear_nothing(const unsigned char owner[16], void *data) {
    return owner || data;
}

static enum op_result fault_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                        pawl_error *error) {
    const struct backend_ops *inner = backend->fault->inner;
    enum fault_kind kind = decide(backend->fault, FAULT_NOTIFY);
    if (kind == FAULT_REFUSED) {
        inner->notify_close(backend->inner, false);
        error_set(error, PAWL_EUNREACHABLE, "fault", "listening: cut on purpose");
        return OP_FAILED;
    }
    return inner->notify_read(backend->inner, kind == FAULT_REQUEST_LOST ? hear_nothing : wake,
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
    fault->table = (struct backend_ops){
        .caps = inner->caps,
        .open = fault_open,
        .close = fault_close,
        .connect = fault_connect,
        .disconnect = fault_drop,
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
        .list = fault_records,
        .tokens = fault_tokens,
        .notify_open = inner->notify_open ? fault_notify_open : NULL,
        .notify_fd = inner->notify_fd ? fault_notify_fd : NULL,
        .notify_read = inner->notify_read ? fault_notify_read : NULL,
        .notify_close = inner->notify_close ? fault_notify_close : NULL,
        .notify_watch = inner->notify_watch ? fault_notify_watch : NULL,
    };
    opening = fault;
    return &fault->table;
}

void fault_inject_once(struct fault *fault, enum fault_op op, enum fault_kind kind) {
    if (fault->n_script == SCRIPT) abort();
    fault->script[fault->n_script].op = op;
    fault->script[fault->n_script++].kind = kind;
}

void fault_set_rate(struct fault *fault, enum fault_op op, enum fault_kind kind,
                    unsigned per_mille) {
    fault->odds[op][kind] = per_mille;
}

void fault_clear_rates(struct fault *fault) {
    memset(fault->odds, 0, sizeof fault->odds);
}

void fault_set_delay(struct fault *fault, fault_delay_fn *pass, void *data) {
    fault->pass = pass;
    fault->pass_data = data;
}

int fault_count(const struct fault *fault, enum fault_op op, enum fault_kind kind) {
    return fault->count[op][kind];
}
int fault_retry_count(const struct fault *fault) {
    return fault->repeats;
}
int fault_misuse_count(const struct fault *fault) {
    return fault->misuses;
}
