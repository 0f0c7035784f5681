/* Tests http2.c and grpc.c against a fake nghttp2 server that misbehaves in various ways. The
 * server runs in a thread at the other end of a socket pair. */
#include "net/http2.c" /* included for access to the stream ID and the ping state */
#include "tests/c/lib/grpc_blocking.h"
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <unistd.h>
#include <cmocka.h>

#define MESSAGE_HEADER_SIZE 5
#define LARGE_REPLY_SIZE (3u << 20)

enum behavior {
    REPLIES,
    PINGS,
    GOAWAY_BEFORE_REQUEST,
    GOAWAY_AFTER_REQUEST,
    RESETS,
    REFUSES,
    SMALL_WINDOW,
    LARGE_REPLY,
    NO_MESSAGE,
    PARTIAL_MESSAGE,
    EMPTY_MESSAGE,
    RESETS_AFTER_HEADERS,
    NOT_GRPC, /* replies with http_status and no body */
    NEVER_REPLIES
};

struct fake_server {
    enum behavior behavior;
    int fd;
    nghttp2_session *session;
    pthread_t thread;
    int calls;       /* the number of complete requests */
    size_t received; /* the total size of the request bodies */
    int packets;     /* the number of successful recv() calls */
    int pings;
    int ping_acks;
    const char *http_status;
};

static ssize_t read_reply_body(nghttp2_session *session, int32_t id, uint8_t *buffer, size_t size,
                               uint32_t *flags, nghttp2_data_source *source, void *data) {
    struct fake_server *server = data;
    size_t *sent = (size_t *)&source->fd;

    size_t length = 3;
    if (server->behavior == LARGE_REPLY) length = LARGE_REPLY_SIZE;
    if (server->behavior == EMPTY_MESSAGE) length = 0;
    const uint8_t header[MESSAGE_HEADER_SIZE] = {0, (uint8_t)(length >> 24),
                                                 (uint8_t)(length >> 16), (uint8_t)(length >> 8),
                                                 (uint8_t)length};

    size_t total = sizeof header + length;
    if (server->behavior == NO_MESSAGE) total = 0;
    if (server->behavior == PARTIAL_MESSAGE) total = sizeof header + 1;

    size_t n = total - *sent < size ? total - *sent : size;
    for (size_t i = 0; i < n; i++) {
        size_t offset = *sent + i;
        buffer[i] = offset < sizeof header ? header[offset] : 'x';
    }
    *sent += n;
    if (server->behavior == RESETS_AFTER_HEADERS) {
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_INTERNAL_ERROR);
        return NGHTTP2_ERR_DEFERRED;
    }
    if (*sent == total) {
        nghttp2_nv trailer[] = {
            {(uint8_t *)(uintptr_t)"grpc-status", (uint8_t *)(uintptr_t)"0", 11, 1, 0}};
        *flags |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM;
        nghttp2_submit_trailer(session, id, trailer, 1);
    }
    return (ssize_t)n;
}

static void send_reply(struct fake_server *server, int32_t id) {
    nghttp2_nv headers[] = {
        {(uint8_t *)(uintptr_t)":status", (uint8_t *)(uintptr_t)"200", 7, 3, 0}};
    nghttp2_data_provider provider = {.source.ptr = NULL, .read_callback = read_reply_body};
    if (server->behavior == NOT_GRPC) headers[0].value = (uint8_t *)(uintptr_t)server->http_status;
    nghttp2_submit_response(server->session, id, headers, 1,
                            server->behavior == NOT_GRPC ? NULL : &provider);
}

static int on_request(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    struct fake_server *server = data;
    int32_t id = frame->hd.stream_id;
    bool begins = frame->hd.type == NGHTTP2_HEADERS;
    bool ends = frame->hd.flags & NGHTTP2_FLAG_END_STREAM;

    if (frame->hd.type == NGHTTP2_PING && frame->hd.flags & NGHTTP2_FLAG_ACK) {
        assert_memory_equal(frame->ping.opaque_data, "pingping", 8);
        server->ping_acks++;
    }

    if (begins && server->behavior == GOAWAY_BEFORE_REQUEST)
        nghttp2_submit_goaway(session, NGHTTP2_FLAG_NONE, id > 2 ? id - 2 : 0, NGHTTP2_NO_ERROR,
                              NULL, 0);
    if (!ends || (!begins && frame->hd.type != NGHTTP2_DATA)) return 0;

    server->calls++;
    /* Like grpc-go, send a ping before the reply unless one is outstanding. */
    if (server->behavior == PINGS && server->pings == server->ping_acks) {
        nghttp2_submit_ping(session, NGHTTP2_FLAG_NONE, (const uint8_t *)"pingping");
        server->pings++;
    }

    if (server->behavior == GOAWAY_AFTER_REQUEST)
        nghttp2_submit_goaway(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_NO_ERROR, NULL, 0);
    if (server->behavior == RESETS)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_INTERNAL_ERROR);
    else if (server->behavior == REFUSES)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_REFUSED_STREAM);
    else if (server->behavior != NEVER_REPLIES && server->behavior != GOAWAY_BEFORE_REQUEST)
        send_reply(server, id);
    return 0;
}

