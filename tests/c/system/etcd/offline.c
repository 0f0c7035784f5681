/* Tests that link the backend's sources directly and need no etcd server. */
#include "backends/etcd/cluster.h"
#include "backends/etcd/conn.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/lock.h"
#include "backends/etcd/notify.h"
#include "backends/etcd/txn.h"
#include "base/token.h"
#include "base/url.h"
#include "os/clock.h"
#include <fcntl.h>
#include <netinet/in.h>
#include <nghttp2/nghttp2.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

static struct backend *open_backend(const char *text) {
    struct url *url;
    struct backend *backend = NULL;
    assert_int_equal(url_parse(text, &url, NULL), PAWL_OK);
    assert_int_equal(etcd_open(url, NULL, &backend, NULL), OP_OK);
    url_free(url);
    return backend;
}

static struct backend_conn *open_conn(struct backend *backend, int *ret_server) {
    int sockets[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, sockets), 0);
    *ret_server = sockets[1];

    struct backend_conn *conn = calloc(1, sizeof *conn);
    conn->backend = backend;
    conn->http = http2_open(sockets[0], NULL, "server:2379", false, "server:2379");
    return conn;
}

static void test_failover_timeout_follows_recent_latency(void **state) {
    (void)state;
    struct backend *backend = open_backend("etcd://localhost");

    etcd_record_latency(backend, 0, NS_PER_MS);
    assert_int_equal(etcd_failover_timeout_ns(backend, NS_PER_MS), NS_PER_S);

    /* Fast reads must not hide slow writes. */
    etcd_record_latency(backend, 0, 3 * NS_PER_S);
    etcd_record_latency(backend, 3 * NS_PER_S, 3 * NS_PER_S + NS_PER_MS);
    assert_int_equal(etcd_failover_timeout_ns(backend, 4 * NS_PER_S), 6 * NS_PER_S);
    assert_int_equal(etcd_failover_timeout_ns(backend, 60 * NS_PER_S), NS_PER_S);

    etcd_close(backend, false);
}

static void test_disconnect_reports_only_sent_calls_as_indeterminate(void **state) {
    (void)state;
    struct backend *backend = open_backend("etcd://localhost");
    int64_t lease_id = 77;
    struct backend_lease lease = {.ttl_ms = 6000, .priv = &lease_id};
    struct lock_request request = {.name = "n", .name_len = 1, .lease = &lease};

    int server;
    struct backend_conn *conn = open_conn(backend, &server);

    enum { SENT, WAITS_FOR_TOKEN_BASE, UNSENT, N_CALLS };
    struct call_list completed = {0};
    struct etcd_task tasks[N_CALLS] = {0};
    struct call calls[N_CALLS];
    for (int i = 0; i < N_CALLS; i++)
        calls[i] = (struct call){.request = &request,
                                 .error = PAWL_ERROR_INIT,
                                 .completed = &completed,
                                 .state = &tasks[i]};

    etcd_lock_ops.cancel(conn, &calls[SENT]);
    etcd_lock_ops.acquire(conn, &calls[WAITS_FOR_TOKEN_BASE]);
    assert_int_equal(etcd_flush(conn, NULL), CONN_OK);
    etcd_lock_ops.cancel(conn, &calls[UNSENT]);
    etcd_disconnect(conn, CLOSE_ABORT);

    assert_int_equal(calls[SENT].result, OP_INDETERMINATE);
    assert_int_equal(calls[WAITS_FOR_TOKEN_BASE].result, OP_FAILED);
    assert_int_equal(calls[UNSENT].result, OP_FAILED);

    close(server);
    etcd_close(backend, false);
}

static void send_frame(int fd, uint8_t type, uint8_t flags, int stream, const void *payload,
                       size_t size) {
    uint8_t header[] = {0, 0, (uint8_t)size, type, flags, 0, 0, 0, (uint8_t)stream};
    assert_int_equal(write(fd, header, sizeof header), sizeof header);
    assert_int_equal(write(fd, payload, size), size);
}

