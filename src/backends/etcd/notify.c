/* Notifications. Each client has one watch stream, on a dedicated connection.
 *
 * A waiter watches the key that precedes its own, and a holder watches its own key. A watch starts
 * at the current revision, and its owner is then woken once to check the key. Replaying the history
 * would not be enough, because a restore removes keys without an event.
 *
 * Holders' watches are rate limited, because each costs the server as much as an acquisition.
 *
 * If the stream ends, holders and waiters check their locks and request new watches. */
#include "backends/etcd/notify.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/txn.h"
#include "base/map.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

/* Probes also keep the connection from looking idle to a proxy. */
#define PROBE_INTERVAL_S 4

/* Each timeout doubles the next one, because reconnecting adds load to an overloaded member. */
#define MAX_PROBE_TIMEOUT_NS (30 * NS_PER_S)

#define MAX_PENDING_CANCELS 16

/* Creating this many watches costs the server about 20 ms. */
#define HOLDER_WATCHES_PER_S 256

struct watch_request {
    LIST_LINK(watch_request) link;
    int64_t id;
    struct watch *watch; /* the watch to start, or NULL to cancel the ID */
};

struct watch {
    struct map_node node;  /* Must be first. Its hash is the watch ID. */
    int64_t seen_revision; /* No check is needed up to this revision. It is 0 for a holder. */
    unsigned char owner[16];
    uint16_t length;
    bool sent;
    unsigned char key[];
};

struct etcd_notifier {
    struct backend_conn *conn;
    struct grpc_stream stream;
    struct map watches;
    int epoll;
    short socket_events;
    int wake_fd; /* readable if there are requests to send */

