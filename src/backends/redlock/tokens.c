#include "backends/redlock/tokens.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/recovery.h"
#include "backends/redlock/step.h"
#include "base/token.h"
#include "os/clock.h"
#include <stdio.h>
#include <string.h>

/* The replies that a step waits for. Others do not count, so a step with too few of them waits for
 * a slow instance until its deadline. Otherwise the order of the replies would decide the result.
 */
enum step_wait { WAIT_INTACT_QUORUM, WAIT_VOTING_QUORUM, WAIT_ALL };

struct blocking_step {
    struct backend_conn *conn;
    struct step *step;
    enum step_wait wait;
};

static void on_reply(void *data, int node, redisReply **reply) {
    struct blocking_step *context = data;
    struct fanout *fanout = &context->conn->fanout;
    const struct redlock_node *state = &context->conn->nodes[node];

    step_record_reply(context->step, fanout, node, *reply);
    if (!node_set_has(context->step->replied, node)) return;
    if (state->needs_recovery || (state->votes_at_ns && context->wait == WAIT_VOTING_QUORUM))
        fanout->required_replies++;
}

static void run_step(struct backend_conn *conn, struct step *step, const char *code,
                     node_set targets, enum step_wait wait, struct deadline deadline) {
    static const struct fanout_handlers handlers = {.reply = on_reply};
    struct blocking_step context = {conn, step, wait};
    struct step_request script;

    step_begin(step, conn->backend, code, &script);
    fanout_start(&conn->fanout, &script.request, targets,
                 wait == WAIT_ALL ? ALL_REPLIES : conn->backend->quorum, &handlers);
    redlock_wait(conn, &context, deadline);
}

static bool has_recovery_ended(const void *conn) {
    return !((const struct backend_conn *)conn)->recovery;
}

/* Leaves half of the time for the caller's own operation. */
static void run_recovery(struct backend_conn *conn, struct deadline deadline) {
    deadline = deadline_share(deadline, 2);
    recovery_start(conn, true);
    redlock_drive(conn, has_recovery_ended, conn, deadline);
}

void redlock_trust_restarted(struct backend_conn *conn, struct deadline deadline) {
    struct step step = {0};

    if (conn->backend->durable && recovery_survey(conn, redlock_all_nodes(conn)).restarted)
        run_step(conn, &step, STEP_TRUST, redlock_all_nodes(conn), WAIT_INTACT_QUORUM,
                 deadline_share(deadline, 2));
}

bool redlock_all_empty(struct backend_conn *conn, struct deadline deadline, int64_t *ret_clock_us) {
    struct step step = {0};
    if (!recovery_survey(conn, redlock_all_nodes(conn)).all_empty) return false;

    run_step(conn, &step, STEP_READ, redlock_all_nodes(conn), WAIT_ALL, deadline);
    *ret_clock_us = step.replies[0].clock_us;
    return recovery_survey(conn, step.replied).all_empty;
}

void redlock_read_status(struct backend_conn *conn, node_set targets, struct deadline deadline,
                         struct instance_status ret[NODES_MAX]) {
    struct step step = {0};
    int64_t sent_us = clock_wall_us();

    run_step(conn, &step, STEP_READ, targets, WAIT_ALL,
             redlock_limit_deadline(conn, deadline, ALL_NODES_TIMEOUT_MS));
    for (int i = 0; i < conn->backend->node_count; i++) {
        ret[i] = (struct instance_status){
            .replied = node_set_has(step.replied, i),
            .delay_ms = step.replies[i].delay_ms,
            .clock_us = step.replies[i].clock_us,
            .sent_us = sent_us,
            .received_us = step.replies[i].received_us,
        };
    }
}

node_set redlock_find_voters(struct backend_conn *conn, bool wait_for_all,
                             struct deadline deadline) {
    struct step step = {0};
    node_set voters = 0;

    run_step(conn, &step, STEP_READ, redlock_all_nodes(conn),
             wait_for_all ? WAIT_ALL : WAIT_VOTING_QUORUM, deadline);
    for (int i = 0; i < conn->backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        if (!node_set_has(step.replied, i)) continue;

        if (node->needs_recovery || node->votes_at_ns)
            node_explain_abstention(node, fanout_error(&conn->fanout, i));
        else
            voters |= node_set_of(i);
    }
    return voters;
}

/* Reports the instances that do not vote yet, or otherwise the connection's pending warning. */
static void report_init_warning(const struct backend_conn *conn, pawl_error *error) {
    char delays[320] = "";

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (!node_is_ready(node) || node->needs_recovery || !node->votes_at_ns) continue;

        char delay[NODE_DELAY_TEXT_SIZE];
        size_t used = strlen(delays);
        snprintf(delays + used, sizeof delays - used, "%s%s %s", used ? ", " : "", node->link.name,
                 node_describe_delay(node, delay));
    }

    if (*delays)
        error_set(error, PAWL_OK, NULL,
                  "%s, because a client may still hold a lock from before the data loss. If no "
                  "lock is held, you can end the delay with pawl init --floor",
                  delays);
    else if (*conn->warning)
        error_set(error, PAWL_OK, NULL, "%s", conn->warning);
}

static enum op_result initialize(struct backend_conn *conn, struct deadline deadline,
                                 pawl_error *error) {
    struct token_info unused;

    run_recovery(conn, deadline);
    enum op_result result = redlock_tokens(conn, false, 0, deadline, &unused, error);
    if (result != OP_OK) return result;

    int voters = node_set_count(redlock_find_voters(conn, false, deadline));
    return voters >= conn->backend->quorum ? OP_OK : redlock_report_failure(conn, voters, error);
}

