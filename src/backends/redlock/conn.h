/* Opens and closes a connection to each instance, and tracks the current epoch. */
#ifndef PAWL_BACKENDS_REDLOCK_CONN_H
#define PAWL_BACKENDS_REDLOCK_CONN_H
#include "backends/redlock/redlock.h"

/* Succeeds if a quorum is reachable and no instance is a replica or a duplicate. */
enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error);
void redlock_disconnect(struct backend_conn *conn, bool forked);
int redlock_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max);

/* Compares the sequence numbers of two epochs. The result has the same meaning as for strcmp. */
int epoch_compare(const char *left, const char *right);

/* Sets the connection's epoch to this sequence number and an ID of zeros. */
void epoch_reset(struct backend_conn *conn, uint64_t number);

/* Switches the connection to `epoch` if that is newer than its current one. */
void epoch_adopt(struct backend_conn *conn, const char *epoch);
#endif
