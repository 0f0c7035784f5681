/* Any bytes as the bodies of etcd's answers, or as messages of its watch stream. The first byte
 * chooses the question; then each answer is a status byte, two bytes of length, and the body. Below
 * the recipe everything is a double. */
#include "backends/etcd/notify.c" /* whose insides are needed: a hub without a server */
#include "module.h"
#include "tests/fuzz/fuzz.h"

extern const struct backend_ops *const pawl_backend;

static const uint8_t *input;
static size_t input_size;

/* --- the double of http2.h and grpc.h --- */

int http2_fd(const struct http2 *h) {
    return h ? 0 : -1;
}
const char *http2_node(const struct http2 *h) {
    return h ? "a" : "server";
}
struct http2_context http2_set_context(struct http2 *h, const char *verb, const char *name) {
    (void)h;
    return (struct http2_context){verb, name};
}
const char *http2_error_prefix(struct http2 *h) {
    return http2_node(h);
}
bool http2_is_unusable(const struct http2 *h) {
    return h != NULL;
}
bool http2_wants_write(const struct http2 *h) {
    return h != NULL;
}
void http2_close(struct http2 *h, bool quiet) {
    (void)h, (void)quiet;
}
struct http2 *http2_open(int fd, struct tls *tls, const char *authority, bool secure,
                         const char *node) {
    (void)fd, (void)tls, (void)authority, (void)secure, (void)node;
    return NULL;
}
enum op_result http2_run_io(struct http2 *h, bool would_wait, struct deadline deadline,
                            pawl_error *error) {
    (void)h, (void)would_wait, (void)deadline, (void)error;
    return OP_REJECTED;
}

enum op_result date_read(struct backend_conn *s, struct deadline deadline, int64_t *ret_us,
                         pawl_error *error) {
    (void)s, (void)deadline, (void)error;
    *ret_us = clock_wall_us();
    return input_size % 2 ? OP_OK : OP_REJECTED;
}

static bool next_answer(int *ret_status, unsigned char **ret, size_t *ret_size) {
    if (input_size < 3) return false;
    size_t length = (size_t)input[1] << 8 | input[2];
    *ret_status = input[0] % 20;
    input += 3, input_size -= 3;
    if (length > input_size) length = input_size;
    *ret = malloc(length + 1);
    MUST(*ret);
    memcpy(*ret, input, length);
    *ret_size = length;
    input += length, input_size -= length;
    return true;
}

enum op_result grpc_call(struct http2 *h, const char *path, const char *token, const void *message,
                         size_t size, struct deadline deadline, struct grpc_reply *ret,
                         pawl_error *error) {
    (void)h, (void)path, (void)token, (void)deadline;
    MUST(message && size < 100000);
    struct grpc_reply reply = {0};
    if (!next_answer(&reply.status, &reply.body, &reply.size)) {
        error_set(error, PAWL_EUNREACHABLE, "server", "no answer");
        return OP_INDETERMINATE;
    }
    if (reply.status != GRPC_OK) {
        snprintf(reply.message, sizeof reply.message, "%.*s", (int)reply.size, (char *)reply.body);
        free(reply.body);
        reply.body = NULL;
    }
    *ret = reply;
    return OP_OK;
}

bool grpc_stream_open(struct http2 *h, struct grpc_stream *stream, const char *path,
                      const char *token) {
    (void)h, (void)path, (void)token;
    memset(stream, 0, sizeof *stream);
    return true;
}
bool grpc_stream_send(struct http2 *h, struct grpc_stream *stream, const void *message,
                      size_t size) {
    (void)h, (void)stream, (void)size;
    return message != NULL;
}
enum op_result grpc_stream_next(struct http2 *h, struct grpc_stream *stream, unsigned char **ret,
                                size_t *ret_size, pawl_error *error) {
    int status;
    (void)h, (void)stream, (void)error;
    return next_answer(&status, ret, ret_size) ? OP_OK : OP_REJECTED;
}
void grpc_stream_close(struct http2 *h, struct grpc_stream *stream) {
    (void)h, (void)stream;
}

/* --- the questions --- */

