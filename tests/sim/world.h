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
    INVARIANT_LOSS_REPORTED,  /* Each loss produces exactly one event. */
    INVARIANT_TOKENS_INCREASE,
    INVARIANT_LOCAL_ORDER, /* Conflicting attempts of one client are granted in order. */
    INVARIANT_WOKEN,       /* Without faults, a waiter gets a free lock promptly. */
    INVARIANT_CALLS_RETURN,
    INVARIANT_NO_ORPHANS, /* The service has no holders or waiters after the run. */
    INVARIANT_CONTRACT,   /* The core follows backend.h and returns only expected codes. */
    INVARIANTS
};

extern const char *const invariant_names[INVARIANTS];

struct outcome {
    enum invariant violated;
    char text[256];
    bool had_loss;
    bool had_retry;
    bool had_cancel;
    bool had_handoff;
    bool fault_free;
    int grants;
    int steps;
};

/* If true, world_run prints a trace. */
extern bool world_traced;

void world_run(uint64_t seed, struct outcome *ret);
#endif
