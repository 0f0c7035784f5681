/* pool.c: connections, lent to one party at a time. One that ended a question without an answer is
 * dropped, unless it holds grants: they are not to be lost because somebody else's question had
 * little time. It is then asked whether it still answers, and a third of the ttl without an answer
 * is its end. */
#include "core/client.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#define ANSWER_MS 50 /* in less time there is none */
/* a session that rested longer is looked at for a hang-up before it is lent */
#define IDLE_CHECK_NS NS_PER_S

/* Else nobody can hang up, and the time does not matter: reading it three times would be a
 * hundredth of a lock. */
static bool connected(const pawl_client *c) {
    return c->ops->caps.session_scoped || c->ops->caps.lease_scope != LEASE_SCOPE_NONE;
}

static bool hung_up(pawl_client *c, const struct pool_conn *s) {
    int fds[8];
    int n = c->ops->fds(s->handle, NULL, fds, 8);
    struct pollfd p[8];
    for (int i = 0; i < n; i++)
        p[i] = (struct pollfd){.fd = fds[i], .events = POLLIN | POLLRDHUP};
    return n > 0 && poll(p, (nfds_t)n, 0) > 0;
}

/* The keeper is told of a hang-up through one descriptor for all sessions, so that lending one
 * costs nothing. By number: where another process has copies of its descriptors (pawl_holding_fds,
 * fork), a session is told of behind its end. */
static bool watch_locked(pawl_client *c, struct pool_conn *s) {
    int fds[8], n = c->ops->caps.session_scoped ? c->ops->fds(s->handle, NULL, fds, 8) : 0;
    if (n > 0 && c->hang_up_fd < 0) {
        if ((c->hang_up_fd = epoll_create1(EPOLL_CLOEXEC)) < 0) return false;
        worker_wake_by_locked(c, INT64_MIN + 1); /* it is to look at that one too */
    }
    struct epoll_event event = {.events = EPOLLRDHUP | EPOLLET,
                                .data.u64 = s->number = ++c->last_conn_id};
    for (int i = 0; i < n; i++)
        if (epoll_ctl(c->hang_up_fd, EPOLL_CTL_ADD, fds[i], &event)) return false;
    return true;
}

static void drop_locked(pawl_client *c, struct pool_conn *s) {
    list_remove(&c->conns, s, link);
    c->n_conns--;
    c->ops->disconnect(s->handle, false);
    free(s);
    pthread_cond_broadcast(&c->conn_available);
}

static struct pool_conn *idle_locked(pawl_client *c, enum pool_purpose want) {
    int64_t now = connected(c) ? client_now(c) : 0;
    list_for_each_safe (s, &c->conns, link) {
        if (s->busy || s->dead || s->needs_ping || s->wanted ||
            (want == POOL_DEDICATED && s->holds > 0))
            continue;
        if (c->ops->caps.session_scoped && s->holds >= c->ops->caps.max_grants_per_conn) continue;
        if (connected(c) && s->holds == 0 && now - s->idle_since_ns > IDLE_CHECK_NS &&
            hung_up(c, s)) {
            drop_locked(c, s);
            continue;
        }
        return s;
    }
    return NULL;
}

/* The deadline is looked at again each time; the wait itself is short. */
bool client_wait_locked(pawl_client *c, pthread_cond_t *what, int64_t deadline_ns) {
    int64_t now = client_now(c), left = deadline_ns - now;
    if (left <= 0) return false;
    if (left > NS_PER_S) left = NS_PER_S;
    struct timespec at;
    /* not the deadline: condition variables know no CLOCK_BOOTTIME */
    clock_gettime(CLOCK_MONOTONIC, &at);
    at.tv_sec += left / NS_PER_S;
    at.tv_nsec += left % NS_PER_S;
    if (at.tv_nsec >= NS_PER_S) at.tv_sec++, at.tv_nsec -= NS_PER_S;
    pthread_cond_clockwait(what, &c->mutex, CLOCK_MONOTONIC, &at);
    return true;
}

static int too_busy(pawl_error *error) {
    return error_set(error, PAWL_EUNREACHABLE, NULL,
                     "no connection became free in time: all of them wait for the service");
}

