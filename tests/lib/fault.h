/* fault.h: a backend in front of another one that goes wrong on purpose: requests and replies get
 * lost, come late or twice.
 *
 * One struct fault stands for the network between one client and the service: fault_backend gives
 * the table through which that client, and it alone, opens. What happens is told beforehand
 * (fault_inject_once), or drawn (fault_set_rate). Time passes only in `pass`. Not for backends that
 * pin grants or claims to a session. */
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
    FAULT_REFUSED,      /* FAULT, PAWL_EUNREACHABLE: surely without effect */
    FAULT_DENIED,       /* FAULT, PAWL_EDENIED */
    FAULT_REQUEST_LOST, /* UNKNOWN at the deadline, without effect. Hub: what came is thrown away */
    FAULT_REPLY_LOST,   /* UNKNOWN at the deadline, with effect */
    FAULT_DUPLICATE,    /* done twice; the second answer is given */
    FAULT_LATE,         /* UNKNOWN at the deadline; done when fault_deliver_late is called */
    FAULT_KINDS
};
enum fault_phase { FAULT_PHASE_REQUEST, FAULT_PHASE_REPLY, FAULT_PHASE_TIMEOUT };

struct fault;

struct fault *fault_new(uint64_t seed);
/* To be freed behind the client that uses it; requests that are late when that closes are thrown
 * away. */
void fault_free(struct fault *);
/* The next open of the table belongs to this fault. */
const struct backend_ops *fault_backend(struct fault *, const struct backend_ops *inner);

/* Once, the next time that `op` is asked. At most 16 wait. */
void fault_inject_once(struct fault *, enum fault_op op, enum fault_kind kind);
/* Otherwise with this chance, in thousandths. */
void fault_set_rate(struct fault *, enum fault_op op, enum fault_kind kind, unsigned per_mille);
void fault_clear_rates(struct fault *); /* no more odds */
/* Lets time pass on the way there and back, and up to the deadline of what is lost. False: the
 * deadline came first, so the request, or the reply, is lost. */
typedef bool fault_delay_fn(enum fault_phase, int64_t deadline_ns, void *data);
void fault_set_delay(struct fault *, fault_delay_fn *, void *data);

/* The late requests arrive now; how many. */
int fault_deliver_late(struct fault *);
int fault_count(const struct fault *, enum fault_op op, enum fault_kind kind);
/* How often a take was repeated after one of the same owner had ended UNKNOWN. */
int fault_retry_count(const struct fault *);
/* How often a session was used after it had answered UNKNOWN, or FAULT with PAWL_EUNREACHABLE. */
int fault_misuse_count(const struct fault *);
#endif
