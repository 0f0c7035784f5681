/* notify.c: one subscription a client, to a channel of its own. The scripts publish there "g
 * <owner>": ask now, or "n <ms> <owner>": look in so many milliseconds. A message is a hint only;
 * the truth is the lock's key, and a waiter that was not told looks by itself in the end. notify_fd
 * is an epoll descriptor over the socket, a timer for the looks, and an eventfd by which a session
 * says that it was connected to another server than this. */
#include "backends/redis/conn.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

struct look {
    int64_t at_ns;
    unsigned char owner[16];
};
struct notifier {
    struct resp_conn wire;
    int epoll_fd, timer_fd;
    uint64_t server;  /* as bk->dialled */
    int64_t armed_ns; /* when the timer fires; INT64_MAX: never */
    /* in no order: there are as many as locks that this client is the second to wait for */
    struct look *looks;
    size_t n, size;
};

/* FNV-1a; 0 is kept for "none yet". */
static uint64_t hash(const char *run_id) {
    uint64_t h = UINT64_C(14695981039346656037);
    for (; *run_id; run_id++)
        h = (h ^ (unsigned char)*run_id) * UINT64_C(1099511628211);
    return h ? h : 1;
}

void notifier_agree(struct backend *backend, const char *run_id) {
    uint64_t server = hash(run_id);
    int kick_fd = backend->kick_fd;
    if (atomic_exchange(&backend->dialled, server) == server || kick_fd < 0) return;
    eventfd_write(kick_fd, 1);
    atomic_store(&backend->kicked, true);
}

static bool watch_fd(struct notifier *h, int fd) {
    struct epoll_event event = {.events = EPOLLIN};
    return epoll_ctl(h->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

static void end(struct notifier *h, bool quiet) {
    resp_close(&h->wire, quiet);
    if (h->epoll_fd >= 0) close(h->epoll_fd);
    if (h->timer_fd >= 0) close(h->timer_fd);
    free(h->looks);
    free(h);
}

/* SUBSCRIBE is answered before anybody queues, so that no message can be missed. */
static enum op_result subscribed(struct notifier *h, struct deadline deadline, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    h->wire.action = "subscribing to wake-ups";
    h->wire.name = "";
    if (resp_read_reply(&h->wire, deadline, &reply, error) != OP_OK) return OP_FAILED;
    if (reply->type == REDIS_REPLY_ERROR) {
        resp_map_error(&h->wire, reply->str, error);
        return OP_FAILED;
    }
    return OP_OK;
}

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct notifier *h = calloc(1, sizeof *h);
    struct watch watch = {.wire.fd = -1};
    char run_id[41], channel[RESP_PREFIX_MAX + 24];
    if (!h) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    snprintf(channel, sizeof channel, "%s%%w:%s", backend->place.prefix, backend->client_id);
    h->wire.fd = -1;
    h->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    h->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    enum op_result result = OP_FAILED;
    if (backend->kick_fd < 0) backend->kick_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (h->epoll_fd < 0 || h->timer_fd < 0 || backend->kick_fd < 0)
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot make descriptors");
    else
        result = redis_connect_primary(backend, channel, deadline, &h->wire, run_id, &watch, error);
    watch_end(&watch, false);
    if (result == OP_OK) result = subscribed(h, deadline, error);
    if (result == OP_OK &&
        (!watch_fd(h, h->wire.fd) || !watch_fd(h, h->timer_fd) || !watch_fd(h, backend->kick_fd))) {
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot watch descriptors");
        result = OP_FAILED;
    }
    if (result != OP_OK) {
        end(h, true);
        return result;
    }
    notify_close(backend, false);
    resp_enable_keepalive(&h->wire);
    h->server = hash(run_id);
    h->armed_ns = INT64_MAX;
    backend->notifier = h;
    return OP_OK;
}

int notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll_fd : -1;
}

