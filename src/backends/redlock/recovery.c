/* The functions for the steps are in reverse order. Each one runs when the previous step ends. */
#include "backends/redlock/recovery.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/step.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* All clients use the same first epoch, so several of them can initialize concurrently. */
#define FIRST_EPOCH "0000000000000001.0000000000000000"
#define UNKNOWN_EPOCH "0000000000000000.0000000000000000"

#define FIRST_START_POLLS 40
#define FIRST_START_POLL_MS 25
#define RETRY_DURATION_FACTOR 3
#define RETRY_JITTER_MIN_MS 20
#define RETRY_JITTER_MAX_MS 500

struct recovery {
    struct backend_conn *conn;
    struct fanout fanout;
    struct fanout_handlers handlers;
    struct step step;
    int64_t started_ns;
    bool may_initialize;
    node_set responsive;
    struct survey survey;
    node_set prepared;
    int64_t time_us; /* the median of the instances' clocks, from the prepare step */
    node_set to_bump;
    int bumped;
    int polls;
};

/* --- surveys --- */

static int compare_epoch_numbers(const char *left, const char *right) {
    return strncmp(left, right, EPOCH_NUMBER_LEN);
}

const char *recovery_current_epoch(const struct backend_conn *conn) {
    const char *newest = UNKNOWN_EPOCH;

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (node_is_ready(node) && !node->needs_recovery &&
            compare_epoch_numbers(node->epoch, newest) > 0)
            newest = node->epoch;
    }
    return newest;
}

uint64_t recovery_next_epoch_number(const struct backend_conn *conn, node_set intact) {
    uint64_t reached = 0;

    for (int i = 0; i < conn->backend->node_count; i++) {
        const char *epoch = conn->nodes[i].epoch;
        if (!node_set_has(intact, i)) continue;

        int count = 0;
        for (int j = 0; j < conn->backend->node_count; j++)
            if (node_set_has(intact, j) && compare_epoch_numbers(conn->nodes[j].epoch, epoch) >= 0)
                count++;
        if (count >= conn->backend->quorum)
            reached = max_u64(reached, resp_parse_digits(epoch, EPOCH_NUMBER_LEN));
    }
    return reached + 1;
}

struct survey recovery_survey(const struct backend_conn *conn, node_set nodes) {
    const char *epoch = recovery_current_epoch(conn);
    struct survey survey = {0};

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        if (!node_is_ready(node) || !node_set_has(nodes, i)) continue;

        survey.epoch_number =
            max_u64(survey.epoch_number, resp_parse_digits(node->epoch, EPOCH_NUMBER_LEN));
        if (node->needs_recovery) {
            survey.need_recovery |= node_set_of(i);
            if (!node->empty) survey.restarted |= node_set_of(i);
            continue;
        }

        survey.intact |= node_set_of(i);
        if (compare_epoch_numbers(node->epoch, epoch) < 0)
            survey.outdated |= node_set_of(i);
        else if (strcmp(node->epoch, epoch) != 0)
            survey.epoch_conflict = true;
    }

    survey.all_empty = survey.need_recovery == redlock_all_nodes(conn) && !survey.restarted;
    return survey;
}

static struct survey survey_all(const struct backend_conn *conn) {
    return recovery_survey(conn, redlock_all_nodes(conn));
}

static bool is_needed(const struct survey *survey) {
    return survey->need_recovery || survey->outdated || survey->epoch_conflict;
}

static bool has_intact_quorum(const struct backend_conn *conn, const struct survey *survey) {
    return node_set_count(survey->intact) >= conn->backend->quorum;
}

bool recovery_may_help(const struct backend_conn *conn) {
    struct survey survey = survey_all(conn);
    return survey.all_empty || (conn->backend->durable && survey.restarted);
}

/* --- steps --- */

static void on_reply(void *data, int node, redisReply **reply) {
    struct recovery *recovery = data;
    step_record_reply(&recovery->step, &recovery->fanout, node, *reply);
}

static void run_step(struct recovery *recovery, const char *code, node_set targets,
                     int required_replies, void (*next)(void *)) {
    const struct deadline never = {.at_ns = INT64_MAX, .cancel_fd = -1};
    struct fanout *fanout = &recovery->fanout;
    struct step_request script;

    step_begin(&recovery->step, recovery->conn->backend, code, &script);
    recovery->handlers = (struct fanout_handlers){on_reply, next};
    fanout->deadline_ns = redlock_limit_deadline(recovery->conn, never, ALL_NODES_TIMEOUT_MS).at_ns;
    fanout->useful_until_ns = fanout->deadline_ns;
    fanout_start(fanout, &script.request, targets, required_replies, &recovery->handlers);
}

static void read_state(struct recovery *recovery, void (*next)(void *)) {
    const struct backend_conn *conn = recovery->conn;
    run_step(recovery, STEP_READ, redlock_all_nodes(conn), conn->backend->quorum, next);
}