    /* Probes detect a server that has stopped replying. */
    struct grpc_stream probe;
    int probe_timer;
    int64_t probe_sent_ns;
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

static struct watch *new_watch(const unsigned char owner[16], const void *key, size_t length,
                               int64_t seen_revision) {
    struct watch *watch = calloc(1, sizeof *watch + length);
    if (!watch) return NULL;

    watch->seen_revision = seen_revision;
    watch->length = (uint16_t)length;
    memcpy(watch->owner, owner, sizeof watch->owner);
    memcpy(watch->key, key, length);
    return watch;
}

static bool enqueue_request(struct etcd_watch_inbox *inbox, int64_t id, struct watch *watch) {
    struct watch_request *request = malloc(sizeof *request);
    if (!request) return false;
    *request = (struct watch_request){.id = id, .watch = watch};

    pthread_mutex_lock(&inbox->mutex);
    bool is_open = inbox->wake_fd >= 0;
    if (is_open) list_append(&inbox->requests, request, link);
    /* A cancellation can wait for the next request or probe. */
    if (is_open && watch) eventfd_write(inbox->wake_fd, 1);
    pthread_mutex_unlock(&inbox->mutex);

    if (!is_open) free(request);
    return is_open;
}

static struct watch_request *dequeue_request(struct etcd_watch_inbox *inbox) {
    pthread_mutex_lock(&inbox->mutex);
    struct watch_request *request = list_first(&inbox->requests);
    if (request) list_remove(&inbox->requests, request, link);
    pthread_mutex_unlock(&inbox->mutex);
    return request;
}

static void set_inbox_fd(struct etcd_watch_inbox *inbox, int wake_fd) {
    pthread_mutex_lock(&inbox->mutex);
    inbox->wake_fd = wake_fd;
    pthread_mutex_unlock(&inbox->mutex);
}

static void close_inbox(struct etcd_watch_inbox *inbox) {
    set_inbox_fd(inbox, -1);
    for (struct watch_request *request; (request = dequeue_request(inbox)); free(request))
        free(request->watch);
}

int64_t etcd_notify_add_watch(struct backend *backend, const unsigned char owner[16],
                              const unsigned char *key, size_t length, int64_t seen_revision) {
    int64_t id = next_watch_id(backend);
    struct watch *watch = new_watch(owner, key, length, seen_revision);
    if (watch && enqueue_request(&backend->inbox, id, watch)) return id;

    free(watch);
    return 0;
}

bool etcd_notify_is_watching(struct backend *backend, int64_t watch_id) {
    return watch_id > atomic_load(&backend->last_closed_watch_id);
}

void etcd_notify_cancel_watch(struct backend *backend, int64_t watch_id) {
    enqueue_request(&backend->inbox, watch_id, NULL);
}

static bool send_request(struct etcd_notifier *notifier, const Pb__WatchRequest *request) {
    unsigned char packed[KEY_SIZE + 64];
    if (pb__watch_request__get_packed_size(request) > sizeof packed) return false;
    return grpc_stream_send(notifier->conn->http, &notifier->stream, packed,
                            pb__watch_request__pack(request, packed));
}

static void send_cancel(struct etcd_notifier *notifier, int64_t id) {
    Pb__WatchCancelRequest cancel = PB__WATCH_CANCEL_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;
    cancel.watch_id = id;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CANCEL_REQUEST;
    request.cancel_request = &cancel;
    send_request(notifier, &request);
}

static void flush_cancels(struct etcd_notifier *notifier) {
    while (notifier->n_pending_cancels > 0)
        send_cancel(notifier, notifier->pending_cancels[--notifier->n_pending_cancels]);
}

static bool send_create(struct etcd_notifier *notifier, const struct watch *watch) {
    static Pb__WatchCreateRequest__Filter only_deletes[] = {
        PB__WATCH_CREATE_REQUEST__FILTER__NOPUT};
    Pb__WatchCreateRequest create = PB__WATCH_CREATE_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;

    flush_cancels(notifier);
    create.key = binary_bytes(watch->key, watch->length);
    create.filters = only_deletes;
    create.n_filters = 1;
    create.watch_id = (int64_t)watch->node.hash;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CREATE_REQUEST;
    request.create_request = &create;
    return send_request(notifier, &request);
}

/* The probe is a Status request, which needs no login. A watch progress request would not work,
 * because newer servers ignore it if there are no watches or one starts at a future revision. */
static bool send_probe(struct etcd_notifier *notifier) {
    flush_cancels(notifier);
    grpc_stream_close(notifier->conn->http, &notifier->probe);
    return grpc_stream_open(notifier->conn->http, &notifier->probe,
                            "/etcdserverpb.Maintenance/Status", NULL) &&
           grpc_stream_send(notifier->conn->http, &notifier->probe, "", 0);
}

static struct watch *find_watch(const struct etcd_notifier *notifier, int64_t id) {
    return (struct watch *)(void *)map_find(&notifier->watches, (uint64_t)id);
}

static void remove_watch(struct etcd_notifier *notifier, struct watch *watch) {
    if (notifier->n_pending_cancels == MAX_PENDING_CANCELS) flush_cancels(notifier);
    if (watch->sent)
        notifier->pending_cancels[notifier->n_pending_cancels++] = (int64_t)watch->node.hash;
    else
        notifier->unsent--;
    map_remove(&notifier->watches, &watch->node);
    free(watch);
}

/* Takes ownership of the watch. Returns false if memory is exhausted. */
static bool add_watch(struct etcd_notifier *notifier, struct watch *watch, int64_t id) {
    if (!map_reserve(&notifier->watches)) {
        free(watch);
        return false;
    }

    notifier->unsent++;
    map_add(&notifier->watches, &watch->node, (uint64_t)id);
    return true;
}

static void start_watch(struct etcd_notifier *notifier, struct watch *watch) {
    notifier->unsent--;
    watch->sent = true;
    if (!send_create(notifier, watch)) remove_watch(notifier, watch);
}

/* Starts as many unsent watches as the budget allows, oldest first. */
static void start_holder_watches(struct backend *backend) {
    struct etcd_notifier *notifier = backend->notifier;
    int64_t last_id = atomic_load(&backend->last_watch_id);
    struct itimerspec once = {.it_value.tv_sec = 1};

    while (notifier->unsent > 0 && notifier->budget > 0 && notifier->last_sent_id < last_id) {
        struct watch *watch = find_watch(notifier, ++notifier->last_sent_id);
        if (!watch || watch->sent) continue;
        if (notifier->budget-- == HOLDER_WATCHES_PER_S)
            timerfd_settime(notifier->refill_timer, 0, &once, NULL);
        start_watch(notifier, watch);
    }
}

static void notify_watch(struct backend *backend, const struct lock_grant *grant) {
    struct etcd_notifier *notifier = backend->notifier;
    struct queue_entry *entry = grant->priv;
    if (!notifier || etcd_notify_is_watching(backend, entry->watch_id)) return;

    struct lock_keys keys;
    lock_keys_for_request(backend, grant->request, &keys);
    struct watch *watch = new_watch(grant->request->owner, keys.own, strlen(keys.own), 0);
    if (!watch) return;

    int64_t id = next_watch_id(backend);
    if (notifier->unsent == 0) {
        notifier->last_sent_id = id - 1;
        eventfd_write(notifier->wake_fd, 1);
    }
    if (add_watch(notifier, watch, id)) entry->watch_id = id;
}

static void read_inbox(struct backend *backend) {
    struct etcd_notifier *notifier = backend->notifier;
    for (struct watch_request *request; (request = dequeue_request(&backend->inbox));
         free(request)) {
        struct watch *cancelled = find_watch(notifier, request->id);
        if (cancelled)
            remove_watch(notifier, cancelled);
        else if (request->watch && add_watch(notifier, request->watch, request->id))
            start_watch(notifier, request->watch);
    }
}

static bool may_be_deleted(const struct watch *watch, const Pb__WatchResponse *response) {
    bool store_unchanged = response->header && response->header->revision <= watch->seen_revision;
    return response->n_events > 0 || (response->created && !store_unchanged);
}

/* Returns false if the stream has become unusable. */
static bool handle_response(struct backend *backend, const unsigned char *body, size_t size,
                            notify_wake_fn *wake, void *data, pawl_error *error) {
    struct etcd_notifier *notifier = backend->notifier;
    notifier->received_since_probe = true;

    Pb__WatchResponse *response = pb__watch_response__unpack(NULL, size, body);
    if (!response) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http),
                  "%s: the server sent a malformed watch reply",
                  http2_error_prefix(notifier->conn->http));
        return false;
    }

    /* The server cancels a watch if the login has expired, or if a compaction overtakes it. */
    struct watch *watch = find_watch(notifier, response->watch_id);
    bool refused = response->canceled && (watch || response->created || response->watch_id < 0);
    if (refused) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http), "%s: %.200s",
                  http2_error_prefix(notifier->conn->http), response->cancel_reason);
    } else if (watch && may_be_deleted(watch, response)) {
        /* The watch stays while it has an owner. Keys are reused, so a member that lags can report
         * the deletion of an earlier key with this name. */
        if (!wake(watch->owner, data)) remove_watch(notifier, watch);
    }

    pb__watch_response__free_unpacked(response, NULL);
    return !refused;
}

