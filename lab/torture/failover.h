/* Repeated failovers between a primary and an asynchronous replica, which are servers 0 and 1. The
 * primary crashes, the replica is promoted, and the crashed server returns as the new replica. */
#ifndef PAWL_LAB_TORTURE_FAILOVER_H
#define PAWL_LAB_TORTURE_FAILOVER_H
#include "lab/harness/server.h"

enum { FAILOVER_SENTINEL = 2 }; /* an index into the servers */

struct failover_ops {
    bool (*can_promote)(const struct server servers[], int replica);
    /* Returns true if the promotion is complete. Otherwise requests it, without waiting. */
    bool (*promote)(const struct server servers[], int replica);
};

extern const struct failover_ops failover_postgresql;
extern const struct failover_ops failover_sentinel;

struct failover {
    const struct failover_ops *ops;
    struct server *servers;
    int completed;
};

void failover_start_postgresql(struct server servers[]);
void failover_start_sentinel(struct server servers[]);

/* Kills the primary. Returns false, and does nothing, if no replica is ready to replace it. */
bool failover_begin(struct failover *failover);

/* Advances the current failover, if there is one. Call it periodically. */
void failover_poll(struct failover *failover);
#endif
