/* Blocking operations on the metadata of the instances: pawl init, pawl token and inspection. */
#ifndef PAWL_BACKENDS_REDLOCK_TOKENS_H
#define PAWL_BACKENDS_REDLOCK_TOKENS_H
#include "backends/redlock/redlock.h"

struct instance_status {
    bool replied;
    uint64_t delay_ms;   /* see step_reply */
    int64_t clock_us;    /* the instance's wall clock */
    int64_t sent_us;     /* the local wall clock before the request */
    int64_t received_us; /* the local wall clock after the reply */
};

/* With durable=on, lets instances vote that restarted with their data. This is the only recovery
 * step that read-only operations perform. */
void redlock_trust_restarted(struct backend_conn *conn, struct deadline deadline);

/* Returns true if every instance is reachable and has no metadata. */
bool redlock_all_empty(struct backend_conn *conn, struct deadline deadline, int64_t *ret_clock_us);

/* Reads the metadata and clock of each target, and updates its node. */
void redlock_read_status(struct backend_conn *conn, node_set targets, struct deadline deadline,
                         struct instance_status ret[NODES_MAX]);

/* Returns the instances that currently vote, and sets the error of the others. */
node_set redlock_find_voters(struct backend_conn *conn, bool wait_for_all,
                             struct deadline deadline);

enum op_result redlock_init(struct backend *backend, uint64_t floor, struct deadline deadline,
                            pawl_error *error);
enum op_result redlock_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                              struct deadline deadline, struct token_info *ret, pawl_error *error);
#endif
