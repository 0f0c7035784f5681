/* Builds error messages from the results of the individual instances. */
#ifndef PAWL_BACKENDS_REDLOCK_ERRORS_H
#define PAWL_BACKENDS_REDLOCK_ERRORS_H
#include "backends/redlock/redlock.h"

#define TIMED_OUT "timed out"
#define TIMED_OUT_AFTER TIMED_OUT " after"

/* Sets the error of an instance that has not replied. */
void redlock_explain_stall(const struct redlock_node *node, pawl_error *error);

/* Reports that the fanout has no quorum, with the reason for each instance that failed. Sets no
 * error if the connection is closing, because the core then knows the cause. */
void redlock_explain_failure(const struct fanout *fanout, pawl_error *error);
void redlock_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error);

/* Warns of the voting delay that a long lease can cause, once per client. */
void redlock_warn_of_long_lease(struct backend *backend, int64_t ttl_ms, struct call *call);

/* Reports that a blocking operation was cancelled, or otherwise that only `votes` instances voted.
 * Returns OP_FAILED if the replies rule out a quorum. The core would repeat an operation after
 * OP_INDETERMINATE, and a repetition that times out would hide the real cause. */
enum op_result redlock_report_failure(const struct backend_conn *conn, int votes,
                                      pawl_error *error);
#endif
