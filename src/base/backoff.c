#include "base/backoff.h"
#include "os/random.h"

int64_t backoff_next(int64_t delay, int64_t initial, int64_t limit) {
    if (delay == 0) return initial;
    return delay > limit / 2 ? limit : 2 * delay;
}

int64_t backoff_jitter(int64_t delay) {
    return random_between(delay / 2, delay);
}
