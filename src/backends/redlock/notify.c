/* notify.c: one subscription a client to each instance. A release tells the first waiter of each
 * queue "g <what was released> <owner>"; who hears that from a quorum asks again at once, who hears
 * it from fewer a moment later. A message is a hint only: a waiter that was not told looks by
 * itself in the end.
 *
 * notify_fd is an epoll descriptor over the sockets and a timer. A hub that lost an instance closes
 * itself after a while, so that it is opened anew, with all that are there then. */
#include "backends/redlock/redlock.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define FEWER_MS 60 /* told by some, but not yet by a quorum */
#define AGED_MS 5000
#define REOPEN_MS 5000

struct hint {
    unsigned char owner[16];
    char released[RESP_OWNER_LEN];
    nodes from;
    bool done;
    int64_t at_ns; /* when it is acted on at the latest */
};
struct notifier {
    struct backend_conn *s;
    int epoll_fd, timer_fd;
    int64_t reopen_ns; /* INT64_MAX: none is missing */
    struct hint *hints;
    size_t n, room;
};

static void end(struct notifier *h, bool quiet) {
    if (h->s) redlock_drop(h->s, quiet);
    if (h->epoll_fd >= 0) close(h->epoll_fd);
    if (h->timer_fd >= 0) close(h->timer_fd);
    free(h->hints);
    free(h);
}

/* --- opening --- */

/* SUBSCRIBE is answered by a quorum before anybody queues. */
static enum op_result subscribe(struct backend *backend, struct notifier *h,
                                struct deadline deadline, pawl_error *error) {
    struct request q = {.args.n = 0};
    redisReply *reply;
    char channel[RESP_PREFIX_MAX + 24];
    int n = 0, i;
    h->s->verb = "subscribing to wake-ups";
    h->s->name = "";
    snprintf(channel, sizeof channel, "%s%%w:%s", backend->place.prefix, backend->client_id);
    resp_arg_string(&q.args, "SUBSCRIBE");
    resp_arg_string(&q.args, channel);
    round_start(h->s, &q, everybody(h->s), 0, deadline);
    while (round_next(h->s, &i, &reply) == OP_OK) {
        struct redlock_node *p = &h->s->nodes[i];
        struct epoll_event event = {.events = EPOLLIN, .data.u32 = (uint32_t)i};
        if (reply->type == REDIS_REPLY_ERROR) {
            resp_map_error(&p->wire, reply->str, &p->why);
        } else if (epoll_ctl(h->epoll_fd, EPOLL_CTL_ADD, p->wire.fd, &event) == 0) {
            resp_enable_keepalive(&p->wire);
            n++;
        }
        freeReplyObject(reply);
    }
    if (n < backend->n) h->reopen_ns = clock_after_ms(clock_now_ns(), REOPEN_MS);
    if (n >= backend->quorum) return OP_OK;
    round_no_quorum(h->s, n, error);
    return OP_FAILED;
}

static void arm(struct notifier *h) {
    int64_t first = h->reopen_ns;
    for (size_t i = 0; i < h->n; i++)
        if (!h->hints[i].done) first = min_i64(first, h->hints[i].at_ns);
    clock_arm_timer(h->timer_fd, first);
}

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct notifier *h = calloc(1, sizeof *h);
    struct epoll_event tick = {.events = EPOLLIN, .data.u32 = NODES_MAX};
    if (!h) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    h->reopen_ns = INT64_MAX;
    h->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    h->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    enum op_result result = OP_FAILED;
    if (h->epoll_fd < 0 || h->timer_fd < 0 ||
        epoll_ctl(h->epoll_fd, EPOLL_CTL_ADD, h->timer_fd, &tick))
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot make descriptors");
    else
        result = redlock_connect(backend, deadline, &h->s, error);
    if (result == OP_OK) result = subscribe(backend, h, deadline, error);
    if (result != OP_OK) {
        end(h, true);
        return result;
    }
    arm(h);
    notify_close(backend, false);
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

/* --- messages --- */

