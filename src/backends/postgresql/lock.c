/* Acquires, waits for and releases session-level advisory locks.
 *
 * A request first tries the lock on any connection. If the lock is busy, it waits on a connection
 * that holds no locks. The wait is split into slices: statements that time out on the server. One
 * long statement would keep its snapshot open and block CREATE INDEX CONCURRENTLY. */
#include "backends/postgresql/postgresql.h"
#include "base/token.h"
#include "os/clock.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>
#include <unistd.h>

#define BUSY_RETRY_MS 50
#define OVERFLOW_RETRY_MS 1000 /* polling interval of the waiters beyond max_waiters */
#define MIN_GRACE_MS 1000      /* time allowed for the reply after a slice ends */
#define FRESH_REPLY_MS 10      /* after a slower reply, check that the session is still alive */

/* The state of a request in the server's queue, stored in request->priv. */
struct waiter {
    struct backend *backend;
    int slices_sent;
    int64_t reply_deadline_ns;
};

static int next_slice_ms(const struct waiter *waiter) {
    static const int lengths_ms[] = {1000, 2000, 5000};
    return lengths_ms[MIN(waiter->slices_sent, 2)];
}

static void stop_waiting(struct lock_request *request) {
    struct waiter *waiter = request->priv;
    if (waiter) atomic_fetch_sub(&waiter->backend->waiter_count, 1);
    free(waiter);
    request->priv = NULL;
    request->pinned_conn = NULL;
}

/* --- verifying and unlocking --- */

/* Returns OP_OK if this session holds the lock in the requested mode, and OP_REJECTED if not. */
static enum op_result check_held(struct backend_conn *conn, const struct lock_request *request,
                                 struct deadline deadline, pawl_error *error) {
    struct key key;
    if (!key_from_name(conn->backend->key_mode, request->name, request->name_len, &key, error))
        return OP_FAILED;

    AUTO_RESULT result = NULL;
    enum op_result status =
        query_prepared(conn, STATEMENT_HELD, key.count, key.values, deadline, &result, error);
    if (status != OP_OK) return status;

    const char *mode = request->shared ? "ShareLock" : "ExclusiveLock";
    for (int row = 0; row < PQntuples(result); row++)
        if (strcmp(PQgetvalue(result, row, 0), mode) == 0) return OP_OK;
    return OP_REJECTED;
}

enum op_result pg_lock_verify(struct backend_conn *conn, const struct lock_grant *grant,
                              struct deadline deadline, pawl_error *error) {
    return check_held(conn, grant->request, deadline, error);
}

/* Returns OP_REJECTED if this session did not hold the lock. */
static enum op_result unlock(struct backend_conn *conn, const struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    struct key key;
    if (!key_from_name(conn->backend->key_mode, request->name, request->name_len, &key, error))
        return OP_FAILED;

    AUTO_RESULT result = NULL;
    enum statement statement = request->shared ? STATEMENT_UNLOCK_SHARED : STATEMENT_UNLOCK;
    enum op_result status =
        query_prepared(conn, statement, key.count, key.values, deadline, &result, error);
    if (status != OP_OK) return status;
    return result_bool(result, 0, 0) ? OP_OK : OP_REJECTED;
}

/* The session may hold an untracked lock. Closing the connection is the only safe way to free
 * it. */
static enum op_result mark_broken(struct backend_conn *conn) {
    conn->broken = true;
    return OP_INDETERMINATE;
}

/* A statement can fail after it has acquired the lock, for example while issuing the token. This
 * function unlocks without checking first, because that works even if the lock table is full.
 *
 * Unlocking a shared lock could release another grant of this session. `safe_to_unlock` means that
 * no such grant exists. Otherwise, a connection that holds the shared lock is closed instead. */
static enum op_result clean_up_after_error(struct backend_conn *conn, struct lock_request *request,
                                           bool safe_to_unlock, struct deadline deadline) {
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result status;
    if (safe_to_unlock || !request->shared) {
        status = unlock(conn, request, deadline, &error);
        if (status == OP_OK) return OP_FAILED;
    } else {
        status = check_held(conn, request, deadline, &error);
    }

    /* A name that is invalid in this database cannot have been locked. */
    bool invalid_name = status == OP_FAILED && error.code == PAWL_EINVALID;
    return status == OP_REJECTED || invalid_name ? OP_FAILED : mark_broken(conn);
}

/* --- grants --- */

/* The session can end while its grant waits in the socket, for example if this process is
 * paused. */
