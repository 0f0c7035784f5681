/* Replaces a file under its directory's fence:
 *
 *     1. Write the new content to a temporary file in the directory, and flush it.
 *     2. Lock, check and flush the fence.
 *     3. Rename the temporary file, flush the directory, and unlock the fence.
 *
 * The slow step comes before the lock, so a writer that pauses there blocks nobody. The fence is
 * durable before the rename, so no crash leaves new content under an old fence. */
#include "backends/file/directory.h"
#include "backends/file/fence.h"
#include "base/redact.h"
#include "os/clock.h"
#include "os/posix/fd.h"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#define TEMPORARY_PREFIX ".pawl-draft."
#define OPEN_EXISTING (O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC)

struct pawl_draft {
    char *path;
    const char *name; /* its last component */
    struct fence_directory data;
    int old_fd;       /* the file to replace, or -1 */
    int temporary_fd; /* -1 until it is created */
    char temporary[32];
    struct fence claim;
    int64_t wait_ms;
    bool single_use;
    bool has_ended;    /* a write has failed, or draft_publish was called */
    pawl_error *error; /* of the current call */
};

static int system_error(const pawl_draft *draft, const char *action) {
    return directory_errno(NULL, draft->path, action, draft->error);
}

/* A symbolic link is refused. Its target has the fences of another directory, and replacing the
 * link itself would leave that target unchanged. */
static int open_old_file(pawl_draft *draft) {
    struct stat status;
    if (fstatat(draft->data.fd, draft->name, &status, AT_SYMLINK_NOFOLLOW) != 0)
        return errno == ENOENT ? PAWL_OK : system_error(draft, "inspect");

    int code = fs_check_file("file", draft->data.path, draft->name, &draft->data.status, &status,
                             draft->error);
    if (code) return code;

    draft->old_fd = fd_move_above_stdio(openat(draft->data.fd, draft->name, OPEN_EXISTING));
    return draft->old_fd >= 0 || errno == ENOENT ? PAWL_OK : system_error(draft, "open");
}

static bool is_temporary(const pawl_draft *draft, int fd) {
    struct fs_inode opened, named;
    return fs_inode(fd, "", &opened) && fs_inode(draft->data.fd, draft->temporary, &named) &&
           opened.dev == named.dev && opened.ino == named.ino;
}

/* A writer locks its temporary file, so one without a lock was left by a crash. */
static void remove_if_abandoned(const pawl_draft *draft) {
    int fd = openat(draft->data.fd, draft->temporary, OPEN_EXISTING);
    if (fd < 0) return;

    if (flock(fd, LOCK_EX | LOCK_NB) == 0 && is_temporary(draft, fd))
        unlinkat(draft->data.fd, draft->temporary, 0);
    close(fd);
}

/* Takes the lowest free number, so that crashes do not accumulate files. */
static int create_temporary(pawl_draft *draft, mode_t mode) {
    for (unsigned number = 0;; number++) {
        snprintf(draft->temporary, sizeof draft->temporary, TEMPORARY_PREFIX "%u", number);
        remove_if_abandoned(draft);

        int fd = fd_move_above_stdio(openat(draft->data.fd, draft->temporary,
                                            O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode));
        if (fd < 0 && errno != EEXIST) return system_error(draft, "create a file beside");
        if (fd < 0) continue;

        /* Before the file is locked, another writer can mistake it for an abandoned one and remove
         * it. So check that the name still refers to it, and otherwise try the next number. */
        if ((flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK) &&
            is_temporary(draft, fd)) {
            draft->temporary_fd = fd;
            return PAWL_OK;
        }
        close(fd);
    }
}

static int prepare(pawl_draft *draft) {
    int code = open_old_file(draft);
    if (!code) code = create_temporary(draft, draft->old_fd < 0 ? 0666 : 0600);
    if (code) return code;

    int fd = draft->temporary_fd;
    if (draft->old_fd >= 0 ? !fs_copy_access(draft->old_fd, fd)
                           : !fs_share_with_group(fd, &draft->data.status))
        return system_error(draft, "set the mode of");
    if (draft->old_fd < 0) fs_give_to_directory_owner(fd, &draft->data.status);
    return PAWL_OK;
}

