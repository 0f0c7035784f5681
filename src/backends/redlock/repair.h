/* Extends held locks to the instances that lack them. */
#ifndef PAWL_BACKENDS_REDLOCK_REPAIR_H
#define PAWL_BACKENDS_REDLOCK_REPAIR_H
#include "backends/redlock/grant.h"

/* Repairs up to RENEW_BATCH grants in the background. If that fails, the next renewal notices. */
void redlock_repair(struct backend_conn *conn, struct redlock_grant *const grants[], int n,
                    node_set targets);
#endif
