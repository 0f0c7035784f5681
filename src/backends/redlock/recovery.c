/* This file decides when to run the steps of recover.lua. There are three cases:
 *
 * - First start. All instances are reachable and empty. Tokens start from the wall clock.
 * - A quorum still has its data. A client starts a new epoch, which invalidates unfinished
 *   attempts, and restores the other instances above the quorum's highest token. They vote after
 *   the longest TTL in use. By then, any lock that they lost has expired or was renewed elsewhere.
 * - No quorum has its data. An operator must supply a token floor with `pawl init --floor`. The
 *   operator also guarantees that no lock is held, so the instances vote immediately. */
#include "backends/redlock/recovery.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/keys.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MARKER_SIZE 192
#define FIRST_EPOCH 1
#define FIRST_START_POLLS 40
#define FIRST_START_POLL_MS 25
#define RETRY_DURATION_FACTOR 3
#define RETRY_JITTER_MIN_MS 20
#define RETRY_JITTER_MAX_MS 500

/* The elements of the reply of recover.lua. */
enum { FIELD_APPLIED, FIELD_META, FIELD_STATE, FIELD_CLOCK, FIELD_MARKER, FIELD_COUNT };

struct step_reply {
    bool intact; /* the instance has valid metadata, although it may not vote yet */
    uint64_t floor;
    uint64_t base;
    uint64_t longest_ttl_ms;
    int64_t clock_us;
    int64_t received_us;
    char marker[MARKER_SIZE];
};

/* The arguments and results of one call of recover.lua. */
struct step {
    const char *code; /* a STEP_ constant */
    const char *marker;
    uint64_t floor;
    uint64_t delay_ms;
    bool wait_for_all;

    node_set replied;
    node_set applied;
    struct step_reply replies[NODES_MAX];
};

/* A summary of the last known state of the connected instances. */
struct survey {
    node_set intact;
    node_set need_recovery;
    node_set restarted; /* these instances need recovery but are not empty */
    int empty_count;
    bool epoch_conflict;   /* interrupted recoveries left two epochs with the same number */
    uint64_t epoch_number; /* the highest number found */
};

/* The highest values among the instances that entered a new epoch. */
struct epoch_bump {
    int count;
    uint64_t floor;
    uint64_t longest_ttl_ms;
};

static uint64_t max_u64(uint64_t left, uint64_t right) {
    return left > right ? left : right;
}

static bool is_step_reply(const redisReply *reply) {
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != FIELD_COUNT) return false;
    for (int i = FIELD_META; i < FIELD_COUNT; i++)
        if (!reply->element[i]->str) return false;
    return true;
}

static void parse_step_reply(struct redlock_node *node, redisReply *const fields[],
                             struct step_reply *ret) {
    const char *meta = fields[FIELD_META]->len == META_LEN ? fields[FIELD_META]->str : NULL;
    const char *state = fields[FIELD_STATE]->str;

    node_update_metadata(node, meta);
    *ret = (struct step_reply){
        .intact = *state == REPLY_VOTING || *state == REPLY_WAITING,
        .floor = node->floor,
        .clock_us = strtoll(fields[FIELD_CLOCK]->str, NULL, 10),
        .received_us = clock_wall_us(),
    };
    snprintf(ret->marker, sizeof ret->marker, "%s", fields[FIELD_MARKER]->str);
    if (meta) {
        ret->base = resp_parse_digits(meta + META_BASE_OFFSET, RESP_TOKEN_LEN);
        ret->longest_ttl_ms = max_u64(resp_parse_digits(meta + META_TTL_OFFSET, TTL_LEN),
                                      resp_parse_digits(meta + META_PREVIOUS_TTL_OFFSET, TTL_LEN));
    }

    node->needs_recovery = !ret->intact;
    node->clock_differs = llabs(ret->clock_us - ret->received_us) > TOKEN_DAY_US;
    node->votes_at_ns = 0;
    if (*state == REPLY_WAITING)
        node->votes_at_ns = clock_after_ms(clock_now_ns(), strtoll(state + 1, NULL, 10));
}

