/* transport.c: http2.c and grpc.c against a server of the test's own, made of nghttp2, that says
 * goodbye, resets, hides its window, or answers in pieces. Client and server are two threads on one
 * socket pair. */
#include "net/grpc.h"
#include "net/http2.c" /* to come near the last stream id */
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define MESSAGE_HEADER_SIZE 5 /* of a gRPC message */
#define BIG (3u << 20)

enum habit {
    ANSWERS,
    PINGS,
    SAYS_GOODBYE_FIRST,
    SAYS_GOODBYE_LATER,
    RESETS,
    REFUSES,
    SMALL_WINDOW,
    BIG_ANSWER,
    NO_WORDS,      /* OK, and no message */
    HALF_WORDS,    /* OK, and a part of one */
    EMPTY_MESSAGE, /* which is one */
    BREAKS_OFF,    /* after its headers */
    NOT_GRPC,      /* only the HTTP status that http_status says */
    SILENT
};

struct service {
    enum habit habit;
    int fd;
    nghttp2_session *session;
    pthread_t thread;
    int calls;       /* requests that were complete */
    size_t received; /* bytes of the last one */
    int packets;     /* that brought a request, or a part of one */
    int pings, pongs;
    const char *http_status;
};

static ssize_t body(nghttp2_session *session, int32_t id, uint8_t *buffer, size_t size,
                    uint32_t *flags, nghttp2_data_source *source, void *data) {
    struct service *s = data;
    size_t length = s->habit == BIG_ANSWER      ? BIG
                    : s->habit == EMPTY_MESSAGE ? 0
                                                : 3,
           *sent = (size_t *)&source->fd;
    size_t all = s->habit == NO_WORDS ? 0 : s->habit == HALF_WORDS ? MESSAGE_HEADER_SIZE + 1 : MESSAGE_HEADER_SIZE + length;
    size_t n = all - *sent < size ? all - *sent : size;
    for (size_t i = 0; i < n; i++) {
        size_t at = *sent + i;
        buffer[i] = (uint8_t)(at == 0 ? 0 : at < MESSAGE_HEADER_SIZE ? length >> 8 * (MESSAGE_HEADER_SIZE - 1 - at) : 'x');
    }
    *sent += n;
    if (s->habit == BREAKS_OFF) {
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_INTERNAL_ERROR);
        return NGHTTP2_ERR_DEFERRED;
    }
    if (*sent == all) {
        nghttp2_nv trailer[] = {
            {(uint8_t *)(uintptr_t) "grpc-status", (uint8_t *)(uintptr_t) "0", 11, 1, 0}};
        *flags |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM;
        nghttp2_submit_trailer(session, id, trailer, 1);
    }
    return (ssize_t)n;
}

static void answer(struct service *s, int32_t id) {
    nghttp2_nv headers[] = {
        {(uint8_t *)(uintptr_t) ":status", (uint8_t *)(uintptr_t) "200", 7, 3, 0}};
    nghttp2_data_provider provider = {.source.ptr = NULL, .read_callback = body};
    if (s->habit == NOT_GRPC) headers[0].value = (uint8_t *)(uintptr_t)s->http_status;
    nghttp2_submit_response(s->session, id, headers, 1, s->habit == NOT_GRPC ? NULL : &provider);
}

