/* backend.c: taking, waiting and giving back. See postgresql.h for the whole.
 *
 * A claim is first tried, in any session. Only when it is busy does it wait, in a session that
 * holds nothing, by statements that the server ends itself after 1, 2, 5, 5... seconds: a statement
 * that waits for ever would hold a snapshot for ever, and CREATE INDEX CONCURRENTLY would wait for
 * it. */
#include "backends/postgresql/postgresql.h"
#include "base/token.h"
#include "module.h"
#include "os/clock.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define POLL_LOW_MS 50 /* waiters beyond max_waiters ask from time to time */
#define POLL_HIGH_MS 1000
#define LATE_MS 10 /* an answer that took longer may be old */

struct waiting { /* request->priv */
    struct backend *backend;
    int slices;
    int64_t answer_ns; /* when the server must have answered at the latest */
};

static int slice_ms(const struct waiting *w) {
    return w->slices == 0 ? 1000 : w->slices == 1 ? 2000 : 5000;
}

/* application_name has 63 bytes: if not all fields fit, those that do, what tells most about a
 * holder first. */
static void introduce(struct backend *backend, int64_t ttl_ms, const char *holder_info) {
    static const char *const fields[] = {"pid=", "label=", "host=", "command=", "user="};
    size_t n = (size_t)snprintf(backend->application, sizeof backend->application, "pawl ");
    backend->ttl_ms = ttl_ms;
    if (n + strlen(holder_info) < sizeof backend->application) {
        strcpy(backend->application + n, holder_info);
        return;
    }
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++)
        for (const char *at = holder_info; *at; at += strcspn(at, "&"), at += *at == '&') {
            size_t length = strcspn(at, "&"), room = sizeof backend->application - n;
            if (strncmp(at, fields[i], strlen(fields[i])) != 0 || length + 2 > room) continue;
            n += (size_t)snprintf(backend->application + n, room, "%s%.*s",
                                  i > 0 && backend->application[n - 1] != ' ' ? "&" : "",
                                  (int)length, at);
        }
}

static void stop_waiting(struct lock_request *request) {
    struct waiting *w = request->priv;
    if (w) atomic_fetch_sub(&w->backend->waiting, 1);
    free(w);
    request->priv = NULL;
    request->pinned_conn = NULL;
}

/* --- giving back --- */

static enum op_result unlock(struct backend_conn *s, const struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    AUTO_RESULT result = NULL;
    struct key key;
    if (!key_of(s->backend->key, request->name, request->name_len, &key, error)) return OP_FAILED;
    enum op_result status = query(s, request->shared ? UNLOCK_S : UNLOCK_X, key.n, key.values,
                                  deadline, &result, error);
    if (status != OP_OK) return status;
    return strcmp(PQgetvalue(result, 0, 0), "t") == 0 ? OP_OK : OP_REJECTED;
}

/* The session goes, and with it whatever it may have of a lock that nobody knows of. */
static enum op_result end_session(struct backend_conn *s) {
    s->gone = true;
    return OP_INDETERMINATE;
}

/* A statement that fails behind the lock, as where no number may be drawn, leaves the lock with the
 * session. To free what may not be there needs no room in a lock table that is full, unlike
 * looking. Where a shared one may be held already, as often as nobody knows, the session goes if it
 * is there. sure: it was granted, or the session holds no other. A name that is none in this
 * database locked nothing. */
static enum op_result refused(struct backend_conn *s, struct lock_request *request, bool sure,
                              struct deadline deadline) {
    struct lock_grant perhaps = {.request = request};
    pawl_error why = PAWL_ERROR_INIT;
    bool free_it = sure || !request->shared;
    enum op_result result =
        free_it ? unlock(s, request, deadline, &why) : admin_verify(s, &perhaps, deadline, &why);
    bool none = result == OP_REJECTED || (result == OP_FAILED && why.code == PAWL_EINVALID);
    return none || (result == OP_OK && free_it) ? OP_FAILED : end_session(s);
}

/* --- the answer --- */

/* It was granted, and may have ended again while the answer lay here unread, as when this process
 * stood still. */
static bool has_ended(struct backend_conn *s) {
    struct pollfd p = {.fd = PQsocket(s->conn), .events = POLLIN | POLLRDHUP};
    while (poll(&p, 1, 0) > 0)
        if (!PQconsumeInput(s->conn)) return true;
    /* the first one hears what came */
    return PQisBusy(s->conn) || s->gone || PQstatus(s->conn) != CONNECTION_OK;
}

