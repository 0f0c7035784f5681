#include "core/shutdown.h"
#include "core/query.h"
#include "core/release.h"
#include "core/renew.h"
#include "core/report.h"
#include "os/clock.h"

/* pawl.h promises 5 s in total, and about 1 s if the service does not reply. */
#define RELEASE_LIMIT_MS 4000
#define SILENCE_LIMIT_MS 1000
#define REVOKE_LIMIT_MS 400
#define BACKLOG_POLL_MS 5

/* Revoking a shared lease frees all its locks at once. The first locks are still released one by
 * one, because those requests are retried until they find a working connection. */
#define MAX_SINGLE_RELEASES 256

static void enter_state(pawl_client *client, enum client_state state) {
    client->state = state;
    client->shutdown.phase_started_ns = clock_now_ns();
    scheduler_wake(&client->scheduler, &client->shutdown.task);
}

/* A fixed lock has a lease of its own, or may be moving to one. */
static bool is_held_on_shared_lease(const pawl_lock *lock) {
    const struct lease *lease = lock->member.lease;
    return lock->state == LOCK_HELD && lease && lease_is_shared(lease) && !lock->request.fixed;
}

void shutdown_start(pawl_client *client) {
    pawl_error error = PAWL_ERROR_INIT;
    if (client->state != CLIENT_OPEN) return;

    if (!client->worker.joinable) {
        shutdown_finish(client);
        return;
    }

    context_closed_error(&error);
    int n_on_shared_leases = 0;
    list_for_each (lock, &client->locks, link) {
        bool is_revocable = is_held_on_shared_lease(lock);
        if (lock->state == LOCK_PENDING) lock_mark_failed(lock, &error);
        lock_check_loss(lock);
        lock_mark_lost(lock, PAWL_LOST_CLOSED, "the client has been shut down");
        lock_start_cleanup(lock);
        if (is_revocable && ++n_on_shared_leases > MAX_SINGLE_RELEASES) release_abort(lock);
        lock_wake(lock);
    }
    client->shutdown.revocation_frees_locks = n_on_shared_leases > MAX_SINGLE_RELEASES;

    list_for_each (query, &client->queries, link)
        scheduler_wake(&client->scheduler, &query->task);
    enter_state(client, CLIENT_RELEASING);
}

/* Returns true, and sets the timer, if there is still time for the `remaining` requests. */
static bool keep_waiting(pawl_client *client, size_t remaining, int64_t limit_ms) {
    int64_t started_ns = client->shutdown.phase_started_ns;
    int64_t silent_ns = max_i64(started_ns, client->pool.progress_ns) +
                        rtt_timeout_ns(&client->pool.rtt, SILENCE_LIMIT_MS);
    int64_t deadline_ns = min_i64(silent_ns, clock_after_ms(started_ns, limit_ms));
    if (remaining == 0 || clock_now_ns() >= deadline_ns) return false;

    scheduler_set_timer(&client->scheduler, &client->shutdown.task, deadline_ns);
    return true;
}

/* A quorum can confirm the releases long before the slowest server has read them. */
static bool keep_waiting_for_backlog(pawl_client *client) {
    size_t remaining = 0;
    list_for_each (conn, &client->pool.routes.conns, link)
        remaining += conn->has_backlog;
    if (!keep_waiting(client, remaining, RELEASE_LIMIT_MS)) return false;

    scheduler_set_timer(&client->scheduler, &client->shutdown.task,
                        clock_after_ms(clock_now_ns(), BACKLOG_POLL_MS));
    return true;
}

void shutdown_run(struct task *task) {
    pawl_client *client = container_of(task, pawl_client, shutdown.task);

    if (client->state == CLIENT_RELEASING) {
        if (keep_waiting(client, client->n_active, RELEASE_LIMIT_MS)) return;
        if (keep_waiting_for_backlog(client)) return;

        list_for_each (lock, &client->locks, link)
            release_abort(lock);
        list_for_each_safe (shared, &client->leases.shared, link)
            renew_revoke(client, &shared->lease);

        int64_t elapsed_ms = (clock_now_ns() - client->shutdown.phase_started_ns) / NS_PER_MS;
        if (client->shutdown.revocation_frees_locks)
            client->shutdown.spare_ms = max_i64(0, RELEASE_LIMIT_MS - elapsed_ms);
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