static int on_request(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    struct service *s = data;
    int32_t id = frame->hd.stream_id;
    bool begins = frame->hd.type == NGHTTP2_HEADERS,
         ends = frame->hd.flags & NGHTTP2_FLAG_END_STREAM;
    if (frame->hd.type == NGHTTP2_PING && frame->hd.flags & NGHTTP2_FLAG_ACK) {
        assert_memory_equal(frame->ping.opaque_data, "pingping", 8);
        s->pongs++;
    }
    if (begins && s->habit == SAYS_GOODBYE_FIRST)
        nghttp2_submit_goaway(session, NGHTTP2_FLAG_NONE, id > 2 ? id - 2 : 0, NGHTTP2_NO_ERROR, NULL,
                              0);
    if (!ends || (!begins && frame->hd.type != NGHTTP2_DATA)) return 0;
    s->calls++;
    if (s->habit == PINGS &&
        s->pings == s->pongs) { /* as grpc-go does it: one at a time, before it answers */
        nghttp2_submit_ping(session, NGHTTP2_FLAG_NONE, (const uint8_t *)"pingping");
        s->pings++;
    }
    if (s->habit == SAYS_GOODBYE_LATER)
        nghttp2_submit_goaway(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_NO_ERROR, NULL, 0);
    if (s->habit == RESETS)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_INTERNAL_ERROR);
    else if (s->habit == REFUSES)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_REFUSED_STREAM);
    else if (s->habit != SILENT && s->habit != SAYS_GOODBYE_FIRST)
        answer(s, id);
    return 0;
}

static int on_bytes(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *bytes,
                    size_t length, void *data) {
    (void)session, (void)flags, (void)id, (void)bytes;
    ((struct service *)data)->received += length;
    return 0;
}

static ssize_t send_it(nghttp2_session *session, const uint8_t *bytes, size_t length, int flags,
                       void *data) {
    (void)session, (void)flags;
    ssize_t n = send(((struct service *)data)->fd, bytes, length, MSG_NOSIGNAL);
    return n < 0 ? NGHTTP2_ERR_CALLBACK_FAILURE : n;
}

static void *serve(void *data) {
    struct service *s = data;
    uint8_t buffer[16384];
    for (ssize_t n; (n = recv(s->fd, buffer, sizeof buffer, 0)) > 0; s->packets++)
        if (nghttp2_session_mem_recv(s->session, buffer, (size_t)n) != n ||
            nghttp2_session_send(s->session))
            break;
    return NULL;
}

static struct http2 *start_service(struct service *s, enum habit habit) {
    int ends[2];
    nghttp2_session_callbacks *callbacks;
    nghttp2_settings_entry window = {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, 100};
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), 0);
    *s = (struct service){.habit = habit, .fd = ends[1]};
    assert_int_equal(nghttp2_session_callbacks_new(&callbacks), 0);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_request);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_bytes);
    nghttp2_session_callbacks_set_send_callback(callbacks, send_it);
    assert_int_equal(nghttp2_session_server_new(&s->session, callbacks, s), 0);
    nghttp2_session_callbacks_del(callbacks);
    assert_int_equal(
        nghttp2_submit_settings(s->session, NGHTTP2_FLAG_NONE, &window, habit == SMALL_WINDOW), 0);
    assert_int_equal(nghttp2_session_send(s->session), 0);
    assert_int_equal(pthread_create(&s->thread, NULL, serve, s), 0);
    struct http2 *http = http2_open(ends[0], NULL, "server:2379", false, "server:2379");
    assert_non_null(http);
    return http;
}

static void end_service(struct service *s, struct http2 *http) {
    http2_close(http, true);
    pthread_join(s->thread, NULL);
    nghttp2_session_del(s->session);
    close(s->fd);
}

static enum op_result ask(struct http2 *http, size_t size, int ms, size_t *ret_size,
                          pawl_error *error) {
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), ms), .cancel_fd = -1};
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

/* Ports are mixed up: what answers says by its first bytes what it is. */
static void test_what_is_not_etcd_is_named(void **state) {
    (void)state;
    static const char *const said[][2] = {
        {"-ERR unknown command\r\n", "write redis://"},
        {"\x15\x03\x01\x02", "write etcds://"},
        {"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak HTTP/2"}};
    for (int i = 0; i < 3; i++) {
        int ends[2];
        pawl_error error = PAWL_ERROR_INIT;
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), 0);
        struct http2 *http = http2_open(ends[0], NULL, "server:2379", false, "server:2379");
        assert_int_equal(send(ends[1], said[i][0], strlen(said[i][0]), 0), strlen(said[i][0]));
        assert_true(ask(http, 10, 20000, NULL, &error) > OP_REJECTED);
        if (!strstr(error.message, said[i][1])) fail_msg("%s", error.message);
        http2_close(http, true);
        close(ends[1]);
    }
}

