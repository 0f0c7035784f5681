/* worker.c: the one thread of a client. It renews due lives, many in one question; loses those past
 * their deadline; drives the acquisitions of the event form, and releases and undos that nobody
 * waits for; listens to the hub; watches session-bound sessions for a hang-up, and asks them
 * whether they still answer. Lives come first: between two questions for anything else it looks for
 * due lives again.
 *
 * worker_run is the whole of it, so that the simulation can run it in virtual time; the thread only
 * sleeps between runs. */
#include "core/lock.h"
#include "os/clock.h"
#include "os/random.h"
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define SUSPECT_AGAIN_MS 500

/* --- sleeping and waking --- */

void worker_wake_by_locked(pawl_client *c, int64_t at_ns) {
    if (at_ns >= c->worker_sleeps_until_ns) return;
    /* no thread, and none to be had: the next one who wants it tries again, and pawl_close does
     * what is left */
    if (worker_start_locked(c, NULL)) return;
    c->worker_sleeps_until_ns = INT64_MIN; /* it is told once */
    if (c->worker_wake_fd >= 0) eventfd_write(c->worker_wake_fd, 1);
}

void worker_schedule_locked(pawl_lock *l, int64_t at_ns) {
    heap_set(&l->client->work, &l->timer, at_ns);
    worker_wake_by_locked(l->client, at_ns);
}

/* --- pending locks of the event form, and locks that end --- */

static void pending_locked(pawl_lock *l, int64_t request_timeout_ms) {
    pawl_client *c = l->client;
    pawl_error error = PAWL_ERROR_INIT;
    pthread_mutex_unlock(&c->mutex);
    int code = lock_step(l, request_timeout_ms, -1, &error);
    pthread_mutex_lock(&c->mutex);
    if (l->state == LOCK_ENDING) { /* released meanwhile */
        worker_schedule_locked(l, client_now(c));
    } else if (code == STEP_WAIT) {
        worker_schedule_locked(l, atomic_load(&l->woken) ? client_now(c) : lock_next_step_ns(l));
    } else if (code == PAWL_OK) {
        lock_mark_held_locked(l);
        event_post_result_locked(l);
    } else {
        observe(l, PAWL_EVENT_FAILED, code, error.message);
        l->state = LOCK_FAILED;
        lock_set_error(l, code, error.message);
        lock_unregister_locked(l);
        event_post_result_locked(l);
        if (l->needs_cleanup) worker_schedule_locked(l, client_now(c));
    }
}

static void ending_locked(pawl_lock *l, int64_t request_timeout_ms) {
    pawl_client *c = l->client;
    pthread_mutex_unlock(&c->mutex);
    bool over = lock_cleanup_step(l, request_timeout_ms, NULL);
    pthread_mutex_lock(&c->mutex);
    if (!over)
        worker_schedule_locked(l, l->retry_at_ns);
    else if (l->state == LOCK_ENDING)
        lock_unref_locked(l);
    else
        l->needs_cleanup = false; /* failed, and not yet released by the user */
}

/* The hub says that the service may have lost it: ask. pawl_release waits meanwhile, for the grant
 * is in use. */
static void suspect_locked(pawl_lock *l, int64_t request_timeout_ms) {
    pawl_client *c = l->client;
    pawl_error error = PAWL_ERROR_INIT;
    struct deadline deadline = {.at_ns = clock_after_ms(client_now(c), request_timeout_ms),
                                .cancel_fd = -1};
    enum op_result result = OP_INDETERMINATE;
    struct pool_conn *s;
    pthread_mutex_unlock(&c->mutex);
    if (pool_checkout(c, POOL_ANY, deadline, &s, &error) == PAWL_OK) {
        result = c->ops->verify(s->handle, &l->grant, deadline, &error);
        pool_checkin(c, s,
                     result == OP_INDETERMINATE ||
                         (result == OP_FAILED && error.code == PAWL_EUNREACHABLE));
    }
    pthread_mutex_lock(&c->mutex);
    pthread_cond_broadcast(&c->proved);
    if (l->state == LOCK_ENDING) worker_schedule_locked(l, client_now(c)); /* released meanwhile */
    if (l->state != LOCK_HELD) return;
    if (result == OP_REJECTED)
        lock_mark_lost_locked(l, PAWL_LOST_REVOKED,
                              "it was removed from the service by somebody else");
    else if (result > OP_REJECTED)
        worker_schedule_locked(
            l, min_i64(clock_after_ms(client_now(c), SUSPECT_AGAIN_MS), l->max_hold_deadline_ns));
    else if (l->max_hold_deadline_ns < INT64_MAX)
        worker_schedule_locked(l, l->max_hold_deadline_ns);
}