static int on_bytes(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *bytes,
                    size_t length, void *data) {
    (void)session;
    (void)flags;
    (void)id;
    (void)bytes;
    ((struct fake_server *)data)->received += length;
    return 0;
}

static ssize_t on_send(nghttp2_session *session, const uint8_t *bytes, size_t length, int flags,
                       void *data) {
    (void)session;
    (void)flags;
    ssize_t n = send(((struct fake_server *)data)->fd, bytes, length, MSG_NOSIGNAL);
    return n < 0 ? NGHTTP2_ERR_CALLBACK_FAILURE : n;
}

static void *serve(void *data) {
    struct fake_server *server = data;
    uint8_t buffer[16384];
    for (ssize_t n; (n = recv(server->fd, buffer, sizeof buffer, 0)) > 0; server->packets++)
        if (nghttp2_session_mem_recv(server->session, buffer, (size_t)n) != n ||
            nghttp2_session_send(server->session))
            break;
    return NULL;
}

static struct http2 *start_server(struct fake_server *server, enum behavior behavior) {
    int ends[2];
    nghttp2_session_callbacks *callbacks;
    nghttp2_settings_entry window = {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, 100};

    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), 0);
    *server = (struct fake_server){.behavior = behavior, .fd = ends[1]};
    assert_int_equal(nghttp2_session_callbacks_new(&callbacks), 0);

    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_request);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_bytes);
    nghttp2_session_callbacks_set_send_callback(callbacks, on_send);
    assert_int_equal(nghttp2_session_server_new(&server->session, callbacks, server), 0);

    nghttp2_session_callbacks_del(callbacks);
    assert_int_equal(nghttp2_submit_settings(server->session, NGHTTP2_FLAG_NONE, &window,
                                             behavior == SMALL_WINDOW),
                     0);
    assert_int_equal(nghttp2_session_send(server->session), 0);
    assert_int_equal(pthread_create(&server->thread, NULL, serve, server), 0);

    struct http2 *http = http2_open(ends[0], NULL, "server:2379", false, "server:2379");
    assert_non_null(http);
    return http;
}

static void stop_server(struct fake_server *server, struct http2 *http) {
    http2_close(http, CLOSE_NORMAL);
    pthread_join(server->thread, NULL);
    nghttp2_session_del(server->session);
    close(server->fd);
}

static enum op_result send_request(struct http2 *http, size_t size, int timeout_ms,
                                   size_t *ret_size, pawl_error *error) {
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), timeout_ms),
                                .cancel_fd = -1};
    struct grpc_reply reply = {0};
    unsigned char *message = calloc(1, size);
    enum op_result result =
        grpc_call(http, "/etcdserverpb.KV/Txn", NULL, message, size, deadline, &reply, error);

    free(message);
    if (result == OP_OK) assert_int_equal(reply.status, GRPC_OK);
    if (ret_size) *ret_size = reply.size;
    free(reply.body);
    return result;
}

/* If the URL has the wrong port, the server's first bytes reveal its protocol. */
static void test_wrong_protocol_is_identified(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"-ERR unknown command\r\n", "use redis://"},
        {"\x15\x03\x01\x02", "use etcds://"},
        {"HTTP/1.1 400 Bad Request\r\n\r\n", "does not use HTTP/2"}};

    for (int i = 0; i < 3; i++) {
        int ends[2];
        pawl_error error = PAWL_ERROR_INIT;
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), 0);
        struct http2 *http = http2_open(ends[0], NULL, "server:2379", false, "server:2379");
        assert_int_equal(send(ends[1], cases[i][0], strlen(cases[i][0]), 0), strlen(cases[i][0]));
        assert_true(send_request(http, 10, 20000, NULL, &error) > OP_REJECTED);
        if (!strstr(error.message, cases[i][1])) fail_msg("%s", error.message);
        http2_close(http, CLOSE_NORMAL);
        close(ends[1]);
    }
}

