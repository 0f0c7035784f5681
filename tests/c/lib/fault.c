#include "tests/c/lib/fault.h"
#include "base/list.h"
#include "os/clock.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/xorshift.h"
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define MAX_INJECTED 16
#define MAX_INDETERMINATE 8

enum stage { STAGE_BUFFERED, STAGE_TO_SERVER, STAGE_TO_CLIENT, STAGE_RECEIVED, STAGE_LOST };

/* The state of a call. The server works on copies, so that a lost reply reveals nothing. */
struct message {
    LIST_LINK(message) link;
    struct call *call;
    call_submit_fn *execute;
    enum fault_op op;
    enum fault_kind kind;
    bool is_unbatched; /* It gets no result, and takes effect only if it is an acquire. */
    enum stage stage;
    int64_t arrives_ns;
    struct call reply;
    struct lock_request request;
    struct lock_grant grant;
};

/* A request that outlives its call. */
struct late_request {
    LIST_LINK(late_request) link;
    call_submit_fn *execute;
    struct backend_conn *inner;   /* A separate connection, because the sender closes its own. */
    struct lock_request request;  /* This copy owns its strings. */
    struct lock_request replaced; /* Only its owner is used. */
    uint64_t token;
    bool queue;
};

struct backend {
    struct backend *inner;
    struct fault *fault;
    struct backend_caps caps;
    int64_t ttl_ms;
};

struct backend_conn {
    LIST_LINK(backend_conn) link;
    struct backend_conn *inner;
    struct backend *backend;
    struct fault *fault;
    int number;
    int fd; /* Readable after a reply, and hung up after a reset. */
    int server_fd;
    LIST_OF(message) messages;
    int n_messages;
    int64_t last_request_ns; /* When the latest message in each direction arrives. */
    int64_t last_reply_ns;
    int64_t session_ends_ns;
    bool drops_requests;
    bool drops_replies;
    enum conn_status status;
    enum conn_status reported; /* The status that the caller has seen. */
    atomic_int users;

    /* A subscription uses only these fields, `inner` and `fault`. It is not in the list. */
    struct waker *client_waker;
    struct waker filter;
    bool drops_notifications;
};

struct fault {
    pthread_mutex_t mutex;
    struct backend_ops ops;
    struct conn_ops conn_ops;
    struct lock_ops lock_ops;
    struct lease_ops lease_ops;
    const struct backend_ops *inner;
    struct fault_options options;
    uint64_t random;
    struct {
        enum fault_op op;
        enum fault_kind kind;
    } injected[MAX_INJECTED];
    int n_injected;
    unsigned rates[FAULT_OPS][FAULT_KINDS];
    int count[FAULT_OPS][FAULT_KINDS];
    struct fault_stats stats;
    /* The owners of the most recent acquires that returned OP_INDETERMINATE. */
    unsigned char indeterminate_owners[MAX_INDETERMINATE][16];
    int n_indeterminate;
    int last_conn_number;
    _Atomic int64_t next_ns;
    LIST_OF(backend_conn) conns;
    LIST_OF(late_request) late_requests;
};

static struct fault *next_to_open;
static const struct deadline no_deadline = {INT64_MAX, -1};

static void unlock_fault(struct fault **fault) {
    pthread_mutex_unlock(&(*fault)->mutex);
}

/* Holds the mutex until the end of the enclosing block. */
#define LOCK_FAULT(target)                                                                         \
    __attribute__((cleanup(unlock_fault))) struct fault *locked = (target);                        \
    pthread_mutex_lock(&locked->mutex)

static void report_misuse(struct fault *fault, const char *misuse) {
    if (!fault->stats.misuse) fault->stats.misuse = misuse;
}

static void enter_conn(struct backend_conn *conn) {
    bool in_use = conn->users++ > 0;
    pthread_mutex_lock(&conn->fault->mutex);
    if (in_use) report_misuse(conn->fault, "two threads use one connection");
}

static void leave_conn(struct backend_conn *conn) {
    conn->users--;
    pthread_mutex_unlock(&conn->fault->mutex);
}

