#include "lab/naive/naive.h"
#include "base/error.h"
#include "os/clock.h"

enum { POLL_INTERVAL_MS = 50 };

int naive_acquire(const struct naive *naive, void *client, const char *name, int64_t wait_ms,
                  int64_t *ret_token, pawl_error *error) {
    int64_t deadline = clock_after_ms(clock_now_ns(), wait_ms);
    for (;;) {
        int code = naive->try_acquire(client, name, ret_token, error);
        if (code != PAWL_EBUSY || wait_ms == 0) return code;
        if (clock_now_ns() >= deadline)
            return error_set(error, PAWL_ETIMEOUT, NULL, "timed out waiting for '%s' after %lld ms",
                             name, (long long)wait_ms);
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), POLL_INTERVAL_MS), -1);
    }
}
