#include "tests/c/lib/session_backend.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/fault.h"
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

enum { MAX_GRANTS = 4, UNLIMITED_TTL_MS = 86400000 };

extern const struct backend_ops mem_backend;

struct backend {
    const struct url *url;
};

/* A request that holds a lock or waits for one. */
struct entry {
    LIST_LINK(entry) link;
    struct lock_request request;
    bool granted;
    char name[];
};

/* Each session is a separate client of mem:, so that it has its own notification descriptor. */
struct backend_conn {
    struct backend *mem;
    struct backend_conn *mem_conn;
    struct backend_conn *subscription; /* NULL until a request waits */
    LIST_OF(entry) entries;
};

static const struct deadline no_deadline = {INT64_MAX, -1};
static atomic_int n_held;
static const char *_Atomic misuse;

/* --- the server --- */

static void report_misuse(const char *text) {
    if (!misuse) misuse = text;
}

const char *session_server_take_misuse(void) {
    return atomic_exchange(&misuse, NULL);
}

static struct entry *find_entry(struct backend_conn *conn, const struct lock_request *request) {
    list_for_each (entry, &conn->entries, link)
        if (memcmp(entry->request.owner, request->owner, sizeof request->owner) == 0) return entry;
    return NULL;
}

static void check_new_request(const struct backend_conn *conn, const struct call *call) {
    int n = 0;
    list_for_each (entry, &conn->entries, link) {
        bool both_shared = entry->request.shared && call->request->shared;
        if (strcmp(entry->name, call->request->name) == 0 && !both_shared)
            report_misuse("a session acquires a lock that it already holds");
        if (call->queue || !entry->granted) report_misuse("a waiter shares its session");
        if (++n >= MAX_GRANTS) report_misuse("a session has too many grants");
    }
}

static struct entry *add_entry(struct backend_conn *conn, const struct lock_request *request) {
    struct entry *entry = calloc(1, sizeof *entry + request->name_len + 1);
    if (!entry) abort();
    memcpy(entry->name, request->name, request->name_len);
    entry->request = *request;
    entry->request.name = entry->name;
    entry->request.ttl_ms = UNLIMITED_TTL_MS;
    list_append(&conn->entries, entry, link);
    return entry;
}

static enum op_result remove_entry(struct backend_conn *conn, struct entry *entry) {
    if (!entry) return OP_REJECTED;

    enum op_result result =
        blocking_cancel(&mem_backend, &conn->mem_conn, &entry->request, no_deadline, NULL);
    if (entry->granted) n_held--;
    list_remove(&conn->entries, entry, link);
    free(entry);
    return result;
}

static int subscription_fd(struct backend_conn *conn) {
    struct wait_set set = WAIT_SET_INIT;
    mem_backend.conn->wait_set(conn->subscription, &set);
    return set.fds[0].fd;
}

void session_server_end(struct backend_conn *conn) {
    list_for_each_safe (entry, &conn->entries, link)
        remove_entry(conn, entry);

    if (conn->subscription) poller_signal(subscription_fd(conn));
}

static bool ignore_notification(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    (void)waker;
    (void)owner;
    (void)at_ns;
    return true;
}

/* Makes the descriptor of the subscription report only later notifications. */
static void prepare_subscription(struct backend_conn *conn, bool queue) {
    static struct waker waker = {ignore_notification};
    if (conn->subscription)
        blocking_read_notifications(&mem_backend, &conn->subscription, NULL);
    else if (queue &&
             mem_backend.conn->subscribe(conn->mem, &waker, no_deadline, &conn->subscription, NULL))
        abort();
}

static void session_acquire(struct backend_conn *conn, struct call *call) {
    struct entry *entry = find_entry(conn, call->request);
    if (!entry) {
        check_new_request(conn, call);
        entry = add_entry(conn, call->request);
    }

    prepare_subscription(conn, call->queue);
    struct lock_grant grant = {0};
    enum op_result result =
        blocking_acquire(&mem_backend, &conn->mem_conn, &entry->request, call->queue, no_deadline,
                         &grant, &call->busy, &call->error);

    call->request->pinned_conn = NULL;
    if (result == OP_OK) {
        if (!entry->granted) n_held++;
        entry->granted = true;
        call->grant->token = grant.token;
        call->grant->remaining_ms = -1;
    } else if (call->busy.queued) {
        call->request->pinned_conn = conn;
        call->busy.wake_fd = subscription_fd(conn);
    } else {
        remove_entry(conn, entry);
    }
    call->busy.retry_after_ms = min_i64(call->busy.retry_after_ms, call->busy.queued ? 1000 : 50);
    call_complete(call, result);
}