static bool session_has_ended(struct backend_conn *conn) {
    struct pollfd pollfd = {.fd = PQsocket(conn->pq), .events = POLLIN | POLLRDHUP};
    while (poll(&pollfd, 1, 0) > 0)
        if (!PQconsumeInput(conn->pq)) return true;

    /* PQisBusy must come first: it parses the input, which can set conn->broken. */
    return PQisBusy(conn->pq) || conn->broken || PQstatus(conn->pq) != CONNECTION_OK;
}

/* Returns whether this session already holds the granted key under another name. The server does
 * not treat that as a conflict. The core serializes requests for the same name. */
static bool conflicts_with_held_lock(const struct backend_conn *conn,
                                     const struct lock_request *request, const PGresult *result) {
    int64_t key = result_int(result, 0, GRANT_KEY);
    list_for_each (held, &conn->held, link)
        if (held->key == key && !(held->shared && request->shared) &&
            strcmp(held->name, request->name) != 0)
            return true;
    return false;
}

static struct held_lock *track_lock(struct backend_conn *conn, const struct lock_request *request,
                                    const PGresult *result) {
    struct held_lock *held = malloc(sizeof *held + request->name_len + 1);
    if (!held) return NULL;

    *held = (struct held_lock){.key = result_int(result, 0, GRANT_KEY), .shared = request->shared};
    memcpy(held->name, request->name, request->name_len + 1);
    list_prepend(&conn->held, held, link);
    return held;
}

static void untrack_lock(struct backend_conn *conn, struct held_lock *held) {
    list_remove(&conn->held, held, link);
    free(held);
}

/* `sent_ns` is the time of the request. Pass 0 to always check that the session is still alive. */
static enum op_result accept_grant(struct backend_conn *conn, struct lock_request *request,
                                   const PGresult *result, int64_t sent_ns,
                                   struct deadline deadline, struct lock_grant *ret,
                                   pawl_error *error) {
    const char *token_text = PQgetvalue(result, 0, GRANT_TOKEN);
    uint64_t token = strtoull(token_text, NULL, 10);
    if (conn->backend->tokens && (token == 0 || token > TOKEN_MAX)) {
        error_set(error, PAWL_EUNSAFE, conn->node,
                  "%s: cannot use token %s: the sequence pawl.token is exhausted or was altered",
                  conn->node, token_text);
        return clean_up_after_error(conn, request, true, deadline);
    }

    if (clock_now_ns() - sent_ns > FRESH_REPLY_MS * NS_PER_MS && session_has_ended(conn)) {
        error_set(error, PAWL_EUNREACHABLE, conn->node,
                  "%s: the lock was granted, but the connection closed before the reply was read",
                  conn->node);
        return OP_INDETERMINATE;
    }

    struct held_lock *held = track_lock(conn, request, result);
    if (!held) {
        error_set(error, PAWL_EINTERNAL, conn->node, "out of memory");
        return clean_up_after_error(conn, request, true, deadline);
    }

    *ret = (struct lock_grant){.request = ret->request,
                               .token = token,
                               .remaining_ms = -1,
                               .pinned_conn = conn,
                               .priv = held};
    return OP_OK;
}

/* --- waiting --- */

static enum op_result report_queued(struct backend_conn *conn, const struct waiter *waiter,
                                    int64_t now, struct lock_busy_info *ret) {
    ret->queued = true;
    ret->holder_deferred = !*ret->holder && waiter->slices_sent <= 1;
    ret->wake_fd = PQsocket(conn->pq);
    ret->retry_after_ms = (waiter->reply_deadline_ns - now) / NS_PER_MS;
    return OP_REJECTED;
}

static enum op_result send_slice(struct backend_conn *conn, struct lock_request *request,
                                 struct deadline deadline, struct lock_busy_info *ret_busy,
                                 pawl_error *error) {
    struct waiter *waiter = request->priv;
    struct key key;
    char timeout_ms[16];
    if (!key_from_name(conn->backend->key_mode, request->name, request->name_len, &key, error))
        return OP_FAILED;

    const char *values[4] = {key.values[0], key.values[1]};
    snprintf(timeout_ms, sizeof timeout_ms, "%d", next_slice_ms(waiter));
    values[key.count] = request->shared ? "true" : "false";
    values[key.count + 1] = timeout_ms;

    enum op_result status;
    if (conn->backend->tokens) {
        status = query_send(conn, STATEMENT_WAIT, key.count + 2, values, deadline, error);
    } else {
        AUTO_RESULT result = NULL;
        status =
            query_prepared(conn, STATEMENT_WAIT, key.count + 2, values, deadline, &result, error);
        if (status == OP_OK)
            status = query_send_script(conn, pawl_wait_tokenless_sql, deadline, error);
    }
    if (status != OP_OK) return status;

    int64_t now = clock_now_ns();
    int64_t grace_ms = MAX(conn->backend->ttl_ms / 3, MIN_GRACE_MS);
    waiter->reply_deadline_ns = clock_after_ms(now, next_slice_ms(waiter) + grace_ms);
    waiter->slices_sent++;
    request->pinned_conn = conn;
    return report_queued(conn, waiter, now, ret_busy);
}

