/* Fuzzes the etcd backend with arbitrary replies and watch messages. The first byte selects the
 * operation. Each reply then consists of a status byte, a two-byte length and a body. */
#include "backends/etcd/notify.c" /* included to build a notifier without a server */
#include "module.h"
#include "tests/fuzz/fuzz.h"

extern const struct backend_ops *const pawl_backend;

static const uint8_t *input;
static size_t input_size;

/* These stubs replace the transport and take their replies from the input. */

int http2_fd(const struct http2 *http) {
    return http ? 0 : -1;
}

const char *http2_node(const struct http2 *http) {
    return http ? "a" : "server";
}

struct http2_context http2_set_context(struct http2 *http, const char *action, const char *name) {
    (void)http;
    return (struct http2_context){action, name};
}

const char *http2_error_prefix(struct http2 *http) {
    return http2_node(http);
}

bool http2_is_unusable(const struct http2 *http) {
    return http != NULL;
}

bool http2_wants_write(const struct http2 *http) {
    return http != NULL;
}

void http2_close(struct http2 *http, bool quiet) {
    (void)http;
    (void)quiet;
}

struct http2 *http2_open(int fd, struct tls *tls, const char *authority, bool secure,
                         const char *node) {
    (void)fd;
    (void)tls;
    (void)authority;
    (void)secure;
    (void)node;
    return NULL;
}

enum op_result http2_run_io(struct http2 *http, bool may_block, struct deadline deadline,
                            pawl_error *error) {
    (void)http;
    (void)may_block;
    (void)deadline;
    (void)error;
    return OP_REJECTED;
}

enum op_result server_clock_read(struct backend_conn *conn, struct deadline deadline,
                                 int64_t *ret_us, pawl_error *error) {
    (void)conn;
    (void)deadline;
    (void)error;
    *ret_us = clock_wall_us();
    return input_size % 2 ? OP_OK : OP_REJECTED;
}

static bool next_reply(int *ret_status, unsigned char **ret, size_t *ret_size) {
    if (input_size < 3) return false;
    size_t length = (size_t)input[1] << 8 | input[2];
    *ret_status = input[0] % 20;
    input += 3;
    input_size -= 3;
    if (length > input_size) length = input_size;
    *ret = malloc(length + 1);
    MUST(*ret);
    memcpy(*ret, input, length);
    *ret_size = length;
    input += length;
    input_size -= length;
    return true;
}

