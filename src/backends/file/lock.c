#include "backends/file/lock.h"
#include "backends/file/path.h"
#include "backends/file/token.h"
#include "os/clock.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    PATH_CHECK_INTERVAL_MS = 2000, /* how often a waiter checks whether its file was replaced */
    REMOVAL_WAIT_MS = 1,
    POLL_INTERVAL_MS = 10, /* for a request that does not queue */
};

struct file_grant {
    pthread_mutex_t mutex; /* another thread can check the file while it is being released */
    struct lockfile file;  /* not allocated in full; see lockfile_size */
};

/* A fork invalidates cached files. The child inherits their descriptors, and would keep a lock
 * that the parent later acquired through one of them. */
static atomic_uint fork_count;

static void before_fork(void) {
    waiter_before_fork();
    atomic_fetch_add(&fork_count, 1);
}

/* The count rises again, because another thread may have opened a file between before_fork and the
 * fork itself. The child has inherited that file too. */
static void after_fork(void) {
    atomic_fetch_add(&fork_count, 1);
    waiter_after_fork();
}

/* The order of the fork handlers matters. See api/client.c. */
__attribute__((constructor)) static void register_fork_handlers(void) {
    pthread_atfork(before_fork, after_fork, after_fork);
}

bool file_is_path_lock(const struct backend_conn *conn, const char *name) {
    return name && !conn->backend->path && fs_is_path(name);
}

int file_open_directory(struct backend_conn *conn, const char *name, pawl_error *error) {
    if (conn->dir) return PAWL_OK;

    char path[PATH_MAX];
    pawl_error failure = PAWL_ERROR_INIT;
    int code = fs_default_lock_directory(path, &failure);
    if (code == PAWL_OK) code = directory_open(path, true, &conn->dir, &failure);
    if (code == PAWL_OK || (code != PAWL_EINTERNAL && file_is_path_lock(conn, name)))
        return PAWL_OK;

    error_copy(error, &failure);
    return code;
}

/* --- Acquiring --- */

static void unlock_and_close(struct lockfile *file) {
    lockfile_unlock(file);
    lockfile_close(file);
}

/* Writes a holder record, or a waiter record if `token` is 0. */
static void write_record(struct lockfile *file, const struct lock_request *request,
                         uint64_t token) {
    struct slot slot = {.kind = slot_kind(token == 0, request->shared),
                        .token = token,
                        .since_ms = clock_wall_us() / 1000,
                        .arrival = file->arrival};
    if (request->holder_info)
        memcpy(slot.holder_info, request->holder_info,
               strnlen(request->holder_info, sizeof slot.holder_info - 1));
    lockfile_write_record(file, request->name, request->name_len, &slot);
}

/* Moves an unlocked file into the connection's cache, replacing the previous one. */
static void cache_file(struct backend_conn *conn, struct lockfile *file) {
    if (conn->cached.fd >= 0) lockfile_close(&conn->cached);
    memcpy(&conn->cached, file, lockfile_size(file)); /* *file is not allocated in full */
    /* Other processes may change the file while it is cached, so its header must be checked
     * again. */
    conn->cached.header_checked = false;
    file->fd = file->lock_fd = -1;
}

static bool reuse_cached_file(struct backend_conn *conn, const struct lock_request *request,
                              struct lockfile *ret) {
    char file[NAME_FILE_SIZE];
    if (conn->cached.fd < 0 || conn->cached.fork_count != atomic_load(&fork_count) ||
        !name_encode(request->name, request->name_len, file) ||
        strcmp(file, conn->cached.file) != 0)
        return false;
    assert(!conn->cached.arrival && !conn->cached.fd_exported); /* not queued, and not shared */
    *ret = conn->cached;
    conn->cached.fd = -1;
    return true;
}

static int open_lock_file(struct backend_conn *conn, const struct lock_request *request,
                          struct lockfile *ret, pawl_error *error) {
    if (reuse_cached_file(conn, request, ret)) return PAWL_OK;

    if (file_is_path_lock(conn, request->name))
        return path_open(conn->dir, request->name, ret, error);

    unsigned forks_before_open = atomic_load(&fork_count);
    int code = lockfile_check_name(conn->dir, request->name, error);
    if (!code) code = lockfile_open(conn->dir, request->name, request->name_len, ret, error);
    if (!code) ret->fork_count = forks_before_open;
    return code;
}

