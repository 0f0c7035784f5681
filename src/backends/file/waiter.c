/* A waiter thread owns no resources. The descriptor and memory belong to the lock request. If a
 * cancellation races with a grant, it is therefore enough to join the thread and unlock the
 * file.
 *
 * Threads are reused, so that creating and ending them does not slow down a handover.
 *
 * Only a signal can interrupt flock, and a library must not install signal handlers.
 * pthread_cancel uses the C library's internal signal. Where that is impossible, the thread keeps
 * its place in the queue and polls. */
#include "backends/file/waiter.h"
#include "base/list.h"
#include "os/poller.h"
#include "os/thread.h"
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

enum { MAX_IDLE_THREADS = 8 };

struct file_waiter {
    struct lockfile file; /* lock_fd is -1 while the thread is idle */
    bool shared;
    bool can_block;       /* otherwise the thread polls */
    int fd;               /* a wakeup; drained when the next wait begins */
    int error;            /* an errno value; valid once `finished` is set */
    atomic_bool finished; /* set before `fd` is signalled */
    bool has_work;        /* set to start each wait */
    atomic_bool quit;
    pthread_cond_t changed; /* signalled when `has_work` or `quit` is set */
    pthread_t thread;
    struct waiter_pool *pool;
    LIST_LINK(file_waiter) link;
};

/* Protects the lists of all pools, and `has_work` and `quit` of each waiter. */
static pthread_mutex_t pools_mutex = PTHREAD_MUTEX_INITIALIZER;

void waiter_before_fork(void) {
    pthread_mutex_lock(&pools_mutex);
}

void waiter_after_fork(void) {
    pthread_mutex_unlock(&pools_mutex);
}

/* --- Threads --- */

static void wait_until_locked(struct file_waiter *waiter) {
    int old_state;
    if (waiter->can_block) {
        pthread_setcancelstate(PTHREAD_CANCEL_ENABLE, &old_state);
        waiter->error = lockfile_block(&waiter->file, waiter->shared);
        pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &old_state);
    } else {
        waiter->error = lockfile_poll(&waiter->file, waiter->shared, waiter->fd);
    }

    /* Admit the next reader now, without waiting for the caller to collect the result. */
    if (waiter->shared) lockfile_leave_queue(&waiter->file);
}

/* Returns false if the thread must end. */
static bool await_work(struct file_waiter *waiter) {
    pthread_mutex_lock(&pools_mutex);
    while (!waiter->has_work && !waiter->quit)
        pthread_cond_wait(&waiter->changed, &pools_mutex);
    waiter->has_work = false;
    pthread_mutex_unlock(&pools_mutex);

    /* The signal for the previous wait may have come after waiter_start drained the wakeup. This
     * can also swallow the signal of stop_thread, so `quit` is read afterwards. */
    poller_drain(waiter->fd);
    return !waiter->quit;
}

static void *thread_main(void *data) {
    struct file_waiter *waiter = data;
    int old_state;
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &old_state);

    while (await_work(waiter)) {
        wait_until_locked(waiter);
        atomic_store(&waiter->finished, true);
        poller_signal(waiter->fd);
    }
    return NULL;
}

static void free_waiter(struct file_waiter *waiter) {
    poller_close(&waiter->fd);
    pthread_cond_destroy(&waiter->changed);
    free(waiter);
}

/* Returns 0 or an errno value. */
static int create_waiter(struct file_waiter **ret) {
    struct file_waiter *waiter = calloc(1, sizeof *waiter);
    if (!waiter) return ENOMEM;

    pthread_cond_init(&waiter->changed, NULL);
    waiter->can_block = lockfile_can_block();
    waiter->fd = poller_open_wakeup();
    if (waiter->fd < 0 || !thread_start_small(&waiter->thread, thread_main, waiter)) {
        int errnum = errno;
        free_waiter(waiter);
        return errnum;
    }

    *ret = waiter;
    return 0;
}

/* Stops and joins the thread. `quit` is needed even with `cancel`, because the thread may have
 * become idle, and an idle thread cannot be cancelled. */
