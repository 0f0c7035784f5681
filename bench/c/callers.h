/* Concurrent callers that share one client. Each acquires and releases a lock of its own. */
#ifndef PAWL_BENCH_CALLERS_H
#define PAWL_BENCH_CALLERS_H
#include "bench/c/bench.h"

/* Runs plan->callers callers for plan->duration_ns, and at least one cycle each. They are threads
 * unless the scenario is ASYNC. Stores throughput, latency, CPU time and connections in *ret. */
int callers_run(pawl_client *client, const struct bench_plan *plan, struct trial *ret,
                pawl_error *error);
#endif
