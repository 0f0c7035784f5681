/* client.h: the inside of the core, shared by its files and by nobody else.
 *
 * One mutex a client guards everything here that is not marked otherwise; it is never held during a
 * question to the service. A pawl_lock is worked on by one party at a time (the calling thread, or
 * the keeper); others only wake it, mark it, or read its deadline. Functions named *_locked want
 * the mutex. */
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
#define REQUEST_TIMEOUT_MS 5000 /* the longest that one question of a caller may take */
/* of what nobody answers: a cluster without a leader is silent for 2 to 3 s, a second for each */
#define MAX_ATTEMPTS 5
#define LOSS_BATCH_SIZE 64             /* while one holds the mutex */
#define WORKER_REQUEST_TIMEOUT_MS 1000 /* the same for the keeper, who has others to look after */
/* Questions of one client under way at once; more wait for a session. Claims that wait in their own
 * do not count. */
#define POOL_MAX_CONNS 8

#define container_of(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer)-offsetof(type, member)))

struct pool_conn {
    struct backend_conn *handle;
    uint64_t number;
    bool busy;  /* lent to somebody, or waiting for a claim (request.pinned_conn) */
    bool fresh; /* connected for this very question: its trouble is the service's */
    bool dead;  /* to be dropped when nobody uses it */
    bool waits; /* busy for as long as a claim waits in it */
    int wanted; /* parties that wait for this very session: they come first */
    /* a question ended without an answer, and it holds grants: its next beat decides */
    bool needs_ping;
    int holds; /* session-bound grants on it */
    int64_t idle_since_ns;
    /* when to ask whether it still answers; since when the answer is due, 0: it is not */
    int64_t ping_ns, asked_ns;
    _Atomic int64_t confirmed_ns; /* send time of a request that got a reply; 0: none yet */
    LIST_LINK(pool_conn) link;
};

enum lock_state {
    LOCK_PENDING, /* an attempt is under way */
    LOCK_HELD,
    LOCK_LOST,   /* waits for its release by the user */
    LOCK_FAILED, /* event form: the same */
    LOCK_ENDING  /* the user let go; the keeper (or the caller in pawl_release) frees it at the
                    service */
};

struct name; /* local_queue.c */

struct pawl_lock { /* a program may hold many: ordered so that nothing is padded */
    pawl_client *client;
    enum lock_state state;
    int refs; /* the user, or who ends it: 1; the keeper while it works on it: 1 */
    bool is_async, is_try, linked;
    bool in_worker;      /* the keeper is asking for it: others leave it to him */
    bool keeps_conn;     /* the claim waits in session: it stays lent to this lock */
    atomic_bool granted; /* grant is to be released, and ended */
    /* to be held: from now on lease and grant stay, for whoever asks in whatever thread */
    atomic_bool published;
    /* grant was released: ended with the lock, for a renewal under way may read it */
    bool released;
    atomic_bool admitted; /* it is its turn among the locks of this process (local_queue.c) */
    atomic_bool woken;
    atomic_bool expiry_reported; /* a call saw the deadline pass; see remaining_ns in lock.c */
    void *user;
    LIST_LINK(pawl_lock) link; /* all locks of the client */

    struct lock_request request;
    struct lock_grant grant;
    struct lease own_lease, *lease; /* lease: NULL before the first question and after the end */
    struct pool_conn *conn; /* session-bound: where the grant, or the waiting claim, lives */
    int64_t max_hold_ms;
    _Atomic int64_t max_hold_deadline_ns; /* INT64_MIN: lost */

    /* the attempt */
    int64_t began_ns, give_up_ns, retry_at_ns, last_sent_ns, backoff_ms;
    int64_t cleanup_started_ns; /* the first of the cleanup_attempts */
    /* a question ended unknown: until then it may still reach the service */
    int64_t in_flight_until_ns;
    char *holder; /* last known, for messages */
    int cleanup_attempts;
    /* questions without an answer in a row; grants that came too late */
    int consecutive_failures, late_grants;
    int64_t late_ms; /* so long the last of those took */
    int cancel_fd;   /* blocking form: the caller's */
    /* blocking form: eventfd, made when it must wait; busy.wake_fd of the last answer */
    int wake_fd, backend_fd;
    bool contact;      /* the service has answered this attempt */
    bool unanswered;   /* the last question was not: who held it before it may hold it no more */
    bool waiting_told; /* the observer knows that it waits */
    unsigned char lost_reason; /* PAWL_LOST_... */
    bool needs_cleanup;        /* something of the claim may be there: undo */
    bool indeterminate;  /* a question ended unknown: no lock that comes later hangs on its lease */
    bool in_waiters;     /* the hub may name it: it waits, or it is held and watched */
    bool worker_listens; /* the keeper listens for it, and no caller */
    /* blocking form: until it is woken; it may have to listen to the hub meanwhile (notifier.c) */
    bool blocked;
    bool reading_notifications;               /* it reads messages of the hub at this moment */
    bool in_events, result_waits, loss_waits; /* event_queue.c */

