/* Notifications. Each client has one watch stream, on a dedicated connection.
 *
 * A waiter watches the key that precedes its own. The watch starts at the current revision,
 * because etcd 3.4 serves watches on past revisions only every 100 ms. If the store has changed
 * since the waiter read the key, the waiter is woken once to check it again.
 *
 * A holder watches its own key from the revision of the grant, so it cannot miss a deletion.
 * These watches are rate limited, because each costs the server as much as an acquisition.
 *
 * If the stream ends, holders and waiters check their locks and request new watches. */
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

/* The largest pipe that needs no privileges. It holds 256 packets of one page each. */
#define WATCH_PIPE_SIZE (1 << 20)

/* The connection is considered dead if a probe gets no reply before the next one is due. */
#define PROBE_INTERVAL_S 4

#define MAX_PENDING_CANCELS 16

/* Creating this many watches costs the server about 20 ms. */
#define HOLDER_WATCHES_PER_S 256

/* To start a watch in the past, the server reads all later revisions and delays other clients. */
#define MAX_REPLAYED_REVISIONS 10000

/* One packet in the pipe from the waiting threads to the notifier. */
struct watch_request {
    int64_t id;
    int64_t start_revision;
    int64_t seen_revision;
    unsigned char owner[16];
    uint16_t length; /* the length of the key, or 0 to cancel the watch */
    unsigned char key[KEY_SIZE];
};

struct watch {
    struct map_node node;   /* Must be first. Its hash is the watch ID. */
    int64_t start_revision; /* 0 means the current revision. */
    int64_t seen_revision;  /* The key existed at this revision. */
    unsigned char owner[16];
    uint16_t length;
    bool sent;
    unsigned char key[];
};

struct notifier {
    struct http2 *http;
    size_t endpoint;
    struct grpc_stream stream;
    struct map watches;
    int epoll;

    /* Probes detect a server that has stopped replying. */
    struct grpc_stream probe;
    int probe_timer;
    bool received_since_probe;

    /* Holder watches are sent in ID order, within a budget that refill_timer resets. */
    int unsent;
    int64_t last_sent_id;
    int budget;
    int refill_timer;

    /* Cancellations are delayed so that they share a packet with the next request. */
    int64_t pending_cancels[MAX_PENDING_CANCELS];
    int n_pending_cancels;
};

static int64_t next_watch_id(struct backend *backend) {
    return atomic_fetch_add(&backend->last_watch_id, 1) + 1;
}

/* A pipe holds 16 packets by default. It is enlarged only when it is full, because the kernel
 * limits the total pipe memory of each user. */
static bool enqueue_request(struct backend *backend, const struct watch_request *request) {
    size_t size = offsetof(struct watch_request, key) + request->length;
    if (write(backend->watch_pipe_write, request, size) >= 0) return true;
    fcntl(backend->watch_pipe_write, F_SETPIPE_SZ, WATCH_PIPE_SIZE);
    bool written = write(backend->watch_pipe_write, request, size) >= 0;
    errno = 0;
    return written;
}

int64_t notify_add_watch(struct backend *backend, const unsigned char owner[16],
                         const unsigned char *key, size_t length, int64_t seen_revision) {
    struct watch_request request = {
        .id = next_watch_id(backend), .seen_revision = seen_revision, .length = (uint16_t)length};
    /* Keys of other programs can be too long for a packet. */
    if (length == 0 || length > sizeof request.key) return 0;
    memcpy(request.owner, owner, 16);
    memcpy(request.key, key, length);
    return enqueue_request(backend, &request) ? request.id : 0;
}

void notify_cancel_watch(struct backend *backend, int64_t watch_id) {
    struct watch_request request = {.id = watch_id};
    enqueue_request(backend, &request);
}

