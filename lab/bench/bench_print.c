#include "lab/bench/bench_print.h"
#include "lab/harness/command.h"
#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <sys/utsname.h>
#include <unistd.h>

const char *const scenario_names[SCENARIOS] = {"cycle", "1000", "handoff", "relay", "many"};

double trials_median(const struct trial *trials, int count, size_t field_offset) {
    double values[MAX_TRIALS];
    for (int i = 0; i < count; i++)
        memcpy(&values[i], (const char *)&trials[i] + field_offset, sizeof *values);
    return median(values, count);
}

double row_ratio(const struct bench_row *row) {
    return row->raw ? median(row->ratio, row->trials) : 0;
}

double row_spread(const struct bench_row *row) {
    double values[MAX_TRIALS];
    for (int i = 0; i < row->trials; i++)
        values[i] = row->raw ? row->baseline[i].ops_s : row->pawl[i].ops_s;
    return spread_percent(values, row->trials);
}

static uint64_t total_operations(const struct bench_row *row) {
    uint64_t n = 0;
    for (int i = 0; i < row->trials; i++)
        n += row->pawl[i].n;
    return n;
}

/* A number with thousands separators, such as 1,234,567. */
struct grouped {
    char text[32];
};

static struct grouped group_digits(double value) {
    struct grouped result;
    char digits[24];
    int n = snprintf(digits, sizeof digits, "%.0f", value);
    int length = 0;

    for (int i = 0; i < n; i++) {
        if (i && (n - i) % 3 == 0) result.text[length++] = ',';
        result.text[length++] = digits[i];
    }
    result.text[length] = 0;
    return result;
}

/* Prints the ratio with a bar. A full bar means that pawl is as fast as the baseline. */
static void print_ratio(const struct bench_row *row) {
    double ratio = row_ratio(row);
    if (!row->raw) {
        printf("%8s\n", "-");
        return;
    }

    int cells = (int)(ratio * 30 + 0.5);
    if (cells > 30) cells = 30;
    printf("%8.2f   |%.*s%*s|\n", ratio, cells, "##############################", 30 - cells, "");
}

static void print_cycle_head(void) {
    printf("  %-12s %10s %8s %8s %8s %10s %8s %8s %7s\n", "service", "ops/s", "p50 us", "p99 us",
           "cpu us", "raw ops/s", "raw p50", "raw cpu", "ratio");
}

void bench_print_header(enum bench_scenario scenario, const struct bench_plan *plan) {
    const char *raw = plan->raw ? ", raw baseline in the same run" : "";
    double hold = (double)plan->hold_ns / 1e6;

    switch (scenario) {
    case CYCLE:
        printf("cycle: acquire + release, 1 client, %d trials of %g s%s\n", plan->trials,
               plan->seconds, plan->raw ? ", raw baseline interleaved" : "");
        print_cycle_head();
        break;
    case THOUSAND:
        printf("1000: acquire + release 1,000 times, 1 client, %d trials%s\n", plan->trials,
               plan->raw ? ", raw baseline interleaved" : "");
        print_cycle_head();
        break;
    case HANDOFF:
        printf("handoff: %d clients, hold %g ms, no pause, %d trials of %g s%s\n", plan->clients,
               hold, plan->trials, plan->seconds, raw);
        break;
    case RELAY:
        printf("relay: %d clients, hold %g ms, pause %g ms, %d trials of %g s%s\n", plan->clients,
               hold, hold * plan->clients, plan->trials, plan->seconds, raw);
        break;
    case MANY:
        printf("many: %s locks held by one client, async API, one epoll loop, %d trials%s\n",
               group_digits((double)plan->locks).text, plan->trials, raw);
        printf("  %-12s %10s %9s %11s %8s %10s %7s\n", "service", "locks/s", "longest",
               "bytes/lock", "sockets", "raw", "ratio");
        break;
    case SCENARIOS:
        break;
    }

    if (scenario == HANDOFF || scenario == RELAY)
        printf("  %-12s %8s %9s %9s %9s %9s %8s %8s %9s %7s\n", "service", "turns/s", "handoff/s",
               "gap p50", "gap p99", "wait p99", "max/min", "req/turn",
               scenario == RELAY ? "raw turns" : "raw gap", "ratio");
    fflush(stdout);
}