static int connect_new(pawl_client *c, struct deadline deadline, struct pool_conn **ret,
                       pawl_error *error) {
    struct pool_conn *s = calloc(1, sizeof *s);
    enum op_result result = OP_FAILED;
    /* the caller's may be NULL, and the result needs the code */
    pawl_error failure = PAWL_ERROR_INIT;
    if (!s)
        error_set(&failure, PAWL_EINTERNAL, NULL, "out of memory");
    else
        result = c->ops->connect(c->backend, deadline, &s->handle, &failure);
    pthread_mutex_lock(&c->mutex);
    if (result == OP_OK && !watch_locked(c, s)) {
        error_errno(&failure, PAWL_EINTERNAL, NULL, "cannot watch a connection");
        c->ops->disconnect(s->handle, false);
        result = OP_FAILED;
    }
    if (result == OP_OK) {
        s->busy = true;
        s->fresh = true;
        list_prepend(&c->conns, s, link);
    } else {
        c->n_conns--;
        c->n_active--;
        pthread_cond_signal(&c->conn_available);
        free(s);
    }
    pthread_mutex_unlock(&c->mutex);
    if (result != OP_OK) {
        error_copy(error, &failure);
        return failure.code ? failure.code : PAWL_EUNREACHABLE;
    }
    *ret = s;
    return PAWL_OK;
}

int pool_checkout(pawl_client *c, enum pool_purpose want, struct deadline deadline,
                  struct pool_conn **ret, pawl_error *error) {
    pthread_mutex_lock(&c->mutex);
    for (;;) {
        struct pool_conn *s = idle_locked(c, want);
        if (s) {
            s->busy = true;
            s->fresh = false;
            c->n_active++;
            pthread_mutex_unlock(&c->mutex);
            *ret = s;
            return PAWL_OK;
        }
        if ((c->ops->caps.session_scoped ? c->n_active : c->n_conns) < POOL_MAX_CONNS) {
            c->n_conns++;
            c->n_active++;
            pthread_mutex_unlock(&c->mutex);
            return connect_new(c, deadline, ret, error);
        }
        if (!client_wait_locked(c, &c->conn_available, deadline.at_ns)) {
            pthread_mutex_unlock(&c->mutex);
            return too_busy(error);
        }
    }
}

int pool_checkout_conn(pawl_client *c, struct pool_conn *s, struct deadline deadline,
                       pawl_error *error) {
    bool in_time = true;
    pthread_mutex_lock(&c->mutex);
    s->wanted++;
    while (s->busy && !s->dead && in_time)
        in_time = client_wait_locked(c, &c->conn_available, deadline.at_ns);
    s->wanted--;
    bool dead = s->dead;
    if (!dead && in_time) {
        s->busy = true;
        s->fresh = false;
        c->n_active++;
    }
    pthread_mutex_unlock(&c->mutex);
    if (!in_time) return too_busy(error);
    return dead ? error_set(error, PAWL_ELOST, NULL, "the connection that held the lock is gone")
                : PAWL_OK;
}

static void answered(const pawl_client *c, struct pool_conn *s, int64_t now) {
    s->asked_ns = 0;
    s->needs_ping = false;
    s->ping_ns = clock_after_ms(now, c->options.ttl_ms / 3);
}

void pool_mark_waiting_locked(pawl_client *c, struct pool_conn *s) {
    if (s->waits) return;
    s->waits = true;
    c->n_active--;
    pthread_cond_signal(&c->conn_available);
}

/* A question for a lock that nobody waits for any more is not to arrive: of a connection that was
 * cut off, the kernel would go on sending it for minutes after its end. */
void pool_discard_on_close(const pawl_client *c, const struct pool_conn *s) {
    const struct linger none = {.l_onoff = 1};
    int fds[8], n = c->ops->caps.session_scoped ? 0 : c->ops->fds(s->handle, NULL, fds, 8);
    for (int i = 0; i < n; i++)
        setsockopt(fds[i], SOL_SOCKET, SO_LINGER, &none, sizeof none);
}

static void ping_locked(pawl_client *c, struct pool_conn *s, int64_t now);

void pool_checkin(pawl_client *c, struct pool_conn *s, bool broken) {
    pthread_mutex_lock(&c->mutex);
    if (!s->waits) c->n_active--;
    s->busy = s->waits = false;
    s->idle_since_ns = connected(c) ? client_now(c) : 0;
    bool wanted = s->wanted > 0;
    s->needs_ping = broken && s->holds > 0 && c->ops->ping;
    if (broken && !s->needs_ping) s->dead = true;
    if (!s->needs_ping)
        answered(c, s, s->idle_since_ns);
    else if (!s->asked_ns)
        s->asked_ns = s->ping_ns = s->idle_since_ns;
    /* If the request found the connection closed, its locks are lost before the call returns. */
    if (s->needs_ping && !s->dead) ping_locked(c, s, s->idle_since_ns);
    if (s->holds > 0 && !s->dead) {
        c->lease_planned = true;
        worker_wake_by_locked(c, s->ping_ns);
    }
    if (s->dead) pool_mark_dead_locked(c, s, "");
    /* one signal might meet somebody else */
    if (wanted)
        pthread_cond_broadcast(&c->conn_available);
    else
        pthread_cond_signal(&c->conn_available);
    pthread_mutex_unlock(&c->mutex);
}

