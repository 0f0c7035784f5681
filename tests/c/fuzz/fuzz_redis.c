/* Fuzzes the Redis backend with arbitrary replies and notifications. The first byte selects the
 * operation. */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "module.h"
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/blocking.h"
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

extern const struct backend_ops redis_backend;

static bool check_record(const struct lock_record *record, void *data) {
    (void)data;
    MUST(record->name && record->holder_info);
    return true;
}

static bool check_wakeup(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    MUST(waker && owner);
    MUST(at_ns >= 0 && at_ns <= clock_after_ms(clock_now_ns(), MAX_RETRY_MS + EXPIRY_MARGIN_MS));
    return true;
}

static struct backend *get_backend(void) {
    static struct backend *backend;
    struct url *url = NULL;
    if (backend) return backend;
    MUST(url_parse("redis://localhost", &url, NULL) == PAWL_OK);
    MUST(blocking_open(&redis_backend, url, &backend, NULL) == OP_OK);
    url_free(url);
    return backend;
}

/* Each line is one message, and the links take turns. A quorum selects the rules of Redlock. */
static void feed_subscriber(const uint8_t *data, size_t size, int quorum) {
    static struct resp_link links[3];
    struct resp_link *const pointers[] = {&links[0], &links[1], &links[2]};
    struct waker waker = {check_wakeup};
    struct resp_subscriber *subscriber = resp_subscriber_new(pointers, 3, quorum, &waker, NULL);
    MUST(subscriber);

    char text[256];
    redisReply payload = {.str = text};
    redisReply message = {.element = (redisReply *[]){NULL, NULL, &payload}};
    for (size_t i = 0, line = 0; i < size; i++, line++) {
        size_t n = 0;
        while (i < size && data[i] != '\n' && n < sizeof text - 1)
            text[n++] = (char)data[i++];
        text[n] = 0;

        struct resp_outcome outcome = {.link = &links[line % 3], .reply = &message};
        outcome.link->on_message(&outcome, outcome.link->message_data);
    }
    resp_subscriber_free(subscriber);
}

/* Only updates the view. A request would connect to the addresses in the input. */
static void feed_cluster(struct backend *backend, struct resp_conn *input) {
    struct redis_node seed = {.address = {"seed", 1}};
    struct redis_cluster *cluster = redis_cluster_new(backend, &backend->config, &seed);
    MUST(cluster);

    for (redisReply *next; resp_poll_reply(input, &next, NULL) == OP_OK;) {
        AUTO_REPLY reply = next;
        if (reply->type == REDIS_REPLY_ERROR)
            redis_cluster_redirect(cluster, &seed, reply->str);
        else
            redis_cluster_update(cluster, &seed, reply);
    }

    for (int slot = 0; slot < CLUSTER_SLOTS; slot++)
        MUST(cluster->owner[slot] < cluster->n_nodes);
    redis_cluster_free(cluster);
}

static void run_operation(struct backend_conn **conn, uint8_t operation, const char *name) {
    const struct backend_ops *ops = &redis_backend;
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), 1000), .cancel_fd = -1};
    struct lock_request lock_request = {
        .name = name, .name_len = strlen(name), .ttl_ms = 1000, .holder_info = "pid=1"};
    struct lock_grant grant = {.request = &lock_request, .token = 77};
    struct backend_lease lease = {.ttl_ms = 1000, .grant = &grant};
    struct backend_lease *leases[2] = {&lease, &lease};
    struct lock_busy_info busy = {0};
    struct token_info tokens;
    enum op_result result = OP_OK;
    enum op_result results[2];
    int64_t remaining_ms[2];
    pawl_error error = PAWL_ERROR_INIT;

    switch (operation % 9) {
    case 0:
    case 1:
        result = blocking_acquire(ops, conn, &lock_request, operation % 9, deadline, &grant, &busy,
                                  &error);
        if (result == OP_OK) MUST(grant.token > 0 && grant.remaining_ms > 0);
        if (result == OP_REJECTED) MUST(busy.retry_after_ms > 0 && busy.wake_fd == -1);
        break;
    case 2:
        result = blocking_cancel(ops, conn, &lock_request, deadline, &error);
        break;
    case 3:
        result = blocking_release(ops, conn, &grant, deadline, &error);
        break;
    case 4:
        result = blocking_renew(ops, conn, leases, 2, deadline, results, remaining_ms, &error);
        break;
    case 5:
        result = blocking_verify(ops, conn, &grant, deadline, &error);
        break;
    case 6:
        result = ops->admin->list(*conn, name, check_record, NULL, deadline, &error);
        break;
    case 7:
        result = ops->admin->list(*conn, NULL, check_record, NULL, deadline, &error);
        break;
    default:
        result = ops->admin->tokens(*conn, true, 5, deadline, &tokens, &error);
    }

    if (result == OP_FAILED || result == OP_INDETERMINATE) MUST(error.code && error.message[0]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct backend *backend = get_backend();
    int sockets[2];

    if (size < 1 || size > 60000) return 0;
    if (data[0] != 'c' && data[0] % 10 == 9) {
        feed_subscriber(data + 1, size - 1, 0);
        feed_subscriber(data + 1, size - 1, 2);
        return 0;
    }

    MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, sockets) == 0);
    MUST(write(sockets[1], data + 1, size - 1) == (ssize_t)size - 1 &&
         shutdown(sockets[1], SHUT_WR) == 0);
    struct backend_conn *conn = redis_conn_new(backend);
    MUST(conn);
    conn->node->link = (struct resp_link){.state = LINK_READY, .error = PAWL_ERROR_INIT};
    MUST(resp_open(&conn->node->link.resp, sockets[0], NULL, "server", "pawl:"));

    if (data[0] == 'c')
        feed_cluster(backend, &conn->node->link.resp);
    else
        run_operation(&conn, data[0] % 10, "nightly");
    blocking_disconnect(&redis_backend, &conn);
    close(sockets[1]);
    return 0;
}
