/* The lock operations of the file: backend, and the state that they use.
 *
 * flock(2) locks an inode, but clients find that inode by its path. If the file is deleted or
 * replaced, two clients can each lock a file of the same name:
 *
 *     A opens the file, and waits for its holder
 *     the file is deleted; B creates a new one and locks it
 *     the holder releases, and A locks the deleted file
 *
 * So an acquire compares the path with its descriptor after it has the lock, and starts again if
 * they differ. pawl removes only files that nobody holds (sweep.h). It cannot stop others from
 * removing a held file, but the same comparison then reports the lock as lost. The token is issued
 * after the comparison, while the lock is held, so tokens rise in the order of the grants. */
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
};

bool file_is_path_lock(const struct backend_conn *conn, const char *name);

/* Opens the default directory on first use. A path lock also works if that directory is unusable.
 * `name` is NULL for requests that concern no single lock. */
int file_open_directory(struct backend_conn *conn, const char *name, pawl_error *error);

extern const struct lock_ops file_lock_ops;
#endif
