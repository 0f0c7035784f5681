#include "backends/etcd/task.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/etcd.pb-c.h"
#include "backends/etcd/notify.h"
#include "base/redact.h"
#include "os/clock.h"
#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A change of users or roles can invalidate a new token before its first use, so a request may need
 * more than one login. */
#define MAX_LOGIN_RETRIES 3

/* The expected status means that authentication is disabled. */
static const struct etcd_method authenticate = {
    "/etcdserverpb.Auth/Authenticate", &pb__authenticate_response__descriptor, GRPC_PRECONDITION};

/* Returns the transport, whose error messages then describe this task. */
static struct http2 *http_for(const struct etcd_task *task) {
    http2_set_context(task->conn->http, task->context.action, task->context.name);
    return task->conn->http;
}

struct etcd_task *etcd_task_for_call(struct backend_conn *conn, struct call *call,
                                     const char *action, const char *name) {
    struct etcd_task *task = call->state;
    task->conn = conn;
    task->context = (struct http2_context){action, name};
    task->error = &call->error;
    task->call = call;
    return task;
}

static void free_request(struct etcd_task *task) {
    if (task->packed && task->method == &authenticate)
        explicit_bzero(task->packed, task->packed_size);
    free(task->packed);
    task->packed = NULL;
}

void etcd_task_finish(struct etcd_task *task, enum op_result result) {
    assert(!task->finished && !task->stream.id);
    if (result == OP_FAILED && task->had_effect) result = OP_INDETERMINATE;
    if (result == OP_INDETERMINATE && task->lock_unchanged) result = OP_FAILED;

    free_request(task);
    task->finished = true;
    task->result = result;

    struct call *call = task->call;
    if (task->on_finish) task->on_finish(task);
    if (call) call_complete(call, result);
}

void etcd_task_fail(struct etcd_task *task, enum op_result result, int code, const char *format,
                    ...) {
    char reason[sizeof task->error->message];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(reason, sizeof reason, format, arguments);
    va_end(arguments);

    struct http2 *http = http_for(task);
    error_set(task->error, code, http2_node(http), "%s: %s", http2_error_prefix(http), reason);
    etcd_task_finish(task, result);
}

void etcd_task_fail_like(struct etcd_task *task, enum op_result result,
                         const struct etcd_task *cause) {
    const char *prefix = http2_error_prefix(http_for(cause));
    const char *message = cause->error->message;
    size_t length = strlen(prefix);

    if (strncmp(message, prefix, length) == 0 && strncmp(message + length, ": ", 2) == 0) {
        etcd_task_fail(task, result, cause->error->code, "%s", message + length + 2);
    } else {
        error_copy(task->error, cause->error);
        etcd_task_finish(task, result);
    }
}

/* The member may be down or partitioned, so later requests should use another one. */
static void leave_endpoint(struct backend_conn *conn) {
    if (conn->draining) return;
    conn->draining = true;
    atomic_store(&conn->backend->endpoints[conn->endpoint].failed_ns, clock_now_ns());
    etcd_skip_endpoint(conn->backend, conn->endpoint, conn->address.id);
}

void etcd_task_protocol_error(struct etcd_task *task) {
    leave_endpoint(task->conn);
    etcd_task_finish(task, etcd_protocol_error(http_for(task), task->error));
}

/* --- requests --- */

static void add_in_flight(struct etcd_task *task) {
    struct backend_conn *conn = task->conn;
    task->sent_ns = clock_now_ns();
    if (list_is_empty(&conn->in_flight))
        conn->failover_timeout_ns = etcd_failover_timeout_ns(conn->backend, task->sent_ns);
    list_append(&conn->in_flight, task, link);
}

static void remove_in_flight(struct etcd_task *task) {
    struct backend_conn *conn = task->conn;
    assert(!task->finished);
    list_remove(&conn->in_flight, task, link);
    http2_finish(http_for(task), &task->stream);
}