static void run_step(struct backend_conn *conn, struct step *step, node_set targets,
                     struct deadline deadline) {
    struct fanout_request call = FANOUT_SCRIPT(script_recover, 2);
    char meta_key[INTERNAL_KEY_SIZE];
    char marker_key[INTERNAL_KEY_SIZE];
    char now[DECIMAL_SIZE];
    char floor[DECIMAL_SIZE];
    char delay[DECIMAL_SIZE];

    resp_arg_string(&call.args, keys_metadata(&conn->backend->config, meta_key));
    resp_arg_string(&call.args, keys_recovery_marker(&conn->backend->config, marker_key));
    resp_arg_string(&call.args, step->code);
    fanout_add_epoch(&call, conn);
    fanout_add_number(&call, (uint64_t)(clock_wall_us() / 1000), now);
    resp_arg_string(&call.args, step->marker ? step->marker : "");
    fanout_add_number(&call, step->floor, floor);
    fanout_add_number(&call, step->delay_ms, delay);

    step->replied = 0;
    step->applied = 0;
    fanout_start(conn, &call, targets, 0, deadline);
    if (step->wait_for_all) conn->fanout.required_replies = conn->backend->node_count;

    redisReply *reply;
    int i;
    while ((reply = fanout_next(conn, &i))) {
        if (is_step_reply(reply)) {
            parse_step_reply(&conn->nodes[i], reply->element, &step->replies[i]);
            step->replied |= node_set_of(i);
            if (reply->element[FIELD_APPLIED]->integer == 1) step->applied |= node_set_of(i);
        } else {
            redlock_record_bad_reply(conn, i, reply);
        }
        freeReplyObject(reply);
    }
}

/* Returns the lower median of the local clock and the clocks of the instances that replied, so that
 * one wrong clock cannot push the tokens ahead. */
static int64_t median_time_us(const struct step *step) {
    int64_t sorted[NODES_MAX + 1] = {clock_wall_us()};
    int n = 1;

    for (int i = 0; i < NODES_MAX; i++) {
        if (!node_set_has(step->replied, i)) continue;

        int64_t clock_us = step->replies[i].clock_us;
        int slot = n++;
        for (; slot > 0 && sorted[slot - 1] > clock_us; slot--)
            sorted[slot] = sorted[slot - 1];
        sorted[slot] = clock_us;
    }
    return sorted[(n - 1) / 2];
}

static void generate_epoch(struct backend_conn *conn, uint64_t number) {
    unsigned char id[(EPOCH_LEN - EPOCH_ID_OFFSET) / 2];

    epoch_reset(conn, number);
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, conn->epoch + EPOCH_ID_OFFSET);
}

static void adopt_newest_epoch(struct backend_conn *conn) {
    epoch_reset(conn, 0);
    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (node->state == NODE_READY && !node->needs_recovery) epoch_adopt(conn, node->epoch);
    }
}

/* Updates the instances in order, so that the slower of two competing clients stops at the first
 * instance. The returned count is 0 if any instance refuses. */
static struct epoch_bump bump_epoch(struct backend_conn *conn, node_set targets,
                                    struct deadline deadline) {
    struct step step = {.code = STEP_BUMP_EPOCH};
    struct epoch_bump bump = {0};

    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!node_set_has(targets, i)) continue;

        run_step(conn, &step, node_set_of(i), deadline);
        if (step.applied) {
            bump.count++;
            bump.floor = max_u64(bump.floor, step.replies[i].floor);
            bump.longest_ttl_ms = max_u64(bump.longest_ttl_ms, step.replies[i].longest_ttl_ms);
        } else if (step.replied) {
            bump.count = 0;
            break;
        }
    }
    return bump;
}

/* Writes new metadata to each prepared instance. Returns true if at least one accepted it. */
static bool restore_prepared(struct backend_conn *conn, const struct step *prepare, uint64_t floor,
                             uint64_t delay_ms, struct deadline deadline) {
    struct step restore = {.code = STEP_RESTORE, .floor = floor, .delay_ms = delay_ms};
    bool restored = false;

    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!node_set_has(prepare->applied, i)) continue;

        restore.marker = prepare->replies[i].marker;
        run_step(conn, &restore, node_set_of(i), deadline);
        if (restore.applied) restored = true;
    }
    return restored;
}

/* All clients use the same first epoch, so several of them can initialize concurrently. */
static void run_first_start(struct backend_conn *conn, struct deadline deadline) {
    struct step prepare = {.code = STEP_PREPARE, .wait_for_all = true};

    deadline = fanout_limit_deadline(deadline, ALL_NODES_TIMEOUT_MS);
    epoch_reset(conn, FIRST_EPOCH);
    run_step(conn, &prepare, redlock_all_nodes(conn), deadline);
    if (prepare.applied != redlock_all_nodes(conn)) return;

    uint64_t floor = token_advanced_value(0, median_time_us(&prepare), 0);
    if (restore_prepared(conn, &prepare, floor, 0, deadline))
        snprintf(conn->warning, sizeof conn->warning,
                 "all instances are empty, so tokens start from the current time");
}

