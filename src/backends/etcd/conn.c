#include "backends/etcd/conn.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/etcd.pb-c.h"
#include "backends/etcd/notify.h"
#include "base/server_version.h"
#include "net/drive.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

/* --- the version check --- */

const struct etcd_method etcd_status = {"/etcdserverpb.Maintenance/Status",
                                        &pb__status_response__descriptor, GRPC_OK};
static const struct etcd_method health_check = {"/grpc.health.v1.Health/Check",
                                                &pb__empty__descriptor, GRPC_UNIMPLEMENTED};

static void on_status(struct etcd_task *task, const void *reply) {
    const char *version = ((const Pb__StatusResponse *)reply)->version;
    const char *node = http2_node(task->conn->http);

    if (!server_version_is_known(version))
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSUPPORTED, "the status contains no version");
    else if (server_version_check(node, "etcd", version, MIN_ETCD, task->error))
        etcd_task_finish(task, OP_REJECTED);
    else
        etcd_task_finish(task, OP_OK);
}

static void on_health(struct etcd_task *task, const void *reply) {
    if (reply)
        etcd_task_finish(task, OP_OK);
    else
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSUPPORTED,
                       "the server hides its version and lacks the health service");
}

enum verdict { SUPPORTED, HIDDEN, FAILED };

static enum verdict ask(struct backend_conn *conn, const struct etcd_method *method,
                        etcd_reply_fn *on_reply, struct deadline deadline, pawl_error *error) {
    Pb__Empty request = PB__EMPTY__INIT;
    struct etcd_task task = etcd_blocking_task(conn, error);
    task.no_login = true;
    etcd_task_send(&task, method, &request.base, on_reply);
    enum op_result result = etcd_wait(&task, deadline);
    if (result != OP_FAILED) return result == OP_OK ? SUPPORTED : FAILED;

    /* A proxy can refuse a method with either an HTTP status or a gRPC status. */
    int status = task.http_status;
    if (status == 403 || status == 404) return HIDDEN;
    bool is_refused = error->code == PAWL_EDENIED || error->code == PAWL_EUNSUPPORTED;
    return status == 200 && is_refused ? HIDDEN : FAILED;
}

/* Each connection checks its own member, because the members of a cluster can run different
 * versions. The check needs neither a login nor a quorum. `error` must not be NULL. */
static enum op_result check_version(struct backend_conn *conn, struct deadline deadline,
                                    pawl_error *error) {
    const struct etcd_method *method = &etcd_status;
    enum verdict verdict = ask(conn, method, on_status, deadline, error);

    /* etcd itself denies the status only before 3.2, and in recent releases such as 3.5.28. Only
     * the recent ones have the health service, so a health check tells them apart. A proxy's denial
     * shows nothing about the version, so this applies only if etcd wrote the message. */
    if (verdict == HIDDEN && strstr(error->message, "etcdserver:")) {
        method = &health_check;
        verdict = ask(conn, method, on_health, deadline, error);
    }

    if (verdict == HIDDEN) {
        pawl_error cause = *error;
        error_set(error, PAWL_EUNSUPPORTED, cause.node,
                  "%.*s; pawl needs etcd " MIN_ETCD " or later, and access to %s to check that",
                  (int)strcspn(cause.message, ";"), cause.message, method->path);
    }
    return verdict == SUPPORTED ? OP_OK : OP_FAILED;
}

/* --- connections --- */

/* Returns the deadline for the first of `n` alternatives. The last one gets all remaining time. */
static struct deadline share_of(struct backend *backend, struct deadline deadline, int n) {
    int64_t now = clock_now_ns();
    if (n > 1)
        deadline.at_ns =
            now + min_i64((deadline.at_ns - now) / n, etcd_failover_timeout_ns(backend, now));
    return deadline;
}

/* Takes the ownership of `fd`. Returns NULL after an error. */
static struct backend_conn *open_conn(struct backend *backend, size_t i, int fd,
                                      struct address_cursor address, struct deadline deadline,
                                      pawl_error *error) {
    const struct tls_options *tls = backend->config.tls ? &backend->config.tls_options : NULL;
    const struct url_host *host = &backend->config.hosts[i];
    struct http2 *http;
    if (http2_connect(fd, host->host, host->port, tls, deadline, &http, error) != OP_OK)
        return NULL;

    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) {
        http2_close(http, CLOSE_NORMAL);
        etcd_out_of_memory(error);
        return NULL;
    }

    conn->backend = backend;
    conn->http = http;
    conn->endpoint = i;
    conn->address = address;
    conn->pinned = true;
    conn->connected_ns = clock_now_ns();
    etcd_set_context(conn, "connect", NULL);
    if (check_version(conn, deadline, error) == OP_OK) return conn;

    etcd_disconnect(conn, CLOSE_NORMAL);
    return NULL;
}

