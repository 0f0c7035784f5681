#include "os/clock.h"
#include "os/windows/win32.h"

#define UNIX_EPOCH_US INT64_C(11644473600000000) /* since 1601 */

/* Microsoft documents that this counter includes standby and hibernation. The timeouts of waits
 * exclude them, so the timers of portable/poller.c read this clock at least every 100 ms. */
int64_t clock_now_ns(void) {
    LARGE_INTEGER ticks, rate;
    QueryPerformanceCounter(&ticks);
    QueryPerformanceFrequency(&rate);
    return ticks.QuadPart / rate.QuadPart * NS_PER_S +
           ticks.QuadPart % rate.QuadPart * NS_PER_S / rate.QuadPart;
}

int64_t clock_wall_us(void) {
    FILETIME now;
    GetSystemTimePreciseAsFileTime(&now);
    return ((int64_t)now.dwHighDateTime << 32 | now.dwLowDateTime) / 10 - UNIX_EPOCH_US;
}