/* Something else that this session has is in the way, though the server, for which a session never
 * is in its own way, gave it once more: another name with the same number. One name is kept apart
 * by the core. */
static bool meets_another(const struct backend_conn *s, const struct lock_request *request,
                          const PGresult *result) {
    int64_t number = strtoll(PQgetvalue(result, 0, 1), NULL, 10);
    list_for_each (h, &s->held, link)
        if (h->number == number && !(h->shared && request->shared) &&
            strcmp(h->name, request->name) != 0)
            return true;
    return false;
}

static struct held *hold(struct backend_conn *s, const struct lock_request *request,
                         const PGresult *result) {
    struct held *h = malloc(sizeof *h + request->name_len + 1);
    if (!h) return NULL;
    *h = (struct held){.number = strtoll(PQgetvalue(result, 0, 1), NULL, 10),
                       .shared = request->shared};
    memcpy(h->name, request->name, request->name_len + 1);
    list_prepend(&s->held, h, link);
    return h;
}

static void let_go(struct backend_conn *s, struct held *held) {
    list_remove(&s->held, held, link);
    free(held);
}

/* asked_ns: when; an answer that came at once is not looked behind. */
static enum op_result grant(struct backend_conn *s, struct lock_request *request,
                            const PGresult *result, int64_t asked_ns, struct deadline deadline,
                            struct lock_grant *ret, pawl_error *error) {
    const char *token = PQgetvalue(result, 0, 0);
    uint64_t n = strtoull(token, NULL, 10);
    if (s->backend->tokens && (n == 0 || n > TOKEN_MAX)) {
        error_set(error, PAWL_EUNSAFE, s->node,
                  "%s: the numbers of pawl.token are used up, or were tampered with (%s)", s->node,
                  token);
        return refused(s, request, true, deadline);
    }
    if (clock_now_ns() - asked_ns > LATE_MS * NS_PER_MS && has_ended(s)) {
        error_set(error, PAWL_EUNREACHABLE, s->node,
                  "%s: granted, but the connection ended before the answer was read", s->node);
        return OP_INDETERMINATE;
    }
    struct held *held = hold(s, request, result);
    if (!held) {
        error_set(error, PAWL_EINTERNAL, s->node, "out of memory");
        return refused(s, request, true, deadline);
    }
    *ret = (struct lock_grant){
        .request = ret->request, .token = n, .remaining_ms = -1, .pinned_conn = s, .priv = held};
    return OP_OK;
}

/* --- waiting --- */

static enum op_result still_waiting(struct backend_conn *s, const struct waiting *w, int64_t now,
                                    struct lock_busy_info *ret) {
    ret->queued = true;
    ret->holder_deferred = !*ret->holder && w->slices <= 1;
    ret->wake_fd = PQsocket(s->conn);
    ret->retry_after_ms = (w->answer_ns - now) / NS_PER_MS;
    return OP_REJECTED;
}

static enum op_result send_slice(struct backend_conn *s, struct lock_request *request,
                                 struct deadline deadline, struct lock_busy_info *ret_busy,
                                 pawl_error *error) {
    struct waiting *w = request->priv;
    struct key key;
    char ms[16];
    if (!key_of(s->backend->key, request->name, request->name_len, &key, error)) return OP_FAILED;
    const char *values[4] = {key.values[0], key.values[1]};
    snprintf(ms, sizeof ms, "%d", slice_ms(w));
    values[key.n] = request->shared ? "true" : "false";
    values[key.n + 1] = ms;
    enum op_result status;
    if (s->backend->tokens) {
        status = query_send(s, WAIT, key.n + 2, values, deadline, error);
    } else {
        AUTO_RESULT result = NULL;
        status = query(s, WAIT, key.n + 2, values, deadline, &result, error);
        if (status == OP_OK) status = query_send_script(s, statement_bare_wait, deadline, error);
    }
    if (status != OP_OK) return status;
    int64_t now = clock_now_ns(),
            grace_ms = s->backend->ttl_ms / 3 > 1000 ? s->backend->ttl_ms / 3 : 1000;
    w->answer_ns = clock_after_ms(now, slice_ms(w) + grace_ms);
    w->slices++;
    request->pinned_conn = s;
    return still_waiting(s, w, now, ret_busy);
}

