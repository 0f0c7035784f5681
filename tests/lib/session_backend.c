#include "tests/lib/session_backend.h"
#include "os/clock.h"
#include "os/random.h"
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define LOCKS 256

struct backend {
    int unused;
};

struct backend_conn {
    int fd;        /* The client's socket, or -1 if closed. */
    int server_fd; /* The server's socket, or -1 if closed. */
    atomic_int users;
    bool unusable;
    int64_t late_reply_ns; /* When the reply to a timed-out request arrives, or 0. */
    int late_slot;         /* The slot in `locks` that this request acquired, or -1. */
    struct backend_conn *next;
};

static struct lock {
    char name[32];
    struct backend_conn *holder; /* NULL if the slot is free. */
    bool shared;
} locks[LOCKS];

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct backend_conn *conns;
static atomic_uint late_rate;
static atomic_uint disconnect_rate;
static atomic_int misuses;
static uint64_t last_token = 1000;

void session_backend_set_fault_rates(unsigned late, unsigned disconnect) {
    late_rate = late;
    disconnect_rate = disconnect;
}

int session_backend_misuse_count(void) {
    return misuses;
}

int session_backend_held_count(void) {
    int n = 0;
    pthread_mutex_lock(&mutex);
    for (int i = 0; i < LOCKS; i++)
        n += locks[i].holder != NULL;
    pthread_mutex_unlock(&mutex);
    return n;
}

/* --- the server --- */

static void end_session_locked(struct backend_conn *conn) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == conn) locks[i].holder = NULL;
    if (conn->server_fd >= 0) close(conn->server_fd);
    conn->server_fd = -1;
}

void session_backend_disconnect_all(void) {
    pthread_mutex_lock(&mutex);
    for (struct backend_conn *conn = conns; conn; conn = conn->next)
        end_session_locked(conn);
    pthread_mutex_unlock(&mutex);
}

/* Returns the slot of the acquired lock, or -1 if the lock is busy. */
static int acquire_locked(struct backend_conn *conn, const struct lock_request *request) {
    int found = -1;

    for (int i = 0; i < LOCKS; i++) {
        if (!locks[i].holder)
            found = i;
        else if (strcmp(locks[i].name, request->name) == 0 && locks[i].holder != conn &&
                 !(locks[i].shared && request->shared))
            return -1;
    }

    if (found < 0) abort();
    strcpy(locks[found].name, request->name);
    locks[found].holder = conn;
    locks[found].shared = request->shared;
    return found;
}

static bool release_locked(const struct backend_conn *conn, const struct lock_request *request) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == conn && locks[i].shared == request->shared &&
            strcmp(locks[i].name, request->name) == 0) {
            locks[i].holder = NULL;
            return true;
        }
    return false;
}

/* --- requests --- */

static void wait_until(int64_t at_ns, struct deadline deadline) {
    struct pollfd cancel = {.fd = deadline.cancel_fd, .events = POLLIN};
    if (deadline.at_ns < at_ns) at_ns = deadline.at_ns;
    for (int64_t now; (now = clock_now_ns()) < at_ns && !cancel.revents;)
        poll(&cancel, 1, clock_poll_ms(now, at_ns));
}

static enum op_result fail_unreachable(enum op_result result, const char *reason,
                                       pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, "bound", "%s", reason);
    return result;
}

/* Like libpq, closes the client's socket on finding that the server has disconnected. */
static bool detect_disconnect(struct backend_conn *conn) {
    pthread_mutex_lock(&mutex);
    bool closed = conn->server_fd < 0;
    pthread_mutex_unlock(&mutex);
    if (closed && conn->fd >= 0) close(conn->fd);
    if (closed) conn->fd = -1;
    return closed;
}

/* Consumes the reply to a timed-out request and releases any lock that it acquired. */
static void discard_late_reply(struct backend_conn *conn) {
    pthread_mutex_lock(&mutex);
    if (conn->late_slot >= 0 && locks[conn->late_slot].holder == conn)
        locks[conn->late_slot].holder = NULL;
    pthread_mutex_unlock(&mutex);
    conn->late_slot = -1;
    conn->late_reply_ns = 0;
    conn->unusable = false;
}