/* Returns whether another connection has seen this member fail since this one last had a reply, and
 * an alternative exists. Without this check, each idle connection to a stalled member would cost
 * another timeout. */
static bool endpoint_failed_elsewhere(const struct backend_conn *conn) {
    struct backend *backend = conn->backend;
    int64_t failed_ns = atomic_load(&backend->endpoints[conn->endpoint].failed_ns);
    if (conn->pinned || failed_ns <= max_i64(conn->connected_ns, conn->replied_ns)) return false;

    if (conn->address.n_addresses > 1)
        return atomic_load(&backend->endpoints[conn->endpoint].avoided_address) == conn->address.id;
    return atomic_load(&backend->preferred_endpoint) != conn->endpoint;
}

static void start_stream(struct etcd_task *task) {
    struct backend_conn *conn = task->conn;
    struct etcd_login *login = &conn->login;
    if (login->running && task != &login->task) {
        list_append(&login->waiting, task, link);
        return;
    }
    if (!task->no_failover && endpoint_failed_elsewhere(conn)) {
        conn->draining = true;
        etcd_task_fail(task, OP_FAILED, PAWL_EUNREACHABLE,
                       "the member failed to serve an earlier request");
        return;
    }

    task->sent_token = *login->token;
    task->login_generation = login->generation;
    enum op_result result = grpc_start(http_for(task), &task->stream, task->method->path,
                                       task->sent_token ? login->token : NULL, task->packed,
                                       task->packed_size, task->error);
    if (result == OP_OK)
        add_in_flight(task);
    else
        etcd_task_finish(task, result);
}

void etcd_task_send(struct etcd_task *task, const struct etcd_method *method,
                    const ProtobufCMessage *request, etcd_reply_fn *on_reply) {
    assert(!task->finished && !task->stream.id);
    free_request(task);
    task->method = method;
    task->on_reply = on_reply;
    task->login_retries = 0;
    task->progress_at_send = task->conn->progress;
    task->packed = malloc(protobuf_c_message_get_packed_size(request) + 1);
    if (!task->packed) {
        etcd_task_finish(task, etcd_out_of_memory(task->error));
        return;
    }

    task->packed_size = protobuf_c_message_pack(request, task->packed);
    start_stream(task);
}

/* --- logins --- */

static void on_login_reply(struct etcd_task *task, const void *reply) {
    const Pb__AuthenticateResponse *response = reply;
    if (response && strlen(response->token) >= AUTH_TOKEN_SIZE) {
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSUPPORTED,
                       "the authentication token is longer than %d bytes", AUTH_TOKEN_SIZE - 1);
        return;
    }

    if (response) strcpy(task->conn->login.token, response->token);
    task->conn->login.generation++;
    etcd_task_finish(task, OP_OK);
}

static void on_login_finished(struct etcd_task *task) {
    struct etcd_login *login = &task->conn->login;
    login->running = false;

    list_for_each_safe (waiter, &login->waiting, link) {
        list_remove(&login->waiting, waiter, link);
        if (task->result == OP_OK) {
            start_stream(waiter);
        } else {
            error_copy(waiter->error, &login->error);
            etcd_task_finish(waiter, OP_FAILED);
        }
    }
}

void etcd_start_login(struct backend_conn *conn) {
    const struct etcd_config *config = &conn->backend->config;
    struct etcd_login *login = &conn->login;
    assert(!login->running);
    login->running = true;
    login->token[0] = 0;
    login->error = (pawl_error)PAWL_ERROR_INIT;
    login->task = (struct etcd_task){
        .conn = conn,
        .context = {"log in as", config->user},
        .error = &login->error,
        .on_finish = on_login_finished,
        .no_login = true,
        /* Password hashing is slow, and a retry would only add load to a live cluster. */
        .no_failover = true,
    };

    AUTO_PASSWORD buffer;
    Pb__AuthenticateRequest request = PB__AUTHENTICATE_REQUEST__INIT;
    request.name = config->user;
    request.password = (char *)password_read(&config->password_source, config->password, &buffer);
    etcd_task_send(&login->task, &authenticate, &request.base, on_login_reply);
}