/* Returns the request that an acquire, cancel or release works on, and NULL for other calls. */
static const struct lock_request *request_of(const struct message *message) {
    if (message->op == FAULT_RELEASE) return message->call->grant->request;
    if (message->op == FAULT_ACQUIRE || message->op == FAULT_CANCEL) return message->call->request;
    return NULL;
}

static void trace(const struct backend_conn *conn, const struct message *message,
                  const char *event) {
    static const char *const ops[] = {"connect", "acquire", "cancel", "release",
                                      "renew",   "verify",  "lease",  "ping"};
    const struct fault_options *options = &conn->fault->options;
    if (!options->trace) return;

    const struct lock_request *request = message ? request_of(message) : NULL;
    char text[128];
    snprintf(text, sizeof text, "connection %d: %s %s %.32s", conn->number, event,
             message ? ops[message->op] : "", request ? request->name : "");
    options->trace(text, options->data);
}

/* --- choosing faults --- */

static unsigned random_below(struct fault *fault, unsigned limit) {
    return (unsigned)(xorshift_next(&fault->random) >> 33) % limit;
}

static enum fault_kind pop_injected(struct fault *fault, enum fault_op op) {
    for (int i = 0; i < fault->n_injected; i++) {
        if (fault->injected[i].op != op) continue;
        enum fault_kind kind = fault->injected[i].kind;
        memmove(&fault->injected[i], &fault->injected[i + 1],
                (size_t)(fault->n_injected - i - 1) * sizeof fault->injected[0]);
        fault->n_injected--;
        return kind;
    }
    return FAULT_KINDS;
}

static enum fault_kind choose_fault(struct fault *fault, enum fault_op op) {
    enum fault_kind kind = pop_injected(fault, op);
    if (kind == FAULT_KINDS) {
        unsigned point = random_below(fault, 1000);
        kind = FAULT_NONE;
        for (enum fault_kind k = FAULT_REFUSED; k < FAULT_KINDS; k++) {
            if (point < fault->rates[op][k]) {
                kind = k;
                break;
            }
            point -= fault->rates[op][k];
        }
    }

    fault->count[op][kind]++;
    return kind;
}

static int64_t now_ns(const struct fault *fault) {
    return fault->options.now_ns ? fault->options.now_ns() : clock_now_ns();
}

static int64_t delay_ns(const struct fault *fault, enum fault_op op) {
    return fault->options.delay_ns ? fault->options.delay_ns(op, fault->options.data) : 0;
}

/* Sets *error and returns true if the server turns the request down. */
static bool is_refused(enum fault_kind kind, pawl_error *error) {
    if (kind == FAULT_REFUSED)
        error_set(error, PAWL_EUNREACHABLE, "fault", "request refused on purpose");
    return kind == FAULT_REFUSED;
}

/* --- late requests --- */

static void free_late(struct fault *fault, struct late_request *late) {
    list_remove(&fault->late_requests, late, link);
    blocking_disconnect(fault->inner, &late->inner);
    free((char *)late->request.name);
    free((char *)late->request.holder_info);
    free(late);
}

static void add_late(struct backend_conn *conn, const struct message *message,
                     const struct lock_request *request, uint64_t token) {
    struct fault *fault = conn->fault;
    struct late_request *late = calloc(1, sizeof *late);
    if (!late) abort();
    if (fault->inner->conn->connect(conn->backend->inner, no_deadline, &late->inner, NULL)) abort();

    late->execute = message->execute;
    late->queue = message->call->queue;
    late->token = token;
    late->request = *request;
    if (message->call->replaced) late->replaced = *message->call->replaced->request;
    late->request.name = strdup(request->name);
    late->request.holder_info = strdup(request->holder_info ? request->holder_info : "");
    list_append(&fault->late_requests, late, link);
}

static void save_for_later(struct backend_conn *conn, const struct message *message) {
    const struct call *call = message->call;
    if (request_of(message))
        add_late(conn, message, request_of(message),
                 message->op == FAULT_RELEASE ? call->grant->token : 0);

    for (int i = 0; message->op == FAULT_RENEW && i < call->n_renewals; i++) {
        const struct lock_grant *grant = call->renewals[i].lease->grant;
        add_late(conn, message, grant->request, grant->token);
    }
}

