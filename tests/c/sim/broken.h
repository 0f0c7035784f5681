/* The mutants that broken.py generates. */
#ifndef PAWL_TESTS_SIM_BROKEN_H
#define PAWL_TESTS_SIM_BROKEN_H
#include "tests/c/sim/world.h"

struct mutant {
    const char *name;
    const char *bug;
    enum invariant invariant; /* The check that must detect the bug. */
};

extern const struct mutant mutants[]; /* The last entry has no name. */
extern int active_mutant;             /* An index, or -1 for the original code. */
#endif
