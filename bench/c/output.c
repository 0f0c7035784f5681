/* Prints a row as JSON, with the median of each metric and the values of each trial. */
#include "bench/c/bench.h"
#include <jansson.h>
#include <math.h>

static const char *const keys[METRICS] = {
    [OPS_S] = "ops_s",
    [P50_US] = "p50_us",
    [P99_US] = "p99_us",
    [CPU_US] = "cpu_us",
    [SERVER_CPU_US] = "server_cpu_us",
    [SERVER_CPU_PERCENT] = "server_cpu_percent",
    [REQUESTS] = "requests_per_op",
    [ROUND_TRIPS] = "round_trips",
    [CONNECTIONS] = "connections",
    [SPEEDUP] = "speedup",
    [HANDOFFS_S] = "handoffs_s",
    [BUSY_PERCENT] = "busy_percent",
    [WAIT_P99_US] = "wait_p99_us",
    [WAIT_MAX_US] = "wait_max_us",
    [GRANTS_MAX] = "grants_max",
    [GRANTS_MIN] = "grants_min",
    [ACQUIRE_MS] = "acquire_ms",
    [CLOSE_MS] = "close_ms",
    [LONGEST_STEP_MS] = "longest_step_ms",
    [BYTES_PER_LOCK] = "bytes_per_lock",
    [LOST] = "lost",
    [RATIO] = "ratio",
};

/* Copies the measured values of a metric and returns their number. */
static int collect(const struct trial trials[], enum metric metric, double ret[MAX_TRIALS]) {
    int n = 0;
    for (int i = 0; i < MAX_TRIALS; i++)
        if (isfinite(trials[i].values[metric])) ret[n++] = trials[i].values[metric];
    return n;
}

double trials_summarize(const struct trial trials[MAX_TRIALS], enum metric metric) {
    double values[MAX_TRIALS];
    int n = collect(trials, metric, values);
    if (n == 0) return NAN;
    if (metric != LOST) return median(values, n);

    double total = 0;
    for (int i = 0; i < n; i++)
        total += values[i];
    return total;
}

static void set_metric(json_t *object, enum metric metric, double pawl, double baseline) {
    char raw_key[32];
    snprintf(raw_key, sizeof raw_key, "raw_%s", keys[metric]);
    if (isfinite(pawl)) json_object_set_new(object, keys[metric], json_real(pawl));
    if (isfinite(baseline)) json_object_set_new(object, raw_key, json_real(baseline));
}

static void set_results(json_t *object, const struct bench_row *row) {
    for (enum metric metric = 0; metric < METRICS; metric++)
        set_metric(object, metric, trials_summarize(row->pawl, metric),
                   trials_summarize(row->baseline, metric));

    json_t *trials = json_array();
    uint64_t operations = 0;
    for (int i = 0; i < row->plan.trials; i++) {
        json_t *trial = json_object();
        for (enum metric metric = 0; metric < METRICS; metric++)
            set_metric(trial, metric, row->pawl[i].values[metric], row->baseline[i].values[metric]);
        json_array_append_new(trials, trial);
        operations += row->pawl[i].n;
    }

    double rates[MAX_TRIALS];
    int n_rates = collect(row->plan.raw ? row->baseline : row->pawl, OPS_S, rates);

    json_object_set_new(object, "n", json_integer((json_int_t)operations));
    if (row->plan.clients)
        json_object_set_new(object, "faults", json_integer((json_int_t)row->faults));
    json_object_set_new(object, "tries", trials);
    json_object_set_new(object, "spread_percent", json_real(spread_percent(rates, n_rates)));
}

void row_print(const struct bench_row *row, const struct noise *noise) {
    const struct bench_plan *plan = &row->plan;
    json_t *object = json_pack("{s:s,s:s,s:f,s:I}", "backend", plan->service->name, "scenario",
                               bench_scenarios[plan->scenario].name, "rtt_ms",
                               (double)plan->rtt_ns / 1e6, "seed", (json_int_t)plan->seed);
    if (plan->clients) json_object_set_new(object, "clients", json_integer(plan->clients));
    if (plan->callers) json_object_set_new(object, "callers", json_integer(plan->callers));
    if (plan->slots) json_object_set_new(object, "slots", json_integer(plan->slots));
    if (plan->locks) json_object_set_new(object, "locks", json_integer(plan->locks));
    if (*plan->version) json_object_set_new(object, "server", json_string(plan->version));

    if (row->error.code) {
        json_object_set_new(object, "code", json_integer(row->error.code));
        json_object_set_new(object, "error", json_string(row->error.message));
    } else {
        set_results(object, row);
    }
    if (row->faults) json_object_set_new(object, "example", json_string(row->example));

    json_object_set_new(object, "available_cpu_percent", json_real(noise->available_cpu_percent));
    json_object_set_new(object, "stall_ms", json_real(noise->stall_ms));
    json_object_set_new(object, "load", json_real(noise->load));
    json_dumpf(object, stdout, JSON_COMPACT | JSON_REAL_PRECISION(6));
    json_decref(object);
    putchar('\n');
    fflush(stdout);
}