enum op_result grpc_call(struct http2 *http, const char *path, const char *token,
                         const void *message, size_t size, struct deadline deadline,
                         struct grpc_reply *ret, pawl_error *error) {
    (void)http;
    (void)path;
    (void)token;
    (void)deadline;

    MUST(message && size < 100000);
    struct grpc_reply reply = {0};
    if (!next_reply(&reply.status, &reply.body, &reply.size)) {
        error_set(error, PAWL_EUNREACHABLE, "server", "no reply");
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

bool grpc_stream_open(struct http2 *http, struct grpc_stream *stream, const char *path,
                      const char *token) {
    (void)http;
    (void)path;
    (void)token;
    memset(stream, 0, sizeof *stream);
    return true;
}

bool grpc_stream_send(struct http2 *http, struct grpc_stream *stream, const void *message,
                      size_t size) {
    (void)http;
    (void)stream;
    (void)size;
    return message != NULL;
}

enum op_result grpc_stream_next(struct http2 *http, struct grpc_stream *stream, unsigned char **ret,
                                size_t *ret_size, pawl_error *error) {
    int status;
    (void)http;
    (void)stream;
    (void)error;
    return next_reply(&status, ret, ret_size) ? OP_OK : OP_REJECTED;
}

void grpc_stream_close(struct http2 *http, struct grpc_stream *stream) {
    (void)http;
    (void)stream;
}

static bool check_record(const struct lock_record *record, void *data) {
    (void)data;
    MUST(record->name && *record->name && record->holder_info &&
         strlen(record->holder_info) <= 256);
    return true;
}

static bool wake(const unsigned char owner[16], void *data) {
    MUST(owner);
    return ++*(int *)data % 2;
}

static struct backend *shared_backend(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("etcd://user:password@localhost/locks/", &url, NULL) == PAWL_OK);
    MUST(pawl_backend->open(url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

static void fuzz_notifier(struct backend *backend) {
    int woken = 0;
    pawl_error error = PAWL_ERROR_INIT;
    struct notifier *notifier = calloc(1, sizeof *notifier);

    MUST(notifier);
    notifier->epoll = -1;
    notifier->probe_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    notifier->refill_timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    notifier->budget = HOLDER_WATCHES_PER_S;
    backend->notifier = notifier;
    backend->last_watch_id = 0;
    backend->revision = 0;

    for (int i = 1; i <= 3; i++) {
        struct watch_request request = {.id = next_watch_id(backend),
                                        .start_revision = i == 3 ? 40 : 0,
                                        .seen_revision = 30,
                                        .length = 9};
        memcpy(request.key, "/locks/n/", 9);
        MUST(add_watch(notifier, &request));
    }

    start_holder_watches(backend);
    MUST(notifier->unsent == 0);
    if (notify_read(backend, wake, &woken, &error) == OP_FAILED)
        MUST(error.code && !backend->notifier);
    notify_close(backend, true);
}

/* The corpus depends on these values. */
enum {
    TRY_LOCK,
    JOIN_QUEUE,
    RECHECK_QUEUE,
    RENEW,
    CREATE_LEASE,
    REVOKE_LEASE,
    INSPECT,
    LIST,
    ADVANCE_TOKENS,
    GET_TOKENS,
    N_OPERATIONS
};

static void fuzz_operation(struct backend_conn *conn, uint8_t operation) {
    const struct backend_ops *ops = pawl_backend;
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), 1000), .cancel_fd = -1};
    int64_t lease = 77;
    int64_t remaining_ms[2] = {0};
    struct backend_lease backend_lease = {.ttl_ms = 6000, .priv = &lease};
    struct backend_lease fresh = {.ttl_ms = 6000};
    struct backend_lease *leases[2] = {&backend_lease, &backend_lease};
    struct lock_request lock_request = {.name = "n",
                                        .name_len = 1,
                                        .ttl_ms = 6000,
                                        .holder_info = "pid=1",
                                        .lease = &backend_lease};
    struct lock_grant grant = {.request = &lock_request};
    struct lock_busy_info busy = {0};
    struct token_info tokens;
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = OP_OK;
    enum op_result results[2];

    switch (operation) {
    case TRY_LOCK:
    case JOIN_QUEUE:
    case RECHECK_QUEUE:
        result = ops->acquire(conn, &lock_request, operation != TRY_LOCK, deadline, &grant, &busy,
                              &error);
        if (result == OP_REJECTED && operation == RECHECK_QUEUE)
            result = ops->acquire(conn, &lock_request, true, deadline, &grant, &busy, &error);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        if (result != OP_OK) {
            if (result != OP_REJECTED) MUST(error.code && error.message[0]);
            result = ops->cancel(conn, &lock_request, deadline, &error);
            break;
        }
        MUST(grant.token > 0 && grant.token < UINT64_C(1) << 53 && !lock_request.priv);
        grant.request = &lock_request;
        ops->verify(conn, &grant, deadline, &error);
        result =
            ops->release(conn, (struct lock_grant *const[]){&grant}, 1, deadline, results, &error);
        ops->free_grant(&grant, false);
        break;
    case RENEW:
        result = ops->renew(conn, leases, 2, deadline, results, remaining_ms, &error);
        break;
    case CREATE_LEASE:
        result = ops->create_lease(conn, &fresh, deadline, remaining_ms, &error);
        if (result == OP_OK) MUST(remaining_ms[0] > 0);
        ops->free_lease(&fresh);
        break;
    case REVOKE_LEASE:
        result = ops->revoke_lease(conn, &backend_lease, deadline, &error);
        break;
    case INSPECT:
        result = ops->list(conn, "n", check_record, NULL, deadline, &error);
        break;
    case LIST:
        result = ops->list(conn, NULL, check_record, NULL, deadline, &error);
        break;
    default:
        result = ops->tokens(conn, operation == ADVANCE_TOKENS, 5, deadline, &tokens, &error);
    }

    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
    free(lock_request.priv);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = shared_backend();
    if (size < 1 || size > 60000) return 0;

    input = data + 1;
    input_size = size - 1;
    struct backend_conn conn = {.backend = backend, .ready_to_grant = data[0] & 16};
    for (char drained[4096]; read(backend->watch_pipe_read, drained, sizeof drained) > 0;)
        continue;
    if (data[0] % 16 >= N_OPERATIONS)
        fuzz_notifier(backend);
    else
        fuzz_operation(&conn, data[0] % 16);
    return 0;
}