static bool on_probe_timer(struct etcd_notifier *notifier, pawl_error *error) {
    uint64_t ticks;
    if (read(notifier->probe_timer, &ticks, sizeof ticks) < 0) return true;

    struct backend *backend = notifier->conn->backend;
    int64_t now = clock_now_ns();
    if (notifier->probe.call.status) {
        backend->probe_timeout_ns /= 2;
    } else if (!notifier->received_since_probe) {
        int64_t waited_ns = now - notifier->probe_sent_ns;
        if (waited_ns < max_i64(backend->probe_timeout_ns, etcd_failover_timeout_ns(backend, now)))
            return true;

        backend->probe_timeout_ns = min_i64(2 * waited_ns, MAX_PROBE_TIMEOUT_NS);
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http),
                  "%s: the server did not reply in time", http2_error_prefix(notifier->conn->http));
        return false;
    }

    notifier->received_since_probe = false;
    notifier->probe_sent_ns = now;
    return send_probe(notifier);
}

static void on_refill_timer(struct backend *backend) {
    uint64_t ticks;
    if (read(backend->notifier->refill_timer, &ticks, sizeof ticks) < 0) return;
    backend->notifier->budget = HOLDER_WATCHES_PER_S;
}

static bool add_to_epoll(struct etcd_notifier *notifier, int fd) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
    return epoll_ctl(notifier->epoll, EPOLL_CTL_ADD, fd, &event) == 0;
}

/* Sends what the socket accepts, and polls for writability if more remains. */
static bool flush(struct etcd_notifier *notifier, pawl_error *error) {
    struct http2 *http = notifier->conn->http;
    if (http2_flush(http, error) != OP_OK) return false;

    short events = http2_poll_events(http);
    struct epoll_event event = {.events = (uint32_t)events, .data.fd = http2_fd(http)};
    if (events != notifier->socket_events)
        epoll_ctl(notifier->epoll, EPOLL_CTL_MOD, event.data.fd, &event);
    notifier->socket_events = events;
    return true;
}