static void test_each_request_uses_one_packet(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, REPLIES);
    size_t size;

    for (int i = 0; i < 100; i++) {
        assert_int_equal(send_request(http, 10, 5000, &size, &error), OP_OK);
        assert_int_equal(size, 3);
    }

    assert_false(http2_is_unusable(http));
    stop_server(&server, http);
    assert_int_equal(server.calls, 100);

    /* SETTINGS and its acknowledgement may add two packets. */
    assert_in_range(server.packets, 100, 102);
}

/* The client delays the acknowledgement of a ping that follows a request, so the server cannot ping
 * after every request. */
static void test_bandwidth_pings_add_no_packets(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, PINGS);
    int64_t started_ns = clock_now_ns();

    for (int i = 0; i < 100; i++)
        assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);
    poller_wait(NULL, 0, (int)(PING_ACK_DELAY_NS / NS_PER_MS) + 10);
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);

    int64_t max_acks = (clock_now_ns() - started_ns) / PING_ACK_DELAY_NS;
    stop_server(&server, http);
    assert_in_range(server.ping_acks, 1, max_acks);
    assert_in_range(server.packets, 101, 103 + max_acks);
}

/* A ping is a liveness check if the connection is idle or another ping is outstanding. */
static void test_liveness_ping_is_acknowledged_immediately(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, REPLIES);
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);
    /* Send the SETTINGS acknowledgement, and then let the connection become idle. */
    while (http2_run_io(http, &error) == OP_OK)
        continue;
    poller_wait(NULL, 0, (int)(PING_ACK_DELAY_NS / NS_PER_MS) + 10);
    static const uint8_t ping[] = {0,   0,   8,   6,   0,   0,   0,   0,  0,
                                   'p', 'i', 'n', 'g', 'p', 'i', 'n', 'g'};
    assert_int_equal(send(server.fd, ping, sizeof ping, 0), sizeof ping);
    while (http2_run_io(http, &error) == OP_OK)
        continue;
    assert_true(http->pinged_ns == 0);

    /* Right after a send, the first acknowledgement is delayed, but the second is not. */
    for (int i = 0; i < 2; i++) {
        assert_int_equal(send(server.fd, ping, sizeof ping, 0), sizeof ping);
        while (http2_run_io(http, &error) == OP_OK)
            continue;
    }
    stop_server(&server, http);
    /* On a slow machine, the connection may become idle again, so all three are acknowledged. */
    assert_in_range(server.ping_acks, 2, 3);
}

static void test_goaway_fails_unprocessed_request(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, GOAWAY_BEFORE_REQUEST);
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_true(http2_is_unusable(http));
    stop_server(&server, http);
}

static void test_goaway_lets_active_request_finish(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, GOAWAY_AFTER_REQUEST);

    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);
    assert_true(http2_is_unusable(http));
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_FAILED);

    stop_server(&server, http);
    assert_int_equal(server.calls, 1);
}

static void test_reset_is_indeterminate_unless_stream_was_refused(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, RESETS);

    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_INDETERMINATE);
    stop_server(&server, http);
    http = start_server(&server, REFUSES);
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_FAILED);
    assert_false(http2_is_unusable(http));
    stop_server(&server, http);
}

/* Only a client error shows that the request was not executed. A proxy may time out after the
 * server has executed it. */
static void test_http_status_decides_result_of_non_grpc_reply(void **state) {
    (void)state;
    static const struct {
        const char *status;
        enum op_result result;
    } cases[] = {{"200", OP_INDETERMINATE}, {"400", OP_FAILED},        {"404", OP_FAILED},
                 {"408", OP_INDETERMINATE}, {"499", OP_INDETERMINATE}, {"502", OP_INDETERMINATE},
                 {"503", OP_INDETERMINATE}, {"504", OP_INDETERMINATE}};
    struct fake_server server;

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        struct http2 *http = start_server(&server, NOT_GRPC);
        server.http_status = cases[i].status;
        enum op_result result = send_request(http, 10, 20000, NULL, &error);
        stop_server(&server, http);
        if (result != cases[i].result)
            fail_msg("HTTP status %s gave the unexpected result %d", cases[i].status, result);
        if (!strstr(error.message, cases[i].status)) fail_msg("%s", error.message);
    }
}

