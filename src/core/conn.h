/* One connection and its calls in flight.
 *
 * Any thread can add a call under the mutex. The call waits in `outbox` until the connection's
 * driver runs conn_exchange. The driver takes the whole outbox, unlocks the mutex, and enters the
 * backend, which reads replies and sends the new calls. The backend puts finished calls in
 * `completed`, which only the driver uses. With the mutex locked again, the driver passes them to
 * their owners. Backend code thus needs no locking for a connection, and slow I/O delays no other
 * thread.
 *
 *     conn_add_request      conn_exchange        call_complete      conn_next_completed
 *     ---------------> outbox ---------> backend ---------> completed --------------->
 *
 * A call is in `calls` for this whole time. Closing the connection completes all of them. */
#ifndef PAWL_CORE_CONN_H
#define PAWL_CORE_CONN_H
#include "core/connector.h"
#include "core/request.h"
#include "core/service.h"

enum conn_state {
    CONN_STATE_CONNECTING,
    CONN_STATE_OPEN,
    CONN_STATE_DRAINING, /* closes when its calls are complete */
    CONN_STATE_CLOSED    /* only pins keep the struct alive after the disconnect */
};

enum conn_driver { DRIVER_NONE, DRIVER_CALLER, DRIVER_WORKER };

/* The kind of traffic on a connection that is in use. An unused connection can join any lane. */
enum lane { LANE_RENEW, LANE_LOCKS, LANE_ADMIN, LANE_WAIT, N_LANES };

/* Ties a session-scoped grant, or an exclusive user, to a connection. */
struct pin {
    struct conn *conn; /* NULL if not pinned */
    struct task *task; /* is woken when the connection closes */
    LIST_LINK(pin) link;
};

struct conn {
    const struct service *service;
    struct scheduler *scheduler;
    struct backend_conn *handle;
    LIST_LINK(conn) link;
    enum conn_state state;
    enum lane lane;
    enum conn_driver driver;
    struct caller *caller; /* for DRIVER_CALLER */
    struct connector connector;
    bool short_connect; /* a request's deadline has shortened the connect timeout */
    pawl_error error;   /* why the connection is not open */

    struct request_queue bound; /* queued requests that need this connection */
    LIST_OF(call) calls;        /* oldest first */
    struct call_list outbox;    /* calls that have not been submitted */
    struct call *spare_call;    /* lets a release proceed when memory is exhausted */
    int n_calls;
    int n_abandoned;
    int n_acquires;
    int64_t progress_ns;   /* when the oldest call became the oldest, or the last call completed */
    int64_t input_ns;      /* when the server last sent part of the reply to a call */
    int64_t connecting_ns; /* when wait_set.connecting was last set */
    bool used;             /* has completed a call or been idle */
    bool was_dormant;      /* was idle for so long that a NAT may have forgotten it */
    bool overdue;          /* has delayed a renewal or connects slowly; gets no requests for now */
    bool must_check;       /* read before the next write, because the server may have hung up */
    bool must_close;
    bool had_indeterminate; /* a request may still be in the send buffer */
    bool in_io;             /* the driver is inside the backend */

    /* Only the driver uses these fields. */
    struct wait_set wait_set;
    pawl_error io_error; /* what the backend has reported during this exchange */
    bool has_backlog;    /* a copy of wait_set.backlog that the mutex protects */
    struct call_list completed;
    uint64_t n_exchanges;
    uint64_t worker_pass;
    int poll_slot; /* position in the worker's poll set, or -1 */

    /* Sessions. */
    LIST_OF(pin) pins;
    int n_pins;
    bool dedicated;       /* its grant has its own holder info, so it takes no other */
    bool reserved;        /* its only pin has exclusive use */
    int session_fd;       /* the socket, or -1 */
    int session_slot;     /* its position in the worker's poll set, or -1 */
    int64_t confirmed_ns; /* the send time of a request that got a reply, or 0 */
    int64_t ping_at_ns;
    bool ping_is_late;
    struct request ping;
    char loss_message[512];
};

/* Returns NULL if memory is exhausted. The driver connects a local backend on first use. */
struct conn *conn_new(const struct service *service, struct scheduler *scheduler);
void conn_free(struct conn *conn);
void conn_start_connect(struct conn *conn, int64_t deadline_ns);

/* Puts the request into the outbox. Returns false if memory is exhausted. */
bool conn_add_request(struct conn *conn, struct request *request, int64_t deadline_ns,
                      int64_t now_ns);

/* A call that sends nothing. Its completion shows that a connection is open. */
call_submit_fn conn_submit_nothing;

/* Returns when conn_exchange has work, unless a descriptor becomes ready earlier. */
int64_t conn_next_ns(const struct conn *conn);

/* Reads replies and sends the outbox, without blocking. Unlocks the mutex. */
void conn_exchange(struct conn *conn, int64_t now_ns);

/* Removes and returns a completed call, which the caller frees. Returns NULL if there is none. */
struct call *conn_next_completed(struct conn *conn, int64_t now_ns);
void conn_free_call(struct conn *conn, struct call *call);

/* Closes the connection, and completes all calls. Unlocks the mutex. The tasks of the pins run
 * first, so their locks are reported lost before the server can free them. */
void conn_disconnect(struct conn *conn);
void conn_close_after_fork(struct conn *conn);

/* Sets an error that names the servers that have not replied. `call` may be NULL. */
void conn_explain_timeout(const struct service *service, const struct call *call,
                          pawl_error *error);

static inline bool conn_is_in_use(const struct conn *conn) {
    return conn->n_calls > 0 || conn->reserved || conn->state != CONN_STATE_OPEN;
}

static inline bool conn_has_grants(const struct conn *conn) {
    return conn->n_pins > 0 && !conn->reserved;
}

static inline bool conn_pin_is_broken(const struct pin *pin) {
    return pin->conn && pin->conn->state == CONN_STATE_CLOSED;
}
#endif
