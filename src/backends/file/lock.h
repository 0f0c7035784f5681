/* The lock operations of the file: backend, and the state that they use. */
#ifndef PAWL_BACKENDS_FILE_LOCK_H
#define PAWL_BACKENDS_FILE_LOCK_H
#include "backend.h"
#include "backends/file/waiter.h"

struct backend {
    char *path; /* absolute, or NULL for the default directory */
    struct waiter_pool waiters;
};

struct backend_conn {
    struct backend *backend;
    struct file_directory *dir; /* NULL until the default directory has been opened */

    /* The most recently released file stays open, which saves a third of the cost of acquiring it
     * again. Its fd is -1 if there is none. */
    struct lockfile cached;
    unsigned cached_fork_count;
};

/* Must be called before the first acquire. Further calls have no effect. */
void file_install_fork_handlers(void);

bool file_is_path_lock(const struct backend_conn *conn, const char *name);

/* Opens the default directory on first use. A path lock also works if that directory is unusable.
 * `name` is NULL for requests that concern no single lock. */
int file_open_directory(struct backend_conn *conn, const char *name, pawl_error *error);

/* backend.h documents these operations. */
enum op_result file_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                            struct deadline deadline, struct lock_grant *ret,
                            struct lock_busy_info *ret_busy, pawl_error *error);
enum op_result file_cancel(struct backend_conn *conn, struct lock_request *request,
                           struct deadline deadline, pawl_error *error);
enum op_result file_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                            struct deadline deadline, enum op_result ret[], pawl_error *error);
bool file_is_intact(const struct lock_grant *held);
enum op_result file_verify(struct backend_conn *conn, const struct lock_grant *held,
                           struct deadline deadline, pawl_error *error);
void file_free_grant(struct lock_grant *held, bool forked);
int file_grant_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max);
#endif
