/* The one way to block on the network.
 *
 * Every connection is a non-blocking state machine. It lists what it needs in a wait set, its
 * driver polls that set, and the connection then processes whatever is ready. For lock operations,
 * the driver is the core. A connect, a seal or an administrative operation instead owns its thread
 * and its connection. It starts a request on the same state machine, and calls this module to drive
 * the connection until the reply has arrived:
 *
 *     static bool is_finished(const void *task) {
 *         return ((const struct etcd_task *)task)->finished;
 *     }
 *
 *     etcd_task_send(task, method, request, on_reply);
 *     int code = drive_conn(&ops, conn, is_finished, task, deadline, &cause);
 *
 * A protocol therefore needs no blocking variant, and its timers, redirections and failover also
 * work during a blocking operation. drive_conn is for a backend's connection. It is built on drive,
 * which accepts any state machine, such as a TLS handshake.
 *
 * Three rules decide how a wait ends. The condition is checked before the first poll, so finished
 * work succeeds even if the deadline has passed. After a poll, a cancellation comes before any
 * input. Input comes before the deadline, because a reply that has arrived still counts.
 *
 * A wait that fails leaves its request in flight. The caller knows which server was silent, so it
 * writes the error message. It must also abandon the request or close the connection, because a
 * late reply would otherwise be stored in memory that is gone. */
#ifndef PAWL_NET_DRIVE_H
#define PAWL_NET_DRIVE_H
#include "backend.h"

/* Makes progress without blocking, and returns true if the wait is over. Otherwise it fills `next`,
 * which starts as WAIT_SET_INIT. `ready` is NULL in the first step, and afterwards the previous
 * `next` with revents filled in. A step can run although nothing is ready. */
typedef bool drive_step_fn(void *data, const struct wait_set *ready, struct wait_set *next);

/* Alternates between `step` and poller_wait. Returns PAWL_OK, PAWL_ETIMEOUT or PAWL_ECANCELLED. */
int drive(drive_step_fn *step, void *data, struct deadline deadline);

typedef bool drive_condition_fn(const void *data);

/* Flushes a connection and drives it until is_done(data). Uses only flush, wait_set and process of
 * `ops`, and passes `error` to them. Returns the same codes as drive, or PAWL_EUNREACHABLE if the
 * connection breaks before the condition holds. */
int drive_conn(const struct conn_ops *ops, struct backend_conn *conn, drive_condition_fn *is_done,
               const void *data, struct deadline deadline, pawl_error *error);

/* Adds a descriptor, which may be -1. If the set is full, this requests a wakeup in a millisecond
 * instead. The connection must then try the descriptor without knowing whether it is ready. */
void wait_set_add(struct wait_set *set, int fd, short events);

/* Requests a wakeup at `at_ns`, unless an earlier one is requested. */
void wait_set_wake_at(struct wait_set *set, int64_t at_ns);

/* Returns the entry of `fd`, or NULL. */
const struct poll_entry *wait_set_find(const struct wait_set *set, int fd);

/* Returns a deadline after 1/n of the remaining time, so that the first of `n` attempts leaves time
 * for the others. */
struct deadline deadline_share(struct deadline deadline, int n);

/* Returns the deadline, shortened to at most `ms` from now. */
struct deadline deadline_within_ms(struct deadline deadline, int64_t ms);

/* Divides the time for a connection among servers that are tried one after another.
 *
 * A silent server may be dead, or only slow to start. A long deadline is meant for the slow one,
 * and must not delay trying the others. In the first round, all servers therefore share at most 5
 * s. In the second, those that timed out share the rest. A server that is the only one left gets
 * all of the remaining time. */
struct turns {
    int index;                /* the server to try now, from 0 */
    struct deadline deadline; /* of that attempt; the caller may shorten it */
    int round;                /* 1 or 2 */

    int n;
    uint64_t timed_out; /* a bit for each of the first 64 servers that awaits its second turn */
    int64_t first_round_ends_ns;
    struct deadline overall;
};

struct turns turns_start(int n, struct deadline deadline);

/* Call this before the first attempt and after each failure. Returns false if no turn is left. */
bool turns_next(struct turns *turns);
#endif
