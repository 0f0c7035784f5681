/* The type of a file system, and what that type means for locks. */
#ifndef PAWL_OS_MOUNT_H
#define PAWL_OS_MOUNT_H
#include <limits.h>
#include <stdbool.h>
#include <string.h>

enum mount_kind {
    MOUNT_UNKNOWN,
    MOUNT_DISK,
    MOUNT_MEMORY,       /* erased by a reboot */
    MOUNT_LAYER,        /* the writable layer of a container */
    MOUNT_SERVER_LOCKS, /* NFSv4 whose server keeps the locks */
    MOUNT_REMOTE,       /* locks may not exclude other machines, or the host of a virtual machine */
};

struct mount_info {
    enum mount_kind kind;
    char type[32];        /* such as "ext4" */
    char point[PATH_MAX]; /* "" if unknown */
};

/* Looks up an absolute path in the mount table. The path is not accessed, so the call cannot hang,
 * but it does not follow symbolic links. Returns false if the table cannot be read. */
bool mount_find(const char *path, struct mount_info *ret);

/* Inspects the file system of `fd`, which was opened as `path`. Sets errno on failure. */
bool mount_inspect(int fd, const char *path, struct mount_info *ret);

/* Returns whether `path` is `point` or lies below it. */
static inline bool mount_contains(const char *point, const char *path) {
    size_t n = strlen(point);
    if (strcmp(point, "/") == 0) return true;
    return strncmp(path, point, n) == 0 && (path[n] == '/' || path[n] == 0);
}
#endif
