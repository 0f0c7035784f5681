/* Internal types and functions of the core.
 *
 * The client's mutex protects all fields unless noted otherwise. It is never held during a blocking
 * request. Functions named *_locked require it.
 *
 * One thread at a time sends requests for a lock, either the caller or the worker. Other threads
 * only wake the lock, change its state or read its deadline. */
#ifndef PAWL_CORE_CLIENT_H
#define PAWL_CORE_CLIENT_H
#include "backend.h"
#include "base/heap.h"
#include "base/holder_info.h"
#include "base/list.h"
#include "base/map.h"
#include "core/lease.h"
#include <pthread.h>
#include <stdatomic.h>
#include <stddef.h>
#include <sys/types.h>

#define NAME_MAX_BYTES 512
#define REQUEST_TIMEOUT_MS 5000 /* default timeout of a request */
/* Limits consecutive failed requests. At one second each, this outlasts a leader election of 2 to 3
 * seconds. */
#define MAX_ATTEMPTS 5
#define LOSS_BATCH_SIZE 64             /* locks to expire before yielding the mutex */
#define WORKER_REQUEST_TIMEOUT_MS 1000 /* short, because the worker serves all locks */
/* Limits concurrent requests per client. Connections on which a lock is waiting do not count. */
#define POOL_MAX_CONNS 8

#define container_of(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer)-offsetof(type, member)))

struct pool_conn {
    struct backend_conn *handle;
    uint64_t id;
    bool busy;          /* checked out */
    bool fresh;         /* opened for the current request, so it cannot be stale */
    bool dead;          /* close it as soon as it is unused */
    bool has_waiter;    /* a pending lock is waiting on it */
    int n_reservations; /* threads waiting for this specific connection, which have priority */
    bool needs_ping;    /* a request failed, and a ping must show whether the grants survived */
    int n_grants;       /* session-scoped grants on this connection */
    int64_t idle_since_ns;
    int64_t ping_ns;              /* when to send a ping or check for its reply */
    int64_t ping_sent_ns;         /* 0 if no ping is outstanding */
    _Atomic int64_t confirmed_ns; /* send time of a request that got a reply; 0: none yet */
    LIST_LINK(pool_conn) link;
};

/*   PENDING --> HELD --> LOST
 *      |
 *      +------> FAILED
 *
 * pawl_release moves a lock from any of these states to ENDING. */
enum lock_state {
    LOCK_PENDING,
    LOCK_HELD,
    LOCK_LOST,
    LOCK_FAILED, /* an asynchronous acquire failed */
    LOCK_ENDING  /* the release or cancellation is in progress */
};

struct local_queue;

/* The fields are ordered to minimize padding, because a program may hold many locks. */
struct pawl_lock {
    pawl_client *client;
    enum lock_state state;
    int refs; /* one until cleanup ends, and one for each use by the worker */
    bool is_async;
    bool is_try;           /* wait_ms is 0 */
    bool linked;           /* is in client->locks */
    bool in_worker;        /* the worker is sending a request for this lock */
    bool keeps_conn;       /* `conn` stays checked out while the request waits on it */
    atomic_bool granted;   /* `grant` is valid and must be released */
    atomic_bool published; /* `lease` and `grant` are final, and any thread may read them */
    bool released;         /* `grant` is released but not freed, as a renewal may read it */
    atomic_bool admitted;  /* has passed the local queue */
    atomic_bool woken;
    atomic_bool expiry_reported; /* an API call saw the deadline pass */
    void *user;
    LIST_LINK(pawl_lock) link;

    struct lock_request request;
    struct lock_grant grant;
    struct lease own_lease;
    struct lease *lease;    /* own_lease or a shared lease; NULL while detached */
    struct pool_conn *conn; /* the connection of a session-scoped grant or wait */
    int64_t max_hold_ms;
    _Atomic int64_t max_hold_deadline_ns; /* INT64_MIN once the lock is lost */

