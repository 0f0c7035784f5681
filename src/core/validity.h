/* Computes how long a lease is valid and when to renew it. These functions do no I/O and read no
 * clock, so the simulation can run them unchanged. */
#ifndef PAWL_CORE_VALIDITY_H
#define PAWL_CORE_VALIDITY_H
#include <stdbool.h>
#include <stdint.h>

#define VALIDITY_UNLIMITED INT64_MAX

struct validity {
    int64_t ttl_ns;
    int64_t margin_ns;
    /* The deadline, VALIDITY_UNLIMITED, or INT64_MIN if the lease is lost. */
    int64_t valid_until_ns;
    int64_t next_ns;    /* time of the next renewal, at the latest valid_until_ns */
    int64_t backoff_ns; /* retry delay while degraded, otherwise 0 */
};

/* A margin of 0 selects max(ttl/100 + 2 ms, 20 ms). */
int64_t validity_margin_ns(int64_t ttl_ms, int64_t margin_ms);
void validity_init(struct validity *validity, int64_t ttl_ms, int64_t margin_ms);

/* Records a grant or renewal. `sent_ns` must have been read before the request was sent.
 * `remaining_ms` comes from the reply, and -1 means unlimited. Returns whether the lease was
 * degraded. */
bool validity_confirm(struct validity *validity, int64_t sent_ns, int64_t remaining_ms);

/* Schedules a retry after a failed renewal. Returns true for the first failure in a row. */
bool validity_mark_degraded(struct validity *validity, int64_t now_ns);

/* Marks the lease as lost. */
void validity_end(struct validity *validity);
bool validity_is_expired(const struct validity *validity, int64_t now_ns);
#endif
