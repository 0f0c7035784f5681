/* Shuts a client down: releases its locks, revokes its leases and closes its connections. */
#ifndef PAWL_CORE_SHUTDOWN_H
#define PAWL_CORE_SHUTDOWN_H
#include "core/context.h"

/* Does nothing if the shutdown has already started. */
void shutdown_start(pawl_client *client);

/* The task that advances the client to CLIENT_STOPPING. */
void shutdown_run(struct task *task);

/* Closes the connections. For the worker; unlocks the mutex. */
void shutdown_finish(pawl_client *client);
bool shutdown_is_finished(const struct task *task);

/* Closes the descriptors of an inherited client, and sends nothing. Idempotent. */
void shutdown_after_fork(pawl_client *client);
#endif
