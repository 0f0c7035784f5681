/* bench_runner.h: one run of pawl-lab bench ($PAWL_LAB), for the tests of the speeds that are
 * promised. What a process must wait for a core says nothing about pawl: a row has "ours_percent",
 * and where that is below BENCH_MIN_CPU_PERCENT there is no verdict about a time. */
#ifndef PAWL_TESTS_LIB_BENCH_RUNNER_H
#define PAWL_TESTS_LIB_BENCH_RUNNER_H
#include <jansson.h>

#define BENCH_MIN_CPU_PERCENT 80.0 /* percent of the cores ours */

/* Its row; options in the format of printf. A run that fails fails the test. */
json_t *bench_run(const char *options, ...) __attribute__((format(printf, 1, 2)));
double bench_number(const json_t *row, const char *key);
#endif