/* How long a question may take that is not a renewal: half of what is left to the earliest
 * deadline, so that a service that falls silent in it leaves time for renewals on another
 * connection. */
int64_t worker_request_timeout_locked(pawl_client *c) {
    int64_t now = client_now(c);
    int64_t earliest_ns = event_next_deadline_locked(c);
    int64_t remaining_ms =
        earliest_ns == VALIDITY_UNLIMITED ? INT64_MAX : (earliest_ns - now) / NS_PER_MS / 2;
    return max_i64(1, min_i64(WORKER_REQUEST_TIMEOUT_MS, remaining_ms));
}

/* One piece of work; false: none is due. */
static bool work_locked(pawl_client *c) {
    int64_t now = client_now(c);
    struct heap_node *first = heap_first(&c->work);
    if (!first || first->at_ns > now) return false;
    pawl_lock *l = container_of(first, pawl_lock, timer);
    heap_remove(&c->work, &l->timer);
    int64_t request_timeout_ms = worker_request_timeout_locked(c);
    l->refs++;
    l->in_worker = true;
    if (l->state == LOCK_PENDING)
        pending_locked(l, request_timeout_ms);
    else if (l->state == LOCK_HELD && now < l->max_hold_deadline_ns)
        suspect_locked(l, request_timeout_ms);
    else if (l->state == LOCK_HELD)
        lock_mark_lost_locked(l, PAWL_LOST_MAX_HOLD, "held for the longest time allowed");
    else
        ending_locked(l, request_timeout_ms);
    l->in_worker = false;
    lock_unref_locked(l);
    return true;
}

/* --- polling held file locks ---
 *
 * inotify is not used: a user has only 128 instances by default, closing one takes milliseconds,
 * and a watch misses a renamed ancestor or a redirected symbolic link. */

#define POLL_INTERVAL_MS 50
#define POLL_BATCH 256 /* bounds the CPU time, and the time under the mutex */

void worker_schedule_poll_locked(pawl_client *c) {
    if (!c->ops->is_intact || c->poll_at_ns) return;
    c->poll_at_ns = clock_after_ms(client_now(c), POLL_INTERVAL_MS);
    worker_wake_by_locked(c, c->poll_at_ns);
}

/* Returns the time of the next poll. */
static int64_t poll_held_locked(pawl_client *c) {
    if (!c->poll_at_ns) return VALIDITY_UNLIMITED;
    if (client_now(c) < c->poll_at_ns) return c->poll_at_ns;

    if (!c->poll_cursor) c->poll_cursor = list_first(&c->locks);
    for (int i = 0; i < POLL_BATCH && c->poll_cursor; i++) {
        pawl_lock *l = c->poll_cursor;
        c->poll_cursor = list_next(l, link);
        if (l->state == LOCK_HELD && !c->ops->is_intact(&l->grant))
            lock_mark_lost_locked(l, PAWL_LOST_REVOKED,
                                  "the lock file was removed, renamed or replaced");
    }

    c->poll_at_ns = 0;
    if (list_is_empty(&c->locks)) return VALIDITY_UNLIMITED;
    worker_schedule_poll_locked(c);
    return c->poll_at_ns;
}

/* --- the run, and the thread --- */

int64_t worker_run(pawl_client *c) {
    pthread_mutex_lock(&c->mutex);
    c->worker_sleeps_until_ns = INT64_MIN;
    int64_t notifier = VALIDITY_UNLIMITED;
    do {
        lease_renew_due_locked(c);
        if (c->ops->caps.notifications) notifier = notifier_run_locked(c);
    } while (!c->stop && work_locked(c)); /* pawl_close does the rest, within its time */
    int64_t next = min_i64(notifier, pool_ping_locked(c));
    next = min_i64(next, poll_held_locked(c));
    const struct heap_node *lease = heap_first(&c->leases), *work = heap_first(&c->work);
    if (lease) next = min_i64(next, lease->at_ns);
    if (work) next = min_i64(next, work->at_ns);
    /* Who took a lock lately will take another: a sleep that ends before its first renewal spares
     * every acquire the waking of this thread. Once nothing was taken for so long, it sleeps for
     * ever. */
    if (c->lease_planned)
        next = min_i64(next, clock_after_ms(client_now(c), c->options.ttl_ms / 4));
    c->lease_planned = false;
    c->worker_sleeps_until_ns = next;
    pthread_mutex_unlock(&c->mutex);
    return next;
}

#define WATCH_FEW 8
#define WATCH_SHORT_MS 100 /* how long to sleep if not everything can be watched */