/* Tries each address of endpoint `i`. Returns NULL after an error. */
static struct backend_conn *open_endpoint(struct backend *backend, size_t i,
                                          struct deadline deadline, pawl_error *error) {
    const struct url_host *host = &backend->config.hosts[i];
    atomic_ullong *avoided_address = &backend->endpoints[i].avoided_address;
    struct address_cursor address = {.id = atomic_load(avoided_address)};
    pawl_error cause = PAWL_ERROR_INIT;
    int fd;

    for (int tried = 1;; tried++) {
        if (resolve_connect_next(backend->config.resolver, host->host, host->port, &address,
                                 deadline, &fd, &cause) != OP_OK)
            break;

        struct deadline share = share_of(backend, deadline, address.n_addresses - tried + 1);
        int64_t started_ns = clock_now_ns();
        struct backend_conn *conn = open_conn(backend, i, fd, address, share, &cause);
        if (conn) return conn;

        if (tried >= address.n_addresses || cause.code == PAWL_EUNSUPPORTED) break;
        etcd_record_latency(backend, started_ns, clock_now_ns());
    }

    atomic_store(avoided_address, address.id);
    error_copy(error, &cause);
    return NULL;
}

enum op_result etcd_connect_member(struct backend *backend, size_t i, bool log_in,
                                   struct deadline deadline, struct backend_conn **ret,
                                   pawl_error *error) {
    struct backend_conn *conn = open_endpoint(backend, i, deadline, error);
    if (!conn) return OP_FAILED;

    if (log_in && backend->config.user) {
        etcd_start_login(conn);
        if (etcd_wait(&conn->login.task, deadline) != OP_OK) {
            error_copy(error, &conn->login.error);
            etcd_disconnect(conn, CLOSE_NORMAL);
            return OP_FAILED;
        }
    }

    *ret = conn;
    return OP_OK;
}

enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn **ret, pawl_error *error) {
    size_t n = backend->config.n_hosts;
    size_t first = etcd_choose_endpoint(backend);

    struct turns turns = turns_start((int)n, deadline);
    while (turns_next(&turns)) {
        size_t i = (size_t)turns.index;
        size_t endpoint = (first + i) % n;
        bool has_untried = turns.round == 1 && i + 1 < n;

        int64_t now = clock_now_ns();
        if (has_untried)
            turns.deadline.at_ns =
                min_i64(turns.deadline.at_ns, now + etcd_failover_timeout_ns(backend, now));
        pawl_error member_error = PAWL_ERROR_INIT;
        if (etcd_connect_member(backend, endpoint, log_in, turns.deadline, ret, &member_error) ==
            OP_OK) {
            (*ret)->pinned = false;
            atomic_store(&backend->preferred_endpoint, (unsigned)endpoint);
            return OP_OK;
        }

        error_all_failed(error, &member_error, turns.round == 1 ? i + 1 : n, "members");
        if (member_error.code == PAWL_ECANCELLED) break;
        if (has_untried) etcd_record_latency(backend, now, clock_now_ns());
        etcd_skip_endpoint(backend, endpoint, 0);
        if (member_error.code == PAWL_EUNSUPPORTED) break;
    }

    return OP_FAILED;
}

enum op_result etcd_subscribe(struct backend *backend, struct waker *waker,
                              struct deadline deadline, struct backend_conn **ret,
                              pawl_error *error) {
    struct backend_conn *conn;
    if (etcd_connect_any(backend, true, deadline, &conn, error) != OP_OK) return OP_FAILED;

    if (etcd_notify_start(conn, waker, error) != OP_OK) {
        etcd_disconnect(conn, CLOSE_NORMAL);
        return OP_FAILED;
    }
    *ret = conn;
    return OP_OK;
}

static void on_checked(struct etcd_task *task, const void *reply) {
    (void)reply;
    etcd_task_finish(task, OP_OK);
}