static enum op_result begin_waiting(struct backend_conn *s, struct lock_request *request,
                                    struct deadline deadline, struct lock_busy_info *ret_busy,
                                    pawl_error *error) {
    struct waiting *w = malloc(sizeof *w);
    if (!w) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    *w = (struct waiting){.backend = s->backend};
    atomic_fetch_add(&s->backend->waiting, 1);
    request->priv = w;
    return send_slice(s, request, deadline, ret_busy, error);
}

/* Something came, or should have come. */
static enum op_result go_on_waiting(struct backend_conn *s, struct lock_request *request,
                                    struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *ret_busy, pawl_error *error) {
    AUTO_RESULT result = NULL;
    const struct waiting *w = request->priv;
    struct pollfd p = {.fd = PQsocket(s->conn), .events = POLLIN};
    if (poll(&p, 1, 0) > 0) PQconsumeInput(s->conn);
    int64_t now = clock_now_ns();
    if (PQstatus(s->conn) == CONNECTION_OK && PQisBusy(s->conn) &&
        now < w->answer_ns) /* woken for nothing yet */
        return still_waiting(s, w, now, ret_busy);
    struct deadline answer = deadline;
    /* silent beyond its slice: another connection may do better */
    if (now >= w->answer_ns) answer.at_ns = now;
    enum op_result status = query_read_reply(s, answer, &result, error);
    if (status == OP_FAILED) return refused(s, request, true, deadline);
    if (status != OP_OK) return status;
    if (PQgetisnull(result, 0, 0)) {
        look_holder(s, request, deadline, ret_busy->holder);
        return send_slice(s, request, deadline, ret_busy, error);
    }
    return grant(s, request, result, 0, deadline, ret, error);
}

/* --- the contract --- */

static enum op_result try_it(struct backend_conn *s, struct lock_request *request,
                             struct deadline deadline, struct lock_grant *ret,
                             struct lock_busy_info *ret_busy, pawl_error *error) {
    AUTO_RESULT result = NULL;
    struct key key;
    if (!key_of(s->backend->key, request->name, request->name_len, &key, error)) return OP_FAILED;
    int64_t asked_ns = clock_now_ns();
    enum op_result status =
        query(s, request->shared ? TRY_S : TRY_X, key.n, key.values, deadline, &result, error);
    if (status == OP_FAILED && !s->owes) return refused(s, request, false, deadline);
    if (status != OP_OK) return status;
    if (!PQgetisnull(result, 0, 0)) {
        if (!meets_another(s, request, result))
            return grant(s, request, result, asked_ns, deadline, ret, error);
        status = unlock(s, request, deadline, error);
        if (status != OP_OK) return status == OP_INDETERMINATE ? status : end_session(s);
    }
    ret_busy->retry_after_ms = POLL_LOW_MS;
    ret_busy->holder_deferred = request->will_wait; /* it costs several times what a lock does: who
                                                       waits looks behind its first slice */
    if (request->will_wait) return OP_REJECTED;
    look_holder(s, request, deadline, ret_busy->holder);
    ret_busy->foreign = !strstr(ret_busy->holder, "pid=");
    return OP_REJECTED;
}

static enum op_result take(struct backend_conn *s, struct lock_request *request, bool queue,
                           struct deadline deadline, struct lock_grant *ret,
                           struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lock_busy_info busy = {.wake_fd = -1};
    enum op_result result;
    /* its connection is gone, and its place */
    if (request->priv && request->pinned_conn != s) stop_waiting(request);
    if (request->priv)
        result = go_on_waiting(s, request, deadline, ret, &busy, error);
    else if (queue && atomic_load(&s->backend->waiting) < s->backend->max_waiters)
        result = begin_waiting(s, request, deadline, &busy, error);
    else
        result = try_it(s, request, deadline, ret, &busy, error);
    if (result == OP_REJECTED) {
        if (queue && !busy.queued) busy.retry_after_ms = POLL_HIGH_MS;
        *ret_busy = busy;
    } else {
        stop_waiting(request);
    }
    return result;
}

/* PQcancel blocks, so it has a thread of its own, which is left behind when time is up; the last to
 * leave frees this.
 */
struct cancellation {
    atomic_int users;
    int done_fd;
    PGcancel *handle;
};