static bool should_log_in(const struct etcd_task *task, const struct grpc_reply *reply) {
    if (!task->conn->backend->config.user || task->no_login) return false;
    if (task->requires_login && task->login_generation == 0) return true;
    return task->login_retries < MAX_LOGIN_RETRIES && etcd_needs_login(reply, task->sent_token);
}

static void resend_after_login(struct etcd_task *task) {
    struct etcd_login *login = &task->conn->login;
    task->login_retries++;
    if (login->running || task->login_generation != login->generation) {
        start_stream(task);
        return;
    }

    list_append(&login->waiting, task, link);
    etcd_start_login(task->conn);
}

/* --- replies --- */

static void handle_error_status(struct etcd_task *task, struct grpc_reply *reply) {
    const struct etcd_config *config = &task->conn->backend->config;
    if (task->method == &authenticate) {
        AUTO_PASSWORD buffer;
        redact_echo(reply->message,
                    password_read(&config->password_source, config->password, &buffer));
    }

    task->grpc_status = reply->status;
    enum op_result result = etcd_map_error(config, http_for(task), reply, task->error);
    bool timed_out = result == OP_INDETERMINATE && reply->status != GRPC_EXHAUSTED;
    if (timed_out || reply->status == GRPC_UNAVAILABLE) leave_endpoint(task->conn);
    etcd_task_finish(task, result);
}

static void handle_message(struct etcd_task *task, const struct grpc_reply *reply) {
    struct backend_conn *conn = task->conn;
    if (!task->no_failover) etcd_record_latency(conn->backend, task->sent_ns, conn->replied_ns);
    conn->failover_timeout_ns = etcd_failover_timeout_ns(conn->backend, conn->replied_ns);

    ProtobufCMessage *message =
        protobuf_c_message_unpack(task->method->reply_type, NULL, reply->size, reply->body);
    const struct etcd_method *method = task->method;
    if (!message || (method->is_valid_reply &&
                     !method->is_valid_reply(message, task->packed, task->packed_size))) {
        protobuf_c_message_free_unpacked(message, NULL);
        etcd_task_protocol_error(task);
        return;
    }

    ProtobufCMessage **ret_reply = task->ret_reply;
    task->on_reply(task, message);
    if (ret_reply)
        *ret_reply = message;
    else
        protobuf_c_message_free_unpacked(message, NULL);
}

static void handle_closed_stream(struct etcd_task *task) {
    struct grpc_reply reply;
    enum op_result result = grpc_read_reply(http_for(task), &task->stream, &reply, task->error);
    task->http_status = task->stream.status;
    remove_in_flight(task);
    if (result != OP_OK) {
        leave_endpoint(task->conn);
        etcd_task_finish(task, result);
        return;
    }

    task->conn->replied_ns = clock_now_ns();
    if (should_log_in(task, &reply))
        resend_after_login(task);
    else if (reply.status == GRPC_OK)
        handle_message(task, &reply);
    else if (reply.status == task->method->expected_status)
        task->on_reply(task, NULL);
    else
        handle_error_status(task, &reply);
    free(reply.body);
}

static void handle_closed_streams(struct backend_conn *conn) {
    for (struct http2_call *stream; (stream = http2_first_closed(conn->http));)
        handle_closed_stream((struct etcd_task *)(void *)stream);
}

/* --- timeouts --- */

void etcd_task_explain_timeout(const struct etcd_task *task, pawl_error *error) {
    const struct backend_conn *conn = task->conn;

    /* The task may be waiting for another task's request. */
    const struct etcd_task *pending = task->stream.id ? task : list_first(&conn->in_flight);
    int64_t waited_ns = pending ? clock_now_ns() - pending->sent_ns : 0;

    struct http2 *http = http_for(task);
    error_set(error, PAWL_EUNREACHABLE, http2_node(http),
              "%s: the server did not reply in time (%.1f s); check that the member is running "
              "and that the cluster has a quorum",
              http2_error_prefix(http), (double)waited_ns / NS_PER_S);
}