static enum op_result start_waiting(struct backend_conn *conn, struct lock_request *request,
                                    struct deadline deadline, struct lock_busy_info *ret_busy,
                                    pawl_error *error) {
    struct waiter *waiter = malloc(sizeof *waiter);
    if (!waiter) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    *waiter = (struct waiter){.backend = conn->backend};
    atomic_fetch_add(&conn->backend->waiter_count, 1);
    request->priv = waiter;
    return send_slice(conn, request, deadline, ret_busy, error);
}

/* Called when the socket is readable or the reply to the current slice is overdue. */
static enum op_result continue_waiting(struct backend_conn *conn, struct lock_request *request,
                                       struct deadline deadline, struct lock_grant *ret,
                                       struct lock_busy_info *ret_busy, pawl_error *error) {
    AUTO_RESULT result = NULL;
    const struct waiter *waiter = request->priv;
    struct pollfd pollfd = {.fd = PQsocket(conn->pq), .events = POLLIN};
    if (poll(&pollfd, 1, 0) > 0) PQconsumeInput(conn->pq);

    int64_t now = clock_now_ns();
    if (PQstatus(conn->pq) == CONNECTION_OK && PQisBusy(conn->pq) &&
        now < waiter->reply_deadline_ns)
        return report_queued(conn, waiter, now, ret_busy);

    /* Do not wait for an overdue reply. A retry on another connection may succeed. */
    struct deadline read_deadline = deadline;
    if (now >= waiter->reply_deadline_ns) read_deadline.at_ns = now;
    enum op_result status = query_read_reply(conn, read_deadline, &result, error);
    if (status == OP_FAILED) return clean_up_after_error(conn, request, true, deadline);
    if (status != OP_OK) return status;

    if (PQgetisnull(result, 0, GRANT_TOKEN)) {
        pg_admin_find_holder(conn, request, deadline, ret_busy->holder);
        return send_slice(conn, request, deadline, ret_busy, error);
    }
    return accept_grant(conn, request, result, 0, deadline, ret, error);
}

/* --- acquiring --- */

static enum op_result try_acquire(struct backend_conn *conn, struct lock_request *request,
                                  struct deadline deadline, struct lock_grant *ret,
                                  struct lock_busy_info *ret_busy, pawl_error *error) {
    AUTO_RESULT result = NULL;
    struct key key;
    if (!key_from_name(conn->backend->key_mode, request->name, request->name_len, &key, error))
        return OP_FAILED;

    int64_t sent_ns = clock_now_ns();
    enum op_result status =
        query_prepared(conn, request->shared ? STATEMENT_TRY_SHARED : STATEMENT_TRY, key.count,
                       key.values, deadline, &result, error);
    if (status == OP_FAILED && !conn->pending)
        return clean_up_after_error(conn, request, false, deadline);
    if (status != OP_OK) return status;

    if (!PQgetisnull(result, 0, GRANT_TOKEN)) {
        if (!conflicts_with_held_lock(conn, request, result))
            return accept_grant(conn, request, result, sent_ns, deadline, ret, error);
        status = unlock(conn, request, deadline, error);
        if (status != OP_OK) return status == OP_INDETERMINATE ? status : mark_broken(conn);
    }
    ret_busy->retry_after_ms = BUSY_RETRY_MS;

    /* Finding the holder costs several times as much as locking, so a waiter defers it until its
     * first slice ends. */
    ret_busy->holder_deferred = request->will_wait;
    if (request->will_wait) return OP_REJECTED;
    pg_admin_find_holder(conn, request, deadline, ret_busy->holder);
    ret_busy->foreign = !strstr(ret_busy->holder, "pid=");
    return OP_REJECTED;
}

enum op_result pg_lock_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lock_busy_info busy = {.wake_fd = -1};
    enum op_result result;

    /* The request lost its queue position together with its previous connection. */
    if (request->priv && request->pinned_conn != conn) stop_waiting(request);

    if (request->priv)
        result = continue_waiting(conn, request, deadline, ret, &busy, error);
    else if (queue && atomic_load(&conn->backend->waiter_count) < conn->backend->max_waiters)
        result = start_waiting(conn, request, deadline, &busy, error);
    else
        result = try_acquire(conn, request, deadline, ret, &busy, error);

    if (result == OP_REJECTED) {
        if (queue && !busy.queued) busy.retry_after_ms = OVERFLOW_RETRY_MS;
        *ret_busy = busy;
    } else {
        stop_waiting(request);
    }
    return result;
}