static enum op_result begin_request(struct backend_conn *conn, struct deadline deadline,
                                    pawl_error *error) {
    if (atomic_fetch_add(&conn->users, 1)) atomic_fetch_add(&misuses, 1);
    if ((unsigned)random_between(0, 999) < disconnect_rate) {
        pthread_mutex_lock(&mutex);
        end_session_locked(conn);
        pthread_mutex_unlock(&mutex);
    }

    if (detect_disconnect(conn)) return fail_unreachable(OP_FAILED, "the session had ended", error);
    if (!conn->late_reply_ns) return OP_OK;
    wait_until(conn->late_reply_ns, deadline);
    if (clock_now_ns() < conn->late_reply_ns)
        return fail_unreachable(OP_FAILED, "an earlier reply is still pending", error);
    discard_late_reply(conn);
    return OP_OK;
}

static enum op_result finish_request(struct backend_conn *conn, enum op_result result) {
    atomic_fetch_sub(&conn->users, 1);
    return result;
}

/* Delays some replies, possibly beyond the deadline. The request has already taken effect. */
static enum op_result await_reply(struct backend_conn *conn, int slot, enum op_result result,
                                  struct deadline deadline, pawl_error *error) {
    if ((unsigned)random_between(0, 999) >= late_rate) return result;
    conn->late_reply_ns = clock_after_ms(clock_now_ns(), random_between(1, 400));
    conn->late_slot = slot;
    wait_until(conn->late_reply_ns, deadline);
    if (clock_now_ns() < conn->late_reply_ns) {
        conn->unusable = true;
        return fail_unreachable(OP_INDETERMINATE, "timed out", error);
    }

    conn->late_slot = -1;
    conn->late_reply_ns = 0;
    return result;
}

/* --- backend operations --- */

static enum op_result session_open(const struct url *url, struct backend **ret, pawl_error *error) {
    (void)url;
    (void)error;
    *ret = calloc(1, sizeof **ret);
    return *ret ? OP_OK : OP_FAILED;
}

static void session_close(struct backend *backend, bool forked) {
    (void)forked;
    free(backend);
}

static enum op_result session_connect(struct backend *backend, struct deadline deadline,
                                      struct backend_conn **ret, pawl_error *error) {
    (void)backend;
    (void)deadline;
    int pair[2];

    if ((unsigned)random_between(0, 999) < disconnect_rate)
        return fail_unreachable(OP_FAILED, "refused", error);
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair)) abort();
    conn->fd = pair[0];
    conn->server_fd = pair[1];
    conn->late_slot = -1;
    pthread_mutex_lock(&mutex);
    conn->next = conns;
    conns = conn;
    pthread_mutex_unlock(&mutex);
    *ret = conn;
    return OP_OK;
}

static void session_disconnect(struct backend_conn *conn, bool forked) {
    (void)forked;
    pthread_mutex_lock(&mutex);
    end_session_locked(conn);
    struct backend_conn **link = &conns;
    while (*link != conn)
        link = &(*link)->next;
    *link = conn->next;
    pthread_mutex_unlock(&mutex);
    if (conn->fd >= 0) close(conn->fd);
    if (conn->users) atomic_fetch_add(&misuses, 1);
    free(conn);
}

static enum op_result session_ping(struct backend_conn *conn, pawl_error *error) {
    if (conn->users) atomic_fetch_add(&misuses, 1);
    if (detect_disconnect(conn)) return fail_unreachable(OP_INDETERMINATE, "ended", error);
    if (conn->late_reply_ns && clock_now_ns() < conn->late_reply_ns) return OP_REJECTED;
    discard_late_reply(conn);
    return OP_OK;
}

static int session_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret,
                       int max) {
    (void)grant;
    if (!conn || conn->fd < 0 || max < 1) return 0;
    *ret = conn->fd;
    return 1;
}

static void stop_waiting(struct lock_request *request) {
    free(request->priv);
    request->priv = NULL;
    request->pinned_conn = NULL;
}

