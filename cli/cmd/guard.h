/* The parts of `pawl guard` that have their own source files. Each returns an exit code. */
#ifndef PAWL_CLI_CMD_GUARD_H
#define PAWL_CLI_CMD_GUARD_H
#include "cli/common/open.h"

enum { EXIT_NO_RECORD = 1 };

/* Logs the error of a guard call, unless `code` is PAWL_OK. */
int guard_report(int code, const char *resource, const pawl_error *error);

/* Runs the NULL-terminated `command`. The caller must have called pawl_guard_enter. */
int guard_exec(pawl_guard *guard, const char *resource, int64_t grace_ms, char **command);

int cmd_guard_get(int argc, char **argv);
#endif
