/* Fuzzes the etcd backend with arbitrary replies and watch messages. The first byte selects the
 * operation. Each reply then consists of a status byte, a two-byte length and a body. */
#include "backends/etcd/cluster.h"
#include "backends/etcd/conn.h"
#include "backends/etcd/notify.h"
#include "module.h"
#include "tests/c/fuzz/etcd_transport.h"
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/blocking.h"
#include <stdio.h>
#include <string.h>
#include <unistd.h>

extern const struct backend_ops etcd_backend;

static const uint8_t *input;
static size_t input_size;

bool etcd_next_reply(int *ret_status, unsigned char **ret, size_t *ret_size) {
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

static bool check_record(const struct lock_record *record, void *data) {
    (void)data;
    MUST(record->name && *record->name && record->holder_info && record->overdue_ms >= 0);
    return true;
}

static int n_wakeups;

static bool wake(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    MUST(waker && owner && at_ns == WAKE_NOW);
    return ++n_wakeups % 2;
}

static struct backend *shared_backend(void) {
    static struct backend *backend;
    static struct url *url;
    if (backend) return backend;
    MUST(url_parse("etcd://user:password@localhost/locks/", &url, NULL) == PAWL_OK);
    MUST(etcd_open(url, NULL, &backend, NULL) == OP_OK);
    return backend;
}

static void fuzz_notifier(struct backend_conn *conn) {
    struct waker waker = {wake};
    pawl_error error = PAWL_ERROR_INIT;
    n_wakeups = 0;
    conn->backend->inbox.last_id = 0; /* The corpus refers to the first IDs. */
    MUST(etcd_notify_start(conn, &waker, &error) == OP_OK);

    const unsigned char owner[16] = {0};
    for (int id = 1; id <= 4; id++)
        MUST(etcd_notify_add_watch(conn->backend, owner, "/locks/n/", 9,
                                   id < 4 ? 30 : WATCH_OF_HOLDER) == id);

    if (etcd_process(conn, NULL, &error) != CONN_OK) MUST(error.code);
    struct wait_set set = WAIT_SET_INIT;
    etcd_notify_wait_set(conn, &set);
    MUST(set.wake_at_ns > 0);
    etcd_disconnect(conn, CLOSE_NORMAL);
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
    const struct backend_ops *ops = &etcd_backend;
    struct deadline deadline = {.at_ns = INT64_MAX, .cancel_fd = -1};
    int64_t lease = 77;
    int64_t remaining_ms[1] = {0};
    struct backend_lease backend_lease = {.ttl_ms = 6000, .priv = &lease};
    struct backend_lease fresh = {.ttl_ms = 6000};
    struct backend_lease *leases[] = {&backend_lease};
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
    enum op_result results[1];

    switch (operation) {
    case TRY_LOCK:
    case JOIN_QUEUE:
    case RECHECK_QUEUE:
        result = blocking_acquire(ops, &conn, &lock_request, operation != TRY_LOCK, deadline,
                                  &grant, &busy, &error);
        if (result == OP_REJECTED && operation == RECHECK_QUEUE)
            result =
                blocking_acquire(ops, &conn, &lock_request, true, deadline, &grant, &busy, &error);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        if (result != OP_OK) {
            if (result != OP_REJECTED) MUST(error.code && error.message[0]);
            result = blocking_cancel(ops, &conn, &lock_request, deadline, &error);
            break;
        }
        MUST(grant.token > 0 && grant.token < UINT64_C(1) << 53 && !lock_request.priv);
        grant.request = &lock_request;
        blocking_verify(ops, &conn, &grant, deadline, &error);
        result = blocking_release(ops, &conn, &grant, deadline, &error);
        ops->lock->free_grant(&grant, false);
        break;
    case RENEW:
        result = blocking_renew(ops, &conn, leases, 1, deadline, results, remaining_ms, &error);
        break;
    case CREATE_LEASE:
        result = blocking_create_lease(ops, &conn, &fresh, deadline, remaining_ms, &error);
        if (result == OP_OK) MUST(remaining_ms[0] > 0);
        ops->lease->free(&fresh);
        break;
    case REVOKE_LEASE:
        result = blocking_revoke_lease(ops, &conn, &backend_lease, deadline, &error);
        break;
    case INSPECT:
        result = ops->admin->list(conn, "n", check_record, NULL, deadline, &error);
        break;
    case LIST:
        result = ops->admin->list(conn, NULL, check_record, NULL, deadline, &error);
        break;
    default:
        result =
            ops->admin->tokens(conn, operation == ADVANCE_TOKENS, 5, deadline, &tokens, &error);
    }

    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
    ops->lock->free_request(&lock_request, false);
    blocking_disconnect(ops, &conn);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = shared_backend();
    if (size < 1 || size > 60000) return 0;

    input = data + 1;
    input_size = size - 1;
    struct backend_conn *conn = calloc(1, sizeof *conn);
    MUST(conn);
    conn->backend = backend;
    conn->ready_to_grant = data[0] & 16;
    if (data[0] % 16 >= N_OPERATIONS)
        fuzz_notifier(conn);
    else
        fuzz_operation(conn, data[0] % 16);
    return 0;
}
