/* Simulates a mutant from broken.py. The test passes if some seed violates the given invariant.
 *
 * Usage: broken-NAME INVARIANT BUG */
#include "tests/sim/world.h"
#include <stdio.h>
#include <string.h>

#define SEEDS 20000

int main(int argc, char **argv) {
    struct outcome outcome;
    int others = 0;

    if (argc != 3) return 2;
    printf("1..1\n");

    for (unsigned long long seed = 1; seed <= SEEDS; seed++) {
        world_run(seed, &outcome);
        if (!outcome.violated) continue;
        if (strcmp(invariant_names[outcome.violated], argv[1]) != 0) {
            others++;
            continue;
        }
        printf("ok 1 - %s: caught by '%s' at seed %llu, %s\n", argv[2], argv[1], seed,
               outcome.text);
        return 0;
    }

    printf("not ok 1 - %s: not caught by '%s' in %d seeds, but %d times by other invariants\n",
           argv[2], argv[1], SEEDS, others);
    return 1;
}