static bool issue_token(struct backend_conn *conn, const struct lockfile *file,
                        struct deadline deadline, uint64_t *ret, pawl_error *error) {
    if (file->by_path) return path_issue_token(conn->dir, deadline, ret, error) == OP_OK;
    return counter_next_token(conn->dir, deadline, ret, error) == OP_OK;
}

/* Turns a locked file into a grant. On failure, unlocks and closes it. */
static enum op_result complete_grant(struct backend_conn *conn, struct call *call,
                                     struct lockfile *file) {
    const struct lock_request *request = call->request;
    pawl_error *error = &call->error;
    uint64_t token;
    struct file_grant *held = malloc(offsetof(struct file_grant, file) + lockfile_size(file));
    if (!held) error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (!held || lockfile_recheck(conn->dir, file, error) ||
        !issue_token(conn, file, call->deadline, &token, error)) {
        unlock_and_close(file);
        free(held);
        return OP_FAILED;
    }

    if (request->shared) {
        lockfile_leave_queue(file);
        file->arrival = 0;
    }
    write_record(file, request, token);
    pthread_mutex_init(&held->mutex, NULL);
    memcpy(&held->file, file, lockfile_size(file));
    call->grant->token = token;
    call->grant->remaining_ms = -1;
    call->grant->priv = held;
    return OP_OK;
}

static void describe_holder(const struct lockfile *file, struct lock_busy_info *busy) {
    struct slot slot;
    if (lockfile_holder(file->fd, &slot) || lockfile_successor(file, &slot))
        snprintf(busy->holder, sizeof busy->holder, "%s", slot.holder_info);
}

static enum op_result fail_acquire(struct lockfile *file, int errnum, pawl_error *error) {
    char buffer[PATH_MAX];
    errno = errnum;
    directory_errno(NULL, lockfile_path(file, buffer), "lock", error);
    unlock_and_close(file);
    return OP_FAILED;
}

/* Handles a busy lock. With `queue`, starts a waiter unless request->priv already has one. */
static enum op_result handle_busy(const struct backend_conn *conn, struct call *call,
                                  struct lockfile *file) {
    struct lock_request *request = call->request;
    pawl_error *error = &call->error;
    struct file_waiter *waiter = request->priv;
    bool queue = waiter || call->queue;
    struct lock_busy_info busy = {.retry_after_ms =
                                      queue ? PATH_CHECK_INTERVAL_MS : POLL_INTERVAL_MS,
                                  .wake_fd = -1,
                                  .queued = queue};
    describe_holder(file, &busy);
    if (queue && !waiter) {
        if (lockfile_recheck(conn->dir, file, error)) {
            lockfile_close(file);
            return OP_FAILED;
        }

        int errnum = lockfile_join_queue(file);
        if (errnum) return fail_acquire(file, errnum, error);
        write_record(file, request, 0);
        if (waiter_start(&conn->backend->waiters, file, request->shared, &waiter, error))
            return OP_FAILED;
        request->priv = waiter;
    } else if (!waiter)
        lockfile_close(file);
    if (waiter) busy.wake_fd = waiter_fd(waiter);
    call->busy = busy;
    return OP_REJECTED;
}

/* Opens the file and tries to lock it. Starts again if the file was replaced in the meantime. */
static enum op_result try_acquire(struct backend_conn *conn, struct call *call) {
    struct lock_request *request = call->request;
    pawl_error *error = &call->error;
    struct lockfile file;
    for (int tries = 0; tries < MAX_REOPENS; tries++) {
        if (open_lock_file(conn, request, &file, error)) return OP_FAILED;
        int64_t size = file.size;
        int busy = lockfile_try_lock(&file, request->shared);
        if (busy < 0) return fail_acquire(&file, errno, error);
        if (busy && !call->queue && lockfile_is_being_removed(&file)) {
            lockfile_close(&file);
            clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), REMOVAL_WAIT_MS), -1);
            continue;
        }

        bool current = lockfile_is_current(&file);
        /* Overwriting the file would change its size, so the header need not be read again. */
        if (file.has_header && file.size == size) file.header_checked = true;
        if (current)
            return busy ? handle_busy(conn, call, &file) : complete_grant(conn, call, &file);
        unlock_and_close(&file);
        if (!file.by_path && directory_refresh(conn->dir, error)) return OP_FAILED;
    }

    error_set(error, PAWL_EUNREACHABLE, NULL,
              "cannot acquire '%s': another process keeps replacing its lock file", request->name);
    return OP_FAILED;
}

