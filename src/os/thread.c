#include "os/thread.h"
#include "os/clock.h"
#include <errno.h>
#include <limits.h>
#include <linux/futex.h>
#include <signal.h>
#include <sys/syscall.h>
#include <unistd.h>

bool thread_start(pthread_t *ret, void *(*run)(void *), void *data) {
    sigset_t all_signals;
    sigset_t old_mask;

    sigfillset(&all_signals);
    pthread_sigmask(SIG_SETMASK, &all_signals, &old_mask);
    int code = pthread_create(ret, NULL, run, data);
    pthread_sigmask(SIG_SETMASK, &old_mask, NULL);

    errno = code;
    return code == 0;
}

void thread_join(pthread_t thread) {
    pthread_join(thread, NULL);
}

bool thread_park(atomic_uint *flag, int timeout_ms) {
    /* Without a timeout, the kernel would restart the call after a handler with SA_RESTART. */
    if (timeout_ms < 0) timeout_ms = INT_MAX;

    /* The system call takes two longs, also where time_t is wider. */
    const long timeout[] = {timeout_ms / 1000, (long)(timeout_ms % 1000 * NS_PER_MS)};
    return syscall(SYS_futex, flag, FUTEX_WAIT_PRIVATE, 0, timeout) == 0 || errno != EINTR;
}

void thread_unpark(atomic_uint *flag) {
    syscall(SYS_futex, flag, FUTEX_WAKE_PRIVATE, 1);
}
