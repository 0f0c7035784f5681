/* Network and FUSE mounts are detected in the mount table before the path is accessed. Accessing
 * an unresponsive mount can hang a process so that even SIGKILL does not end it. */
#include "backends/file/directory.h"
#include "backends/file/token.h"
#include "os/compat.h"
#include "os/mount.h"
#include "os/posix/fd.h"
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

enum { MAX_FILE_SIZE = 256 * 1024 }; /* more than lockfile.c ever writes */

#define TEMPORARY_PREFIX ".pawl.new"

/* --- Mounts --- */

static int check_mount(const struct mount_info *mount, const char *path, enum directory_use use,
                       pawl_error *error) {
    bool refused =
        mount->kind == MOUNT_REMOTE || (mount->kind == MOUNT_SERVER_LOCKS && use == USE_LOCKS);
    if (!refused) return PAWL_OK;

    /* gVisor shows the container's own disk as 9p, and keeps its locks inside the sandbox. "A local
     * file system" would be no useful advice there, so the message names a tmpfs. */
    bool is_9p = strcmp(mount->type, "9p") == 0;
    return error_set(
        error, PAWL_EUNSAFE, path,
        "cannot use %s: it is on a %s mount%s%s, where a lock may hang or fail to exclude other "
        "machines; use a local file system%s or a server (redis://, postgresql://, etcd://)",
        path, mount->type, *mount->point ? " at " : "", mount->point,
        is_9p ? " (under gVisor, a tmpfs such as /dev/shm)" : "");
}

int directory_check_mount(const char *path, enum directory_use use, pawl_error *error) {
    struct mount_info mount;
    /* Without a mount table, directory_check_filesystem detects the type of the open file. */
    return mount_find(path, &mount) ? check_mount(&mount, path, use, error) : PAWL_OK;
}

int directory_check_filesystem(int fd, const char *path, enum directory_use use,
                               pawl_error *error) {
    struct mount_info mount;
    if (!mount_inspect(fd, path, &mount)) return directory_errno(NULL, path, "inspect", error);
    return check_mount(&mount, path, use, error);
}

/* --- Opening the directory --- */

int directory_errno(const struct file_directory *dir, const char *file, const char *action,
                    pawl_error *error) {
    const char *advice = error_sandbox_advice(errno);
    int code = PAWL_EUNREACHABLE;
    switch (errno) {
    case EACCES:
    case EPERM:
        code = PAWL_EDENIED;
        if (dir && !fs_is_group(&dir->status))
            advice = "; to share locks between users, use a group directory with mode 2770";
        break;
    case EROFS:
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
    case ELOOP:
    case ENXIO:
    case ENOENT:
    case ENOTDIR:
        code = PAWL_EDENIED;
        break;
    case ENOMEM:
    case EMFILE:
    case ENFILE:
    case EAGAIN:
        code = PAWL_EINTERNAL;
        break;
    case ENAMETOOLONG:
        code = PAWL_EINVALID;
        break;
    default:
        break;
    }

    char path[PATH_MAX], reason[128];
    if (!dir)
        snprintf(path, sizeof path, "%s", file);
    else
        snprintf(path, sizeof path, "%s%s%s", dir->path, file ? "/" : "", file ? file : "");
    return error_set(error, code, path, "cannot %s %s: %s%s", action, path,
                     compat_strerror(errno, reason, sizeof reason), advice);
}

static int create_with_parents(const char *path, pawl_error *error) {
    char prefix[PATH_MAX];
    if ((size_t)snprintf(prefix, sizeof prefix, "%s", path) >= sizeof prefix)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    for (char *slash = strchr(prefix + 1, '/');; slash = strchr(slash + 1, '/')) {
        if (slash) *slash = 0;
        if (mkdir(prefix, 0700) != 0 && errno != EEXIST)
            return error_errno(
                error, errno == ENOMEM ? PAWL_EINTERNAL : PAWL_EDENIED, path,
                "cannot create the default lock directory %s (file:DIR selects another): mkdir %s",
                path, prefix);
        if (!slash) return PAWL_OK;
        *slash = '/';
    }
}

