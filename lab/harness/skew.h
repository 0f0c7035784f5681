/* Shifts the wall clock of a server.
 *
 * The preloaded library (skew.c) reads an offset from a mapped file and adds it to the results of
 * gettimeofday, time and clock_gettime(CLOCK_REALTIME). Monotonic clocks are unaffected. A test
 * should first assert that the server sees the shift. */
#ifndef PAWL_LAB_HARNESS_SKEW_H
#define PAWL_LAB_HARNESS_SKEW_H
#include "lab/harness/server.h"

/* Returns the path to store in server->preload before starting the server. */
const char *skew_library(void);

/* Sets the clock offset of a server. The change is immediate. */
void skew_set(const struct server *server, int64_t ms);
#endif
