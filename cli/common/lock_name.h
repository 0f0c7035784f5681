/* Interprets the NAME operand and rejects ambiguous spellings. */
#ifndef PAWL_CLI_COMMON_LOCK_NAME_H
#define PAWL_CLI_COMMON_LOCK_NAME_H
#include "cli/common/options.h"
#include "os/fs.h"

/* Returns whether NAME is a file to lock, as in flock(1). */
bool lock_name_is_file(const struct common_options *common, const char *name);

/* Returns what pawl_name returns after the grant, for code that has no lock. It is the same for all
 * spellings of a path. The result is either `name` or `buffer`. */
const char *lock_name_canonical(const struct common_options *common, const char *name,
                                char buffer[PATH_MAX]);

/* Returns the lock that serves as a slot of the semaphore `name` (see pawl_slot). Slot 0 is the
 * queue of waiters. The result is `buffer`. */
const char *lock_name_of_slot(const char *name, int slot, char buffer[PATH_MAX]);

struct lock_variables {
    char name[32];
    char token[32];
};

/* Returns "PAWL_NAME" and "PAWL_TOKEN" for index 0, "PAWL_NAME_2" and "PAWL_TOKEN_2" for 1, etc. */
struct lock_variables lock_name_variables(int index);

/* Refuses a path if the URL would make it an ordinary name, which locks no file. Returns 0, or an
 * exit code after printing the spellings to choose from. */
int lock_name_check(const struct common_options *common, const char *name);
#endif
