/* Runs the simulation for many seeds, starting at PAWL_TEST_SEED. It also checks that enough runs
 * include a loss, a retry, a cancel and a handoff.
 *
 * Usage: sim [SEED]
 *
 * With SEED, it runs only that seed and prints a trace. */
#include "tests/sim/world.h"
#include <stdio.h>
#include <stdlib.h>

#define SEEDS 2000
#define SEEDS_FULL 100000

static int test_number;
static int failed;

static void report(bool ok, const char *name, const char *detail) {
    printf("%sok %d - %s%s%s\n", ok ? "" : "not ", ++test_number, name, *detail ? ": " : "",
           detail);
    failed += !ok;
}

static void report_coverage(const char *name, int n, int seeds) {
    char text[64];
    snprintf(text, sizeof text, "%d of %d seeds, %.1f %%", n, seeds, 100.0 * n / seeds);
    report(100 * n > seeds, name, text);
}

int main(int argc, char **argv) {
    const char *first_text = getenv("PAWL_TEST_SEED");
    uint64_t first = first_text ? strtoull(first_text, NULL, 10) : 1;
    int seeds = getenv("PAWL_TEST_FULL") ? SEEDS_FULL : SEEDS;
    int violations[INVARIANTS] = {0};
    int losses = 0;
    int retries = 0;
    int cancels = 0;
    int handoffs = 0;
    int64_t grants = 0;
    int64_t steps = 0;
    char example[INVARIANTS][320] = {{0}};

    if (argc > 1) {
        first = strtoull(argv[1], NULL, 10);
        seeds = 1;
        world_traced = true;
    }

    for (int i = 0; i < seeds; i++) {
        struct outcome outcome;
        world_run(first + (uint64_t)i, &outcome);
        losses += outcome.had_loss;
        retries += outcome.had_retry;
        cancels += outcome.had_cancel;
        handoffs += outcome.had_handoff;
        grants += outcome.grants;
        steps += outcome.steps;
        if (outcome.violated && !violations[outcome.violated]++)
            snprintf(example[outcome.violated], sizeof example[0], "seed %llu%s %s",
                     (unsigned long long)(first + (uint64_t)i),
                     outcome.fault_free ? " (no faults)" : "", outcome.text);
    }

    printf("1..%d\n# first seed %llu, %lld grants, %lld steps\n", INVARIANTS - 1 + 4,
           (unsigned long long)first, (long long)grants, (long long)steps);

    for (int invariant = 1; invariant < INVARIANTS; invariant++) {
        char text[360] = "";
        if (violations[invariant])
            snprintf(text, sizeof text, "violated by %d of %d seeds; %s", violations[invariant],
                     seeds, example[invariant]);
        report(!violations[invariant], invariant_names[invariant], text);
    }

    report_coverage("seeds with a loss", losses, seeds);
    report_coverage("seeds with a retry", retries, seeds);
    report_coverage("seeds with a cancel", cancels, seeds);
    report_coverage("seeds with a handoff", handoffs, seeds);
    return failed != 0;
}
