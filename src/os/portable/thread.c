/* Parks threads without a futex.
 *
 * A condition variable cannot report a signal, and a pipe for each thread would exhaust the 256
 * descriptors that macOS allows by default. A semaphore has neither problem. Each parked thread
 * waits on its own, and a list maps flags to semaphores. The thread checks its flag after it has
 * joined the list, so it either sees the flag or is found by thread_unpark. */
#include "os/thread.h"
#include "base/list.h"
#include "os/clock.h"
#include "os/posix/layer.h"
#include <errno.h>
#include <limits.h>
#include <poll.h>

#define RETRY_MS 10 /* the longest sleep if no semaphore can be created */

/* --- semaphores; each wait returns false after a signal --- */

#ifdef __APPLE__ /* macOS has neither sem_init nor sem_timedwait. */
#include <mach/mach.h>
typedef semaphore_t gate;

static bool gate_init(gate *ret) {
    return semaphore_create(mach_task_self(), ret, SYNC_POLICY_FIFO, 0) == KERN_SUCCESS;
}

static void gate_destroy(gate *self) {
    semaphore_destroy(mach_task_self(), *self);
}

static void gate_post(gate *self) {
    semaphore_signal(*self);
}

static bool gate_wait(gate *self, int timeout_ms) {
    mach_timespec_t timeout = {(unsigned)timeout_ms / 1000, timeout_ms % 1000 * (int)NS_PER_MS};
    return semaphore_timedwait(*self, timeout) != KERN_ABORTED;
}
#else
#include <semaphore.h>
typedef sem_t gate;

static bool gate_init(gate *ret) {
    return sem_init(ret, 0, 0) == 0;
}

static void gate_destroy(gate *self) {
    sem_destroy(self);
}

static void gate_post(gate *self) {
    sem_post(self);
}

/* POSIX offers only the wall clock here. Setting it back prolongs a wait, but never a lease. */
static bool gate_wait(gate *self, int timeout_ms) {
    int64_t at_ns = clock_wall_us() * 1000 + timeout_ms * NS_PER_MS;
    struct timespec until = {.tv_sec = at_ns / NS_PER_S, .tv_nsec = at_ns % NS_PER_S};
    return sem_timedwait(self, &until) == 0 || errno != EINTR;
}
#endif

/* --- parking --- */

struct parked_thread {
    const atomic_uint *flag;
    gate gate;
    LIST_LINK(parked_thread) link;
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static LIST_OF(parked_thread) parked;

/* The parked threads and any owner of the mutex do not exist in the child. */
static void reset_in_child(void) {
    pthread_mutex_init(&mutex, NULL);
    list_reset(&parked);
}

__attribute__((constructor)) static void watch_forks(void) {
    pthread_atfork(NULL, NULL, reset_in_child);
}

bool thread_can_cancel(void) {
    return false; /* macOS cancels a thread only at a cancellation point, and flock(2) is none */
}

bool thread_park(atomic_uint *flag, int timeout_ms) {
    struct parked_thread self = {.flag = flag};
    if (timeout_ms < 0) timeout_ms = INT_MAX;
    if (!gate_init(&self.gate))
        return poll(NULL, 0, (int)min_i64(timeout_ms, RETRY_MS)) == 0 || errno != EINTR;

    pthread_mutex_lock(&mutex);
    list_append(&parked, &self, link);
    pthread_mutex_unlock(&mutex);

    bool undisturbed = *flag != 0 || gate_wait(&self.gate, timeout_ms);

    pthread_mutex_lock(&mutex);
    list_remove(&parked, &self, link);
    pthread_mutex_unlock(&mutex);

    gate_destroy(&self.gate);
    return undisturbed;
}

void thread_unpark(atomic_uint *flag) {
    pthread_mutex_lock(&mutex);
    struct parked_thread *thread = list_first(&parked);
    while (thread && thread->flag != flag)
        thread = list_next(thread, link);

    if (thread) gate_post(&thread->gate);
    pthread_mutex_unlock(&mutex);
}

size_t thread_small_stack_size(void) {
    return 256 * 1024; /* leaves room for thread-local variables, whose size is unknown */
}