/* --- cancelling and releasing --- */

/* PQcancel blocks without a timeout, so it runs in a detached thread that can outlive the
 * caller. */
struct cancellation {
    atomic_int refcount;
    int done_fd;
    PGcancel *handle;
};

static void cancellation_unref(struct cancellation *cancellation) {
    if (atomic_fetch_sub(&cancellation->refcount, 1) > 1) return;

    if (cancellation->done_fd >= 0) close(cancellation->done_fd);
    PQfreeCancel(cancellation->handle);
    free(cancellation);
}

static void *cancel_in_thread(void *data) {
    struct cancellation *cancellation = data;
    char message[256];
    PQcancel(cancellation->handle, message, sizeof message);
    eventfd_write(cancellation->done_fd, 1);
    cancellation_unref(cancellation);
    return NULL;
}

static bool start_cancel_thread(struct cancellation *cancellation) {
    pthread_t thread;
    sigset_t all_signals;
    sigset_t old_mask;
    sigfillset(&all_signals);
    pthread_sigmask(SIG_SETMASK, &all_signals, &old_mask);

    atomic_fetch_add(&cancellation->refcount, 1);
    bool started = pthread_create(&thread, NULL, cancel_in_thread, cancellation) == 0;
    if (started)
        pthread_detach(thread);
    else
        atomic_fetch_sub(&cancellation->refcount, 1);

    pthread_sigmask(SIG_SETMASK, &old_mask, NULL);
    return started;
}

/* Cancels the running statement and waits until the server has handled the cancellation. A late
 * cancellation would abort the next statement instead. */
static bool cancel_statement(struct backend_conn *conn, struct deadline deadline) {
    struct cancellation *cancellation = calloc(1, sizeof *cancellation);
    if (!cancellation) return false;
    *cancellation = (struct cancellation){
        .refcount = 1, .done_fd = eventfd(0, EFD_CLOEXEC), .handle = PQgetCancel(conn->pq)};

    bool done =
        cancellation->handle && cancellation->done_fd >= 0 && start_cancel_thread(cancellation) &&
        clock_wait_fd(cancellation->done_fd, POLLIN, deadline.at_ns, deadline.cancel_fd) == 1;
    cancellation_unref(cancellation);
    return done;
}

/* Only a wait on this connection needs cancelling. A closed connection has released its locks. */
enum op_result pg_lock_cancel(struct backend_conn *conn, struct lock_request *request,
                              struct deadline deadline, pawl_error *error) {
    AUTO_RESULT result = NULL;
    bool is_waiting = request->priv && request->pinned_conn == conn;
    stop_waiting(request);
    if (!is_waiting) return OP_REJECTED;

    if (!cancel_statement(conn, deadline)) {
        error_set(error, PAWL_EUNREACHABLE, conn->node,
                  "cannot cancel the wait for a lock: %s did not respond in time", conn->node);
        return OP_INDETERMINATE; /* closing the connection ends the wait */
    }

    enum op_result status = query_read_reply(conn, deadline, &result, error);
    if (status == OP_INDETERMINATE) return status;

    /* The lock may have been granted just before the cancellation, so check pg_locks. */
    bool granted = status == OP_OK && !PQgetisnull(result, 0, GRANT_TOKEN);
    status = granted ? OP_OK : check_held(conn, request, deadline, error);
    if (status == OP_OK) status = unlock(conn, request, deadline, error);
    return status == OP_FAILED ? mark_broken(conn) : status;
}

enum op_result pg_lock_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                               struct deadline deadline, enum op_result ret[], pawl_error *error) {
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE;

    for (int i = 0; i < n; i++) {
        struct held_lock *held = grants[i]->priv;
        if (held->unlock_sent) {
            /* A second unlock could release another grant of this session. */
            ret[i] = query_drain(conn, deadline, error);
        } else {
            ret[i] = unlock(conn, grants[i]->request, deadline, error);
            held->unlock_sent = ret[i] == OP_INDETERMINATE;
        }
        if (ret[i] == OP_FAILED || ret[i] == OP_INDETERMINATE) return ret[i];
        untrack_lock(conn, held);
    }
    return OP_OK;
}

/* The connection owns grant->priv, so there is nothing to free. */
void pg_lock_free_grant(struct lock_grant *grant, bool forked) {
    (void)grant;
    (void)forked;
}
