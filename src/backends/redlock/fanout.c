#include "backends/redlock/fanout.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#define GRACE_TTL_DIVISOR 20
#define GRACE_MIN_MS 5
#define GRACE_MAX_MS 50
#define MISSING_VOTE_GRACE_MS 1000 /* extra time if enough instances replied but too few vote */

/* An instance with this much unanswered data receives only releases, up to twice the amount. */
#define PENDING_BYTES_MAX ((size_t)4 << 20)

/* Redis reads 16 KiB at a time, and discards the rest when it finds the connection closed. A link
 * with more unanswered data than this therefore reports a backlog, for which a shutdown waits. */
#define BACKLOG_BYTES 8192

/* A copy of a request. It outlives its fanout until every instance has replied or failed. */
struct fanout_command {
    struct backend_conn *conn;
    struct fanout *fanout; /* NULL if the replies are no longer needed */
    int refcount;
    size_t size;
    int64_t submitted_ns;
    node_set reconnected;
    node_set reloaded; /* the script was sent again after NOSCRIPT */

    bool checks_voter;
    char epoch[EPOCH_LEN + 1];
    struct resp_command wire;
    char bytes[]; /* the storage of `wire` */
};

static resp_handler_fn on_outcome;

/* --- requests --- */

void fanout_request_init(struct fanout_request *request, const struct resp_script *script,
                         int key_count) {
    request->script = script;
    request->key_count = key_count;
    request->epoch = NULL;
    request->args.n = 0;
}

void fanout_add_epoch(struct fanout_request *request, const char *epoch) {
    resp_arg_string(&request->args, epoch);
    request->epoch = epoch;
}

void fanout_add_number(struct fanout_request *request, uint64_t value, char buffer[DECIMAL_SIZE]) {
    resp_arg(&request->args, buffer, resp_format_decimal(value, buffer));
}

static struct fanout_command *new_command(struct fanout *fanout,
                                          const struct fanout_request *request) {
    const struct resp_args *args = &request->args;
    struct fanout_command *command = malloc(sizeof *command + resp_encoded_size(args));
    if (!command) return NULL;

    *command = (struct fanout_command){
        .conn = fanout->conn,
        .fanout = fanout,
        .refcount = 1,
        .submitted_ns = fanout->started_ns,
        .checks_voter = request->epoch != NULL,
    };
    if (request->epoch) strcpy(command->epoch, request->epoch);

    command->wire = resp_command_encode(request->script, request->key_count, args, command->bytes);
    command->size = sizeof *command + command->wire.size;
    return command;
}

static void unref_command(struct fanout_command *command) {
    assert(command->refcount > 0);
    if (--command->refcount == 0) free(command);
}

/* A release is sent even if nobody waits for its reply. Without it, the lock would stay on the
 * instance until it expires. */
static bool is_release(const struct fanout_command *command) {
    return command->wire.script == &redlock_script_release;
}

/* Reconnects at most once per command. After a failure, the link's error has the reason. */
static bool send_command(struct fanout_command *command, int i) {
    struct redlock_node *node = &command->conn->nodes[i];
    struct resp_link *link = &node->link;
    if (command->conn->closing && !(is_release(command) && node_is_ready(node))) return false;

    if (link->state == LINK_CLOSED && !node_set_has(command->reconnected, i) &&
        clock_now_ns() >= node->reconnect_at_ns) {
        command->reconnected |= node_set_of(i);
        node_connect(node);
    }
    if (link->state == LINK_CLOSED) return false;

    if (node->pending_bytes > (is_release(command) ? 2 : 1) * PENDING_BYTES_MAX) {
        error_set(&link->error, PAWL_EUNREACHABLE, link->name,
                  "%s: has too many unanswered requests", link->name);
        return false;
    }

    if (link->n_pending == 0) node->waiting_since_ns = clock_now_ns();
    if (!resp_link_send_command(link, &command->wire, false, on_outcome, command)) return false;
    node->pending_bytes += command->size;
    if (node->pending_bytes > BACKLOG_BYTES) node->backlogged = true;
    command->refcount++;
    return true;
}

/* --- errors --- */

pawl_error *fanout_error(struct fanout *fanout, int i) {
    if (!fanout->errors[i]) fanout->errors[i] = malloc(sizeof(pawl_error));
    if (fanout->errors[i]) *fanout->errors[i] = (pawl_error)PAWL_ERROR_INIT;
    return fanout->errors[i];
}

