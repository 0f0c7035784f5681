#include "core/scheduler.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/thread.h"
#include <assert.h>
#include <errno.h>
#include <string.h>

void scheduler_init(struct scheduler *scheduler) {
    *scheduler = (struct scheduler){.worker_fd = -1, .alarm_ns = INT64_MAX};
    pthread_mutex_init(&scheduler->mutex, NULL);
}

void scheduler_close_fds(struct scheduler *scheduler) {
    poller_close(&scheduler->worker_fd);
    while (scheduler->n_spare_wakeups > 0)
        poller_close(&scheduler->spare_wakeups[--scheduler->n_spare_wakeups]);
}

void scheduler_free(struct scheduler *scheduler) {
    scheduler_close_fds(scheduler);
    heap_free(&scheduler->timers);
    pthread_mutex_destroy(&scheduler->mutex);
}

void scheduler_lock(struct scheduler *scheduler) {
    pthread_mutex_lock(&scheduler->mutex);
}

void scheduler_unlock(struct scheduler *scheduler) {
    scheduler_run_ready(scheduler);

    atomic_uint *unparks[SCHEDULER_MAX_UNPARKS];
    size_t n_unparks = scheduler->n_unparks;
    bool must_signal_worker = scheduler->must_signal_worker;
    if (n_unparks > 0) memcpy(unparks, scheduler->unparks, n_unparks * sizeof *unparks);
    scheduler->n_unparks = 0;
    scheduler->must_signal_worker = false;
    pthread_mutex_unlock(&scheduler->mutex);

    if (must_signal_worker) poller_signal(scheduler->worker_fd);
    for (size_t i = 0; i < n_unparks; i++)
        thread_unpark(unparks[i]);
}

/* --- tasks --- */

bool scheduler_add(struct scheduler *scheduler, struct task *task, void (*run)(struct task *)) {
    if (!heap_reserve(&scheduler->timers, scheduler->n_tasks)) return false;

    scheduler->n_tasks++;
    *task = (struct task){.run = run, .timer.at_ns = INT64_MAX};
    return true;
}

void scheduler_remove(struct scheduler *scheduler, struct task *task) {
    assert(!task->callers);
    if (task->is_ready) list_remove(&scheduler->ready, task, link);
    heap_remove(&scheduler->timers, &task->timer);
    scheduler->n_tasks--;
}

void scheduler_wake(struct scheduler *scheduler, struct task *task) {
    if (task->is_ready) return;
    task->is_ready = true;
    list_append(&scheduler->ready, task, link);
}

void scheduler_set_timer(struct scheduler *scheduler, struct task *task, int64_t at_ns) {
    if (!task->callers && at_ns != INT64_MAX) {
        heap_set(&scheduler->timers, &task->timer, at_ns);
        scheduler_set_alarm(scheduler, at_ns);
        return;
    }

    heap_remove(&scheduler->timers, &task->timer);
    task->timer.at_ns = at_ns;
    for (struct caller *caller = task->callers; caller; caller = caller->next)
        if (at_ns < caller->sleeps_until_ns) scheduler_wake_caller(scheduler, caller);
}

void scheduler_run_first(struct scheduler *scheduler) {
    struct task *task = list_first(&scheduler->ready);
    struct caller *callers = task->callers;
    list_remove(&scheduler->ready, task, link);
    task->is_ready = false;
    if (task->timer.at_ns != INT64_MAX) scheduler_set_timer(scheduler, task, INT64_MAX);
    task->run(task);

    for (struct caller *caller = callers; caller; caller = caller->next)
        if (caller->is_done(task)) scheduler_wake_caller(scheduler, caller);
}

void scheduler_run_timers(struct scheduler *scheduler, int64_t now_ns) {
    if (scheduler->alarm_ns <= now_ns) scheduler->alarm_ns = INT64_MAX;

    struct heap_node *timer;
    while ((timer = heap_first(&scheduler->timers)) && timer->at_ns <= now_ns) {
        heap_remove(&scheduler->timers, timer);
        scheduler_wake(scheduler, container_of(timer, struct task, timer));
    }
    scheduler_run_ready(scheduler);
}

/* --- watches --- */

void scheduler_init_watch(struct watch *watch, struct task *task) {
    *watch = (struct watch){.task = task, .fds = {-1, -1}, .slots = {-1, -1}};
}

void scheduler_set_watch(struct scheduler *scheduler, struct watch *watch, int index, int fd) {
    if (watch->fds[index] == fd) return;
    watch->fds[index] = fd;
    watch->slots[index] = -1;
    watch->readable[index] = false;

    if (watch->delegated) {
        scheduler_wake_worker(scheduler);
        watch->delegated = !scheduler_watch_is_empty(watch);
        if (!watch->delegated) list_remove(&scheduler->watches, watch, link);
    } else if (watch->task->callers) {
        scheduler_wake_caller(scheduler, watch->task->callers);
    } else {
        scheduler_delegate_watch(scheduler, watch);
    }
}

void scheduler_delegate_watch(struct scheduler *scheduler, struct watch *watch) {
    if (watch->delegated || scheduler_watch_is_empty(watch)) return;
    watch->delegated = true;
    list_append(&scheduler->watches, watch, link);
    scheduler_wake_worker(scheduler);
}

