/* Helpers for the plans, trials and rows of bench.h. */
#include "lab/bench/bench.h"
#include "lab/harness/redis_cluster.h"
#include <math.h>

uint64_t plan_random(struct bench_plan *plan) {
    plan->random = plan->random * UINT64_C(6364136223846793005) + 1442695040888963407;
    return plan->random >> 33;
}

static double count_requests(const char *url) {
    char version[32];
    uint64_t requests;
    driver_server_info(url, version, sizeof version, &requests);
    return *version ? (double)requests : (double)NAN;
}

double plan_count_requests(const struct bench_plan *plan) {
    const struct service *service = plan->service;
    if (!service->redis_cluster) return count_requests(service->direct_url);

    double total = 0;
    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        total += count_requests(service->servers[i].url);
    return total;
}

void print_cluster_load(const struct service *service, FILE *out) {
    fprintf(out, "\n%s: requests per primary:", service->name);
    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        fprintf(out, " %.0f", count_requests(service->servers[i].url));
    fputc('\n', out);
}

void trial_set_latency(struct trial *trial, struct samples *samples) {
    trial->values[P50_US] = samples_us(samples, .5);
    trial->values[P99_US] = samples_us(samples, .99);
    samples_histogram(samples, trial->histogram);
}

void row_init(struct bench_row *row, const struct bench_plan *plan) {
    *row = (struct bench_row){.plan = *plan, .error = PAWL_ERROR_INIT};
    for (int i = 0; i < MAX_TRIALS; i++)
        for (int metric = 0; metric < METRICS; metric++)
            row->pawl[i].values[metric] = row->baseline[i].values[metric] = NAN;
}

/* Copies the measured values of a metric and returns their number. */
static int collect(const struct trial trials[], enum metric metric, double ret[MAX_TRIALS]) {
    int n = 0;
    for (int i = 0; i < MAX_TRIALS; i++)
        if (isfinite(trials[i].values[metric])) ret[n++] = trials[i].values[metric];
    return n;
}

static double summarize(const struct trial trials[], enum metric metric) {
    double values[MAX_TRIALS];
    int n = collect(trials, metric, values);
    if (n == 0) return NAN;
    if (metric != LOST) return median(values, n);

    double total = 0;
    for (int i = 0; i < n; i++)
        total += values[i];
    return total;
}

double row_value(const struct bench_row *row, enum metric metric) {
    return summarize(row->pawl, metric);
}

double row_baseline_value(const struct bench_row *row, enum metric metric) {
    return summarize(row->baseline, metric);
}

double row_spread(const struct bench_row *row) {
    double values[MAX_TRIALS];
    int n = collect(row->plan.raw ? row->baseline : row->pawl, OPS_S, values);
    return spread_percent(values, n);
}
