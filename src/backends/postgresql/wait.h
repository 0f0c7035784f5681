/* Waits in the server's queue, on a connection that has no locks and no other calls.
 *
 * The wait is split into slices: statements that time out on the server. One long statement would
 * keep its snapshot open and block CREATE INDEX CONCURRENTLY. A slice stays in flight between two
 * acquire calls, and its reply makes the socket readable.
 *
 * Unlike other calls, these complete while their statement is still running:
 *
 *     acquire   sends a slice of 1 s, and reports a busy lock with the socket as `wake_fd`
 *     ...       the wait is parked: nobody reads the connection, and the waiter polls the socket
 *     acquire   reads that the slice has timed out, looks up the holder and sends a slice of 2 s
 *     ...       the holder releases, and the server grants the lock to the slice
 *     acquire   reads the token and reports the grant
 *
 * Once its slice is due to end, an acquire stays in flight until the reply arrives. The core thus
 * notices a silent server in the same way as for any other call.
 *
 * A slice that fails or is cancelled may still have acquired the lock. A wait that ends without a
 * grant therefore releases all advisory locks of the session, which is why it must have no
 * others.
 *
 * Between two slices, new readers could overtake a writer forever. So a writer that waits for
 * readers closes the lock's gate, a second advisory lock, until its wait ends. Readers do not
 * acquire the lock while its gate is closed. No gate closes while a writer holds the lock, so
 * writers cannot starve readers either. Gates affect only the order, never mutual exclusion. */
#ifndef PAWL_BACKENDS_POSTGRESQL_WAIT_H
#define PAWL_BACKENDS_POSTGRESQL_WAIT_H
#include "backends/postgresql/call.h"

/* The statements of a slice, which is one batch. A slice uses only some of them. */
enum {
    SLICE_CLOSE_GATE,
    SLICE_WAIT,
    SLICE_WAIT_TOKENLESS,
    SLICE_HELD,
    SLICE_CHECK_GATE,
    SLICE_STEP_COUNT
};

struct pg_wait {
    bool in_slice;
    bool cancelling;
    bool closed_gate;
    struct pg_call *caller; /* the call in progress, or NULL */
    enum op_result outcome; /* of a wait that is ending without a grant */
    int slices_sent;
    int64_t slice_end_ns;
    char timeout_ms[16];
    struct pg_query steps[SLICE_STEP_COUNT];
};

void pg_wait_start(struct backend_conn *conn, struct pg_call *state);

/* Continues the wait when the socket is readable or the slice is due to end. */
void pg_wait_resume(struct backend_conn *conn, struct pg_call *state);

/* Implements lock_ops.cancel. */
void pg_wait_cancel(struct backend_conn *conn, struct call *call);

/* Returns whether the next reply must stay in the socket, in order to wake the waiter. */
bool pg_wait_is_parked(const struct backend_conn *conn);

/* Frees the connection's wait, if any, without I/O. */
void pg_wait_reset(struct backend_conn *conn);
#endif