void fault_deliver_late(struct fault *fault) {
    LOCK_FAULT(fault);
    list_for_each_safe (late, &fault->late_requests, link) {
        struct lock_grant grant = {.request = &late->request, .token = late->token};
        struct backend_lease lease = {.ttl_ms = late->request.ttl_ms, .grant = &grant};
        struct lease_renewal renewal = {.lease = &lease};
        struct call call = {.request = &late->request,
                            .grant = &grant,
                            .replaced = &(struct lock_grant){.request = &late->replaced},
                            .renewals = &renewal,
                            .n_renewals = 1,
                            .queue = late->queue};
        blocking_call(fault->inner, &late->inner, late->execute, &call, no_deadline, NULL);
        free_late(fault, late);
    }
}

/* --- the server --- */

static void end_session(struct backend_conn *conn) {
    conn->session_ends_ns = INT64_MAX;
    conn->drops_requests = true;
    if (conn->fault->options.end_session) conn->fault->options.end_session(conn->inner);
}

static void reset_conn(struct backend_conn *conn) {
    trace(conn, NULL, "reset");
    list_for_each (message, &conn->messages, link)
        if (message->stage == STAGE_TO_CLIENT) message->stage = STAGE_LOST;
    conn->status = CONN_BROKEN;
    conn->drops_replies = true;
    end_session(conn);
    shutdown(conn->server_fd, SHUT_WR);
}

static void silence_conn(struct backend_conn *conn, bool both_directions) {
    struct fault *fault = conn->fault;
    trace(conn, NULL, both_directions ? "drops requests" : "drops replies");
    if (!conn->drops_replies && fault->options.end_session) {
        conn->session_ends_ns = clock_after_ms(now_ns(fault), conn->backend->ttl_ms);
        fault->next_ns = min_i64(fault->next_ns, conn->session_ends_ns);
    }
    conn->drops_replies = true;
    if (both_directions) conn->drops_requests = true;
}

static void execute(struct backend_conn *conn, struct message *message) {
    const struct call *call = message->call;
    struct call *reply = &message->reply;
    *reply = (struct call){.grant = call->grant,
                           .replaced = call->replaced,
                           .lease = call->lease,
                           .renewals = call->renewals,
                           .scan = call->scan,
                           .later_names = call->later_names,
                           .queue = call->queue,
                           .result = OP_FAILED,
                           .error = PAWL_ERROR_INIT};

    if (message->op == FAULT_ACQUIRE || message->op == FAULT_CANCEL) {
        message->request = *call->request;
        message->grant.request = call->request;
        reply->request = &message->request;
        reply->grant = &message->grant;
    } else if (message->op == FAULT_RENEW) {
        size_t size = (size_t)call->n_renewals * sizeof *call->renewals;
        reply->n_renewals = call->n_renewals;
        reply->renewals = malloc(size);
        if (!reply->renewals) abort();
        memcpy(reply->renewals, call->renewals, size);
    }

    if (message->is_unbatched && message->op == FAULT_RELEASE) return;
    if (is_refused(message->kind, &reply->error)) return;
    for (int i = 0; i < (message->kind == FAULT_DUPLICATE ? 2 : 1); i++)
        blocking_call(conn->fault->inner, &conn->inner, message->execute, reply, no_deadline, NULL);
}

/* --- the network --- */

static void transmit(struct backend_conn *conn, struct message *message, enum stage stage) {
    struct fault *fault = conn->fault;
    int64_t *last_ns = stage == STAGE_TO_SERVER ? &conn->last_request_ns : &conn->last_reply_ns;

    message->stage = stage;
    message->arrives_ns = now_ns(fault) + delay_ns(fault, message->op);
    if (!fault->options.unordered) message->arrives_ns = max_i64(message->arrives_ns, *last_ns);
    *last_ns = message->arrives_ns;
    fault->next_ns = min_i64(fault->next_ns, message->arrives_ns);
}

