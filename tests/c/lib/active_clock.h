/* A clock that excludes the time during which the machine did not run this process. A thread wakes
 * every few milliseconds, and any delay in its wakeup is subtracted.
 *
 * Use this clock for upper bounds on latency. Use clock_now_ns for lower bounds and deadlines. */
#ifndef PAWL_TESTS_LIB_ACTIVE_CLOCK_H
#define PAWL_TESTS_LIB_ACTIVE_CLOCK_H
#include <stdint.h>

int64_t active_clock_ns(void);
int64_t active_elapsed_ms(int64_t start_ns); /* start_ns must come from active_clock_ns. */
#endif
