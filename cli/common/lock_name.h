/* lock_name.h: what the NAME operand means, and which spellings are refused as ambiguous. */
#ifndef PAWL_CLI_COMMON_LOCK_NAME_H
#define PAWL_CLI_COMMON_LOCK_NAME_H
#include "cli/common/options.h"
#include "os/fs.h"

/* Whether NAME is a file to lock, as in flock(1). */
bool lock_name_is_file(const struct common_options *common, const char *name);

/* The name that guards see, which is the same for all spellings of a path. Returns `name` or
 * `buffer`. */
const char *lock_name_canonical(const struct common_options *common, const char *name,
                                char buffer[PATH_MAX]);

/* Refuses a NAME that appears to mean a file but would select a different lock. Returns 0, or an
 * exit code after printing the spellings to choose from. */
int lock_name_check(const struct common_options *common, const char *name);
#endif
