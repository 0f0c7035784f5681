/* Runs the simulation for many seeds, starting at PAWL_TEST_SEED. It also checks that enough runs
 * include each situation of enum coverage.
 *
 * Usage: sim [SEED]
 *
 * With SEED, it runs only that seed and prints a trace. */
#include "tests/c/sim/world.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#define SEEDS 1000
#define SEEDS_FULL 30000

static const char *const coverage_names[COVERAGES] = {
    [COVERED_LOSS] = "seeds with a loss",
    [COVERED_RETRY] = "seeds with a retry",
    [COVERED_CANCEL] = "seeds with a cancel",
    [COVERED_HANDOFF] = "seeds with a handoff",
    [COVERED_DEEP_PIPELINE] = "seeds with many calls in flight",
    [COVERED_BROKEN_PIPELINE] = "seeds with a failure in the middle of a pipeline",
    [COVERED_SECOND_SLOT] = "seeds with a second slot",
    [COVERED_SET] = "seeds with a set",
    [COVERED_EXTENSION] = "seeds with an extended lease",
    [COVERED_ADOPTION] = "seeds with an adoption",
    [COVERED_ADOPTION_PAST_OWN_WAITER] = "seeds with an adoption ahead of its client's waiter",
};

static int test_number;
static int failed;
static volatile unsigned long long current_seed;

static void report_abort(int number) {
    (void)number;
    fprintf(stderr, "# seed %llu aborted\n", current_seed);
}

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
    int covered[COVERAGES] = {0};
    int64_t grants = 0;
    int64_t steps = 0;
    char example[INVARIANTS][450] = {{0}};

    world_init();
    if (argc > 1) {
        first = strtoull(argv[1], NULL, 10);
        seeds = 1;
        world_traced = true;
        setvbuf(stdout, NULL, _IOLBF, 0);
    }

    signal(SIGABRT, report_abort);
    for (int i = 0; i < seeds; i++) {
        struct outcome outcome;
        current_seed = first + (uint64_t)i;
        world_run(current_seed, &outcome);
        for (int k = 0; k < COVERAGES; k++)
            covered[k] += outcome.covered[k];
        grants += outcome.grants;
        steps += outcome.steps;
        if (outcome.violated && violations[outcome.violated] < 10)
            printf("# seed %llu %s\n", current_seed, outcome.text);
        if (outcome.violated && !violations[outcome.violated]++)
            snprintf(example[outcome.violated], sizeof example[0], "seed %llu %s", current_seed,
                     outcome.text);
    }

    int n_coverages = world_traced ? 0 : COVERAGES;
    printf("1..%d\n# first seed %llu, %lld grants, %lld steps\n", INVARIANTS - 1 + n_coverages,
           (unsigned long long)first, (long long)grants, (long long)steps);

    for (int invariant = 1; invariant < INVARIANTS; invariant++) {
        char text[500] = "";
        if (violations[invariant])
            snprintf(text, sizeof text, "violated by %d of %d seeds; %s", violations[invariant],
                     seeds, example[invariant]);
        report(!violations[invariant], invariant_names[invariant], text);
    }

    for (int k = 0; k < n_coverages; k++)
        report_coverage(coverage_names[k], covered[k], seeds);
    return failed != 0;
}
