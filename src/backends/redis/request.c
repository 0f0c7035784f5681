#include "backends/redis/request.h"
#include "backends/redis/cluster.h"
#include "backends/redis/keys.h"
#include "backends/redis/sentinel.h"
#include "base/backoff.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_REDIRECTS 5 /* After that, the nodes disagree and need time to converge. */
#define DEFAULT_RETRY_MS 10000
#define INITIAL_BACKOFF_MS 5
#define MAX_BACKOFF_MS 100
#define TIMER_INTERVAL_NS (100 * NS_PER_MS)
#define DEAD_LINK_NS (3 * NS_PER_S)

void redis_conn_degrade(struct backend_conn *conn, enum conn_status status,
                        const pawl_error *cause) {
    if (conn->status == CONN_BROKEN || conn->status == status) return;

    conn->status = status;
    conn->error = *cause;
}

/* --- results --- */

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
    if (request->handler) request->handler(&result, request->data);
    *reply = result.reply;
    resp_free_reply(&request->refusal);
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
    if (status == OP_FAILED && cause.code == PAWL_EUNREACHABLE && !request->conn->cluster)
        redis_conn_degrade(request->conn, CONN_DRAINING, &cause);
    finish(request, status, reply);
}

static void explain_delay(const struct redis_request *request, pawl_error *error) {
    struct resp_link *link = &request->node->link;
    if (request->refusal) {
        resp_map_error(set_error_context(request->node, &request->command), request->refusal->str,
                       error);
        link->resp.action = NULL;
        return;
    }

    pawl_error cause = link->error;
    if (link->state != LINK_CLOSED || !cause.code)
        resp_link_explain_timeout(link, clock_now_ns() - request->submitted_ns, &cause);
    report_link_error(request, &cause, error);
}

void redis_fail_postponed(struct backend_conn *conn) {
    while (!list_is_empty(&conn->requests)) {
        struct redis_request *request = list_first(&conn->requests);
        redisReply *no_reply = NULL;
        assert(request->retry_at_ns);
        explain_delay(request, request->command.error);
        finish(request, OP_FAILED, &no_reply);
    }
}

/* --- retries --- */

static bool can_reroute(const struct redis_request *request) {
    return request->conn->cluster && request->conn->status != CONN_BROKEN && request->handler &&
           !request->command.node;
}

/* Schedules another attempt. Returns false if there is no time for one. */
static bool postpone(struct redis_request *request) {
    const struct redis_command *command = &request->command;
    int64_t retry_ms = command->retry_ms ? command->retry_ms : DEFAULT_RETRY_MS;
    int64_t limit_ns =
        min_i64(command->deadline.at_ns, request->submitted_ns + retry_ms * NS_PER_MS);

    request->backoff_ms = backoff_next(request->backoff_ms, INITIAL_BACKOFF_MS, MAX_BACKOFF_MS);
    int64_t at_ns = clock_after_ms(clock_now_ns(), backoff_jitter(request->backoff_ms));
    if (at_ns >= limit_ns) return false;

    assert(request->conn->cluster); /* other connections run no timers */
    request->retry_at_ns = at_ns;
    request->conn->timer_ns = min_i64(request->conn->timer_ns, at_ns);
    return true;
}

static void on_link_failure(struct redis_request *request, bool sent) {
    if (can_reroute(request)) {
        request->conn->cluster->stale = true;
        if (!sent && request->node->link.error.code == PAWL_EUNREACHABLE && postpone(request))
            return;
    }
    fail_with_link(request, sent);
}

static bool follow_redirect(struct redis_request *request, const char *error) {
    struct redis_node *node = redis_cluster_redirect(request->conn->cluster, request->node, error);
    if (!node || ++request->n_redirects > MAX_REDIRECTS) return false;

    request->node = node;
    request->asking = resp_error_has_code(error, "ASK");
    request->send_source = false;
    redis_send_request(request);
    return true;
}

/* Returns false if the error is final. A request may be repeated only if it has not run. Only a
 * code at the start of the reply shows that a script has not begun, so a code elsewhere in the text
 * does not count. */