static void warn_about_recovery(struct backend_conn *conn, node_set prepared, uint64_t delay_ms) {
    char names[160] = "";

    for (int i = 0; i < conn->backend->node_count; i++) {
        size_t used = strlen(names);
        if (node_set_has(prepared, i) && !conn->nodes[i].needs_recovery)
            snprintf(names + used, sizeof names - used, "%s%s", used ? ", " : "",
                     conn->nodes[i].name);
    }
    snprintf(conn->warning, sizeof conn->warning,
             "%s lost data and will vote again in %llu s, after any lost locks have expired", names,
             (unsigned long long)(delay_ms + 999) / 1000);
}

static void recover_from_quorum(struct backend_conn *conn, const struct survey *survey,
                                struct deadline deadline) {
    struct step prepare = {.code = STEP_PREPARE};

    generate_epoch(conn, survey->epoch_number + 1);
    if (survey->need_recovery)
        run_step(conn, &prepare, survey->need_recovery, fanout_split_deadline(deadline, 4));
    if (!prepare.applied && !survey->epoch_conflict) return;

    struct epoch_bump bump = bump_epoch(conn, survey->intact, deadline);
    if (bump.count < conn->backend->quorum || !prepare.applied) return;

    uint64_t floor = token_advanced_value(bump.floor, median_time_us(&prepare), 0);
    if (restore_prepared(conn, &prepare, floor, bump.longest_ttl_ms, deadline))
        warn_about_recovery(conn, prepare.applied, bump.longest_ttl_ms);
}

static struct survey survey_nodes(const struct backend_conn *conn, node_set nodes) {
    struct survey survey = {0};

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (node->state != NODE_READY || !node_set_has(nodes, i)) continue;

        survey.empty_count += node->empty;
        survey.epoch_number =
            max_u64(survey.epoch_number, resp_parse_digits(node->epoch, EPOCH_NUMBER_LEN));
        if (node->needs_recovery) {
            survey.need_recovery |= node_set_of(i);
            if (!node->empty) survey.restarted |= node_set_of(i);
        } else {
            survey.intact |= node_set_of(i);
            if (epoch_compare(node->epoch, conn->epoch) == 0 &&
                strcmp(node->epoch, conn->epoch) != 0)
                survey.epoch_conflict = true;
        }
    }
    return survey;
}

static struct survey survey_all(const struct backend_conn *conn) {
    return survey_nodes(conn, redlock_all_nodes(conn));
}

/* Leaves out unresponsive instances, so that later steps do not wait for them. Instances that need
 * recovery are always included, because a distant instance would otherwise never be recovered. */
static struct survey refresh_survey(struct backend_conn *conn, struct deadline deadline) {
    struct step step = {.code = STEP_READ};
    node_set need_recovery = survey_all(conn).need_recovery;

    run_step(conn, &step, redlock_all_nodes(conn), deadline);
    return survey_nodes(conn, step.replied | need_recovery);
}

static bool needs_repair(const struct survey *survey) {
    return survey->need_recovery || survey->epoch_conflict;
}

/* Another client's unfinished first start is indistinguishable from data loss on a majority. Give
 * that client time to finish before an error is reported. */
static void wait_for_first_start(struct backend_conn *conn, struct deadline deadline) {
    struct pollfd cancel = {.fd = deadline.cancel_fd, .events = POLLIN};

    for (int i = 0; i < FIRST_START_POLLS; i++) {
        struct survey survey = survey_all(conn);
        if (!survey.need_recovery || survey.epoch_number != FIRST_EPOCH) return;
        if (!survey.intact || node_set_count(survey.intact) >= conn->backend->quorum) return;
        if (clock_now_ns() >= deadline.at_ns || poll(&cancel, 1, FIRST_START_POLL_MS) > 0) return;

        refresh_survey(conn, deadline);
        adopt_newest_epoch(conn);
    }
}

