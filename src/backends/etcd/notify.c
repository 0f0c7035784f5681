#include "backends/etcd/notify.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/etcd.pb-c.h"
#include "base/map.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

/* Probes also keep the connection from looking idle to a proxy. */
#define PROBE_INTERVAL_NS (4 * NS_PER_S)

/* Each timeout doubles the next one, because reconnecting adds load to an overloaded member. */
#define MAX_PROBE_TIMEOUT_NS (30 * NS_PER_S)

#define MAX_PENDING_CANCELS 16

/* Creating this many watches costs the server about 20 ms. */
#define HOLDER_WATCHES_PER_S 256

/* In the inbox, an entry without a key cancels the watch with its ID. */
struct watch {
    struct map_node node;  /* Must be first. */
    LIST_LINK(watch) link; /* in the inbox, and then in `unsent` */
    int64_t id;
    int64_t seen_revision; /* No check is needed up to this revision. */
    unsigned char owner[16];
    uint16_t length;
    bool sent;
    unsigned char key[];
};

struct etcd_notifier {
    struct backend_conn *conn;
    struct waker *waker;
    struct grpc_stream stream;
    struct map watches; /* by ID */

    /* Probes detect a server that has stopped replying. */
    struct grpc_stream probe;
    int64_t probe_at_ns;
    int64_t probe_sent_ns;
    bool received_since_probe;

    /* Holders' watches are sent in order, within a budget that lasts until refill_at_ns. */
    LIST_OF(watch) unsent;
    int budget;
    int64_t refill_at_ns;

    /* Cancellations are delayed so that they share a packet with the next request. */
    int64_t pending_cancels[MAX_PENDING_CANCELS];
    int n_pending_cancels;
};

/* --- the inbox --- */

/* Takes ownership of the entry. Returns its ID, or 0 if there is no subscription. */
static int64_t post(struct etcd_watch_inbox *inbox, struct watch *watch) {
    int64_t id = 0;

    pthread_mutex_lock(&inbox->mutex);
    if (inbox->is_open) {
        if (watch->length > 0) {
            watch->id = ++inbox->last_id;
            inbox->has_new_watch = true;
        }
        id = watch->id;
        list_append(&inbox->watches, watch, link);
    }
    pthread_mutex_unlock(&inbox->mutex);

    if (id == 0) free(watch);
    return id;
}

/* Empties the inbox, and opens or closes it. Returns the first of the linked entries, or NULL. */
static struct watch *take_inbox(struct etcd_watch_inbox *inbox, bool is_open) {
    pthread_mutex_lock(&inbox->mutex);
    struct watch *first = list_first(&inbox->watches);
    list_reset(&inbox->watches);
    inbox->has_new_watch = false;
    inbox->is_open = is_open;
    if (!is_open) inbox->last_closed_id = inbox->last_id;
    pthread_mutex_unlock(&inbox->mutex);
    return first;
}

int64_t etcd_notify_add_watch(struct backend *backend, const unsigned char owner[16],
                              const void *key, size_t length, int64_t seen_revision) {
    assert(length > 0 && length <= KEY_SIZE);
    struct watch *watch = calloc(1, sizeof *watch + length);
    if (!watch) return 0;

    watch->seen_revision = seen_revision;
    watch->length = (uint16_t)length;
    memcpy(watch->owner, owner, sizeof watch->owner);
    memcpy(watch->key, key, length);
    return post(&backend->inbox, watch);
}

bool etcd_notify_is_watching(struct backend *backend, int64_t watch_id) {
    return watch_id > backend->inbox.last_closed_id;
}

void etcd_notify_cancel_watch(struct backend *backend, struct queue_entry *entry) {
    struct watch *cancellation = entry->watch_id ? calloc(1, sizeof *cancellation) : NULL;
    if (cancellation) cancellation->id = entry->watch_id;
    entry->watch_id = 0;
    if (cancellation) post(&backend->inbox, cancellation);
}

/* --- requests --- */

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

