/* pawl_close waits only 400 ms for the revocation of a lease, and a busy machine can take longer.
 * This file replaces clock_gettime to extend the time limits of that one call. */
#include "tests/c/system/etcd/common.h"
#include <stdatomic.h>
#include <sys/syscall.h>
#include <time.h>

#define SLOWDOWN 10
#define NORMAL_SPEED_MS 20 /* Lets other threads see the change before it takes effect. */

static _Atomic int64_t slow_from_ns = INT64_MAX;

__attribute__((visibility("default"))) int clock_gettime(clockid_t clock, struct timespec *ret) {
    if (syscall(SYS_clock_gettime, clock, ret)) return -1;

    int64_t from_ns = atomic_load(&slow_from_ns);
    int64_t now_ns = ret->tv_sec * NS_PER_S + ret->tv_nsec;
    if (clock != CLOCK_BOOTTIME || now_ns <= from_ns) return 0;

    now_ns = from_ns + (now_ns - from_ns) / SLOWDOWN;
    *ret = (struct timespec){.tv_sec = now_ns / NS_PER_S, .tv_nsec = now_ns % NS_PER_S};
    return 0;
}

void close_with_long_timeouts(pawl_client *client) {
    atomic_store(&slow_from_ns, clock_after_ms(clock_now_ns(), NORMAL_SPEED_MS));
    pawl_close(client);
    atomic_store(&slow_from_ns, INT64_MAX);
}