    struct name *name_entry; /* local_queue.c */
    LIST_LINK(pawl_lock) name_link;
    struct map_node by_owner; /* notifier.c */
    LIST_LINK(pawl_lock) rest_link;
    LIST_LINK(pawl_lock) event_link; /* event_queue.c */
    /* in client->work: when the keeper has to do something about this lock itself */
    struct heap_node timer;
    int lost_fd;
    int end_code; /* why it failed, or PAWL_ELOST */
    char *end_text;

    struct { /* by observer.c, for pawl_metrics */
        struct metrics_class *class;
        int64_t granted_ns, renewed_ns;
        bool waits, held, over; /* over: how the attempt ended was counted */
    } stats;

    char *holder_info; /* own label; NULL: the client's */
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
    int64_t (*now)(void *data); /* virtual in the simulation */
    void *now_data;
    bool manual; /* no thread: the simulation calls worker_run */

    pthread_mutex_t mutex;
    pthread_cond_t conn_available, proved; /* proved: the keeper is done with a held lock */
    LIST_OF(pool_conn) conns;
    uint64_t last_conn_id; /* its number */
    int n_conns, n_active; /* n_active: those that are busy with a question, or being connected */
    struct map names, waiters; /* waiters: whom the hub may name */
    /* local_queue.c: taken, a bit each, by hash of the name */
    uint64_t key_slots[KEY_SLOT_BUCKETS];
    struct heap leases, work;
    LIST_OF(lease) shared_leases;
    size_t n_shared_leases;
    LIST_OF(pawl_lock) locks;
    size_t n_locks;

    bool started, stop;
    pthread_t worker;
    /* hang_up_fd: session-bound: an epoll of all sessions; -1: none yet */
    int worker_wake_fd, hang_up_fd;
    int64_t worker_sleeps_until_ns; /* INT64_MIN: awake */
    bool lease_planned; /* since the keeper fell asleep: or a session got its first grant */

    int64_t poll_at_ns;     /* next call of backend.intact; 0: not scheduled */
    pawl_lock *poll_cursor; /* the next lock to poll; NULL: the first */

    bool notifier_wanted, notifier_ready, notifier_refused;
    int64_t notifier_retry_ns, notifier_backoff_ms;
    size_t worker_listens;      /* so many in waiters */
    LIST_OF(pawl_lock) resting; /* of the blocking form */
    pawl_lock *listener;        /* one of them */
    int spare_wake_fd;          /* of a lock that waited; -1: none */

    LIST_OF(pawl_lock) events;
    int event_fd, queue_fd, deadline_fd;
    int64_t earliest_ns; /* no deadline is earlier; VALIDITY_UNLIMITED: none */
};

/* client.c */
int client_new(const struct backend_ops *ops, struct backend *backend, struct url *url,
               const pawl_options *options, pawl_client **ret,
               pawl_error *error); /* consumes bk and url, also on failure */
int client_check_name(const char *name, pawl_error *error); /* its length, and that it is UTF-8 */
/* 0: the client's */
int client_check_ttl(const pawl_client *client, int64_t ttl_ms, pawl_error *error);
/* refuses after fork; starts a keeper that has to renew */
int client_enter(pawl_client *client, pawl_error *error);
int64_t lock_valid_until(const pawl_lock *lock); /* any thread: the lease's deadline or max_until,
                                                    whichever is earlier */
static inline int64_t client_now(const pawl_client *client) {
    return client->now(client->now_data);
}
/* of one question; 0: REQUEST_TIMEOUT_MS */
struct deadline client_deadline(const pawl_client *client, int64_t wait_ms);
/* Nothing is renewed, watched or sent: a release is done at once by whoever asks for it. */
static inline bool client_is_local(const pawl_client *client) {
    const struct backend_caps *caps = &client->ops->caps;
    return caps->lease_scope == LEASE_SCOPE_NONE && !caps->session_scoped && !caps->notifications;
}
/* Sleeps until *what happens, for a second at most; false: it is deadline_ns already. */
bool client_wait_locked(pawl_client *client, pthread_cond_t *what, int64_t deadline_ns);

/* pool.c: connections, lent to one party at a time */
enum pool_purpose {
    POOL_ANY,      /* a question that returns at once */
    POOL_DEDICATED /* a session-bound wait: one that holds nothing */
};
int pool_checkout(pawl_client *client, enum pool_purpose want, struct deadline deadline,
                  struct pool_conn **ret, pawl_error *error);