static bool send_request(struct notifier *notifier, const Pb__WatchRequest *request) {
    unsigned char packed[KEY_SIZE + 64];
    if (pb__watch_request__get_packed_size(request) > sizeof packed) return false;
    return grpc_stream_send(notifier->http, &notifier->stream, packed,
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

static void flush_cancels(struct notifier *notifier) {
    while (notifier->n_pending_cancels > 0)
        send_cancel(notifier, notifier->pending_cancels[--notifier->n_pending_cancels]);
}

static bool send_create(struct notifier *notifier, const struct watch *watch) {
    static Pb__WatchCreateRequest__Filter only_deletes[] = {
        PB__WATCH_CREATE_REQUEST__FILTER__NOPUT};
    Pb__WatchCreateRequest create = PB__WATCH_CREATE_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;

    flush_cancels(notifier);
    create.key = binary_bytes(watch->key, watch->length);
    create.filters = only_deletes;
    create.n_filters = 1;
    create.watch_id = (int64_t)watch->node.hash;
    create.start_revision = watch->start_revision;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CREATE_REQUEST;
    request.create_request = &create;
    return send_request(notifier, &request);
}

/* The probe is a Status request, which needs no login. A watch progress request would not work,
 * because newer servers ignore it if there are no watches or one starts at a future revision. */
static bool send_probe(struct notifier *notifier) {
    flush_cancels(notifier);
    grpc_stream_close(notifier->http, &notifier->probe);
    return grpc_stream_open(notifier->http, &notifier->probe, "/etcdserverpb.Maintenance/Status",
                            NULL) &&
           grpc_stream_send(notifier->http, &notifier->probe, "", 0);
}

static struct watch *find_watch(const struct notifier *notifier, int64_t id) {
    return (struct watch *)(void *)map_find(&notifier->watches, (uint64_t)id);
}

static void remove_watch(struct notifier *notifier, struct watch *watch) {
    if (notifier->n_pending_cancels == MAX_PENDING_CANCELS) flush_cancels(notifier);
    if (watch->sent)
        notifier->pending_cancels[notifier->n_pending_cancels++] = (int64_t)watch->node.hash;
    else
        notifier->unsent--;
    map_remove(&notifier->watches, &watch->node);
    free(watch);
}

static struct watch *add_watch(struct notifier *notifier, const struct watch_request *request) {
    struct watch *watch =
        map_reserve(&notifier->watches) ? malloc(sizeof *watch + request->length) : NULL;

    if (!watch) return NULL;
    watch->start_revision = request->start_revision;
    watch->seen_revision = request->seen_revision;
    watch->length = request->length;
    watch->sent = false;
    notifier->unsent++;
    memcpy(watch->owner, request->owner, 16);
    memcpy(watch->key, request->key, request->length);
    map_add(&notifier->watches, &watch->node, (uint64_t)request->id);
    return watch;
}

static void start_watch(struct notifier *notifier, struct watch *watch) {
    notifier->unsent--;
    watch->sent = true;
    if (!send_create(notifier, watch)) remove_watch(notifier, watch);
}

/* Starts as many unsent watches as the budget allows, oldest first. */
static void start_holder_watches(struct backend *backend) {
    struct notifier *notifier = backend->notifier;
    int64_t last_id = atomic_load(&backend->last_watch_id);
    int64_t revision = atomic_load(&backend->revision);
    struct itimerspec once = {.it_value.tv_sec = 1};

    while (notifier->unsent > 0 && notifier->budget > 0 && notifier->last_sent_id < last_id) {
        struct watch *watch = find_watch(notifier, ++notifier->last_sent_id);
        if (!watch || watch->sent) continue;
        if (notifier->budget-- == HOLDER_WATCHES_PER_S)
            timerfd_settime(notifier->refill_timer, 0, &once, NULL);
        /* Avoid a long replay. The holder is woken to verify its lock instead. */
        if (revision - watch->seen_revision > MAX_REPLAYED_REVISIONS) watch->start_revision = 0;
        start_watch(notifier, watch);
    }
}

/* Restarts a watch at the current revision, which also makes its owner check the lock. This is
 * needed after a compaction, or when a restore has moved the store back before the start revision.
 */
static void restart_watch(struct backend *backend, struct watch *watch) {
    if (!watch->sent) return; /* Ignore replies about watches that were never sent. */
    send_cancel(backend->notifier, (int64_t)watch->node.hash);
    map_remove(&backend->notifier->watches, &watch->node);
    watch->start_revision = watch->seen_revision = 0;
    map_add(&backend->notifier->watches, &watch->node, (uint64_t)next_watch_id(backend));
    send_create(backend->notifier, watch);
}

void notify_watch(struct backend *backend, const struct lock_grant *grant) {
    struct queue_entry *entry = grant->priv;
    unsigned generation = atomic_load(&backend->notifier_generation);
    struct watch_request request = {.start_revision = entry->seen_revision + 1,
                                    .seen_revision = entry->seen_revision};
    struct lock_keys keys;

    if (!backend->notifier || (entry->notifier_generation == generation && entry->watch_id)) return;
    lock_keys_for_request(backend, grant->request, &keys);
    entry->notifier_generation = generation;
    entry->watch_id = request.id = next_watch_id(backend);
    if (backend->notifier->unsent == 0) backend->notifier->last_sent_id = request.id - 1;
    request.length = (uint16_t)strlen(keys.own);
    memcpy(request.owner, grant->request->owner, 16);
    memcpy(request.key, keys.own, request.length);
    if (add_watch(backend->notifier, &request)) start_holder_watches(backend);
}

static void read_watch_requests(struct backend *backend) {
    const ssize_t header_size = offsetof(struct watch_request, key);
    struct watch_request request;

    for (ssize_t n;
         (n = read(backend->watch_pipe_read, &request, sizeof request)) >= header_size;) {
        struct watch *watch = find_watch(backend->notifier, request.id);
        if (n != header_size + request.length) continue;
        if (watch)
            remove_watch(backend->notifier, watch);
        else if (request.length > 0 && (watch = add_watch(backend->notifier, &request)))
            start_watch(backend->notifier, watch);
    }
}

static void update_watch(struct backend *backend, struct watch *watch,
                         const Pb__WatchResponse *response, notify_wake_fn *wake, void *data) {
    const Pb__Header *header = response->header;
    bool store_rolled_back = header && header->revision + 1 < watch->start_revision;
    bool store_unchanged = header && header->revision <= watch->seen_revision;

    if (response->canceled || (response->created && store_rolled_back)) {
        restart_watch(backend, watch);
    } else if (response->n_events > 0) {
        /* The watch reports only deletions, so the key no longer exists. */
        wake(watch->owner, data);
        remove_watch(backend->notifier, watch);
    } else if (response->created && watch->start_revision == 0 && !store_unchanged) {
        /* The key may have been deleted before the watch started. */
        if (!wake(watch->owner, data)) remove_watch(backend->notifier, watch);
    }
}

/* Returns false if the stream has become unusable. */
static bool handle_response(struct backend *backend, const unsigned char *body, size_t size,
                            notify_wake_fn *wake, void *data, pawl_error *error) {
    struct notifier *notifier = backend->notifier;
    notifier->received_since_probe = true;

    Pb__WatchResponse *response = pb__watch_response__unpack(NULL, size, body);
    if (!response) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->http),
                  "%s: the server sent a malformed watch reply",
                  http2_error_prefix(notifier->http));
        return false;
    }

    if (response->header) etcd_record_revision(backend, response->header->revision);

    /* The server refuses new watches when, for example, the login has expired. */
    bool refused = response->canceled && (response->created || response->watch_id < 0);
    struct watch *watch = find_watch(notifier, response->watch_id);
    if (refused)
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->http), "%s: %.200s",
                  http2_error_prefix(notifier->http), response->cancel_reason);
    else if (watch)
        update_watch(backend, watch, response, wake, data);

    pb__watch_response__free_unpacked(response, NULL);
    return !refused;
}