static void deliver_request(struct backend_conn *conn, struct message *message) {
    enum fault_kind kind = message->kind;
    message->stage = STAGE_LOST;
    if (kind == FAULT_LATE) save_for_later(conn, message);
    if (kind == FAULT_LATE || kind == FAULT_REQUEST_LOST) silence_conn(conn, true);
    if (conn->drops_requests) return;

    trace(conn, message, "delivers");
    execute(conn, message);
    if (kind == FAULT_REPLY_LOST) silence_conn(conn, false);
    if (kind == FAULT_RESET) reset_conn(conn);
    if (!conn->drops_replies) transmit(conn, message, STAGE_TO_CLIENT);
}

static void deliver_reply(struct backend_conn *conn, struct message *message) {
    message->stage = STAGE_RECEIVED;
    if (message->kind == FAULT_DRAIN && conn->status == CONN_OK) conn->status = CONN_DRAINING;
    send(conn->server_fd, "", 1, MSG_NOSIGNAL);
}

/* Delivers the messages that are due, and returns when the next one is. */
static int64_t move_messages(struct backend_conn *conn) {
    int64_t now = now_ns(conn->fault);
    int64_t next_ns = INT64_MAX;
    if (conn->session_ends_ns <= now) end_session(conn);

    list_for_each (message, &conn->messages, link) {
        if (message->stage == STAGE_TO_SERVER && message->arrives_ns <= now)
            deliver_request(conn, message);
        if (message->stage == STAGE_TO_CLIENT && message->arrives_ns <= now)
            deliver_reply(conn, message);
        if (message->stage == STAGE_TO_SERVER || message->stage == STAGE_TO_CLIENT)
            next_ns = min_i64(next_ns, message->arrives_ns);
    }
    return min_i64(next_ns, conn->session_ends_ns);
}

void fault_run(struct fault *fault) {
    LOCK_FAULT(fault);
    int64_t next_ns = INT64_MAX;
    list_for_each (conn, &fault->conns, link)
        next_ns = min_i64(next_ns, move_messages(conn));
    fault->next_ns = next_ns;
}

int64_t fault_next_ns(const struct fault *fault) {
    return fault->next_ns;
}

/* --- calls --- */

static bool is_retry(const struct fault *fault, const unsigned char owner[16]) {
    for (int i = 0; i < fault->n_indeterminate && i < MAX_INDETERMINATE; i++)
        if (memcmp(fault->indeterminate_owners[i], owner, 16) == 0) return true;
    return false;
}

static void record_indeterminate(struct fault *fault, const unsigned char owner[16]) {
    memcpy(fault->indeterminate_owners[fault->n_indeterminate++ % MAX_INDETERMINATE], owner, 16);
}

static bool is_in_flight(const struct fault *fault, const struct lock_request *request) {
    list_for_each (conn, &fault->conns, link)
        list_for_each (message, &conn->messages, link)
            if (request_of(message) == request) return true;
    return false;
}

static const char *find_misuse(const struct backend_conn *conn, const struct message *message) {
    const struct backend_caps *caps = &conn->backend->caps;
    const struct lock_request *request = request_of(message);

    if (conn->reported != CONN_OK) return "a call uses a broken or draining connection";
    if (message->op == FAULT_ACQUIRE && !request->reserves && caps->max_calls_per_conn &&
        conn->n_messages >= caps->max_calls_per_conn &&
        (conn->n_messages >= caps->lock_batch ||
         list_first(&conn->messages)->stage != STAGE_BUFFERED))
        return "a connection has too many calls in flight";
    if (message->op == FAULT_RENEW && message->call->n_renewals > caps->renew_batch)
        return "a call renews too many leases";
    if (request && is_in_flight(conn->fault, request)) return "a request has two calls in flight";
    if (request && request->pinned_conn && request->pinned_conn != conn)
        return "a pinned request uses another connection";
    return NULL;
}

