/* backend.c: the backend "file:": locks that the kernel keeps. See lockfile.h for the locks,
 * token.h for the tokens, waiter.h for waiting, admin.h for who, directory.h for the directory,
 * path.h for names that are paths.
 *
 * The one thing to know: a grant is an open file description. It ends when the last copy of it is
 * closed (a holder that died), or by an explicit unlock, copies or not. Nothing here expires. */
#include "backend.h"
#include "backends/file/admin.h"
#include "backends/file/doctor.h"
#include "backends/file/path.h"
#include "backends/file/token.h"
#include "backends/file/waiter.h"
#include "os/clock.h"
#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

extern const struct backend_ops file_backend;

enum { LOOK_AGAIN_MS = 2000 }; /* a waiter looks whether its file was replaced */

struct backend {
    char *dir; /* absolute; NULL: the default */
    struct waits waits;
};
struct backend_conn {
    struct backend *backend;
    struct file_directory *place; /* NULL until the default directory has been opened */
    /* The file released last, open but unlocked: opening it again would be a third of a lock's
     * cost. */
    struct lockfile spare; /* fd -1: none */
    unsigned spare_forks;
};

/* A forked child has copies of our descriptors, and would keep a lock that is taken later through
 * one of them. */
static atomic_uint forks;
static void fork_begins(void) {
    wait_fork_begins();
    atomic_fetch_add(&forks, 1);
}
static void watch_forks(void) {
    pthread_atfork(fork_begins, wait_fork_ends, wait_fork_ends);
}

/* --- the place --- */

static int absolute(const char *path, bool authority, char ret[PATH_MAX], pawl_error *error) {
    char here[PATH_MAX] = "";
    bool relative = *path != '/' && !authority;
    if (relative && !getcwd(here, sizeof here))
        return error_errno(error, PAWL_EDENIED, path,
                           "file:%s is relative, and the working directory is unknown", path);
    if (snprintf(ret, PATH_MAX, "%s%s%s", here, *path == '/' ? "" : "/", path) >= PATH_MAX)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");
    for (size_t n = strlen(ret); n > 1 && ret[n - 1] == '/'; n--)
        ret[n - 1] = 0;
    return PAWL_OK;
}

static enum op_result open_url(const struct url *url, struct backend **ret, pawl_error *error) {
    char path[PATH_MAX];
    if (url_reject_unknown_params(url, error)) return OP_FAILED;
    if (url->n_hosts || url->user || url->password) {
        error_set(error, PAWL_EINVALID, NULL,
                  "url %s: file: has no host; write file:/DIR or file:///DIR", url->redacted);
        return OP_FAILED;
    }
    bool named = *url->rest != 0;
    if (named && !*url->path) {
        error_set(error, PAWL_EINVALID, NULL,
                  "url %s: the directory is empty; write file:DIR or file:", url->redacted);
        return OP_FAILED;
    }
    if (named && absolute(url->path, url->authority, path, error)) return OP_FAILED;
    struct backend *backend = calloc(1, sizeof *backend);
    if (backend && named) backend->dir = strdup(path);
    if (!backend || (named && !backend->dir)) {
        free(backend);
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    *ret = backend;
    return OP_OK;
}

static void close_backend(struct backend *backend, bool forked) {
    if (forked)
        wait_forget_all(&backend->waits);
    else
        wait_end_resting(&backend->waits);
    free(backend->dir);
    free(backend);
}

static enum op_result connect_place(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    (void)deadline;
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, watch_forks);
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    if (backend->dir && directory_open(backend->dir, false, &conn->place, error)) {
        free(conn);
        return OP_FAILED;
    }
    conn->backend = backend;
    conn->spare.fd = -1;
    *ret = conn;
    return OP_OK;
}

static bool is_path_lock(const struct backend_conn *conn, const char *name) {
    return name && !conn->backend->dir && fs_is_path(name);
}

/* Opens the default directory on first use. A path lock also works if that directory is unusable.
 * `name` is NULL for requests that concern no single lock. */
static int open_directory(struct backend_conn *conn, const char *name, pawl_error *error) {
    if (conn->place) return PAWL_OK;

    char dir[PATH_MAX];
    pawl_error failure = PAWL_ERROR_INIT;
    int code = directory_default(dir, sizeof dir, &failure);
    if (code == PAWL_OK) code = directory_open(dir, true, &conn->place, &failure);
    if (code == PAWL_OK || (code != PAWL_EINTERNAL && is_path_lock(conn, name))) return PAWL_OK;

    error_copy(error, &failure);
    return code;
}

static void drop(struct backend_conn *conn, bool forked) {
    (void)forked;
    if (conn->spare.fd >= 0) lockfile_close(&conn->spare);
    if (conn->place) directory_close(conn->place);
    free(conn);
}

static int fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max) {
    (void)conn;
    if (!grant || max < 1) return 0;
    struct lockfile *file = grant->priv;
    file->lent = true;
    *ret = file->lock_fd;
    return 1;
}

/* --- taking --- */

static void give_back(struct lockfile *file) {
    lockfile_unlock(file);
    lockfile_close(file);
}