static void clear_error(struct fanout *fanout, int i) {
    free(fanout->errors[i]);
    fanout->errors[i] = NULL;
}

void fanout_record_bad_reply(struct fanout *fanout, int i, const redisReply *reply) {
    struct resp_conn context = fanout->conn->nodes[i].link.resp;

    if (resp_reply_has_code(reply, "not allowed from") ||
        resp_reply_has_code(reply, "command called from")) {
        error_set(fanout_error(fanout, i), PAWL_EUNSUPPORTED, context.node,
                  "%s: restricts scripts, but Redlock needs INFO and TIME in them to detect data "
                  "loss; use redis:// with such a service",
                  context.node);
        return;
    }

    context.action = fanout->action;
    context.name = fanout->lock_name;
    resp_map_error(&context, reply->str ? reply->str : "unexpected reply format",
                   fanout_error(fanout, i));
}

static void record_failure(struct fanout *fanout, int i) {
    fanout->failed |= node_set_of(i);
    error_copy(fanout_error(fanout, i), &fanout->conn->nodes[i].link.error);
}

static void record_abstention(struct fanout *fanout, int i, const redisReply *reply) {
    const struct redlock_node *node = &fanout->conn->nodes[i];

    if (node->needs_recovery || node->votes_at_ns) {
        fanout->nonvoters |= node_set_of(i);
        node_explain_abstention(node, fanout_error(fanout, i));
    } else if (redlock_reply_code(reply) == REPLY_WRONG_EPOCH) {
        fanout->wrong_epoch |= node_set_of(i);
        error_set(fanout_error(fanout, i), PAWL_EUNREACHABLE, node->link.name,
                  "%s: is in a different recovery epoch", node->link.name);
    }
}

/* --- timing --- */

static void move_to_list(struct fanout *fanout, struct fanout_list *list) {
    if (fanout->list) list_remove(&fanout->list->fanouts, fanout, link);
    fanout->list = list;
    if (list) list_append(&list->fanouts, fanout, link);
}

static void set_timer(struct fanout *fanout, int64_t at_ns) {
    struct backend_conn *conn = fanout->conn;

    if (list_is_empty(&conn->active.fanouts)) conn->next_timer_ns = INT64_MAX;
    if (fanout->list != &conn->active) move_to_list(fanout, &conn->active);
    fanout->ends_at_ns = at_ns;
    conn->next_timer_ns = min_i64(conn->next_timer_ns, at_ns);
}

static int64_t base_grace_ms(const struct fanout *fanout) {
    if (!fanout->ttl_ms) return GRACE_MAX_MS;
    return max_i64(GRACE_MIN_MS, min_i64(fanout->ttl_ms / GRACE_TTL_DIVISOR, GRACE_MAX_MS));
}

/* A pending instance may take twice its usual time, or twice as long as the others did. */
static int64_t grace_end_ns(const struct fanout *fanout, int64_t now) {
    const struct backend_conn *conn = fanout->conn;
    if (conn->backend->timeout_ms) return clock_after_ms(now, conn->backend->timeout_ms);

    int64_t expected_ns = now - fanout->started_ns;
    for (int i = 0; i < conn->backend->node_count; i++)
        if (node_set_has(fanout_pending(fanout), i))
            expected_ns = max_i64(expected_ns, conn->nodes[i].rtt_ns);

    int64_t end_ns = clock_after_ms(fanout->started_ns + 2 * expected_ns, base_grace_ms(fanout));
    return fanout->ttl_ms ? min_i64(end_ns, clock_after_ms(now, fanout->ttl_ms / 4)) : end_ns;
}

/* Returns the instances whose replies are not votes, so that others must replace them. Errors that
 * rule out a quorum are a result, and need no replacement. */
static node_set missing_votes(const struct fanout *fanout) {
    if (redlock_blocks_quorum(fanout->conn->backend, node_set_count(fanout->refused)))
        return fanout->nonvoters;
    return fanout->nonvoters | fanout->refused;
}

