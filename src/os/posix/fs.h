/* Symbolic links, the ownership and mode rules for all files that pawl creates, and the file
 * operations that differ between Linux and macOS. */
#ifndef PAWL_OS_POSIX_FS_H
#define PAWL_OS_POSIX_FS_H
#include "os/fs.h"
#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/stat.h>

/* Gets the name and status of the directory that contains `path`. Sets errno on failure. */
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

/* --- What differs between systems --- */

struct fs_traits {
    /* flock(2) conflicts with byte-range locks, as if it locked every byte. */
    bool flock_covers_ranges;
    /* File systems usually treat names that differ only in case as one name. */
    bool may_ignore_case;
    /* Paths start like C:/. Only the WebAssembly module runs this code on such a system. */
    bool has_drives;
};

/* Tests change these values to imitate another system. */
extern struct fs_traits fs_traits;

struct fs_inode {
    dev_t dev;
    ino_t ino;
    int64_t size;
    bool is_linked; /* false if the file has been deleted */
};

/* Inspects `path` relative to `fd`, or `fd` itself if `path` is "". Does not follow a symbolic
 * link. Sets errno on failure. */
bool fs_inode(int fd, const char *path, struct fs_inode *ret);

/* The portable form of fs_inode. */
static inline bool fs_inode_by_stat(int fd, const char *path, struct fs_inode *ret) {
    struct stat status;
    int result = *path ? fstatat(fd, path, &status, AT_SYMLINK_NOFOLLOW) : fstat(fd, &status);
    if (result != 0) return false;

    *ret = (struct fs_inode){status.st_dev, status.st_ino, status.st_size, status.st_nlink > 0};
    return true;
}

/* Returns the creation time of a file in nanoseconds since 1970, or 0 if it is unknown. */
uint64_t fs_birth_ns(int fd);

/* Returns the time that the kernel would give a new file, in microseconds since 1970, or 0 if it is
 * unknown. A preloaded library such as libfaketime does not change it. */
int64_t fs_kernel_time_us(void);

/* Like fsync(2) and fdatasync(2), but the data survives a power failure on every system. */
int fs_sync(int fd);
int fs_sync_data(int fd);

/* Gives `to_fd` the ACL of `from_fd`, and the permissions `mode`. Unless `same_group` is set, the
 * group bits of `mode` replace those that the ACL has for the file's group. Sets errno on failure.
 */
bool fs_copy_acl(int from_fd, int to_fd, mode_t mode, bool same_group);

enum { BOOT_ID_LENGTH = 36 };
/* Gets a UUID that changes at every boot. */
int fs_boot_id(char ret[BOOT_ID_LENGTH + 1], pawl_error *error);
#endif