void etcd_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error) {
    (void)conn;
    etcd_task_explain_timeout(call->state, error);
}

static void abandon(struct etcd_task *task) {
    bool unsent = task->stream.out_used > 0;
    remove_in_flight(task);
    etcd_task_finish(task, unsent ? OP_FAILED : OP_INDETERMINATE);
}

void etcd_abandon_tasks(struct backend_conn *conn, const pawl_error *cause) {
    for (struct etcd_task *task; (task = list_first(&conn->in_flight));) {
        if (clock_now_ns() - task->sent_ns >= conn->failover_timeout_ns) leave_endpoint(conn);
        etcd_skip_endpoint(conn->backend, conn->endpoint, conn->address.id);
        if (cause) error_copy(task->error, cause);
        abandon(task);
    }
}

/* Returns the oldest request that could be retried on another endpoint, or NULL. */
static struct etcd_task *next_to_fail_over(const struct backend_conn *conn) {
    bool has_alternative = conn->backend->config.n_hosts > 1 || conn->address.n_addresses > 1;
    if (conn->pinned || !has_alternative) return NULL;
    list_for_each (task, &conn->in_flight, link)
        if (!task->no_failover) return task;
    return NULL;
}

/* A paused member never replies. A live member drops the writes that it forwarded to a failed
 * leader, and reports that only after seven seconds. So give up each request that is older than the
 * failover timeout, and let its retry use another member. */
static void fail_over_stalled_requests(struct backend_conn *conn) {
    for (struct etcd_task *task; (task = next_to_fail_over(conn));) {
        int64_t due_ns = task->sent_ns + conn->failover_timeout_ns;
        if (clock_now_ns() < due_ns) return;

        etcd_record_latency(conn->backend, task->sent_ns, due_ns);
        leave_endpoint(conn);
        etcd_task_explain_timeout(task, task->error);
        abandon(task);
    }
}

/* --- I/O --- */

/* Like http_for, but for errors that belong to no task. */
static struct http2 *http_for_conn(struct backend_conn *conn) {
    http2_set_context(conn->http, "reach etcd", NULL);
    return conn->http;
}

enum conn_status etcd_flush(struct backend_conn *conn, pawl_error *error) {
    /* Sending can close streams, and their handlers can start new ones. */
    enum op_result result;
    do {
        handle_closed_streams(conn);
        result = http2_flush(http_for_conn(conn), error);
    } while (http2_first_closed(conn->http));

    if (result != OP_OK) return CONN_BROKEN;
    if (!conn->draining && !http2_is_unusable(conn->http)) return CONN_OK;

    error_set(error, PAWL_EUNREACHABLE, http2_node(conn->http),
              "%s: the connection accepts no more requests", http2_node(conn->http));
    return CONN_DRAINING;
}

void etcd_wait_set(struct backend_conn *conn, struct wait_set *set) {
    set->fds[set->n_fds++] =
        (struct poll_entry){.fd = http2_fd(conn->http), .events = http2_poll_events(conn->http)};
    if (conn->notifier) {
        etcd_notify_wait_set(conn, set);
        return;
    }

    const struct etcd_task *oldest = next_to_fail_over(conn);
    if (oldest) set->wake_at_ns = oldest->sent_ns + conn->failover_timeout_ns;
}

enum conn_status etcd_process(struct backend_conn *conn, const struct wait_set *ready,
                              pawl_error *error) {
    (void)ready;
    if (conn->notifier) return etcd_notify_process(conn, error);

    /* The result of http2_run_io is ignored, because etcd_flush reports a failed connection. */
    http2_run_io(http_for_conn(conn), NULL);
    handle_closed_streams(conn);
    fail_over_stalled_requests(conn);
    return etcd_flush(conn, error);
}
