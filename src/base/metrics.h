/* Prometheus counters and histograms for locks. The library keeps one set per process, and `pawl
 * run --metrics-dir` keeps one per file.
 *
 * Locks are grouped by class, which is the name up to the first ':' or '/'. Classes after the first
 * METRICS_CLASSES are counted as "other". */
#ifndef PAWL_BASE_METRICS_H
#define PAWL_BASE_METRICS_H
#include "base/text.h"
#include "pawl.h"
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define METRICS_CLASSES 100
#define METRICS_CLASS_NAME 64
#define METRICS_OTHER "other"

enum {
    METRICS_DEADLOCK = PAWL_EOVERLOAD + 1, /* the lower results are PAWL_E* codes */
    METRICS_TICKET,
    METRICS_RESULTS,
    /* a supervising process of `pawl run` died or hung */
    METRICS_LOST_SUPERVISOR = PAWL_LOST_MAX_HOLD + 1,
    METRICS_REASONS,
    METRICS_BUCKETS = 12
};

struct metrics_histogram {
    /* Buckets are not cumulative. Values above the last limit have no bucket. */
    _Atomic uint64_t count;
    _Atomic uint64_t sum_us;
    _Atomic uint64_t bucket[METRICS_BUCKETS];
};

struct metrics_class {
    char name[METRICS_CLASS_NAME];
    uint32_t hash;
    struct metrics_histogram acquisition;
    struct metrics_histogram held;
    _Atomic uint64_t acquire[METRICS_RESULTS];
    _Atomic uint64_t lost[METRICS_REASONS];
    _Atomic uint64_t stale;
    _Atomic uint64_t renewal_failures;
    _Atomic int64_t waiters;
    _Atomic int64_t locks_held;
    _Atomic int64_t renewal_lag_us;
};

struct metrics {
    pthread_mutex_t mutex; /* protects new classes; counters are lock-free */
    _Atomic int n_classes;
    struct metrics_class classes[METRICS_CLASSES + 1];
};
extern struct metrics process_metrics; /* defined in core/stats.c */
#define METRICS_INIT {.mutex = PTHREAD_MUTEX_INITIALIZER}

/* Extracts the class, such as "order" from "order:42". Truncates at a character boundary. */
void metrics_class_name(const char *lock, char ret[METRICS_CLASS_NAME]);

/* Finds or creates the class of a lock name. Returns the class "other" if the table is full. */
struct metrics_class *metrics_class(struct metrics *metrics, const char *lock);

void metrics_observe(struct metrics_histogram *histogram, int64_t us);

/* Counts an attempt that ended with `result`, which is PAWL_OK or a PAWL_E* code. */
void metrics_acquired(struct metrics_class *class, int result);

/* Counts a lost lock. `reason` is PAWL_LOST_* or METRICS_LOST_SUPERVISOR. */
void metrics_lost(struct metrics_class *class, int reason);

/* Writes the metrics as text. Set `gauges` to include the current state of a running process. */
void metrics_write(struct metrics *metrics, bool gauges, struct text *out);

/* Starts a sample by writing METRIC{KEY="VALUE" with the value escaped. The caller ends the
 * line. */
void metrics_label(struct text *out, const char *metric, const char *suffix, const char *key,
                   const char *value);

/* Adds a counter or histogram line from metrics_write to `metrics`. Returns false for other
 * lines. */
bool metrics_read(struct metrics *metrics, const char *line);
#endif
