/* Time limits for tests that must pass on a slow or busy machine.
 *
 * Lower bounds ("not before the timeout") and the order of events hold on any machine, so tests
 * assert them directly. Upper bounds need an idle machine, so they are extended by
 * TIMING_SLACK_MS and only detect a hang. To distinguish a fast path from a slow one, make the slow
 * one (a TTL, a timeout) longer than the slack. Targets for speed belong in bench/targets.py. */
#ifndef PAWL_TESTS_LIB_TIMING_H
#define PAWL_TESTS_LIB_TIMING_H
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>

#define TIMING_SLACK_MS 10000

/* The limit for something that takes at most `ms` on an idle machine. */
static inline int64_t latency_limit_ms(int64_t ms) {
    return ms + TIMING_SLACK_MS;
}

/* Asserts that min_ms <= elapsed_ms <= latency_limit_ms(max_ms). Needs cmocka.h. */
#define assert_elapsed_ms(elapsed_ms, min_ms, max_ms)                                              \
    assert_in_range(elapsed_ms, min_ms, latency_limit_ms(max_ms))

/* Reports the current cmocka test as skipped unless the condition holds. */
#define skip_unless(condition, reason)                                                             \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            print_message("# skipped: %s\n", reason);                                              \
            skip();                                                                                \
        }                                                                                          \
    } while (0)
#endif
