/* event_queue.c: what the event form tells, and through which descriptors. An event is a mark on
 * its lock, queued through the lock itself, so that none can be dropped for want of memory. The
 * client's descriptor is an epoll of an eventfd (something is queued) and a timerfd (the earliest
 * deadline), so that it becomes readable even if the keeper hangs. */
#include "base/abi_struct.h"
#include "base/export.h"
#include "core/client.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define TIMER_INTERRUPT_MS 100 /* upper bound; the interrupt takes microseconds */

static void enqueue_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    if (l->in_events) return;
    bool was_empty = list_is_empty(&c->events);
    l->in_events = true;
    list_append(&c->events, l, event_link);
    if (was_empty && c->queue_fd >= 0) eventfd_write(c->queue_fd, 1);
}

static void dequeue_locked(pawl_client *c, pawl_lock *l) {
    list_remove(&c->events, l, event_link);
    l->in_events = false;
    eventfd_t drained;
    if (list_is_empty(&c->events) && c->queue_fd >= 0) eventfd_read(c->queue_fd, &drained);
}

void event_post_result_locked(pawl_lock *l) {
    if (!l->is_async) return;
    l->result_waits = true;
    enqueue_locked(l);
}

void event_post_loss_locked(pawl_lock *l) {
    event_arm_lost_fd_locked(l);
    if (!l->is_async) return;
    l->loss_waits = true;
    enqueue_locked(l);
}

void event_discard_locked(pawl_lock *l) {
    pawl_client *c = l->client;
    l->result_waits = l->loss_waits = false;
    if (!l->in_events) return;
    dequeue_locked(c, l);
}

void event_add_deadline_locked(pawl_client *c, int64_t valid_until_ns) {
    if (valid_until_ns >= c->earliest_ns) return;
    c->earliest_ns = valid_until_ns;
    if (c->deadline_fd >= 0) clock_arm_timer(c->deadline_fd, valid_until_ns);
}

void event_update_deadlines_locked(pawl_client *c) {
    int64_t earliest = VALIDITY_UNLIMITED;
    list_for_each (l, &c->locks, link) /* not the heap: what is being renewed is not in it */
        if (l->state == LOCK_HELD) earliest = min_i64(earliest, lock_valid_until(l));
    c->earliest_ns = earliest;
    if (c->deadline_fd >= 0) clock_arm_timer(c->deadline_fd, earliest);
}

int64_t event_next_deadline_locked(pawl_client *c) {
    if (c->earliest_ns <= client_now(c)) event_update_deadlines_locked(c);
    return c->earliest_ns;
}

void event_arm_lost_fd_locked(pawl_lock *l) {
    if (l->lost_fd < 0) return;
    if (l->state != LOCK_LOST) {
        clock_arm_timer(l->lost_fd,
                        l->state == LOCK_PENDING ? VALIDITY_UNLIMITED : lock_valid_until(l));
        return;
    }

    /* Arming a timer clears its readiness, and even a timer in the past fires asynchronously. */
    struct pollfd timer = {.fd = l->lost_fd, .events = POLLIN};
    if (poll(&timer, 1, 0) == 1) return;
    clock_arm_timer(l->lost_fd, INT64_MIN);
    poll(&timer, 1, TIMER_INTERRUPT_MS);
}

static bool make_event_fd_locked(pawl_client *c) {
    struct epoll_event readable = {.events = EPOLLIN};
    c->event_fd = epoll_create1(EPOLL_CLOEXEC);
    c->queue_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    c->deadline_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (c->event_fd >= 0 && c->queue_fd >= 0 && c->deadline_fd >= 0 &&
        epoll_ctl(c->event_fd, EPOLL_CTL_ADD, c->queue_fd, &readable) == 0 &&
        epoll_ctl(c->event_fd, EPOLL_CTL_ADD, c->deadline_fd, &readable) == 0)
        return true;
    int *fds[] = {&c->event_fd, &c->queue_fd, &c->deadline_fd};
    for (int i = 0; i < 3; i++) {
        if (*fds[i] >= 0) close(*fds[i]);
        *fds[i] = -1;
    }
    return false;
}

PAWL_EXPORT int pawl_event_fd(pawl_client *c) {
    if (client_enter(c, NULL)) return -1;
    pthread_mutex_lock(&c->mutex);
    if (c->event_fd < 0 && make_event_fd_locked(c)) {
        event_update_deadlines_locked(c);
        if (!list_is_empty(&c->events)) eventfd_write(c->queue_fd, 1);
    }
    int fd = c->event_fd;
    pthread_mutex_unlock(&c->mutex);
    return fd;
}

/* Deadlines that passed while the keeper was not looking. Only some at a time, so that the loss of
 * many does not keep the caller's loop: the earliest deadline stays in the past, and the next call
 * goes on. */
static void notice_losses_locked(pawl_client *c) {
    int64_t now = client_now(c);
    if (now < c->earliest_ns) return;
    int most = LOSS_BATCH_SIZE;
    list_for_each_safe (l, &c->locks, link) {
        if (l->state != LOCK_HELD || lock_valid_until(l) > now) continue;
        if (most-- == 0) return;
        lock_expire_locked(l);
    }
    event_update_deadlines_locked(c);
}

PAWL_EXPORT int pawl_next_event(pawl_client *c, pawl_event *ret_event) {
    if (client_enter(c, NULL)) return 0;
    pthread_mutex_lock(&c->mutex);
    notice_losses_locked(c);
    pawl_lock *l = list_first(&c->events);
    if (!l) {
        pthread_mutex_unlock(&c->mutex);
        return 0;
    }
    dequeue_locked(c, l);
    pawl_event event = PAWL_EVENT_INIT;
    event.lock = l;
    event.user = l->user;
    event.token = pawl_token(l);
    if (l->result_waits) {
        l->result_waits = false;
        bool failed = l->state == LOCK_FAILED;
        event.type = failed ? PAWL_EVENT_FAILED : PAWL_EVENT_GRANTED;
        event.code = failed ? l->end_code : PAWL_OK;
        if (failed && l->end_text) snprintf(event.message, sizeof event.message, "%s", l->end_text);
        if (l->loss_waits) enqueue_locked(l);
    } else {
        l->loss_waits = false;
        event.type = PAWL_EVENT_LOST;
        event.code = PAWL_ELOST;
        event.reason = l->lost_reason;
        if (l->end_text) snprintf(event.message, sizeof event.message, "%s", l->end_text);
    }
    pthread_mutex_unlock(&c->mutex);
    abi_struct_write(ret_event, &event);
    return 1;
}

PAWL_EXPORT int pawl_lost_fd(pawl_lock *l) {
    pawl_client *c = l->client;
    if (client_enter(c, NULL)) return -1;
    pthread_mutex_lock(&c->mutex);
    if (l->lost_fd < 0) {
        l->lost_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
        event_arm_lost_fd_locked(l);
    }
    int fd = l->lost_fd;
    pthread_mutex_unlock(&c->mutex);
    return fd;
}