static void send_reply(int server, const struct etcd_task *task, const ProtobufCMessage *reply) {
    uint8_t message[128] = {0};
    message[4] = (uint8_t)protobuf_c_message_pack(reply, message + 5);

    static const char ok[] = "\210\000\013grpc-status\0010"; /* HPACK, with :status 200 */
    int stream = task->stream.id;
    send_frame(server, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS, stream, ok, sizeof ok - 1);
    send_frame(server, NGHTTP2_DATA, NGHTTP2_FLAG_END_STREAM, stream, message, message[4] + 5U);
}

/* Answers a transaction at revision 5 with up to four results. In `kinds`, 'p' is a put and 'r' a
 * range. A NULL key is an empty range. */
static void reply_with_keys(int server, struct etcd_task *task, bool succeeded,
                            Pb__KeyValue *keys[], const char *kinds) {
    Pb__RangeResponse ranges[4];
    Pb__ResponseOp results[4];
    Pb__PutResponse put = PB__PUT_RESPONSE__INIT;
    size_t n = strlen(kinds);
    for (size_t i = 0; i < n; i++) {
        pb__response_op__init(&results[i]);
        if (kinds[i] == 'p') {
            results[i].response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_PUT;
            results[i].response_put = &put;
            continue;
        }

        pb__range_response__init(&ranges[i]);
        ranges[i].n_kvs = keys[i] != NULL;
        ranges[i].kvs = &keys[i];
        results[i].response_case = PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE;
        results[i].response_range = &ranges[i];
    }

    Pb__Header header = PB__HEADER__INIT;
    header.revision = 5;
    Pb__TxnResponse response = PB__TXN_RESPONSE__INIT;
    response.header = &header;
    response.succeeded = succeeded;
    response.n_responses = n;
    response.responses = (Pb__ResponseOp *[]){&results[0], &results[1], &results[2], &results[3]};
    send_reply(server, task, &response.base);
    etcd_process(task->conn, NULL, NULL);
}

static void ignore_reply(struct etcd_task *task, const void *reply) {
    if (txn_check_reply(task, reply)) etcd_task_finish(task, OP_OK);
}

static void start_txn(struct backend_conn *conn, struct etcd_task *task) {
    struct txn txn;
    txn_init(&txn);
    *task = etcd_blocking_task(conn, NULL);
    txn_send(task, &txn, ignore_reply);
    assert_int_equal(etcd_flush(conn, NULL), CONN_OK);
}

static enum op_result reply_to_txn(int server, struct etcd_task *task, uint64_t cluster,
                                   uint64_t term, int64_t revision) {
    Pb__Header header = PB__HEADER__INIT;
    header.cluster_id = cluster;
    header.raft_term = term;
    header.revision = revision;

    Pb__TxnResponse response = PB__TXN_RESPONSE__INIT;
    response.header = &header;
    send_reply(server, task, &response.base);
    return etcd_wait(task, (struct deadline){clock_after_ms(clock_now_ns(), 60000), -1});
}

/* Before the restore, cluster 1 has reached term 5 and revision 100. */
static void check_restore_is_detected(uint64_t cluster, uint64_t term, int64_t revision) {
    struct backend *backend = open_backend("etcd://localhost");
    int server;
    struct backend_conn *conn = open_conn(backend, &server);
    struct etcd_task first;
    struct etcd_task second;
    send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

    /* Concurrent replies may arrive in any order. */
    start_txn(conn, &first);
    start_txn(conn, &second);
    assert_int_equal(reply_to_txn(server, &second, 1, 5, 100), OP_OK);
    assert_int_equal(reply_to_txn(server, &first, 1, 4, 99), OP_OK);

    start_txn(conn, &first);
    start_txn(conn, &second);
    assert_int_equal(reply_to_txn(server, &first, cluster, term, revision), OP_INDETERMINATE);
    assert_int_equal(reply_to_txn(server, &second, cluster, term, 200), OP_INDETERMINATE);
    assert_int_equal(etcd_flush(conn, NULL), CONN_DRAINING);

    etcd_disconnect(conn, CLOSE_NORMAL);
    close(server);
    etcd_close(backend, false);
}

