/* Asks the server to cancel the statement that a connection is running, without blocking. PQcancel
 * blocks without a timeout, and libpq has no alternative before version 17. So it runs in a thread
 * that can outlive the connection.
 *
 * The request travels on a connection of its own, and names a session but no statement. If it
 * arrives early, the session is idle and ignores it. If it arrives late, it cancels a later
 * statement. pipeline.c therefore repeats it while the statement runs, and briefly holds back new
 * queries. A cancelled statement may already have taken or released its lock, so lock.c then asks
 * the server what the session holds. */
#ifndef PAWL_BACKENDS_POSTGRESQL_CANCEL_H
#define PAWL_BACKENDS_POSTGRESQL_CANCEL_H
#include <libpq-fe.h>
#include <stdbool.h>

struct pg_cancel;

/* Returns NULL if the request could not be started. */
struct pg_cancel *pg_cancel_start(PGconn *conn);

/* Returns a descriptor that becomes readable when the request has been handled or has failed. */
int pg_cancel_fd(const struct pg_cancel *cancel);

bool pg_cancel_is_done(const struct pg_cancel *cancel);

/* Does not wait for the thread, which may still deliver the request and then frees its own state.
 * `cancel` may be NULL. */
void pg_cancel_free(struct pg_cancel *cancel);
#endif