static int rename_temporary(pawl_draft *draft) {
    if (!is_temporary(draft, draft->temporary_fd))
        return error_set(draft->error, PAWL_EUNREACHABLE, draft->path,
                         "cannot replace %s: another program has removed %s; try again",
                         draft->path, draft->temporary);
    if (renameat(draft->data.fd, draft->temporary, draft->data.fd, draft->name) != 0)
        return system_error(draft, "replace");
    return fs_sync(draft->data.fd) == 0 ? PAWL_OK : system_error(draft, "flush the directory of");
}

static int open_directory(pawl_draft *draft) {
    const char *path = draft->path, *name = fs_last_component(path);
    if (redact_check_path(path, draft->error)) return PAWL_EINVALID;
    if (!*name || strcmp(name, FENCES_NAME) == 0 ||
        strncmp(name, TEMPORARY_PREFIX, strlen(TEMPORARY_PREFIX)) == 0)
        return error_set(draft->error, PAWL_EINVALID, path,
                         "'%s' is not the name of a file to replace", path);

    char *directory = name == path ? strdup(".") : strndup(path, (size_t)(name - path));
    int code = directory ? fence_open_data(directory, &draft->data, draft->error)
                         : error_set(draft->error, PAWL_EINTERNAL, NULL, "out of memory");
    free(directory);
    if (code) draft->data.fd = -1;
    draft->name = name;
    return code;
}

int draft_open(const char *path, const struct fence *claim, const pawl_fence_options *options,
               pawl_draft **ret, pawl_error *error) {
    pawl_draft *draft = malloc(sizeof *draft);
    if (!draft) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    *draft = (pawl_draft){.path = strdup(path),
                          .data.fd = -1,
                          .old_fd = -1,
                          .temporary_fd = -1,
                          .claim = *claim,
                          .wait_ms = options->wait_ms,
                          .single_use = options->single_use,
                          .error = error};
    int code = draft->path ? open_directory(draft)
                           : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (!code) code = prepare(draft);

    if (code)
        draft_close(draft);
    else
        *ret = draft;
    return code;
}

/* Marks the draft as ended. Only a complete write undoes that, so a caller that ignores an error
 * cannot publish a part of its content. */
static int begin_call(pawl_draft *draft, pawl_error *error) {
    if (!draft || draft->has_ended)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the draft has failed or was published; open a new one");

    draft->has_ended = true;
    draft->error = error;
    return PAWL_OK;
}

int draft_write(pawl_draft *draft, const void *content, size_t size, pawl_error *error) {
    int code = begin_call(draft, error);
    if (code) return code;
    if (size && !content) return error_set(error, PAWL_EINVALID, NULL, "the content is NULL");

    for (size_t done = 0; done < size;) {
        /* macOS refuses a larger write. */
        size_t part = size - done < INT_MAX ? size - done : INT_MAX;
        ssize_t n = write(draft->temporary_fd, (const char *)content + done, part);
        if (n < 0 && errno != EINTR) return system_error(draft, "write");
        if (n > 0) done += (size_t)n;
    }
    draft->has_ended = false;
    return PAWL_OK;
}

int draft_publish(pawl_draft *draft, pawl_error *error) {
    int code = begin_call(draft, error);
    if (code) return code;
    if (fs_sync(draft->temporary_fd) != 0) return system_error(draft, "write");

    struct pawl_passage *passage = NULL;
    code = fence_pass(&draft->data, &draft->claim, FENCE_WRITE, draft->single_use,
                      clock_after_ms(clock_now_ns(), draft->wait_ms), &passage, error);
    if (!code) code = rename_temporary(draft);
    int leave_code = fence_leave(passage, code ? NULL : error);
    return code ? code : leave_code;
}

void draft_close(pawl_draft *draft) {
    if (!draft) return;

    if (draft->temporary_fd >= 0) {
        if (is_temporary(draft, draft->temporary_fd)) unlinkat(draft->data.fd, draft->temporary, 0);
        flock(draft->temporary_fd, LOCK_UN); /* a forked child may have the descriptor */
        close(draft->temporary_fd);
    }
    if (draft->old_fd >= 0) close(draft->old_fd);
    if (draft->data.fd >= 0) close(draft->data.fd);
    free(draft->path);
    free(draft);
}
