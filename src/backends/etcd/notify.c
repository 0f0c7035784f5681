/* notify.c: one watch stream a client, on a connection of its own. Two kinds of keys are
 * watched, each by its own watch on that stream:
 *   - the key just before a waiter's, from now on. Waiters tell of it through a pipe; they are told
 * when it is deleted, and when the watch stands, if anything was written since they saw the key:
 * then they look once more;
 *   - a holder's own key, from the revision at which it was granted, so that nothing needs a second
 * look. Some at a time, for each costs the server as much as a lock does, and those who wait for
 * one come first. If the stream ends, everybody looks for himself and says anew what is to be
 * watched. */
#include "backends/etcd/etcd.h"
#include "backends/etcd/txn.h"
#include "base/map.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define WISHES_BYTES (1 << 20) /* 256 packets, a page each; more needs a privilege */
/* a sign of life is asked for so often; it is dead if none came until the next one is due */
#define SIGN_S 4
#define OVER_MAX 16
#define OWN_AT_A_TIME 256 /* holders' keys in a second: some 20 ms of the server's time */
/* Revisions. For watches that begin in the past the server reads all that was written since, while
 * others wait. */
#define FAR_BACK 10000

struct wish { /* one packet of the pipe */
    int64_t id, from, seen;
    unsigned char owner[16];
    uint16_t length; /* 0: never mind */
    unsigned char key[KEY_SIZE];
};

struct watch {
    struct map_node node; /* hash: the id */
    int64_t from, seen;   /* from 0: now; seen: the key was there at that revision */
    unsigned char owner[16];
    uint16_t length;
    bool sent; /* or it is its turn when hub->sent_to comes there */
    unsigned char key[];
};

struct notifier {
    struct http2 *h;
    size_t at; /* the endpoint */
    /* sign: a question whose answer shows that somebody is there */
    struct grpc_stream stream, sign;
    int epoll, timer, turn;
    bool heard; /* since the timer's last tick */
    struct map watches;
    int unsent;      /* watches of holders' keys that are still to be sent */
    int64_t sent_to; /* all up to this id were */
    int room;        /* how many more until `turn` ticks; it does while there is less than all */
    /* watches of keys that are gone: cancelled when something else is sent */
    int64_t over[OVER_MAX];
    int n_over;
};

static int64_t next_id(struct backend *backend) {
    return atomic_fetch_add(&backend->watch_id, 1) + 1;
}

/* A pipe has room for 16 packets; it is made larger when more wishes come at once than the keeper
 * reads, no sooner, as what a user's pipes may have together is bounded. */
static bool tell(struct backend *backend, const struct wish *wish) {
    size_t size = offsetof(struct wish, key) + wish->length;
    if (write(backend->wish_write, wish, size) >= 0) return true;
    fcntl(backend->wish_write, F_SETPIPE_SZ, WISHES_BYTES);
    bool told = write(backend->wish_write, wish, size) >= 0;
    errno = 0;
    return told;
}

int64_t notify_add_watch(struct backend *backend, const unsigned char owner[16],
                         const unsigned char *key, size_t length, int64_t seen) {
    struct wish wish = {.id = next_id(backend), .seen = seen, .length = (uint16_t)length};
    if (length == 0 || length > sizeof wish.key) return 0; /* somebody else's long key */
    memcpy(wish.owner, owner, 16);
    memcpy(wish.key, key, length);
    return tell(backend, &wish) ? wish.id : 0;
}

void notify_cancel_watch(struct backend *backend, int64_t watch_id) {
    struct wish wish = {.id = watch_id};
    tell(backend, &wish);
}

/* --- what is said on the stream --- */

static bool send_request(struct notifier *notifier, const Pb__WatchRequest *request) {
    unsigned char packed[KEY_SIZE + 64];
    if (pb__watch_request__get_packed_size(request) > sizeof packed) return false;
    return grpc_stream_send(notifier->h, &notifier->stream, packed,
                            pb__watch_request__pack(request, packed));
}

static void send_cancel(struct notifier *notifier, int64_t id) {
    Pb__WatchCancelRequest cancel = PB__WATCH_CANCEL_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;
    cancel.watch_id = id;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CANCEL_REQUEST;
    request.cancel_request = &cancel;
    send_request(notifier, &request);
}