static bool send_create(struct etcd_notifier *notifier, struct watch *watch) {
    static Pb__WatchCreateRequest__Filter only_deletes[] = {
        PB__WATCH_CREATE_REQUEST__FILTER__NOPUT};
    Pb__WatchCreateRequest create = PB__WATCH_CREATE_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;

    flush_cancels(notifier);
    create.key = (ProtobufCBinaryData){.len = watch->length, .data = watch->key};
    create.filters = only_deletes;
    create.n_filters = 1;
    create.watch_id = watch->id;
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

/* --- watches --- */

static struct watch *find_watch(const struct etcd_notifier *notifier, int64_t id) {
    return (struct watch *)(void *)map_find(&notifier->watches, (uint64_t)id);
}

static void remove_watch(struct etcd_notifier *notifier, struct watch *watch) {
    if (notifier->n_pending_cancels == MAX_PENDING_CANCELS) flush_cancels(notifier);
    if (watch->sent)
        notifier->pending_cancels[notifier->n_pending_cancels++] = watch->id;
    else
        list_remove(&notifier->unsent, watch, link);
    map_remove(&notifier->watches, &watch->node);
    free(watch);
}

static void start_watch(struct etcd_notifier *notifier, struct watch *watch) {
    assert(!watch->sent);
    list_remove(&notifier->unsent, watch, link);
    watch->sent = true;
    if (!send_create(notifier, watch)) remove_watch(notifier, watch);
}

/* Takes ownership of the watch. If memory is exhausted, its owner relies on its own checks. */
static void add_watch(struct etcd_notifier *notifier, struct watch *watch) {
    if (!map_reserve(&notifier->watches)) {
        free(watch);
        return;
    }

    map_add(&notifier->watches, &watch->node, (uint64_t)watch->id);
    list_append(&notifier->unsent, watch, link);
    if (watch->seen_revision != WATCH_OF_HOLDER) start_watch(notifier, watch);
}

static void read_inbox(struct etcd_notifier *notifier) {
    struct watch *next = take_inbox(&notifier->conn->backend->inbox, true);
    for (struct watch *entry; (entry = next);) {
        next = list_next(entry, link);
        if (entry->length > 0) {
            add_watch(notifier, entry);
            continue;
        }

        struct watch *cancelled = find_watch(notifier, entry->id);
        if (cancelled) remove_watch(notifier, cancelled);
        free(entry);
    }
}

/* Starts as many unsent watches as the budget allows, oldest first. */
static void start_holder_watches(struct etcd_notifier *notifier, int64_t now_ns) {
    if (!list_is_empty(&notifier->unsent) && now_ns >= notifier->refill_at_ns) {
        notifier->budget = HOLDER_WATCHES_PER_S;
        notifier->refill_at_ns = now_ns + NS_PER_S;
    }

    for (; notifier->budget > 0 && !list_is_empty(&notifier->unsent); notifier->budget--)
        start_watch(notifier, list_first(&notifier->unsent));
}

/* --- replies --- */

static bool may_be_deleted(const struct watch *watch, const Pb__WatchResponse *response) {
    bool store_unchanged = response->header && response->header->revision <= watch->seen_revision;
    return response->n_events > 0 || (response->created && !store_unchanged);
}

/* Returns false if the stream has become unusable. */
static bool handle_response(struct etcd_notifier *notifier, const unsigned char *body, size_t size,
                            pawl_error *error) {
    notifier->received_since_probe = true;

    Pb__WatchResponse *response = pb__watch_response__unpack(NULL, size, body);
    if (!response) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http),
                  "%s: the server sent a malformed watch reply",
                  http2_error_prefix(notifier->conn->http));
        return false;
    }

    /* The server cancels a watch if the login has expired, or if a compaction overtakes it. The
     * stream then counts as unusable, so that a new subscription requests all watches again. */
    struct watch *watch = find_watch(notifier, response->watch_id);
    bool refused = response->canceled && (watch || response->created || response->watch_id < 0);
    if (refused) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(notifier->conn->http), "%s: %.200s",
                  http2_error_prefix(notifier->conn->http), response->cancel_reason);
    } else if (watch && may_be_deleted(watch, response)) {
        /* An event does not prove that the watched key is gone. Key names are reused, so a member
         * that lags can report the deletion of an earlier key with this name. The watch therefore
         * stays while it has an owner. */
        if (!notifier->waker->wake(notifier->waker, watch->owner, WAKE_NOW))
            remove_watch(notifier, watch);
    }

    pb__watch_response__free_unpacked(response, NULL);
    return !refused;
}

