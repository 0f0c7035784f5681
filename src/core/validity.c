/* validity.c: the one state machine of a held lock.
 *
 *            confirm                      confirm                     doubt
 *   start ------------->  SURE  <-------------------------  DOUBT  <-------+
 *                          |  \------------ doubt ---------->  |  \--------+
 *                          |                                   |
 *                          +--- end (refused, given up), or valid_until passed ---> LOST (final)
 *
 * Invariants, asserted in debug builds:
 *  I1  valid_until = sent + left - margin of one confirmed question, never later.
 *  I2  a lost life stays lost: valid_until is INT64_MIN for good.
 *  I3  next <= valid_until: nobody sleeps through the deadline.
 *  I4  a doubt moves neither state nor deadline, only the time of the next question. */
#include "core/validity.h"
#include "base/backoff.h"
#include "os/clock.h"
#include <assert.h>
#include <stdatomic.h>

static int64_t valid_until(const struct validity *validity) {
    return atomic_load_explicit(&validity->valid_until_ns, memory_order_acquire);
}

void validity_init(struct validity *validity, int64_t ttl_ms, int64_t margin_ms) {
    int64_t ttl_ns = ttl_ms * NS_PER_MS;
    int64_t margin_ns = margin_ms > 0 ? margin_ms * NS_PER_MS
                                      : max_i64(ttl_ns / 100 + 2 * NS_PER_MS, 20 * NS_PER_MS);
    *validity = (struct validity){.ttl_ns = ttl_ns,
                                  .margin_ns = margin_ns,
                                  .valid_until_ns = INT64_MIN,
                                  .next_ns = INT64_MAX};
}

bool validity_confirm(struct validity *validity, int64_t sent_ns, int64_t remaining_ms) {
    bool doubted = validity->backoff_ns > 0;
    validity->backoff_ns = 0;
    if (remaining_ms == -1) {
        atomic_store_explicit(&validity->valid_until_ns, VALIDITY_UNLIMITED, memory_order_release);
        validity->next_ns = INT64_MAX;
        return doubted;
    }
    if (remaining_ms < 0) remaining_ms = 0; /* -1 alone is without end */
    int64_t end = clock_after_ms(sent_ns, remaining_ms) - validity->margin_ns;
    /* ordered before the caller's next clock reading */
    atomic_store(&validity->valid_until_ns, end);
    /* A third of the ttl is used up before the first renewal, two thirds are left for trying. */
    validity->next_ns =
        min_i64(max_i64(end + validity->margin_ns - validity->ttl_ns / 3 * 2, sent_ns), end);
    assert(validity->next_ns <= valid_until(validity)); /* I3 */
    return doubted;
}

bool validity_mark_degraded(struct validity *validity, int64_t now_ns) {
    int64_t end = valid_until(validity);
    bool begins = validity->backoff_ns == 0;
    if (end == INT64_MIN) return false; /* I2 */
    validity->backoff_ns =
        backoff_next(validity->backoff_ns, max_i64(validity->ttl_ns / 60, 10 * NS_PER_MS),
                     max_i64(validity->ttl_ns / 12, 10 * NS_PER_MS));
    validity->next_ns = min_i64(now_ns + validity->backoff_ns, end);
    assert(valid_until(validity) == end && validity->next_ns <= end); /* I3, I4 */
    return begins;
}

void validity_end(struct validity *validity) {
    atomic_store_explicit(&validity->valid_until_ns, INT64_MIN, memory_order_release);
    validity->next_ns = INT64_MAX;
}

enum validity_action validity_next_action(const struct validity *validity, int64_t now_ns) {
    int64_t end = valid_until(validity);
    if (end == INT64_MIN || now_ns >= end) return VALIDITY_EXPIRED;
    return now_ns >= validity->next_ns ? VALIDITY_RENEW : VALIDITY_WAIT;
}
