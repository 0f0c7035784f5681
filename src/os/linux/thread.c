#include "os/thread.h"
#include "os/clock.h"
#include "os/posix/layer.h"
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <link.h>
#include <linux/futex.h>
#include <sys/auxv.h>
#include <sys/syscall.h>
#include <unistd.h>

static size_t small_stack_size = 64 * 1024;

/* glibc stores the thread-local variables of the program and its libraries on each stack. */
static int add_thread_local_size(struct dl_phdr_info *object, size_t info_size, void *total) {
    (void)info_size;
    for (int i = 0; i < object->dlpi_phnum; i++)
        if (object->dlpi_phdr[i].p_type == PT_TLS) *(size_t *)total += object->dlpi_phdr[i].p_memsz;
    return 0;
}

__attribute__((constructor)) static void compute_small_stack_size(void) {
    dl_iterate_phdr(add_thread_local_size, &small_stack_size);
}

size_t thread_small_stack_size(void) {
    return small_stack_size;
}

static bool cancellable;

/* glibc aborts if pthread_cancel cannot load the unwinder, for example in a minimal image or after
 * a chroot. A static program, which has no AT_BASE, must not try. The unwinder would bring the
 * host's glibc with it, and another version of that crashes the program. */
static void load_unwinder(void) {
#ifdef __GLIBC__
    cancellable = getauxval(AT_BASE) &&
                  dlopen("libgcc_s.so.1", RTLD_NOW | RTLD_LOCAL | RTLD_NODELETE) != NULL;
#else
    cancellable = true; /* musl needs no unwinder */
#endif
}

bool thread_can_cancel(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, load_unwinder);
    return cancellable;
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
