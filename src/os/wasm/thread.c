/* Threads, and the pthread functions that pawl and libpq use. No other thread runs between two
 * calls of the host, so none of this needs atomic operations. */
#include "os/thread.h"
#include "os/wasm/host.h"

struct thread {
    void *(*run)(void *);
    void *data;
    bool has_ended;
    bool is_detached;
};

bool thread_start(pthread_t *ret, void *(*run)(void *), void *data) {
    struct thread *thread = malloc(sizeof *thread);
    if (!thread) return false;

    *thread = (struct thread){run, data};
    *ret = (pthread_t)thread;
    if (host_result(host_spawn(thread)) == 0) return true;

    free(thread);
    return false;
}

bool thread_start_small(pthread_t *ret, void *(*run)(void *), void *data) {
    return thread_start(ret, run, data);
}

void run_thread(struct thread *thread);
FOR_HOST(run_thread) void run_thread(struct thread *thread) {
    thread->run(thread->data);
    thread->has_ended = true;
    host_wake(thread);
    if (thread->is_detached) free(thread);
}

/* The host saves errno while a thread waits. */
int *errno_address(void);
FOR_HOST(errno_address) int *errno_address(void) {
    return &errno;
}

void thread_join(pthread_t handle) {
    struct thread *thread = (struct thread *)handle;
    while (!thread->has_ended)
        host_wait(thread, -1);
    free(thread);
}

int pthread_detach(pthread_t handle) {
    struct thread *thread = (struct thread *)handle;
    thread->is_detached = true;
    if (thread->has_ended) free(thread);
    return 0;
}

pthread_t pthread_self(void) {
    return host_self();
}

bool thread_park(atomic_uint *flag, int timeout_ms) {
    if (!*flag) host_wait(flag, timeout_ms);
    return true;
}

void thread_unpark(atomic_uint *flag) {
    host_wake(flag);
}

/* --- cancellation --- */

/* Go cannot interrupt a system call, so the waiters of file: poll. */
bool thread_can_cancel(void) {
    return false;
}

int pthread_cancel(pthread_t thread) {
    return ENOTSUP;
}

int pthread_setcancelstate(int state, int *ret_previous) {
    return 0;
}

int pthread_setcanceltype(int type, int *ret_previous) {
    return 0;
}

/* --- mutexes and conditions --- */

enum { FREE, LOCKED, CONTENDED };

static void lock(volatile int *state) {
    while (*state != FREE) {
        *state = CONTENDED;
        host_wait(state, -1);
    }
    *state = LOCKED;
}

/* Wakes all waiters. Those that find it locked again mark it again. */
static void unlock(volatile int *state) {
    if (*state == CONTENDED) host_wake(state);
    *state = FREE;
}

int pthread_mutex_init(pthread_mutex_t *mutex, const pthread_mutexattr_t *attributes) {
    *(int *)mutex = FREE;
    return 0;
}

int pthread_mutex_lock(pthread_mutex_t *mutex) {
    lock((int *)mutex);
    return 0;
}

int pthread_mutex_unlock(pthread_mutex_t *mutex) {
    unlock((int *)mutex);
    return 0;
}

int pthread_mutex_destroy(pthread_mutex_t *mutex) {
    return 0;
}

int pthread_cond_init(pthread_cond_t *condition, const pthread_condattr_t *attributes) {
    return 0;
}

int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
    pthread_mutex_unlock(mutex);
    host_wait(condition, -1);
    return pthread_mutex_lock(mutex);
}

int pthread_cond_signal(pthread_cond_t *condition) {
    host_wake(condition);
    return 0;
}

int pthread_cond_destroy(pthread_cond_t *condition) {
    return 0;
}

int pthread_once(pthread_once_t *once, void (*run)(void)) {
    enum { DONE = -1 };
    while (*once != FREE && *once != DONE)
        host_wait(once, -1);
    if (*once == DONE) return 0;

    *once = LOCKED;
    run();
    *once = DONE;
    host_wake(once);
    return 0;
}
