/* fs.h: path handling, and the ownership and mode rules for all files that pawl creates. */
#ifndef PAWL_OS_FS_H
#define PAWL_OS_FS_H
#include "base/error.h"
#include <limits.h>
#include <stdbool.h>
#include <sys/stat.h>

/* Whether a lock name starts with "/", "./" or "../". */
bool fs_is_path(const char *name);

/* The next three functions return false and set errno on failure. */

/* Prefixes a relative path with the working directory. Does not access the path. */
bool fs_absolute(const char *path, char ret[PATH_MAX]);
/* Like realpath(3), but the last component, or the file that it links to, need not exist. */
bool fs_resolve(const char *path, char ret[PATH_MAX]);
/* Gets the name and status of the directory that contains `path`. */
bool fs_parent(const char *path, char ret[PATH_MAX], struct stat *ret_status);

/* Every user can create files in a public directory, such as /tmp. */
static inline bool fs_is_public(const struct stat *dir) {
    return dir->st_mode & S_IWOTH;
}

/* New files in a group directory (setgid and group-writable) are shared with the group. */
static inline bool fs_is_group(const struct stat *dir) {
    return (dir->st_mode & S_ISGID) && (dir->st_mode & S_IWGRP);
}

/* The checks return PAWL_OK or PAWL_EUNSAFE. `what` describes the file, as in "lock file". */

/* Refuses a directory in which every user can remove files. */
int fs_check_directory(const char *path, const struct stat *dir, pawl_error *error);
/* Refuses anything but a regular file. In a public directory, also refuses a file that another
 * user may have planted: one with an untrusted owner or a second hard link. */
int fs_check_file(const char *what, const char *dir_path, const char *name, const struct stat *dir,
                  const struct stat *file, pawl_error *error);
/* Refuses a symbolic link that an untrusted user created in a public directory. */
int fs_check_symlink(const char *path, pawl_error *error);
/* Refuses an open file or directory if its absolute `path` no longer refers to it. */
int fs_check_not_replaced(const char *path, const struct stat *opened, pawl_error *error);

/* In a group directory, gives the group the owner's access to `fd`, whatever the umask was. */
bool fs_share_with_group(int fd, const struct stat *dir);
/* Gives a file that root has just created in another user's directory to that user, who could
 * otherwise no longer use the directory. */
void fs_give_to_directory_owner(int fd, const struct stat *dir);
/* Copies the mode, ACL, group and, if permitted, the owner to a file that replaces `from_fd`. */
bool fs_copy_access(int from_fd, int to_fd);

enum { FS_RANDOM_SUFFIX_SIZE = 18 };
/* Appends a dot and 16 random digits, so that no other user can occupy the name in advance. */
void fs_append_random(char *name, size_t size);
#endif
