/* Estimates the round-trip time as in RFC 6298, and derives the timeouts from it. These functions
 * do no I/O and read no clock. A zeroed struct has no estimate. */
#ifndef PAWL_CORE_RTT_H
#define PAWL_CORE_RTT_H
#include <stdbool.h>
#include <stdint.h>

#define REQUEST_TIMEOUT_MS 5000   /* the default for a wait_ms parameter */
#define SLOW_START_MS 20000       /* for a first connection; see pool.h */
#define MIN_REQUEST_TIMEOUT_MS 50 /* a request is not worth sending with less time */

struct rtt {
    int64_t smoothed_ns;
    int64_t variation_ns;
    int64_t max_sample_ns;
    int64_t round_began_ns; /* when max_sample_ns was computed */
    bool measured;          /* the estimate comes from replies */
    int doublings;          /* counts the timeouts since the last reply */
};

void rtt_record_reply(struct rtt *rtt, int64_t sent_ns, int64_t now_ns);

/* Provides a rough estimate until the first reply arrives. */
void rtt_record_connect(struct rtt *rtt, int64_t elapsed_ns);

/* Lengthens the stall and connect timeouts, in case the service has only become slower. */
void rtt_record_timeout(struct rtt *rtt);

/* Returns a time within which a reply is very likely, but at least `min_ms`. */
int64_t rtt_timeout_ns(const struct rtt *rtt, int64_t min_ms);

/* Returns the time without a reply after which a connection may be dead. */
int64_t rtt_stall_timeout_ns(const struct rtt *rtt, int64_t ttl_ms);
int64_t rtt_connect_timeout_ns(const struct rtt *rtt);

/* Returns the time without a reply after which a renewal is repeated on another connection. */
int64_t rtt_hedge_delay_ns(const struct rtt *rtt, int64_t ttl_ns);
#endif
