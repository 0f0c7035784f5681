/* Asks the server to cancel the statement that a connection is running, without blocking. */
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

/* A request in progress continues. `cancel` may be NULL. */
void pg_cancel_free(struct pg_cancel *cancel);
#endif
