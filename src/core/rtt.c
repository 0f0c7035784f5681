#include "core/rtt.h"
#include "os/clock.h"
#include <stdlib.h>

#define MAX_DOUBLINGS 2
#define MAX_TIMEOUT_NS (30 * NS_PER_S)
#define MIN_STALL_MS 1000
#define MAX_STALL_MS 3000 /* leaves time for a retry within REQUEST_TIMEOUT_MS */
#define MIN_HEDGE_NS (20 * NS_PER_MS)

static int64_t clamp(int64_t value, int64_t low, int64_t high) {
    return max_i64(low, min_i64(value, high));
}

static int64_t upper_estimate_ns(const struct rtt *rtt) {
    return rtt->smoothed_ns + max_i64(4 * rtt->variation_ns, rtt->smoothed_ns / 2);
}

void rtt_record_reply(struct rtt *rtt, int64_t sent_ns, int64_t now_ns) {
    /* A pause of this process delays every reply in flight, and must not stretch all timeouts. Each
     * sample is therefore capped at max_sample_ns. That cap is recomputed once per round trip, so
     * the estimate still follows a service that stays slow. */
    if (sent_ns >= rtt->round_began_ns) {
        rtt->max_sample_ns = rtt_timeout_ns(rtt, MIN_STALL_MS);
        rtt->round_began_ns = now_ns;
    }
    int64_t elapsed_ns = min_i64(now_ns - sent_ns, rtt->max_sample_ns);

    if (rtt->measured) {
        rtt->variation_ns += (llabs(elapsed_ns - rtt->smoothed_ns) - rtt->variation_ns) / 4;
        rtt->smoothed_ns += (elapsed_ns - rtt->smoothed_ns) / 8;
    } else {
        rtt->variation_ns = elapsed_ns / 4;
        rtt->smoothed_ns = elapsed_ns;
    }

    rtt->measured = true;
    rtt->doublings = 0;
}

void rtt_record_connect(struct rtt *rtt, int64_t elapsed_ns) {
    if (!rtt->measured) rtt->smoothed_ns = min_i64(elapsed_ns, MAX_STALL_MS * NS_PER_MS);
}

void rtt_record_timeout(struct rtt *rtt) {
    if (rtt->doublings < MAX_DOUBLINGS) rtt->doublings++;
}

int64_t rtt_timeout_ns(const struct rtt *rtt, int64_t min_ms) {
    return clamp(2 * upper_estimate_ns(rtt), min_ms * NS_PER_MS, MAX_TIMEOUT_NS);
}

int64_t rtt_stall_timeout_ns(const struct rtt *rtt, int64_t ttl_ms) {
    return rtt_timeout_ns(rtt, clamp(ttl_ms / 3, MIN_STALL_MS, MAX_STALL_MS) << rtt->doublings);
}

int64_t rtt_connect_timeout_ns(const struct rtt *rtt) {
    /* A handshake takes several round trips. */
    return 2 * rtt_timeout_ns(rtt, (REQUEST_TIMEOUT_MS / 2) << rtt->doublings);
}

int64_t rtt_hedge_delay_ns(const struct rtt *rtt, int64_t ttl_ns) {
    int64_t min_ns = clamp(ttl_ns / 8, MIN_HEDGE_NS, REQUEST_TIMEOUT_MS * NS_PER_MS);
    return clamp(upper_estimate_ns(rtt), min_ns, ttl_ns / 4);
}
