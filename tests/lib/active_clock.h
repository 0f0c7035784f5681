/* active_clock.h: a clock for upper bounds. It counts only while the machine runs our threads: a
 * thread of its own wakes every few milliseconds, and what it was late (the machine stood still, or
 * was busy with others) is left out. So "within 400 ms" can be said of a product on a machine that
 * stalls for a second at any moment. Lower bounds and deadlines are real time: clock_now_ns. */
#ifndef PAWL_TESTS_LIB_ACTIVE_CLOCK_H
#define PAWL_TESTS_LIB_ACTIVE_CLOCK_H
#include <stdint.h>

int64_t active_clock_ns(void);
int64_t active_elapsed_ms(int64_t start_ns); /* of active_clock_ns; in milliseconds */
#endif
