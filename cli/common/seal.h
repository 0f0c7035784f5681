/* Implements --seal STORE. The fences are raised to the new token before the job starts, so the job
 * reads only after earlier holders have been shut out. */
#ifndef PAWL_CLI_COMMON_SEAL_H
#define PAWL_CLI_COMMON_SEAL_H
#include "cli/common/options.h"
#include "pawl.h"
#include <sys/types.h>

/* The stores of one command. */
struct seal;

/* Parses the arguments without any I/O. Leaves *ret unchanged if there are none. Returns 0, or logs
 * an error and returns the exit code. */
int seal_open(const struct option_list *stores, const char *name, const char *lock_url,
              struct seal **ret);

/* Seals each store strictly for each name of the lock, and records `worker` and `command` as the
 * writer. `seal` may be NULL. On any result other than PAWL_OK, the caller must release the lock
 * without starting the job.
 *
 * Returns PAWL_ECANCELLED if cancel_fd becomes readable. The write may then still complete in the
 * background, so the caller should exit soon. */
int seal_apply(struct seal *seal, const pawl_lock *lock, pid_t worker, const char *command,
               int cancel_fd, pawl_error *error);

/* Checks for `pawl doctor` that the first store accepts a seal of the lock pawl-doctor. */
int seal_check(struct seal *seal, pawl_error *error);
void seal_close(struct seal *seal); /* NULL is allowed */
#endif
