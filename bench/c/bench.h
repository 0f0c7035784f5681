/* Benchmark parameters and results.
 *
 * A scenario runs several trials. Each trial measures pawl and, optionally, a baseline that uses
 * the service directly. A reported value is the median over the trials. */
#ifndef PAWL_BENCH_BENCH_H
#define PAWL_BENCH_BENCH_H
#include "bench/c/driver.h"
#include "bench/c/measure.h"
#include "bench/c/service.h"
#include <stdint.h>
#include <stdio.h>

enum { MAX_TRIALS = 15 };

enum bench_scenario { CYCLE, HANDOFF, RELAY, MANY, THREADS, ASYNC, HOLD, SLOTS, SCENARIOS };

/* README.md defines the metrics. An operation is a cycle, a turn or an acquisition. */
enum metric {
    OPS_S,
    P50_US,
    P99_US,
    CPU_US,
    SERVER_CPU_US,
    SERVER_CPU_PERCENT,
    REQUESTS,
    ROUND_TRIPS,
    CONNECTIONS,
    SPEEDUP,
    HANDOFFS_S,
    BUSY_PERCENT,
    WAIT_P99_US,
    WAIT_MAX_US,
    GRANTS_MAX,
    GRANTS_MIN,
    ACQUIRE_MS,
    CLOSE_MS,
    LONGEST_STEP_MS,
    BYTES_PER_LOCK,
    LOST,
    RATIO,
    METRICS
};

struct bench_plan {
    enum bench_scenario scenario;
    const struct service *service;
    char version[32]; /* the server's name and version, or "" */
    char key[64];     /* the lock name, or the prefix of the lock names */
    bool raw;         /* also measure the baseline */
    int64_t seed;
    uint64_t random; /* generator state, which decides the order of pawl and baseline */
    int clients;     /* processes that compete for one lock */
    int callers;     /* concurrent users of one client */
    int locks;
    int slots;
    int trials;
    int64_t duration_ns; /* of a trial, for pawl and for the baseline */
    int64_t hold_ns;
    int64_t rtt_ns;
};

/* The measurements of pawl or of the baseline in one trial. */
struct trial {
    uint64_t n;             /* operations */
    double values[METRICS]; /* NAN if not measured */
};

struct bench_row {
    struct bench_plan plan;
    struct trial pawl[MAX_TRIALS];
    struct trial baseline[MAX_TRIALS];
    uint64_t faults;   /* overlapping holds, and tokens that did not rise */
    char example[600]; /* describes one of them */
    pawl_error error;  /* the error that ended the measurement, if any */
};

/* Runs trial number `index` of row->plan. Must run in a new process without threads. Returns
 * PAWL_OK, or fills row->error. */
typedef int trial_fn(struct bench_row *row, int index);
trial_fn bench_uncontended, bench_contended, bench_many_locks, bench_callers, bench_hold;

struct scenario_info {
    const char *name;
    trial_fn *run;
    bool has_baseline;
};
extern const struct scenario_info bench_scenarios[SCENARIOS];

uint64_t plan_random(struct bench_plan *plan);

/* Returns the number of requests that the servers have received, or NAN if it is unknown. */
double plan_count_requests(const struct bench_plan *plan);

/* Stores the percentiles of `samples`. */
void trial_set_latency(struct trial *trial, struct samples *samples);

/* Returns the median over the trials, or NAN if the metric was not measured. For LOST, the result
 * is the total. */
double trials_summarize(const struct trial trials[MAX_TRIALS], enum metric metric);

/* Prints one line of JSON, as README.md describes it. */
void row_print(const struct bench_row *row, const struct noise *noise);
#endif