/* Merges the token state of the intact instances among `nodes` into `info`, and counts them. */
static int merge_token_info(struct backend_conn *conn, const struct step *step, node_set nodes,
                            struct token_info *info) {
    int count = 0;

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct step_reply *reply = &step->replies[i];
        if (!node_set_has(step->replied, i)) continue;

        if (!reply->intact) {
            node_explain_abstention(&conn->nodes[i], fanout_error(&conn->fanout, i));
        } else if (node_set_has(nodes, i)) {
            count++;
            info->last = max_u64(info->last, reply->floor);
            info->since = max_u64(info->since, reply->base);
            if (!info->clock_us) info->clock_us = reply->clock_us;
        } else {
            error_set(fanout_error(&conn->fanout, i), PAWL_EUNREACHABLE, NULL,
                      "is in a different recovery epoch");
        }
    }
    return count;
}

static enum op_result force_recovery(struct backend_conn *conn, uint64_t floor,
                                     struct deadline deadline, pawl_error *error) {
    const struct backend *backend = conn->backend;
    struct step step = {0};
    struct token_info unused = {0};

    redlock_set_action(conn, "set the token floor", "");
    run_recovery(conn, deadline);

    /* The operator's guarantee covers only data that is already lost. One request therefore both
     * finds and marks the affected instances (model f4-marks-later). */
    step_generate_epoch(&step, 0);
    run_step(conn, &step, STEP_PREPARE, redlock_all_nodes(conn), WAIT_ALL,
             deadline_share(deadline, 2));
    node_set prepared = step.applied;
    int64_t time_us = step_median_time_us(&step);
    int intact = merge_token_info(conn, &step, step.replied, &unused);
    struct survey survey = recovery_survey(conn, step.replied);

    /* Require an intact quorum unless so much data is lost that none can exist. */
    bool quorum_lost = redlock_blocks_quorum(backend, node_set_count(survey.need_recovery));
    int required = quorum_lost ? intact : backend->quorum;
    if (intact < required) return redlock_report_failure(conn, intact, error);

    struct token_info bumped = {0};
    uint64_t epoch_number =
        quorum_lost ? survey.epoch_number + 1 : recovery_next_epoch_number(conn, survey.intact);
    step_generate_epoch(&step, epoch_number);
    run_step(conn, &step, STEP_BUMP_EPOCH, survey.intact, WAIT_ALL, deadline);
    if (merge_token_info(conn, &step, step.applied, &bumped) < required ||
        step.applied != step.replied)
        return redlock_report_failure(conn, node_set_count(step.applied), error);

    step.floor = token_advanced_value(bumped.last, time_us, floor);
    run_step(conn, &step, STEP_RESTORE, prepared, WAIT_ALL, deadline);
    run_step(conn, &step, STEP_FORCE, survey.intact | prepared, WAIT_ALL, deadline);

    int voters = merge_token_info(conn, &step, step.applied, &unused);
    return voters >= backend->quorum ? OP_OK : redlock_report_failure(conn, voters, error);
}

enum op_result redlock_init(struct backend *backend, uint64_t floor, struct deadline deadline,
                            pawl_error *error) {
    struct backend_conn *conn;
    enum op_result result = redlock_connect(backend, deadline, &conn, error);
    if (result != OP_OK) return result;

    result =
        floor ? force_recovery(conn, floor, deadline, error) : initialize(conn, deadline, error);
    if (result == OP_OK) report_init_warning(conn, error);
    redlock_disconnect(conn, CLOSE_NORMAL);
    return result;
}

enum op_result redlock_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                              struct deadline deadline, struct token_info *ret, pawl_error *error) {
    struct step step = {0};
    struct token_info info = {0};

    redlock_set_action(conn, advance ? "advance the token counter" : "read the token counter", "");
    if (advance) {
        /* An instance in an old epoch would refuse STEP_ADVANCE. The connection may not know of
         * that yet, so read the state first, and let a recovery update the instance. */
        run_step(conn, &step, STEP_READ, redlock_all_nodes(conn), WAIT_INTACT_QUORUM,
                 deadline_share(deadline, 2));
        run_recovery(conn, deadline);
    } else {
        redlock_trust_restarted(conn, deadline);
        if (redlock_all_empty(conn, deadline, &info.clock_us)) {
            *ret = info;
            return OP_OK;
        }
    }

    run_step(conn, &step, STEP_READ, redlock_all_nodes(conn), WAIT_INTACT_QUORUM, deadline);
    int votes = merge_token_info(conn, &step, step.replied, &info);
    if (advance && votes >= conn->backend->quorum) {
        step.floor = token_advanced_value(info.last, step_median_time_us(&step), target);
        strcpy(step.epoch, recovery_current_epoch(conn));
        run_step(conn, &step, STEP_ADVANCE, redlock_all_nodes(conn), WAIT_INTACT_QUORUM, deadline);
        votes = merge_token_info(conn, &step, step.applied, &info);
    }
    if (votes < conn->backend->quorum) return redlock_report_failure(conn, votes, error);

    snprintf(info.stored_id, sizeof info.stored_id, "epoch %.*s", EPOCH_LEN,
             recovery_current_epoch(conn));
    memcpy(info.server_id, info.stored_id, sizeof info.server_id);
    *ret = info;
    return OP_OK;
}