/* Handles all complete messages. Returns false if the stream has become unusable. */
static bool handle_responses(struct etcd_notifier *notifier, pawl_error *error) {
    for (unsigned char *body;;) {
        size_t size;
        enum op_result result =
            grpc_stream_next(notifier->conn->http, &notifier->stream, &body, &size, error);
        if (result == OP_REJECTED) return true;
        if (result != OP_OK) return false;
        bool ok = handle_response(notifier, body, size, error);
        free(body);
        if (!ok) return false;
    }
}

/* Checks the previous probe and sends the next one. Returns false if the server is unresponsive. */
static bool run_probe(struct etcd_notifier *notifier, int64_t now, pawl_error *error) {
    struct backend *backend = notifier->conn->backend;
    notifier->probe_at_ns = now + PROBE_INTERVAL_NS;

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

/* --- the connection --- */

static void report_closed(const struct backend_conn *conn, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, http2_node(conn->http), "%s: the connection is closed",
              http2_error_prefix(conn->http));
}

enum op_result etcd_notify_start(struct backend_conn *conn, struct waker *waker,
                                 pawl_error *error) {
    struct etcd_notifier *notifier = calloc(1, sizeof *notifier);
    if (!notifier) return etcd_out_of_memory(error);

    notifier->conn = conn;
    notifier->waker = waker;
    notifier->probe_at_ns = clock_now_ns() + PROBE_INTERVAL_NS;
    notifier->received_since_probe = true;
    conn->notifier = notifier;

    const char *token = *conn->login.token ? conn->login.token : NULL;
    http2_set_context(conn->http, "watch keys", NULL);
    if (!grpc_stream_open(conn->http, &notifier->stream, "/etcdserverpb.Watch/Watch", token)) {
        report_closed(conn, error);
        return OP_FAILED;
    }
    if (http2_flush(conn->http, error) != OP_OK) return OP_FAILED;

    take_inbox(&conn->backend->inbox, true);
    return OP_OK;
}

void etcd_notify_wait_set(const struct backend_conn *conn, struct wait_set *set) {
    const struct etcd_notifier *notifier = conn->notifier;
    struct etcd_watch_inbox *inbox = &conn->backend->inbox;

    pthread_mutex_lock(&inbox->mutex);
    bool has_new_watch = inbox->has_new_watch;
    set->backlog = !list_is_empty(&inbox->watches) || notifier->n_pending_cancels > 0;
    pthread_mutex_unlock(&inbox->mutex);

    set->wake_at_ns = has_new_watch ? 0 : notifier->probe_at_ns;
    if (!list_is_empty(&notifier->unsent))
        set->wake_at_ns = min_i64(set->wake_at_ns, notifier->refill_at_ns);
}

enum conn_status etcd_notify_process(struct backend_conn *conn, pawl_error *error) {
    struct etcd_notifier *notifier = conn->notifier;
    int64_t now = clock_now_ns();
    read_inbox(notifier);
    start_holder_watches(notifier, now);

    /* The result of http2_run_io is ignored, because http2_flush reports a failed connection. */
    pawl_error cause = PAWL_ERROR_INIT;
    http2_run_io(conn->http, NULL);
    bool ok = handle_responses(notifier, &cause);

    /* Check the probe only after reading, because its reply may have been in the socket. */
    if (ok && now >= notifier->probe_at_ns) ok = run_probe(notifier, now, &cause);
    if (ok && http2_flush(conn->http, &cause) == OP_OK && !http2_is_unusable(conn->http))
        return CONN_OK;

    if (!cause.code) report_closed(conn, &cause);
    error_copy(error, &cause);
    etcd_skip_endpoint(conn->backend, conn->endpoint, conn->address.id);
    return CONN_BROKEN;
}

void etcd_notify_stop(struct backend_conn *conn, bool forked) {
    struct etcd_notifier *notifier = conn->notifier;

    /* In a forked child, a thread that no longer exists may hold the inbox's mutex. The child
     * therefore leaves the inbox alone. */
    struct watch *next = forked ? NULL : take_inbox(&conn->backend->inbox, false);
    for (struct watch *entry; (entry = next); free(entry))
        next = list_next(entry, link);

    http2_shut_down(conn->http);
    grpc_stream_close(conn->http, &notifier->stream);
    grpc_stream_close(conn->http, &notifier->probe);

    struct map_node *node = map_iterate(&notifier->watches, NULL);
    for (struct map_node *watch; (watch = node); free(watch))
        node = map_iterate(&notifier->watches, watch);
    map_free(&notifier->watches);
    free(notifier);
    conn->notifier = NULL;
}
