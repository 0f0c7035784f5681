/* The etcd baseline, which uses pawl's gRPC client.
 *
 * Without contention, it creates a key if it is absent and then deletes it. With contention, each
 * client adds a key to a queue and watches its predecessor. It never renews or verifies its
 * lease. */
#include "backends/etcd/etcd.pb-c.h"
#include "base/error.h"
#include "base/url.h"
#include "bench/c/driver.h"
#include "net/resolve.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/grpc_blocking.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define TTL_S 600
#define BATCH 100 /* keys per transaction; etcd allows 128 */

struct client {
    struct http2 *conn;
    struct grpc_stream watch;
    bool contended;
    bool watching;
    int64_t lease;
    int64_t watch_id;
    char key[256];
    char own_key[320];
    char range_end[264];
};

static ProtobufCBinaryData as_bytes(const char *text) {
    return (ProtobufCBinaryData){.data = (uint8_t *)(uintptr_t)text, .len = strlen(text)};
}

static struct deadline request_deadline(void) {
    return (struct deadline){.at_ns = clock_after_ms(clock_now_ns(), 30000), .cancel_fd = -1};
}

static int send_request(struct client *client, const char *path, const ProtobufCMessage *message,
                        struct grpc_reply *ret, pawl_error *error) {
    size_t size = protobuf_c_message_get_packed_size(message);
    unsigned char *packed = malloc(size + 1);
    if (!packed) abort();

    protobuf_c_message_pack(message, packed);
    enum op_result result =
        grpc_call(client->conn, path, NULL, packed, size, request_deadline(), ret, error);
    free(packed);
    if (result != OP_OK) return PAWL_EUNREACHABLE;
    if (ret->status == GRPC_OK) return PAWL_OK;
    return error_set(error, PAWL_EUNREACHABLE, NULL, "raw %s: %.200s", path, ret->message);
}

static int txn(struct client *client, const Pb__TxnRequest *request, Pb__TxnResponse **ret,
               pawl_error *error) {
    struct grpc_reply reply = {0};
    int code = send_request(client, "/etcdserverpb.KV/Txn", &request->base, &reply, error);
    *ret = code ? NULL : pb__txn_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    return code || *ret ? code
                        : error_set(error, PAWL_EUNREACHABLE, NULL, "raw Txn: malformed reply");
}

/* --- opening and closing --- */

static int grant_lease(struct client *client, pawl_error *error) {
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    struct grpc_reply reply = {0};

    random_bytes(&client->lease, sizeof client->lease);
    client->lease &= INT64_MAX;
    request.id = client->lease;
    request.ttl = TTL_S;

    int code = send_request(client, "/etcdserverpb.Lease/LeaseGrant", &request.base, &reply, error);
    free(reply.body);
    return code;
}

static void close_client(void *data, bool remove_files) {
    struct client *client = data;
    struct grpc_reply reply = {0};
    Pb__LeaseRevokeRequest request = PB__LEASE_REVOKE_REQUEST__INIT;

    (void)remove_files;
    request.id = client->lease;
    if (client->lease)
        send_request(client, "/etcdserverpb.Lease/LeaseRevoke", &request.base, &reply, NULL);

    free(reply.body);
    if (client->watching) grpc_stream_close(client->conn, &client->watch);
    http2_close(client->conn, CLOSE_NORMAL);
    free(client);
}

static const char *first_host(const struct url *url) {
    return url->n_hosts && *url->hosts[0].host ? url->hosts[0].host : "127.0.0.1";
}

static int first_port(const struct url *url) {
    return url->n_hosts && url->hosts[0].port ? url->hosts[0].port : 2379;
}

static struct http2 *connect_first_member(const struct url *url, pawl_error *error) {
    const char *host = first_host(url);
    int port = first_port(url);
    int fd;
    char node[160];

    snprintf(node, sizeof node, "%.120s:%d", host, port);
    /* resolve_connect can set an error for one address and then succeed with another. */
    pawl_error connect_error = PAWL_ERROR_INIT;
    if (resolve_connect(host, port, request_deadline(), &fd, &connect_error) == OP_OK)
        return http2_open(fd, NULL, node, false, node);

    error_copy(error, &connect_error);
    return NULL;
}

static int open_client(const char *url_text, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    struct url *url;
    int code = url_parse(url_text, &url, error);
    if (code) return code;

    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    client->contended = contended;
    client->conn = connect_first_member(url, error);
    url_free(url);
    if (!client->conn) {
        free(client);
        return PAWL_EUNREACHABLE;
    }

    snprintf(client->key, sizeof client->key, "/pawl-bench/raw/%.200s/", key);
    snprintf(client->range_end, sizeof client->range_end, "%s", client->key);
    client->range_end[strlen(client->range_end) - 1]++;
    code = grant_lease(client, error);
    snprintf(client->own_key, sizeof client->own_key, "%s%" PRIx64, client->key,
             (uint64_t)(contended ? client->lease : 0));
    if (code == PAWL_OK && contended)
        client->watching =
            grpc_stream_open(client->conn, &client->watch, "/etcdserverpb.Watch/Watch", NULL);

    if (code)
        close_client(client, false);
    else
        *ret = client;
    return code;
}

