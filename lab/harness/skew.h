/* Shifts or stops the wall clock of a server.
 *
 * The preloaded library (skew.c) reads an offset from a mapped file and adds it to the results of
 * gettimeofday, time and clock_gettime(CLOCK_REALTIME). Monotonic clocks are unaffected. A test
 * should first assert that the server sees the shift. PAWL_TEST_HOST replaces the host name. */
#ifndef PAWL_LAB_HARNESS_SKEW_H
#define PAWL_LAB_HARNESS_SKEW_H
#include "lab/harness/server.h"

/* The content of the file. Fields beyond its end are 0. */
struct skew_file {
    int64_t offset_ms;
    int64_t stopped_at_us;
    bool stopped; /* stopped_at_us replaces the real time */
};

/* Returns the path to store in server->preload before starting the server. */
const char *skew_library(void);

/* Sets the clock offset of a server. The change is immediate. */
void skew_set(const struct server *server, int64_t ms);

/* Stops the running clock of a server, or lets it catch up with the real time. */
void skew_set_stopped(const struct server *server, bool stopped);
#endif
