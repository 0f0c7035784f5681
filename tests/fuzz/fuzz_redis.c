/* Any bytes as the answers of a Redis server, or as its messages to the hub. The first byte chooses
 * the question. */
#include "backends/redis/notify.c" /* whose insides are needed: a hub without a server */
#include "module.h"
#include "tests/fuzz/fuzz.h"
#include <sys/socket.h>

extern const struct backend_ops *const pawl_backend;

static bool each(const struct lock_record *r, void *data) {
    (void)data;
    MUST(r->name && r->holder_info);
    return true;
}
static bool wake(const unsigned char owner[16], void *data) {
    (void)owner;
    return ++*(int *)data > 0;
}

static struct backend *opened(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("redis://localhost", &url, NULL) == PAWL_OK);
    MUST(pawl_backend->open(url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

static void notifier(struct backend *backend, const uint8_t *data, size_t size) {
    char text[256];
    int woken = 0;
    struct notifier *h = calloc(1, sizeof *h);
    MUST(h);
    h->resp.fd = h->epoll_fd = -1;
    h->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    (void)backend;
    for (size_t i = 0; i < size;) { /* a message a line */
        size_t n = 0;
        while (i < size && data[i] != '\n' && n < sizeof text - 1)
            text[n++] = (char)data[i++];
        text[n] = 0;
        handle_message(h, text, wake, &woken);
        i++;
    }
    MUST(h->n_retries <= h->capacity);
    free_notifier(h, true);
}

static void ask(struct backend_conn *s, uint8_t request, const char *name) {
    const struct backend_ops *ops = pawl_backend;
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), 1000), .cancel_fd = -1};
    struct lock_request lock_request = {
        .name = name, .name_len = strlen(name), .ttl_ms = 1000, .holder_info = "pid=1"};
    struct lock_grant grant = {.request = &lock_request, .token = 77},
                      *grants[2] = {&grant, &grant};
    struct backend_lease lease = {.ttl_ms = 1000, .grant = &grant}, *leases[2] = {&lease, &lease};
    struct lock_busy_info busy = {0};
    struct token_info tokens;
    enum op_result result = OP_OK, each_result[2];
    int64_t left[2];
    pawl_error error = PAWL_ERROR_INIT;
    switch (request % 9) {
    case 0:
    case 1:
        result = ops->acquire(s, &lock_request, request % 9, deadline, &grant, &busy, &error);
        if (result == OP_OK) MUST(grant.token > 0 && grant.remaining_ms > 0);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        break;
    case 2:
        result = ops->cancel(s, &lock_request, deadline, &error);
        break;
    case 3:
        result = ops->release(s, grants, 2, deadline, each_result, &error);
        break;
    case 4:
        result = ops->renew(s, leases, 2, deadline, each_result, left, &error);
        break;
    case 5:
        result = ops->verify(s, &grant, deadline, &error);
        break;
    case 6:
        result = ops->list(s, name, each, NULL, deadline, &error);
        break;
    case 7:
        result = ops->list(s, NULL, each, NULL, deadline, &error);
        break;
    default:
        result = ops->tokens(s, true, 5, deadline, &tokens, &error);
    }
    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = opened();
    int ends[2];
    if (size < 1 || size > 60000) return 0;
    if (data[0] % 10 == 9) {
        notifier(backend, data + 1, size - 1);
        return 0;
    }
    MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, ends) == 0);
    MUST(write(ends[1], data + 1, size - 1) == (ssize_t)size - 1 &&
         shutdown(ends[1], SHUT_WR) == 0);
    struct backend_conn conn = {.backend = backend,
                                .counter_key = "pawl:%n:0123456789012345678901234567890123456789",
                                .counter_key_length = 48};
    MUST(resp_open(&conn.resp, ends[0], NULL, "server", "pawl:"));
    ask(&conn, data[0] % 10, "nightly");
    resp_close(&conn.resp, true);
    close(ends[1]);
    return 0;
}
