#include "backends/redis/request.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

/* Makes errors that are reported through the returned connection name the command. */
static struct resp_conn *set_error_context(struct redis_node *node,
                                           const struct redis_command *command) {
    node->link.resp.action = command->action;
    node->link.resp.name = command->name;
    return &node->link.resp;
}

/* Reports an error of the node's link as an error of the command. */
static void report_link_error(const struct redis_request *request, const pawl_error *cause,
                              pawl_error *error) {
    const char *node = request->node->link.name;
    const char *reason = cause->message;
    size_t length = strlen(node);
    if (strncmp(reason, node, length) == 0 && strncmp(reason + length, ": ", 2) == 0)
        reason += length + 2;

    resp_set_error(set_error_context(request->node, &request->command), cause->code, reason, error);
    request->node->link.resp.action = NULL;
}

static void finish(struct redis_request *request, enum op_result status, redisReply **reply) {
    struct backend_conn *conn = request->conn;
    struct redis_result result = {conn, request->node, status, *reply};

    list_remove(&conn->requests, request, link);
    conn->last_node = request->node;
    conn->last_action = request->command.action;
    conn->last_name = request->command.name;
    request->handler(&result, request->data);
    *reply = result.reply;
    free(request);
}

static void fail_with_link(struct redis_request *request, bool sent) {
    const pawl_error *cause = &request->node->link.error;
    redisReply *no_reply = NULL;
    if (cause->code) report_link_error(request, cause, request->command.error);
    finish(request, sent ? OP_INDETERMINATE : OP_FAILED, &no_reply);
}

static void fail_with_reply(struct redis_request *request, redisReply **reply) {
    pawl_error cause = PAWL_ERROR_INIT;
    struct resp_conn *context = set_error_context(request->node, &request->command);
    enum op_result status = resp_map_error(context, (*reply)->str, &cause);
    context->action = NULL;
    error_copy(request->command.error, &cause);

    /* The server may have become a replica. A new connection looks for the primary again. */
    if (status == OP_FAILED && cause.code == PAWL_EUNREACHABLE)
        redis_conn_degrade(request->conn, CONN_DRAINING, &cause);
    finish(request, status, reply);
}

static void send_request(struct redis_request *request);

static void on_reply(struct resp_outcome *outcome, void *data) {
    struct redis_request *request = data;

    if (!outcome->reply) {
        fail_with_link(request, outcome->sent);
    } else if (outcome->reply->type != REDIS_REPLY_ERROR) {
        finish(request, OP_OK, &outcome->reply);
    } else if (resp_reply_has_code(outcome->reply, "NOSCRIPT") && !request->send_source) {
        request->send_source = true;
        send_request(request);
    } else {
        fail_with_reply(request, &outcome->reply);
    }
}

static int first_stored_arg(const struct redis_command *command) {
    return command->script ? SCRIPT_HEADER_ARGS : 0;
}

static void send_request(struct redis_request *request) {
    const struct redis_command *command = &request->command;
    struct resp_link *link = &request->node->link;

    struct resp_args args;
    args.n = first_stored_arg(command);
    const char *bytes = (const char *)&request->lengths[request->n_args];
    for (int i = 0; i < request->n_args; i++) {
        resp_arg(&args, bytes, request->lengths[i]);
        bytes += request->lengths[i];
    }

    bool buffered = command->script
                        ? resp_link_send_script(link, command->script, request->send_source, &args,
                                                command->n_keys, on_reply, request)
                        : resp_link_send(link, &args, on_reply, request);
    if (!buffered) fail_with_link(request, false);
}

static struct redis_request *copy_command(const struct redis_command *command) {
    const struct resp_args *args = command->args;
    int first = first_stored_arg(command);
    size_t size = sizeof(struct redis_request);
    for (int i = first; i < args->n; i++)
        size += sizeof(size_t) + args->length[i];

    struct redis_request *request = malloc(size);
    if (!request) return NULL;

    *request = (struct redis_request){.command = *command, .n_args = args->n - first};
    request->command.args = NULL;
    char *bytes = (char *)&request->lengths[request->n_args];
    for (int i = first; i < args->n; i++) {
        request->lengths[i - first] = args->length[i];
        bytes = mempcpy(bytes, args->value[i], args->length[i]);
    }
    return request;
}

void redis_submit(struct backend_conn *conn, const struct redis_command *command,
                  redis_handler_fn *handler, void *data) {
    struct redis_request *request = copy_command(command);
    if (!request) {
        error_set(command->error, PAWL_EINTERNAL, NULL, "out of memory");
        handler(&(struct redis_result){conn, conn->node, OP_FAILED, NULL}, data);
        return;
    }

    request->conn = conn;
    request->node = command->node ? command->node : conn->node;
    request->handler = handler;
    request->data = data;
    request->submitted_ns = clock_now_ns();
    list_append(&conn->requests, request, link);

    if (conn->watch) redis_sentinel_poll(conn->watch);
    send_request(request);
}

void redis_store_result(struct redis_result *result, void *data) {
    *(struct redis_result *)data = *result;
    result->reply = NULL;
}

static void explain_delay(const struct redis_request *request, pawl_error *error) {
    resp_link_explain_timeout(&request->node->link, clock_now_ns() - request->submitted_ns, error);
}

void redis_wait(struct backend_conn *conn, struct deadline deadline) {
    int code = PAWL_OK;
    redis_flush(conn, NULL);
    while (!list_is_empty(&conn->requests) && code == PAWL_OK)
        code = redis_conn_step(conn, deadline);
    if (list_is_empty(&conn->requests)) return;

    pawl_error cause = PAWL_ERROR_INIT;
    if (code == PAWL_ECANCELLED)
        error_set(&cause, code, NULL, "cancelled");
    else
        explain_delay(list_first(&conn->requests), &cause);
    redis_conn_abort(conn, &cause);
}

enum op_result redis_run(struct backend_conn *conn, const struct redis_command *command,
                         redisReply **ret) {
    struct redis_result result = {.status = OP_INDETERMINATE};
    redis_submit(conn, command, redis_store_result, &result);
    redis_wait(conn, command->deadline);
    *ret = result.reply;
    return result.status;
}

enum op_result redis_run_argv(struct backend_conn *conn, struct redis_command command,
                              const char *const argv[], redisReply **ret) {
    struct resp_args args;
    resp_args_from_argv(&args, argv);
    command.args = &args;
    return redis_run(conn, &command, ret);
}

enum op_result redis_protocol_error(struct backend_conn *conn, pawl_error *error) {
    struct redis_command command = {.action = conn->last_action, .name = conn->last_name};
    struct resp_conn *context = set_error_context(conn->last_node, &command);
    pawl_error cause = PAWL_ERROR_INIT;
    resp_set_error(context, PAWL_EUNREACHABLE, "the server sent an unexpected reply", &cause);
    context->action = NULL;

    redis_conn_degrade(conn, CONN_DRAINING, &cause);
    error_copy(error, &cause);
    return OP_INDETERMINATE;
}

void redis_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error) {
    list_for_each (request, &conn->requests, link) {
        if (request->command.error != &call->error) continue;

        pawl_error cause = PAWL_ERROR_INIT;
        explain_delay(request, &cause);
        report_link_error(request, &cause, error);
        return;
    }

    const char *node = conn->node->link.name;
    error_set(error, PAWL_EUNREACHABLE, node, "%s: the server did not reply in time", node);
}