static void print_contended(enum bench_scenario scenario, const char *service,
                            const struct bench_row *row) {
    const struct trial *last = &row->pawl[row->trials - 1];
    char fairness[32];
    char requests[16] = "-";
    char raw[32] = "-";

    snprintf(fairness, sizeof fairness, "%" PRIu64 "/%" PRIu64, last->grants_max, last->grants_min);
    if (last->requests > 0)
        snprintf(requests, sizeof requests, "%.1f", ROW_MEDIAN(row, pawl, requests));
    if (row->raw && scenario == RELAY)
        snprintf(raw, sizeof raw, "%.0f", ROW_MEDIAN(row, baseline, ops_s));

    if (row->raw && scenario == HANDOFF)
        snprintf(raw, sizeof raw, "%.0f us", ROW_MEDIAN(row, baseline, p50_us));
    printf("  %-12s %8.0f %9.0f %6.0f us %6.0f us %6.1f ms %8s %8s %9s", service,
           ROW_MEDIAN(row, pawl, ops_s), ROW_MEDIAN(row, pawl, handoffs_s),
           ROW_MEDIAN(row, pawl, p50_us), ROW_MEDIAN(row, pawl, p99_us),
           ROW_MEDIAN(row, pawl, wait_p99_us) / 1e3, fairness, requests, raw);
    print_ratio(row);
}

void bench_print_row(enum bench_scenario scenario, const char *service,
                     const struct bench_row *row) {
    char raw_ops[32] = "-";
    char raw_p50[16] = "-";
    char raw_cpu[16] = "-";
    if (row->code) {
        printf("  %-12s failed: %s\n", service, row->text);
        return;
    }

    if (row->raw) {
        snprintf(raw_ops, sizeof raw_ops, "%s",
                 group_digits(ROW_MEDIAN(row, baseline, ops_s)).text);
        snprintf(raw_p50, sizeof raw_p50, "%.1f", ROW_MEDIAN(row, baseline, p50_us));
        snprintf(raw_cpu, sizeof raw_cpu, "%.1f", ROW_MEDIAN(row, baseline, cpu_us));
    }

    if (scenario == CYCLE || scenario == THOUSAND) {
        printf("  %-12s %10s %8.1f %8.1f %8.1f %10s %8s %8s", service,
               group_digits(ROW_MEDIAN(row, pawl, ops_s)).text, ROW_MEDIAN(row, pawl, p50_us),
               ROW_MEDIAN(row, pawl, p99_us), ROW_MEDIAN(row, pawl, cpu_us), raw_ops, raw_p50,
               raw_cpu);
        print_ratio(row);
    } else if (scenario == MANY) {
        printf("  %-12s %10s %6.2f ms %11s %8d %10s", service,
               group_digits(ROW_MEDIAN(row, pawl, ops_s)).text, row->step_ms,
               group_digits((double)row->bytes_per_lock).text, row->sockets, raw_ops);
        print_ratio(row);
    } else {
        print_contended(scenario, service, row);
    }

    if (row->faults)
        printf("  %-12s VIOLATED: %" PRIu64 " violations, such as %s\n", service, row->faults,
               row->text);
    fflush(stdout);
}

static json_t *trials_to_json(const struct bench_row *row) {
    json_t *trials = json_array();
    for (int i = 0; i < row->trials; i++) {
        json_t *trial = json_pack("{s:f,s:f,s:f}", "ops_s", row->pawl[i].ops_s, "p50_us",
                                  row->pawl[i].p50_us, "p99_us", row->pawl[i].p99_us);
        if (row->raw)
            json_object_update_new(
                trial, json_pack("{s:f,s:f,s:f}", "raw_ops_s", row->baseline[i].ops_s, "raw_p50_us",
                                 row->baseline[i].p50_us, "ratio", row->ratio[i]));
        json_array_append_new(trials, trial);
    }
    return trials;
}

