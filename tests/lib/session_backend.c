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
    int nothing;
};
struct backend_conn {
    int fd, server; /* the two ends; -1: closed */
    atomic_int users;
    bool unusable;
    int64_t owed_ns; /* when the answer comes that nobody waited for; 0: none */
    int owed;        /* what that question took; -1: nothing */
    struct backend_conn *next;
};
static struct lock {
    char name[32];
    struct backend_conn *holder; /* NULL: free */
    bool shared;
} locks[LOCKS];

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct backend_conn *conns;
static atomic_uint late_odds, cut_odds;
static atomic_int misuses;
static uint64_t last_token = 1000;

void session_backend_set_fault_rates(unsigned late, unsigned cut) {
    late_odds = late;
    cut_odds = cut;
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

static void end_locked(struct backend_conn *s) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == s) locks[i].holder = NULL;
    if (s->server >= 0) close(s->server);
    s->server = -1;
}

void session_backend_disconnect_all(void) {
    pthread_mutex_lock(&mutex);
    for (struct backend_conn *s = conns; s; s = s->next)
        end_locked(s);
    pthread_mutex_unlock(&mutex);
}

/* -1: busy. */
static int lock_locked(struct backend_conn *s, const struct lock_request *request) {
    int found = -1;
    for (int i = 0; i < LOCKS; i++) {
        if (!locks[i].holder)
            found = i;
        else if (strcmp(locks[i].name, request->name) == 0 && locks[i].holder != s &&
                 !(locks[i].shared && request->shared))
            return -1;
    }
    if (found < 0) abort();
    strcpy(locks[found].name, request->name);
    locks[found].holder = s;
    locks[found].shared = request->shared;
    return found;
}

static bool unlock_locked(const struct backend_conn *s, const struct lock_request *request) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == s && locks[i].shared == request->shared &&
            strcmp(locks[i].name, request->name) == 0) {
            locks[i].holder = NULL;
            return true;
        }
    return false;
}

/* --- questions --- */

static void nap_until(int64_t at_ns, struct deadline deadline) {
    struct pollfd cancel = {.fd = deadline.cancel_fd, .events = POLLIN};
    if (deadline.at_ns < at_ns) at_ns = deadline.at_ns;
    for (int64_t now; (now = clock_now_ns()) < at_ns && !cancel.revents;)
        poll(&cancel, 1, clock_poll_ms(now, at_ns));
}

static enum op_result trouble(enum op_result result, const char *why, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, "bound", "%s", why);
    return result;
}

/* As libpq: whoever finds the end of the connection closes the descriptor. */
static bool ended(struct backend_conn *s) {
    pthread_mutex_lock(&mutex);
    bool over = s->server < 0;
    pthread_mutex_unlock(&mutex);
    if (over && s->fd >= 0) close(s->fd);
    if (over) s->fd = -1;
    return over;
}

/* The answer that nobody waited for is taken in, and what it took is given back. */
static void settle(struct backend_conn *s) {
    pthread_mutex_lock(&mutex);
    if (s->owed >= 0 && locks[s->owed].holder == s) locks[s->owed].holder = NULL;
    pthread_mutex_unlock(&mutex);
    s->owed = -1;
    s->owed_ns = 0;
    s->unusable = false;
}

static enum op_result begin(struct backend_conn *s, struct deadline deadline, pawl_error *error) {
    if (atomic_fetch_add(&s->users, 1)) atomic_fetch_add(&misuses, 1);
    if ((unsigned)random_between(0, 999) < cut_odds) {
        pthread_mutex_lock(&mutex);
        end_locked(s);
        pthread_mutex_unlock(&mutex);
    }
    if (ended(s)) return trouble(OP_FAILED, "the session had ended", error);
    if (!s->owed_ns) return OP_OK;
    nap_until(s->owed_ns, deadline);
    if (clock_now_ns() < s->owed_ns) return trouble(OP_FAILED, "an answer is still to come", error);
    settle(s);
    return OP_OK;
}

static enum op_result finish(struct backend_conn *s, enum op_result result) {
    atomic_fetch_sub(&s->users, 1);
    return result;
}

/* The effect is there. Whether its answer is, too. */
static enum op_result reply(struct backend_conn *s, int took, enum op_result result,
                            struct deadline deadline, pawl_error *error) {
    if ((unsigned)random_between(0, 999) >= late_odds) return result;
    s->owed_ns = clock_after_ms(clock_now_ns(), random_between(1, 400));
    s->owed = took;
    nap_until(s->owed_ns, deadline);
    if (clock_now_ns() < s->owed_ns) {
        s->unusable = true;
        return trouble(OP_INDETERMINATE, "no answer in time", error);
    }
    s->owed = -1;
    s->owed_ns = 0;
    return result;
}

/* --- the table --- */

static enum op_result bound_open(const struct url *url, struct backend **ret, pawl_error *error) {
    (void)url, (void)error;
    *ret = calloc(1, sizeof **ret);
    return *ret ? OP_OK : OP_FAILED;
}
static void bound_close(struct backend *backend, bool forked) {
    (void)forked;
    free(backend);
}