static int64_t compute_end_ns(struct fanout *fanout) {
    node_set pending = fanout_pending(fanout);
    if (!pending) return 0;
    if (node_set_count(fanout->replied) < fanout->required_replies) return INT64_MAX;

    if (fanout->slow_at_ns == INT64_MAX) fanout->slow_at_ns = grace_end_ns(fanout, clock_now_ns());
    if (node_set_count(fanout->replied & ~missing_votes(fanout)) < fanout->required_replies)
        return clock_after_ms(fanout->slow_at_ns,
                              max_i64(MISSING_VOTE_GRACE_MS, fanout->ttl_ms / 3));
    if (pending & ~atomic_load(&fanout->conn->backend->slow)) return fanout->slow_at_ns;
    return 0;
}

/* An instance is skipped during its reconnect backoff, although it may be back. That must not make
 * a request fail. So if too few other instances remain, try the skipped ones at once. */
static void retry_skipped_nodes(struct fanout *fanout) {
    struct backend_conn *conn = fanout->conn;
    node_set possible = fanout->targets & ~(fanout->failed | missing_votes(fanout));
    if (node_set_count(possible) >= fanout->required_replies) return;

    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!node_set_has(fanout->skipped, i)) continue;

        conn->nodes[i].reconnect_at_ns = 0;
        fanout->failed &= ~node_set_of(i);
        clear_error(fanout, i);
        if (!send_command(fanout->command, i)) record_failure(fanout, i);
    }
    fanout->skipped = 0;
}

void fanout_stop(struct fanout *fanout) {
    move_to_list(fanout, NULL);
    fanout->awaits_recovery = false;
    if (!fanout->command) return;

    assert(fanout->command->fanout == fanout);
    fanout->command->fanout = NULL;
    unref_command(fanout->command);
    fanout->command = NULL;
}

static void end(struct fanout *fanout, int64_t now) {
    if (fanout->command && now >= fanout->slow_at_ns && !fanout->conn->closing)
        atomic_fetch_or(&fanout->conn->backend->slow, fanout_pending(fanout));
    fanout_stop(fanout);
    if (fanout->handlers->end) fanout->handlers->end(fanout->data);
}

static void update_timer(struct fanout *fanout) {
    if (fanout->background) {
        if (!fanout_pending(fanout)) end(fanout, 0);
        return;
    }

    if (fanout->skipped) retry_skipped_nodes(fanout);
    set_timer(fanout, min_i64(compute_end_ns(fanout), fanout->deadline_ns));
}

void fanout_postpone_deadlines(struct backend_conn *conn, int64_t until_ns) {
    list_for_each_safe (fanout, &conn->active.fanouts, link) {
        if (!fanout->command || fanout->deadline_ns >= until_ns) continue;
        fanout->deadline_ns = until_ns;
        update_timer(fanout);
    }
}

void fanout_run_timers(struct backend_conn *conn, int64_t now) {
    while (!list_is_empty(&conn->active.fanouts) && conn->next_timer_ns <= now) {
        /* Collect the fanouts first, because their handlers change the list. */
        conn->next_timer_ns = INT64_MAX;
        list_for_each_safe (fanout, &conn->active.fanouts, link) {
            if (fanout->ends_at_ns <= now)
                move_to_list(fanout, &conn->due);
            else
                conn->next_timer_ns = min_i64(conn->next_timer_ns, fanout->ends_at_ns);
        }
        while (!list_is_empty(&conn->due.fanouts))
            end(list_first(&conn->due.fanouts), now);
    }
}

/* --- replies --- */

static void resend(struct fanout_command *command, int i) {
    struct fanout *fanout = command->fanout;

    if (!fanout) {
        if (is_release(command)) send_command(command, i);
    } else if (send_command(command, i)) {
        fanout->resent |= node_set_of(i);
    } else {
        record_failure(fanout, i);
        update_timer(fanout);
    }
}

static void deliver_reply(struct fanout_command *command, int i, redisReply **reply) {
    struct fanout *fanout = command->fanout;

    /* Every reply of a distant instance may be late, so late replies must reveal data loss too. */
    if (command->checks_voter)
        node_update_voting_state(&command->conn->nodes[i], *reply, command->epoch);
    if (!fanout) return;

    assert(fanout->command == command);        /* replies to a replaced request never count */
    assert(!node_set_has(fanout->replied, i)); /* an instance votes once, even after a resend */
    fanout->replied |= node_set_of(i);
    if ((*reply)->type == REDIS_REPLY_ERROR) fanout->refused |= node_set_of(i);
    if (command->checks_voter) record_abstention(fanout, i, *reply);
    if (fanout->handlers->reply) fanout->handlers->reply(fanout->data, i, reply);
    if (command->fanout) update_timer(fanout);
}