static bool on_probe_timer(struct notifier *notifier, pawl_error *error) {
    uint64_t ticks;
    if (read(notifier->probe_timer, &ticks, sizeof ticks) < 0) return true;
    if (!notifier->received_since_probe && !notifier->probe.call.status) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->http),
                  "%s: the server did not reply in time", http2_error_prefix(notifier->http));
        return false;
    }

    notifier->received_since_probe = false;
    return send_probe(notifier);
}

static void on_refill_timer(struct backend *backend) {
    uint64_t ticks;
    if (read(backend->notifier->refill_timer, &ticks, sizeof ticks) < 0) return;
    backend->notifier->budget = HOLDER_WATCHES_PER_S;
    start_holder_watches(backend);
}

static bool add_to_epoll(struct notifier *notifier, int fd) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
    return epoll_ctl(notifier->epoll, EPOLL_CTL_ADD, fd, &event) == 0;
}

static bool open_stream(struct backend *backend, struct notifier *notifier, const char *token,
                        struct deadline deadline, pawl_error *error) {
    struct itimerspec interval = {.it_interval.tv_sec = PROBE_INTERVAL_S,
                                  .it_value.tv_sec = PROBE_INTERVAL_S};

    notifier->epoll = epoll_create1(EPOLL_CLOEXEC);
    notifier->probe_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    notifier->refill_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (notifier->epoll < 0 || notifier->probe_timer < 0 || notifier->refill_timer < 0 ||
        timerfd_settime(notifier->probe_timer, 0, &interval, NULL) ||
        !add_to_epoll(notifier, notifier->probe_timer) ||
        !add_to_epoll(notifier, notifier->refill_timer) ||
        !add_to_epoll(notifier, backend->watch_pipe_read) ||
        !add_to_epoll(notifier, http2_fd(notifier->http))) {
        error_errno(error, PAWL_EINTERNAL, http2_node(notifier->http),
                    "cannot set up polling for lock notifications");
        return false;
    }

    if (grpc_stream_open(notifier->http, &notifier->stream, "/etcdserverpb.Watch/Watch",
                         *token ? token : NULL))
        return http2_run_io(notifier->http, false, deadline, error) != OP_FAILED;

    error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->http), "%s: the connection is closed",
              http2_error_prefix(notifier->http));
    return false;
}

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct backend_conn conn = {0};
    struct notifier *notifier = calloc(1, sizeof *notifier);

    if (!notifier) return etcd_out_of_memory(error);
    notifier->epoll = notifier->probe_timer = notifier->refill_timer = -1;
    notifier->received_since_probe = true;
    notifier->budget = HOLDER_WATCHES_PER_S;
    enum op_result result = etcd_connect_any(backend, true, deadline, &conn, error);
    if (result != OP_OK) {
        free(notifier);
        return result;
    }

    notifier->http = conn.http;
    notifier->endpoint = conn.endpoint;
    http2_set_context(notifier->http, "watch keys", NULL);
    backend->notifier = notifier;
    if (open_stream(backend, notifier, conn.auth_token, deadline, error)) {
        atomic_fetch_add(&backend->notifier_generation, 1);
        return OP_OK;
    }

    notify_close(backend, false);
    return OP_FAILED;
}

int notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll : -1;
}

/* Handles all complete messages. Returns false if the stream has become unusable. */
static bool handle_responses(struct backend *backend, notify_wake_fn *wake, void *data,
                             pawl_error *error) {
    for (unsigned char *body;;) {
        size_t size;
        enum op_result result = grpc_stream_next(backend->notifier->http,
                                                 &backend->notifier->stream, &body, &size, error);
        if (result == OP_REJECTED) return true;
        if (result != OP_OK) return false;
        bool ok = handle_response(backend, body, size, wake, data, error);
        free(body);
        if (!ok) return false;
    }
}

enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error) {
    struct deadline now = {.at_ns = 0, .cancel_fd = -1};
    struct epoll_event ready[4];

    if (!backend->notifier) return OP_FAILED;
    bool ok = true;
    bool probe_due = false;
    for (int i = epoll_wait(backend->notifier->epoll, ready, 4, 0) - 1; i >= 0; i--) {
        if (ready[i].data.fd == backend->watch_pipe_read) read_watch_requests(backend);
        if (ready[i].data.fd == backend->notifier->probe_timer) probe_due = true;
        if (ready[i].data.fd == backend->notifier->refill_timer) on_refill_timer(backend);
    }

    /* Handling a response can queue new requests. Loop until they have been sent. */
    for (enum op_result io_result = OP_OK; ok && io_result == OP_OK;) {
        io_result = http2_run_io(backend->notifier->http, false, now, error);
        ok = handle_responses(backend, wake, data, error) && io_result != OP_FAILED;
        /* Check the probe only after reading, because its reply may have been in the socket. */
        if (ok && probe_due) {
            ok = on_probe_timer(backend->notifier, error);
            probe_due = false;
            io_result = OP_OK;
        }
        if (!http2_wants_write(backend->notifier->http)) break;
    }

    if (ok && !http2_is_unusable(backend->notifier->http)) return OP_OK;
    etcd_skip_endpoint(backend, backend->notifier->endpoint);
    notify_close(backend, false);
    return OP_FAILED;
}

void notify_close(struct backend *backend, bool forked) {
    struct notifier *notifier = backend->notifier;
    if (!notifier) return;

    backend->notifier = NULL;
    atomic_fetch_add(&backend->notifier_generation, 1);
    grpc_stream_close(notifier->http, &notifier->stream);
    grpc_stream_close(notifier->http, &notifier->probe);
    http2_close(notifier->http, forked);
    if (notifier->epoll >= 0) close(notifier->epoll);
    if (notifier->probe_timer >= 0) close(notifier->probe_timer);
    if (notifier->refill_timer >= 0) close(notifier->refill_timer);
    for (size_t i = 0; i < notifier->watches.n_slots; i++)
        for (struct map_node *node = notifier->watches.slots[i], *next; node; node = next) {
            next = node->next;
            free(node);
        }
    map_free(&notifier->watches);
    free(notifier);
}
