#include "core/stats.h"
#include "os/clock.h"
#include "os/process.h"

struct metrics process_metrics = METRICS_INIT;

/* Hold the mutex across fork, so that the child inherits consistent metrics and can lock them. */
static void before_fork(void) {
    pthread_mutex_lock(&process_metrics.mutex);
}

static void after_fork(void) {
    pthread_mutex_unlock(&process_metrics.mutex);
}

__attribute__((constructor)) static void register_fork_handlers(void) {
    process_on_fork(before_fork, after_fork, after_fork);
}

void stats_init(struct stats *stats, const char *name) {
    *stats = (struct stats){.class = metrics_class(&process_metrics, name)};
}

void stats_init_unreported(struct stats *stats) {
    static struct metrics_class unreported;
    *stats = (struct stats){.class = &unreported};
}

void stats_add_waiter(struct stats *stats, int delta) {
    stats->class->waiters += delta;
}

void stats_count_grant(struct stats *stats, int64_t started_ns, int64_t now_ns) {
    stats->granted_ns = now_ns;
    stats->class->locks_held++;
    metrics_acquired(stats->class, PAWL_OK);
    metrics_observe(&stats->class->acquisition, (now_ns - started_ns) / 1000);
}

void stats_count_failure(struct stats *stats, int code) {
    metrics_acquired(stats->class, code == PAWL_ECLOSED ? PAWL_ECANCELLED : code);
}

void stats_count_renewal(struct stats *stats, bool confirmed, int64_t lag_ns) {
    stats->class->renewal_lag_us = max_i64(lag_ns / 1000, 0);
    if (!confirmed) stats->class->renewal_failures++;
}

void stats_end_hold(struct stats *stats, int64_t now_ns) {
    stats->class->locks_held--;
    metrics_observe(&stats->class->held, (now_ns - stats->granted_ns) / 1000);
}

void stats_count_loss(struct stats *stats, int reason) {
    /* Closing a client is a normal way to release its locks, and must not trigger alerts. */
    if (reason != PAWL_LOST_CLOSED) metrics_lost(stats->class, reason);
}