    /* State of the current attempt. */
    int64_t started_ns;
    int64_t wait_deadline_ns;
    int64_t retry_at_ns;
    int64_t last_sent_ns;
    int64_t backoff_ms;
    int64_t cleanup_started_ns;
    int64_t in_flight_until_ns; /* an indeterminate acquire may arrive until this time */
    char *holder;               /* the last known holder, for error messages */
    int cleanup_attempts;
    int consecutive_failures;
    int late_grants;           /* grants that had expired when they arrived */
    int64_t late_ms;           /* latency of the last such grant */
    int cancel_fd;             /* owned by the caller */
    int wake_fd;               /* eventfd that wakes pawl_acquire, created on demand */
    int backend_fd;            /* wake_fd from the last busy reply */
    bool contact;              /* the service has replied "busy" at least once */
    bool last_request_failed;  /* `holder` may therefore be outdated */
    bool waiting_reported;     /* PAWL_EVENT_WAITING has been sent */
    unsigned char lost_reason; /* PAWL_LOST_* */
    bool needs_cleanup;        /* the service may have a grant or queue entry for this attempt */
    bool indeterminate;        /* the outcome of a request is unknown */

    /* Used by notifier.c. */
    bool in_waiters;            /* is in client->waiters */
    bool worker_listens;        /* the worker reads notifications for this lock */
    bool blocked;               /* is in client->blocked_locks */
    bool reading_notifications; /* its caller is reading the channel right now */

    /* Used by event_queue.c. */
    bool in_events;
    bool result_pending;
    bool loss_pending;

    struct local_queue *local_queue;
    LIST_LINK(pawl_lock) local_link;
    struct map_node by_owner;
    LIST_LINK(pawl_lock) blocked_link;
    LIST_LINK(pawl_lock) event_link;
    struct heap_node timer; /* the lock's entry in client->work */
    int lost_fd;
    int error_code; /* why the lock failed or was lost */
    char *error_message;

    /* Used by observer.c for metrics. */
    struct {
        struct metrics_class *class;
        int64_t granted_ns;
        int64_t renewed_ns;
        bool waiting;
        bool held;
        bool result_counted;
    } stats;

    char *holder_info; /* NULL unless the lock has its own label */
    char name[];
};

#define KEY_SLOT_BUCKETS 256
struct pawl_client {
    pid_t pid;
    const struct backend_ops *ops;
    struct backend *backend;
    struct url *url;
    pawl_options options;
    char *label;
    char holder_info[HOLDER_INFO_SIZE];
    int64_t (*now)(void *data); /* the clock, which tests replace */
    void *now_data;
    bool manual; /* a test calls worker_run, so no thread is started */

    pthread_mutex_t mutex;
    pthread_cond_t conn_available;
    pthread_cond_t verify_done; /* the worker has finished verifying a lock */
    LIST_OF(pool_conn) conns;
    uint64_t last_conn_id;
    int n_conns;
    int n_active;                         /* connections that are connecting or running a request */
    struct map local_queues;              /* by lock name */
    struct map waiters;                   /* locks that receive notifications, by owner ID */
    uint64_t key_slots[KEY_SLOT_BUCKETS]; /* bitmaps of used slots, by hash of the name */
    struct heap leases;                   /* ordered by renewal time */
    struct heap work; /* locks that the worker must process, ordered by due time */
    LIST_OF(lease) shared_leases;
    size_t n_shared_leases;
    LIST_OF(pawl_lock) locks;
    size_t n_locks;

    bool started;
    bool stop;
    pthread_t worker;
    int worker_wake_fd;
    int hang_up_fd;                 /* epoll set of the session-scoped connections, or -1 */
    int64_t worker_sleeps_until_ns; /* INT64_MIN while the worker is awake */
    bool recently_active;           /* a renewal or ping was scheduled since the last run */

    int64_t poll_at_ns;     /* when to call is_intact next, or 0 */
    pawl_lock *poll_cursor; /* the next lock to poll, or NULL to start over */

    bool notifier_requested;
    bool notifier_ready;
    bool notifier_warned;
    int64_t notifier_retry_ns;
    int64_t notifier_backoff_ms;
    size_t n_worker_subscriptions;    /* locks with worker_listens set */
    LIST_OF(pawl_lock) blocked_locks; /* locks whose callers are waiting in pawl_acquire */
    pawl_lock *listener;              /* the blocked lock whose caller polls the channel */
    int spare_wake_fd;                /* a cached eventfd for the next waiter, or -1 */

    LIST_OF(pawl_lock) events;
    int event_fd;
    int queue_fd;
    int deadline_fd;
    int64_t earliest_ns; /* a lower bound on the deadlines of all held locks */
};

