/* Path locks. With the URL "file:", a name that starts with "/", "./" or "../" locks that
 * file, as flock(1) does.
 *
 * The file is not pawl's: it may be a script, a directory or another user's data. It is opened
 * read-only and gets no byte locks, which would conflict with the job's own fcntl(2) locks. The
 * queue and the holder records go into a companion lock file in the user's default directory.
 * Mutual exclusion never depends on the companion, so `dir` may be NULL. */
#ifndef PAWL_BACKENDS_FILE_PATH_H
#define PAWL_BACKENDS_FILE_PATH_H
#include "backend.h"
#include "backends/file/lockfile.h"

/* Opens the file and its companion. Creates an empty file if there is none. */
int path_open(struct file_directory *dir, const char *name, struct lockfile *ret,
              pawl_error *error);

/* Gets the canonical path, which is the companion's lock name. */
int path_resolve(const char *name, char ret[PATH_MAX], pawl_error *error);

/* Issues a token from the user's counter, or from the clock if the user cannot write a counter.
 * The caller holds the lock. Counters follow the clock, which orders the tokens of all users. */
enum op_result path_issue_token(struct file_directory *dir, struct deadline deadline, uint64_t *ret,
                                pawl_error *error);
#endif
