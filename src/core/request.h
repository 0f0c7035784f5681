/* A request for the pool to make one backend call.
 *
 * A request is small and embedded in its owner: a lock, a renewal batch, a query or a session. It
 * can wait in a queue without using more memory, and can be withdrawn from there without I/O. The
 * struct call, which is larger than a whole lock, exists only while the request is in flight. The
 * owner fills it at the last moment, in `prepare`, so that it reflects the owner's current state.
 *
 *     IDLE --pool_submit--> QUEUED --prepare--> IN_FLIGHT --complete--> IDLE */
#ifndef PAWL_CORE_REQUEST_H
#define PAWL_CORE_REQUEST_H
#include "backend.h"

/* The pool's queues, in order of priority. */
enum request_class {
    CLASS_RENEW,
    CLASS_RELEASE, /* and other requests that must not wait behind acquires */
    CLASS_ADMIN,
    CLASS_ACQUIRE,
    CLASS_WAIT, /* an acquire that blocks its session, or needs it to itself */
    N_CLASSES
};

enum request_state { REQUEST_IDLE, REQUEST_QUEUED, REQUEST_IN_FLIGHT };

struct request_ops {
    /* Fills the arguments of the call, and returns the operation. */
    call_submit_fn *(*prepare)(struct request *, struct call *);
    /* Receives the result. The request is idle again, and its task runs afterwards. */
    void (*complete)(struct request *, const struct call *);
};

struct request {
    const struct request_ops *ops;
    struct task *task;
    struct conn *conn;   /* the connection that the request must use, or NULL for any */
    int64_t deadline_ns; /* limits a connect for this request; the owner enforces the deadline */
    enum request_class class;
    enum request_state state;
    int connect_ms; /* how long a slow connect may take despite deadline_ns, or 0; see pool.h */
    bool may_batch; /* see backend_caps.lock_batch */
    union {
        LIST_LINK(request) link; /* while queued */
        struct call *call;       /* while in flight */
    };
};

struct request_queue {
    LIST_OF(request) requests;
};

/* Makes the call renew only `lease`. */
static inline void request_renew_one(struct call *call, struct backend_lease *lease) {
    call->renewal = (struct lease_renewal){.lease = lease, .result = OP_INDETERMINATE};
    call->renewals = &call->renewal;
    call->n_renewals = 1;
}

/* Returns the result of the call, or of its single renewal. */
static inline enum op_result request_result(const struct call *call) {
    bool renewed = call->result == OP_OK && call->renewals == &call->renewal;
    return renewed ? call->renewal.result : call->result;
}

/* Returns whether the service processed the request, even if it declined. */
static inline bool request_completed(enum op_result result) {
    return result == OP_OK || result == OP_REJECTED;
}

/* Copies a backend's error to the caller and returns its code, which is never PAWL_OK. */
static inline int request_error(const pawl_error *cause, pawl_error *error) {
    error_copy(error, cause);
    return cause->code ? cause->code : PAWL_EUNREACHABLE;
}
#endif