static enum op_result session_acquire(struct backend_conn *conn, struct lock_request *request,
                                      bool queue, struct deadline deadline, struct lock_grant *ret,
                                      struct lock_busy_info *ret_busy, pawl_error *error) {
    if (request->priv && request->pinned_conn != conn) stop_waiting(request);
    if (conn->unusable) atomic_fetch_add(&misuses, 1);
    enum op_result result = begin_request(conn, deadline, error);
    int slot = -1;
    uint64_t token = 0;
    if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        slot = acquire_locked(conn, request);
        token = ++last_token;
        pthread_mutex_unlock(&mutex);
        result = await_reply(conn, slot, slot < 0 ? OP_REJECTED : OP_OK, deadline, error);
    }

    if (result == OP_OK)
        *ret = (struct lock_grant){
            .request = request, .token = token, .remaining_ms = -1, .pinned_conn = conn};
    if (result == OP_REJECTED)
        *ret_busy = (struct lock_busy_info){
            .retry_after_ms = 5, .wake_fd = queue ? conn->fd : -1, .queued = queue};
    if (result == OP_REJECTED && queue) {
        if (!request->priv) request->priv = malloc(1);
        request->pinned_conn = conn;
    } else {
        stop_waiting(request);
    }
    return finish_request(conn, result);
}

/* There is nothing to release here. A lock from a timed-out request is released when the late reply
 * arrives or the session ends. */
static enum op_result session_cancel(struct backend_conn *conn, struct lock_request *request,
                                     struct deadline deadline, pawl_error *error) {
    (void)deadline;
    (void)error;
    if (atomic_fetch_add(&conn->users, 1)) atomic_fetch_add(&misuses, 1);
    stop_waiting(request);
    return finish_request(conn, OP_REJECTED);
}

static enum op_result session_release(struct backend_conn *conn, struct lock_grant *const grants[],
                                      int n, struct deadline deadline, enum op_result ret[],
                                      pawl_error *error) {
    static char sent;
    if (n != 1) abort();
    enum op_result result = begin_request(conn, deadline, error);
    ret[0] = OP_INDETERMINATE;
    if (result == OP_OK && grants[0]->priv == &sent) {
        ret[0] = OP_OK;
    } else if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        bool was_held = release_locked(conn, grants[0]->request);
        pthread_mutex_unlock(&mutex);
        if (!was_held && conn->server_fd >= 0) atomic_fetch_add(&misuses, 1);
        ret[0] = result = await_reply(conn, -1, was_held ? OP_OK : OP_REJECTED, deadline, error);
        if (result == OP_INDETERMINATE) grants[0]->priv = &sent;
        if (result <= OP_REJECTED) result = OP_OK;
    }
    return finish_request(conn, result);
}

static enum op_result session_verify(struct backend_conn *conn, const struct lock_grant *grant,
                                     struct deadline deadline, pawl_error *error) {
    enum op_result result = begin_request(conn, deadline, error);
    if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        result = OP_REJECTED;
        for (int i = 0; i < LOCKS; i++)
            if (locks[i].holder == conn && strcmp(locks[i].name, grant->request->name) == 0)
                result = OP_OK;
        pthread_mutex_unlock(&mutex);
        result = await_reply(conn, -1, result, deadline, error);
    }
    return finish_request(conn, result);
}

static void session_free_grant(struct lock_grant *grant, bool forked) {
    (void)grant;
    (void)forked;
}

const struct backend_ops *session_backend(void) {
    static const struct backend_ops ops = {
        .caps = {.scheme = "bound",
                 .session_scoped = true,
                 .shared = true,
                 .max_grants_per_conn = 4},
        .open = session_open,
        .close = session_close,
        .connect = session_connect,
        .disconnect = session_disconnect,
        .ping = session_ping,
        .fds = session_fds,
        .acquire = session_acquire,
        .cancel = session_cancel,
        .release = session_release,
        .verify = session_verify,
        .free_grant = session_free_grant,
    };
    return &ops;
}