static void on_outcome(struct resp_outcome *outcome, void *data) {
    struct fanout_command *command = data;
    int i = redlock_node_index(command->conn, outcome->link);
    struct redlock_node *node = &command->conn->nodes[i];

    assert(node->pending_bytes >= command->size);
    node->pending_bytes -= command->size;
    if (node->pending_bytes == 0) node->backlogged = false;
    if (outcome->reply) node_record_progress(node, command->submitted_ns);

    if (!outcome->reply) {
        if (command->fanout && outcome->sent) command->fanout->interrupted |= node_set_of(i);
        resend(command, i);
    } else if (resp_reply_has_code(outcome->reply, "NOSCRIPT") &&
               !node_set_has(command->reloaded, i)) {
        command->reloaded |= node_set_of(i);
        resend(command, i);
    } else {
        deliver_reply(command, i, &outcome->reply);
    }
    unref_command(command);
}

/* --- control --- */

void fanout_init(struct fanout *fanout, struct backend_conn *conn, const char *action,
                 const char *lock_name, void *data) {
    *fanout = (struct fanout){
        .conn = conn,
        .action = action,
        .lock_name = lock_name,
        .deadline_ns = INT64_MAX,
        .data = data,
    };
}

void fanout_init_call(struct fanout *fanout, struct backend_conn *conn, struct call *call,
                      const char *action, const struct lock_request *request, void *data) {
    struct redlock_call *state = call->state;

    fanout_init(fanout, conn, action, request->name, data);
    fanout->ttl_ms = request->ttl_ms;
    fanout->useful_until_ns = call->deadline.at_ns;
    state->fanout = fanout;
}

void fanout_complete_call(struct call *call, enum op_result result) {
    struct redlock_call *state = call->state;

    assert(state->fanout); /* a call completes once */
    state->fanout = NULL;
    call_complete(call, result);
}

void fanout_destroy(struct fanout *fanout) {
    fanout_stop(fanout);
    for (int i = 0; i < NODES_MAX; i++)
        if (fanout->errors[i]) clear_error(fanout, i);
}

void fanout_start(struct fanout *fanout, const struct fanout_request *request, node_set targets,
                  int required_replies, const struct fanout_handlers *handlers) {
    assert((targets & ~redlock_all_nodes(fanout->conn)) == 0);
    fanout_stop(fanout);
    fanout->handlers = handlers;
    fanout->background = false;
    fanout->required_replies = required_replies;
    fanout->targets = targets;
    fanout->replied = fanout->nonvoters = fanout->wrong_epoch = fanout->refused = 0;
    fanout->failed = fanout->skipped = fanout->interrupted = fanout->resent = 0;
    fanout->started_ns = clock_now_ns();
    fanout->slow_at_ns = INT64_MAX;
    fanout->command = new_command(fanout, request);

    for (int i = 0; i < fanout->conn->backend->node_count; i++) {
        if (!node_set_has(targets, i)) continue;

        clear_error(fanout, i);
        if (!fanout->command) {
            fanout->failed |= node_set_of(i);
            redlock_out_of_memory(fanout_error(fanout, i));
        } else if (!send_command(fanout->command, i)) {
            record_failure(fanout, i);
            fanout->skipped |= node_set_of(i) & ~fanout->command->reconnected;
        }
    }
    update_timer(fanout);
}

void fanout_narrow(struct fanout *fanout, node_set nodes) {
    fanout->targets &= nodes;
    update_timer(fanout);
}

void fanout_continue_in_background(struct fanout *fanout, const struct fanout_handlers *handlers) {
    fanout->handlers = handlers;
    fanout->lock_name = "";
    fanout->background = true;
    if (fanout->command && fanout_pending(fanout))
        move_to_list(fanout, NULL);
    else
        end(fanout, 0);
}

void fanout_sleep(struct fanout *fanout, int64_t until_ns, const struct fanout_handlers *handlers) {
    fanout_stop(fanout);
    fanout->handlers = handlers;
    set_timer(fanout, until_ns);
}

void fanout_wake(struct fanout *fanout) {
    assert(!fanout->command);
    set_timer(fanout, 0);
}

void fanout_free_replies(redisReply *replies[NODES_MAX]) {
    for (int i = 0; i < NODES_MAX; i++) {
        if (replies[i]) freeReplyObject(replies[i]);
        replies[i] = NULL;
    }
}
