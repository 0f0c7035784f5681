/* A backend wrapper that loses, delays and duplicates requests and replies.
 *
 * A `struct fault` models the network between one client and the service. Faults are either
 * scheduled (fault_inject_once) or random (fault_set_rate). Time passes only in the delay callback.
 * The wrapper does not support backends that pin grants or requests to a connection. */
#ifndef PAWL_TESTS_LIB_FAULT_H
#define PAWL_TESTS_LIB_FAULT_H
#include "backend.h"

enum fault_op {
    FAULT_CONNECT,
    FAULT_ACQUIRE,
    FAULT_CANCEL,
    FAULT_RELEASE,
    FAULT_RENEW,
    FAULT_VERIFY,
    FAULT_LEASE,
    FAULT_NOTIFY,
    FAULT_OPS
};

enum fault_kind {
    FAULT_NONE,
    FAULT_REFUSED,      /* Fails with PAWL_EUNREACHABLE and has no effect. */
    FAULT_DENIED,       /* Fails with PAWL_EDENIED and has no effect. */
    FAULT_REQUEST_LOST, /* Times out with no effect. For FAULT_NOTIFY, drops notifications. */
    FAULT_REPLY_LOST,   /* Takes effect, then times out. */
    FAULT_DUPLICATE,    /* Runs twice and returns the second result. */
    FAULT_LATE,         /* Times out, and takes effect in fault_deliver_late. */
    FAULT_KINDS
};

enum fault_phase { FAULT_PHASE_REQUEST, FAULT_PHASE_REPLY, FAULT_PHASE_TIMEOUT };

struct fault;

struct fault *fault_new(uint64_t seed);

/* Call this after closing the client. Closing discards any undelivered late requests. */
void fault_free(struct fault *);

/* Returns operations that wrap `inner`. The next backend that is opened uses this fault. */
const struct backend_ops *fault_backend(struct fault *, const struct backend_ops *inner);

/* Schedules a fault for the next call of `op`. At most 16 faults can be pending. */
void fault_inject_once(struct fault *, enum fault_op op, enum fault_kind kind);

/* Sets the probability of a fault for calls that have none scheduled. */
void fault_set_rate(struct fault *, enum fault_op op, enum fault_kind kind, unsigned per_mille);
void fault_clear_rates(struct fault *);

/* Simulates the travel time of a request or reply, or the wait for a timeout. Returns false if the
 * deadline passes first, in which case the message is lost. */
typedef bool fault_delay_fn(enum fault_phase, int64_t deadline_ns, void *data);
void fault_set_delay(struct fault *, fault_delay_fn *, void *data);

/* Delivers all late requests and returns their number. */
int fault_deliver_late(struct fault *);
int fault_count(const struct fault *, enum fault_op op, enum fault_kind kind);

/* Counts the acquires that were retried with the same owner after OP_INDETERMINATE. */
int fault_retry_count(const struct fault *);

/* Counts the uses of a connection after it returned OP_INDETERMINATE or PAWL_EUNREACHABLE. */
int fault_misuse_count(const struct fault *);
#endif
