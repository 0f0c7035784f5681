/* A lock and its state transitions. Only this module changes the state that the application sees.
 *
 *     PENDING ---> HELD ---> LOST
 *        |           |         |
 *        v           v         |
 *     FAILED ---> RELEASING <--+
 *                    |
 *                    v
 *                 RELEASED
 *
 * The cleanup removes a grant or queue entry from the service. It has its own state, because it can
 * start before the application releases the lock, and can continue after the release times out.
 *
 * The lock is the only object of an acquisition. It embeds the arguments that the backend reads
 * (`request`), the retry state (`attempt`), and its node in each queue and heap. Scheduling it and
 * reporting its loss therefore cannot fail for lack of memory.
 *
 * pawl_check reads `valid_until_ns` without the mutex, and a loss must be final. The race is
 * between a thread that sees the deadline pass and a renewal that moves it. Both use
 * compare-and-swap on the old deadline, the former to store INT64_MIN. If the reader wins, the
 * renewal marks the lock as lost. If the renewal wins, the reader checks the new deadline. */
#ifndef PAWL_CORE_LOCK_H
#define PAWL_CORE_LOCK_H
#include "core/attempt.h"
#include "core/context.h"
#include "core/reservation.h"
#include "core/stats.h"
#include "os/clock.h"

#define LOST_FIXED_MESSAGE "the fixed lease has expired"
#define LOST_REVOKED_MESSAGE "the service no longer lists this client as the holder"

enum __attribute__((packed)) lock_state {
    LOCK_PENDING,
    LOCK_HELD,
    LOCK_LOST,
    LOCK_FAILED,
    LOCK_RELEASING,
    LOCK_RELEASED
};

enum __attribute__((packed)) cleanup_state {
    CLEANUP_NOT_STARTED,
    CLEANUP_STARTED,
    CLEANUP_RETRYING,  /* a request has failed */
    CLEANUP_CONFIRMED, /* continues only because a delayed acquire could still arrive */
    CLEANUP_FINISHED
};

enum __attribute__((packed)) grant_state {
    GRANT_NONE,
    GRANT_ACTIVE,
    GRANT_RELEASED /* not yet freed, because a renewal or verification may still read it */
};

/* How the application has received the handle. */
enum __attribute__((packed)) handle_state {
    HANDLE_NOT_RETURNED, /* or pawl_close has taken it back */
    HANDLE_RETURNED_WITH_RESULT,
    HANDLE_RETURNED_PENDING /* the result of the acquisition goes to the event queue */
};

/* An outage lasts from PAWL_EVENT_DEGRADED to PAWL_EVENT_RECOVERED. With PAWL_PROBLEM_EVENTS, only
 * a few locks may report an outage, and exactly those report its end. */
enum __attribute__((packed)) outage_state {
    OUTAGE_NONE,
    OUTAGE_STARTED,
    OUTAGE_REPORTED /* its start was reported, so its end must be reported too */
};

enum lock_text { TEXT_HOLDER, TEXT_DEGRADED, TEXT_WARNING, TEXT_LOSS, N_TEXTS };

/* See group.h. Groups and parts always have `extra`. */
enum __attribute__((packed)) lock_role { ROLE_PLAIN, ROLE_GROUP, ROLE_PART };

/* The fields that an uncontended lock does not need. A program may hold very many locks. */
struct lock_extra {
    struct watch watch;
    char *texts[N_TEXTS];
    pawl_error *error;     /* the last error of the acquisition, or of the release after a grant */
    int64_t release_at_ns; /* when the service should free the released lock, or 0 for at once */
    int64_t fixed_end_ns;  /* when a lost set or an emulated fixed lease ends, or 0 */

    /* What the acquisition takes over, and what the release leaves. Each may be NULL. */
    struct reservation *adopted;
    struct reservation *detached;

    /* See scope.h. Both are references, or NULL. */
    struct scope *scope;
    struct scope *enclosing;

