#include "core/wait.h"
#include "core/report.h"
#include "os/clock.h"

/* Positions in the poll set. The descriptors of the notifier follow those of the connection. */
enum {
    SLOT_WAKEUP,
    SLOT_WATCH,
    SLOT_CONN = SLOT_WATCH + WATCH_FDS,
    N_SLOTS = SLOT_CONN + 2 * WAIT_SET_MAX_FDS
};

/* Returns the size of the set, which is 1 if the thread has nothing to poll. */
static size_t fill_poll_set(pawl_client *client, struct caller *caller, pawl_lock *lock,
                            struct poll_entry fds[N_SLOTS]) {
    struct lock_extra *extra = lock ? lock->extra : NULL;
    size_t n = SLOT_CONN;
    for (size_t i = 0; i < n; i++)
        fds[i] = (struct poll_entry){.fd = -1, .events = POLLER_READ};

    for (int i = 0; caller->conn && i < caller->conn->wait_set.n_fds; i++)
        fds[n++] = caller->conn->wait_set.fds[i];

    if (lock && lock->subscriber.state == SUBSCRIBER_WAITING)
        n += notifier_caller_fds(&client->notifier, caller, fds + n);
    else
        notifier_remove_caller(&client->notifier, caller);

    bool must_poll = n > SLOT_CONN;
    if (!extra || scheduler_watch_is_empty(&extra->watch)) return must_poll ? n : 1;

    /* Each polling thread needs a wakeup descriptor, and there may be thousands of threads. */
    if (!must_poll && client->scheduler.n_polling >= SCHEDULER_MAX_WAKEUPS) {
        scheduler_delegate_watch(&client->scheduler, &extra->watch);
        return 1;
    }

    for (int i = 0; i < WATCH_FDS; i++)
        fds[SLOT_WATCH + i].fd = extra->watch.fds[i];
    return n;
}

/* Returns false after a signal. */
static bool sleep_once(pawl_client *client, const struct task_wait *wait, struct caller *caller) {
    struct lock_extra *extra = wait->lock ? wait->lock->extra : NULL;
    struct conn *conn = caller->conn;
    struct poll_entry fds[N_SLOTS];
    size_t n = fill_poll_set(client, caller, wait->lock, fds);
    size_t notifier_slot = SLOT_CONN + (conn ? (size_t)conn->wait_set.n_fds : 0);
    int64_t until_ns = wait->until_ns;
    if (conn) until_ns = min_i64(until_ns, pool_drive_at_ns(&client->pool, conn));

    notifier_ensure_listener(&client->notifier);
    bool undisturbed = scheduler_sleep_caller(&client->scheduler, caller, fds, n, until_ns);

    for (int i = 0; conn && i < conn->wait_set.n_fds; i++)
        conn->wait_set.fds[i].revents = fds[SLOT_CONN + i].revents;
    for (int i = 0; extra && i < WATCH_FDS; i++)
        if (fds[SLOT_WATCH + i].revents)
            scheduler_report_readable(&client->scheduler, &extra->watch, i);
    if (n > notifier_slot) notifier_read(&client->notifier, fds + notifier_slot, n - notifier_slot);
    return undisturbed;
}

static void leave(pawl_client *client, const struct task_wait *wait, struct caller *caller) {
    if (caller->conn) pool_hand_over(&client->pool, caller->conn);
    notifier_remove_caller(&client->notifier, caller);
    scheduler_detach(&client->scheduler, caller);

    if (wait->lock && wait->lock->extra)
        scheduler_delegate_watch(&client->scheduler, &wait->lock->extra->watch);
}

void wait_for_task(pawl_client *client, const struct task_wait *wait) {
    struct caller caller = {.task = wait->task, .is_done = wait->is_done};
    scheduler_attach(&client->scheduler, &caller);
    report_flush(client);

    while (!wait->is_done(wait->task)) {
        /* I/O comes before the timer, because a reply that has arrived still counts. */
        int64_t now = clock_now_ns();
        if (caller.conn && now >= pool_drive_at_ns(&client->pool, caller.conn))
            pool_drive(&client->pool, caller.conn, now);
        if (now >= wait->task->timer.at_ns) scheduler_wake(&client->scheduler, wait->task);
        report_flush(client);

        if (wait->is_done(wait->task) || now >= wait->until_ns) break;
        if (caller.conn && !list_is_empty(&caller.conn->outbox.calls)) continue;
        if (!sleep_once(client, wait, &caller) && wait->interruptible) break;
        report_flush(client);
    }
    leave(client, wait, &caller);
}
