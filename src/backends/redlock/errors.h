/* Builds error messages from the results of the individual instances. */
#ifndef PAWL_BACKENDS_REDLOCK_ERRORS_H
#define PAWL_BACKENDS_REDLOCK_ERRORS_H
#include "backends/redlock/redlock.h"

#define TIMED_OUT "timed out"
#define TIMED_OUT_AFTER TIMED_OUT " after"

/* Names the current operation. Errors start with "cannot ACTION 'LOCK_NAME'". */
static inline void redlock_set_action(struct backend_conn *conn, const char *action,
                                      const char *lock_name) {
    conn->action = action;
    conn->lock_name = lock_name;
}

static inline enum op_result redlock_out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}

/* Stores an error reply or a malformed reply as the error of instance i. */
void redlock_record_bad_reply(struct backend_conn *conn, int i, const redisReply *reply);

/* Returns true and sets the error if the current request was cancelled. */
bool redlock_check_cancelled(const struct backend_conn *conn, pawl_error *error);

/* Reports that only `votes` instances voted, with the reason for each instance that failed. */
void redlock_report_no_quorum(const struct backend_conn *conn, int votes, pawl_error *error);

/* Reports a cancellation, or otherwise the missing quorum. Returns OP_INDETERMINATE. */
enum op_result redlock_report_failure(const struct backend_conn *conn, int votes,
                                      pawl_error *error);
#endif