static enum op_result acquire_or_resume(struct backend_conn *conn, struct call *call) {
    struct lock_request *request = call->request;
    pawl_error *error = &call->error;
    struct file_waiter *waiter = request->priv;
    struct lockfile file;
    int errnum;
    if (file_open_directory(conn, request->name, error)) return OP_FAILED;
    if (!waiter) return try_acquire(conn, call);
    if (!waiter_collect(waiter, &file, &errnum)) {
        if (lockfile_is_current(waiter_file(waiter)))
            return handle_busy(conn, call, waiter_file(waiter));
        /* The file was removed or replaced, so other clients now lock a different one. */
        waiter_cancel(waiter);
        request->priv = NULL;
        return try_acquire(conn, call);
    }

    request->priv = NULL;
    if (errnum) return fail_acquire(&file, errnum, error);
    if (lockfile_is_current(&file)) return complete_grant(conn, call, &file);

    unlock_and_close(&file);
    return try_acquire(conn, call);
}

static void file_acquire(struct backend_conn *conn, struct call *call) {
    call_complete(call, acquire_or_resume(conn, call));
}

/* In a forked child, the waiter has no thread, and closing the backend frees it. */
static void file_free_request(struct lock_request *request, bool forked) {
    if (request->priv && !forked) waiter_cancel(request->priv);
    request->priv = NULL;
}

static void file_cancel(struct backend_conn *conn, struct call *call) {
    (void)conn;
    file_free_request(call->request, false);
    call_complete(call, OP_OK);
}

/* --- Holding and releasing --- */

static enum op_result unlock_file(struct backend_conn *conn, struct lockfile *file) {
    if (file->lock_fd < 0) return OP_REJECTED; /* already released */

    /* If the file was removed, renamed or replaced, another client may have held the lock too. */
    bool current = lockfile_is_current(file) || lockfile_is_intact(file);
    lockfile_unlock(file);
    if (current && !file->fd_exported && !file->by_path) cache_file(conn, file);
    return current ? OP_OK : OP_REJECTED;
}

static void file_release(struct backend_conn *conn, struct call *call) {
    struct file_grant *held = call->grant->priv;
    pthread_mutex_lock(&held->mutex);
    enum op_result result = unlock_file(conn, &held->file);
    pthread_mutex_unlock(&held->mutex);
    call_complete(call, result);
}

static bool file_is_intact(const struct lock_grant *grant) {
    struct file_grant *held = grant->priv;
    pthread_mutex_lock(&held->mutex);
    bool intact = held->file.lock_fd >= 0 && lockfile_is_intact(&held->file);
    pthread_mutex_unlock(&held->mutex);
    return intact;
}

static void file_verify(struct backend_conn *conn, struct call *call) {
    (void)conn;
    call_complete(call, file_is_intact(call->grant) ? OP_OK : OP_REJECTED);
}

/* Closes the file without unlocking it, so that a forked child does not release its parent's
 * lock. */
static void file_free_grant(struct lock_grant *grant, bool forked) {
    struct file_grant *held = grant->priv;
    if (held->file.lock_fd >= 0) lockfile_close(&held->file);
    if (!forked) pthread_mutex_destroy(&held->mutex);
    free(held);
    grant->priv = NULL;
}

static int file_grant_fd(const struct lock_grant *grant) {
    struct file_grant *held = grant->priv;
    pthread_mutex_lock(&held->mutex);
    held->file.fd_exported = true;
    int fd = held->file.lock_fd;
    pthread_mutex_unlock(&held->mutex);
    return fd;
}

/* The core orders the names of a set by this key, and all clients must use the same order. The
 * inode comes first, because hosts that share a file system can have different device IDs for
 * it. */
static int file_identify(struct backend *backend, const char *name, struct lock_identity *ret,
                         pawl_error *error) {
    if (backend->path || !fs_is_path(name)) return PAWL_OK;

    struct lockfile file;
    int code = path_open(NULL, name, &file, error);
    if (code) return code;

    *ret = (struct lock_identity){.has_key = true, .key = {file.ino, (uint64_t)file.dev}};
    lockfile_close(&file);
    return PAWL_OK;
}

