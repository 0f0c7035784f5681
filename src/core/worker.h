/* The client's background thread. It runs the timers, renews leases, and drives all connections
 * that no caller drives. It waits only in poller_wait, never for a particular reply. */
#ifndef PAWL_CORE_WORKER_H
#define PAWL_CORE_WORKER_H
#include "core/context.h"

/* The thread ends when it has finished the shutdown. */
int worker_start(pawl_client *client, pawl_error *error);

/* Waits for the end of the thread, unless another thread does. Unlocks the mutex. */
void worker_join(pawl_client *client);
#endif