void notify_close(struct backend *backend, bool forked) {
    if (backend->notifier) end(backend->notifier, forked);
    backend->notifier = NULL;
}

/* --- looks --- */

/* At the first look, or sooner: one that is forgotten does not cost a system call. */
static void arm(struct notifier *h, int64_t at_ns) {
    clock_arm_timer(h->timer_fd, at_ns);
    h->armed_ns = at_ns;
}

static void forget_look(struct notifier *h, const unsigned char owner[16]) {
    for (size_t i = 0; i < h->n; i++) {
        if (memcmp(h->looks[i].owner, owner, 16) != 0) continue;
        h->looks[i] = h->looks[--h->n];
        return;
    }
}

/* Without memory the waiter looks by itself, later. */
static void add_look(struct notifier *h, const unsigned char owner[16], int64_t ms) {
    forget_look(h, owner);
    if (h->n == h->size) {
        size_t size = h->size ? h->size * 2 : 16;
        struct look *looks = realloc(h->looks, size * sizeof *looks);
        if (!looks) return;
        h->looks = looks;
        h->size = size;
    }
    h->looks[h->n].at_ns = clock_after_ms(clock_now_ns(), ms + 2);
    if (h->looks[h->n].at_ns < h->armed_ns) arm(h, h->looks[h->n].at_ns);
    memcpy(h->looks[h->n++].owner, owner, 16);
}

static void due_looks(struct notifier *h, notify_wake_fn *wake, void *data) {
    int64_t now = clock_now_ns(), first = INT64_MAX;
    if (now < h->armed_ns) return;
    for (size_t i = 0; i < h->n;) {
        if (h->looks[i].at_ns <= now) {
            struct look due = h->looks[i];
            h->looks[i] = h->looks[--h->n];
            wake(due.owner, data);
            continue;
        }
        if (h->looks[i].at_ns < first) first = h->looks[i].at_ns;
        i++;
    }
    arm(h, first); /* which also takes back that it fired */
}

/* --- messages --- */

/* The 32 hex digits behind the client id. */
static bool parse_owner(const char *text, unsigned char ret[16]) {
    if (strlen(text) != RESP_OWNER_LEN) return false;
    for (int i = 0; i < 16; i++) {
        char pair[3] = {text[16 + 2 * i], text[17 + 2 * i], 0};
        if (!isxdigit((unsigned char)pair[0]) || !isxdigit((unsigned char)pair[1])) return false;
        ret[i] = (unsigned char)strtoul(pair, NULL, 16);
    }
    return true;
}

static void message(struct notifier *h, const char *text, notify_wake_fn *wake, void *data) {
    unsigned char owner[16];
    const char *space = strrchr(text, ' ');
    if (!space || !parse_owner(space + 1, owner)) return;
    if (text[0] == 'g') {
        forget_look(h, owner);
        wake(owner, data);
    } else if (text[0] == 'n') {
        long ms = strtol(text + 1, NULL, 10);
        if (ms >= 0 && ms < LOOK_MS) add_look(h, owner, ms); /* else its own look comes sooner */
    }
}

enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error) {
    struct notifier *h = backend->notifier;
    eventfd_t kicks;
    if (!h) return OP_OK;
    if (atomic_exchange(&backend->kicked, false) && eventfd_read(backend->kick_fd, &kicks) == 0 &&
        backend->dialled != h->server) {
        error_set(error, PAWL_EUNREACHABLE, h->wire.node, "%s is not the primary any more",
                  h->wire.node);
        notify_close(backend, false);
        return OP_FAILED;
    }
    due_looks(h, wake, data);
    do {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&h->wire, &reply, error);
        if (result == OP_REJECTED) return OP_OK;
        if (result == OP_FAILED) {
            notify_close(backend, false);
            return OP_FAILED;
        }
        if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 3 && reply->element[2]->str)
            message(h, reply->element[2]->str, wake, data);
    } while (resp_has_buffered(&h->wire));
    return OP_OK;
}