static bool retry_in_cluster(struct redis_request *request, redisReply **reply) {
    char code[16] = "";
    sscanf((*reply)->str, "%15s", code);
    bool redirected = strcmp(code, "MOVED") == 0 || strcmp(code, "ASK") == 0;
    bool down = strcmp(code, "CLUSTERDOWN") == 0 || strcmp(code, "LOADING") == 0;
    if (!redirected && !down && strcmp(code, "TRYAGAIN") != 0) return false;

    if (down) request->conn->cluster->stale = true;
    if (redirected && follow_redirect(request, (*reply)->str)) return true;
    if (!postpone(request)) return false;

    assert(!request->refusal);
    request->refusal = *reply;
    *reply = NULL;
    return true;
}

/* The key of the token counter contains the server's run ID, and a request must list its keys. A
 * script that lacks the right key fails with an error that names the run ID. This stores that ID in
 * the request, and returns whether it is new, so that sending the request again can succeed. */
static bool learn_counter(struct redis_request *request, const char *error) {
    const char *code = strstr(error, UNDECLARED_COUNTER " ");
    char run_id[sizeof request->counter_run_id];
    if (!code || !request->command.script) return false;
    if (sscanf(code, "%*s %40[0-9a-fA-F]", run_id) != 1) return false;
    if (strcmp(run_id, request->counter_run_id) == 0) return false;

    strcpy(request->counter_run_id, run_id);
    return true;
}

void redis_on_reply(struct resp_outcome *outcome, void *data) {
    struct redis_request *request = data;
    if (request->conn->cluster) request->node->progress_ns = clock_now_ns();

    if (!outcome->reply) {
        on_link_failure(request, outcome->sent);
    } else if (outcome->reply->type != REDIS_REPLY_ERROR || !request->handler) {
        finish(request, OP_OK, &outcome->reply);
    } else if (resp_reply_has_code(outcome->reply, "NOSCRIPT") && !request->send_source) {
        request->send_source = true;
        redis_send_request(request);
    } else if (learn_counter(request, outcome->reply->str)) {
        redis_send_request(request);
    } else if (!can_reroute(request) || !retry_in_cluster(request, &outcome->reply)) {
        fail_with_reply(request, &outcome->reply);
    }
}

/* --- sending --- */

static int slot_of(const struct backend_conn *conn, const char *key, size_t length) {
    return conn->cluster ? redis_key_slot(key, length) : 0;
}

static struct redis_node *slot_owner(const struct backend_conn *conn, int slot) {
    const struct redis_cluster *cluster = conn->cluster;
    if (!cluster) return conn->node;

    assert(cluster->owner[slot] < cluster->n_nodes);
    return cluster->nodes[cluster->owner[slot]];
}

struct redis_node *redis_route(const struct backend_conn *conn, const char *key, size_t length) {
    return slot_owner(conn, slot_of(conn, key, length));
}

struct resp_link *redis_use_link(struct redis_request *request) {
    struct backend_conn *conn = request->conn;
    struct redis_cluster *cluster = conn->cluster;
    assert(!request->retry_at_ns); /* the timer would send it a second time */
    if (cluster && conn->status != CONN_BROKEN) redis_cluster_use_node(cluster, request->node);
    return &request->node->link;
}

void redis_send_request(struct redis_request *request) {
    struct backend_conn *conn = request->conn;
    struct resp_link *link = redis_use_link(request);
    struct resp_command wire = request->wire;
    char counter_key[COUNTER_KEY_SIZE];
    if (*request->counter_run_id) {
        snprintf(counter_key, sizeof counter_key, "%s%s:%s", conn->config->prefix, IDENTITY_TAG,
                 request->counter_run_id);
        wire.extra_key = counter_key;
    }

    if (request->asking)
        resp_link_send_argv(link, (const char *const[]){"ASKING", NULL}, NULL, NULL);
    if (!resp_link_send_command(link, &wire, request->send_source, redis_on_reply, request))
        on_link_failure(request, false);
}