void scheduler_report_readable(struct scheduler *scheduler, struct watch *watch, int index) {
    if (watch->fds[index] < 0) return;
    watch->readable[index] = true;
    scheduler_wake(scheduler, watch->task);
}

/* Polls without the mutex. Returns false after a signal. */
static bool poll_unlocked(struct scheduler *scheduler, struct poll_entry *fds, size_t n,
                          int64_t until_ns) {
    scheduler_unlock(scheduler);
    bool failed = poller_wait(fds, n, clock_poll_ms(clock_now_ns(), until_ns)) < 0;
    bool interrupted = failed && errno == EINTR;
    if (failed && !interrupted) clock_sleep_ms(FALLBACK_SLEEP_MS); /* avoids a busy loop */
    scheduler_lock(scheduler);
    return !interrupted;
}

/* --- the worker --- */

void scheduler_wake_worker(struct scheduler *scheduler) {
    /* A worker that is awake looks for work again before it sleeps. */
    if (!scheduler->worker_sleeps) return;
    scheduler->worker_sleeps = false;
    scheduler->must_signal_worker = true;
}

void scheduler_set_alarm(struct scheduler *scheduler, int64_t at_ns) {
    if (at_ns >= scheduler->alarm_ns) return;
    scheduler->alarm_ns = at_ns;
    scheduler_wake_worker(scheduler);
}

void scheduler_sleep_worker(struct scheduler *scheduler, struct poll_entry *fds, size_t n,
                            int64_t until_ns) {
    const struct heap_node *timer = heap_first(&scheduler->timers);
    if (timer) scheduler_set_alarm(scheduler, timer->at_ns);
    scheduler_set_alarm(scheduler, until_ns);

    fds[0] = (struct poll_entry){.fd = scheduler->worker_fd, .events = POLLER_READ};
    scheduler->worker_sleeps = true;
    poll_unlocked(scheduler, fds, n, scheduler->alarm_ns);
    scheduler->worker_sleeps = false;
    if (fds[0].revents) poller_drain(scheduler->worker_fd);
}

/* --- callers --- */

void scheduler_attach(struct scheduler *scheduler, struct caller *caller) {
    atomic_init(&caller->awake, 1);
    caller->wakeup_fd = -1;
    caller->next = caller->task->callers;
    caller->task->callers = caller;
    heap_remove(&scheduler->timers, &caller->task->timer);
}

void scheduler_detach(struct scheduler *scheduler, struct caller *caller) {
    struct task *task = caller->task;
    struct caller **link = &task->callers;
    assert(!caller->conn);

    while (*link != caller)
        link = &(*link)->next;
    *link = caller->next;
    scheduler_set_timer(scheduler, task, task->timer.at_ns);
}

void scheduler_wake_caller(struct scheduler *scheduler, struct caller *caller) {
    if (caller->awake) return;
    caller->awake = 1;

    if (caller->wakeup_fd >= 0)
        poller_signal(caller->wakeup_fd);
    else if (scheduler->n_unparks < SCHEDULER_MAX_UNPARKS)
        scheduler->unparks[scheduler->n_unparks++] = &caller->awake;
    else
        thread_unpark(&caller->awake);
}

static bool park_caller(struct scheduler *scheduler, struct caller *caller) {
    int timeout_ms = clock_poll_ms(clock_now_ns(), caller->sleeps_until_ns);
    scheduler_unlock(scheduler);
    bool undisturbed = thread_park(&caller->awake, timeout_ms);
    scheduler_lock(scheduler);
    return undisturbed;
}

static int take_wakeup(struct scheduler *scheduler) {
    if (scheduler->n_spare_wakeups == 0) return poller_open_wakeup();
    return scheduler->spare_wakeups[--scheduler->n_spare_wakeups];
}

static void return_wakeup(struct scheduler *scheduler, int fd, bool signalled) {
    if (signalled) poller_drain(fd);
    if (scheduler->n_spare_wakeups < SCHEDULER_MAX_WAKEUPS)
        scheduler->spare_wakeups[scheduler->n_spare_wakeups++] = fd;
    else
        poller_close(&fd);
}

static bool poll_caller(struct scheduler *scheduler, struct caller *caller, struct poll_entry *fds,
                        size_t n) {
    int64_t until_ns = caller->sleeps_until_ns;
    int fd = take_wakeup(scheduler);
    if (fd < 0) until_ns = min_i64(until_ns, clock_after_ms(clock_now_ns(), FALLBACK_SLEEP_MS));
    fds[0] = (struct poll_entry){.fd = fd, .events = POLLER_READ};

    caller->wakeup_fd = fd;
    scheduler->n_polling++;
    bool undisturbed = poll_unlocked(scheduler, fds, n, until_ns);
    scheduler->n_polling--;
    caller->wakeup_fd = -1;

    if (fd >= 0) return_wakeup(scheduler, fd, caller->awake);
    return undisturbed;
}

bool scheduler_sleep_caller(struct scheduler *scheduler, struct caller *caller,
                            struct poll_entry *fds, size_t n, int64_t until_ns) {
    caller->sleeps_until_ns = min_i64(until_ns, caller->task->timer.at_ns);
    caller->awake = 0;
    bool undisturbed =
        n > 1 ? poll_caller(scheduler, caller, fds, n) : park_caller(scheduler, caller);
    caller->awake = 1;
    return undisturbed;
}