static void cancel_what_is_over(struct notifier *notifier) {
    while (notifier->n_over > 0)
        send_cancel(notifier, notifier->over[--notifier->n_over]);
}

static bool send_create(struct notifier *notifier, const struct watch *watch) {
    static Pb__WatchCreateRequest__Filter only_deletes[] = {
        PB__WATCH_CREATE_REQUEST__FILTER__NOPUT};
    Pb__WatchCreateRequest create = PB__WATCH_CREATE_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;
    cancel_what_is_over(notifier);
    create.key =
        (ProtobufCBinaryData){.data = (uint8_t *)(uintptr_t)watch->key, .len = watch->length};
    create.filters = only_deletes;
    create.n_filters = 1;
    create.watch_id = (int64_t)watch->node.hash;
    create.start_revision = watch->from;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CREATE_REQUEST;
    request.create_request = &create;
    return send_request(notifier, &request);
}

/* By a question that wants no login. What the stream has for it, a request for progress, newer
 * servers leave unanswered where there is no watch, or one that begins in the future: that of a
 * lock after which nothing was written. */
static bool ask_for_a_sign(struct notifier *notifier) {
    cancel_what_is_over(notifier);
    grpc_stream_close(notifier->h, &notifier->sign);
    return grpc_stream_open(notifier->h, &notifier->sign, "/etcdserverpb.Maintenance/Status",
                            NULL) &&
           grpc_stream_send(notifier->h, &notifier->sign, "", 0);
}

/* --- watches --- */

static struct watch *by_id(const struct notifier *notifier,
                           int64_t id) { /* the node is its first member */
    return (struct watch *)(void *)map_find(&notifier->watches, (uint64_t)id);
}

static void unwatch(struct notifier *notifier, struct watch *gone) {
    if (notifier->n_over == OVER_MAX) cancel_what_is_over(notifier);
    if (gone->sent)
        notifier->over[notifier->n_over++] = (int64_t)gone->node.hash;
    else
        notifier->unsent--;
    map_remove(&notifier->watches, &gone->node);
    free(gone);
}

static struct watch *add_watch(struct notifier *notifier, const struct wish *wish) {
    struct watch *watch =
        map_reserve(&notifier->watches) ? malloc(sizeof *watch + wish->length) : NULL;
    if (!watch) return NULL;
    watch->from = wish->from;
    watch->seen = wish->seen;
    watch->length = wish->length;
    watch->sent = false;
    notifier->unsent++;
    memcpy(watch->owner, wish->owner, 16);
    memcpy(watch->key, wish->key, wish->length);
    map_add(&notifier->watches, &watch->node, (uint64_t)wish->id);
    return watch;
}

static void begin_watch(struct notifier *notifier, struct watch *watch) {
    notifier->unsent--;
    watch->sent = true;
    if (!send_create(notifier, watch)) unwatch(notifier, watch);
}

/* The oldest first; the others when the timer ticks. */
static void begin_some(struct backend *backend) {
    struct notifier *notifier = backend->notifier;
    int64_t last = atomic_load(&backend->watch_id), known = atomic_load(&backend->revision);
    struct itimerspec once = {.it_value.tv_sec = 1};
    while (notifier->unsent > 0 && notifier->room > 0 && notifier->sent_to < last) {
        struct watch *watch = by_id(notifier, ++notifier->sent_to);
        if (!watch || watch->sent) continue;
        if (notifier->room-- == OWN_AT_A_TIME) timerfd_settime(notifier->turn, 0, &once, NULL);
        if (known - watch->seen > FAR_BACK) watch->from = 0; /* and whoever it is for looks once */
        begin_watch(notifier, watch);
    }
}

/* The server ended it, as by compaction, or would begin it in a future that a restored store may
 * never reach: it begins now, and whoever it is for looks once more. */
static void begin_anew(struct backend *backend, struct watch *watch) {
    if (!watch->sent) return; /* then that is no answer to anything */
    send_cancel(backend->notifier, (int64_t)watch->node.hash);
    map_remove(&backend->notifier->watches, &watch->node);
    watch->from = watch->seen = 0;
    map_add(&backend->notifier->watches, &watch->node, (uint64_t)next_id(backend));
    send_create(backend->notifier, watch);
}