void redis_submit(struct backend_conn *conn, const struct redis_command *command,
                  redis_handler_fn *handler, void *data) {
    const struct resp_args *args = command->args;
    assert(command->node || command->n_keys > 0);
    struct redis_request *request = malloc(sizeof *request + resp_encoded_size(args));
    if (!request) {
        error_set(command->error, PAWL_EINTERNAL, NULL, "out of memory");
        handler(&(struct redis_result){conn, conn->node, OP_FAILED, NULL}, data);
        return;
    }

    *request = (struct redis_request){
        .conn = conn,
        .node = command->node,
        .command = *command,
        .handler = handler,
        .data = data,
        .submitted_ns = clock_now_ns(),
    };
    request->command.args = NULL;
    request->wire = resp_command_encode(command->script, command->n_keys, args, request->bytes);

    int key = command->script ? 0 : 1;
    if (!request->node) {
        request->slot = slot_of(conn, args->value[key], args->length[key]);
        request->node = slot_owner(conn, request->slot);
    }

    if (list_is_empty(&conn->requests)) conn->timer_ns = request->submitted_ns + TIMER_INTERVAL_NS;
    list_append(&conn->requests, request, link);
    if (conn->watch) redis_sentinel_poll(conn->watch);
    if (command->may_batch)
        list_append(&conn->ready, request, ready_link);
    else
        redis_send_request(request);
}

void redis_store_result(struct redis_result *result, void *data) {
    *(struct redis_result *)data = *result;
    result->reply = NULL;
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

        explain_delay(request, error);
        return;
    }

    const char *node = conn->node->link.name;
    error_set(error, PAWL_EUNREACHABLE, node, "%s: the server did not reply in time", node);
}

/* --- timers --- */

static void retry(struct redis_request *request) {
    resp_free_reply(&request->refusal);
    request->refusal = NULL;
    request->retry_at_ns = 0;
    request->node = slot_owner(request->conn, request->slot);
    request->asking = false;
    request->send_source = false;
    request->n_redirects = 0;
    redis_send_request(request);
}

/* Reports OP_INDETERMINATE without waiting for the reply. A link cannot take back a request, so the
 * request stays there, but no longer refers to the caller. */
static void give_up(struct redis_request *request) {
    struct redis_result result = {request->conn, request->node, OP_INDETERMINATE, NULL};
    explain_delay(request, request->command.error);
    request->handler(&result, request->data);
    request->handler = NULL;
    request->command = (struct redis_command){.deadline = request->command.deadline};
}

static bool may_still_connect(const struct redis_request *request, int64_t now_ns) {
    const struct redis_node *node = request->node;
    return request->handler && !request->retry_at_ns && node->link.state != LINK_READY &&
           now_ns < clock_after_ms(node->progress_ns, request->conn->backend->connect_timeout_ms);
}

bool redis_awaits_connect(const struct backend_conn *conn) {
    if (!conn->backend->connect_timeout_ms) return false;

    int64_t now = clock_now_ns();
    list_for_each (request, &conn->requests, link)
        if (may_still_connect(request, now)) return true;
    return false;
}

/* A silent node that has lost its slots was replaced, so its link is useless. Any other link may
 * still reply until the request's deadline. It must be closed here after that, because the core
 * cannot see a stall behind a request that was given up. */
static bool is_link_dead(const struct redis_request *request, int64_t now_ns) {
    const struct redis_node *node = request->node;
    if (!node->owns_slots && !request->command.node) return true;
    if (may_still_connect(request, now_ns)) return false;
    return now_ns >= request->command.deadline.at_ns && now_ns - node->progress_ns >= DEAD_LINK_NS;
}

void redis_run_timers(struct backend_conn *conn) {
    int64_t now = clock_now_ns();
    if (now < conn->timer_ns) return;
    conn->timer_ns = now + TIMER_INTERVAL_NS;

    struct redis_node *dead = NULL;
    list_for_each_safe (request, &conn->requests, link) {
        const int64_t *give_up_ns = request->command.give_up_ns;
        if (request->retry_at_ns > now) {
            conn->timer_ns = min_i64(conn->timer_ns, request->retry_at_ns);
        } else if (request->retry_at_ns) {
            retry(request);
        } else if (give_up_ns && now >= *give_up_ns) {
            give_up(request);
        } else if (redis_cluster_is_silent(request->node, now)) {
            conn->cluster->stale = true;
            if (is_link_dead(request, now)) dead = request->node;
        }
    }

    if (dead) {
        resp_link_explain_timeout(&dead->link, now - dead->progress_ns, &dead->link.error);
        resp_link_close(&dead->link, CLOSE_ABORT);
    }
}
