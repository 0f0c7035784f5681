/* deadlines.c: when a tree must be told to end, so that it is dead before anybody else can have the
 * lock.
 *
 *     grant or renewal        renewal due                TERM              KILL   safe expiry
 *     |----- ttl/3 -----------|----- retries ------------|---- grace ------|-kill-|--- margin ----|
 *
 * TERM must not come before a renewal had its chance, which bounds the grace. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <string.h>

int settle_times(struct run *run) {
    const struct run_options *options = &run->options;
    int64_t ttl = options->common.ttl_ms, margin = max_i64(ttl / 100 + 2, 20);
    run->margin_ms = margin;
    run->kill_ms = max_i64(10, min_i64(ttl / 20, 100));
    run->shutdown_ms = options->grace_ms < 0 ? DEFAULT_GRACE_MS : options->grace_ms;

    /* The first half of the ttl is reserved for the renewal at ttl/3 and its retries. */
    int64_t room = ttl / 2 - margin - run->kill_ms;
    bool expires = !run->guard_only && strncmp(options->common.url, "file:", 5) != 0;
    if (!expires)
        run->grace_ms = run->shutdown_ms;
    else if (options->grace_ms < 0)
        run->grace_ms = max_i64(0, min_i64(DEFAULT_GRACE_MS, min_i64(ttl / 3, room)));
    else if (options->kill_at_once || options->grace_ms <= room)
        run->grace_ms = options->grace_ms;
    else {
        char grace[32], ttl_text[32], room_text[32], longer[32];
        format_duration_option(options->grace_ms, grace, sizeof grace);
        format_duration_option(ttl, ttl_text, sizeof ttl_text);
        format_duration_option(max_i64(0, room), room_text, sizeof room_text);
        int64_t enough = 2 * (options->grace_ms + margin + run->kill_ms) + options->grace_ms / 16;
        format_duration_option((enough / 1000 + 1) * 1000, longer, sizeof longer);
        return log_error(EXIT_REFUSED, options->name,
                         "a grace of %s does not fit into a ttl of %s: the command would be told "
                         "to end before a late "
                         "renewal had its chance; use --grace %s or less, or a ttl of %s or more",
                         grace, ttl_text, room_text, longer);
    }
    return 0;
}

int64_t told_at(const struct run *run, int64_t safe_ns) {
    int64_t before_ms = run->kill_ms + (run->options.kill_at_once ? 0 : run->grace_ms);
    return safe_ns == INT64_MAX ? safe_ns : safe_ns - before_ms * NS_PER_MS;
}

int64_t look_each_ms(const struct run *run, int64_t left_ns) {
    int64_t ttl = run->options.common.ttl_ms;
    return left_ns / NS_PER_MS > ttl / 2 ? ttl / 6 : max_i64(ttl / 24, 10);
}
