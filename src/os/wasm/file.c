/* The file functions of POSIX. Those of wasi-libc lack locks, owners and modes. */
#include "os/wasm/host.h"
#include <dirent.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/vfs.h>

#define NS_PER_S 1000000000

/* --- descriptors --- */

static int open_with(int directory, const char *path, int flags, va_list rest) {
    unsigned mode = flags & O_CREAT ? va_arg(rest, unsigned) : 0;
    return host_result(host_open(directory, path, flags, mode));
}

int openat(int directory, const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int fd = open_with(directory, path, flags, rest);
    va_end(rest);
    return fd;
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int fd = open_with(AT_FDCWD, path, flags, rest);
    va_end(rest);
    return fd;
}

int close(int fd) {
    return host_result(host_close(fd));
}

int dup2(int fd, int target) {
    return host_result(host_duplicate(fd, target));
}

static int lock_range(int fd, bool only_tests, struct flock *lock) {
    struct host_range range = {lock->l_type, lock->l_start, lock->l_len};
    if (lock->l_whence != SEEK_SET) return -EINVAL;

    int result = host_lock_range(fd, only_tests, &range);
    if (only_tests)
        *lock = (struct flock){
            .l_type = (short)range.type, .l_start = range.start, .l_len = range.length};
    return result;
}

/* All descriptors are close-on-exec. No call may wait for a lock; see thread_can_cancel. */
int fcntl(int fd, int command, ...) {
    int result = -EINVAL;
    va_list rest;
    va_start(rest, command);
    if (command == F_OFD_GETLK || command == F_OFD_SETLK) {
        result = lock_range(fd, command == F_OFD_GETLK, va_arg(rest, struct flock *));
    } else if (command == F_SETFL) {
        host_set_option(fd, HOST_NONBLOCKING, va_arg(rest, int) & O_NONBLOCK);
        result = 0;
    } else if (command == F_GETFL || (command == F_SETFD && va_arg(rest, int) == FD_CLOEXEC)) {
        result = 0;
    }
    va_end(rest);
    return host_result(result);
}

int flock(int fd, int operation) {
    return host_result(host_flock(fd, operation));
}

/* --- content --- */

ssize_t pread(int fd, void *ret, size_t size, off_t offset) {
    return host_result(host_read(fd, ret, size, offset));
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset) {
    return host_result(host_write(fd, data, size, offset));
}

ssize_t read(int fd, void *ret, size_t size) {
    return pread(fd, ret, size, -1);
}

ssize_t write(int fd, const void *data, size_t size) {
    return pwrite(fd, data, size, -1);
}

off_t lseek(int fd, off_t offset, int whence) {
    int64_t result = host_seek(fd, offset, whence);
    return result < 0 ? host_result((int)result) : result;
}

int ftruncate(int fd, off_t size) {
    return host_result(host_truncate(fd, size));
}

int getrlimit(int resource, struct rlimit *ret) {
    int64_t limit = host_file_size_limit();
    ret->rlim_cur = limit < 0 ? RLIM_INFINITY : (rlim_t)limit;
    return 0;
}

static ssize_t read_stream(void *fd, char *ret, size_t size) {
    return read((int)(intptr_t)fd, ret, size);
}

static int close_stream(void *fd) {
    return close((int)(intptr_t)fd);
}

/* A stream can only be read. */
FILE *fopen(const char *path, const char *mode) {
    int fd = *mode == 'r' ? open(path, O_RDONLY) : host_result(-ENOTSUP);
    if (fd < 0) return NULL;

    cookie_io_functions_t functions = {.read = read_stream, .close = close_stream};
    FILE *stream = fopencookie((void *)(intptr_t)fd, "r", functions);
    if (!stream) close(fd);
    return stream;
}

/* --- attributes --- */

