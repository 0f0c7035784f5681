/* The sources of the content of `pawl fence write`. Each function returns 0 only if the draft is
 * complete. Otherwise it logs an error about the file `path`, and returns the exit code. */
#ifndef PAWL_CLI_CMD_FENCE_CONTENT_H
#define PAWL_CLI_CMD_FENCE_CONTENT_H
#include "pawl_fence.h"

/* Appends the rest of `fd`. */
int content_from_fd(pawl_draft *draft, const char *path, int fd);

/* Runs `command`, and appends its standard output. The exit code of a failure is the command's. */
int content_from_command(pawl_draft *draft, const char *path, char **command);
#endif
