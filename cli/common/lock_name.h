/* Interprets the NAME operand and rejects ambiguous spellings. */
#ifndef PAWL_CLI_COMMON_LOCK_NAME_H
#define PAWL_CLI_COMMON_LOCK_NAME_H
#include "cli/common/options.h"
#include "os/fs.h"

/* Returns whether NAME is a file to lock, as in flock(1). */
bool lock_name_is_file(const struct common_options *common, const char *name);

/* Returns the lock name for guards, which is the same for all spellings of a path. The result is
 * either `name` or `buffer`. */
const char *lock_name_canonical(const struct common_options *common, const char *name,
                                char buffer[PATH_MAX]);

/* Refuses a NAME that appears to mean a file but would select a different lock. Returns 0, or an
 * exit code after printing the spellings to choose from. */
int lock_name_check(const struct common_options *common, const char *name);
#endif