/* --- request results --- */

/* Returns whether the service processed the request, even if it declined. */
static inline bool request_completed(enum op_result result) {
    return result == OP_OK || result == OP_REJECTED;
}

/* Returns whether the request may have left its connection unusable. */
static inline bool request_broke_conn(enum op_result result, const pawl_error *error) {
    return result == OP_INDETERMINATE || (result == OP_FAILED && error->code == PAWL_EUNREACHABLE);
}

/* Copies a backend's error to the caller and returns its code, which is never PAWL_OK. */
static inline int request_error(const pawl_error *cause, pawl_error *error) {
    error_copy(error, cause);
    return cause->code ? cause->code : PAWL_EUNREACHABLE;
}

/* --- client --- */

/* Takes ownership of `backend` and `url`, even on failure. */
int client_new(const struct backend_ops *ops, struct backend *backend, struct url *url,
               const pawl_options *options, pawl_client **ret, pawl_error *error);

/* These return PAWL_EINVALID for a bad argument. A ttl of 0 means the default and is valid. */
int client_check_name(const char *name, pawl_error *error);
int client_check_ttl(const pawl_client *client, int64_t ttl_ms, pawl_error *error);

/* Begins an API call. Rejects a client that was used before a fork, and starts the worker on first
 * use unless the client is local. */
int client_enter(pawl_client *client, pawl_error *error);

static inline int64_t client_now(const pawl_client *client) {
    return client->now(client->now_data);
}

/* Returns a deadline `wait_ms` from now. 0 or less selects REQUEST_TIMEOUT_MS. */
struct deadline client_deadline(const pawl_client *client, int64_t wait_ms);

/* Returns whether the backend works without a server, so that a release never has to wait. */
static inline bool client_is_local(const pawl_client *client) {
    const struct backend_caps *caps = &client->ops->caps;
    return caps->lease_scope == LEASE_SCOPE_NONE && !caps->session_scoped && !caps->notifications;
}

/* Waits on `condition` for up to one second. Returns false if the deadline had already passed. */
bool client_wait_locked(pawl_client *client, pthread_cond_t *condition, int64_t deadline_ns);

/* --- pool.c --- */

enum pool_purpose {
    POOL_ANY,
    POOL_DEDICATED /* a connection without grants, which is safe to block */
};

/* Checks out an idle connection or opens a new one. Waits if the pool is full. */
int pool_checkout(pawl_client *client, enum pool_purpose purpose, struct deadline deadline,
                  struct pool_conn **ret, pawl_error *error);

/* Checks out a specific connection. Returns PAWL_ELOST if it is dead. */
int pool_checkout_conn(pawl_client *client, struct pool_conn *conn, struct deadline deadline,
                       pawl_error *error);
void pool_checkin(pawl_client *client, struct pool_conn *conn, bool broken);

/* Makes close() discard unsent data. Call this after an acquire times out, or the kernel may
 * deliver the request minutes later. Has no effect on session-scoped backends. */
void pool_discard_on_close(const pawl_client *client, const struct pool_conn *conn);

/* Checks `conn` in. Returns true if the connection broke and there is time to retry on another.
 * Initialize *attempts to 0. */
bool pool_checkin_should_retry(pawl_client *client, struct pool_conn *conn, enum op_result result,
                               const pawl_error *error, struct deadline deadline, int *attempts);

/* Keeps `conn` checked out for a waiting lock, without counting it against the pool's limit. */
void pool_mark_waiting_locked(pawl_client *client, struct pool_conn *conn);

/* Marks all locks on `conn` as lost, and frees it if it is unused. `cause` may be empty. */
void pool_mark_dead_locked(pawl_client *client, struct pool_conn *conn, const char *cause);

/* Removes one grant from `conn`. Frees a dead connection after its last grant. */
void pool_unpin_locked(pawl_client *client, struct pool_conn *conn);
void pool_close_all(pawl_client *client, bool forked);
void pool_handle_hangups_locked(pawl_client *client);

/* Pings the connections that hold grants, and returns when to call it next. */
int64_t pool_ping_locked(pawl_client *client);

/* --- local_queue.c --- */

/* Admits or queues the lock. Returns PAWL_EBUSY if a synchronous try would have to wait, or
 * PAWL_EINTERNAL if memory is exhausted. */