static void record(struct lockfile *file, const struct lock_request *request, uint64_t token) {
    struct slot slot = {.kind =
                            token ? (request->shared ? 's' : 'x') : (request->shared ? 'r' : 'w'),
                        .token = token,
                        .since_ms = clock_wall_us() / 1000,
                        .order = file->arrival};
    if (request->holder_info)
        memcpy(slot.holder_info, request->holder_info,
               strnlen(request->holder_info, sizeof slot.holder_info - 1));
    lockfile_record(file, request->name, request->name_len, &slot);
}

/* Unlocked by now: kept for the next, or closed. */
static void put_aside(struct backend_conn *conn, struct lockfile *file) {
    if (conn->spare.fd >= 0) lockfile_close(&conn->spare);
    memcpy(&conn->spare, file, lockfile_size(file)); /* it may be no longer than that */
    conn->spare.seen = false; /* others may write into it until it is taken again */
    conn->spare_forks = atomic_load(&forks);
    file->fd = file->lock_fd = -1;
}

static bool take_spare(struct backend_conn *conn, const struct lock_request *request,
                       struct lockfile *ret) {
    char file[NAME_FILE_SIZE];
    if (conn->spare.fd < 0 || conn->spare_forks != atomic_load(&forks) ||
        !name_encode(request->name, request->name_len, file) || strcmp(file, conn->spare.file) != 0)
        return false;
    *ret = conn->spare;
    conn->spare.fd = -1;
    return true;
}

static int open_lock_file(struct backend_conn *conn, const struct lock_request *request,
                          struct lockfile *ret, pawl_error *error) {
    if (take_spare(conn, request, ret)) return PAWL_OK;

    if (is_path_lock(conn, request->name)) return path_open(conn->place, request->name, ret, error);

    int code = lockfile_check_name(conn->place, request->name, error);
    return code ? code : lockfile_open(conn->place, request->name, request->name_len, ret, error);
}

static bool issue_token(struct backend_conn *conn, const struct lockfile *file,
                        struct deadline deadline, uint64_t *ret, pawl_error *error) {
    if (file->by_path) return path_issue_token(conn->place, deadline, ret, error) == OP_OK;
    return counter_draw(conn->place, deadline, ret, error) == OP_OK;
}

/* *file is locked: it becomes a grant, or is given back. */
static enum op_result grant(struct backend_conn *conn, struct lock_request *request,
                            struct lockfile *file, struct deadline deadline, struct lock_grant *ret,
                            pawl_error *error) {
    uint64_t token;
    struct lockfile *held = malloc(lockfile_size(file));
    if (!held) error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (!held || (!file->seen && lockfile_recheck(conn->place, file, error)) ||
        !issue_token(conn, file, deadline, &token, error)) {
        give_back(file);
        free(held);
        return OP_FAILED;
    }
    if (request->shared) lockfile_leave(file);
    record(file, request, token);
    memcpy(held, file, lockfile_size(file));
    ret->token = token;
    ret->remaining_ms = -1;
    ret->pinned_conn = NULL;
    ret->priv = held;
    return OP_OK;
}

static void tell_holder(int fd, struct lock_busy_info *busy) {
    struct slot slot;
    busy->foreign = !lockfile_holder(fd, &slot);
    if (!busy->foreign) snprintf(busy->holder, sizeof busy->holder, "%s", slot.holder_info);
}

static enum op_result failed(struct lockfile *file, int number, pawl_error *error) {
    char buffer[PATH_MAX];
    errno = number;
    directory_errno(NULL, lockfile_path(file, buffer), "lock", error);
    give_back(file);
    return OP_FAILED;
}

/* Busy: with queue the wait begins, or goes on (request->priv is set). */
static enum op_result queue_up(const struct backend_conn *conn, struct lock_request *request,
                               struct lockfile *file, bool queue, struct lock_busy_info *ret_busy,
                               pawl_error *error) {
    struct wait *wait = request->priv;
    queue = queue && (wait || wait_possible());
    struct lock_busy_info busy = {
        .retry_after_ms = queue ? LOOK_AGAIN_MS : 10, .wake_fd = -1, .queued = queue};
    tell_holder(file->fd, &busy);
    if (queue && !wait) {
        int number = lockfile_queue(file);
        if (number) return failed(file, number, error);
        record(file, request, 0);
        if (wait_start(&conn->backend->waits, file, request->shared, &wait, error))
            return OP_FAILED;
        request->priv = wait;
    } else if (!wait)
        lockfile_close(file);
    if (wait) busy.wake_fd = wait_fd(wait);
    *ret_busy = busy;
    return OP_REJECTED;
}

