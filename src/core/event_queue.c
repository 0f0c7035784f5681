/* The queue of events for pawl_next_event. An event is a flag on its lock, and the queue links the
 * locks themselves. Posting an event therefore needs no allocation and cannot fail. */
#include "core/client.h"
#include "os/clock.h"
#include <poll.h>
#include <sys/eventfd.h>

#define TIMER_INTERRUPT_MS 100 /* upper bound; the interrupt takes microseconds */

void event_enqueue_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    if (lock->in_events) return;
    bool was_empty = list_is_empty(&client->events);
    lock->in_events = true;
    list_append(&client->events, lock, event_link);
    if (was_empty && client->queue_fd >= 0) eventfd_write(client->queue_fd, 1);
}

void event_dequeue_locked(pawl_client *client, pawl_lock *lock) {
    list_remove(&client->events, lock, event_link);
    lock->in_events = false;
    eventfd_t drained;
    if (list_is_empty(&client->events) && client->queue_fd >= 0)
        eventfd_read(client->queue_fd, &drained);
}

void event_post_result_locked(pawl_lock *lock) {
    if (!lock->is_async) return;
    lock->result_pending = true;
    event_enqueue_locked(lock);
}

void event_post_loss_locked(pawl_lock *lock) {
    event_arm_lost_fd_locked(lock);
    if (!lock->is_async) return;
    lock->loss_pending = true;
    event_enqueue_locked(lock);
}

void event_discard_locked(pawl_lock *lock) {
    pawl_client *client = lock->client;
    lock->result_pending = lock->loss_pending = false;
    if (!lock->in_events) return;
    event_dequeue_locked(client, lock);
}

void event_add_deadline_locked(pawl_client *client, int64_t valid_until_ns) {
    if (valid_until_ns >= client->earliest_ns) return;
    client->earliest_ns = valid_until_ns;
    if (client->deadline_fd >= 0) clock_arm_timer(client->deadline_fd, valid_until_ns);
}

void event_update_deadlines_locked(pawl_client *client) {
    int64_t earliest = VALIDITY_UNLIMITED;
    /* Scan the locks, because the lease heap omits leases that are being renewed. */
    list_for_each (lock, &client->locks, link)
        if (lock->state == LOCK_HELD) earliest = min_i64(earliest, lock_valid_until(lock));
    client->earliest_ns = earliest;
    if (client->deadline_fd >= 0) clock_arm_timer(client->deadline_fd, earliest);
}

int64_t event_next_deadline_locked(pawl_client *client) {
    if (client->earliest_ns <= client_now(client)) event_update_deadlines_locked(client);
    return client->earliest_ns;
}

void event_arm_lost_fd_locked(pawl_lock *lock) {
    if (lock->lost_fd < 0) return;
    if (lock->state != LOCK_LOST) {
        clock_arm_timer(lock->lost_fd,
                        lock->state == LOCK_PENDING ? VALIDITY_UNLIMITED : lock_valid_until(lock));
        return;
    }

    /* Arming a timer clears its readiness, and even a timer in the past fires asynchronously. */
    struct pollfd timer = {.fd = lock->lost_fd, .events = POLLIN};
    if (poll(&timer, 1, 0) == 1) return;
    clock_arm_timer(lock->lost_fd, INT64_MIN);
    poll(&timer, 1, TIMER_INTERRUPT_MS);
}
