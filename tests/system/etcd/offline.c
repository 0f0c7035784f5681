/* Tests that link the backend's sources directly and need no etcd server. */
#include "backends/etcd/etcd.h"
#include "base/url.h"
#include "module.h"
#include "os/clock.h"
#include <fcntl.h>
#include <netinet/in.h>
#include <nghttp2/nghttp2.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

extern const struct backend_ops *const pawl_backend;

static struct backend *open_backend(struct url **ret_url) {
    struct backend *backend = NULL;
    assert_int_equal(url_parse("etcd://localhost/locks/", ret_url, NULL), PAWL_OK);
    assert_int_equal(pawl_backend->open(*ret_url, &backend, NULL), OP_OK);
    return backend;
}

/* No notifier reads the pipe. It must grow, and then reject the requests that do not fit. */
static void test_full_pipe_never_drops_accepted_watch_requests(void **state) {
    (void)state;
    struct url *url;
    struct backend *backend = open_backend(&url);
    const unsigned char owner[16] = {1};
    const unsigned char key[] = "/locks/n/1";
    char packet[4096];
    int accepted = 0;
    int read_back = 0;
    int probe[2];

    for (int i = 0; i < 1000; i++)
        accepted += notify_add_watch(backend, owner, key, sizeof key - 1, 1) != 0;
    while (read(backend->watch_pipe_read, packet, sizeof packet) > 0)
        read_back++;
    assert_int_equal(accepted, read_back);
    assert_int_equal(pipe(probe), 0);

    /* The pipe can grow only if this user is below the kernel's pipe memory limit. */
    if (fcntl(probe[1], F_SETPIPE_SZ, 1 << 20) > 0) assert_in_range(accepted, 100, 1000);
    close(probe[0]);
    close(probe[1]);

    /* The drained pipe accepts requests again. */
    assert_true(notify_add_watch(backend, owner, key, sizeof key - 1, 1) != 0);
    pawl_backend->close(backend, false);
    url_free(url);
}

static void test_failed_batch_release_marks_rest_indeterminate(void **state) {
    (void)state;
    struct url *url;
    struct backend *backend = open_backend(&url);
    struct deadline deadline = {.at_ns = INT64_MAX, .cancel_fd = -1};
    int sockets[2];
    int64_t lease = 77;
    struct backend_lease backend_lease = {.ttl_ms = 6000, .priv = &lease};
    struct lock_request request = {
        .name = "n", .name_len = 1, .ttl_ms = 6000, .lease = &backend_lease};
    struct queue_entry entry = {.revision = 5, .token = 5};
    struct lock_grant first = {.request = &request, .token = 5, .priv = &entry};
    struct lock_grant second = first;
    enum op_result results[2] = {OP_OK, OP_OK};
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, sockets), 0);
    close(sockets[1]);
    struct backend_conn conn = {
        .backend = backend,
        .http = http2_open(sockets[0], NULL, "server:2379", false, "server:2379")};
    assert_non_null(conn.http);
    assert_true(pawl_backend->release(&conn, (struct lock_grant *const[]){&first, &second}, 2,
                                      deadline, results, &error) > OP_REJECTED);
    assert_true(results[0] > OP_REJECTED);
    assert_int_equal(results[1], OP_INDETERMINATE);

    http2_close(conn.http, true);
    pawl_backend->close(backend, false);
    url_free(url);
}

/* Like a newer etcd, this fake server sends nothing on an idle watch stream. */

static int on_path(nghttp2_session *conn, const nghttp2_frame *frame, const uint8_t *name,
                   size_t name_length, const uint8_t *value, size_t length, uint8_t flags,
                   void *data) {
    nghttp2_nv response[] = {
        {(uint8_t *)(uintptr_t) ":status", (uint8_t *)(uintptr_t) "200", 7, 3, 0},
        {(uint8_t *)(uintptr_t) "grpc-status", (uint8_t *)(uintptr_t) "0", 11, 1, 0}};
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

static void test_idle_watch_stream_stays_open(void **state) {
    (void)state;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    pthread_t thread;
    char text[64];
    struct url *url;
    struct backend *backend;
    pawl_error error = PAWL_ERROR_INIT;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    assert_int_equal(bind(listener, (struct sockaddr *)&address, size) | listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);
    assert_int_equal(pthread_create(&thread, NULL, serve, &listener), 0);

    snprintf(text, sizeof text, "etcd://127.0.0.1:%d", ntohs(address.sin_port));
    assert_int_equal(url_parse(text, &url, NULL), PAWL_OK);
    assert_int_equal(pawl_backend->open(url, &backend, NULL), OP_OK);

    int64_t now = clock_now_ns();
    int64_t end = clock_after_ms(now, 9500);
    assert_int_equal(notify_open(backend, (struct deadline){.at_ns = end, .cancel_fd = -1}, &error),
                     OP_OK);

    while (clock_wait_fd(notify_fd(backend), POLLIN, end, -1) == 1)
        if (notify_read(backend, NULL, NULL, &error) != OP_OK) fail_msg("%s", error.message);
    notify_close(backend, false);
    pthread_join(thread, NULL);
    close(listener);
    pawl_backend->close(backend, false);
    url_free(url);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_full_pipe_never_drops_accepted_watch_requests),
        cmocka_unit_test(test_failed_batch_release_marks_rest_indeterminate),
        cmocka_unit_test(test_idle_watch_stream_stays_open),
    };
    return cmocka_run_group_tests_name("etcd: offline", tests, NULL, NULL);
}