/* --- one lock --- */

static int acquire_uncontended(struct client *client, pawl_error *error) {
    Pb__Compare absent = PB__COMPARE__INIT;
    Pb__Compare *compares[] = {&absent};
    Pb__PutRequest put = PB__PUT_REQUEST__INIT;
    Pb__RequestOp op = PB__REQUEST_OP__INIT;
    Pb__RequestOp *ops[] = {&op};
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    Pb__TxnResponse *response;

    absent.target = PB__COMPARE__TARGET__CREATE;
    absent.target_union_case = PB__COMPARE__TARGET_UNION_CREATE_REVISION;
    absent.key = put.key = as_bytes(client->own_key);
    put.lease = client->lease;
    op.request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
    op.request_put = &put;
    request.n_compare = request.n_success = 1;
    request.compare = compares;
    request.success = ops;

    int code = txn(client, &request, &response, error);
    if (code == PAWL_OK && !response->succeeded)
        code = error_set(error, PAWL_EBUSY, NULL, "raw Txn: the key already exists");
    pb__txn_response__free_unpacked(response, NULL);
    return code;
}

/* Finds the key ahead of this client in the queue. With `enqueue`, it first adds the client's key.
 * *ret is NULL if the client is first. Otherwise the caller frees it. */
static int find_predecessor(struct client *client, bool enqueue, int64_t *revision, char **ret,
                            pawl_error *error) {
    Pb__PutRequest put = PB__PUT_REQUEST__INIT;
    Pb__RangeRequest last = PB__RANGE_REQUEST__INIT;
    Pb__RequestOp both[2] = {PB__REQUEST_OP__INIT, PB__REQUEST_OP__INIT};
    Pb__RequestOp *ops[] = {&both[0], &both[1]};
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    Pb__TxnResponse *response;

    put.key = as_bytes(client->own_key);
    put.lease = client->lease;
    last.key = as_bytes(client->key);
    last.range_end = as_bytes(client->range_end);
    last.limit = enqueue ? 2 : 1;
    last.sort_order = PB__RANGE_REQUEST__ORDER__DESCEND;
    last.sort_target = PB__RANGE_REQUEST__TARGET__CREATE;
    last.max_create_revision = enqueue ? 0 : *revision - 1;
    both[0].request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
    both[0].request_put = &put;
    both[1].request_case = PB__REQUEST_OP__REQUEST_REQUEST_RANGE;
    both[1].request_range = &last;
    request.success = enqueue ? ops : ops + 1;
    request.n_success = enqueue ? 2 : 1;
    *ret = NULL;

    int code = txn(client, &request, &response, error);
    if (code) return code;

    if (enqueue) *revision = response->header->revision;
    const Pb__ResponseOp *op =
        response->n_responses ? response->responses[response->n_responses - 1] : NULL;
    const Pb__RangeResponse *range =
        op && op->response_case == PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE ? op->response_range
                                                                            : NULL;
    size_t index = enqueue ? 1 : 0;
    if (range && range->n_kvs > index)
        *ret = strndup((char *)range->kvs[index]->key.data, range->kvs[index]->key.len);
    pb__txn_response__free_unpacked(response, NULL);
    return PAWL_OK;
}

static bool begin_watch(struct client *client, const char *key) {
    static Pb__WatchCreateRequest__Filter only_deletes[] = {
        PB__WATCH_CREATE_REQUEST__FILTER__NOPUT};
    Pb__WatchCreateRequest create = PB__WATCH_CREATE_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;
    unsigned char packed[1024];

    create.key = as_bytes(key);
    create.filters = only_deletes;
    create.n_filters = 1;
    create.watch_id = ++client->watch_id;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CREATE_REQUEST;
    request.create_request = &create;
    return grpc_stream_send(client->conn, &client->watch, packed,
                            pb__watch_request__pack(&request, packed));
}

static void end_watch(struct client *client) {
    Pb__WatchCancelRequest cancel = PB__WATCH_CANCEL_REQUEST__INIT;
    Pb__WatchRequest request = PB__WATCH_REQUEST__INIT;
    unsigned char packed[64];

    cancel.watch_id = client->watch_id;
    request.request_union_case = PB__WATCH_REQUEST__REQUEST_UNION_CANCEL_REQUEST;
    request.cancel_request = &cancel;
    grpc_stream_send(client->conn, &client->watch, packed,
                     pb__watch_request__pack(&request, packed));
}

/* Waits for the next message of the current watch. */
static int wait_for_watch(struct client *client, pawl_error *error) {
    const struct http2_call *call = &client->watch.call;
    for (;;) {
        unsigned char *message;
        size_t size;
        enum op_result result =
            grpc_stream_next(client->conn, &client->watch, &message, &size, error);
        if (result == OP_FAILED ||
            (result == OP_REJECTED &&
             !http2_wait(client->conn, call, call->in_used + 1, request_deadline(), error)))
            return PAWL_EUNREACHABLE;
        if (result != OP_OK) continue;
        Pb__WatchResponse *response = pb__watch_response__unpack(NULL, size, message);
        bool is_current = response && response->watch_id == client->watch_id && !response->canceled;
        free(message);
        pb__watch_response__free_unpacked(response, NULL);
        if (is_current) return PAWL_OK;
    }
}