void recovery_trust_restarted(struct backend_conn *conn, struct deadline deadline) {
    if (!conn->backend->durable || !survey_all(conn).restarted) return;

    struct step step = {.code = STEP_TRUST};
    run_step(conn, &step, refresh_survey(conn, deadline).restarted, deadline);
    adopt_newest_epoch(conn);
}

bool recovery_all_empty(struct backend_conn *conn, struct deadline deadline,
                        int64_t *ret_clock_us) {
    if (survey_all(conn).empty_count < conn->backend->node_count) return false;

    struct step step = {.code = STEP_READ, .wait_for_all = true};
    run_step(conn, &step, redlock_all_nodes(conn), deadline);
    *ret_clock_us = step.replies[0].clock_us;
    return survey_nodes(conn, step.replied).empty_count == conn->backend->node_count;
}

void recovery_run(struct backend_conn *conn, struct deadline deadline) {
    struct survey survey = survey_all(conn);
    int64_t started_ns = clock_now_ns();
    if (!needs_repair(&survey) || started_ns < conn->next_recovery_ns) return;

    /* Leave half of the time for the caller's own operation. */
    deadline = fanout_split_deadline(deadline, 2);
    recovery_trust_restarted(conn, fanout_split_deadline(deadline, 4));
    if (survey.empty_count == conn->backend->node_count) {
        run_first_start(conn, deadline);
    } else {
        survey = refresh_survey(conn, deadline);
        if (needs_repair(&survey) && node_set_count(survey.intact) >= conn->backend->quorum)
            recover_from_quorum(conn, &survey, deadline);
    }
    adopt_newest_epoch(conn);
    wait_for_first_start(conn, deadline);

    /* A slow recovery is retried less often. The jitter separates competing clients. */
    int64_t now = clock_now_ns();
    int64_t jitter_ms = random_between(RETRY_JITTER_MIN_MS, RETRY_JITTER_MAX_MS);
    conn->next_recovery_ns =
        clock_after_ms(now + RETRY_DURATION_FACTOR * (now - started_ns), jitter_ms);
}

void recovery_read_status(struct backend_conn *conn, node_set targets, struct deadline deadline,
                          struct instance_status ret[NODES_MAX]) {
    struct step step = {.code = STEP_READ, .wait_for_all = true};
    int64_t sent_us = clock_wall_us();

    run_step(conn, &step, targets, fanout_limit_deadline(deadline, ALL_NODES_TIMEOUT_MS));
    for (int i = 0; i < conn->backend->node_count; i++) {
        ret[i] = (struct instance_status){
            .replied = node_set_has(step.replied, i),
            .longest_ttl_ms = step.replies[i].longest_ttl_ms,
            .clock_us = step.replies[i].clock_us,
            .sent_us = sent_us,
            .received_us = step.replies[i].received_us,
        };
    }
}

node_set recovery_find_voters(struct backend_conn *conn, bool wait_for_all,
                              struct deadline deadline) {
    struct step step = {.code = STEP_READ, .wait_for_all = wait_for_all};
    node_set voters = 0;

    run_step(conn, &step, redlock_all_nodes(conn), deadline);
    for (int i = 0; i < conn->backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        if (!node_set_has(step.replied, i)) continue;

        if (node->needs_recovery || node->votes_at_ns)
            node_record_abstention(node);
        else
            voters |= node_set_of(i);
    }
    return voters;
}

void recovery_update_epoch(struct backend_conn *conn, node_set outdated) {
    struct step step = {.code = STEP_BUMP_EPOCH};
    run_step(conn, &step, outdated, conn->fanout.deadline);
}

