/* The connection pool. One thread at a time checks out a connection.
 *
 * A connection is normally closed when a request on it times out. If it holds session-scoped
 * grants, closing it would lose unrelated locks. It is pinged instead, and declared dead only after
 * a third of the ttl without a reply. */
#include "core/client.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#define MAX_CONN_FDS 8
#define MAX_HANGUP_EVENTS 16
#define MIN_RETRY_MS 50 /* a retry needs at least this much time */
/* A connection that has been idle for this long is checked for a hang-up before reuse. */
#define IDLE_CHECK_NS NS_PER_S

/* Only a server can hang up. Other backends skip the idle timestamps, which saves about 1% per
 * lock. */
static bool has_server(const pawl_client *client) {
    return client->ops->caps.session_scoped || client->ops->caps.lease_scope != LEASE_SCOPE_NONE;
}

static bool has_hung_up(pawl_client *client, const struct pool_conn *conn) {
    int fds[MAX_CONN_FDS];
    int n = client->ops->fds(conn->handle, NULL, fds, MAX_CONN_FDS);
    struct pollfd poll_fds[MAX_CONN_FDS];
    for (int i = 0; i < n; i++)
        poll_fds[i] = (struct pollfd){.fd = fds[i], .events = POLLIN | POLLRDHUP};
    return n > 0 && poll(poll_fds, (nfds_t)n, 0) > 0;
}

/* Adds the connection to the worker's hang-up set. Events carry an ID instead of a pointer. They
 * can arrive after the connection is freed if another process has duplicates of its descriptors. */
static bool watch_hangup_locked(pawl_client *client, struct pool_conn *conn) {
    int fds[MAX_CONN_FDS];
    int n = client->ops->caps.session_scoped
                ? client->ops->fds(conn->handle, NULL, fds, MAX_CONN_FDS)
                : 0;
    if (n > 0 && client->hang_up_fd < 0) {
        if ((client->hang_up_fd = epoll_create1(EPOLL_CLOEXEC)) < 0) return false;
        worker_wake_by_locked(client, INT64_MIN + 1); /* the worker must poll the new set */
    }

    conn->id = ++client->last_conn_id;
    struct epoll_event event = {.events = EPOLLRDHUP | EPOLLET, .data.u64 = conn->id};
    for (int i = 0; i < n; i++)
        if (epoll_ctl(client->hang_up_fd, EPOLL_CTL_ADD, fds[i], &event)) return false;
    return true;
}

static void close_conn_locked(pawl_client *client, struct pool_conn *conn) {
    list_remove(&client->conns, conn, link);
    client->n_conns--;
    client->ops->disconnect(conn->handle, false);
    free(conn);
    pthread_cond_broadcast(&client->conn_available);
}

static struct pool_conn *find_idle_locked(pawl_client *client, enum pool_purpose purpose) {
    int64_t now = has_server(client) ? client_now(client) : 0;
    list_for_each_safe (conn, &client->conns, link) {
        if (conn->busy || conn->dead || conn->needs_ping || conn->n_reservations ||
            (purpose == POOL_DEDICATED && conn->n_grants > 0))
            continue;
        if (client->ops->caps.session_scoped &&
            conn->n_grants >= client->ops->caps.max_grants_per_conn)
            continue;
        if (has_server(client) && conn->n_grants == 0 &&
            now - conn->idle_since_ns > IDLE_CHECK_NS && has_hung_up(client, conn)) {
            close_conn_locked(client, conn);
            continue;
        }
        return conn;
    }
    return NULL;
}

/* Condition variables do not support CLOCK_BOOTTIME. Short waits limit the error after a
 * suspend. */
bool client_wait_locked(pawl_client *client, pthread_cond_t *condition, int64_t deadline_ns) {
    int64_t now = client_now(client);
    int64_t remaining_ns = deadline_ns - now;
    if (remaining_ns <= 0) return false;
    if (remaining_ns > NS_PER_S) remaining_ns = NS_PER_S;
    struct timespec wake_time;

    clock_gettime(CLOCK_MONOTONIC, &wake_time);
    wake_time.tv_sec += remaining_ns / NS_PER_S;
    wake_time.tv_nsec += remaining_ns % NS_PER_S;
    if (wake_time.tv_nsec >= NS_PER_S) {
        wake_time.tv_sec++;
        wake_time.tv_nsec -= NS_PER_S;
    }
    pthread_cond_clockwait(condition, &client->mutex, CLOCK_MONOTONIC, &wake_time);
    return true;
}

static int pool_timeout_error(pawl_error *error) {
    return error_set(error, PAWL_EUNREACHABLE, NULL,
                     "timed out waiting for a free connection; all are waiting for the service");
}