static int acquire(void *data, pawl_error *error) {
    struct client *client = data;
    int64_t revision = 0;
    char *predecessor;
    char *current;
    if (!client->contended) return acquire_uncontended(client, error);

    int code = find_predecessor(client, true, &revision, &predecessor, error);
    while (code == PAWL_OK && predecessor) {
        if (!begin_watch(client, predecessor))
            code = error_set(error, PAWL_EUNREACHABLE, NULL, "raw Watch: the stream ended");
        if (code == PAWL_OK) code = wait_for_watch(client, error); /* the watch is established */
        current = NULL;
        if (code == PAWL_OK) code = find_predecessor(client, false, &revision, &current, error);
        if (code == PAWL_OK && current && strcmp(current, predecessor) == 0) {
            free(current);
            current = NULL;
            code = wait_for_watch(client, error); /* the predecessor was deleted */
            if (code == PAWL_OK) code = find_predecessor(client, false, &revision, &current, error);
        }
        end_watch(client);
        free(predecessor);
        predecessor = current;
    }
    return code;
}

static int release(void *data, pawl_error *error) {
    struct client *client = data;
    Pb__DeleteRangeRequest request = PB__DELETE_RANGE_REQUEST__INIT;
    struct grpc_reply reply = {0};
    request.key = as_bytes(client->own_key);
    int code = send_request(client, "/etcdserverpb.KV/DeleteRange", &request.base, &reply, error);
    free(reply.body);
    return code;
}

/* --- many locks --- */

static int acquire_many(void *data, long n, pawl_error *error) {
    struct client *client = data;
    static Pb__PutRequest puts[BATCH];
    static Pb__RequestOp ops[BATCH];
    static Pb__RequestOp *all[BATCH];
    static char keys[BATCH][320];
    int code = PAWL_OK;

    for (long done = 0; done < n && code == PAWL_OK;) {
        Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
        Pb__TxnResponse *response;
        long batch = n - done < BATCH ? n - done : BATCH;
        for (long i = 0; i < batch; i++) {
            snprintf(keys[i], sizeof keys[i], "%s%ld/%" PRIx64, client->key, done + i,
                     (uint64_t)client->lease);
            puts[i] = (Pb__PutRequest)PB__PUT_REQUEST__INIT;
            puts[i].key = as_bytes(keys[i]);
            puts[i].lease = client->lease;
            ops[i] = (Pb__RequestOp)PB__REQUEST_OP__INIT;
            ops[i].request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
            ops[i].request_put = &puts[i];
            all[i] = &ops[i];
        }
        request.success = all;
        request.n_success = (size_t)batch;
        code = txn(client, &request, &response, error);
        pb__txn_response__free_unpacked(response, NULL);
        done += batch;
    }
    return code;
}

/* Fetches a path over HTTP. Returns the response, which the caller frees, or NULL. */
static char *http_get(const struct url *url, const char *path) {
    const char *host = first_host(url);
    int port = first_port(url);
    int fd;
    char request[256];
    char *all = malloc(1 << 20);
    size_t used = 0;
    size_t length = (size_t)snprintf(request, sizeof request, "GET %s HTTP/1.0\r\n\r\n", path);
    if (!all || resolve_connect(host, port, request_deadline(), &fd, NULL) != OP_OK) {
        free(all);
        return NULL;
    }

    if (write(fd, request, length) == (ssize_t)length)
        for (ssize_t n; clock_wait_fd(fd, POLLIN, request_deadline().at_ns, -1) == 1 &&
                        (n = read(fd, all + used, (1 << 20) - 1 - used)) > 0;)
            used += (size_t)n;

    close(fd);
    all[used] = 0;
    return all;
}

static void server_info(const char *url_text, char *ret_version, size_t size,
                        uint64_t *ret_requests) {
    static const char counter[] = "\ngrpc_server_msg_received_total{";
    static const char key[] = "\"etcdserver\":\"";
    struct url *url;
    if (url_parse(url_text, &url, NULL)) return;

    char *version = http_get(url, "/version");
    char *metrics = http_get(url, "/metrics");
    url_free(url);

    const char *found = version ? strstr(version, key) : NULL;
    if (found)
        snprintf(ret_version, size, "etcd %.*s", (int)strcspn(found + sizeof key - 1, "\""),
                 found + sizeof key - 1);

    for (const char *line = metrics ? strstr(metrics, counter) : NULL; line;
         line = strstr(line + 1, counter)) {
        const char *value = strstr(line, "} ");
        if (value) *ret_requests += (uint64_t)strtod(value + 2, NULL);
    }
    free(version);
    free(metrics);
}

const struct driver driver_etcd = {
    .open = open_client,
    .acquire = acquire,
    .release = release,
    .close = close_client,
    .acquire_many = acquire_many,
    .server_info = server_info,
};