/* The 32 hex digits behind the client id. */
static bool parse_owner(const char *text, unsigned char ret[16]) {
    for (int i = 0; i < 16; i++) {
        char pair[3] = {text[16 + 2 * i], text[17 + 2 * i], 0};
        if (!isxdigit((unsigned char)pair[0]) || !isxdigit((unsigned char)pair[1])) return false;
        ret[i] = (unsigned char)strtoul(pair, NULL, 16);
    }
    return true;
}

/* The entry of that waiter; old ones of others make room. NULL: no memory. */
static struct hint *hint_of(struct notifier *h, const unsigned char owner[16], int64_t now) {
    for (size_t i = 0; i < h->n; i++)
        if (memcmp(h->hints[i].owner, owner, 16) == 0) return &h->hints[i];
    for (size_t i = 0; i < h->n;)
        if (h->hints[i].done && now - h->hints[i].at_ns > AGED_MS * NS_PER_MS)
            h->hints[i] = h->hints[--h->n];
        else
            i++;
    if (h->n == h->room) {
        size_t room = h->room ? 2 * h->room : 16;
        struct hint *hints = realloc(h->hints, room * sizeof *hints);
        if (!hints) return NULL;
        h->hints = hints;
        h->room = room;
    }
    struct hint *hint = &h->hints[h->n++];
    memset(hint, 0, sizeof *hint);
    memcpy(hint->owner, owner, 16);
    return hint;
}

static void message(struct notifier *h, int from, const char *text, notify_wake_fn *wake,
                    void *data) {
    unsigned char owner[16];
    int64_t now = clock_now_ns();
    if (strlen(text) != 2 + RESP_OWNER_LEN + 1 + RESP_OWNER_LEN || text[0] != 'g' ||
        !parse_owner(text + 3 + RESP_OWNER_LEN, owner))
        return;
    struct hint *hint = hint_of(h, owner, now);
    if (!hint) {
        wake(owner, data);
        return;
    }
    if (memcmp(hint->released, text + 2, RESP_OWNER_LEN) != 0) {
        memcpy(hint->released, text + 2, RESP_OWNER_LEN);
        hint->from = 0;
        hint->done = false;
        hint->at_ns = clock_after_ms(now, FEWER_MS);
    }
    if (hint->from >> from & 1) return;
    hint->from |= 1u << from;
    if (__builtin_popcount(hint->from) != h->s->backend->quorum) return;
    hint->done = true;
    wake(owner, data);
}

static void due(struct notifier *h, notify_wake_fn *wake, void *data) {
    int64_t now = clock_now_ns();
    uint64_t ticks;
    if (read(h->timer_fd, &ticks, sizeof ticks) < 0) return;
    for (size_t i = 0; i < h->n; i++) {
        if (h->hints[i].done || h->hints[i].at_ns > now) continue;
        h->hints[i].done = true;
        wake(h->hints[i].owner, data);
    }
}

static void read_all(struct notifier *h, int i, notify_wake_fn *wake, void *data) {
    struct redlock_node *p = &h->s->nodes[i];
    while (p->wire.fd >= 0) {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&p->wire, &reply, &p->why);
        if (result == OP_REJECTED) return;
        if (result == OP_FAILED) {
            node_close(p, true);
            h->reopen_ns = clock_after_ms(clock_now_ns(), REOPEN_MS);
        } else if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 3 &&
                   reply->element[2]->str) {
            message(h, i, reply->element[2]->str, wake, data);
        }
    }
}

enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error) {
    struct notifier *h = backend->notifier;
    struct epoll_event events[NODES_MAX + 1];
    int alive = 0;
    if (!h) return OP_OK;
    int n = epoll_wait(h->epoll_fd, events, NODES_MAX + 1, 0);
    for (int i = 0; i < n; i++) {
        if (events[i].data.u32 < NODES_MAX)
            read_all(h, (int)events[i].data.u32, wake, data);
        else
            due(h, wake, data);
    }
    for (int i = 0; i < backend->n; i++)
        alive += h->s->nodes[i].wire.fd >= 0;
    if (alive < backend->quorum || clock_now_ns() >= h->reopen_ns) {
        if (alive < backend->quorum)
            round_no_quorum(h->s, alive, error);
        else
            error_set(error, PAWL_EUNREACHABLE, NULL,
                      "an instance had been away: subscribing anew");
        notify_close(backend, false);
        return OP_FAILED;
    }
    arm(h);
    return OP_OK;
}
