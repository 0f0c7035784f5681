/* Runs `$PAWL_LAB bench` for the tests of the performance targets. */
#ifndef PAWL_TESTS_LIB_BENCH_RUNNER_H
#define PAWL_TESTS_LIB_BENCH_RUNNER_H
#include <jansson.h>

/* If a run got less of the CPU than this (see "available_cpu_percent" in its row), the machine was
 * too busy for its times to be meaningful. */
#define BENCH_MIN_CPU_PERCENT 80.0

/* Returns the result row, or fails the test. `options` is a printf format. */
json_t *bench_run(const char *options, ...) __attribute__((format(printf, 1, 2)));
double bench_number(const json_t *row, const char *key);
#endif