static void submit(struct backend_conn *conn, struct call *call, enum fault_op op,
                   call_submit_fn *inner) {
    struct fault *fault = conn->fault;
    struct message *message = call->state;
    enter_conn(conn);
    message->call = call;
    message->execute = inner;
    message->op = op;
    message->kind = choose_fault(fault, op);
    report_misuse(fault, find_misuse(conn, message));
    message->is_unbatched = conn->backend->caps.lock_batch && conn->n_messages > 0 &&
                            !call->replaced && (op == FAULT_ACQUIRE || op == FAULT_RELEASE) &&
                            random_below(fault, 4) == 0;

    list_append(&conn->messages, message, link);
    conn->n_messages++;
    if (conn->n_messages > fault->stats.max_in_flight)
        fault->stats.max_in_flight = conn->n_messages;
    if (op == FAULT_ACQUIRE && is_retry(fault, call->request->owner)) fault->stats.retries++;
    leave_conn(conn);
}

static void complete(struct backend_conn *conn, struct message *message, enum op_result result) {
    static const char *const results[] = {"ok:", "rejected:", "indeterminate:", "failed:"};
    trace(conn, message, results[result]);
    if (message->op == FAULT_ACQUIRE && result == OP_INDETERMINATE)
        record_indeterminate(conn->fault, message->call->request->owner);

    list_remove(&conn->messages, message, link);
    conn->n_messages--;
    for (int i = 0; i < message->reply.n_renewals; i++)
        if (message->reply.renewals[i].keys != message->call->renewals[i].keys)
            free(message->reply.renewals[i].keys); /* the reply was lost */
    if (message->op == FAULT_RENEW) free(message->reply.renewals);
    call_complete(message->call, result);
}

static void read_reply(struct backend_conn *conn, struct message *message) {
    struct call *call = message->call;
    const struct call *reply = &message->reply;

    call->remaining_ms = reply->remaining_ms;
    call->busy = reply->busy;
    call->error = reply->error;
    strcpy(call->warning, reply->warning);
    for (int i = 0; i < reply->n_renewals; i++)
        call->renewals[i] = reply->renewals[i];
    if (reply->request && conn->fault->inner->session)
        call->request->pinned_conn = reply->request->pinned_conn ? conn : NULL;
    if (message->is_unbatched) {
        call->unbatched = true;
        complete(conn, message, message->op == FAULT_ACQUIRE ? OP_INDETERMINATE : OP_FAILED);
        return;
    }
    if (message->op == FAULT_ACQUIRE && reply->result == OP_OK) *call->grant = message->grant;
    complete(conn, message, reply->result);
}

static void fault_acquire(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_ACQUIRE, conn->fault->inner->lock->acquire);
}

static void fault_transfer(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_ACQUIRE, conn->fault->inner->lock->transfer);
}

static void fault_cancel(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_CANCEL, conn->fault->inner->lock->cancel);
}

static void fault_release(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_RELEASE, conn->fault->inner->lock->release);
}

static void fault_verify(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_VERIFY, conn->fault->inner->lock->verify);
}

static void fault_scan(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_VERIFY, conn->fault->inner->lock->scan);
}

static void fault_renew(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_RENEW, conn->fault->inner->lease->renew);
}

static void fault_create(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_LEASE, conn->fault->inner->lease->create);
}

static void fault_revoke(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_LEASE, conn->fault->inner->lease->revoke);
}

static void fault_sweep(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_LEASE, conn->fault->inner->lease->sweep);
}

static void fault_ping(struct backend_conn *conn, struct call *call) {
    submit(conn, call, FAULT_PING, conn->fault->inner->session->ping);
}

/* --- connections --- */

static enum op_result fault_open(const struct url *url, struct backend_caps *caps,
                                 struct backend **ret, pawl_error *error) {
    struct backend *inner;
    if (next_to_open->inner->conn->open(url, caps, &inner, error) != OP_OK) return OP_FAILED;

    *ret = malloc(sizeof **ret);
    if (!*ret) abort();
    **ret = (struct backend){.inner = inner, .fault = next_to_open, .caps = *caps};
    return OP_OK;
}

