#include "tests/c/lib/active_clock.h"
#include "os/clock.h"
#include <pthread.h>
#include <stdlib.h>

#define TICK_MS 5

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static int64_t last_tick_ns;
static int64_t stalled_ns; /* The total delay of all ticks. */

static int64_t tick_delay_ns(int64_t now_ns) {
    int64_t delay_ns = now_ns - last_tick_ns - (TICK_MS + 1) * NS_PER_MS;
    return delay_ns > 0 ? delay_ns : 0;
}

static void *run_ticker(void *data) {
    (void)data;

    for (;;) {
        clock_sleep_ms(TICK_MS);
        pthread_mutex_lock(&mutex);
        int64_t now = clock_now_ns();
        stalled_ns += tick_delay_ns(now);
        last_tick_ns = now;
        pthread_mutex_unlock(&mutex);
    }
    return NULL;
}

static void start_ticker(void) {
    pthread_t thread;
    last_tick_ns = clock_now_ns();
    if (pthread_create(&thread, NULL, run_ticker, NULL)) abort();
    pthread_detach(thread);
}

int64_t active_clock_ns(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, start_ticker);
    pthread_mutex_lock(&mutex);
    int64_t now = clock_now_ns();
    int64_t active_ns = now - stalled_ns - tick_delay_ns(now);
    pthread_mutex_unlock(&mutex);
    return active_ns;
}

int64_t active_elapsed_ms(int64_t start_ns) {
    return (active_clock_ns() - start_ns) / NS_PER_MS;
}
