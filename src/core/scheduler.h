/* Owns the client's mutex, and runs tasks under it.
 *
 * A task examines its state and takes the next step. It never blocks or unlocks the mutex. A woken
 * task runs in the same thread before the mutex is unlocked, so other threads see a cause and its
 * effects together.
 *
 * The worker normally waits for a task's timer and descriptors. While an application thread is
 * blocked on the task, that caller waits for them instead, and the worker can stay asleep. */
#ifndef PAWL_CORE_SCHEDULER_H
#define PAWL_CORE_SCHEDULER_H
#include "base/heap.h"
#include "base/list.h"
#include <pthread.h>
#include <stdatomic.h>

/* The number of callers that may use a wakeup descriptor only to poll a watch. */
#define SCHEDULER_MAX_WAKEUPS 16
#define SCHEDULER_MAX_UNPARKS 256

/* Limits a sleep that could miss its wakeup, because memory or descriptors are exhausted. */
#define FALLBACK_SLEEP_MS 10

struct task {
    void (*run)(struct task *); /* may free a task that has no callers */
    struct heap_node timer;     /* at_ns is INT64_MAX if no timer is set */
    struct caller *callers;
    LIST_LINK(task) link;
    bool is_ready;
};

/* An application thread that is blocked on a task. */
struct caller {
    struct task *task;
    bool (*is_done)(const struct task *);
    struct conn *conn; /* the connection that this thread must drive, or NULL */
    struct caller *next;
    int64_t sleeps_until_ns;
    atomic_uint awake;
    int wakeup_fd; /* -1 unless the thread is in poller_wait */
};

enum { WATCH_CANCEL, WATCH_BACKEND, WATCH_FDS };

/* Descriptors that wake a task when they are readable. */
struct watch {
    struct task *task;
    int fds[WATCH_FDS];   /* -1 if unused */
    int slots[WATCH_FDS]; /* positions in the worker's poll set, or -1 */
    bool readable[WATCH_FDS];
    bool delegated; /* the worker polls the descriptors */
    LIST_LINK(watch) link;
};

struct scheduler {
    pthread_mutex_t mutex;
    LIST_OF(task) ready;
    struct heap timers;
    size_t n_tasks;
    LIST_OF(watch) watches; /* those that are delegated */

    int worker_fd; /* wakes the worker */
    bool worker_sleeps;
    int64_t alarm_ns; /* the worker runs at this time or earlier */

    /* Threads are woken after the unlock, or they would block on the mutex at once. */
    bool must_signal_worker;
    atomic_uint *unparks[SCHEDULER_MAX_UNPARKS];
    size_t n_unparks;

    int spare_wakeups[SCHEDULER_MAX_WAKEUPS];
    int n_spare_wakeups;
    int n_polling; /* callers in poller_wait */
};

void scheduler_init(struct scheduler *scheduler);
void scheduler_close_fds(struct scheduler *scheduler);
void scheduler_free(struct scheduler *scheduler);

/* All functions of the core require the mutex, unless their comments state otherwise. */
void scheduler_lock(struct scheduler *scheduler);
void scheduler_unlock(struct scheduler *scheduler);

/* --- tasks --- */

/* Reserves memory, so that scheduling the task cannot fail. Returns false if there is none. */
bool scheduler_add(struct scheduler *scheduler, struct task *task, void (*run)(struct task *));
void scheduler_remove(struct scheduler *scheduler, struct task *task);
void scheduler_wake(struct scheduler *scheduler, struct task *task);

/* Replaces the task's timer. INT64_MAX clears it, and so does running the task. */
void scheduler_set_timer(struct scheduler *scheduler, struct task *task, int64_t at_ns);
void scheduler_run_timers(struct scheduler *scheduler, int64_t now_ns);
void scheduler_run_first(struct scheduler *scheduler);

/* Runs the woken tasks in order, including those that they wake. */
static inline void scheduler_run_ready(struct scheduler *scheduler) {
    while (!list_is_empty(&scheduler->ready))
        scheduler_run_first(scheduler);
}

/* --- watches --- */

void scheduler_init_watch(struct watch *watch, struct task *task);
void scheduler_set_watch(struct scheduler *scheduler, struct watch *watch, int index, int fd);
void scheduler_delegate_watch(struct scheduler *scheduler, struct watch *watch);
void scheduler_report_readable(struct scheduler *scheduler, struct watch *watch, int index);

static inline bool scheduler_watch_is_empty(const struct watch *watch) {
    return watch->fds[WATCH_CANCEL] < 0 && watch->fds[WATCH_BACKEND] < 0;
}

/* --- the worker --- */

void scheduler_wake_worker(struct scheduler *scheduler);

/* Makes the worker run at `at_ns` or earlier. The alarm stays set even if its reason disappears, so
 * a series of short-lived locks wakes the worker only for the first one. */
void scheduler_set_alarm(struct scheduler *scheduler, int64_t at_ns);

struct poll_entry;

/* Unlocks the mutex and polls until `until_ns`, the next timer or a wakeup. Fills fds[0]. */
void scheduler_sleep_worker(struct scheduler *scheduler, struct poll_entry *fds, size_t n,
                            int64_t until_ns);

/* --- callers --- */

void scheduler_attach(struct scheduler *scheduler, struct caller *caller);
void scheduler_detach(struct scheduler *scheduler, struct caller *caller);
void scheduler_wake_caller(struct scheduler *scheduler, struct caller *caller);

/* Like scheduler_sleep_worker. Uses no descriptor if `n` is 1. Returns false after a signal. */
bool scheduler_sleep_caller(struct scheduler *scheduler, struct caller *caller,
                            struct poll_entry *fds, size_t n, int64_t until_ns);
#endif
