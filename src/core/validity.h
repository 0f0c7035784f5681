/* validity.h: how long a lock is surely ours, and when to ask the service again. Pure: told the
 * time and the answers, it says what to do next; no I/O, no clock, so that the simulation runs the
 * shipped code. */
#ifndef PAWL_CORE_VALIDITY_H
#define PAWL_CORE_VALIDITY_H
#include <stdbool.h>
#include <stdint.h>

#define VALIDITY_UNLIMITED INT64_MAX

struct validity {
    int64_t ttl_ns, margin_ns;
    _Atomic int64_t valid_until_ns; /* VALIDITY_UNLIMITED: the kernel or a session holds it;
                                       INT64_MIN: lost. Any thread reads it */
    int64_t next_ns; /* when validity_next_action has something to say; never beyond valid_until */
    int64_t backoff_ns; /* 0: sure; else in doubt, and the pause before the next try */
};

enum validity_action { VALIDITY_WAIT, VALIDITY_RENEW, VALIDITY_EXPIRED };

/* margin_ms 0: max(ttl/100 + 2 ms, 20 ms). */
void validity_init(struct validity *validity, int64_t ttl_ms, int64_t margin_ms);
/* A grant or a renewal was confirmed. sent_ns: read before the question left; left_ms: what the
 * reply said is left, -1 for ever. True: this ended a doubt. */
bool validity_confirm(struct validity *validity, int64_t sent_ns, int64_t remaining_ms);
/* A renewal ended without an answer: neither state nor deadline change. True: a doubt begins. */
bool validity_mark_degraded(struct validity *validity, int64_t now_ns);
/* The service says it is gone, or the caller gave it up. Final. */
void validity_end(struct validity *validity);
enum validity_action validity_next_action(const struct validity *validity, int64_t now_ns);
#endif
