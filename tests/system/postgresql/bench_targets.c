/* Checks the throughput targets of docs/benchmarks.md, relative to raw libpq. Runs only with
 * PAWL_TEST_BENCH=1. On a busy machine, a missed target is reported as a skip. */
#include "tests/lib/bench_runner.h"
#include "tests/lib/timing.h"
#include "tests/system/postgresql/sql.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Fails the test if the target is missed on an idle machine, and returns false on a busy one. */
static bool meets_target(const char *label, const json_t *row, double target) {
    double ratio = bench_number(row, "ratio");
    double cpu_percent = bench_number(row, "available_cpu_percent");
    print_message("# %s: %.2f of libpq, target %.2f (%.0f %% of the CPU available)\n", label, ratio,
                  target, cpu_percent);
    if (ratio >= target) return true;
    if (cpu_percent >= BENCH_MIN_CPU_PERCENT)
        fail_msg("%s: %.2f of libpq, target %.2f", label, ratio, target);
    return false;
}

static void test_uncontended_throughput_meets_target(void **state) {
    (void)state;
    static const struct {
        const char *label;
        const char *parameters;
        double target;
    } cases[] = {{"acquire + release", "", .75},
                 {"acquire + release with flush=off", "?flush=off", .85}};
    bool on_target = true;
    for (int i = 0; i < 2; i++) {
        json_t *row = bench_run("--scenario cycle -u '%s%s' --raw --tries 5 --seconds 1",
                                primary.url, cases[i].parameters);
        on_target = meets_target(cases[i].label, row, cases[i].target) && on_target;
        json_decref(row);
    }
    if (!on_target) skip();
}

static void test_contended_throughput_and_fairness_meet_targets(void **state) {
    (void)state;
    json_t *row =
        bench_run("--scenario relay -u %s --raw --clients 32 --tries 3 --seconds 3", primary.url);
    double max_grants = bench_number(row, "grants_max");
    double min_grants = bench_number(row, "grants_min");
    double cpu_percent = bench_number(row, "available_cpu_percent");
    assert_true(bench_number(row, "faults") == 0);
    bool on_target = meets_target("handoffs between 32 clients", row, .85);
    json_decref(row);
    print_message("# grants max/min %.0f/%.0f, target ratio below 1.5\n", max_grants, min_grants);
    bool met = on_target && max_grants < 1.5 * min_grants;
    skip_unless(met || cpu_percent >= BENCH_MIN_CPU_PERCENT, "the machine is busy");
    assert_true(met);
}

/* Each hold outlasts a waiting statement, so the waiters repeatedly move to the end of the
 * queue. */
static void test_long_holds_do_not_starve_waiters(void **state) {
    (void)state;
    json_t *row = bench_run("--scenario relay -u %s --clients 4 --hold 3s --tries 1 --seconds 26",
                            primary.url);
    print_message("# 4 clients holding for 3 s: grants max/min %.0f/%.0f, %.1f requests per grant, "
                  "median handoff %.0f us\n",
                  bench_number(row, "grants_max"), bench_number(row, "grants_min"),
                  bench_number(row, "requests_per_op"), bench_number(row, "p50_us"));
    assert_true(bench_number(row, "faults") == 0);
    assert_true(bench_number(row, "grants_min") >= 1 && bench_number(row, "grants_max") <= 4);
    json_decref(row);
}

int main(void) {
    if (!getenv("PAWL_TEST_BENCH")) {
        puts("1..0 # SKIP PAWL_TEST_BENCH=1");
        return 0;
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_uncontended_throughput_meets_target),
        cmocka_unit_test(test_contended_throughput_and_fairness_meet_targets),
        cmocka_unit_test(test_long_holds_do_not_starve_waiters)};
    return cmocka_run_group_tests_name("postgresql benchmark targets", tests, sql_group_setup,
                                       sql_group_teardown);
}
