#include "backends/redlock/repair.h"
#include "backends/redlock/batch.h"
#include "backends/redlock/recovery.h"
#include "backends/redlock/release.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>

/* By this time, a competitor has usually rolled back, and a short-lived lock is already gone. */
#define FIRST_DELAY_MS 10

struct repair {
    struct batch *batch;
    int node;
    bool retry; /* the last round met a temporary obstacle */
    uint64_t new_ceiling;
    int64_t delay_ms;
    int64_t give_up_at_ns; /* about the time of the next renewal */
};

static void store_locks(void *data);
static const struct fanout_handlers after_delay = {.end = store_locks};

static void finish(struct repair *repair) {
    batch_free(repair->batch);
    free(repair);
}

static void retry_or_finish(struct repair *repair) {
    struct fanout *fanout = &repair->batch->fanout;
    int64_t now = clock_now_ns();
    int64_t at_ns = fanout->conn->nodes[repair->node].votes_at_ns;

    if (at_ns <= now) {
        at_ns = clock_after_ms(now, repair->delay_ms);
        repair->delay_ms *= 2;
    }

    if (!repair->retry || fanout->conn->closing || at_ns > repair->give_up_at_ns)
        finish(repair);
    else
        fanout_sleep(fanout, at_ns, &after_delay);
}

static void on_ceiling_decided(void *data) {
    struct repair *repair = data;
    struct batch *batch = repair->batch;

    for (int i = 0; i < batch->n; i++) {
        if (batch_result(batch, i) == OP_OK)
            redlock_raise(&batch->entries[i].grant->ceiling, repair->new_ceiling);
        else if (batch->fanout.wrong_epoch)
            repair->retry = true;
    }

    if (batch->fanout.wrong_epoch) recovery_start_in_background(batch->fanout.conn);
    retry_or_finish(repair);
}

static void on_ceiling_reply(void *data, int node, redisReply **reply) {
    struct repair *repair = data;

    batch_record_statuses(repair->batch, node, *reply);
    if (batch_is_decided(repair->batch)) on_ceiling_decided(repair);
}

static void on_proposals(void *data, int node, redisReply **reply) {
    struct repair *repair = data;
    struct batch *batch = repair->batch;

    repair->retry = fanout_abstained(&batch->fanout, node);
    if ((*reply)->type != REDIS_REPLY_ARRAY || (*reply)->elements != (size_t)batch->n) return;

    for (int i = 0; i < batch->n; i++) {
        const struct redlock_grant *grant = batch->entries[i].grant;
        uint64_t proposal = (uint64_t)(*reply)->element[i]->integer;

        if (proposal == 0)
            repair->retry = true;
        else if (grant->released_on)
            redlock_release_late_grant(batch->fanout.conn, grant, node);
        else if (proposal > grant->ceiling && proposal > repair->new_ceiling)
            repair->new_ceiling = proposal;
    }
}

static void raise_ceiling(void *data) {
    static const struct fanout_handlers handlers = {on_ceiling_reply, on_ceiling_decided};
    struct repair *repair = data;
    struct backend_conn *conn = repair->batch->fanout.conn;

    if (repair->new_ceiling)
        batch_commit(repair->batch, recovery_current_epoch(conn), repair->new_ceiling, &handlers);
    else
        retry_or_finish(repair);
}

/* Removes the grants that have ended, and sets the TTL of the others to their remaining time. */
static void update_entries(struct batch *batch) {
    int64_t now = clock_now_ns();
    int kept = 0;

    for (int i = 0; i < batch->n; i++) {
        struct batch_entry entry = batch->entries[i];
        entry.ttl_ms = (entry.grant->expires_at_ns - now) / NS_PER_MS;

        if (entry.grant->ended || entry.ttl_ms <= 0)
            redlock_grant_unref(entry.grant);
        else
            batch->entries[kept++] = entry;
    }
    batch->n = kept;
}

static void store_locks(void *data) {
    static const struct fanout_handlers handlers = {on_proposals, raise_ceiling};
    struct repair *repair = data;

    repair->retry = false;
    repair->new_ceiling = 0;
    update_entries(repair->batch);
    if (repair->batch->n > 0)
        batch_repair(repair->batch, repair->node, &handlers);
    else
        finish(repair);
}

static void start(struct backend_conn *conn, struct redlock_grant *const grants[], int n,
                  int node) {
    struct repair *repair = malloc(sizeof *repair);
    struct batch *batch = repair ? batch_new(n) : NULL;
    if (!batch) {
        free(repair);
        return;
    }

    *repair = (struct repair){
        .batch = batch,
        .node = node,
        .delay_ms = FIRST_DELAY_MS,
        .give_up_at_ns = clock_after_ms(clock_now_ns(), grants[0]->repair_ms),
    };
    fanout_init(&batch->fanout, conn, "repair", "", repair);
    for (int i = 0; i < n; i++)
        batch_add(batch, grants[i], 0);
    fanout_sleep(&batch->fanout, clock_after_ms(clock_now_ns(), FIRST_DELAY_MS), &after_delay);
}

void redlock_repair(struct backend_conn *conn, struct redlock_grant *const grants[], int n,
                    node_set targets) {
    assert(n > 0 && n <= RENEW_BATCH);
    for (int i = 0; i < conn->backend->node_count; i++)
        if (node_set_has(targets, i)) start(conn, grants, n, i);
}