static void wake_waiters(struct backend_conn *conn) {
    list_for_each (fanout, &conn->active.fanouts, link)
        if (fanout->awaits_recovery) fanout_wake(fanout);
}

static void finish(void *data) {
    struct recovery *recovery = data;
    struct backend_conn *conn = recovery->conn;

    /* A slow recovery is retried less often. The jitter separates competing clients. */
    int64_t now = clock_now_ns();
    int64_t jitter_ms = random_between(RETRY_JITTER_MIN_MS, RETRY_JITTER_MAX_MS);
    conn->next_recovery_ns =
        clock_after_ms(now + RETRY_DURATION_FACTOR * (now - recovery->started_ns), jitter_ms);

    assert(conn->recovery == recovery);
    fanout_destroy(&recovery->fanout);
    free(recovery);
    conn->recovery = NULL;
    wake_waiters(conn);
}

/* Moves the instances that missed a recovery to the current epoch. */
static void update_outdated(struct recovery *recovery) {
    strcpy(recovery->step.epoch, recovery_current_epoch(recovery->conn));
    run_step(recovery, STEP_BUMP_EPOCH, survey_all(recovery->conn).outdated, 0, finish);
}

static void poll_first_start(void *data);
static void trust_restarted(void *data);

/* Another client's unfinished first start is indistinguishable from data loss on a majority. Give
 * that client time to finish before an error is reported. */
static void wait_for_first_start(void *data) {
    static const struct fanout_handlers handlers = {.end = poll_first_start};
    struct recovery *recovery = data;
    struct survey survey = survey_all(recovery->conn);
    bool unfinished = survey.need_recovery && survey.intact && survey.epoch_number == 1 &&
                      !has_intact_quorum(recovery->conn, &survey);

    if (unfinished && recovery->polls++ < FIRST_START_POLLS)
        fanout_sleep(&recovery->fanout, clock_after_ms(clock_now_ns(), FIRST_START_POLL_MS),
                     &handlers);
    else
        update_outdated(recovery);
}

static void poll_first_start(void *data) {
    read_state(data, wait_for_first_start);
}

static void on_initialized(void *data) {
    struct recovery *recovery = data;

    if (recovery->step.applied)
        strcpy(recovery->conn->warning,
               "all instances are empty, so tokens start from the current time");
    wait_for_first_start(recovery);
}

static void initialize(void *data) {
    struct recovery *recovery = data;
    struct step *step = &recovery->step;

    if (step->replied == redlock_all_nodes(recovery->conn) && !step->with_metadata) {
        step->floor = token_advanced_value(0, step_median_time_us(step), 0);
        run_step(recovery, STEP_RESTORE, step->replied, ALL_REPLIES, on_initialized);
    } else {
        wait_for_first_start(recovery);
    }
}

/* The instances are not marked at the same moment. Between two markers, another client can
 * initialize the instances and take locks, which the second instance can then lose. That would be
 * no first start, so read all instances again. They must still be empty now that all are marked. */
static void confirm_all_empty(void *data) {
    struct recovery *recovery = data;
    struct step *step = &recovery->step;

    /* The survey may have been old, and STEP_PREPARE also marks instances that have stale data. If
     * a marked instance has metadata, this is no first start, so continue as a recovery. */
    if (step->with_metadata & step->applied)
        trust_restarted(recovery);
    else if (step->applied == redlock_all_nodes(recovery->conn))
        run_step(recovery, STEP_READ, step->applied, ALL_REPLIES, initialize);
    else
        wait_for_first_start(recovery);
}

static void on_restored(void *data) {
    struct recovery *recovery = data;
    struct backend_conn *conn = recovery->conn;
    char names[160] = "";

    for (int i = 0; i < conn->backend->node_count; i++) {
        size_t used = strlen(names);
        if (node_set_has(recovery->step.applied, i))
            snprintf(names + used, sizeof names - used, "%s%s", used ? ", " : "",
                     conn->nodes[i].link.name);
    }
    if (*names)
        snprintf(conn->warning, sizeof conn->warning,
                 "%s lost data and will vote again in %llu s, after any lost locks have expired",
                 names, (unsigned long long)(recovery->step.delay_ms + 999) / 1000);
    update_outdated(recovery);
}

static void on_bumped(void *data);

/* Updates the instances in order, so that the slower of two competing clients stops at the first
 * instance. Then restores the prepared instances. */
static void bump_next(struct recovery *recovery) {
    struct step *step = &recovery->step;

    if (recovery->to_bump) {
        node_set next = node_set_of(node_set_first(recovery->to_bump));
        recovery->to_bump &= ~next;
        run_step(recovery, STEP_BUMP_EPOCH, next, ALL_REPLIES, on_bumped);
    } else if (recovery->bumped >= recovery->conn->backend->quorum) {
        step->floor = token_advanced_value(step->floor, recovery->time_us, 0);
        run_step(recovery, STEP_RESTORE, recovery->prepared, ALL_REPLIES, on_restored);
    } else {
        finish(recovery);
    }
}