static void test_reset_after_headers_is_indeterminate(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, RESETS_AFTER_HEADERS);
    assert_int_equal(send_request(http, 10, 20000, NULL, &error), OP_INDETERMINATE);
    stop_server(&server, http);
}

/* A message of zero bytes counts as complete. */
static void test_ok_status_requires_complete_message(void **state) {
    (void)state;
    struct fake_server server;

    for (enum behavior behavior = NO_MESSAGE; behavior <= PARTIAL_MESSAGE; behavior++) {
        pawl_error error = PAWL_ERROR_INIT;
        struct http2 *http = start_server(&server, behavior);
        assert_int_equal(send_request(http, 10, 20000, NULL, &error), OP_INDETERMINATE);
        assert_int_equal(error.code, PAWL_EUNREACHABLE);
        stop_server(&server, http);
    }

    pawl_error error = PAWL_ERROR_INIT;
    size_t size = 1;
    struct http2 *http = start_server(&server, EMPTY_MESSAGE);
    assert_int_equal(send_request(http, 10, 20000, &size, &error), OP_OK);
    assert_int_equal(size, 0);
    stop_server(&server, http);
}

static void test_messages_can_exceed_flow_control_window(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;

    /* The server's window is 100 bytes. */
    struct http2 *http = start_server(&server, SMALL_WINDOW);
    assert_int_equal(send_request(http, 20000, 10000, NULL, &error), OP_OK);

    stop_server(&server, http);
    assert_int_equal(server.received, MESSAGE_HEADER_SIZE + 20000);
    http = start_server(&server, LARGE_REPLY); /* Each reply exceeds the client's window. */
    for (int i = 0; i < 5; i++) {
        size_t size;
        assert_int_equal(send_request(http, 10, 10000, &size, &error), OP_OK);
        assert_int_equal(size, LARGE_REPLY_SIZE);
    }

    stop_server(&server, http);
}

static void test_request_times_out_at_deadline(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, NEVER_REPLIES);
    int64_t started_ns = clock_now_ns();

    assert_int_equal(send_request(http, 10, 200, NULL, &error), OP_INDETERMINATE);
    assert_in_range(clock_now_ns() - started_ns, 200 * NS_PER_MS, 2000 * NS_PER_MS);
    assert_non_null(strstr(error.message, "cannot connect: the server did not reply in time ("));
    stop_server(&server, http);
}

static void test_connection_is_retired_before_stream_ids_run_out(void **state) {
    (void)state;
    struct fake_server server;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_server(&server, REPLIES);

    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);
    assert_int_equal(nghttp2_session_set_next_stream_id(http->session, LAST_STREAM_ID - 3), 0);
    for (int i = 0; i < 2; i++) {
        assert_false(http2_is_unusable(http));
        assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_OK);
    }

    assert_true(http2_is_unusable(http));
    assert_int_equal(send_request(http, 10, 5000, NULL, &error), OP_FAILED);
    stop_server(&server, http);
}

/* OpenSSL could wait for a lock of the parent. Any use of these two pointers would crash. */
static void test_forked_child_closes_only_the_descriptor(void **state) {
    (void)state;
    int fd = dup(STDOUT_FILENO);
    static struct http2 inherited;
    struct http2 *volatile http = &inherited;
    *http = (struct http2){.fd = fd, .tls = (struct tls *)8, .session = (nghttp2_session *)8};

    http2_close(http, CLOSE_FORKED);
    assert_int_equal(close(fd), -1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_wrong_protocol_is_identified),
        cmocka_unit_test(test_each_request_uses_one_packet),
        cmocka_unit_test(test_bandwidth_pings_add_no_packets),
        cmocka_unit_test(test_liveness_ping_is_acknowledged_immediately),
        cmocka_unit_test(test_goaway_fails_unprocessed_request),
        cmocka_unit_test(test_goaway_lets_active_request_finish),
        cmocka_unit_test(test_reset_is_indeterminate_unless_stream_was_refused),
        cmocka_unit_test(test_http_status_decides_result_of_non_grpc_reply),
        cmocka_unit_test(test_reset_after_headers_is_indeterminate),
        cmocka_unit_test(test_ok_status_requires_complete_message),
        cmocka_unit_test(test_messages_can_exceed_flow_control_window),
        cmocka_unit_test(test_forked_child_closes_only_the_descriptor),
        cmocka_unit_test(test_request_times_out_at_deadline),
        cmocka_unit_test(test_connection_is_retired_before_stream_ids_run_out),
    };

    return cmocka_run_group_tests_name("etcd: transport", tests, NULL, NULL);
}
