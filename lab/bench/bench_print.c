#include "lab/bench/bench_print.h"
#include "lab/harness/command.h"
#include <inttypes.h>
#include <jansson.h>
#include <math.h>
#include <stdio.h>
#include <string.h>
#include <sys/utsname.h>
#include <unistd.h>

static const struct {
    const char *key; /* in JSON */
    const char *heading;
    int decimals;
} metrics[METRICS] = {
    [OPS_S] = {"ops_s", "ops/s", 0},
    [P50_US] = {"p50_us", "p50 us", 1},
    [P99_US] = {"p99_us", "p99 us", 1},
    [CPU_US] = {"cpu_us", "cpu us", 1},
    [SERVER_CPU_US] = {"server_cpu_us", "server us", 1},
    [SERVER_CPU_PERCENT] = {"server_cpu_percent", "server %", 1},
    [REQUESTS] = {"requests_per_op", "req/op", 2},
    [ROUND_TRIPS] = {"round_trips", "RTTs/op", 2},
    [CONNECTIONS] = {"connections", "conns", 0},
    [SPEEDUP] = {"speedup", "speedup", 1},
    [HANDOFFS_S] = {"handoffs_s", "handoff/s", 0},
    [BUSY_PERCENT] = {"busy_percent", "busy %", 1},
    [WAIT_P99_US] = {"wait_p99_us", "wait p99 us", 0},
    [GRANTS_MAX] = {"grants_max", "max turns", 0},
    [GRANTS_MIN] = {"grants_min", "min turns", 0},
    [ACQUIRE_MS] = {"acquire_ms", "acquire ms", 1},
    [CLOSE_MS] = {"close_ms", "close ms", 1},
    [LONGEST_STEP_MS] = {"longest_step_ms", "longest ms", 2},
    [BYTES_PER_LOCK] = {"bytes_per_lock", "bytes/lock", 0},
    [LOST] = {"lost", "lost", 0},
    [RATIO] = {"ratio", "ratio", 2},
};

/* --- text --- */

static int column_width(enum metric metric) {
    int heading = (int)strlen(metrics[metric].heading);
    return heading < 8 ? 8 : heading + 1;
}

void bench_print_header(const struct bench_plan *plan) {
    const struct scenario_info *scenario = &bench_scenarios[plan->scenario];
    double hold_ms = (double)plan->hold_ns / 1e6;

    printf("%s: ", scenario->name);
    if (scenario->run == bench_uncontended) printf("acquire + release, 1 client, ");
    if (plan->clients) printf("%d clients, hold %g ms, ", plan->clients, hold_ms);
    if (plan->scenario == RELAY) printf("pause %g ms, ", hold_ms * plan->clients);
    if (plan->locks) printf("%d locks, ", plan->locks);
    if (plan->callers) printf("%d caller%s, ", plan->callers, plan->callers == 1 ? "" : "s");
    if (plan->rtt_ns) printf("RTT %g ms, ", (double)plan->rtt_ns / 1e6);
    printf("%d trial%s", plan->trials, plan->trials == 1 ? "" : "s");
    if (plan->duration_ns) printf(" of %g s", (double)plan->duration_ns / 1e9);

    printf("\n  %-12s", "service");
    for (const enum metric *column = scenario->columns; *column; column++)
        printf(" %*s", column_width(*column), metrics[*column].heading);
    putchar('\n');
    fflush(stdout);
}

static void print_line(const char *label, const struct bench_row *row,
                       double (*value_of)(const struct bench_row *, enum metric)) {
    printf("  %-12s", label);
    for (const enum metric *column = bench_scenarios[row->plan.scenario].columns; *column;
         column++) {
        double value = value_of(row, *column);
        if (isfinite(value))
            printf(" %*.*f", column_width(*column), metrics[*column].decimals, value);
        else
            printf(" %*s", column_width(*column), "-");
    }
    putchar('\n');
}

void bench_print_row(const struct bench_row *row) {
    const char *service = row->plan.service->name;
    if (row->error.code) {
        printf("  %-12s failed: %s\n", service, row->error.message);
    } else {
        print_line(service, row, row_value);
        if (row->plan.raw) print_line("  baseline", row, row_baseline_value);
    }

    if (row->faults)
        printf("  %-12s VIOLATED: %" PRIu64 " violations, such as %s\n", service, row->faults,
               row->example);
    fflush(stdout);
}

/* --- JSON --- */

static void set_metric(json_t *object, enum metric metric, double pawl, double baseline) {
    char raw_key[32];
    snprintf(raw_key, sizeof raw_key, "raw_%s", metrics[metric].key);
    if (isfinite(pawl)) json_object_set_new(object, metrics[metric].key, json_real(pawl));
    if (isfinite(baseline)) json_object_set_new(object, raw_key, json_real(baseline));
}

static void set_results(json_t *object, const struct bench_row *row) {
    for (enum metric metric = OPS_S; metric < METRICS; metric++)
        set_metric(object, metric, row_value(row, metric), row_baseline_value(row, metric));

    json_t *trials = json_array();
    uint64_t operations = 0;
    for (int i = 0; i < row->plan.trials; i++) {
        json_t *trial = json_object();
        for (enum metric metric = OPS_S; metric < METRICS; metric++)
            set_metric(trial, metric, row->pawl[i].values[metric], row->baseline[i].values[metric]);
        json_array_append_new(trials, trial);
        operations += row->pawl[i].n;
    }

    json_object_set_new(object, "n", json_integer((json_int_t)operations));
    if (row->plan.clients)
        json_object_set_new(object, "faults", json_integer((json_int_t)row->faults));
    json_object_set_new(object, "tries", trials);
    json_object_set_new(object, "spread_percent", json_real(row_spread(row)));
}

void bench_print_json(const struct bench_row *row, const struct noise *noise) {
    const struct bench_plan *plan = &row->plan;
    json_t *object =
        json_pack("{s:s,s:s,s:f}", "backend", plan->service->name, "scenario",
                  bench_scenarios[plan->scenario].name, "rtt_ms", (double)plan->rtt_ns / 1e6);
    if (plan->clients) json_object_set_new(object, "clients", json_integer(plan->clients));
    if (plan->callers) json_object_set_new(object, "callers", json_integer(plan->callers));
    if (plan->locks) json_object_set_new(object, "locks", json_integer(plan->locks));
    if (*plan->version) json_object_set_new(object, "server", json_string(plan->version));

    if (row->error.code) {
        json_object_set_new(object, "code", json_integer(row->error.code));
        json_object_set_new(object, "error", json_string(row->error.message));
    } else {
        set_results(object, row);
    }

    json_object_set_new(object, "available_cpu_percent", json_real(noise->available_cpu_percent));
    json_object_set_new(object, "stall_ms", json_real(noise->stall_ms));
    json_object_set_new(object, "load", json_real(noise->load));
    lab_print_json(object, JSON_REAL_PRECISION(6));
    fflush(stdout);
}

void bench_print_machine(const struct noise *before, const struct noise *after, double spread,
                         const char *version) {
    struct utsname name;
    uname(&name);
    printf("machine: %ld cores, Linux %s%s%s; spread between trials up to %.0f %%\n",
           sysconf(_SC_NPROCESSORS_ONLN), name.release, *version ? ", " : "", version, spread);
    printf("noise: CPU %.0f %% available before the run and %.0f %% after; longest stall %.1f and "
           "%.1f ms; load %.1f and %.1f\n",
           before->available_cpu_percent, after->available_cpu_percent, before->stall_ms,
           after->stall_ms, before->load, after->load);
}