static bool open_stream(struct etcd_notifier *notifier, pawl_error *error) {
    const char *token = notifier->conn->login.token;
    struct itimerspec interval = {.it_interval.tv_sec = PROBE_INTERVAL_S,
                                  .it_value.tv_sec = PROBE_INTERVAL_S};

    notifier->epoll = epoll_create1(EPOLL_CLOEXEC);
    notifier->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    notifier->probe_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    notifier->refill_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (notifier->epoll < 0 || notifier->wake_fd < 0 || notifier->probe_timer < 0 ||
        notifier->refill_timer < 0 || timerfd_settime(notifier->probe_timer, 0, &interval, NULL) ||
        !add_to_epoll(notifier, notifier->probe_timer) ||
        !add_to_epoll(notifier, notifier->refill_timer) ||
        !add_to_epoll(notifier, notifier->wake_fd) ||
        !add_to_epoll(notifier, http2_fd(notifier->conn->http))) {
        error_errno(error, PAWL_EINTERNAL, http2_node(notifier->conn->http),
                    "cannot set up polling for lock notifications");
        return false;
    }

    if (grpc_stream_open(notifier->conn->http, &notifier->stream, "/etcdserverpb.Watch/Watch",
                         *token ? token : NULL))
        return flush(notifier, error);

    error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http),
              "%s: the connection is closed", http2_error_prefix(notifier->conn->http));
    return false;
}

static void notify_close(struct backend *backend, bool forked) {
    struct etcd_notifier *notifier = backend->notifier;
    if (!notifier) return;

    backend->notifier = NULL;

    /* In a forked child, a thread that no longer exists may hold the inbox's mutex. */
    if (!forked) close_inbox(&backend->inbox);
    atomic_store(&backend->last_closed_watch_id, atomic_load(&backend->last_watch_id));

    http2_shut_down(notifier->conn->http);
    grpc_stream_close(notifier->conn->http, &notifier->stream);
    grpc_stream_close(notifier->conn->http, &notifier->probe);
    etcd_disconnect(notifier->conn, forked ? CLOSE_FORKED : CLOSE_NORMAL);

    if (notifier->wake_fd >= 0) close(notifier->wake_fd);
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

static enum op_result notify_open(struct backend *backend, struct deadline deadline,
                                  pawl_error *error) {
    struct etcd_notifier *notifier = calloc(1, sizeof *notifier);

    if (!notifier) return etcd_out_of_memory(error);
    notifier->received_since_probe = true;
    notifier->budget = HOLDER_WATCHES_PER_S;
    enum op_result result = etcd_connect_any(backend, true, deadline, &notifier->conn, error);
    if (result != OP_OK) {
        free(notifier);
        return result;
    }

    http2_set_context(notifier->conn->http, "watch keys", NULL);
    backend->notifier = notifier;
    if (open_stream(notifier, error)) {
        set_inbox_fd(&backend->inbox, notifier->wake_fd);
        return OP_OK;
    }

    notify_close(backend, false);
    return OP_FAILED;
}

static int notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll : -1;
}

/* Handles all complete messages. Returns false if the stream has become unusable. */
static bool handle_responses(struct backend *backend, notify_wake_fn *wake, void *data,
                             pawl_error *error) {
    for (unsigned char *body;;) {
        size_t size;
        enum op_result result = grpc_stream_next(backend->notifier->conn->http,
                                                 &backend->notifier->stream, &body, &size, error);
        if (result == OP_REJECTED) return true;
        if (result != OP_OK) return false;
        bool ok = handle_response(backend, body, size, wake, data, error);
        free(body);
        if (!ok) return false;
    }
}

static enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                  pawl_error *error) {
    struct etcd_notifier *notifier = backend->notifier;
    if (!notifier) return OP_FAILED;

    struct epoll_event ready[4];
    bool probe_due = false;
    for (int i = epoll_wait(notifier->epoll, ready, 4, 0) - 1; i >= 0; i--) {
        if (ready[i].data.fd == notifier->wake_fd) eventfd_read(notifier->wake_fd, &(eventfd_t){0});
        if (ready[i].data.fd == notifier->probe_timer) probe_due = true;
        if (ready[i].data.fd == notifier->refill_timer) on_refill_timer(backend);
    }

    read_inbox(backend);
    start_holder_watches(backend);

    /* flush reports a failed connection. */
    struct backend_conn *conn = notifier->conn;
    http2_run_io(conn->http, false, (struct deadline){.cancel_fd = -1}, NULL);
    bool ok = handle_responses(backend, wake, data, error);

    /* Check the probe only after reading, because its reply may have been in the socket. */
    if (ok && probe_due) ok = on_probe_timer(notifier, error);
    if (ok && flush(notifier, error) && !http2_is_unusable(conn->http)) return OP_OK;

    etcd_skip_endpoint(backend, conn->endpoint, conn->address.id);
    notify_close(backend, false);
    return OP_FAILED;
}

const struct notify_ops etcd_notify_ops = {
    .open = notify_open,
    .fd = notify_fd,
    .read = notify_read,
    .watch = notify_watch,
    .close = notify_close,
};
