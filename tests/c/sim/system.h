/* Simulated threads, clocks, descriptors and random numbers. meson.build lists the functions that
 * the linker redirects here. */
#ifndef PAWL_TESTS_SIM_SYSTEM_H
#define PAWL_TESTS_SIM_SYSTEM_H
#include <stdbool.h>

/* A thread yields when it blocks. With the given probability, it also yields before it locks a
 * mutex and after it unlocks one. It never yields while it holds a mutex. */
void system_start(unsigned preempt_per_mille);

/* Makes random_between return its upper limit, until the next system_start. */
void system_maximize_delays(void);

bool system_fd_readable(int fd);
int system_count_fds(void);
#endif