    /* For a group. */
    struct group *group;
    int64_t parts_deadline_ns;

    /* For a part. */
    pawl_lock *parent;           /* the group, until it drops the part */
    struct lease *first_lease;   /* keeps request.lease valid after the part has left that lease */
    unsigned unforwarded_events; /* one bit per type */
    char *later_names;           /* see list_later_names in acquire.c */
    bool replacing_lease;
};

struct pawl_lock {
    pawl_client *client;
    void *user;
    char *resolved_name; /* from lock_ops.resolve_name, or NULL; any thread may read it once held */
    LIST_LINK(pawl_lock) link;
    enum lock_state state;
    enum cleanup_state cleanup;
    enum grant_state grant_state;
    enum lock_role role;
    int refs;      /* the application's references */
    int n_holds;   /* internal references */
    int n_readers; /* holds that also keep `grant` valid */
    int cancel_fd; /* owned by the application */
    int lost_fd;

    uint8_t acquire_code;
    uint8_t release_code;
    uint8_t lost_reason;
    enum handle_state handle;
    enum outage_state outage;
    bool release_is_async : 1; /* the result of the release goes to the event queue */
    bool waiting : 1;          /* PAWL_EVENT_WAITING has been reported */
    bool maybe_released : 1;   /* a release request was indeterminate */
    bool has_wait_slot : 1;    /* counts towards caps.max_waiters */
    bool keeps_wait_slot : 1;  /* also while it is held */
    bool key_is_listed : 1;    /* by the latest renewal of its shared lease */
    bool is_nested_reader : 1; /* an enclosing lock holds this name in shared mode too */
    bool waited_long : 1;      /* lock_check_long_wait has made its check */
    bool verified_holder : 1;  /* it has made a holder of this client verify its lock */
    atomic_bool was_held;      /* any thread may read grant.token */
    const char *lost_cause;    /* static or part of pin.conn; NULL unless the lock was lost */

    /* INT64_MIN unless the lock is held. A thread that sees the deadline pass also stores that. */
    _Atomic int64_t valid_until_ns;
    int64_t max_hold_ms;

    struct lock_request request;
    struct lock_grant grant;
    struct attempt attempt;
    struct task task;
    struct request io; /* the acquire, cancel or release */
    struct local_node local;
    struct lease_member member;
    struct subscriber subscriber;
    struct pin pin;
    struct heap_node deadline;
    struct event_source events;
    struct event_source observed;
    struct stats stats;
    struct lock_extra *extra;
    char name[]; /* followed by the holder info if the lock has its own label */
};

/* --- lifetime --- */

/* Allocates a pending lock, or returns NULL. Does not need the mutex. */
pawl_lock *lock_new(pawl_client *client, const char *name, const pawl_acquire_options *options,
                    void *user);

/* Like lock_new, for a part of `group`. The part has no references. */
pawl_lock *lock_new_part(pawl_lock *group, const char *name);

/* Adds the lock to its client and wakes its task. On failure, frees it and returns the code. */
int lock_register(pawl_lock *lock, void (*run)(struct task *), pawl_error *error);

/* Frees the backend's state, and detaches the lock from its lease. */
void lock_end_attempt(pawl_lock *lock);
void lock_free(pawl_lock *lock);

/* In a forked child: closes the descriptors, and later frees the memory. */
void lock_close_after_fork(pawl_lock *lock);
void lock_free_memory(pawl_lock *lock);

void lock_wake(pawl_lock *lock);

/* Returns the group of a part, or else the lock itself. */
pawl_lock *lock_handle(pawl_lock *lock);
void lock_hold(pawl_lock *lock);
void lock_unhold(pawl_lock *lock);
void lock_add_reader(pawl_lock *lock);
void lock_remove_reader(pawl_lock *lock);

/* Returns lock->extra, after creating it if necessary. Returns NULL if memory is exhausted. */
struct lock_extra *lock_extra(pawl_lock *lock);