/* Guarantees: etcd-13 */
static void test_connection_that_outlives_a_restore_is_replaced(void **state) {
    (void)state;
    check_restore_is_detected(2, 5, 101);
    check_restore_is_detected(1, 4, 101);
    check_restore_is_detected(1, 5, 99);
}

static void test_negative_revision_is_a_protocol_error(void **state) {
    (void)state;
    struct backend *backend = open_backend("etcd://localhost");
    int server;
    struct backend_conn *conn = open_conn(backend, &server);
    pawl_error error = PAWL_ERROR_INIT;
    struct etcd_task task;
    send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

    start_txn(conn, &task);
    task.error = &error;
    assert_int_equal(reply_to_txn(server, &task, 1, 5, -1), OP_INDETERMINATE);
    assert_non_null(strstr(error.message, "unexpected reply"));

    etcd_disconnect(conn, CLOSE_NORMAL);
    close(server);
    etcd_close(backend, false);
}

/* After OP_FAILED, the core would take the missing key for a lost lock. */
static void test_refused_revocation_does_not_hide_the_release(void **state) {
    (void)state;
    struct backend *backend = open_backend("etcd://localhost");
    int server;
    struct backend_conn *conn = open_conn(backend, &server);
    send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

    struct backend_lease lease = {.priv = &(int64_t){77}};
    struct lock_request request = {.name = "n", .name_len = 1, .lease = &lease};
    struct queue_entry entry = {.token = 1, .own_lease = 78};
    struct lock_grant grant = {.request = &request, .token = 1, .priv = &entry};
    struct call_list completed = {0};
    struct etcd_task task = {0};
    struct call call = {
        .grant = &grant, .error = PAWL_ERROR_INIT, .completed = &completed, .state = &task};
    etcd_lock_ops.release(conn, &call);
    assert_int_equal(etcd_flush(conn, NULL), CONN_OK);

    Pb__DeleteRangeResponse response = PB__DELETE_RANGE_RESPONSE__INIT;
    response.deleted = 1;
    send_reply(server, &task, &response.base);
    assert_int_equal(etcd_process(conn, NULL, NULL), CONN_OK);
    assert_non_null(strstr(task.method->path, "LeaseRevoke"));

    static const char overloaded[] = "\210\000\013grpc-status\0018";
    send_frame(server, NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM,
               task.stream.id, overloaded, sizeof overloaded - 1);
    assert_int_equal(etcd_process(conn, NULL, NULL), CONN_OK);
    assert_int_equal(call.result, OP_INDETERMINATE);

    etcd_disconnect(conn, CLOSE_NORMAL);
    close(server);
    etcd_close(backend, false);
}

/* Extends a key of revision 5 by 6 s. `found` is its blocker if it was moved, else the key. */
static enum op_result extend_key(int64_t granted_s, bool was_moved, Pb__KeyValue *found) {
    struct backend *backend = open_backend("etcd://localhost");
    int server;
    struct backend_conn *conn = open_conn(backend, &server);
    send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

    struct backend_lease first_lease = {.priv = &(int64_t){77}};
    struct lock_request request = {
        .name = "n", .name_len = 1, .holder_info = "", .lease = &first_lease};
    struct queue_entry entry = {.revision = 5};
    struct lock_grant grant = {.request = &request, .priv = &entry};
    struct backend_lease lease = {.ttl_ms = 6000, .grant = &grant};
    struct lease_renewal renewal = {.lease = &lease, .result = OP_INDETERMINATE};
    struct call_list completed = {0};
    struct etcd_fixed_task fixed = {0};
    struct call call = {
        .renewals = &renewal, .error = PAWL_ERROR_INIT, .completed = &completed, .state = &fixed};
    etcd_fixed_replace_lease(conn, &call);
    assert_int_equal(etcd_flush(conn, NULL), CONN_OK);

    Pb__LeaseGrantResponse created = PB__LEASE_GRANT_RESPONSE__INIT;
    created.id = 78;
    created.ttl = granted_s;
    send_reply(server, &fixed.task, &created.base);
    etcd_process(conn, NULL, NULL);
    if (!fixed.task.finished)
        reply_with_keys(server, &fixed.task, was_moved, &found, was_moved ? "rp" : "r");
    enum op_result result = call.result == OP_OK ? renewal.result : call.result;