static int get_status(int directory, const char *path, bool follows, struct stat *ret) {
    struct host_status status;
    if (host_result(host_stat(directory, path, follows, &status)) < 0) return -1;

    *ret = (struct stat){
        .st_dev = (dev_t)status.device,
        .st_ino = (ino_t)status.inode,
        .st_nlink = (nlink_t)status.links,
        .st_mode = (mode_t)status.mode,
        .st_uid = (uid_t)status.user,
        .st_gid = (gid_t)status.group,
        .st_size = status.size,
        .st_mtim = {status.modified_ns / NS_PER_S, (long)(status.modified_ns % NS_PER_S)},
        .st_ctim = {status.changed_ns / NS_PER_S, (long)(status.changed_ns % NS_PER_S)},
    };
    return 0;
}

int fstatat(int directory, const char *path, struct stat *ret, int flags) {
    if (!*path) return host_result(-ENOENT);
    return get_status(directory, path, !(flags & AT_SYMLINK_NOFOLLOW), ret);
}

int fstat(int fd, struct stat *ret) {
    return get_status(fd, "", true, ret);
}

int stat(const char *path, struct stat *ret) {
    return fstatat(AT_FDCWD, path, ret, 0);
}

int lstat(const char *path, struct stat *ret) {
    return fstatat(AT_FDCWD, path, ret, AT_SYMLINK_NOFOLLOW);
}

int fstatfs(int fd, struct statfs *ret) {
    ret->f_type = host_file_system(fd);
    return ret->f_type < 0 ? host_result((int)ret->f_type) : 0;
}

/* Always checks for the effective user. */
int faccessat(int directory, const char *path, int mode, int flags) {
    return host_result(host_access(directory, path, mode));
}

int access(const char *path, int mode) {
    return faccessat(AT_FDCWD, path, mode, 0);
}

int fchmod(int fd, mode_t mode) {
    return host_result(host_chmod(fd, mode));
}

int fchown(int fd, uid_t user, gid_t group) {
    return host_result(host_chown(fd, (int)user, (int)group));
}

/* --- names --- */

static char *text_result(int length, char *text, size_t size) {
    if (length >= 0 && (size_t)length >= size) length = -ENAMETOOLONG;
    return host_result(length) < 0 ? NULL : text;
}

char *getcwd(char *ret, size_t size) {
    return text_result(host_text(HOST_DIRECTORY, ret, size), ret, size);
}

char *realpath(const char *path, char *ret) {
    char text[PATH_MAX];
    if (!text_result(host_real_path(path, text, sizeof text), text, sizeof text)) return NULL;
    return ret ? strcpy(ret, text) : strdup(text);
}

ssize_t readlink(const char *path, char *ret, size_t size) {
    int length = host_read_link(path, ret, size);
    return text_result(length, ret, size) ? length : -1;
}

int mkdirat(int directory, const char *path, mode_t mode) {
    return host_result(host_make_directory(directory, path, mode));
}

int mkdir(const char *path, mode_t mode) {
    return mkdirat(AT_FDCWD, path, mode);
}

int linkat(int from_directory, const char *from, int to_directory, const char *to, int flags) {
    return host_result(flags ? -EINVAL : host_link(from_directory, from, to_directory, to));
}

int renameat(int from_directory, const char *from, int to_directory, const char *to) {
    return host_result(host_rename(from_directory, from, to_directory, to));
}

int unlinkat(int directory, const char *path, int flags) {
    return host_result(flags ? -EINVAL : host_unlink(directory, path));
}

/* --- listing a directory; "." and ".." are omitted --- */

enum { NAME_SIZE = 1024 }; /* macOS limits the characters, not the bytes */

struct _DIR {
    int fd;
    struct dirent *entry;
};

DIR *opendir(const char *path) {
    DIR *listing = malloc(sizeof *listing + sizeof(struct dirent) + NAME_SIZE);
    if (!listing) return NULL;

    *listing = (DIR){open(path, O_RDONLY | O_DIRECTORY), (struct dirent *)(listing + 1)};
    if (listing->fd >= 0) return listing;

    free(listing);
    return NULL;
}

struct dirent *readdir(DIR *listing) {
    int length = host_read_directory(listing->fd, listing->entry->d_name, NAME_SIZE);
    return host_result(length) > 0 ? listing->entry : NULL;
}

void rewinddir(DIR *listing) {
    lseek(listing->fd, 0, SEEK_SET);
}

int closedir(DIR *listing) {
    int result = close(listing->fd);
    free(listing);
    return result;
}