/* Admits the next lock on this name, unless this one is still in an open session. */
void lock_leave_local_queue(pawl_lock *lock);

/* Returns request.connect_ms for the next request or scan of a lock. */
int lock_connect_ms(pawl_lock *lock);

/* Submits lock->io, on the lock's session if it has one. */
void lock_submit(pawl_lock *lock, const struct request_ops *ops, enum request_class class,
                 int64_t deadline_ns);

/* --- transitions --- */

void lock_mark_held(pawl_lock *lock, int64_t now_ns);

/* Also starts the cleanup. */
void lock_mark_failed(pawl_lock *lock, const pawl_error *error);
void lock_mark_out_of_memory(pawl_lock *lock);

/* Does nothing unless the lock is held. Allocates no memory, and does not copy `cause`. */
void lock_mark_lost(pawl_lock *lock, enum pawl_lost_reason reason, const char *cause);

/* Cancels a pending lock first. Also starts the cleanup. */
void lock_mark_releasing(pawl_lock *lock, int64_t timeout_ms);

/* An earlier loss takes precedence over `code`. With PAWL_ELOST, the release has found the loss. */
void lock_mark_released(pawl_lock *lock, int code);
void lock_start_cleanup(pawl_lock *lock);

static inline bool lock_release_started(const pawl_lock *lock) {
    return lock->state == LOCK_RELEASING || lock->state == LOCK_RELEASED;
}

/* --- the deadline --- */

static inline int64_t lock_valid_until(const pawl_lock *lock) {
    return lock->valid_until_ns;
}

/* Returns how long a grant can outlive its last request. */
static inline int64_t lock_ttl_ms(const pawl_lock *lock) {
    const struct lease *lease = lock->member.lease;
    return lease && lease->fixed ? lease->validity.ttl_ns / NS_PER_MS : lock->request.ttl_ms;
}

/* Returns the time until the deadline, VALIDITY_UNLIMITED, or 0 if the lock is not held. Once it
 * has returned 0 for a granted lock, it always does. Lock-free. */
int64_t lock_remaining_ns(pawl_lock *lock);

/* Publishes the deadline of the renewed lease, or marks the lock lost if that comes too late. */
void lock_extend(pawl_lock *lock);

/* Marks a held lock as lost if its deadline has passed or its session has ended. */
void lock_check_loss(pawl_lock *lock);

/* Starts the cleanup of a lost lock at its maximum hold time or at extra->fixed_end_ns, or sets the
 * task's timer for that. */
void lock_limit_lost_hold(pawl_lock *lock);

/* Marks up to `limit` locks as lost whose deadlines have passed. */
void lock_expire_overdue(pawl_client *client, int limit);

/* Returns the descriptor for pawl_lost_fd, or -1. */
int lock_lost_fd(pawl_lock *lock);

/* --- events and messages --- */

void lock_emit(pawl_lock *lock, enum pawl_event_type type);

/* Returns the types of the client's events that outlive the last reference, one bit for each. */
unsigned lock_lasting_events(const pawl_client *client);

/* These copy the argument. Without memory, the lock later reports a generic message. */
void lock_set_text(pawl_lock *lock, enum lock_text which, const char *text);
void lock_set_error(pawl_lock *lock, const pawl_error *error);

/* Emits PAWL_EVENT_WARNING unless `text` is empty. */
void lock_warn(pawl_lock *lock, const char *text);
void lock_report_waiting(pawl_lock *lock);

/* Warns once if a pending lock has waited long for holders of its own client. Call it after each
 * step, because it may advance the task's timer. */
void lock_check_long_wait(pawl_lock *lock);

/* Reports a failed or overdue renewal, if the lock is held. */
void lock_report_degraded(pawl_lock *lock, const char *cause, int64_t lag_ns);
const char *lock_text(const pawl_lock *lock, enum lock_text which);
#endif