    /* A rejection ends by revoking the new lease, which cannot have changed the lock. */
    etcd_disconnect(conn, CLOSE_ABORT);
    if (result == OP_REJECTED) assert_int_equal(call.result, OP_FAILED);

    close(server);
    etcd_close(backend, false);
    return result;
}

/* A restore can bring back the key of the previous holder. */
/* Guarantees: etcd-8 */
static void test_extension_is_rejected_behind_an_older_key(void **state) {
    (void)state;
    Pb__KeyValue older = PB__KEY_VALUE__INIT;
    older.create_revision = 1;
    assert_int_equal(extend_key(6, true, NULL), OP_OK);
    assert_int_equal(extend_key(6, true, &older), OP_REJECTED);
}

static void test_extension_fails_if_the_new_lease_is_too_short(void **state) {
    (void)state;
    assert_int_equal(extend_key(5, true, NULL), OP_FAILED);
}

static void test_late_extension_of_the_same_key_is_no_loss(void **state) {
    (void)state;
    Pb__KeyValue own = PB__KEY_VALUE__INIT;
    own.mod_revision = 6;
    for (own.create_revision = 4; own.create_revision <= 6; own.create_revision++)
        assert_int_equal(extend_key(6, false, &own),
                         own.create_revision == 5 ? OP_FAILED : OP_REJECTED);
    assert_int_equal(extend_key(6, false, NULL), OP_REJECTED);
}

/* The thread that extends can be paused after the core has checked that the lock is held. */
static void test_extension_is_refused_after_a_delayed_release(void **state) {
    (void)state;
    struct backend *backend = open_backend("etcd://localhost");
    int server;
    struct backend_conn *conn = open_conn(backend, &server);

    struct lock_request request = {.name = "n", .name_len = 1};
    struct queue_entry entry = {0};
    struct lock_grant grant = {.request = &request, .priv = &entry};
    struct backend_lease lease = {.ttl_ms = 6000, .grant = &grant};

    enum { RELEASE, EXTENSION, N_CALLS };
    struct call_list completed = {0};
    struct etcd_fixed_task tasks[N_CALLS] = {0};
    struct lease_renewal renewals[N_CALLS];
    struct call calls[N_CALLS];
    for (int i = 0; i < N_CALLS; i++) {
        renewals[i] = (struct lease_renewal){.lease = &lease, .may_shorten = i == RELEASE};
        calls[i] = (struct call){.renewals = &renewals[i],
                                 .error = PAWL_ERROR_INIT,
                                 .completed = &completed,
                                 .state = &tasks[i]};
        etcd_fixed_replace_lease(conn, &calls[i]);
    }
    assert_false(tasks[RELEASE].task.finished);
    assert_int_equal(calls[EXTENSION].result, OP_FAILED);

    etcd_disconnect(conn, CLOSE_ABORT);
    close(server);
    etcd_close(backend, false);
}

/* Like a newer etcd, this fake server sends nothing on an idle watch stream. */

static int on_path(nghttp2_session *conn, const nghttp2_frame *frame, const uint8_t *name,
                   size_t name_length, const uint8_t *value, size_t length, uint8_t flags,
                   void *data) {
    nghttp2_nv response[] = {
        {(uint8_t *)(uintptr_t)":status", (uint8_t *)(uintptr_t)"200", 7, 3, 0},
        {(uint8_t *)(uintptr_t)"grpc-status", (uint8_t *)(uintptr_t)"0", 11, 1, 0}};
    (void)flags;
    (void)data;
    if (name_length == 5 && memcmp(name, ":path", 5) == 0 && !memmem(value, length, "/Watch", 6))
        nghttp2_submit_response(conn, frame->hd.stream_id, response, 2, NULL);
    return 0;
}

static ssize_t on_send(nghttp2_session *conn, const uint8_t *bytes, size_t length, int flags,
                       void *data) {
    (void)conn;
    (void)flags;
    ssize_t n = send(*(int *)data, bytes, length, MSG_NOSIGNAL);
    return n < 0 ? NGHTTP2_ERR_CALLBACK_FAILURE : n;
}

