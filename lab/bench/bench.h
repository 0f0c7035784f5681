/* Benchmark parameters and results.
 *
 * A scenario runs several trials. Each trial measures both pawl and a baseline that uses the
 * service directly. The reported ratio is the median of the per-trial ratios. */
#ifndef PAWL_LAB_BENCH_BENCH_H
#define PAWL_LAB_BENCH_BENCH_H
#include "lab/bench/driver.h"
#include "lab/bench/histogram.h"
#include "lab/harness/measure.h"
#include <stdint.h>

enum { MAX_TRIALS = 15 };

struct bench_plan {
    const char *key;
    bool raw;        /* also measure the baseline */
    uint64_t random; /* generator state, which decides the order of pawl and baseline */
    int clients;
    int trials;
    double seconds; /* duration of a trial, for pawl and for the baseline */
    int64_t hold_ns;
    bool pauses; /* relay: pause for about clients * hold_ns after each release */
    long locks;
    uint64_t rounds; /* cycles per trial, or 0 to run for `seconds` */
};

/* The measurements of pawl or of the baseline in one trial. */
struct trial {
    uint64_t n;
    double ops_s;
    double p50_us; /* cycle time, or handoff gap in the contended scenarios */
    double p99_us;
    double cpu_us; /* client CPU time per uncontended cycle */
    double handoffs_s;
    double wait_p99_us;
    double requests;
    uint64_t grants_max;
    uint64_t grants_min;
    uint32_t histogram[HISTOGRAM_BARS]; /* distribution of the latency samples */
};

struct bench_row {
    int trials;
    bool raw;
    struct trial pawl[MAX_TRIALS];
    struct trial baseline[MAX_TRIALS];
    double ratio[MAX_TRIALS]; /* speed relative to the baseline; higher is better */
    uint64_t faults;          /* violations found by the history checker */
    long locks;
    long bytes_per_lock;
    int sockets;
    double step_ms; /* longest time that one call blocked the event loop */
    int code;       /* PAWL_OK, or the error that ended the measurement */
    char text[600];
};

/* A scenario must run in a new process without threads. It reports failure in ret->code. */
typedef void scenario_fn(struct bench_plan *plan, const char *url, struct bench_row *ret);
scenario_fn bench_uncontended, bench_contended, bench_many_locks;

/* Records an error in the row and returns its code. */
int row_fail(struct bench_row *row, const pawl_error *error);

uint64_t plan_random(struct bench_plan *plan);

/* Returns the median ratio of the trials, or 0 if there is no baseline. */
double row_ratio(const struct bench_row *row);

/* The median over the trials of one field. `side` is `pawl` or `baseline`. */
#define ROW_MEDIAN(row, side, field)                                                               \
    trials_median((row)->side, (row)->trials, offsetof(struct trial, field))
double trials_median(const struct trial *trials, int count, size_t field_offset);
#endif
