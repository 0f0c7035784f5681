/* Fuzzes the Redlock backend with arbitrary replies, the same from all three nodes. The first byte
 * selects the operation. */
#include "backends/redlock/conn.h"
#include "backends/redlock/grant.h"
#include "module.h"
#include "os/clock.h"
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/blocking.h"
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

extern const struct backend_ops redlock_backend;

static bool check_record(const struct lock_record *record, void *data) {
    (void)data;
    MUST(record->name && record->holder_info);
    return true;
}

/* No server listens on these ports, so every reconnect fails. */
static struct backend *get_backend(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", &url, NULL) == PAWL_OK);
    MUST(blocking_open(&redlock_backend, url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

static void run_operation(struct backend_conn **conn, int operation) {
    const struct backend_ops *ops = &redlock_backend;
    struct deadline deadline = {clock_after_ms(clock_now_ns(), 100), -1};
    struct lock_request lock_request = {
        .name = "nightly", .name_len = 7, .ttl_ms = 15000, .holder_info = "host=h"};
    struct lock_grant grant = {.request = &lock_request, .token = 1796043852700012};
    struct backend_lease lease = {.ttl_ms = 15000, .grant = &grant};
    struct backend_lease *leases[] = {&lease, &lease};
    struct lock_grant acquired = {0};
    struct lock_busy_info busy = {.wake_fd = -1};
    struct token_info tokens;
    enum op_result result = OP_OK;
    enum op_result results[2];
    int64_t remaining_ms[2];
    pawl_error error = PAWL_ERROR_INIT;

    lock_request.priv = calloc(1, sizeof(struct redlock_request));
    MUST(lock_request.priv);
    struct redlock_grant *state = redlock_grant_new(get_backend(), &lock_request);
    MUST(state);
    state->token = grant.token;
    grant.priv = state;

    switch (operation) {
    case 0:
    case 1:
        result = blocking_acquire(ops, conn, &lock_request, operation, deadline, &acquired, &busy,
                                  &error);
        if (result == OP_OK) MUST(acquired.token > 0);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        if (result == OP_OK) ops->lock->free_grant(&acquired, false);
        break;
    case 2:
        result = blocking_cancel(ops, conn, &lock_request, deadline, &error);
        break;
    case 3:
        result = blocking_release(ops, conn, &grant, deadline, &error);
        break;
    case 4:
        result = blocking_renew(ops, conn, leases, 2, deadline, results, remaining_ms, &error);
        for (int i = 0; i < 2 && result == OP_OK; i++)
            MUST(results[i] <= OP_INDETERMINATE);
        break;
    case 5:
        result = blocking_verify(ops, conn, &grant, deadline, &error);
        break;
    case 6:
        result = ops->admin->list(*conn, "nightly", check_record, NULL, deadline, &error);
        break;
    case 7:
        result = ops->admin->list(*conn, NULL, check_record, NULL, deadline, &error);
        break;
    default:
        result = ops->admin->tokens(*conn, true, 5, deadline, &tokens, &error);
    }

    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
    ops->lock->free_grant(&grant, false);
    ops->lock->free_request(&lock_request, false);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = get_backend();
    int sockets[NODES_MAX][2];

    if (size < 1 || size > 60000) return 0;
    struct backend_conn *conn = redlock_new_conn(backend);
    MUST(conn);
    backend->slow = 0;

    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, sockets[i]) == 0);
        MUST(write(sockets[i][1], data + 1, size - 1) == (ssize_t)size - 1 &&
             shutdown(sockets[i][1], SHUT_WR) == 0);
        node->link.config = &backend->config;
        MUST(resp_open(&node->link.resp, sockets[i][0], NULL, "node", "pawl:"));
        node->link.state = data[0] & 16 ? LINK_HANDSHAKE : LINK_READY;
        node->ready = true;
        strcpy(node->epoch, "0000000000000001.aaaaaaaaaaaaaaaa");
    }

    run_operation(&conn, data[0] % 16 % 9);
    for (int i = 0; i < backend->node_count; i++)
        close(sockets[i][1]);
    blocking_disconnect(&redlock_backend, &conn);
    return 0;
}