static bool each(const struct lock_record *r, void *data) {
    (void)data;
    MUST(r->name && *r->name && r->holder_info && strlen(r->holder_info) <= 256);
    return true;
}
static bool wake(const unsigned char owner[16], void *data) {
    MUST(owner);
    return ++*(int *)data % 2;
}

static struct backend *opened(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("etcd://user:password@localhost/locks/", &url, NULL) == PAWL_OK);
    MUST(pawl_backend->open(url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

static void listening(struct backend *backend) {
    int woken = 0;
    pawl_error error = PAWL_ERROR_INIT;
    struct notifier *h = calloc(1, sizeof *h);
    MUST(h);
    h->epoll = -1;
    h->timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    h->turn = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    h->room = OWN_AT_A_TIME;
    backend->notifier = h;
    backend->watch_id = 0;
    backend->revision = 0;
    for (int i = 1; i <= 3; i++) {
        struct wish wish = {
            .id = next_id(backend), .from = i == 3 ? 40 : 0, .seen = 30, .length = 9};
        memcpy(wish.key, "/locks/n/", 9);
        MUST(add_watch(h, &wish));
    }
    begin_some(backend);
    MUST(h->unsent == 0);
    if (notify_read(backend, wake, &woken, &error) == OP_FAILED)
        MUST(error.code && !backend->notifier);
    notify_close(backend, true);
}

static void ask(struct backend_conn *s, uint8_t request) {
    const struct backend_ops *ops = pawl_backend;
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), 1000), .cancel_fd = -1};
    int64_t lease = 77, left[2] = {0};
    struct backend_lease backend_lease = {.ttl_ms = 6000, .priv = &lease}, fresh = {.ttl_ms = 6000},
                         *leases[2] = {&backend_lease, &backend_lease};
    struct lock_request lock_request = {.name = "n",
                                        .name_len = 1,
                                        .ttl_ms = 6000,
                                        .holder_info = "pid=1",
                                        .lease = &backend_lease};
    struct lock_grant grant = {.request = &lock_request};
    struct lock_busy_info busy = {0};
    struct token_info tokens;
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = OP_OK, each_result[2];
    switch (request) {
    case 0:
    case 1:
    case 2:
        result = ops->acquire(s, &lock_request, request > 0, deadline, &grant, &busy, &error);
        if (result == OP_REJECTED && request == 2)
            result = ops->acquire(s, &lock_request, true, deadline, &grant, &busy, &error);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        if (result != OP_OK) {
            if (result != OP_REJECTED) MUST(error.code && error.message[0]);
            result = ops->cancel(s, &lock_request, deadline, &error);
            break;
        }
        MUST(grant.token > 0 && grant.token < UINT64_C(1) << 53 && !lock_request.priv);
        grant.request = &lock_request;
        ops->verify(s, &grant, deadline, &error);
        result =
            ops->release(s, (struct lock_grant *const[]){&grant}, 1, deadline, each_result, &error);
        ops->free_grant(&grant, false);
        break;
    case 3:
        result = ops->renew(s, leases, 2, deadline, each_result, left, &error);
        break;
    case 4:
        result = ops->create_lease(s, &fresh, deadline, left, &error);
        if (result == OP_OK) MUST(left[0] > 0);
        ops->free_lease(&fresh);
        break;
    case 5:
        result = ops->revoke_lease(s, &backend_lease, deadline, &error);
        break;
    case 6:
        result = ops->list(s, "n", each, NULL, deadline, &error);
        break;
    case 7:
        result = ops->list(s, NULL, each, NULL, deadline, &error);
        break;
    default:
        result = ops->tokens(s, request == 8, 5, deadline, &tokens, &error);
    }
    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
    free(lock_request.priv);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = opened();
    if (size < 1 || size > 60000) return 0;
    input = data + 1;
    input_size = size - 1;
    struct backend_conn s = {.backend = backend, .admitted = data[0] & 16};
    for (char drained[4096]; read(backend->wish_read, drained, sizeof drained) > 0;)
        continue;
    if (data[0] % 16 >= 10)
        listening(backend);
    else
        ask(&s, data[0] % 16);
    return 0;
}
