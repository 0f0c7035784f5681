/* Delivers events to the application.
 *
 * The event descriptor is an epoll set of an eventfd, which signals queued events, and a timerfd
 * for the earliest lock deadline. The timer reports an expiry even if the worker hangs. */
#include "base/abi_struct.h"
#include "base/export.h"
#include "core/client.h"
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

static bool create_event_fd_locked(pawl_client *client) {
    struct epoll_event readable = {.events = EPOLLIN};
    client->event_fd = epoll_create1(EPOLL_CLOEXEC);
    client->queue_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    client->deadline_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (client->event_fd >= 0 && client->queue_fd >= 0 && client->deadline_fd >= 0 &&
        epoll_ctl(client->event_fd, EPOLL_CTL_ADD, client->queue_fd, &readable) == 0 &&
        epoll_ctl(client->event_fd, EPOLL_CTL_ADD, client->deadline_fd, &readable) == 0)
        return true;

    int *fds[] = {&client->event_fd, &client->queue_fd, &client->deadline_fd};
    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++) {
        if (*fds[i] >= 0) close(*fds[i]);
        *fds[i] = -1;
    }
    return false;
}

PAWL_EXPORT int pawl_event_fd(pawl_client *client) {
    if (client_enter(client, NULL)) return -1;
    pthread_mutex_lock(&client->mutex);
    if (client->event_fd < 0 && create_event_fd_locked(client)) {
        event_update_deadlines_locked(client);
        if (!list_is_empty(&client->events)) eventfd_write(client->queue_fd, 1);
    }
    int fd = client->event_fd;
    pthread_mutex_unlock(&client->mutex);
    return fd;
}

/* Expires overdue locks that the worker has not handled yet. The batch is limited to keep the
 * caller's event loop responsive. The timer stays readable until later calls have handled the
 * rest. */
static void expire_overdue_locked(pawl_client *client) {
    int64_t now = client_now(client);
    if (now < client->earliest_ns) return;
    int budget = LOSS_BATCH_SIZE;
    list_for_each_safe (lock, &client->locks, link) {
        if (lock->state != LOCK_HELD || lock_valid_until(lock) > now) continue;
        if (budget-- == 0) return;
        lock_expire_locked(lock);
    }
    event_update_deadlines_locked(client);
}

PAWL_EXPORT int pawl_next_event(pawl_client *client, pawl_event *ret_event) {
    if (client_enter(client, NULL)) return 0;
    pthread_mutex_lock(&client->mutex);
    expire_overdue_locked(client);
    pawl_lock *lock = list_first(&client->events);
    if (!lock) {
        pthread_mutex_unlock(&client->mutex);
        return 0;
    }

    event_dequeue_locked(client, lock);
    pawl_event event = PAWL_EVENT_INIT;
    event.lock = lock;
    event.user = lock->user;
    event.token = pawl_token(lock);
    if (lock->result_pending) {
        lock->result_pending = false;
        bool failed = lock->state == LOCK_FAILED;
        event.type = failed ? PAWL_EVENT_FAILED : PAWL_EVENT_GRANTED;
        event.code = failed ? lock->error_code : PAWL_OK;
        if (failed && lock->error_message)
            snprintf(event.message, sizeof event.message, "%s", lock->error_message);
        if (lock->loss_pending) event_enqueue_locked(lock);
    } else {
        lock->loss_pending = false;
        event.type = PAWL_EVENT_LOST;
        event.code = PAWL_ELOST;
        event.reason = lock->lost_reason;
        if (lock->error_message)
            snprintf(event.message, sizeof event.message, "%s", lock->error_message);
    }
    pthread_mutex_unlock(&client->mutex);

    abi_struct_write(ret_event, &event);
    return 1;
}

PAWL_EXPORT int pawl_lost_fd(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (client_enter(client, NULL)) return -1;
    pthread_mutex_lock(&client->mutex);
    if (lock->lost_fd < 0) {
        lock->lost_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
        event_arm_lost_fd_locked(lock);
    }

    int fd = lock->lost_fd;
    pthread_mutex_unlock(&client->mutex);
    return fd;
}
