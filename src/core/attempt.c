#include "core/attempt.h"
#include "base/backoff.h"
#include "core/rtt.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl.h"
#include <limits.h>

#define ACQUIRE_BACKOFF_MS 50
#define CLEANUP_BACKOFF_MS 10
#define MAX_BACKOFF_MS 2000
#define MAX_DENIAL_MS 120000 /* the kubelet and the bindings refresh credentials each minute */
#define MAX_TIES 4
#define MIN_CLEANUP_ATTEMPTS 3

/* With a timeout, an attempt retries until that timeout expires. Without one, the attempt gives up
 * if the service has never replied, so that a wrong address cannot hang the caller. */
static bool needs_first_reply(const struct attempt *attempt) {
    return !attempt->saw_busy && attempt->wait_deadline_ns == INT64_MAX;
}

static void back_off(struct attempt *attempt, int64_t initial_ms, int64_t now_ns) {
    attempt->backoff_ms = (int)backoff_next(attempt->backoff_ms, initial_ms, MAX_BACKOFF_MS);
    attempt->retry_at_ns = clock_after_ms(now_ns, backoff_jitter(attempt->backoff_ms));

    /* The service may recover during a long delay, so retry once more before the deadline. */
    int64_t last_chance_ns = attempt->deadline_ns - 2 * MIN_REQUEST_TIMEOUT_MS * NS_PER_MS;
    if (last_chance_ns > now_ns)
        attempt->retry_at_ns = min_i64(attempt->retry_at_ns, last_chance_ns);
}

static void reset_failures(struct attempt *attempt) {
    attempt->health = SERVICE_UP;
    attempt->failures = 0;
    attempt->logins = 0;
    attempt->backoff_ms = 0;
    attempt->denied_ns = 0;
}

void attempt_init(struct attempt *attempt, int64_t wait_ms, int64_t now_ns) {
    bool is_try = wait_ms == 0;
    *attempt = (struct attempt){
        .started_ns = now_ns,
        .wait_deadline_ns = is_try ? INT64_MAX : clock_after_ms(now_ns, wait_ms),
        .deadline_ns = clock_after_ms(now_ns, max_i64(wait_ms, REQUEST_TIMEOUT_MS)),
        .retry_at_ns = now_ns,
        .last_sent_ns = now_ns,
        .is_try = is_try,
    };
}

void attempt_activate(struct attempt *attempt, int64_t timeout_ns, int64_t now_ns) {
    attempt->phase = ATTEMPT_ACTIVE;
    attempt->retry_at_ns = now_ns;
    attempt->last_sent_ns = now_ns;

    attempt->deadline_ns = now_ns + timeout_ns;
    if (!needs_first_reply(attempt))
        attempt->deadline_ns = max_i64(attempt->deadline_ns, attempt->wait_deadline_ns);
}

bool attempt_wait_is_over(const struct attempt *attempt, int64_t now_ns) {
    return attempt->is_try || now_ns >= attempt->wait_deadline_ns;
}

bool attempt_note_error(struct attempt *attempt, int code, int64_t now_ns) {
    if (code != PAWL_EDENIED || !attempt->saw_busy) return code == PAWL_EUNREACHABLE;

    if (!attempt->denied_ns) attempt->denied_ns = now_ns;
    return now_ns < clock_after_ms(attempt->denied_ns, MAX_DENIAL_MS);
}

void attempt_extend(struct attempt *attempt, int64_t deadline_ns) {
    if (!attempt->saw_busy && attempt->health == SERVICE_UP)
        attempt->deadline_ns = max_i64(attempt->deadline_ns, deadline_ns);
}

bool attempt_retry_busy(struct attempt *attempt, int64_t delay_ms, int64_t now_ns) {
    reset_failures(attempt);
    if (!attempt->saw_busy) attempt->first_busy_ns = now_ns;
    attempt->saw_busy = true;
    attempt->busy_ns = now_ns;
    attempt->deadline_ns = attempt->wait_deadline_ns;
    attempt->retry_at_ns = clock_after_ms(now_ns, delay_ms + random_between(0, delay_ms / 8));
    return !attempt_wait_is_over(attempt, now_ns);
}

/* In a tie, no client has a quorum, so even a try repeats its request. The votes of a real holder
 * look the same if some of its instances are unreachable. A tie that persists therefore counts as
 * busy. */
bool attempt_retry_tie(struct attempt *attempt, int64_t delay_ms, int64_t now_ns) {
    if (attempt->saw_busy || attempt->ties == MAX_TIES) return false;

    attempt->ties++;
    attempt->retry_at_ns = clock_after_ms(now_ns, delay_ms);
    return true;
}

bool attempt_retry_failure(struct attempt *attempt, enum attempt_failure failure, int64_t now_ns) {
    attempt->retry_at_ns = now_ns;
    if (failure != FAILURE_STALE_CONN && attempt->failures < MAX_ATTEMPTS) attempt->failures++;

    bool is_down = failure == FAILURE_REFUSED || attempt->failures == MAX_ATTEMPTS;
    attempt->health = is_down ? SERVICE_DOWN : SERVICE_FAILING;

    /* A try would end here, so the extra time for a first reply no longer applies. The attempt
     * continues only for as long as the caller waits. */
    if (attempt->saw_busy || is_down) {
        if (needs_first_reply(attempt)) return false;
        attempt->deadline_ns = attempt->wait_deadline_ns;
    }
    if (now_ns >= attempt->deadline_ns) return false;
    if (failure == FAILURE_STALE_CONN) return true;

    back_off(attempt, ACQUIRE_BACKOFF_MS, now_ns);
    return true;
}

bool attempt_retry_late_grant(struct attempt *attempt, int64_t now_ns) {
    attempt->late_ms = (int)min_i64((now_ns - attempt->last_sent_ns) / NS_PER_MS, INT_MAX);
    attempt->late_grants++;
    attempt->health = SERVICE_UP;
    attempt->phase = ATTEMPT_RESTARTING;
    attempt->retry_at_ns = now_ns;
    return attempt->late_grants < MAX_LATE_GRANTS && !attempt_wait_is_over(attempt, now_ns);
}

void attempt_start_cleanup(struct attempt *attempt, int64_t now_ns) {
    reset_failures(attempt);
    attempt->was_sent = false;
    attempt->retry_at_ns = now_ns;
    attempt->last_sent_ns = now_ns; /* no acquire or renewal starts after this time */
}

bool attempt_retry_cleanup(struct attempt *attempt, bool completed, bool expired, int64_t now_ns) {
    if (completed && now_ns >= attempt->in_flight_until_ns) return false;

    if (!completed && attempt->failures < MAX_ATTEMPTS) attempt->failures++;
    back_off(attempt, completed ? ACQUIRE_BACKOFF_MS : CLEANUP_BACKOFF_MS, now_ns);

    /* A queue entry does not expire like a grant, so always make several attempts. */
    return !expired || attempt->failures < MIN_CLEANUP_ATTEMPTS;
}