static void fault_start(struct backend *backend, const struct client_info *client) {
    backend->ttl_ms = client->ttl_ms;
}

static void fault_close(struct backend *backend, bool forked) {
    struct fault *fault = backend->fault;
    if (forked) abort(); /* Another thread may have held the mutex. */

    LOCK_FAULT(fault);
    list_for_each_safe (late, &fault->late_requests, link)
        free_late(fault, late);
    fault->inner->conn->close(backend->inner, false);
    free(backend);
}

/* Blocks for one round trip, or until the deadline if a message is lost. */
static enum op_result handshake(struct fault *fault, struct deadline deadline, pawl_error *error) {
    pthread_mutex_lock(&fault->mutex);
    enum fault_kind kind = choose_fault(fault, FAULT_CONNECT);
    int64_t done_ns = clock_now_ns() + 2 * delay_ns(fault, FAULT_CONNECT);
    pthread_mutex_unlock(&fault->mutex);
    if (kind == FAULT_REQUEST_LOST || kind == FAULT_REPLY_LOST) done_ns = INT64_MAX;
    if (fault->options.trace)
        fault->options.trace(kind ? "connecting, with a fault" : "connecting", fault->options.data);

    struct poll_entry cancel = {.fd = deadline.cancel_fd, .events = POLLER_READ};
    int64_t until_ns = min_i64(done_ns, deadline.at_ns);
    for (int64_t now; (now = clock_now_ns()) < until_ns && !cancel.revents;)
        poller_wait(&cancel, 1, clock_poll_ms(now, until_ns));

    if (cancel.revents)
        error_set(error, PAWL_ECANCELLED, "fault", "cannot connect: cancelled");
    else if (done_ns > deadline.at_ns)
        error_set(error, PAWL_EUNREACHABLE, "fault", "cannot connect: timed out");
    else if (!is_refused(kind, error))
        return OP_OK;
    return OP_FAILED;
}

static enum op_result fault_connect(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    struct fault *fault = backend->fault;
    struct backend_conn *inner;
    if (handshake(fault, deadline, error) != OP_OK) return OP_FAILED;

    LOCK_FAULT(fault);
    if (fault->inner->conn->connect(backend->inner, deadline, &inner, error)) return OP_FAILED;
    struct backend_conn *conn = malloc(sizeof *conn);
    int fds[2];
    if (!conn || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fds)) abort();
    *conn = (struct backend_conn){.inner = inner,
                                  .backend = backend,
                                  .fault = fault,
                                  .number = ++fault->last_conn_number,
                                  .fd = fds[0],
                                  .server_fd = fds[1],
                                  .session_ends_ns = INT64_MAX};

    list_append(&fault->conns, conn, link);
    fault->stats.open_connections++;
    trace(conn, NULL, "opened");
    *ret = conn;
    return OP_OK;
}

static bool filter_notification(struct waker *filter, const unsigned char owner[16],
                                int64_t at_ns) {
    struct backend_conn *conn = container_of(filter, struct backend_conn, filter);
    return conn->drops_notifications || conn->client_waker->wake(conn->client_waker, owner, at_ns);
}

static enum op_result fault_subscribe(struct backend *backend, struct waker *waker,
                                      struct deadline deadline, struct backend_conn **ret,
                                      pawl_error *error) {
    struct fault *fault = backend->fault;
    if (handshake(fault, deadline, error) != OP_OK) return OP_FAILED;

    struct backend_conn *conn = malloc(sizeof *conn);
    if (!conn) abort();
    *conn = (struct backend_conn){
        .fault = fault, .client_waker = waker, .filter = {filter_notification}};
    if (fault->inner->conn->subscribe(backend->inner, &conn->filter, deadline, &conn->inner,
                                      error) != OP_OK) {
        free(conn);
        return OP_FAILED;
    }
    *ret = conn;
    return OP_OK;
}