static enum op_result bound_connect(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    (void)backend, (void)deadline;
    int pair[2];
    if ((unsigned)random_between(0, 999) < cut_odds) return trouble(OP_FAILED, "refused", error);
    struct backend_conn *s = calloc(1, sizeof *s);
    if (!s || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair)) abort();
    s->fd = pair[0];
    s->server = pair[1];
    s->owed = -1;
    pthread_mutex_lock(&mutex);
    s->next = conns;
    conns = s;
    pthread_mutex_unlock(&mutex);
    *ret = s;
    return OP_OK;
}

static void bound_drop(struct backend_conn *s, bool forked) {
    (void)forked;
    pthread_mutex_lock(&mutex);
    end_locked(s);
    struct backend_conn **at = &conns;
    while (*at != s)
        at = &(*at)->next;
    *at = s->next;
    pthread_mutex_unlock(&mutex);
    if (s->fd >= 0) close(s->fd);
    if (s->users) atomic_fetch_add(&misuses, 1);
    free(s);
}

static enum op_result bound_ping(struct backend_conn *s, pawl_error *error) {
    if (s->users) atomic_fetch_add(&misuses, 1);
    if (ended(s)) return trouble(OP_INDETERMINATE, "ended", error);
    if (s->owed_ns && clock_now_ns() < s->owed_ns) return OP_REJECTED;
    settle(s);
    return OP_OK;
}

static int bound_fds(struct backend_conn *s, const struct lock_grant *grant, int *ret, int max) {
    (void)grant;
    if (!s || s->fd < 0 || max < 1) return 0;
    *ret = s->fd;
    return 1;
}

static void stop_waiting(struct lock_request *request) {
    free(request->priv);
    request->priv = NULL;
    request->pinned_conn = NULL;
}

static enum op_result bound_acquire(struct backend_conn *s, struct lock_request *request,
                                    bool queue, struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *ret_busy, pawl_error *error) {
    if (request->priv && request->pinned_conn != s) stop_waiting(request);
    if (s->unusable) atomic_fetch_add(&misuses, 1);
    enum op_result result = begin(s, deadline, error);
    int took = -1;
    uint64_t token = 0;
    if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        took = lock_locked(s, request);
        token = ++last_token;
        pthread_mutex_unlock(&mutex);
        result = reply(s, took, took < 0 ? OP_REJECTED : OP_OK, deadline, error);
    }
    if (result == OP_OK)
        *ret = (struct lock_grant){
            .request = request, .token = token, .remaining_ms = -1, .pinned_conn = s};
    if (result == OP_REJECTED)
        *ret_busy = (struct lock_busy_info){
            .retry_after_ms = 5, .wake_fd = queue ? s->fd : -1, .queued = queue};
    if (result == OP_REJECTED && queue) {
        if (!request->priv) request->priv = malloc(1);
        request->pinned_conn = s;
    } else {
        stop_waiting(request);
    }
    return finish(s, result);
}

/* What a question without an answer took is given back by the session, or goes with it. */
static enum op_result bound_cancel(struct backend_conn *s, struct lock_request *request,
                                   struct deadline deadline, pawl_error *error) {
    (void)deadline, (void)error;
    if (atomic_fetch_add(&s->users, 1)) atomic_fetch_add(&misuses, 1);
    stop_waiting(request);
    return finish(s, OP_REJECTED);
}

static enum op_result bound_release(struct backend_conn *s, struct lock_grant *const grants[],
                                    int n, struct deadline deadline, enum op_result ret[],
                                    pawl_error *error) {
    static char sent;
    if (n != 1) abort();
    enum op_result result = begin(s, deadline, error);
    ret[0] = OP_INDETERMINATE;
    if (result == OP_OK && grants[0]->priv == &sent) {
        ret[0] = OP_OK;
    } else if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        bool was = unlock_locked(s, grants[0]->request);
        pthread_mutex_unlock(&mutex);
        if (!was && s->server >= 0) atomic_fetch_add(&misuses, 1);
        ret[0] = result = reply(s, -1, was ? OP_OK : OP_REJECTED, deadline, error);
        if (result == OP_INDETERMINATE) grants[0]->priv = &sent;
        if (result <= OP_REJECTED) result = OP_OK;
    }
    return finish(s, result);
}

static enum op_result bound_verify(struct backend_conn *s, const struct lock_grant *grant,
                                   struct deadline deadline, pawl_error *error) {
    enum op_result result = begin(s, deadline, error);
    if (result == OP_OK) {
        pthread_mutex_lock(&mutex);
        result = OP_REJECTED;
        for (int i = 0; i < LOCKS; i++)
            if (locks[i].holder == s && strcmp(locks[i].name, grant->request->name) == 0)
                result = OP_OK;
        pthread_mutex_unlock(&mutex);
        result = reply(s, -1, result, deadline, error);
    }
    return finish(s, result);
}

static void bound_end(struct lock_grant *grant, bool forked) {
    (void)grant, (void)forked;
}

const struct backend_ops *session_backend(void) {
    static const struct backend_ops table = {
        .caps = {.scheme = "bound",
                 .session_scoped = true,
                 .shared = true,
                 .max_grants_per_conn = 4},
        .open = bound_open,
        .close = bound_close,
        .connect = bound_connect,
        .disconnect = bound_drop,
        .ping = bound_ping,
        .fds = bound_fds,
        .acquire = bound_acquire,
        .cancel = bound_cancel,
        .release = bound_release,
        .verify = bound_verify,
        .free_grant = bound_end,
    };
    return &table;
}
