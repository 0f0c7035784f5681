/* Code shared by the Redis and Redlock baselines.
 *
 * Without contention, they acquire with SET NX PX and release with a compare-and-delete script.
 * With contention, clients pass one list element around with BLPOP and LPUSH. That is the fastest
 * handoff in Redis, but not a usable lock, because the element is lost if its holder dies. */
#ifndef PAWL_BENCH_REDIS_BASELINE_H
#define PAWL_BENCH_REDIS_BASELINE_H
#include "pawl.h"
#include <hiredis/hiredis.h>
#include <stdbool.h>

enum { REDIS_BASELINE_MAX_NODES = 15, REDIS_BASELINE_PORT = 6379 };

/* Creates a client that owns the connections. Closes them on failure. */
int redis_baseline_open(redisContext *const nodes[], int n_nodes, const char *key, bool contended,
                        void **ret, pawl_error *error);

/* These functions implement the operations of struct driver. */
int redis_baseline_acquire(void *data, pawl_error *error);
int redis_baseline_release(void *data, pawl_error *error);
int redis_baseline_acquire_many(void *data, long n, pawl_error *error);
void redis_baseline_close(void *data, bool remove_files);
#endif