static enum conn_status process_subscription(struct backend_conn *conn,
                                             const struct wait_set *ready, pawl_error *error) {
    pthread_mutex_lock(&conn->fault->mutex);
    enum fault_kind kind = choose_fault(conn->fault, FAULT_NOTIFY);
    pthread_mutex_unlock(&conn->fault->mutex);

    if (kind == FAULT_REFUSED) {
        error_set(error, PAWL_EUNREACHABLE, "fault", "subscription closed on purpose");
        return CONN_BROKEN;
    }
    conn->drops_notifications = kind == FAULT_REQUEST_LOST;
    return conn->fault->inner->conn->process(conn->inner, ready, error);
}

static void fault_disconnect(struct backend_conn *conn, enum close_mode mode) {
    struct fault *fault = conn->fault;
    if (conn->client_waker) {
        fault->inner->conn->disconnect(conn->inner, mode);
        free(conn);
        return;
    }

    enter_conn(conn);
    trace(conn, NULL, "closed");
    if (conn->n_messages > 1) fault->stats.broken_pipelines++;

    /* Some of the requests that are under way still arrive. */
    list_for_each_safe (message, &conn->messages, link) {
        if (random_below(fault, 3) == 0) conn->drops_requests = true;
        if (message->stage == STAGE_TO_SERVER) deliver_request(conn, message);
        complete(conn, message, message->stage == STAGE_BUFFERED ? OP_FAILED : OP_INDETERMINATE);
    }

    fault->inner->conn->disconnect(conn->inner, mode);
    list_remove(&fault->conns, conn, link);
    fault->stats.open_connections--;
    leave_conn(conn);
    close(conn->fd);
    close(conn->server_fd);
    free(conn);
}

static enum conn_status send_buffered(struct backend_conn *conn, pawl_error *error) {
    conn->reported = conn->status;
    if (conn->status == CONN_BROKEN) {
        error_set(error, PAWL_EUNREACHABLE, "fault", "connection reset on purpose");
        return CONN_BROKEN;
    }

    list_for_each (message, &conn->messages, link) {
        if (message->stage != STAGE_BUFFERED) continue;
        trace(conn, message, "sends");
        transmit(conn, message, STAGE_TO_SERVER);
    }
    return conn->status;
}

static enum conn_status fault_flush(struct backend_conn *conn, pawl_error *error) {
    enter_conn(conn);
    enum conn_status status = send_buffered(conn, error);
    leave_conn(conn);
    return status;
}

static void fault_wait_set(struct backend_conn *conn, struct wait_set *set) {
    if (conn->client_waker) {
        conn->fault->inner->conn->wait_set(conn->inner, set);
        return;
    }

    enter_conn(conn);
    set->fds[set->n_fds++] = (struct poll_entry){.fd = conn->fd, .events = POLLER_READ};
    if (!conn->fault->options.now_ns) set->wake_at_ns = move_messages(conn);
    leave_conn(conn);
}

static enum conn_status fault_process(struct backend_conn *conn, const struct wait_set *ready,
                                      pawl_error *error) {
    if (conn->client_waker) return process_subscription(conn, ready, error);

    enter_conn(conn);
    if (!conn->fault->options.now_ns) move_messages(conn);

    char signals[512];
    recv(conn->fd, signals, sizeof signals, 0);
    list_for_each_safe (message, &conn->messages, link)
        if (message->stage == STAGE_RECEIVED) read_reply(conn, message);

    enum conn_status status = send_buffered(conn, error);
    leave_conn(conn);
    return status;
}

static void fault_explain_timeout(struct backend_conn *conn, const struct call *call,
                                  pawl_error *error) {
    (void)conn;
    (void)call;
    error_set(error, PAWL_EUNREACHABLE, "fault", "no reply in time");
}

/* --- administration --- */

static enum op_result fault_list(struct backend_conn *conn, const char *name,
                                 lock_record_fn *callback, void *data, struct deadline deadline,
                                 pawl_error *error) {
    return conn->fault->inner->admin->list(conn->inner, name, callback, data, deadline, error);
}

static enum op_result fault_tokens(struct backend_conn *conn, bool advance, uint64_t to,
                                   struct deadline deadline, struct token_info *ret,
                                   pawl_error *error) {
    return conn->fault->inner->admin->tokens(conn->inner, advance, to, deadline, ret, error);
}

