/* The file: backend, which uses the kernel's file locks. lockfile.h describes the algorithm.
 *
 * A grant is a locked open file description, and it never expires. It ends when it is unlocked,
 * or when its last descriptor is closed. */
#include "backend.h"
#include "backends/file/admin.h"
#include "backends/file/doctor.h"
#include "backends/file/lock.h"
#include "backends/file/period.h"
#include "backends/file/token.h"
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

extern const struct backend_ops file_backend;

static int make_absolute(const char *path, bool authority, char ret[PATH_MAX], pawl_error *error) {
    char cwd[PATH_MAX] = "";
    bool relative = *path != '/' && !authority;
    if (relative && !getcwd(cwd, sizeof cwd))
        return error_errno(error, PAWL_EDENIED, path,
                           "cannot resolve file:%s against the working directory", path);
    if (snprintf(ret, PATH_MAX, "%s%s%s", cwd, *path == '/' ? "" : "/", path) >= PATH_MAX)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    for (size_t n = strlen(ret); n > 1 && ret[n - 1] == '/'; n--)
        ret[n - 1] = 0;
    return PAWL_OK;
}

static enum op_result file_open(const struct url *url, struct backend_caps *caps,
                                struct backend **ret, pawl_error *error) {
    (void)caps;
    char path[PATH_MAX];
    if (url_reject_unknown_params(url, error)) return OP_FAILED;
    if (url->n_hosts || url->user || url->password) {
        error_set(error, PAWL_EINVALID, NULL,
                  "url %s: file: has no host; write file:/DIR or file:///DIR", url->redacted);
        return OP_FAILED;
    }

    bool has_path = *url->rest != 0;
    if (has_path && !*url->path) {
        error_set(error, PAWL_EINVALID, NULL,
                  "url %s: the directory name is empty; write file:DIR or file:", url->redacted);
        return OP_FAILED;
    }

    if (has_path && make_absolute(url->path, url->authority, path, error)) return OP_FAILED;
    struct backend *backend = calloc(1, sizeof *backend);
    if (backend && has_path) backend->path = strdup(path);
    if (!backend || (has_path && !backend->path)) {
        free(backend);
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    *ret = backend;
    return OP_OK;
}

static void file_close(struct backend *backend, bool forked) {
    if (forked)
        waiter_pool_close_after_fork(&backend->waiters);
    else
        waiter_pool_close(&backend->waiters);
    free(backend->path);
    free(backend);
}

static enum op_result file_connect(struct backend *backend, struct deadline deadline,
                                   struct backend_conn **ret, pawl_error *error) {
    (void)deadline;
    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    if (backend->path && directory_open(backend->path, false, &conn->dir, error)) {
        free(conn);
        return OP_FAILED;
    }

    conn->backend = backend;
    conn->cached.fd = -1;
    *ret = conn;
    return OP_OK;
}

static void file_disconnect(struct backend_conn *conn, enum close_mode mode) {
    (void)mode;
    if (conn->cached.fd >= 0) lockfile_close(&conn->cached);
    if (conn->dir) directory_close(conn->dir);
    free(conn);
}

static enum op_result file_list(struct backend_conn *conn, const char *name,
                                lock_record_fn *callback, void *data, struct deadline deadline,
                                pawl_error *error) {
    if (file_open_directory(conn, name, error)) return OP_FAILED;
    if (file_is_path_lock(conn, name))
        return file_list_path_lock(conn->dir, name, callback, data, error);
    return file_list_locks(conn->dir, name, callback, data, deadline, error);
}

static enum op_result file_doctor(struct backend_conn *conn, doctor_report_fn *report, void *data,
                                  struct deadline deadline, pawl_error *error) {
    (void)deadline;
    if (file_open_directory(conn, NULL, error)) return OP_FAILED;
    return file_check_directory(conn->dir, report, data, error);
}

static enum op_result file_tokens(struct backend_conn *conn, bool advance, uint64_t to,
                                  struct deadline deadline, struct token_info *ret,
                                  pawl_error *error) {
    if (file_open_directory(conn, NULL, error)) return OP_FAILED;
    return counter_get_or_advance(conn->dir, advance, to, deadline, ret, error);
}

static const struct conn_ops conn_ops = {
    .open = file_open,
    .close = file_close,
    .connect = file_connect,
    .disconnect = file_disconnect,
};

static const struct admin_ops admin_ops = {
    .list = file_list,
    .doctor = file_doctor,
    .tokens = file_tokens,
    .update_period = file_update_period,
};

const struct backend_ops file_backend = {
    .caps = {.scheme = "file",
             .lease_scope = LEASE_SCOPE_NONE,
             .local = true,
             .shared = true,
             .fifo = true,
             .max_calls_per_conn = 8, /* There is no latency to hide, and each call uses memory. */
             .safe_without_fence = true},
    .conn = &conn_ops,
    .lock = &file_lock_ops,
    .admin = &admin_ops,
};