static int connect_new(pawl_client *client, struct deadline deadline, struct pool_conn **ret,
                       pawl_error *error) {
    struct pool_conn *conn = calloc(1, sizeof *conn);
    enum op_result result = OP_FAILED;
    /* The error code is needed even if `error` is NULL. */
    pawl_error failure = PAWL_ERROR_INIT;
    if (!conn)
        error_set(&failure, PAWL_EINTERNAL, NULL, "out of memory");
    else
        result = client->ops->connect(client->backend, deadline, &conn->handle, &failure);

    pthread_mutex_lock(&client->mutex);
    if (result == OP_OK && !watch_hangup_locked(client, conn)) {
        error_errno(&failure, PAWL_EINTERNAL, NULL, "cannot watch a connection");
        client->ops->disconnect(conn->handle, false);
        result = OP_FAILED;
    }

    if (result == OP_OK) {
        conn->busy = true;
        conn->fresh = true;
        list_prepend(&client->conns, conn, link);
    } else {
        client->n_conns--;
        client->n_active--;
        pthread_cond_signal(&client->conn_available);
        free(conn);
    }
    pthread_mutex_unlock(&client->mutex);

    if (result != OP_OK) return request_error(&failure, error);

    *ret = conn;
    return PAWL_OK;
}

int pool_checkout(pawl_client *client, enum pool_purpose purpose, struct deadline deadline,
                  struct pool_conn **ret, pawl_error *error) {
    pthread_mutex_lock(&client->mutex);
    for (;;) {
        struct pool_conn *conn = find_idle_locked(client, purpose);
        if (conn) {
            conn->busy = true;
            conn->fresh = false;
            client->n_active++;
            pthread_mutex_unlock(&client->mutex);
            *ret = conn;
            return PAWL_OK;
        }
        if ((client->ops->caps.session_scoped ? client->n_active : client->n_conns) <
            POOL_MAX_CONNS) {
            client->n_conns++;
            client->n_active++;
            pthread_mutex_unlock(&client->mutex);
            return connect_new(client, deadline, ret, error);
        }
        if (!client_wait_locked(client, &client->conn_available, deadline.at_ns)) {
            pthread_mutex_unlock(&client->mutex);
            return pool_timeout_error(error);
        }
    }
}

int pool_checkout_conn(pawl_client *client, struct pool_conn *conn, struct deadline deadline,
                       pawl_error *error) {
    bool in_time = true;
    pthread_mutex_lock(&client->mutex);
    conn->n_reservations++;

    while (conn->busy && !conn->dead && in_time)
        in_time = client_wait_locked(client, &client->conn_available, deadline.at_ns);
    conn->n_reservations--;
    bool dead = conn->dead;
    if (!dead && in_time) {
        conn->busy = true;
        conn->fresh = false;
        client->n_active++;
    }
    pthread_mutex_unlock(&client->mutex);

    if (!in_time) return pool_timeout_error(error);
    return dead ? error_set(error, PAWL_ELOST, NULL, "the connection that held the lock is gone")
                : PAWL_OK;
}

static void record_reply(const pawl_client *client, struct pool_conn *conn, int64_t now) {
    conn->ping_sent_ns = 0;
    conn->needs_ping = false;
    conn->ping_ns = clock_after_ms(now, client->options.ttl_ms / 3);
}

void pool_mark_waiting_locked(pawl_client *client, struct pool_conn *conn) {
    if (conn->has_waiter) return;
    conn->has_waiter = true;
    client->n_active--;
    pthread_cond_signal(&client->conn_available);
}

void pool_discard_on_close(const pawl_client *client, const struct pool_conn *conn) {
    const struct linger discard = {.l_onoff = 1};
    int fds[MAX_CONN_FDS];
    int n = client->ops->caps.session_scoped
                ? 0
                : client->ops->fds(conn->handle, NULL, fds, MAX_CONN_FDS);
    for (int i = 0; i < n; i++)
        setsockopt(fds[i], SOL_SOCKET, SO_LINGER, &discard, sizeof discard);
}

static void ping_locked(pawl_client *client, struct pool_conn *conn, int64_t now);

void pool_checkin(pawl_client *client, struct pool_conn *conn, bool broken) {
    pthread_mutex_lock(&client->mutex);
    if (!conn->has_waiter) client->n_active--;
    conn->busy = conn->has_waiter = false;
    conn->idle_since_ns = has_server(client) ? client_now(client) : 0;
    bool reserved = conn->n_reservations > 0;
    conn->needs_ping = broken && conn->n_grants > 0 && client->ops->ping;
    if (broken && !conn->needs_ping) conn->dead = true;
    if (!conn->needs_ping)
        record_reply(client, conn, conn->idle_since_ns);
    else if (!conn->ping_sent_ns)
        conn->ping_sent_ns = conn->ping_ns = conn->idle_since_ns;

    /* If the request found the connection closed, its locks are lost before the call returns. */
    if (conn->needs_ping && !conn->dead) ping_locked(client, conn, conn->idle_since_ns);
    if (conn->n_grants > 0 && !conn->dead) {
        client->recently_active = true;
        worker_wake_by_locked(client, conn->ping_ns);
    }

    if (conn->dead) pool_mark_dead_locked(client, conn, "");
    /* A single signal could miss the thread that needs this specific connection. */
    if (reserved)
        pthread_cond_broadcast(&client->conn_available);
    else
        pthread_cond_signal(&client->conn_available);
    pthread_mutex_unlock(&client->mutex);
}