/* Reports the instances that do not vote yet, or otherwise the connection's pending warning. */
static void report_init_warning(const struct backend_conn *conn, pawl_error *error) {
    char delays[320] = "";

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (node->state != NODE_READY || node->needs_recovery || !node->votes_at_ns) continue;

        char delay[NODE_DELAY_TEXT_SIZE];
        size_t used = strlen(delays);
        snprintf(delays + used, sizeof delays - used, "%s%s %s", used ? ", " : "", node->name,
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

enum op_result redlock_init(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct backend_conn *conn;
    enum op_result result = redlock_connect(backend, deadline, &conn, error);
    if (result != OP_OK) return result;

    struct token_info unused;
    recovery_run(conn, deadline);
    result = redlock_tokens(conn, false, 0, deadline, &unused, error);
    if (result == OP_OK) {
        int voters = node_set_count(recovery_find_voters(conn, false, deadline));
        if (voters < backend->quorum)
            result = redlock_report_failure(conn, voters, error);
        else
            report_init_warning(conn, error);
    }
    redlock_disconnect(conn, false);
    return result;
}

/* Merges the token state of the intact instances among `nodes` into `info`, and counts them. */
static int merge_token_info(struct backend_conn *conn, const struct step *step, node_set nodes,
                            struct token_info *info) {
    int count = 0;

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct step_reply *reply = &step->replies[i];
        if (!node_set_has(step->replied, i)) continue;

        if (!reply->intact) {
            node_record_abstention(&conn->nodes[i]);
        } else if (node_set_has(nodes, i)) {
            count++;
            info->last = max_u64(info->last, reply->floor);
            info->since = max_u64(info->since, reply->base);
            if (!info->clock_us) info->clock_us = reply->clock_us;
        }
    }
    return count;
}

static enum op_result force_recovery(struct backend_conn *conn, uint64_t floor,
                                     struct deadline deadline, pawl_error *error) {
    const struct backend *backend = conn->backend;
    struct step prepare = {.code = STEP_PREPARE, .wait_for_all = true};
    struct step force = {.code = STEP_FORCE};
    struct token_info unused = {0};

    redlock_set_action(conn, "set the token floor", "");
    recovery_run(conn, deadline);

    /* The operator's guarantee covers only data that is already lost. One request therefore both
     * finds and marks the affected instances (model f4-marks-later). */
    generate_epoch(conn, 0);
    run_step(conn, &prepare, redlock_all_nodes(conn), deadline);
    int intact = merge_token_info(conn, &prepare, prepare.replied, &unused);
    struct survey survey = survey_nodes(conn, prepare.replied);

    /* Require an intact quorum unless so much data is lost that none can exist. */
    bool quorum_lost = redlock_blocks_quorum(backend, node_set_count(survey.need_recovery));
    int required = quorum_lost ? intact : backend->quorum;
    if (intact < required) return redlock_report_failure(conn, intact, error);

    generate_epoch(conn, survey.epoch_number + 1);
    struct epoch_bump bump = bump_epoch(conn, survey.intact, deadline);
    if (bump.count < required) return redlock_report_failure(conn, intact, error);

    force.floor = token_advanced_value(bump.floor, median_time_us(&prepare), floor);
    restore_prepared(conn, &prepare, force.floor, 0, deadline);
    run_step(conn, &force, redlock_all_nodes(conn), deadline);

    int voters = merge_token_info(conn, &force, force.applied, &unused);
    return voters >= backend->quorum ? OP_OK : redlock_report_failure(conn, voters, error);
}

enum op_result redlock_init_above(struct backend *backend, uint64_t floor, struct deadline deadline,
                                  pawl_error *error) {
    struct backend_conn *conn;
    enum op_result result = redlock_connect(backend, deadline, &conn, error);
    if (result != OP_OK) return result;

    result = force_recovery(conn, floor, deadline, error);
    if (result == OP_OK) report_init_warning(conn, error);
    redlock_disconnect(conn, false);
    return result;
}

enum op_result redlock_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                              struct deadline deadline, struct token_info *ret, pawl_error *error) {
    struct step step = {.code = STEP_READ};
    struct token_info info = {0};

    redlock_set_action(conn, advance ? "advance the token counter" : "read the token counter", "");
    if (advance) {
        recovery_run(conn, deadline);
    } else {
        recovery_trust_restarted(conn, deadline);
        if (recovery_all_empty(conn, deadline, &info.clock_us)) {
            *ret = info;
            return OP_OK;
        }
    }

    run_step(conn, &step, redlock_all_nodes(conn), deadline);
    int votes = merge_token_info(conn, &step, step.replied, &info);
    if (advance && votes >= conn->backend->quorum) {
        step.code = STEP_ADVANCE;
        step.floor = token_advanced_value(info.last, median_time_us(&step), target);
        run_step(conn, &step, redlock_all_nodes(conn), deadline);
        votes = merge_token_info(conn, &step, step.applied, &info);
    }
    if (votes < conn->backend->quorum) return redlock_report_failure(conn, votes, error);

    snprintf(info.stored_id, sizeof info.stored_id, "epoch %.*s", EPOCH_LEN, conn->epoch);
    memcpy(info.server_id, info.stored_id, sizeof info.server_id);
    *ret = info;
    return OP_OK;
}
