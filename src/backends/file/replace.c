/* Replaces a file under its directory's fence:
 *
 *     1. Copy the new content to a temporary file in the directory, and flush it.
 *     2. Lock, check, raise and flush the fence.
 *     3. Rename the temporary file, flush the directory, and unlock the fence.
 *
 * The slow step comes before the lock, so a writer that pauses there blocks nobody. The fence is
 * durable before the rename, so no crash leaves new content under an old fence.
 *
 * A draft is copied instead of renamed. It can then be on any file system, and a stale holder that
 * still has it open cannot change the published file. */
#include "backends/file/directory.h"
#include "backends/file/fence.h"
#include "os/clock.h"
#include "os/fd.h"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#define TEMPORARY_PREFIX ".pawl-draft."
#define OPEN_EXISTING (O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC)

enum { COPY_SIZE = 128 * 1024 };

struct replacement {
    const char *path;
    const char *name; /* its last component */
    struct fence_directory data;
    int old_fd;       /* the file to replace, or -1 */
    int temporary_fd; /* -1 until it is created */
    char temporary[32];
    pawl_error *error;
};

static int system_error(const struct replacement *job, const char *action) {
    return directory_errno(NULL, job->path, action, job->error);
}

/* A symbolic link is refused. Its target has the fences of another directory, and replacing the
 * link itself would leave that target unchanged. */
static int open_old_file(struct replacement *job) {
    struct stat status;
    if (fstatat(job->data.fd, job->name, &status, AT_SYMLINK_NOFOLLOW) != 0)
        return errno == ENOENT ? PAWL_OK : system_error(job, "inspect");

    int code =
        fs_check_file("file", job->data.path, job->name, &job->data.status, &status, job->error);
    if (code) return code;

    job->old_fd = openat(job->data.fd, job->name, OPEN_EXISTING);
    return job->old_fd >= 0 || errno == ENOENT ? PAWL_OK : system_error(job, "open");
}

static bool is_temporary(const struct replacement *job, int fd) {
    struct fs_inode opened, named;
    return fs_inode(fd, "", &opened) && fs_inode(job->data.fd, job->temporary, &named) &&
           opened.dev == named.dev && opened.ino == named.ino;
}

/* A writer locks its temporary file, so one without a lock was left by a crash. */
static void remove_if_abandoned(const struct replacement *job) {
    int fd = openat(job->data.fd, job->temporary, OPEN_EXISTING);
    if (fd < 0) return;

    if (flock(fd, LOCK_EX | LOCK_NB) == 0 && is_temporary(job, fd))
        unlinkat(job->data.fd, job->temporary, 0);
    close(fd);
}

/* Takes the lowest free number, so that crashes do not accumulate files. */
static int create_temporary(struct replacement *job, mode_t mode) {
    for (unsigned number = 0;; number++) {
        snprintf(job->temporary, sizeof job->temporary, TEMPORARY_PREFIX "%u", number);
        remove_if_abandoned(job);

        int fd = fd_move_above_stdio(
            openat(job->data.fd, job->temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode));
        if (fd < 0 && errno != EEXIST) return system_error(job, "create a file beside");
        if (fd < 0) continue;

        /* Another writer can take the file for an abandoned one before it is locked. */
        if ((flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK) && is_temporary(job, fd)) {
            job->temporary_fd = fd;
            return PAWL_OK;
        }
        close(fd);
    }
}

static bool write_all(int fd, const char *data, ssize_t length) {
    while (length > 0) {
        ssize_t n = write(fd, data, (size_t)length);
        if (n < 0 && errno != EINTR) return false;
        data += max_i64(n, 0);
        length -= max_i64(n, 0);
    }
    return true;
}

static int copy_content(const struct replacement *job, int source_fd) {
    char *buffer = malloc(COPY_SIZE);
    int code = buffer ? PAWL_OK : error_set(job->error, PAWL_EINTERNAL, NULL, "out of memory");

    for (ssize_t n; !code && (n = read(source_fd, buffer, COPY_SIZE)) != 0;) {
        if (n < 0 && errno != EINTR)
            code = error_errno(job->error, PAWL_EINVALID, NULL, "cannot read the new content of %s",
                               job->path);
        else if (!write_all(job->temporary_fd, buffer, n))
            code = system_error(job, "write");
    }
    free(buffer);
    return code;
}

static int prepare(struct replacement *job, int source_fd, mode_t mode) {
    int code = open_old_file(job);
    if (!code) code = create_temporary(job, job->old_fd < 0 ? mode : 0600);
    if (code) return code;

    int fd = job->temporary_fd;
    if (job->old_fd >= 0 ? !fs_copy_access(job->old_fd, fd)
                         : (mode & S_IWGRP) && !fs_share_with_group(fd, &job->data.status))
        return system_error(job, "set the mode of");
    if (job->old_fd < 0) fs_give_to_directory_owner(fd, &job->data.status);

    code = copy_content(job, source_fd);
    return code || fs_sync(fd) == 0 ? code : system_error(job, "write");
}

static int publish(struct replacement *job) {
    if (!is_temporary(job, job->temporary_fd))
        return error_set(job->error, PAWL_EUNREACHABLE, job->path,
                         "cannot replace %s: another program has removed %s; try again", job->path,
                         job->temporary);
    if (renameat(job->data.fd, job->temporary, job->data.fd, job->name) != 0)
        return system_error(job, "replace");
    return fs_sync(job->data.fd) == 0 ? PAWL_OK : system_error(job, "flush the directory of");
}

int fence_replace(int source_fd, mode_t mode, const char *path, const struct fence *claim,
                  const pawl_fence_options *options, pawl_error *error) {
    struct replacement job = {path, fs_last_component(path), .old_fd = -1, .temporary_fd = -1,
                              .error = error};
    if (!*job.name || strcmp(job.name, FENCES_NAME) == 0 ||
        strncmp(job.name, TEMPORARY_PREFIX, strlen(TEMPORARY_PREFIX)) == 0)
        return error_set(error, PAWL_EINVALID, path, "'%s' is not the name of a file to replace",
                         path);

    char *directory = job.name == path ? strdup(".") : strndup(path, (size_t)(job.name - path));
    int code = directory ? fence_open_data(directory, &job.data, error)
                         : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    free(directory);
    if (code) return code;

    struct pawl_passage *passage = NULL;
    code = prepare(&job, source_fd, mode);
    if (!code)
        code = fence_pass(&job.data, claim, FENCE_WRITE, options->strict,
                          clock_after_ms(clock_now_ns(), options->wait_ms), &passage, error);
    if (!code) code = publish(&job);
    int leave_code = fence_leave(passage, code ? NULL : error);

    if (code && job.temporary_fd >= 0 && is_temporary(&job, job.temporary_fd))
        unlinkat(job.data.fd, job.temporary, 0);
    if (job.temporary_fd >= 0) {
        flock(job.temporary_fd, LOCK_UN); /* a forked child may have the descriptor */
        close(job.temporary_fd);
    }
    if (job.old_fd >= 0) close(job.old_fd);
    close(job.data.fd);
    return code ? code : leave_code;
}
