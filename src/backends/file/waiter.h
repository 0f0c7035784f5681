/* Waiter threads. Each one waits for one queued lock request (see lockfile.h). */
#ifndef PAWL_BACKENDS_FILE_WAITER_H
#define PAWL_BACKENDS_FILE_WAITER_H
#include "backends/file/lockfile.h"
#include "base/list.h"

struct file_waiter;

/* The waiter threads of one client. */
struct waiter_pool {
    LIST_OF(file_waiter) active;
    LIST_OF(file_waiter) idle;
    int n_idle;
};

/* Starts waiting for the lock. Takes ownership of *file, even on failure. */
int waiter_start(struct waiter_pool *pool, const struct lockfile *file, bool shared,
                 struct file_waiter **ret, pawl_error *error);

/* Returns a descriptor that becomes readable when the wait has finished. */
int waiter_fd(const struct file_waiter *waiter);
struct lockfile *waiter_file(struct file_waiter *waiter);

/* Returns false if the wait has not finished. Otherwise recycles the waiter and moves the file
 * to *ret. The file is locked if *ret_errno is 0. */
bool waiter_collect(struct file_waiter *waiter, struct lockfile *ret, int *ret_errno);

/* Stops and frees the waiter. Releases the lock if it has just been acquired. */
void waiter_cancel(struct file_waiter *waiter);

/* Stops the idle threads. No waiter may be active. */
void waiter_pool_close(struct waiter_pool *pool);

/* Closes the waiters' descriptors in a forked child, which would otherwise keep the lock after
 * its parent has died. */
void waiter_pool_close_after_fork(struct waiter_pool *pool);

/* These pthread_atfork handlers keep the waiter lists consistent across fork. */
void waiter_before_fork(void);
void waiter_after_fork(void);
#endif