bool pool_checkin_should_retry(pawl_client *client, struct pool_conn *conn, enum op_result result,
                               const pawl_error *error, struct deadline deadline, int *attempts) {
    bool broken = request_broke_conn(result, error);
    *attempts += conn->fresh; /* failures on possibly stale connections do not count */
    pool_checkin(client, conn, broken);
    return broken && *attempts < MAX_ATTEMPTS &&
           clock_after_ms(client_now(client), MIN_RETRY_MS) < deadline.at_ns;
}

/* The ping reads any error message that the server sent before closing the connection. */
static void handle_hangup_locked(pawl_client *client, struct pool_conn *conn) {
    pawl_error error = PAWL_ERROR_INIT;
    if (client->ops->ping && !conn->busy && !conn->dead) client->ops->ping(conn->handle, &error);
    pool_mark_dead_locked(client, conn, error.message);
}

void pool_handle_hangups_locked(pawl_client *client) {
    struct epoll_event events[MAX_HANGUP_EVENTS];
    for (int n; client->hang_up_fd >= 0 &&
                (n = epoll_wait(client->hang_up_fd, events, MAX_HANGUP_EVENTS, 0)) > 0;)
        for (int i = 0; i < n; i++) {
            struct pool_conn *conn = list_first(&client->conns);
            while (conn && conn->id != events[i].data.u64)
                conn = list_next(conn, link);
            if (conn) handle_hangup_locked(client, conn);
        }
}

/* Sends a ping, or checks for the reply to the outstanding one. */
static void ping_locked(pawl_client *client, struct pool_conn *conn, int64_t now) {
    pawl_error error = PAWL_ERROR_INIT;
    int64_t timeout_ms = client->options.ttl_ms / 3;
    enum op_result result = client->ops->ping(conn->handle, &error);
    if (result == OP_OK) {
        /* After a failure, the reply belongs to an earlier request whose send time is unknown. */
        int64_t sent_ns = conn->ping_sent_ns ? conn->ping_sent_ns : now;
        if (!conn->needs_ping) conn->confirmed_ns = sent_ns;
        record_reply(client, conn, sent_ns);
    } else if (result == OP_REJECTED &&
               (!conn->ping_sent_ns || now < clock_after_ms(conn->ping_sent_ns, timeout_ms))) {
        if (!conn->ping_sent_ns) conn->ping_sent_ns = now;
        conn->ping_ns = clock_after_ms(now, timeout_ms / 16 + 1);
    } else {
        pool_mark_dead_locked(client, conn, error.message);
    }
}

int64_t pool_ping_locked(pawl_client *client) {
    int64_t now = client_now(client);
    int64_t next = VALIDITY_UNLIMITED;
    if (!client->ops->ping) return next;

    list_for_each_safe (conn, &client->conns, link) {
        if (conn->busy || conn->dead || conn->n_grants == 0) continue;
        if (now >= conn->ping_ns) ping_locked(client, conn, now);
        if (!conn->dead && conn->ping_ns < next) next = conn->ping_ns;
    }
    return next;
}

void pool_mark_dead_locked(pawl_client *client, struct pool_conn *conn, const char *cause) {
    char text[600];
    snprintf(text, sizeof text, "the connection that held the lock ended%s%s", *cause ? ": " : "",
             cause);
    conn->dead = true;

    for (pawl_lock *lock = conn->n_grants > 0 ? list_first(&client->locks) : NULL, *next; lock;
         lock = next) {
        next = list_next(lock, link);
        if (lock->conn == conn && lock->state == LOCK_HELD)
            lock_mark_lost_locked(lock, PAWL_LOST_SESSION, text);
    }
    if (!conn->busy && conn->n_grants == 0) close_conn_locked(client, conn);
}

void pool_unpin_locked(pawl_client *client, struct pool_conn *conn) {
    conn->n_grants--;
    if (conn->dead && !conn->busy && conn->n_grants == 0) close_conn_locked(client, conn);
}

void pool_close_all(pawl_client *client, bool forked) {
    list_for_each_safe (conn, &client->conns, link) {
        client->ops->disconnect(conn->handle, forked);
        free(conn);
    }
    list_reset(&client->conns);
    client->n_conns = 0;
}