static void *serve(void *data) {
    int listener = *(int *)data;
    int fd = accept(listener, NULL, NULL);
    uint8_t buffer[4096];
    nghttp2_session *conn;
    nghttp2_session_callbacks *callbacks;

    assert_int_equal(nghttp2_session_callbacks_new(&callbacks), 0);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_path);
    nghttp2_session_callbacks_set_send_callback(callbacks, on_send);
    assert_int_equal(nghttp2_session_server_new(&conn, callbacks, &fd), 0);

    nghttp2_submit_settings(conn, NGHTTP2_FLAG_NONE, NULL, 0);
    nghttp2_session_send(conn);
    for (ssize_t n; (n = recv(fd, buffer, sizeof buffer, 0)) > 0;)
        if (nghttp2_session_mem_recv(conn, buffer, (size_t)n) != n || nghttp2_session_send(conn))
            break;
    nghttp2_session_del(conn);
    nghttp2_session_callbacks_del(callbacks);
    close(fd);
    return NULL;
}

/* Opens a subscription that is pending on *ret_listener, so it skips the version check. */
static struct backend_conn *open_subscription(int *ret_listener) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    setsockopt(listener, SOL_SOCKET, SO_RCVBUF, &(int){4096}, sizeof(int));
    assert_int_equal(bind(listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);

    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&address, size), 0);
    assert_int_equal(fcntl(fd, F_SETFL, O_NONBLOCK), 0);

    struct backend_conn *conn = calloc(1, sizeof *conn);
    conn->backend = open_backend("etcd://localhost");
    conn->http = http2_open(fd, NULL, "server:2379", false, "server:2379");
    assert_int_equal(etcd_notify_start(conn, NULL, NULL), OP_OK);
    *ret_listener = listener;
    return conn;
}

static void close_subscription(struct backend_conn *conn) {
    struct backend *backend = conn->backend;
    etcd_disconnect(conn, CLOSE_NORMAL);
    etcd_close(backend, false);
}

static void process_subscription(struct backend_conn *conn) {
    pawl_error error = PAWL_ERROR_INIT;
    if (etcd_process(conn, NULL, &error) != CONN_OK) fail_msg("%s", error.message);
}

static void test_idle_watch_stream_stays_open(void **state) {
    (void)state;
    int listener;
    struct backend_conn *conn = open_subscription(&listener);
    pthread_t thread;
    assert_int_equal(pthread_create(&thread, NULL, serve, &listener), 0);

    int64_t end = clock_after_ms(clock_now_ns(), 9500);
    while (clock_now_ns() < end) {
        struct wait_set set = WAIT_SET_INIT;
        etcd_wait_set(conn, &set);
        poller_wait(set.fds, (size_t)set.n_fds,
                    clock_poll_ms(clock_now_ns(), min_i64(end, set.wake_at_ns)));
        process_subscription(conn);
    }

    close_subscription(conn);
    pthread_join(thread, NULL);
    close(listener);
}

/* The server sends nothing, so only free space in the socket can wake the notifier. */
static void test_notifier_resumes_a_blocked_write(void **state) {
    (void)state;
    enum { N_WATCHES = 60 };
    static const unsigned char key[1000];
    int listener;
    struct backend_conn *conn = open_subscription(&listener);
    int server = accept(listener, NULL, NULL);

    for (int fd = listener; fd < listener + 16; fd++) /* One of these is the notifier's socket. */
        setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){4096}, sizeof(int));
    for (int i = 0; i < N_WATCHES; i++)
        assert_true(etcd_notify_add_watch(conn->backend, key, key, sizeof key, 1));
    process_subscription(conn);

    for (size_t received = 0; received < N_WATCHES * sizeof key;) {
        char buffer[4096];
        struct wait_set set = WAIT_SET_INIT;
        etcd_wait_set(conn, &set);
        struct poll_entry fds[] = {{server, POLLER_READ, 0}, set.fds[0]};
        assert_true(poller_wait(fds, 2, 60000) > 0);
        if (fds[0].revents) received += (size_t)recv(server, buffer, sizeof buffer, 0);
        if (fds[1].revents) process_subscription(conn);
    }

    close_subscription(conn);
    close(server);
    close(listener);
}

