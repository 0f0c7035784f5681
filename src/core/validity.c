/* The states of a lease:
 *
 *                            renewal fails
 *   grant -----> HEALTHY -------------------> DEGRADED
 *                   |    <-------------------    |
 *                   |      renewal succeeds      |
 *                   +-----------> LOST <---------+
 *                          revoked or expired
 *
 * Invariants:
 *  1. The deadline is the send time of a confirmed request, plus the remaining time in its reply,
 *     minus the margin.
 *  2. A failed renewal never changes the deadline.
 *  3. The worker is scheduled no later than the deadline. */
#include "core/validity.h"
#include "base/backoff.h"
#include "os/clock.h"
#include <assert.h>

int64_t validity_margin_ns(int64_t ttl_ms, int64_t margin_ms) {
    if (margin_ms > 0) return margin_ms * NS_PER_MS;
    return max_i64(ttl_ms * NS_PER_MS / 100 + 2 * NS_PER_MS, 20 * NS_PER_MS);
}

void validity_init(struct validity *validity, int64_t ttl_ms, int64_t margin_ms) {
    *validity = (struct validity){
        .ttl_ns = ttl_ms * NS_PER_MS,
        .margin_ns = validity_margin_ns(ttl_ms, margin_ms),
        .valid_until_ns = INT64_MIN,
        .next_ns = INT64_MAX,
    };
}

bool validity_confirm(struct validity *validity, int64_t sent_ns, int64_t remaining_ms) {
    bool was_degraded = validity->backoff_ns > 0;
    validity->backoff_ns = 0;
    if (remaining_ms == -1) {
        validity->valid_until_ns = VALIDITY_UNLIMITED;
        validity->next_ns = INT64_MAX;
        return was_degraded;
    }

    if (remaining_ms < 0) remaining_ms = 0; /* only -1 means unlimited */
    int64_t deadline_ns = clock_after_ms(sent_ns, remaining_ms) - validity->margin_ns;
    validity->valid_until_ns = deadline_ns;

    /* Renew after a third of the ttl, which leaves two thirds for retries. */
    validity->next_ns =
        min_i64(max_i64(deadline_ns + validity->margin_ns - validity->ttl_ns / 3 * 2, sent_ns),
                deadline_ns);
    assert(validity->next_ns <= validity->valid_until_ns);
    return was_degraded;
}

bool validity_mark_degraded(struct validity *validity, int64_t now_ns) {
    int64_t deadline_ns = validity->valid_until_ns;
    bool first_failure = validity->backoff_ns == 0;
    if (deadline_ns == INT64_MIN) return false;
    validity->backoff_ns =
        backoff_next(validity->backoff_ns, max_i64(validity->ttl_ns / 60, 10 * NS_PER_MS),
                     max_i64(validity->ttl_ns / 12, 10 * NS_PER_MS));
    validity->next_ns = min_i64(now_ns + validity->backoff_ns, deadline_ns);
    assert(validity->valid_until_ns == deadline_ns && validity->next_ns <= deadline_ns);
    return first_failure;
}

void validity_end(struct validity *validity) {
    validity->valid_until_ns = INT64_MIN;
    validity->next_ns = INT64_MAX;
}

bool validity_is_expired(const struct validity *validity, int64_t now_ns) {
    return now_ns >= validity->valid_until_ns;
}
