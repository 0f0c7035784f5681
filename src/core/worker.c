#include "core/worker.h"
#include "core/renew.h"
#include "core/report.h"
#include "core/shutdown.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/socket.h"
#include "os/thread.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LOSSES_PER_RUN 256 /* the worker then lets other threads run */
#define SESSION_PAUSE_MS 10

/* --- the poll set --- */

/* The descriptors of the notifier start at SLOT_NOTIFIER. */
enum { SLOT_WAKEUP, SLOT_NOTIFIER };

/* The set is rebuilt before each sleep. */
struct poll_set {
    struct poll_entry *fds;
    size_t n;
    size_t n_notifier_fds;
    size_t capacity;
    bool incomplete; /* an allocation failed */
    int64_t sessions_paused_until_ns;
    /* Initial storage, so that the pipelined connections need no allocation. */
    struct poll_entry storage[SLOT_NOTIFIER + (1 + ROUTE_MAX_CONNS) * WAIT_SET_MAX_FDS];
};

static void free_poll_set(struct poll_set *set) {
    if (set->fds != set->storage) free(set->fds);
}

static bool grow_poll_set(struct poll_set *set) {
    struct poll_entry *fds = malloc(2 * set->capacity * sizeof *fds);
    if (!fds) return false;

    memcpy(fds, set->fds, set->n * sizeof *fds);
    free_poll_set(set);
    set->fds = fds;
    set->capacity *= 2;
    return true;
}

/* Returns the position of the first descriptor, or -1 if memory is exhausted. */
static int add_fds(struct poll_set *set, const struct poll_entry *fds, size_t n) {
    if (set->n + n > set->capacity && !grow_poll_set(set)) {
        set->incomplete = true;
        return -1;
    }

    memcpy(set->fds + set->n, fds, n * sizeof *fds);
    set->n += n;
    return (int)(set->n - n);
}

static int add_input(struct poll_set *set, int fd) {
    return add_fds(set, &(struct poll_entry){.fd = fd, .events = POLLER_READ}, 1);
}

/* Many locks can share one cancel descriptor, and poller_wait limits the size of the set.
 * Consecutive watches of the same descriptor therefore share one entry. */
static void add_watches(struct poll_set *set, struct scheduler *scheduler, int index) {
    int slot = -1;
    list_for_each (watch, &scheduler->watches, link) {
        if (watch->fds[index] < 0) continue;
        if (slot < 0 || set->fds[slot].fd != watch->fds[index])
            slot = add_input(set, watch->fds[index]);
        watch->slots[index] = slot;
    }
}

/* The server frees the locks of a session when it hangs up, so the worker watches every session for
 * that, even while another thread drives it. If the system also reports data, that is a reply for
 * the other thread. The worker then ignores the sessions for a moment, instead of waking up for
 * each reply. */
static void add_sessions(pawl_client *client, struct poll_set *set) {
    bool paused = clock_now_ns() < set->sessions_paused_until_ns;
    if (paused) scheduler_set_alarm(&client->scheduler, set->sessions_paused_until_ns);

    list_for_each (conn, &client->pool.routes.conns, link) {
        struct poll_entry entry = {.fd = conn->session_fd, .events = socket_hangup_events()};
        bool is_live = entry.fd >= 0 && conn->state != CONN_STATE_CLOSED && !conn->must_close;
        conn->session_slot = is_live && !paused ? add_fds(set, &entry, 1) : -1;
    }
}

static void dispatch_sessions(pawl_client *client, struct poll_set *set) {
    list_for_each (conn, &client->pool.routes.conns, link) {
        int events = conn->session_slot >= 0 ? set->fds[conn->session_slot].revents : 0;
        if (events == POLLER_READ)
            set->sessions_paused_until_ns = clock_after_ms(clock_now_ns(), SESSION_PAUSE_MS);
        else if (events)
            pool_discard(&client->pool, conn);
    }
}