/* The scan misses a holder that is not a pawl process, and treats a file that it cannot open as
 * free. Both are safe, because the acquire of that slot then finds it busy or reports the error. */
static void file_scan(struct backend_conn *conn, struct call *call) {
    struct slot_scan *scan = call->scan;
    if (file_open_directory(conn, scan->name, &call->error) ||
        directory_refresh(conn->dir, &call->error)) {
        call_complete(call, OP_FAILED);
        return;
    }

    for (int slot = 0; slot <= scan->n_slots; slot++) {
        char name[SLOT_NAME_SIZE], file[NAME_FILE_SIZE];
        if (!name_encode(name, slot_name(scan->name, slot, name, sizeof name), file)) continue;

        int fd =
            openat(conn->dir->fd, file, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
        if (fd < 0) continue;

        if (lockfile_has_live_holder(fd)) slot_set_add(&scan->held, slot);
        close(fd);
    }
    call_complete(call, OP_OK);
}

/* Returns whether a name was probably meant as the path of another program's lock file. A typical
 * suffix is enough, because that program may not have created its file yet. The mere existence of a
 * file with that name is not enough, because `pawl run backup ./backup` must work. */
static bool looks_like_lock_file(const char *name) {
    const char *suffix = strchr(name, '.') ? strrchr(name, '.') : "";
    bool is_dots = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;
    struct stat file;

    if (!strcmp(suffix, ".lock") || !strcmp(suffix, ".lck") || !strcmp(suffix, ".pid")) return true;
    if (is_dots || name[strlen(name) - 1] == '/') return stat(name, &file) == 0;
    return strcasestr(name, "lock") && stat(name, &file) == 0 && S_ISREG(file.st_mode) &&
           file.st_size == 0;
}

static int file_check_name(struct backend *backend, const char *name, pawl_error *error) {
    if (backend->path || fs_is_path(name) || !looks_like_lock_file(name)) return PAWL_OK;

    return error_set(error, PAWL_EINVALID, NULL,
                     "ambiguous name: write ./%.200s to lock that file as flock(1) does, or use "
                     "the URL file:DIR for a named lock",
                     name);
}

/* A slot is named by a suffix. Two paths of one file would thus get separate slots, and admit too
 * many holders together. */
static int file_check_slots(struct backend *backend, const char *name, pawl_error *error) {
    if (backend->path || !fs_is_path(name)) return PAWL_OK;

    return error_set(error, PAWL_EUNSUPPORTED, name,
                     "a path has no slots; use the URL file:DIR and a lock name");
}

static bool file_resolve_name(const struct lock_grant *grant, char ret[PATH_MAX]) {
    const struct file_grant *held = grant->priv;
    return held->file.by_path && fs_resolve(held->file.path, ret);
}

/* The record of once per period for a path lock is beside the resolved file. Clients thus find the
 * same record, whichever user they are and whichever symbolic link they use. */
static int file_locate_record(const struct lock_grant *grant, struct record_location *location,
                              pawl_error *error) {
    const struct file_grant *held = grant->priv;
    if (!held->file.by_path) {
        snprintf(location->directory, sizeof location->directory, "%s", held->file.parent->path);
        return PAWL_OK;
    }

    if (!fs_resolve(held->file.path, location->directory))
        return directory_errno(NULL, held->file.path, "resolve", error);

    char *slash = strrchr(location->directory, '/');
    snprintf(location->name, sizeof location->name, "%s", slash + 1);
    slash[slash == location->directory ? 1 : 0] = 0;
    return PAWL_OK;
}

const struct lock_ops file_lock_ops = {
    .acquire = file_acquire,
    .cancel = file_cancel,
    .release = file_release,
    .verify = file_verify,
    .scan = file_scan,
    .is_intact = file_is_intact,
    .grant_fd = file_grant_fd,
    .free_grant = file_free_grant,
    .free_request = file_free_request,
    .check_name = file_check_name,
    .identify = file_identify,
    .check_slots = file_check_slots,
    .resolve_name = file_resolve_name,
    .locate_record = file_locate_record,
};
