/* What the parts of `pawl fence` share. */
#ifndef PAWL_CLI_CMD_FENCE_H
#define PAWL_CLI_CMD_FENCE_H
#include "pawl.h"

int cmd_fence_write(int argc, char **argv);
int cmd_fence_exec(int argc, char **argv);

/* Logs the error of a call, unless `code` is PAWL_OK. A refusal does not name the server. Returns
 * the exit code. */
int report_fence(int code, const char *name, const pawl_error *error);
#endif