static void stop_thread(struct file_waiter *waiter, bool cancel) {
    pthread_mutex_lock(&pools_mutex);
    waiter->quit = true;
    pthread_mutex_unlock(&pools_mutex);
    pthread_cond_signal(&waiter->changed);

    if (cancel && waiter->can_block)
        pthread_cancel(waiter->thread);
    else if (cancel)
        poller_signal(waiter->fd);
    thread_join(waiter->thread);
}

/* --- Waiting --- */

static struct file_waiter *pop_idle(struct waiter_pool *pool) {
    pthread_mutex_lock(&pools_mutex);
    struct file_waiter *waiter = list_first(&pool->idle);
    if (waiter) {
        list_remove(&pool->idle, waiter, link);
        assert(pool->n_idle > 0);
        pool->n_idle--;
    }
    pthread_mutex_unlock(&pools_mutex);
    return waiter;
}

int waiter_start(struct waiter_pool *pool, const struct lockfile *file, bool shared,
                 struct file_waiter **ret, pawl_error *error) {
    struct lockfile copy = *file;
    copy.header_checked = false;
    struct file_waiter *waiter = pop_idle(pool);
    errno = waiter ? 0 : create_waiter(&waiter);
    if (!waiter) {
        char buffer[PATH_MAX];
        int code = error_errno(error, PAWL_EINTERNAL, copy.file,
                               "cannot start a thread to wait for the lock file %s",
                               lockfile_path(&copy, buffer));
        lockfile_unlock(&copy);
        lockfile_close(&copy);
        return code;
    }

    poller_drain(waiter->fd);
    waiter->finished = false;
    assert(copy.lock_fd >= 0); /* -1 marks an idle thread */
    waiter->file = copy;
    waiter->shared = shared;
    waiter->pool = pool;
    pthread_mutex_lock(&pools_mutex);
    list_prepend(&pool->active, waiter, link);
    waiter->has_work = true;
    pthread_mutex_unlock(&pools_mutex);
    pthread_cond_signal(&waiter->changed);
    *ret = waiter;
    return PAWL_OK;
}

int waiter_fd(const struct file_waiter *waiter) {
    return waiter->fd;
}

struct lockfile *waiter_file(struct file_waiter *waiter) {
    return &waiter->file;
}

bool waiter_collect(struct file_waiter *waiter, struct lockfile *ret, int *ret_errno) {
    struct waiter_pool *pool = waiter->pool;
    if (!atomic_load(&waiter->finished)) return false;

    *ret = waiter->file;
    *ret_errno = waiter->error;
    waiter->file.lock_fd = -1;
    pthread_mutex_lock(&pools_mutex);
    list_remove(&waiter->pool->active, waiter, link);
    bool keep_thread = pool->n_idle < MAX_IDLE_THREADS;
    if (keep_thread) {
        list_prepend(&pool->idle, waiter, link);
        pool->n_idle++;
    }

    pthread_mutex_unlock(&pools_mutex);
    if (!keep_thread) {
        stop_thread(waiter, false);
        free_waiter(waiter);
    }
    return true;
}

void waiter_cancel(struct file_waiter *waiter) {
    stop_thread(waiter, true);
    lockfile_unlock(&waiter->file);
    lockfile_close(&waiter->file);
    pthread_mutex_lock(&pools_mutex);
    list_remove(&waiter->pool->active, waiter, link);
    pthread_mutex_unlock(&pools_mutex);
    free_waiter(waiter);
}

void waiter_pool_close(struct waiter_pool *pool) {
    for (struct file_waiter *waiter; (waiter = pop_idle(pool));) {
        stop_thread(waiter, false);
        free_waiter(waiter);
    }
}

static void free_after_fork(struct file_waiter *waiter) {
    if (waiter->file.lock_fd >= 0) lockfile_close(&waiter->file);
    poller_close(&waiter->fd);
    free(waiter);
}

void waiter_pool_close_after_fork(struct waiter_pool *pool) {
    list_for_each_safe (waiter, &pool->active, link)
        free_after_fork(waiter);
    list_for_each_safe (waiter, &pool->idle, link)
        free_after_fork(waiter);
    *pool = (struct waiter_pool){0};
}
