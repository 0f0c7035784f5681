/* Implements `pawl run --seal STORE`. The fence is raised to the new token before the
 * command starts, so earlier holders are rejected even before the command's first write. */
#ifndef PAWL_CLI_SUPERVISOR_SEAL_H
#define PAWL_CLI_SUPERVISOR_SEAL_H
#include "pawl.h"
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

struct seal;

/* Parses the argument without any I/O. Returns 0, or logs an error and returns the exit code. */
int seal_open(const char *text, const char *name, const char *lock_url, struct seal **ret);

/* Durably stores the `token` of the lock `name` in the fence, and records `worker` and `command` as
 * the writer. On any result other than PAWL_OK, the caller must release the lock without starting
 * the command.
 *
 * Returns PAWL_ECANCELLED if cancel_fd becomes readable. The write may then still complete in the
 * background, so the caller should exit soon. */
int seal_apply(struct seal *seal, const char *name, int64_t token, pid_t worker,
               const char *command, int cancel_fd, pawl_error *error);

/* Checks for `pawl doctor` that the store accepts a seal of the lock pawl-doctor. */
int seal_check(struct seal *seal, pawl_error *error);
void seal_close(struct seal *seal); /* NULL is allowed */
#endif