int local_queue_enter_locked(pawl_lock *lock);

/* Removes the lock if it is queued or admitted, and wakes the locks that can now proceed. */
void local_queue_leave_locked(pawl_lock *lock);
void local_queue_free(pawl_client *client);

/* Sets request.key_slot to the lowest free slot, if there is one. */
void local_queue_assign_slot_locked(pawl_lock *lock);
void local_queue_free_slot_locked(pawl_lock *lock);

/* --- lock.c (see also lock.h) --- */

/* Returns the lease deadline or the maximum hold deadline, whichever is earlier. Lock-free. */
int64_t lock_valid_until(const pawl_lock *lock);

/* Marks a held lock as lost and reports it. `reason` is a PAWL_LOST_* value. */
void lock_mark_lost_locked(pawl_lock *lock, int reason, const char *text);

/* Marks a held lock as lost if its deadline has passed. */
void lock_expire_locked(pawl_lock *lock);
void lock_wake_locked(pawl_lock *lock);
void lock_unref_locked(pawl_lock *lock);
void lock_free(pawl_lock *lock, bool forked);

/* Removes the lock from the local queue, the notifier and the worker's schedule. */
void lock_unregister_locked(pawl_lock *lock);

/* --- worker.c --- */

/* Starts the background thread unless it is already running. */
int worker_start_locked(pawl_client *client, pawl_error *error);
void worker_stop(pawl_client *client);

/* Performs all work that is due, and returns when to call it next. */
int64_t worker_run(pawl_client *client);

/* Wakes the worker if it would otherwise sleep past `at_ns`. */
void worker_wake_by_locked(pawl_client *client, int64_t at_ns);

/* Returns the timeout in milliseconds for the worker's requests, other than renewals. */
int64_t worker_request_timeout_locked(pawl_client *client);

/* Makes the worker process the lock at `at_ns`. */
void worker_schedule_locked(pawl_lock *lock, int64_t at_ns);

/* Starts polling held locks, if the backend implements is_intact. */
void worker_schedule_poll_locked(pawl_client *client);

/* --- notifier.c --- */

/* Routes notifications to the lock. Capacity in client->waiters must have been reserved. */
void notifier_add_locked(pawl_lock *lock);
void notifier_remove_locked(pawl_lock *lock);

/* Requests a notification if a held lock is deleted from the service. */
void notifier_watch_locked(pawl_lock *lock);
bool notifier_worker_listens_locked(const pawl_client *client);

/* Opens and reads the channel for the worker, and returns when to call it next. */
int64_t notifier_run_locked(pawl_client *client);

/* Registers a blocked caller. Returns the channel's descriptor if this caller must poll it, and -1
 * otherwise. Set `readable` if the last poll reported input on that descriptor. */
int notifier_listen(pawl_lock *lock, bool readable);

/* Returns whether waking the lock requires a write to its wake_fd. */
bool notifier_needs_signal_locked(const pawl_lock *lock);

/* Unregisters a blocked caller, and passes the channel to another if necessary. */
void notifier_stop_listening(pawl_lock *lock);

/* --- event_queue.c --- */

void event_enqueue_locked(pawl_lock *lock);
void event_dequeue_locked(pawl_client *client, pawl_lock *lock);
void event_post_result_locked(pawl_lock *lock);
void event_post_loss_locked(pawl_lock *lock);
void event_discard_locked(pawl_lock *lock);

/* Lowers client->earliest_ns to include a new deadline. */
void event_add_deadline_locked(pawl_client *client, int64_t valid_until_ns);

/* Recomputes client->earliest_ns from all held locks. */
void event_update_deadlines_locked(pawl_client *client);

/* Returns client->earliest_ns, after recomputing it if it has passed. */
int64_t event_next_deadline_locked(pawl_client *client);
void event_arm_lost_fd_locked(pawl_lock *lock);

/* --- observer.c --- */

/* Updates the metrics and calls the application's observer. */
void observer_emit(pawl_lock *lock, int type, int code, const char *text);

/* Reports the release of a pending lock that the worker is using. observer_finish counts it. */
void observer_emit_deferred_release(pawl_lock *lock);

/* Completes the metrics of a lock that is about to be freed. */
void observer_finish(pawl_lock *lock);
#endif