void notify_watch(struct backend *backend, const struct lock_grant *grant) {
    struct place_in_line *line = grant->priv;
    unsigned notifier = atomic_load(&backend->notifier_number);
    struct wish wish = {.from = line->seen + 1, .seen = line->seen};
    struct keys k;
    if (!backend->notifier || (line->notifier == notifier && line->watch_id)) return;
    keys_of(backend, grant->request, &k);
    line->notifier = notifier;
    line->watch_id = wish.id = next_id(backend);
    if (backend->notifier->unsent == 0) backend->notifier->sent_to = wish.id - 1;
    wish.length = (uint16_t)strlen(k.own);
    memcpy(wish.owner, grant->request->owner, 16);
    memcpy(wish.key, k.own, wish.length);
    if (add_watch(backend->notifier, &wish)) begin_some(backend);
}

static void read_wishes(struct backend *backend) {
    const ssize_t head = offsetof(struct wish, key);
    struct wish wish;
    for (ssize_t n; (n = read(backend->wish_read, &wish, sizeof wish)) >= head;) {
        struct watch *known = by_id(backend->notifier, wish.id);
        if (n != head + wish.length) continue;
        if (known)
            unwatch(backend->notifier, known);
        else if (wish.length > 0 && (known = add_watch(backend->notifier, &wish)))
            begin_watch(backend->notifier, known);
    }
}

/* --- what is heard --- */

/* false: the stream as a whole is of no use any more. */
static bool hear(struct backend *backend, const unsigned char *body, size_t size,
                 notify_wake_fn *wake, void *data, pawl_error *error) {
    struct notifier *notifier = backend->notifier;
    Pb__WatchResponse *r = pb__watch_response__unpack(NULL, size, body);
    bool good = r != NULL;
    struct watch *watch = good ? by_id(notifier, r->watch_id) : NULL;
    notifier->heard = true;
    if (good && r->header) heard_revision(backend, r->header->revision);
    if (!good) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->h),
                  "%s: the answer is not a watch's", http2_error_prefix(notifier->h));
    } else if (r->canceled && (r->created || r->watch_id < 0)) { /* as when the login ran out */
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->h), "%s: etcd refuses: %.200s",
                  http2_error_prefix(notifier->h), r->cancel_reason);
        good = false;
    } else if (watch && (r->canceled ||
                         (r->created && r->header && r->header->revision + 1 < watch->from))) {
        begin_anew(backend, watch);
    } else if (watch && r->n_events > 0) {
        wake(watch->owner, data);
        unwatch(notifier, watch); /* it was deleted; only a key of that name could come again */
    } else if (watch && r->created && watch->from == 0 &&
               !(r->header && r->header->revision <= watch->seen)) {
        /* it was released before the watch began */
        if (!wake(watch->owner, data)) unwatch(notifier, watch);
    }
    pb__watch_response__free_unpacked(r, NULL);
    return good;
}

static bool tick(struct notifier *notifier, pawl_error *error) {
    uint64_t ticks;
    if (read(notifier->timer, &ticks, sizeof ticks) < 0) return true; /* not yet */
    if (!notifier->heard && !notifier->sign.call.status) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->h),
                  "%s: the server did not answer in time", http2_error_prefix(notifier->h));
        return false;
    }
    notifier->heard = false;
    return ask_for_a_sign(notifier);
}

static void next_turn(struct backend *backend) {
    uint64_t ticks;
    if (read(backend->notifier->turn, &ticks, sizeof ticks) < 0) return;
    backend->notifier->room = OWN_AT_A_TIME;
    begin_some(backend);
}

/* --- the stream --- */

static bool listen_to(struct notifier *notifier, int fd) {
    struct epoll_event in = {.events = EPOLLIN, .data.fd = fd};
    return epoll_ctl(notifier->epoll, EPOLL_CTL_ADD, fd, &in) == 0;
}

