/* For ./check --coverage. The supervisor ends with _exit, which would discard its counters. */
#ifndef PAWL_TESTS_HARNESS_COVERAGE_H
#define PAWL_TESTS_HARNESS_COVERAGE_H
#include <unistd.h>

void __gcov_dump(void);
#define _exit(status) (__gcov_dump(), _exit(status))
#endif