static void test_one_after_the_other(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, ANSWERS);
    size_t size;
    for (int i = 0; i < 100; i++) {
        assert_int_equal(ask(http, 10, 5000, &size, &error), OP_OK);
        assert_int_equal(size, 3);
    }
    assert_false(http2_is_unusable(http));
    end_service(&s, http);
    assert_int_equal(s.calls, 100);
    /* each request in one piece; SETTINGS, and that they were understood */
    assert_in_range(s.packets, 100, 102);
}

/* The answer to a ping that follows what we sent goes with a later request, so that a server that
 * measures with them does so from time to time, not with each request. */
static void test_pings_cost_nothing(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, PINGS);
    int64_t began = clock_now_ns();
    for (int i = 0; i < 100; i++)
        assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    poll(NULL, 0, (int)(PING_ACK_DELAY_NS / NS_PER_MS) + 10);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    int64_t due = (clock_now_ns() - began) / PING_ACK_DELAY_NS;
    end_service(&s, http);
    assert_in_range(s.pongs, 1, due);
    assert_in_range(s.packets, 101, 103 + due);
}

/* One that comes by itself asks whether we live: it is answered at once, as is a second one while
 * one is open. */
static void test_a_ping_by_itself_is_answered(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct deadline now = {.at_ns = 0, .cancel_fd = -1};
    struct http2 *http = start_service(&s, ANSWERS);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    /* that its settings were understood */
    while (http2_run_io(http, false, now, &error) == OP_OK)
        continue;
    poll(NULL, 0, (int)(PING_ACK_DELAY_NS / NS_PER_MS) + 10);
    static const uint8_t ping[] = {0,   0,   8,   6,   0,   0,   0,   0,  0,
                                   'p', 'i', 'n', 'g', 'p', 'i', 'n', 'g'};
    assert_int_equal(send(s.fd, ping, sizeof ping, 0), sizeof ping);
    while (http2_run_io(http, false, now, &error) == OP_OK)
        continue;
    assert_true(http->pinged_ns == 0);
    for (int i = 0; i < 2;
         i++) { /* just after a send: the first one waits, the second one does not */
        assert_int_equal(send(s.fd, ping, sizeof ping, 0), sizeof ping);
        while (http2_run_io(http, false, now, &error) == OP_OK)
            continue;
    }
    end_service(&s, http);
    assert_in_range(s.pongs, 2, 3); /* 3: it was not "just after" on a slow machine */
}

/* What the server did not look at surely did not happen. */
static void test_goaway_before_the_call(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, SAYS_GOODBYE_FIRST);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_true(http2_is_unusable(http));
    end_service(&s, http);
}

/* A call that is under way ends well; no other one is begun. */
static void test_goaway_with_a_call_in_flight(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, SAYS_GOODBYE_LATER);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    assert_true(http2_is_unusable(http));
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_FAILED);
    end_service(&s, http);
    assert_int_equal(s.calls, 1);
}

static void test_resets(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, RESETS);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_INDETERMINATE); /* it may have been done */
    end_service(&s, http);
    http = start_service(&s, REFUSES);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_FAILED); /* REFUSED_STREAM: it was not */
    assert_false(http2_is_unusable(http));
    end_service(&s, http);
}

/* Only a status that blames the request says that nothing was done: a proxy that gives up may do so
 * after the service did what was asked. */
static void test_an_answer_that_is_not_grpc(void **state) {
    (void)state;
    static const struct {
        const char *status;
        enum op_result result;
    } answers[] = {{"200", OP_INDETERMINATE}, {"400", OP_FAILED},        {"404", OP_FAILED},
                   {"408", OP_INDETERMINATE}, {"499", OP_INDETERMINATE}, {"502", OP_INDETERMINATE},
                   {"503", OP_INDETERMINATE}, {"504", OP_INDETERMINATE}};
    struct service s;
    for (size_t i = 0; i < sizeof answers / sizeof *answers; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        struct http2 *http = start_service(&s, NOT_GRPC);
        s.http_status = answers[i].status;
        enum op_result result = ask(http, 10, 20000, NULL, &error);
        end_service(&s, http);
        if (result != answers[i].result) fail_msg("HTTP status %s: %d", answers[i].status, result);
        if (!strstr(error.message, answers[i].status)) fail_msg("%s", error.message);
    }
}