static void test_write_that_exceeds_the_quota_is_indeterminate(void **state) {
    (void)state;
    struct etcd_config config = {0};
    struct http2 *http = http2_open(-1, NULL, "server:2379", false, "server:2379");
    struct grpc_reply reply = {.status = GRPC_EXHAUSTED,
                               .message = "etcdserver: mvcc: database space exceeded"};

    assert_int_equal(etcd_map_error(&config, http, &reply, NULL), OP_INDETERMINATE);
    http2_close(http, CLOSE_NORMAL);
}

/* The client's first lease is renewed once before it is used. */
static void test_new_lease_has_the_ttl_that_the_server_confirms(void **state) {
    (void)state;
    const struct {
        int64_t requested_ms, id, created_s, renewed_s;
        enum op_result result;
        int64_t remaining_ms;
        const char *warning;
    } cases[] = {
        {60000, 77, 60, 59, OP_OK, 59000, ""},
        {59001, 77, 60, 60, OP_OK, 60000, ""},
        {59000, 77, 60, 60, OP_OK, 60000, "minimum of 60 s"},
        {60000, 77, 60, INT64_MAX, OP_OK, 1000000000000, "minimum of"},
        {1000, 77, 1, 1, OP_OK, 1000, "1000 ms may expire during a leader election"},
        {60000, 77, 60, 0, OP_INDETERMINATE, 0, ""},
        {60000, 77, 0, 60, OP_INDETERMINATE, 0, ""},
        {60000, 78, 60, 60, OP_INDETERMINATE, 0, ""},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct backend *backend = open_backend("etcd://localhost");
        int server;
        struct backend_conn *conn = open_conn(backend, &server);
        send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

        struct backend_lease lease = {.ttl_ms = cases[i].requested_ms, .priv = &(int64_t){77}};
        struct call_list completed = {0};
        struct etcd_task task = {0};
        struct call call = {
            .lease = &lease, .error = PAWL_ERROR_INIT, .completed = &completed, .state = &task};
        etcd_lease_ops.create(conn, &call);
        assert_int_equal(etcd_flush(conn, NULL), CONN_OK);

        Pb__LeaseGrantResponse created = PB__LEASE_GRANT_RESPONSE__INIT;
        created.id = cases[i].id;
        created.ttl = cases[i].created_s;
        send_reply(server, &task, &created.base);
        etcd_process(conn, NULL, NULL);
        if (!task.finished) {
            Pb__LeaseKeepAliveResponse renewed = PB__LEASE_KEEP_ALIVE_RESPONSE__INIT;
            renewed.ttl = cases[i].renewed_s;
            send_reply(server, &task, &renewed.base);
            etcd_process(conn, NULL, NULL);
        }

        assert_true(task.finished);
        assert_int_equal(call.result, cases[i].result);
        assert_int_equal(call.remaining_ms, cases[i].remaining_ms);
        assert_int_equal(!*call.warning, !*cases[i].warning);
        assert_non_null(strstr(call.warning, cases[i].warning));

        etcd_disconnect(conn, CLOSE_ABORT);
        close(server);
        etcd_close(backend, false);
    }
}

static void test_only_an_unanswered_renewal_makes_its_member_suspect(void **state) {
    (void)state;
    for (int is_answered = 0; is_answered <= 1; is_answered++) {
        struct backend *backend = open_backend("etcd://first,second");
        int server;
        struct backend_conn *conn = open_conn(backend, &server);
        send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);

        struct backend_lease lease = {.priv = &(int64_t){77}};
        struct lease_renewal renewal = {.lease = &lease};
        struct call_list completed = {0};
        struct etcd_task task = {0};
        struct call call = {.renewals = &renewal,
                            .n_renewals = 1,
                            .error = PAWL_ERROR_INIT,
                            .completed = &completed,
                            .state = &task};
        etcd_lease_ops.renew(conn, &call);
        assert_int_equal(etcd_flush(conn, NULL), CONN_OK);
        backend->endpoints[0].renewal_sent_ns -= 10 * NS_PER_S;

        if (is_answered) {
            Pb__LeaseKeepAliveResponse renewed = PB__LEASE_KEEP_ALIVE_RESPONSE__INIT;
            send_reply(server, &task, &renewed.base);
            etcd_process(conn, NULL, NULL);
        }
        assert_int_equal(etcd_choose_endpoint(backend), is_answered ? 0 : 1);

        etcd_disconnect(conn, CLOSE_ABORT);
        close(server);
        etcd_close(backend, false);
    }
}