static void leave(struct cancellation *c) {
    if (atomic_fetch_sub(&c->users, 1) > 1) return;
    if (c->done_fd >= 0) close(c->done_fd);
    PQfreeCancel(c->handle);
    free(c);
}

static void *cancel_in_thread(void *data) {
    struct cancellation *c = data;
    char text[256];
    PQcancel(c->handle, text, sizeof text);
    eventfd_write(c->done_fd, 1);
    leave(c);
    return NULL;
}

static bool start_thread(struct cancellation *c) {
    pthread_t thread;
    sigset_t all, old;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    atomic_fetch_add(&c->users, 1);
    bool started = pthread_create(&thread, NULL, cancel_in_thread, c) == 0;
    if (started)
        pthread_detach(thread);
    else
        atomic_fetch_sub(&c->users, 1);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return started;
}

/* Ends the statement that is being executed. Waits until the server has passed the cancellation on:
 * one that comes late would end our next statement. */
static bool cancel(struct backend_conn *s, struct deadline deadline) {
    struct cancellation *c = calloc(1, sizeof *c);
    if (!c) return false;
    *c = (struct cancellation){
        .users = 1, .done_fd = eventfd(0, EFD_CLOEXEC), .handle = PQgetCancel(s->conn)};
    bool done = c->handle && c->done_fd >= 0 && start_thread(c) &&
                clock_wait_fd(c->done_fd, POLLIN, deadline.at_ns, deadline.cancel_fd) == 1;
    leave(c);
    return done;
}

/* What was taken in a connection that is gone went with it: only a wait that goes on here is left
 * to be ended. */
static enum op_result forget(struct backend_conn *s, struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    AUTO_RESULT result = NULL;
    bool waits = request->priv && request->pinned_conn == s;
    stop_waiting(request);
    if (!waits) return OP_REJECTED;
    if (!cancel(s, deadline)) {
        error_set(error, PAWL_EUNREACHABLE, s->node, "%s did not end a waiting statement in time",
                  s->node);
        return OP_INDETERMINATE; /* the connection goes, and the wait with it */
    }
    enum op_result status = query_read_reply(s, deadline, &result, error);
    if (status == OP_INDETERMINATE) return status;
    /* If it was cancelled, the lock may have been granted in that very moment: the answer of the
     * lock table counts. */
    struct lock_grant perhaps = {.request = request};
    bool granted = status == OP_OK && !PQgetisnull(result, 0, 0);
    status = granted ? OP_OK : admin_verify(s, &perhaps, deadline, error);
    if (status == OP_OK) status = unlock(s, request, deadline, error);
    return status == OP_FAILED ? end_session(s) : status;
}

static enum op_result release(struct backend_conn *s, struct lock_grant *const grants[], int n,
                              struct deadline deadline, enum op_result ret[], pawl_error *error) {
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE;
    for (int i = 0; i < n; i++) {
        struct held *held = grants[i]->priv;
        if (held->asked) { /* a second unlock could meet a grant of somebody else in this session */
            ret[i] = query_settle(s, deadline, error);
        } else {
            ret[i] = unlock(s, grants[i]->request, deadline, error);
            held->asked = ret[i] == OP_INDETERMINATE;
        }
        if (ret[i] > OP_REJECTED) return ret[i];
        let_go(s, held);
    }
    return OP_OK;
}

static void end(struct lock_grant *grant, bool forked) {
    (void)grant, (void)forked;
}

static const char *init_script(void) {
    return pawl_sql;
}

static const struct backend_ops postgresql_backend = {
    .caps = {.scheme = "postgresql",
             .lease_scope = LEASE_SCOPE_NONE,
             .session_scoped = true,
             .shared = true,
             .fifo = true,
             .max_grants_per_conn = 256},
    .open = dsn_open,
    .close = dsn_close,
    .configure = introduce,
    .connect = session_connect,
    .disconnect = session_drop,
    .ping = query_ping,
    .fds = session_fds,
    .acquire = take,
    .cancel = forget,
    .release = release,
    .verify = admin_verify,
    .free_grant = end,
    .list = look_records,
    .break_lock = admin_break,
    .doctor = look_doctor,
    .tokens = look_tokens,
    .init = session_init,
    .init_script = init_script,
};
MODULE_EXPORT_BACKEND(postgresql_backend);