/* From the beginning: open, try, and see whether it is still the file that the path leads to. */
static enum op_result begin(struct backend_conn *conn, struct lock_request *request, bool queue,
                            struct deadline deadline, struct lock_grant *ret,
                            struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lockfile file;
    for (int tries = 0; tries < 100; tries++) {
        if (open_lock_file(conn, request, &file, error)) return OP_FAILED;
        int64_t size = file.size;
        int busy = lockfile_try(&file, request->shared);
        if (busy < 0) return failed(&file, errno, error);
        bool current = lockfile_current(&file);
        /* whoever copies over a file changes its size */
        if (file.headed && file.size == size) file.seen = true;
        if (current)
            return busy ? queue_up(conn, request, &file, queue, ret_busy, error)
                        : grant(conn, request, &file, deadline, ret, error);
        give_back(&file);
        if (!file.by_path && directory_refresh(conn->place, error)) return OP_FAILED;
    }
    error_set(error, PAWL_EUNREACHABLE, NULL, "the lock file of %s is replaced all the time",
              request->name);
    return OP_FAILED;
}

static enum op_result take(struct backend_conn *conn, struct lock_request *request, bool queue,
                           struct deadline deadline, struct lock_grant *ret,
                           struct lock_busy_info *ret_busy, pawl_error *error) {
    struct wait *wait = request->priv;
    struct lockfile file;
    int number;
    if (open_directory(conn, request->name, error)) return OP_FAILED;
    if (!wait) return begin(conn, request, queue, deadline, ret, ret_busy, error);
    if (!wait_collect(wait, &file, &number)) {
        if (lockfile_current(wait_file(wait)))
            return queue_up(conn, request, wait_file(wait), true, ret_busy, error);
        wait_cancel(wait); /* removed or replaced: whoever comes now locks another file */
        request->priv = NULL;
        return begin(conn, request, queue, deadline, ret, ret_busy, error);
    }
    request->priv = NULL;
    if (number) return failed(&file, number, error);
    if (lockfile_current(&file)) return grant(conn, request, &file, deadline, ret, error);
    give_back(&file);
    return begin(conn, request, queue, deadline, ret, ret_busy, error);
}

static enum op_result forget(struct backend_conn *conn, struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    (void)conn, (void)deadline, (void)error;
    if (request->priv) wait_cancel(request->priv);
    request->priv = NULL;
    return OP_OK;
}

/* --- holding --- */

static enum op_result release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                              struct deadline deadline, enum op_result ret[], pawl_error *error) {
    (void)deadline, (void)error;
    for (int i = 0; i < n; i++) {
        struct lockfile *file = grants[i]->priv;
        if (file->lock_fd < 0) { /* released before */
            ret[i] = OP_REJECTED;
            continue;
        }
        /* removed, replaced or moved while we held it: others may have held the lock beside us */
        ret[i] = lockfile_still(file) ? OP_OK : OP_REJECTED;
        lockfile_unlock(file);
        if (ret[i] == OP_OK && !file->lent && !file->by_path) put_aside(conn, file);
    }
    return OP_OK;
}

static bool intact(const struct lock_grant *held) {
    const struct lockfile *file = held->priv;
    return file->lock_fd >= 0 && lockfile_intact(file);
}

static enum op_result prove(struct backend_conn *conn, const struct lock_grant *held,
                            struct deadline deadline, pawl_error *error) {
    (void)conn, (void)deadline, (void)error;
    return intact(held) ? OP_OK : OP_REJECTED;
}

/* Closing alone frees nothing while a copy is open elsewhere: so in a forked child the parent keeps
 * its lock. */
static void end(struct lock_grant *held, bool forked) {
    (void)forked;
    struct lockfile *file = held->priv;
    if (file->lock_fd >= 0) lockfile_close(file);
    free(file);
    held->priv = NULL;
}

static enum op_result records(struct backend_conn *conn, const char *name, lock_record_fn *each,
                              void *data, struct deadline deadline, pawl_error *error) {
    if (open_directory(conn, name, error)) return OP_FAILED;
    if (is_path_lock(conn, name)) return records_of_path(conn->place, name, each, data, error);
    return records_of(conn->place, name, each, data, deadline, error);
}

static enum op_result doctor(struct backend_conn *conn, doctor_report_fn *find, void *data,
                             struct deadline deadline, pawl_error *error) {
    (void)deadline;
    if (open_directory(conn, NULL, error)) return OP_FAILED;
    return doctor_of(conn->place, find, data, error);
}

static enum op_result tokens(struct backend_conn *conn, bool advance, uint64_t to,
                             struct deadline deadline, struct token_info *ret, pawl_error *error) {
    if (open_directory(conn, NULL, error)) return OP_FAILED;
    return counter_stand(conn->place, advance, to, deadline, ret, error);
}

const struct backend_ops file_backend = {
    .caps = {.scheme = "file",
             .lease_scope = LEASE_SCOPE_NONE,
             .shared = true,
             .fifo = true,
             .safe_without_guard = true,
             .ttl_min_ms = 100,
             .ttl_max_ms = INT64_C(86400000)},
    .open = open_url,
    .close = close_backend,
    .connect = connect_place,
    .disconnect = drop,
    .fds = fds,
    .acquire = take,
    .cancel = forget,
    .release = release,
    .verify = prove,
    .is_intact = intact,
    .free_grant = end,
    .list = records,
    .doctor = doctor,
    .tokens = tokens,
};
