/* Runs one step of recover.lua on several instances.
 *
 * Recovery (recovery.c) and the commands that read or set tokens (tokens.c) are sequences of such
 * steps. One `struct step` serves a whole sequence. Its arguments carry over from step to step, and
 * the caller updates them from the results, which each step replaces. The markers accumulate, so
 * STEP_RESTORE presents those that STEP_PREPARE returned.
 *
 * A step is conditional, because another client may be recovering the same instance. An instance
 * whose state no longer fits the step changes nothing and is in `replied` but not in `applied`.
 * Every reply contains the instance's current metadata, so any step also refreshes what the
 * connection knows about that instance. */
#ifndef PAWL_BACKENDS_REDLOCK_STEP_H
#define PAWL_BACKENDS_REDLOCK_STEP_H
#include "backends/redlock/fanout.h"

#define MARKER_SIZE 192

struct step_reply {
    bool intact; /* the instance has valid metadata, although it may not vote yet */
    uint64_t floor;
    uint64_t base;
    uint64_t delay_ms; /* the voting delay that covers the leases known to this instance */
    int64_t clock_us;
    int64_t received_us;
};

struct step {
    /* Arguments. */
    char epoch[EPOCH_LEN + 1];
    char markers[NODES_MAX * MARKER_SIZE]; /* collected by STEP_PREPARE for STEP_RESTORE */
    uint64_t floor;
    uint64_t delay_ms;

    /* Results of the latest step. */
    node_set replied;
    node_set applied;
    node_set with_metadata;
    struct step_reply replies[NODES_MAX];
};

/* A call of recover.lua, with the storage for its arguments. */
struct step_request {
    struct fanout_request request;
    char now[DECIMAL_SIZE];
    char floor[DECIMAL_SIZE];
    char delay[DECIMAL_SIZE];
};

/* Resets the results and builds the request. `code` is a STEP_ constant. */
void step_begin(struct step *step, const struct backend *backend, const char *code,
                struct step_request *ret);

/* Adds a reply to the results, and updates the node. */
void step_record_reply(struct step *step, struct fanout *fanout, int node, const redisReply *reply);

/* Sets the step's epoch to this sequence number and a random ID. */
void step_generate_epoch(struct step *step, uint64_t number);

/* Returns the lower median of the local clock and the clocks of the instances that replied, so that
 * one wrong clock cannot push the tokens ahead. */
int64_t step_median_time_us(const struct step *step);

static inline uint64_t max_u64(uint64_t left, uint64_t right) {
    return left > right ? left : right;
}
#endif
