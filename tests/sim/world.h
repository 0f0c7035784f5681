/* world.h: one seed: some clients of one service in virtual time, with clocks that run apart, a
 * network that loses things, and pauses; and what must hold all the while. */
#ifndef PAWL_TESTS_SIM_WORLD_H
#define PAWL_TESTS_SIM_WORLD_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum invariant {
    INVARIANT_NONE,
    INVARIANT_ONE_HOLDER,    /* two are told that they hold what excludes each other */
    INVARIANT_HELD_IS_HELD,  /* told that it is held, and the service says no */
    INVARIANT_LOST_FOR_GOOD, /* lost, and then held again */
    INVARIANT_TRUE_LOSS,     /* lost in time, and the service says it is still ours */
    INVARIANT_LOSS_TOLD,     /* lost, and no event, or two */
    INVARIANT_TOKEN_RISES,
    INVARIANT_LOCAL_ORDER,  /* served before one of the same client that came earlier */
    INVARIANT_WOKEN,        /* free, and somebody waits */
    INVARIANT_ENDS,         /* a call does not come back */
    INVARIANT_NOTHING_LEFT, /* everything is over, and the service keeps something */
    INVARIANT_CONTRACT,     /* the core asked what backend.h forbids */
    INVARIANTS
};
extern const char *const invariant_names[INVARIANTS];

struct outcome {
    enum invariant broken;
    char text[256];
    bool loss, repeat, undo, hand_over, quiet; /* quiet: nothing went wrong in this seed */
    int grants, steps;
};

/* Print what happens. */
extern bool world_traced;

void world_run(uint64_t seed, struct outcome *ret);
#endif