static void fill_poll_set(pawl_client *client, struct poll_set *set) {
    set->n = SLOT_NOTIFIER;
    set->incomplete = false;
    set->n_notifier_fds = notifier_worker_fds(&client->notifier, set->fds + SLOT_NOTIFIER);
    set->n += set->n_notifier_fds;

    /* If a socket is in the set twice, macOS reports only the last entry. The sessions therefore
     * come first, so that the entry for the connection's I/O gets the events. */
    add_sessions(client, set);
    list_for_each (conn, &client->pool.routes.conns, link)
        if (conn->driver == DRIVER_WORKER)
            conn->poll_slot = add_fds(set, conn->wait_set.fds, (size_t)conn->wait_set.n_fds);
    for (int i = 0; i < WATCH_FDS; i++)
        add_watches(set, &client->scheduler, i);
}

static void dispatch_poll_set(pawl_client *client, struct poll_set *set) {
    list_for_each (conn, &client->pool.routes.conns, link)
        for (int i = 0; conn->poll_slot >= 0 && i < conn->wait_set.n_fds; i++)
            conn->wait_set.fds[i].revents = set->fds[conn->poll_slot + i].revents;

    list_for_each (watch, &client->scheduler.watches, link)
        for (int i = 0; i < WATCH_FDS; i++)
            if (watch->slots[i] >= 0 && set->fds[watch->slots[i]].revents)
                scheduler_report_readable(&client->scheduler, watch, i);

    notifier_read(&client->notifier, set->fds + SLOT_NOTIFIER, set->n_notifier_fds);
    dispatch_sessions(client, set);
}

/* --- the main loop --- */

static void run_notifier(pawl_client *client) {
    struct subscriber *denied =
        notifier_run(&client->notifier, pool_connect_timeout_ns(&client->pool));
    if (!denied) return;

    char text[sizeof client->notifier.connector.error.message];
    snprintf(text, sizeof text,
             "cannot subscribe to lock notifications, falling back to polling: %.420s",
             client->notifier.connector.error.message);
    lock_warn(container_of(denied->task, pawl_lock, task), text);
}

static void run_due_work(pawl_client *client) {
    int64_t now = clock_now_ns();
    lock_expire_overdue(client, LOSSES_PER_RUN);
    renew_run(client);

    /* I/O comes before the timers, because a reply that has arrived still counts. */
    pool_run(&client->pool);
    scheduler_run_timers(&client->scheduler, now);
    run_notifier(client);
    report_flush(client);
}

static void sleep_until_due(pawl_client *client, struct poll_set *set) {
    int64_t until_ns = min_i64(pool_next_ns(&client->pool), renew_next_ns(client));
    until_ns = min_i64(until_ns, notifier_next_ns(&client->notifier));
    until_ns = min_i64(until_ns, event_queue_next_deadline(&client->events));

    fill_poll_set(client, set);
    if (set->incomplete)
        until_ns = min_i64(until_ns, clock_after_ms(clock_now_ns(), FALLBACK_SLEEP_MS));
    scheduler_sleep_worker(&client->scheduler, set->fds, set->n, until_ns);
    dispatch_poll_set(client, set);
}

static void *worker_main(void *data) {
    pawl_client *client = data;
    struct poll_set set = {.capacity = sizeof set.storage / sizeof *set.storage};
    set.fds = set.storage;

    scheduler_lock(&client->scheduler);
    while (client->state != CLIENT_STOPPING) {
        sleep_until_due(client, &set);
        run_due_work(client);
    }
    shutdown_finish(client);
    scheduler_unlock(&client->scheduler);

    free_poll_set(&set);
    return NULL;
}

int worker_start(pawl_client *client, pawl_error *error) {
    client->scheduler.worker_fd = poller_open_wakeup();
    if (client->scheduler.worker_fd < 0)
        return error_errno(error, PAWL_EINTERNAL, NULL,
                           "cannot create a descriptor for the background thread");

    client->worker.joinable = thread_start(&client->worker.thread, worker_main, client);
    if (client->worker.joinable) return PAWL_OK;

    error_errno(error, PAWL_EINTERNAL, NULL, "cannot start the background thread");
    poller_close(&client->scheduler.worker_fd);
    return PAWL_EINTERNAL;
}

void worker_join(pawl_client *client) {
    if (!client->worker.joinable) return;
    client->worker.joinable = false;

    scheduler_unlock(&client->scheduler);
    thread_join(client->worker.thread);
    scheduler_lock(&client->scheduler);
}
