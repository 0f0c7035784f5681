#include "tests/lib/active_clock.h"
#include "os/clock.h"
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>

#define PING_MS 5

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static int64_t ping_ns, lost_ns; /* the last beat; how much all beats were late */

static int64_t late_ns(int64_t now_ns) {
    int64_t late = now_ns - ping_ns - (PING_MS + 1) * NS_PER_MS;
    return late > 0 ? late : 0;
}

static void *beat(void *data) {
    (void)data;
    for (;;) {
        poll(NULL, 0, PING_MS);
        pthread_mutex_lock(&mutex);
        int64_t now = clock_now_ns();
        lost_ns += late_ns(now);
        ping_ns = now;
        pthread_mutex_unlock(&mutex);
    }
    return NULL;
}

static void start(void) {
    pthread_t thread;
    ping_ns = clock_now_ns();
    if (pthread_create(&thread, NULL, beat, NULL)) abort();
    pthread_detach(thread);
}

int64_t active_clock_ns(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, start);
    pthread_mutex_lock(&mutex);
    int64_t now = clock_now_ns(), ran = now - lost_ns - late_ns(now);
    pthread_mutex_unlock(&mutex);
    return ran;
}

int64_t active_elapsed_ms(int64_t start_ns) {
    return (active_clock_ns() - start_ns) / NS_PER_MS;
}