static void test_a_stream_that_breaks_off(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, BREAKS_OFF);
    assert_int_equal(ask(http, 10, 20000, NULL, &error), OP_INDETERMINATE);
    end_service(&s, http);
}

/* OK says yes only with the message that belongs to it. One of no bytes is a message. */
static void test_ok_without_a_message(void **state) {
    (void)state;
    struct service s;
    for (enum habit habit = NO_WORDS; habit <= HALF_WORDS; habit++) {
        pawl_error error = PAWL_ERROR_INIT;
        struct http2 *http = start_service(&s, habit);
        assert_int_equal(ask(http, 10, 20000, NULL, &error), OP_INDETERMINATE);
        assert_int_equal(error.code, PAWL_EUNREACHABLE);
        end_service(&s, http);
    }
    pawl_error error = PAWL_ERROR_INIT;
    size_t size = 1;
    struct http2 *http = start_service(&s, EMPTY_MESSAGE);
    assert_int_equal(ask(http, 10, 20000, &size, &error), OP_OK);
    assert_int_equal(size, 0);
    end_service(&s, http);
}

static void test_windows(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, SMALL_WINDOW); /* 100 bytes at a time */
    assert_int_equal(ask(http, 20000, 10000, NULL, &error), OP_OK);
    end_service(&s, http);
    assert_int_equal(s.received, MESSAGE_HEADER_SIZE + 20000);
    http = start_service(&s, BIG_ANSWER); /* more than our own window, again and again */
    for (int i = 0; i < 5; i++) {
        size_t size;
        assert_int_equal(ask(http, 10, 10000, &size, &error), OP_OK);
        assert_int_equal(size, BIG);
    }
    end_service(&s, http);
}

static void test_silence_ends_in_time(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, SILENT);
    int64_t began = clock_now_ns();
    assert_int_equal(ask(http, 10, 200, NULL, &error), OP_INDETERMINATE);
    assert_in_range(clock_now_ns() - began, 200 * NS_PER_MS, 2000 * NS_PER_MS);
    assert_non_null(strstr(error.message, "connecting: the server did not answer in time ("));
    end_service(&s, http);
}

static void test_stream_ids_run_out(void **state) {
    (void)state;
    struct service s;
    pawl_error error = PAWL_ERROR_INIT;
    struct http2 *http = start_service(&s, ANSWERS);
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    assert_int_equal(nghttp2_session_set_next_stream_id(http->session, LAST_STREAM_ID - 3), 0);
    for (int i = 0; i < 2; i++) {
        assert_false(http2_is_unusable(http));
        assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_OK);
    }
    assert_true(http2_is_unusable(http)); /* a new connection, in time */
    assert_int_equal(ask(http, 10, 5000, NULL, &error), OP_FAILED);
    end_service(&s, http);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_what_is_not_etcd_is_named),
        cmocka_unit_test(test_one_after_the_other),
        cmocka_unit_test(test_pings_cost_nothing),
        cmocka_unit_test(test_a_ping_by_itself_is_answered),
        cmocka_unit_test(test_goaway_before_the_call),
        cmocka_unit_test(test_goaway_with_a_call_in_flight),
        cmocka_unit_test(test_resets),
        cmocka_unit_test(test_an_answer_that_is_not_grpc),
        cmocka_unit_test(test_a_stream_that_breaks_off),
        cmocka_unit_test(test_ok_without_a_message),
        cmocka_unit_test(test_windows),
        cmocka_unit_test(test_silence_ends_in_time),
        cmocka_unit_test(test_stream_ids_run_out),
    };
    return cmocka_run_group_tests_name("etcd: wire", tests, NULL, NULL);
}