int pool_checkout_conn(pawl_client *client, struct pool_conn *conn, struct deadline deadline,
                       pawl_error *error);
void pool_checkin(pawl_client *client, struct pool_conn *conn, bool broken);
/* its end throws away what is not sent */
void pool_discard_on_close(const pawl_client *client, const struct pool_conn *conn);
/* Gives it back after a single question. true: it brought no answer, and there is time and reason
 * to ask with another one. tries: counted here, from 0 on. */
bool pool_checkin_should_retry(pawl_client *client, struct pool_conn *conn, enum op_result result,
                               const pawl_error *error, struct deadline deadline, int *tries);
/* it stays lent to a claim that waits in it */
void pool_mark_waiting_locked(pawl_client *client, struct pool_conn *conn);
void pool_mark_dead_locked(pawl_client *client, struct pool_conn *conn,
                           const char *why); /* its grants are lost; why: "" unknown */
void pool_unpin_locked(pawl_client *client, struct pool_conn *conn); /* one grant less on it */
void pool_close_all(pawl_client *client, bool forked);
void pool_handle_hangups_locked(pawl_client *client); /* what hang_up_fd tells */
/* Asks sessions that hold grants whether they still answer; a third of the ttl without an answer is
 * the end of one. When to come back. */
int64_t pool_ping_locked(pawl_client *client);

/* local_queue.c: threads of this process that want the same name queue here first, first come first
 * served */
int local_queue_enter_locked(pawl_lock *lock); /* PAWL_OK: see lock->admitted; PAWL_EINTERNAL */
/* admits and wakes who is next; harmless if not in */
void local_queue_leave_locked(pawl_lock *lock);
void local_queue_free(pawl_client *client);
void local_queue_assign_slot_locked(pawl_lock *lock); /* request.key_slot */
/* the attempt is over; harmless if it has none */
void local_queue_free_slot_locked(pawl_lock *lock);

/* lock.c, for everybody (the rest in lock.h) */
void lock_mark_lost_locked(pawl_lock *lock, int reason, const char *text); /* PAWL_LOST_... */
void lock_expire_locked(pawl_lock *lock); /* marks a held lock lost if its deadline has passed */
void lock_wake_locked(pawl_lock *lock);
void lock_unref_locked(pawl_lock *lock);
void lock_free(pawl_lock *lock, bool forked);
void lock_unregister_locked(pawl_lock *lock); /* out of names, waiters and heaps */

/* worker.c: the one thread */
int worker_start_locked(pawl_client *client, pawl_error *error); /* harmless if it runs */
void worker_stop(pawl_client *client);
int64_t worker_run(pawl_client *client); /* does what is due; when to come back */
/* pokes the keeper if it would sleep beyond that */
void worker_wake_by_locked(pawl_client *client, int64_t at_ns);
/* how long a question may take that is no renewal */
int64_t worker_request_timeout_locked(pawl_client *client);
void worker_schedule_locked(pawl_lock *lock, int64_t at_ns); /* the keeper is to step this lock */
void worker_schedule_poll_locked(pawl_client *client);       /* see backend.intact */

/* notifier.c: the channel through which the service wakes waiters */
void notifier_add_locked(pawl_lock *lock); /* the hub may name it; room was made in waiters */
void notifier_remove_locked(pawl_lock *lock);
void notifier_watch_locked(pawl_lock *lock); /* held: the hub is to tell if the service loses it */
bool notifier_worker_listens_locked(const pawl_client *client);
int64_t notifier_run_locked(pawl_client *client); /* the keeper's part; when it is to come back */
/* The lock rests from now on. The descriptor that it is to watch for all, -1: none; readable: it
 * was. */
int notifier_listen(pawl_lock *lock, bool readable);
bool notifier_needs_signal_locked(const pawl_lock *lock); /* through wake_fd, that it is woken */
void notifier_stop_listening(pawl_lock *lock); /* it rests no more; harmless if it did not */

/* event_queue.c */
void event_post_result_locked(pawl_lock *lock);
void event_post_loss_locked(pawl_lock *lock);
void event_discard_locked(pawl_lock *lock);
void event_add_deadline_locked(pawl_client *client, int64_t valid_until_ns); /* one more deadline */
void event_update_deadlines_locked(pawl_client *client); /* looks through all of them */
/* the next one: not of a lock that was released meanwhile */
int64_t event_next_deadline_locked(pawl_client *client);
void event_arm_lost_fd_locked(pawl_lock *lock);

/* observer.c */
void observe(pawl_lock *lock, int type, int code, const char *text);
/* PAWL_EVENT_RELEASED of a lock that the keeper asks for: it is counted at its end */
void observe_deferred_release(pawl_lock *lock);
void observe_end(pawl_lock *lock); /* nobody will hear of it any more */
#endif