struct watch { /* what the thread polls; made anew for each sleep, the room is kept */
    /* so that poke and hub are watched even if memory is out */
    struct pollfd *fds, few_fds[WATCH_FEW];
    void **whose, *few_whose[WATCH_FEW]; /* NULL: poke, hub or hang-ups; or a pawl_lock */
    size_t n, room;
    bool incomplete;
};

static void watch_free(struct watch *w) {
    if (w->fds == w->few_fds) return;
    free(w->fds);
    free(w->whose);
}

static bool watch_grow(struct watch *w) {
    size_t room = 2 * w->room;
    struct pollfd *fds = malloc(room * sizeof *fds);
    void **whose = malloc(room * sizeof *whose);
    if (!fds || !whose) {
        free(fds);
        free(whose);
        return false;
    }
    memcpy(fds, w->fds, w->n * sizeof *fds);
    memcpy(whose, w->whose, w->n * sizeof *whose);
    watch_free(w);
    w->fds = fds;
    w->whose = whose;
    w->room = room;
    return true;
}

static bool watch_add(struct watch *w, int fd, short events, void *whose) {
    if (w->n == w->room && !watch_grow(w)) {
        w->incomplete = true;
        return false;
    }
    w->fds[w->n] = (struct pollfd){.fd = fd, .events = events};
    w->whose[w->n++] = whose;
    return true;
}

static void watch_locked(pawl_client *c, struct watch *w) {
    w->n = 0;
    w->incomplete = false;
    watch_add(w, c->worker_wake_fd, POLLIN, NULL);
    if (notifier_worker_listens_locked(c))
        watch_add(w, c->ops->notify_fd(c->backend), POLLIN, NULL);
    if (c->hang_up_fd >= 0) watch_add(w, c->hang_up_fd, POLLIN, NULL);
    if (!c->ops->caps.notifications)
        for (size_t i = 0; i < c->work.n; i++) {
            pawl_lock *l = container_of(c->work.nodes[i], pawl_lock, timer);
            if (l->state == LOCK_PENDING && l->backend_fd >= 0 &&
                watch_add(w, l->backend_fd, POLLIN, l))
                l->refs++;
        }
}

static void seen_locked(pawl_client *c, struct watch *w) {
    for (size_t i = 0; i < w->n; i++) {
        if (!w->whose[i]) continue;
        pawl_lock *l = w->whose[i];
        if (w->fds[i].revents && l->state == LOCK_PENDING) lock_wake_locked(l);
        lock_unref_locked(l);
    }
    pool_handle_hangups_locked(c);
}

static void *worker(void *data) {
    pawl_client *c = data;
    struct watch w = {.room = WATCH_FEW};
    w.fds = w.few_fds;
    w.whose = w.few_whose;
    for (;;) {
        int64_t next = worker_run(c);
        pthread_mutex_lock(&c->mutex);
        bool stop = c->stop;
        watch_locked(c, &w);
        pthread_mutex_unlock(&c->mutex);
        if (w.incomplete) next = min_i64(next, clock_after_ms(client_now(c), WATCH_SHORT_MS));
        if (!stop && poll(w.fds, (nfds_t)w.n, clock_poll_ms(client_now(c), next)) > 0 &&
            w.fds[0].revents) {
            eventfd_t drained;
            eventfd_read(c->worker_wake_fd, &drained);
        }
        pthread_mutex_lock(&c->mutex);
        c->worker_sleeps_until_ns = INT64_MIN;
        seen_locked(c, &w);
        pthread_mutex_unlock(&c->mutex);
        if (stop) break;
    }
    watch_free(&w);
    return NULL;
}

int worker_start_locked(pawl_client *c, pawl_error *error) {
    sigset_t all, old;
    if (c->manual || c->stop || c->worker_wake_fd >= 0) return PAWL_OK;
    c->worker_wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (c->worker_wake_fd < 0)
        return error_errno(error, PAWL_EINTERNAL, NULL,
                           "no descriptor left for the client's thread");
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    errno = pthread_create(&c->worker, NULL, worker, c);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    if (errno == 0) return PAWL_OK;
    error_errno(error, PAWL_EINTERNAL, NULL, "cannot start the client's thread");
    close(c->worker_wake_fd);
    c->worker_wake_fd = -1;
    return PAWL_EINTERNAL;
}

void worker_stop(pawl_client *c) {
    pthread_mutex_lock(&c->mutex);
    c->stop = true;
    bool runs = c->worker_wake_fd >= 0;
    if (runs) eventfd_write(c->worker_wake_fd, 1);
    pthread_mutex_unlock(&c->mutex);
    if (runs) pthread_join(c->worker, NULL);
}
