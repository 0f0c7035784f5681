/* Counts the events of one lock for pawl_metrics. */
#ifndef PAWL_CORE_STATS_H
#define PAWL_CORE_STATS_H
#include "base/metrics.h"

struct stats {
    struct metrics_class *class;
    int64_t granted_ns;
};

void stats_init(struct stats *stats, const char *name);

/* For a part, because its group is counted instead. */
void stats_init_unreported(struct stats *stats);
void stats_add_waiter(struct stats *stats, int delta);
void stats_count_grant(struct stats *stats, int64_t started_ns, int64_t now_ns);
void stats_count_failure(struct stats *stats, int code);

/* `lag_ns` is the time since the renewal was due. */
void stats_count_renewal(struct stats *stats, bool confirmed, int64_t lag_ns);
void stats_end_hold(struct stats *stats, int64_t now_ns);
void stats_count_loss(struct stats *stats, int reason);
#endif
