#include "backends/file/path.h"
#include "backends/file/token.h"
#include "base/redact.h"
#include "os/clock.h"
#include "os/posix/fd.h"
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

int path_resolve(const char *name, char ret[PATH_MAX], pawl_error *error) {
    if (redact_check_path(name, error)) return PAWL_EINVALID;
    if (!fs_absolute(name, ret)) return directory_errno(NULL, name, "resolve", error);

    int code = directory_check_mount(ret, USE_LOCKS, error);
    if (code) return code;

    if (fs_resolve(name, ret)) return PAWL_OK;
    if (errno != ENOENT) return directory_errno(NULL, name, "open the lock file", error);

    return error_set(error, PAWL_EDENIED, name,
                     "the directory of the lock file %s does not exist; create it, or use a lock "
                     "name that does not start with /, ./ or ../",
                     name);
}

/* O_CREAT comes second: it fails on directories, and on other users' files in /tmp if
 * fs.protected_regular is set. The name is opened as given, so that fs.protected_symlinks applies.
 */
static int open_or_create(const char *name) {
    const int flags = O_RDONLY | O_NONBLOCK | O_NOCTTY;
    int fd = open(name, flags | O_CLOEXEC);
    if (fd >= 0 || errno != ENOENT) return fd;

    fd = open(name, flags | O_CREAT | O_CLOEXEC, 0666);
    if (fd >= 0 || errno != EACCES) return fd;

    fd = open(name, flags | O_CLOEXEC); /* another user may have just created it */
    errno = EACCES;
    return fd;
}

static int open_target(const char *name, struct lockfile *file, pawl_error *error) {
    char absolute[PATH_MAX];
    struct stat status;

    file->lock_fd = fd_move_above_stdio(open_or_create(name));
    if (file->lock_fd < 0 || fstat(file->lock_fd, &status) != 0)
        return directory_errno(NULL, name, "open the lock file", error);
    if (S_ISFIFO(status.st_mode))
        return error_set(error, PAWL_EUNSAFE, name, "cannot lock %s: it is a FIFO", name);

    file->dev = status.st_dev;
    file->ino = status.st_ino;

    /* Keep the caller's spelling: redirecting a symbolic link replaces the lock file, too. */
    if (!fs_absolute(name, absolute) || !(file->path = strdup(absolute)))
        return directory_errno(NULL, name, "resolve", error);
    return directory_check_filesystem(file->lock_fd, name, USE_LOCKS, error);
}

/* Returns a descriptor for the ordinary lock file of `name`, or -1. */
static int open_companion(struct file_directory *dir, const char *name) {
    struct lockfile file;
    if (!dir || lockfile_open(dir, name, strlen(name), &file, NULL) != PAWL_OK) return -1;

    int fd = file.fd;
    file.fd = -1;
    lockfile_close(&file);
    return fd;
}

int path_open(struct file_directory *dir, const char *name, struct lockfile *ret,
              pawl_error *error) {
    char resolved[PATH_MAX];
    struct lockfile file = {.fd = -1, .lock_fd = -1, .by_path = true};

    int code = path_resolve(name, resolved, error);
    if (code == PAWL_OK) code = fs_check_symlink(name, error);
    if (code == PAWL_OK) code = open_target(name, &file, error);
    if (code) {
        lockfile_close(&file);
        return code;
    }

    file.fd = open_companion(dir, resolved);
    file.has_header = file.fd >= 0 && lockfile_has_header(file.fd);
    *ret = file;
    return PAWL_OK;
}

enum op_result path_issue_token(struct file_directory *dir, struct deadline deadline, uint64_t *ret,
                                pawl_error *error) {
    pawl_error failure = PAWL_ERROR_INIT;
    if (dir && counter_next_token(dir, deadline, ret, &failure) == OP_OK) return OP_OK;

    /* flock(1) works without a home directory and on a full disk, so a path lock must too. Those
     * cases give PAWL_EDENIED, after which the token comes from the clock. Any other error is
     * reported. */
    if (dir && failure.code != PAWL_EDENIED) {
        error_copy(error, &failure);
        return OP_FAILED;
    }

    int64_t corrected_us = counter_corrected_us();
    *ret = (uint64_t)(corrected_us ? corrected_us : clock_wall_us());
    return OP_OK;
}