/* gRPC's health check needs neither a permission nor a quorum. */
void etcd_check_conn(struct backend_conn *conn, struct call *call) {
    struct etcd_task *task = etcd_task_for_call(conn, call, "connect", NULL);
    task->requires_login = true;

    Pb__Empty request = PB__EMPTY__INIT;
    etcd_task_send(task, &health_check, &request.base, on_checked);
}

void etcd_disconnect(struct backend_conn *conn, enum close_mode mode) {
    if (!conn) return;
    if (conn->notifier) etcd_notify_stop(conn, mode == CLOSE_FORKED);

    if (mode != CLOSE_FORKED) {
        http2_shut_down(conn->http);
        etcd_abandon_tasks(conn, NULL);
    }

    http2_close(conn->http, mode);
    free(conn);
}

void etcd_set_context(struct backend_conn *conn, const char *action, const char *name) {
    conn->context = (struct http2_context){action, name};
}

struct etcd_task etcd_blocking_task(struct backend_conn *conn, pawl_error *error) {
    return (struct etcd_task){.conn = conn, .context = conn->context, .error = error};
}

static bool is_finished(const void *task) {
    return ((const struct etcd_task *)task)->finished;
}

enum op_result etcd_wait(struct etcd_task *task, struct deadline deadline) {
    static const struct conn_ops ops = {
        .flush = etcd_flush, .wait_set = etcd_wait_set, .process = etcd_process};
    struct backend_conn *conn = task->conn;
    const char *node = http2_node(conn->http);
    pawl_error cause = PAWL_ERROR_INIT;

    int code = drive_conn(&ops, conn, is_finished, task, deadline, &cause);
    if (code == PAWL_ETIMEOUT) etcd_task_explain_timeout(task, &cause);
    if (code == PAWL_ECANCELLED)
        error_set(&cause, code, node, "%s: the request was cancelled", node);
    if (code != PAWL_OK) etcd_abandon_tasks(conn, &cause);

    /* Other tasks may have changed the context of error messages. Restore it, because the caller
     * may still report a problem in this task's reply. */
    http2_set_context(conn->http, task->context.action, task->context.name);
    return task->result;
}

static void on_call_reply(struct etcd_task *task, const void *reply) {
    etcd_task_finish(task, reply ? OP_OK : OP_REJECTED);
}

enum op_result etcd_call(struct backend_conn *conn, const struct etcd_method *method,
                         const ProtobufCMessage *request, struct deadline deadline,
                         ProtobufCMessage **ret, pawl_error *error) {
    struct etcd_task task = etcd_blocking_task(conn, error);
    task.ret_reply = ret;
    etcd_task_send(&task, method, request, on_call_reply);
    return etcd_wait(&task, deadline);
}

static enum op_result combine_results(enum op_result a, enum op_result b) {
    if (a == OP_INDETERMINATE || b == OP_INDETERMINATE) return OP_INDETERMINATE;
    if (a == OP_FAILED || b == OP_FAILED) return OP_FAILED;
    return a == OP_OK ? a : b;
}

enum op_result etcd_for_each(struct backend_conn *conn, void *items, size_t n, size_t item_size,
                             void (*start)(struct etcd_task *), struct deadline deadline,
                             pawl_error *error) {
    enum { BATCH_SIZE = 256 };
    struct etcd_task *tasks = calloc(BATCH_SIZE, sizeof *tasks);
    if (!tasks) return etcd_out_of_memory(error);

    enum op_result result = OP_REJECTED;
    for (size_t next = 0; next < n && (result == OP_OK || result == OP_REJECTED);) {
        size_t started = 0;
        for (; started < BATCH_SIZE && next < n; started++, next++) {
            tasks[started] = etcd_blocking_task(conn, error);
            tasks[started].item = (char *)items + next * item_size;
            start(&tasks[started]);
        }
        for (size_t i = 0; i < started; i++)
            result = combine_results(result, etcd_wait(&tasks[i], deadline));
    }

    free(tasks);
    return result;
}

enum op_result etcd_run(struct backend_conn *conn, call_submit_fn *submit, struct call *call,
                        struct deadline deadline) {
    struct etcd_task task = {0};
    struct call_list completed = {0};
    call->state = &task;
    call->completed = &completed;
    call->error = (pawl_error)PAWL_ERROR_INIT;

    submit(conn, call);
    etcd_wait(&task, deadline);
    call->state = NULL;
    call->completed = NULL;
    return call->result;
}