static void session_cancel(struct backend_conn *conn, struct call *call) {
    call->request->pinned_conn = NULL;
    call_complete(call, remove_entry(conn, find_entry(conn, call->request)));
}

static void session_release(struct backend_conn *conn, struct call *call) {
    struct entry *entry = find_entry(conn, call->grant->request);
    if (!entry) report_misuse("a session releases a lock that it does not hold");
    call_complete(call, remove_entry(conn, entry));
}

static void session_verify(struct backend_conn *conn, struct call *call) {
    call_complete(call, find_entry(conn, call->grant->request) ? OP_OK : OP_REJECTED);
}

static void session_ping(struct backend_conn *conn, struct call *call) {
    (void)conn;
    call_complete(call, OP_OK);
}

static enum op_result session_open(const struct url *url, struct backend_caps *caps,
                                   struct backend **ret, pawl_error *error) {
    (void)caps;
    (void)error;
    *ret = malloc(sizeof **ret);
    if (!*ret) abort();
    (*ret)->url = url;
    return OP_OK;
}

static void session_close(struct backend *backend, bool forked) {
    (void)forked;
    free(backend);
}

static enum op_result session_connect(struct backend *backend, struct deadline deadline,
                                      struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn || blocking_open(&mem_backend, backend->url, &conn->mem, error) != OP_OK) abort();
    if (mem_backend.conn->connect(conn->mem, deadline, &conn->mem_conn, error) != OP_OK) abort();
    *ret = conn;
    return OP_OK;
}

static void session_disconnect(struct backend_conn *conn, enum close_mode mode) {
    session_server_end(conn);
    blocking_disconnect(&mem_backend, &conn->subscription);
    mem_backend.conn->disconnect(conn->mem_conn, mode);
    mem_backend.conn->close(conn->mem, false);
    free(conn);
}

static const struct conn_ops conn_ops = {
    .open = session_open,
    .close = session_close,
    .connect = session_connect,
    .disconnect = session_disconnect,
};

static void session_scan(struct backend_conn *conn, struct call *call) {
    mem_backend.lock->scan(conn->mem_conn, call);
}

static const struct lock_ops lock_ops = {
    .acquire = session_acquire,
    .cancel = session_cancel,
    .release = session_release,
    .verify = session_verify,
    .scan = session_scan,
};

static const struct session_ops session_ops = {
    .ping = session_ping,
};

const struct backend_ops *session_server(void) {
    static const struct backend_ops ops = {
        .caps = {.scheme = "bound",
                 .shared = true,
                 .fifo = true,
                 .max_grants_per_conn = MAX_GRANTS},
        .conn = &conn_ops,
        .lock = &lock_ops,
        .session = &session_ops,
    };
    return &ops;
}

/* --- the server behind a network --- */

static struct fault *network;
static atomic_uint late_rate;

/* Each call has two messages, so each message is late at half the rate. */
static int64_t choose_delay_ns(enum fault_op op, void *data) {
    (void)data;
    bool late = op != FAULT_CONNECT && random_between(0, 1999) < late_rate;
    return late ? random_between(1, 400) * NS_PER_MS : 0;
}

const struct backend_ops *session_backend(void) {
    static const struct fault_options options = {.delay_ns = choose_delay_ns,
                                                 .end_session = session_server_end};
    if (!network) {
        network = fault_new(1);
        fault_configure(network, &options);
    }
    return fault_backend(network, session_server());
}

void session_backend_set_fault_rates(unsigned late, unsigned disconnect) {
    late_rate = late;
    fault_set_rate(network, FAULT_CONNECT, FAULT_REFUSED, disconnect);
    for (enum fault_op op = FAULT_ACQUIRE; op <= FAULT_VERIFY; op++)
        fault_set_rate(network, op, FAULT_RESET, disconnect);
}

int session_backend_held_count(void) {
    return n_held;
}

int session_backend_misuse_count(void) {
    report_misuse(fault_get_stats(network).misuse);
    const char *text = session_server_take_misuse();
    if (text) fprintf(stderr, "# %s\n", text);
    return text ? 1 : 0;
}

void session_backend_disconnect_all(void) {
    fault_reset_connections(network);
}
