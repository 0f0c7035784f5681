/* Any bytes as the answers of all three instances. The first byte chooses the question. */
#include "backends/redlock/conn.h"
#include "module.h"
#include "os/clock.h"
#include "tests/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

extern const struct backend_ops *const pawl_backend;

static bool each(const struct lock_record *r, void *data) {
    (void)data;
    MUST(r->name && r->holder_info);
    return true;
}

/* Nobody listens at those: a connection that ended is not made again. */
static struct backend *opened(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", &url, NULL) == PAWL_OK);
    MUST(pawl_backend->open(url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

static void ask(struct backend_conn *s, int request) {
    const struct backend_ops *ops = pawl_backend;
    struct deadline deadline = {clock_after_ms(clock_now_ns(), 100), -1};
    struct lock_request lock_request = {
        .name = "nightly", .name_len = 7, .ttl_ms = 15000, .holder_info = "host=h"};
    struct lock_grant grant = {.request = &lock_request, .token = 1796043852700012};
    struct backend_lease lease = {.ttl_ms = 15000, .grant = &grant}, *leases[] = {&lease, &lease};
    struct lock_grant *grants[] = {&grant, &grant};
    struct lock_busy_info busy = {.wake_fd = -1};
    struct token_info tokens;
    enum op_result result = OP_OK, each_result[2];
    int64_t left[2];
    pawl_error error = PAWL_ERROR_INIT;
    switch (request) {
    case 0:
    case 1:
        result = ops->acquire(s, &lock_request, request, deadline, &grant, &busy, &error);
        if (result == OP_OK) MUST(grant.token > 0);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        if (result == OP_OK) ops->free_grant(&grant, false);
        break;
    case 2:
        result = ops->cancel(s, &lock_request, deadline, &error);
        break;
    case 3:
        result = ops->release(s, grants, 2, deadline, each_result, &error);
        break;
    case 4:
        result = ops->renew(s, leases, 2, deadline, each_result, left, &error);
        for (int i = 0; i < 2; i++)
            MUST(each_result[i] <= OP_INDETERMINATE);
        break;
    case 5:
        result = ops->verify(s, &grant, deadline, &error);
        break;
    case 6:
        result = ops->list(s, "nightly", each, NULL, deadline, &error);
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
    int ends[NODES_MAX][2];
    if (size < 1 || size > 60000) return 0;
    struct backend_conn *s = calloc(1, sizeof *s + 3 * sizeof *s->nodes);
    MUST(s);
    s->backend = backend;
    s->lock_name = "";
    strcpy(s->epoch, "0000000000000001.aaaaaaaaaaaaaaaa");
    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *p = &s->nodes[i];
        MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, ends[i]) == 0);
        MUST(write(ends[i][1], data + 1, size - 1) == (ssize_t)size - 1 &&
             shutdown(ends[i][1], SHUT_WR) == 0);
        node_init(p, &backend->config, &backend->config.hosts[i]);
        MUST(resp_open(&p->resp, ends[i][0], NULL, p->name, "pawl:"));
        p->state = data[0] & 16 ? NODE_HANDSHAKE : NODE_READY;
        memcpy(p->epoch, s->epoch, sizeof p->epoch);
        atomic_store(&backend->slow[i], false);
    }
    ask(s, data[0] % 16 % 9);
    for (int i = 0; i < backend->node_count; i++)
        close(ends[i][1]);
    redlock_disconnect(s, true);
    return 0;
}