/* The three results of the transaction are the own key, the token base and the blockers. */
static void test_grant_needs_a_complete_reply_and_a_valid_token(void **state) {
    (void)state;
    const struct {
        bool succeeded;
        const char *kinds;
        const char *base;
        uint64_t token;
        const char *message;
    } cases[] = {
        {true, "prrr", "0 100 1 1", 105, ""},
        {true, "prrr", "0 9007199254740986 1 1", TOKEN_MAX, ""},
        {true, "prrr", "0 9007199254740987 1 1", 0, "reached its limit"},
        {true, "prrr", "other", 0, "deleted or overwritten"},
        {true, "pr", "0 100 1 1", 0, "unexpected reply"},
        {false, "r", "", 0, "unexpected reply"},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct backend *backend = open_backend("etcd://localhost");
        int server;
        struct backend_conn *conn = open_conn(backend, &server);
        send_frame(server, NGHTTP2_SETTINGS, 0, 0, "", 0);
        conn->ready_to_grant = true;

        struct backend_lease lease = {.priv = &(int64_t){77}};
        struct lock_request request = {
            .name = "n", .name_len = 1, .holder_info = "", .lease = &lease};
        struct lock_grant grant = {0};
        struct call_list completed = {0};
        struct etcd_task task = {0};
        struct call call = {.request = &request,
                            .grant = &grant,
                            .queue = true,
                            .error = PAWL_ERROR_INIT,
                            .completed = &completed,
                            .state = &task};
        etcd_lock_ops.acquire(conn, &call);
        assert_int_equal(etcd_flush(conn, NULL), CONN_OK);

        Pb__KeyValue base = PB__KEY_VALUE__INIT;
        base.create_revision = 1;
        base.value = text_bytes(cases[i].base);
        Pb__KeyValue *keys[] = {NULL, &base, NULL, NULL};
        reply_with_keys(server, &task, cases[i].succeeded, keys, cases[i].kinds);
        assert_int_equal(call.result, cases[i].token ? OP_OK : OP_INDETERMINATE);
        assert_int_equal(grant.token, cases[i].token);
        assert_non_null(strstr(call.error.message, cases[i].message));

        etcd_lock_ops.free_grant(&grant, false);
        etcd_lock_ops.free_request(&request, false);
        etcd_disconnect(conn, CLOSE_ABORT);
        close(server);
        etcd_close(backend, false);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_failover_timeout_follows_recent_latency),
        cmocka_unit_test(test_disconnect_reports_only_sent_calls_as_indeterminate),
        cmocka_unit_test(test_connection_that_outlives_a_restore_is_replaced),
        cmocka_unit_test(test_negative_revision_is_a_protocol_error),
        cmocka_unit_test(test_refused_revocation_does_not_hide_the_release),
        cmocka_unit_test(test_extension_is_rejected_behind_an_older_key),
        cmocka_unit_test(test_extension_fails_if_the_new_lease_is_too_short),
        cmocka_unit_test(test_late_extension_of_the_same_key_is_no_loss),
        cmocka_unit_test(test_extension_is_refused_after_a_delayed_release),
        cmocka_unit_test(test_idle_watch_stream_stays_open),
        cmocka_unit_test(test_notifier_resumes_a_blocked_write),
        cmocka_unit_test(test_write_that_exceeds_the_quota_is_indeterminate),
        cmocka_unit_test(test_new_lease_has_the_ttl_that_the_server_confirms),
        cmocka_unit_test(test_only_an_unanswered_renewal_makes_its_member_suspect),
        cmocka_unit_test(test_grant_needs_a_complete_reply_and_a_valid_token),
    };
    return cmocka_run_group_tests_name("etcd: offline", tests, NULL, NULL);
}
