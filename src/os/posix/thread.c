#include "os/thread.h"
#include "os/posix/layer.h"
#include <errno.h>
#include <signal.h>

/* musl's default is 128 KiB, which is little for OpenSSL, libpq and the application's observer. */
#define MIN_STACK_SIZE (1024 * 1024)

static bool start_with_stack(pthread_t *ret, void *(*run)(void *), void *data, size_t stack_size) {
    pthread_attr_t attributes;
    sigset_t all_signals;
    sigset_t old_mask;

    errno = pthread_attr_init(&attributes);
    if (errno) return false;
    pthread_attr_setstacksize(&attributes, stack_size);

    sigfillset(&all_signals);
    pthread_sigmask(SIG_SETMASK, &all_signals, &old_mask);
    int code = pthread_create(ret, &attributes, run, data);
    pthread_sigmask(SIG_SETMASK, &old_mask, NULL);

    pthread_attr_destroy(&attributes);
    errno = code;
    return code == 0;
}

bool thread_start(pthread_t *ret, void *(*run)(void *), void *data) {
    pthread_attr_t defaults;
    size_t stack_size = 0;
    if (pthread_attr_init(&defaults) == 0) {
        pthread_attr_getstacksize(&defaults, &stack_size);
        pthread_attr_destroy(&defaults);
    }

    if (stack_size < MIN_STACK_SIZE) stack_size = MIN_STACK_SIZE;
    return start_with_stack(ret, run, data, stack_size);
}

bool thread_start_small(pthread_t *ret, void *(*run)(void *), void *data) {
    return start_with_stack(ret, run, data, thread_small_stack_size());
}

void thread_join(pthread_t thread) {
    pthread_join(thread, NULL);
}