void bench_print_json(enum bench_scenario scenario, const char *service,
                      const struct bench_plan *plan, const struct bench_row *row,
                      const struct noise *noise) {
    json_t *object = json_pack("{s:s,s:s,s:I}", "backend", service, "scenario",
                               scenario_names[scenario], "n", (json_int_t)total_operations(row));

    if (row->code) {
        json_object_update_new(object,
                               json_pack("{s:i,s:s}", "code", row->code, "error", row->text));
    } else {
        json_object_update_new(object,
                               json_pack("{s:f,s:f,s:f}", "ops_s", ROW_MEDIAN(row, pawl, ops_s),
                                         "p50_us", ROW_MEDIAN(row, pawl, p50_us), "p99_us",
                                         ROW_MEDIAN(row, pawl, p99_us)));
        if (row->raw)
            json_object_update_new(object, json_pack("{s:f,s:f,s:f}", "raw_ops_s",
                                                     ROW_MEDIAN(row, baseline, ops_s), "raw_p50_us",
                                                     ROW_MEDIAN(row, baseline, p50_us), "ratio",
                                                     row_ratio(row)));
        if (scenario == CYCLE || scenario == THOUSAND) {
            json_object_set_new(object, "cpu_us", json_real(ROW_MEDIAN(row, pawl, cpu_us)));
            if (row->raw)
                json_object_set_new(object, "raw_cpu_us",
                                    json_real(ROW_MEDIAN(row, baseline, cpu_us)));
        }
        if (scenario == HANDOFF || scenario == RELAY)
            json_object_update_new(
                object, json_pack("{s:i,s:f,s:f,s:f,s:I,s:I,s:I}", "clients", plan->clients,
                                  "handoffs_s", ROW_MEDIAN(row, pawl, handoffs_s), "wait_p99_us",
                                  ROW_MEDIAN(row, pawl, wait_p99_us), "requests_per_turn",
                                  ROW_MEDIAN(row, pawl, requests), "grants_max",
                                  (json_int_t)row->pawl[row->trials - 1].grants_max, "grants_min",
                                  (json_int_t)row->pawl[row->trials - 1].grants_min, "faults",
                                  (json_int_t)row->faults));
        if (scenario == MANY)
            json_object_update_new(
                object, json_pack("{s:I,s:I,s:i,s:f}", "locks", (json_int_t)row->locks,
                                  "bytes_per_lock", (json_int_t)row->bytes_per_lock, "sockets",
                                  row->sockets, "longest_step_ms", row->step_ms));
        json_object_set_new(object, "tries", trials_to_json(row));
    }

    json_object_update_new(object, json_pack("{s:f,s:f,s:f,s:f}", "spread_percent", row_spread(row),
                                             "ours_percent", noise->ours_percent, "stall_ms",
                                             noise->stall_ms, "load", noise->load));
    lab_print_json(object, JSON_REAL_PRECISION(6));
    fflush(stdout);
}

void bench_print_machine(const struct noise *before, const struct noise *after, double spread,
                         const char *version) {
    struct utsname name;
    uname(&name);
    printf("machine: %ld cores, Linux %s%s%s, loopback; spread between trials up to %.0f %%\n",
           sysconf(_SC_NPROCESSORS_ONLN), name.release, *version ? ", " : "", version, spread);
    printf("noise: CPU %.0f %% available before the run and %.0f %% after; longest stall %.1f and "
           "%.1f ms; load %.1f and %.1f\n",
           before->ours_percent, after->ours_percent, before->stall_ms, after->stall_ms,
           before->load, after->load);
}