static int open_and_check(struct file_directory *dir, int *ret_fd, struct stat *ret_status,
                          pawl_error *error) {
    int code = fs_check_symlink(dir->path, error);
    if (code) return code;

    int fd = fd_move_above_stdio(open(dir->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (fd < 0) {
        if (errno == ENOENT)
            return error_set(error, PAWL_EDENIED, dir->path,
                             "the directory %s does not exist; create it first", dir->path);
        return directory_errno(dir, NULL, "open the directory", error);
    }

    code = directory_check_filesystem(fd, dir->path, USE_LOCKS, error);
    if (code == PAWL_OK && fstat(fd, ret_status) != 0)
        code = directory_errno(dir, NULL, "inspect", error);
    if (code == PAWL_OK) code = fs_check_directory(dir->path, ret_status, error);
    if (code) {
        close(fd);
        return code;
    }

    *ret_fd = fd;
    return PAWL_OK;
}

static bool is_own_file(const struct file_directory *dir, const char *name) {
    struct stat file;
    return fstatat(dir->fd, name, &file, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(file.st_mode) &&
           file.st_uid == geteuid() && file.st_nlink == 1;
}

/* Users of a public directory cannot trust a common counter, so each user has one. The clock orders
 * their tokens. If another user has occupied the usual name, the counter gets a random suffix. */
static void choose_user_counter(struct file_directory *dir) {
    char *name = dir->counter_file;
    size_t size = sizeof dir->counter_file;
    size_t length = (size_t)snprintf(name, size, COUNTER_FILE ".%u", geteuid());
    struct stat existing;
    if (fstatat(dir->fd, name, &existing, AT_SYMLINK_NOFOLLOW) != 0) return;
    if (is_own_file(dir, name)) return;

    fs_append_random(name, size);
    DIR *listing = opendir(dir->path);
    if (!listing) return;

    for (const struct dirent *entry; (entry = readdir(listing));) {
        const char *found = entry->d_name;
        bool matches = strlen(found) == strlen(name) && strncmp(found, name, length + 1) == 0;
        if (matches && is_own_file(dir, found)) memcpy(name, found, strlen(name));
    }
    closedir(listing);
}

static void set_descriptor(struct file_directory *dir, int fd, const struct stat *status) {
    if (dir->fd >= 0) close(dir->fd);
    if (dir->counter.fd >= 0) close(dir->counter.fd);
    dir->counter.fd = -1;
    dir->fd = fd;
    dir->status = *status;
    if (fs_is_public(status))
        choose_user_counter(dir);
    else
        strcpy(dir->counter_file, COUNTER_FILE);
}

/* A write beyond RLIMIT_FSIZE would raise SIGXFSZ, which ends the program. So refuse a limit that a
 * lock file could exceed. */
static int check_file_size_limit(const char *path, pawl_error *error) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_FSIZE, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY ||
        limit.rlim_cur >= MAX_FILE_SIZE)
        return PAWL_OK;
    return error_set(error, PAWL_EDENIED, path,
                     "cannot use lock files: the file size limit (ulimit -f) is %llu bytes; raise "
                     "it to at least %d",
                     (unsigned long long)limit.rlim_cur, MAX_FILE_SIZE);
}

static int initialize(struct file_directory *dir, bool create, pawl_error *error) {
    struct stat status;
    int fd;
    int code = directory_check_mount(dir->path, USE_LOCKS, error);
    if (code == PAWL_OK) code = check_file_size_limit(dir->path, error);
    if (code == PAWL_OK && create) code = create_with_parents(dir->path, error);
    if (code == PAWL_OK) code = open_and_check(dir, &fd, &status, error);
    if (code) return code;

    set_descriptor(dir, fd, &status);
    if (create && status.st_uid != geteuid())
        return error_set(error, PAWL_EUNSAFE, dir->path,
                         "cannot use %s: it belongs to user %d, but pawl runs as user %d",
                         dir->path, (int)status.st_uid, (int)geteuid());

    return fs_boot_id(dir->boot_id, error);
}

int directory_open(const char *path, bool create, struct file_directory **ret, pawl_error *error) {
    if (strlen(path) >= PATH_MAX - NAME_FILE_SIZE - 1)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    struct file_directory *dir = calloc(1, sizeof *dir);
    if (!dir || !(dir->path = strdup(path))) {
        free(dir);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    dir->references = 1;
    dir->is_default = create;
    dir->fd = dir->counter.fd = -1;
    int code = initialize(dir, create, error);
    if (code) {
        directory_close(dir);
        return code;
    }

    *ret = dir;
    return PAWL_OK;
}

void directory_close(struct file_directory *dir) {
    if (dir->fd >= 0) close(dir->fd);
    if (dir->counter.fd >= 0) close(dir->counter.fd);
    directory_unref(dir);
}

struct file_directory *directory_ref(struct file_directory *dir) {
    dir->references++;
    return dir;
}

void directory_unref(struct file_directory *dir) {
    assert(dir->references > 0);
    if (--dir->references > 0) return;
    free(dir->path);
    free(dir);
}

int directory_refresh(struct file_directory *dir, pawl_error *error) {
    struct stat status;
    if (stat(dir->path, &status) == 0 && status.st_dev == dir->status.st_dev &&
        status.st_ino == dir->status.st_ino)
        return PAWL_OK;

    /* Recreate a default directory only if this process still runs as its owner. After a change of
     * user, the new directory would have the wrong owner. */
    bool create = dir->is_default && dir->status.st_uid == geteuid();
    int fd;
    int code = create ? create_with_parents(dir->path, error) : PAWL_OK;
    if (code == PAWL_OK) code = open_and_check(dir, &fd, &status, error);
    if (code) return code;

    set_descriptor(dir, fd, &status);
    return PAWL_OK;
}

/* --- Files in the directory --- */

int directory_openat(const struct file_directory *dir, const char *file, int flags) {
    return fd_move_above_stdio(openat(
        dir->fd, file, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC | flags, 0600));
}

int directory_open_error(const struct file_directory *dir, const char *file, const char *what,
                         pawl_error *error) {
    const char *reason = NULL;
    if (errno == ELOOP) reason = "is a symbolic link";
    if (errno == EISDIR) reason = "is a directory";
    if (errno == ENXIO || errno == ENODEV) reason = "is not a regular file";
    if (errno == ETXTBSY) reason = "is a running program";
    if (reason)
        return error_set(error, PAWL_EUNSAFE, file, "cannot use the %s %s/%s: it %s", what,
                         dir->path, file, reason);

    char action[64];
    snprintf(action, sizeof action, "open the %s", what);
    return directory_errno(dir, file, action, error);
}

bool fd_is_linked(int fd) {
    struct fs_inode inode;
    return fs_inode(fd, "", &inode) && inode.is_linked;
}

/* Returns whether the file still has the temporary name under which it was created. Its creator may
 * have been killed, so the name is removed if that is permitted. */
static bool remove_temporary_link(const struct file_directory *dir, const struct stat *file) {
    DIR *listing = opendir(dir->path);
    if (!listing) return false;

    bool found = false;
    for (const struct dirent *entry; !found && (entry = readdir(listing));) {
        struct stat other;
        found = strncmp(entry->d_name, TEMPORARY_PREFIX, strlen(TEMPORARY_PREFIX)) == 0 &&
                fstatat(dir->fd, entry->d_name, &other, AT_SYMLINK_NOFOLLOW) == 0 &&
                other.st_dev == file->st_dev && other.st_ino == file->st_ino;
        if (found) unlinkat(dir->fd, entry->d_name, 0);
    }
    closedir(listing);
    return found;
}

int directory_check_file(const struct file_directory *dir, int fd, const char *file,
                         const char *what, struct stat *ret_status, pawl_error *error) {
    struct stat status;
    if (fstat(fd, &status) != 0) return directory_errno(dir, file, "inspect", error);

    /* A second link is harmless if it is the temporary name from the file's creation. If the search
     * for that name finds nothing, the creator may just have removed it, so read the count
     * again. */
    if (status.st_nlink == 2 && remove_temporary_link(dir, &status))
        status.st_nlink = 1;
    else if (status.st_nlink == 2 && fstat(fd, &status) != 0)
        return directory_errno(dir, file, "inspect", error);

    /* These files are written in place, so a hard link is unsafe in any directory. */
    if (S_ISREG(status.st_mode) && status.st_nlink > 1)
        return error_set(error, PAWL_EUNSAFE, file,
                         "cannot use the %s %s/%s: it has more than one link", what, dir->path,
                         file);

    int code = fs_check_file(what, dir->path, file, &dir->status, &status, error);
    if (code == PAWL_OK) *ret_status = status;
    return code;
}

static int write_new_file(const struct file_directory *dir, int fd, const void *content,
                          size_t size, mode_t extra_mode, bool sync) {
    /* Set the mode explicitly, because the umask may have removed the group's permissions. */
    if (fchmod(fd, extra_mode | (fs_is_group(&dir->status) ? 0660 : 0600)) != 0) return -1;
    fs_give_to_directory_owner(fd, &dir->status);

    ssize_t n = pwrite(fd, content, size, 0);
    if (n >= 0 && (size_t)n < size) errno = ENOSPC;
    if (n < 0 || (size_t)n < size) return -1;
    return sync ? fs_sync(fd) : 0;
}

int directory_create_file(struct file_directory *dir, const char *file, const void *content,
                          size_t size, mode_t extra_mode, bool sync, pawl_error *error) {
    char temporary[32] = TEMPORARY_PREFIX;
    fs_append_random(temporary, sizeof temporary);
    int fd = directory_openat(dir, temporary, O_CREAT | O_EXCL);
    if (fd < 0) return directory_errno(dir, file, "create", error);

    int result = write_new_file(dir, fd, content, size, extra_mode, sync);
    if (result == 0) result = linkat(dir->fd, temporary, dir->fd, file, 0);
    int code = PAWL_OK;
    if (result != 0 && errno != EEXIST) code = directory_errno(dir, file, "create", error);

    unlinkat(dir->fd, temporary, 0);
    if (code == PAWL_OK && sync && fs_sync(dir->fd) != 0)
        code = directory_errno(dir, file, "sync the directory of", error);
    close(fd);
    return code;
}