static void on_bumped(void *data) {
    struct recovery *recovery = data;
    struct step *step = &recovery->step;

    assert(node_set_count(step->replied) <= 1); /* bump_next asks one instance at a time */
    if (step->replied) {
        int i = node_set_first(step->replied);
        const struct step_reply *reply = &step->replies[i];

        /* The instance also counts if another client has moved it to this recovery's epoch. */
        if (!reply->intact || strcmp(recovery->conn->nodes[i].epoch, step->epoch) != 0) {
            finish(recovery);
            return;
        }

        recovery->bumped++;
        step->floor = max_u64(step->floor, reply->floor);
        step->delay_ms = max_u64(step->delay_ms, reply->delay_ms);
    }
    bump_next(recovery);
}

static void on_prepared(void *data) {
    struct recovery *recovery = data;

    recovery->prepared = recovery->step.applied;
    recovery->time_us = step_median_time_us(&recovery->step);
    recovery->to_bump = recovery->survey.intact;
    if (recovery->prepared || recovery->survey.epoch_conflict)
        bump_next(recovery);
    else
        update_outdated(recovery);
}

static void prepare(void *data) {
    struct recovery *recovery = data;
    struct backend_conn *conn = recovery->conn;
    struct survey *survey = &recovery->survey;

    /* Leave out unresponsive instances, so that later steps do not wait for them. Instances that
     * need recovery stay in, because a distant instance would otherwise never be recovered. */
    *survey = recovery_survey(conn, recovery->responsive | survey_all(conn).need_recovery);

    if (survey->all_empty && recovery->may_initialize) {
        strcpy(recovery->step.epoch, FIRST_EPOCH);
        run_step(recovery, STEP_PREPARE, survey->need_recovery, ALL_REPLIES, confirm_all_empty);
    } else if (has_intact_quorum(conn, survey)) {
        step_generate_epoch(&recovery->step, recovery_next_epoch_number(conn, survey->intact));
        run_step(recovery, STEP_PREPARE, survey->need_recovery, ALL_REPLIES, on_prepared);
    } else {
        wait_for_first_start(recovery);
    }
}

/* An unfinished recovery leaves its epoch on a minority. A quorum must enter that epoch before the
 * next one can start. */
static void complete_current_epoch(void *data) {
    struct recovery *recovery = data;
    const struct backend_conn *conn = recovery->conn;
    struct survey survey = recovery_survey(conn, recovery->responsive);
    int entered = node_set_count(survey.intact & ~survey.outdated);

    if (has_intact_quorum(conn, &survey) && entered < conn->backend->quorum) {
        strcpy(recovery->step.epoch, recovery_current_epoch(conn));
        run_step(recovery, STEP_BUMP_EPOCH, survey.outdated, ALL_REPLIES, prepare);
    } else {
        prepare(recovery);
    }
}

static void trust_restarted(void *data) {
    struct recovery *recovery = data;
    struct backend_conn *conn = recovery->conn;
    struct survey survey = survey_all(conn);

    /* Calls that can succeed do not wait for a slow instance to be recovered. */
    recovery->responsive = recovery->step.replied;
    if (has_intact_quorum(conn, &survey) && (survey.need_recovery & ~recovery->responsive))
        wake_waiters(conn);

    run_step(recovery, STEP_TRUST, conn->backend->durable ? survey.restarted : 0, ALL_REPLIES,
             complete_current_epoch);
}

static bool start(struct backend_conn *conn, const struct survey *survey, bool may_initialize) {
    struct recovery *recovery = conn->closing ? NULL : calloc(1, sizeof *recovery);
    if (!recovery) return false;

    assert(!conn->recovery);
    conn->recovery = recovery;
    recovery->conn = conn;
    recovery->may_initialize = may_initialize;
    recovery->started_ns = clock_now_ns();
    fanout_init(&recovery->fanout, conn, "recover", "", recovery);
    if (survey->all_empty)
        prepare(recovery);
    else
        read_state(recovery, trust_restarted);
    return true;
}

bool recovery_start(struct backend_conn *conn, bool urgent) {
    struct survey survey = survey_all(conn);
    if (!is_needed(&survey)) return false;

    urgent = urgent || !has_intact_quorum(conn, &survey);
    if (conn->recovery) return urgent;

    /* The caller that starts a recovery waits, because its process may exit after the call. */
    return (urgent || clock_now_ns() >= conn->next_recovery_ns) && start(conn, &survey, true);
}

void recovery_await(struct fanout *fanout, struct deadline deadline,
                    const struct fanout_handlers *handlers) {
    fanout_sleep(fanout, deadline_share(deadline, 2).at_ns, handlers);
    fanout->awaits_recovery = true;
}

void recovery_start_in_background(struct backend_conn *conn) {
    if (conn->recovery || clock_now_ns() < conn->next_recovery_ns) return;

    struct survey survey = survey_all(conn);
    if (is_needed(&survey) && has_intact_quorum(conn, &survey)) start(conn, &survey, false);
}
