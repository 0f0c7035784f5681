/* Paths, and the reading of small files. Paths are UTF-8. */
#ifndef PAWL_OS_FS_H
#define PAWL_OS_FS_H
#include "base/error.h"
#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

/* Whether a lock name starts with "/", "./" or "../". */
bool fs_is_path(const char *name);

/* Whether a path starts like C:\ or C:/. fs_has_drive is true only on a system with drives. */
bool fs_starts_with_drive(const char *path);
bool fs_has_drive(const char *path);

#define FS_NEEDS_DRIVE "on Windows, an absolute path needs a drive, as in C:/dir"

/* Returns PAWL_EINVALID for a path such as /etc/ssl on a system with drives. Any user can create it
 * there. Call this before another library reads the file. `path` may be NULL. */
int fs_check_drive(const char *setting, const char *path, pawl_error *error);

/* Returns the part of `path` after its last slash. */
const char *fs_last_component(const char *path);

/* Gets the directory of the URL `file:`. A user's is below the home directory in passwd, so that
 * the environment cannot split one lock into two. Only a user without an entry gets $HOME. */
int fs_default_lock_directory(char ret[PATH_MAX], pawl_error *error);

/* Prefixes a relative path with the working directory. Does not access the path. Sets errno on
 * failure. */
bool fs_absolute(const char *path, char ret[PATH_MAX]);

/* Like realpath(3), but the last component, or the file that it links to, need not exist. Sets
 * errno on failure. */
bool fs_resolve(const char *path, char ret[PATH_MAX]);

/* Sets errno if it returns false. */
bool fs_is_readable(const char *path);

/* Returns whether `path` is a pipe, a device or a descriptor, whose data can be read only once. */
bool fs_is_stream(const char *path);

/* Reads until `size` bytes or the end of the file, and leaves no other copy in memory. Returns the
 * number of bytes, or -1 and sets errno. */
ssize_t fs_read(const char *path, void *ret, size_t size);
#endif
