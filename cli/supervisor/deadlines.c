/* Computes when to signal the job so that it is dead before the lock can expire.
 *
 *     last renewal      renewal due        SIGTERM         SIGKILL   safe deadline    expiry
 *     |----- TTL/3 -----|----- retries ----|---- grace ----|-- kill -|---- margin ----|
 *
 * The grace period is limited, because SIGTERM must leave time for a renewal and its retries.
 *
 * A job that was stopped only after the loss would overlap with the next holder, so the shutdown
 * begins while the lock is still held. It is final, even if a renewal then succeeds. For example,
 * with a TTL of 15 s, in milliseconds after the last confirmed renewal was sent:
 *
 *      5000   the next renewal is sent, and retried if it fails
 *     12748   the supervisor sends SIGTERM; at 12798, the frontend does if the supervisor has not
 *     14748   the supervisor sends SIGKILL; at 14798, the frontend kills the job and the supervisor
 *     14848   the safe deadline
 *
 * SIGKILL comes earlier for a job with many processes, which takes longer to kill. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <string.h>

/* Enough to reconnect and repeat a renewal at a round-trip time of 100 ms. */
#define MIN_RETRY_MS 500

/* With a short ttl, most of the grace is given up so that one slow renewal does not end the job. */
static int64_t default_grace_ms(const struct run *run) {
    int64_t ttl = run->options.common.ttl_ms;
    int64_t spare_ms = ttl * 2 / 3 - MIN_RETRY_MS - run->kill_ms - run->margin_ms;
    return min_i64(DEFAULT_GRACE_MS, min_i64(ttl / 3, max_i64(spare_ms, ttl / 10)));
}

int deadlines_init(struct run *run) {
    const struct run_options *options = &run->options;
    int64_t ttl = options->common.ttl_ms;
    int64_t margin = max_i64(ttl / 100 + 2, 20);
    run->margin_ms = margin;
    run->kill_ms = max_i64(10, min_i64(ttl / 20, 100));
    run->shutdown_ms = options->grace_ms < 0 ? DEFAULT_GRACE_MS : options->grace_ms;

    /* The first half of the ttl is reserved for the renewal at ttl/3 and its retries. */
    int64_t max_grace_ms = ttl / 2 - margin - run->kill_ms;
    bool expires = !run->fence_only && strncmp(options->common.url, "file:", 5) != 0;
    if (!expires)
        run->grace_ms = run->shutdown_ms;
    else if (options->grace_ms < 0)
        run->grace_ms = max_i64(0, min_i64(default_grace_ms(run), max_grace_ms));
    else if (options->kill_on_loss || options->grace_ms <= max_grace_ms)
        run->grace_ms = options->grace_ms;
    else {
        char grace_text[32], ttl_text[32], max_grace_text[32], min_ttl_text[32];
        format_duration_option(options->grace_ms, grace_text, sizeof grace_text);
        format_duration_option(ttl, ttl_text, sizeof ttl_text);
        format_duration_option(max_i64(0, max_grace_ms), max_grace_text, sizeof max_grace_text);
        int64_t min_ttl_ms =
            2 * (options->grace_ms + margin + run->kill_ms) + options->grace_ms / 16;
        format_duration_option((min_ttl_ms / 1000 + 1) * 1000, min_ttl_text, sizeof min_ttl_text);
        return log_error(
            EXIT_REFUSED, options->name,
            "a grace of %s does not fit into a ttl of %s, because it leaves too little time to "
            "retry a renewal; use --grace %s or less, or a ttl of %s or more",
            grace_text, ttl_text, max_grace_text, min_ttl_text);
    }
    return 0;
}

static int64_t shutdown_duration_ms(const struct run *run) {
    return run->kill_ms + (run->options.kill_on_loss ? 0 : run->grace_ms);
}

int64_t deadlines_shutdown_ns(const struct run *run, int64_t safe_ns) {
    return safe_ns == INT64_MAX ? safe_ns : safe_ns - shutdown_duration_ms(run) * NS_PER_MS;
}

int64_t deadlines_kill_ns(const struct run *run, int64_t safe_ns, int64_t kill_duration_ns) {
    return safe_ns - run->kill_ms * NS_PER_MS - kill_duration_ns;
}

int64_t deadlines_frontend_term_ns(const struct run *run, int64_t safe_ns) {
    return deadlines_shutdown_ns(run, safe_ns) + min_i64(run->grace_ms / 4, 50) * NS_PER_MS;
}

int64_t deadlines_frontend_kill_ns(const struct run *run, int64_t safe_ns,
                                   int64_t kill_duration_ns) {
    return deadlines_kill_ns(run, safe_ns, kill_duration_ns) + run->kill_ms * NS_PER_MS / 2;
}

int64_t deadlines_safe_ns(const struct run *run, int64_t shutdown_ns) {
    return clock_after_ms(shutdown_ns, shutdown_duration_ms(run));
}

int64_t deadlines_poll_ms(const struct run *run, int64_t remaining_ns) {
    int64_t ttl = run->options.common.ttl_ms;
    return remaining_ns / NS_PER_MS > ttl / 2 ? ttl / 6 : max_i64(ttl / 24, 10);
}