static bool begin(struct backend *backend, struct notifier *notifier, const char *token,
                  struct deadline deadline, pawl_error *error) {
    struct itimerspec each = {.it_interval.tv_sec = SIGN_S, .it_value.tv_sec = SIGN_S};
    notifier->epoll = epoll_create1(EPOLL_CLOEXEC);
    notifier->timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    notifier->turn = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (notifier->epoll < 0 || notifier->timer < 0 || notifier->turn < 0 ||
        timerfd_settime(notifier->timer, 0, &each, NULL) || !listen_to(notifier, notifier->timer) ||
        !listen_to(notifier, notifier->turn) || !listen_to(notifier, backend->wish_read) ||
        !listen_to(notifier, http2_fd(notifier->h))) {
        error_errno(error, PAWL_EINTERNAL, http2_node(notifier->h), "cannot watch descriptors");
        return false;
    }
    if (grpc_stream_open(notifier->h, &notifier->stream, "/etcdserverpb.Watch/Watch",
                         *token ? token : NULL))
        return http2_run_io(notifier->h, false, deadline, error) != OP_FAILED;
    error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->h), "%s: the connection is closed",
              http2_error_prefix(notifier->h));
    return false;
}

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct backend_conn way = {0};
    struct notifier *notifier = calloc(1, sizeof *notifier);
    if (!notifier) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    notifier->epoll = notifier->timer = notifier->turn = -1;
    notifier->heard = true;
    notifier->room = OWN_AT_A_TIME;
    enum op_result result = etcd_connect_any(backend, true, deadline, &way, error);
    if (result != OP_OK) {
        free(notifier);
        return result;
    }
    notifier->h = way.h;
    notifier->at = way.at;
    http2_set_context(notifier->h, "watching keys", NULL);
    backend->notifier = notifier;
    if (begin(backend, notifier, way.token, deadline, error)) {
        atomic_fetch_add(&backend->notifier_number, 1);
        return OP_OK;
    }
    notify_close(backend, false);
    return OP_FAILED;
}

int notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll : -1;
}

/* All messages that are complete. false: the stream is of no use any more. */
static bool hear_all(struct backend *backend, notify_wake_fn *wake, void *data, pawl_error *error) {
    for (unsigned char *body;;) {
        size_t size;
        enum op_result result =
            grpc_stream_next(backend->notifier->h, &backend->notifier->stream, &body, &size, error);
        if (result == OP_REJECTED) return true;
        if (result != OP_OK) return false;
        bool good = hear(backend, body, size, wake, data, error);
        free(body);
        if (!good) return false;
    }
}

enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error) {
    struct deadline now = {.at_ns = 0, .cancel_fd = -1};
    struct epoll_event ready[4];
    if (!backend->notifier) return OP_FAILED;
    bool good = true, due = false;
    for (int i = epoll_wait(backend->notifier->epoll, ready, 4, 0) - 1; i >= 0; i--) {
        if (ready[i].data.fd == backend->wish_read) read_wishes(backend);
        if (ready[i].data.fd == backend->notifier->timer) due = true;
        if (ready[i].data.fd == backend->notifier->turn) next_turn(backend);
    }
    /* What is heard may be answered, and what is answered is sent at once. */
    for (enum op_result moved = OP_OK; good && moved == OP_OK;) {
        moved = http2_run_io(backend->notifier->h, false, now, error);
        good = hear_all(backend, wake, data, error) && moved != OP_FAILED;
        if (good && due) { /* what came while nobody listened was heard now */
            good = tick(backend->notifier, error);
            due = false;
            moved = OP_OK;
        }
        if (!http2_wants_write(backend->notifier->h)) break;
    }
    if (good && !http2_is_unusable(backend->notifier->h)) return OP_OK;
    pass_over(backend, backend->notifier->at);
    notify_close(backend, false);
    return OP_FAILED;
}

void notify_close(struct backend *backend, bool forked) {
    struct notifier *notifier = backend->notifier;
    if (!notifier) return;
    backend->notifier = NULL;
    atomic_fetch_add(&backend->notifier_number, 1);
    grpc_stream_close(notifier->h, &notifier->stream);
    grpc_stream_close(notifier->h, &notifier->sign);
    http2_close(notifier->h, forked);
    if (notifier->epoll >= 0) close(notifier->epoll);
    if (notifier->timer >= 0) close(notifier->timer);
    if (notifier->turn >= 0) close(notifier->turn);
    for (size_t i = 0; i < notifier->watches.n_slots; i++)
        for (struct map_node *node = notifier->watches.slots[i], *next; node; node = next) {
            next = node->next;
            free(node);
        }
    map_free(&notifier->watches);
    free(notifier);
}
