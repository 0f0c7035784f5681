#include "core/shutdown.h"
#include "core/fixed.h"
#include "core/query.h"
#include "core/release.h"
#include "core/renew.h"
#include "core/report.h"
#include "os/clock.h"
#include <assert.h>

/* pawl.h promises 5 s in total, and about 1 s if the service does not reply. */
#define RELEASE_LIMIT_MS 4000
#define SILENCE_LIMIT_MS 1000
#define REVOKE_LIMIT_MS 400
#define BACKLOG_POLL_MS 5

/* Revoking a shared lease frees all its locks at once. The first locks are still released one by
 * one, because those requests are retried until they find a working connection. */
#define MAX_SINGLE_RELEASES 256

/* A release that the application has started reports a result, which a revocation cannot supply. It
 * therefore gets this long before it too is left to the revocation. */
#define SINGLE_RELEASES_MS 1000

static void enter_state(pawl_client *client, enum client_state state) {
    assert(state > client->state);
    client->state = state;
    client->shutdown.phase_started_ns = clock_now_ns();
    scheduler_wake(&client->scheduler, &client->shutdown.task);
}

/* Returns whether revoking a shared lease frees the lock. It does not free a fixed lock, which has
 * a lease of its own or may be moving to one. */
static bool is_revocable(const pawl_lock *lock) {
    const struct lease *lease = lock->member.lease;
    return lease && lease_is_shared(lease) && lease->state == LEASE_ALIVE && !lock->request.fixed;
}

/* Stops the cleanup of revocable locks beyond the first MAX_SINGLE_RELEASES. */
static void leave_to_revocation(pawl_client *client, bool include_releasing) {
    int n = 0;
    list_for_each (lock, &client->locks, link) {
        if (lock->cleanup == CLEANUP_FINISHED || !is_revocable(lock)) continue;
        if (++n <= MAX_SINGLE_RELEASES) continue;
        if (lock->state == LOCK_RELEASING && !include_releasing) continue;

        release_abort(lock);
        client->shutdown.revocation_frees_locks = true;
    }
}

void shutdown_start(pawl_client *client) {
    pawl_error error = PAWL_ERROR_INIT;
    if (client->state != CLIENT_OPEN) return;

    if (!client->worker.joinable) {
        shutdown_finish(client);
        return;
    }

    context_closed_error(&error);
    list_for_each (lock, &client->locks, link) {
        if (lock->state == LOCK_PENDING) lock_mark_failed(lock, &error);
        if (lock->role == ROLE_GROUP) fixed_abandon(lock);
        lock_check_loss(lock);
        lock_mark_lost(lock, PAWL_LOST_CLOSED, "the client has been shut down");
        lock_start_cleanup(lock);
        lock_wake(lock);
    }
    leave_to_revocation(client, false);

    list_for_each (query, &client->queries, link)
        scheduler_wake(&client->scheduler, &query->task);
    enter_state(client, CLIENT_RELEASING);
}

/* Returns true, and sets the timer, if there is still time for the `remaining` requests. */
static bool keep_waiting(pawl_client *client, size_t remaining, int64_t limit_ms) {
    int64_t started_ns = client->shutdown.phase_started_ns;

    /* The revocation of many locks is a single slow request, which looks like silence. It may
     * therefore also use the time that the releases have left. */
    int64_t silence_ms = SILENCE_LIMIT_MS + client->shutdown.spare_ms;
    int64_t silent_ns = max_i64(started_ns, client->pool.progress_ns) +
                        rtt_timeout_ns(&client->pool.rtt, silence_ms);
    int64_t deadline_ns = min_i64(silent_ns, clock_after_ms(started_ns, limit_ms));
    if (remaining == 0 || clock_now_ns() >= deadline_ns) return false;

    scheduler_set_timer(&client->scheduler, &client->shutdown.task, deadline_ns);
    return true;
}

/* A quorum can confirm the releases long before the slowest server has read them. Closing its
 * connection then could discard them, and that server would keep the locks until they expire. */
static bool keep_waiting_for_backlog(pawl_client *client) {
    size_t remaining = 0;
    list_for_each (conn, &client->pool.routes.conns, link)
        remaining += conn->has_backlog;
    if (!keep_waiting(client, remaining, RELEASE_LIMIT_MS)) return false;

    scheduler_set_timer(&client->scheduler, &client->shutdown.task,
                        clock_after_ms(clock_now_ns(), BACKLOG_POLL_MS));
    return true;
}

static int64_t extra_revocation_ms(const pawl_client *client) {
    if (!client->shutdown.revocation_frees_locks) return 0;

    int64_t started_ns = client->shutdown.phase_started_ns;
    int64_t spare_ms = max_i64(0, RELEASE_LIMIT_MS - (clock_now_ns() - started_ns) / NS_PER_MS);
    bool is_silent = client->pool.reply_ns[CLASS_RELEASE] < started_ns;
    return is_silent ? min_i64(spare_ms, SILENCE_LIMIT_MS - REVOKE_LIMIT_MS) : spare_ms;
}

void shutdown_run(struct task *task) {
    pawl_client *client = container_of(task, pawl_client, shutdown.task);

    if (client->state == CLIENT_RELEASING) {
        if (keep_waiting(client, client->n_active, SINGLE_RELEASES_MS)) return;
        leave_to_revocation(client, true);
        if (keep_waiting(client, client->n_active, RELEASE_LIMIT_MS)) return;
        if (keep_waiting_for_backlog(client)) return;

        list_for_each (lock, &client->locks, link)
            release_abort(lock);
        list_for_each_safe (shared, &client->leases.shared, link)
            renew_revoke(client, &shared->lease);

        client->shutdown.spare_ms = extra_revocation_ms(client);
        enter_state(client, CLIENT_REVOKING);
    } else if (client->state == CLIENT_REVOKING) {
        int64_t limit_ms = REVOKE_LIMIT_MS + client->shutdown.spare_ms;
        if (keep_waiting(client, client->n_revocations, limit_ms)) return;
        enter_state(client, CLIENT_STOPPING);
        scheduler_wake_worker(&client->scheduler);
    }
}

void shutdown_finish(pawl_client *client) {
    pool_close(&client->pool);
    notifier_close(&client->notifier, false);
    report_flush(client);

    enter_state(client, CLIENT_CLOSED);
    event_queue_rearm(&client->events);
    event_queue_post(&client->events, &client->shutdown.events, PAWL_EVENT_CLOSED);
}

bool shutdown_is_finished(const struct task *task) {
    return container_of(task, const pawl_client, shutdown.task)->state == CLIENT_CLOSED;
}

void shutdown_after_fork(pawl_client *client) {
    struct service *service = &client->service;
    if (!service->backend) return;

    pool_close_after_fork(&client->pool);
    notifier_close(&client->notifier, true);
    list_for_each (lock, &client->locks, link)
        lock_close_after_fork(lock);
    lease_free_all(&client->leases);

    service->ops->conn->close(service->backend, true);
    service->backend = NULL;
    event_queue_close_fds(&client->events);
    scheduler_close_fds(&client->scheduler);
}
