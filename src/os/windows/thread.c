#include "os/thread.h"
#include "os/windows/win32.h"

/* A thread gets the stack size of the program, which is 1 MiB by default. */
bool thread_start(pthread_t *ret, void *(*run)(void *), void *data) {
    errno = pthread_create(ret, NULL, run, data);
    return errno == 0;
}

void thread_join(pthread_t thread) {
    pthread_join(thread, NULL);
}

bool thread_park(atomic_uint *flag, int timeout_ms) {
    WaitOnAddress(flag, &(unsigned){0}, sizeof *flag,
                  timeout_ms < 0 ? INFINITE : (DWORD)timeout_ms);
    return true;
}

void thread_unpark(atomic_uint *flag) {
    WakeByAddressSingle(flag);
}
