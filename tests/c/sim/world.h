/* One simulation run: several clients of one service, with drifting clocks, a lossy network and
 * random pauses. */
#ifndef PAWL_TESTS_SIM_WORLD_H
#define PAWL_TESTS_SIM_WORLD_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum invariant {
    INVARIANT_NONE,
    INVARIANT_ONE_HOLDER,     /* No two conflicting locks pass pawl_check at once. */
    INVARIANT_SERVICE_AGREES, /* A lock that passes pawl_check is held at the service. */
    INVARIANT_LOSS_IS_FINAL,  /* A lost lock never becomes valid again. */
    INVARIANT_NO_FALSE_LOSS,  /* A lock is lost early only if the service dropped it. */
    INVARIANT_LOCK_SURVIVES,  /* Slow replies and dead connections cost no lease. */
    INVARIANT_LOSS_REPORTED,  /* Each loss produces exactly one event. */
    INVARIANT_TOKENS_INCREASE,
    INVARIANT_LOCAL_ORDER, /* Conflicting attempts of one client are granted in order. */
    INVARIANT_WOKEN,       /* Without faults, a waiter gets a free lock promptly. */
    INVARIANT_PIPELINED,   /* A free lock takes a few round trips, whatever the backlog. */
    INVARIANT_DEADLINES,   /* A call ends at its timeout, or when it is cancelled. */
    INVARIANT_CALLS_RETURN,
    INVARIANT_NO_ORPHANS, /* An attempt that has ended leaves nothing at the service. */
    INVARIANT_CONTRACT,   /* The core follows backend.h and returns only expected codes. */
    INVARIANT_TICKETS,    /* A valid ticket is granted at once, and only once. */
    INVARIANTS
};

extern const char *const invariant_names[INVARIANTS];

/* Situations that enough runs must include. */
enum coverage {
    COVERED_LOSS,
    COVERED_RETRY,
    COVERED_CANCEL,
    COVERED_HANDOFF,
    COVERED_DEEP_PIPELINE,
    COVERED_BROKEN_PIPELINE,
    COVERED_SECOND_SLOT,
    COVERED_SET,
    COVERED_EXTENSION,
    COVERED_ADOPTION,
    COVERED_ADOPTION_PAST_OWN_WAITER,
    COVERAGES
};

struct outcome {
    enum invariant violated;
    char text[400];
    bool covered[COVERAGES];
    int grants;
    int steps;
};

/* If true, world_run prints a trace. */
extern bool world_traced;

/* Runs the library's one-time initialization, which would otherwise change the first run. */
void world_init(void);
void world_run(uint64_t seed, struct outcome *ret);
#endif