static const struct conn_ops conn_ops = {
    .open = fault_open,
    .start = fault_start,
    .close = fault_close,
    .connect = fault_connect,
    .disconnect = fault_disconnect,
    .flush = fault_flush,
    .wait_set = fault_wait_set,
    .process = fault_process,
    .explain_timeout = fault_explain_timeout,
};

static const struct lock_ops lock_ops = {
    .acquire = fault_acquire,
    .cancel = fault_cancel,
    .release = fault_release,
    .verify = fault_verify,
    .scan = fault_scan,
};

static const struct session_ops session_ops = {
    .ping = fault_ping,
};

static const struct admin_ops admin_ops = {
    .list = fault_list,
    .tokens = fault_tokens,
};

/* --- control --- */

struct fault *fault_new(uint64_t seed) {
    struct fault *fault = calloc(1, sizeof *fault);
    if (!fault) abort();
    pthread_mutex_init(&fault->mutex, NULL);
    fault->next_ns = INT64_MAX;
    fault->random = seed * UINT64_C(0x9E3779B97F4A7C15) + 1;
    return fault;
}

void fault_free(struct fault *fault) {
    free(fault);
}

void fault_configure(struct fault *fault, const struct fault_options *options) {
    LOCK_FAULT(fault);
    fault->options = *options;
}

const struct backend_ops *fault_backend(struct fault *fault, const struct backend_ops *inner) {
    next_to_open = fault;
    if (fault->inner == inner) return &fault->ops;

    fault->inner = inner;
    fault->conn_ops = conn_ops;
    if (inner->conn->subscribe) fault->conn_ops.subscribe = fault_subscribe;

    fault->lock_ops = lock_ops;
    if (inner->lock->transfer) fault->lock_ops.transfer = fault_transfer;

    fault->lease_ops = (struct lease_ops){.renew = fault_renew};
    if (inner->caps.lease_scope == LEASE_SCOPE_SHARED) {
        fault->lease_ops.create = fault_create;
        fault->lease_ops.revoke = fault_revoke;
        fault->lease_ops.claim_key = inner->lease->claim_key;
        fault->lease_ops.sweep = fault_sweep;
        fault->lease_ops.free = inner->lease->free;
    }

    fault->ops = (struct backend_ops){
        .caps = inner->caps,
        .call_state_size = sizeof(struct message),
        .conn = &fault->conn_ops,
        .lock = &fault->lock_ops,
        .lease = inner->lease ? &fault->lease_ops : NULL,
        .session = inner->session ? &session_ops : NULL,
        .admin = inner->admin ? &admin_ops : NULL,
    };
    fault->ops.caps.local = false;
    return &fault->ops;
}

void fault_inject_once(struct fault *fault, enum fault_op op, enum fault_kind kind) {
    LOCK_FAULT(fault);
    if (fault->n_injected == MAX_INJECTED) abort();
    fault->injected[fault->n_injected].op = op;
    fault->injected[fault->n_injected++].kind = kind;
}

void fault_set_rate(struct fault *fault, enum fault_op op, enum fault_kind kind,
                    unsigned per_mille) {
    LOCK_FAULT(fault);
    fault->rates[op][kind] = per_mille;
}

void fault_clear_rates(struct fault *fault) {
    LOCK_FAULT(fault);
    memset(fault->rates, 0, sizeof fault->rates);
}

void fault_reset_connections(struct fault *fault) {
    LOCK_FAULT(fault);
    list_for_each (conn, &fault->conns, link)
        reset_conn(conn);
}

void fault_silence_connections(struct fault *fault) {
    LOCK_FAULT(fault);
    list_for_each (conn, &fault->conns, link)
        silence_conn(conn, true);
}

int fault_count(struct fault *fault, enum fault_op op, enum fault_kind kind) {
    LOCK_FAULT(fault);
    return fault->count[op][kind];
}

struct fault_stats fault_get_stats(struct fault *fault) {
    LOCK_FAULT(fault);
    return fault->stats;
}