bool pool_checkin_should_retry(pawl_client *c, struct pool_conn *s, enum op_result result,
                               const pawl_error *error, struct deadline deadline, int *tries) {
    bool broken =
        result == OP_INDETERMINATE || (result == OP_FAILED && error->code == PAWL_EUNREACHABLE);
    *tries += s->fresh; /* a connection that had gone stale says nothing of the service */
    pool_checkin(c, s, broken);
    return broken && *tries < MAX_ATTEMPTS &&
           clock_after_ms(client_now(c), ANSWER_MS) < deadline.at_ns;
}

/* What the other end said before it hung up is read by asking. */
static void hung_up_locked(pawl_client *c, struct pool_conn *s) {
    pawl_error error = PAWL_ERROR_INIT;
    if (c->ops->ping && !s->busy && !s->dead) c->ops->ping(s->handle, &error);
    pool_mark_dead_locked(c, s, error.message);
}

void pool_handle_hangups_locked(pawl_client *c) {
    struct epoll_event events[16];
    for (int n; c->hang_up_fd >= 0 && (n = epoll_wait(c->hang_up_fd, events, 16, 0)) > 0;)
        for (int i = 0; i < n; i++) {
            struct pool_conn *s = list_first(&c->conns);
            while (s && s->number != events[i].data.u64)
                s = list_next(s, link);
            if (s) hung_up_locked(c, s);
        }
}

/* Asks, or looks for the answer. */
static void ping_locked(pawl_client *c, struct pool_conn *s, int64_t now) {
    pawl_error error = PAWL_ERROR_INIT;
    int64_t third_ms = c->options.ttl_ms / 3;
    enum op_result result = c->ops->ping(s->handle, &error);
    if (result == OP_OK) {
        /* In doubt, the reply belongs to an earlier request whose send time is unknown. */
        int64_t sent_ns = s->asked_ns ? s->asked_ns : now;
        if (!s->needs_ping) s->confirmed_ns = sent_ns;
        answered(c, s, sent_ns);
    } else if (result == OP_REJECTED &&
               (!s->asked_ns || now < clock_after_ms(s->asked_ns, third_ms))) {
        if (!s->asked_ns) s->asked_ns = now;
        s->ping_ns = clock_after_ms(now, third_ms / 16 + 1);
    } else {
        pool_mark_dead_locked(c, s, error.message);
    }
}

int64_t pool_ping_locked(pawl_client *c) {
    int64_t now = client_now(c), next = VALIDITY_UNLIMITED;
    if (!c->ops->ping) return next;

    list_for_each_safe (s, &c->conns, link) {
        if (s->busy || s->dead || s->holds == 0) continue;
        if (now >= s->ping_ns) ping_locked(c, s, now);
        if (!s->dead && s->ping_ns < next) next = s->ping_ns;
    }
    return next;
}

void pool_mark_dead_locked(pawl_client *c, struct pool_conn *s, const char *why) {
    char text[600];
    snprintf(text, sizeof text, "the connection that held the lock ended%s%s", *why ? ": " : "",
             why);
    s->dead = true;
    for (pawl_lock *l = s->holds > 0 ? list_first(&c->locks) : NULL, *next; l; l = next) {
        next = list_next(l, link);
        if (l->conn == s && l->state == LOCK_HELD)
            lock_mark_lost_locked(l, PAWL_LOST_SESSION, text);
    }
    if (!s->busy && s->holds == 0) drop_locked(c, s);
}

void pool_unpin_locked(pawl_client *c, struct pool_conn *s) {
    s->holds--;
    if (s->dead && !s->busy && s->holds == 0) drop_locked(c, s);
}

void pool_close_all(pawl_client *c, bool forked) {
    list_for_each_safe (s, &c->conns, link) {
        c->ops->disconnect(s->handle, forked);
        free(s);
    }
    list_reset(&c->conns);
    c->n_conns = 0;
}
