/* The "cycle" benchmark, in which one client repeatedly acquires and releases a lock.
 * pawl and the baseline alternate in short slices, so that background load affects both equally. */
#include "base/error.h"
#include "bench/c/bench.h"
#include "os/clock.h"

#define SLICE_NS (25 * NS_PER_MS)

struct runner {
    const struct driver *driver;
    void *client;
    int64_t elapsed_ns;
    int64_t cpu_ns;
    double server_cpu_us;
    struct samples cycles;
};

static bool is_finished(const struct bench_plan *plan, const struct runner *runner) {
    return !runner->client || runner->elapsed_ns >= plan->duration_ns;
}

static int run_slice(const struct bench_plan *plan, struct runner *runner, pawl_error *error) {
    double server_before_us = service_cpu_us(plan->service);
    int64_t cpu_before_ns = cpu_ns();
    int64_t began_ns = clock_now_ns();
    int64_t now = began_ns;

    while (now - began_ns < SLICE_NS) {
        int64_t cycle_began_ns = now;
        int code = runner->driver->acquire(runner->client, error);
        if (code == PAWL_OK) code = runner->driver->release(runner->client, error);
        if (code) return code;

        now = clock_now_ns();
        samples_add(&runner->cycles, now - cycle_began_ns);
    }

    runner->elapsed_ns += now - began_ns;
    runner->cpu_ns += cpu_ns() - cpu_before_ns;
    runner->server_cpu_us += service_cpu_us(plan->service) - server_before_us;
    return PAWL_OK;
}

/* Connects, and warms up the script cache and the memory pages. */
static int open_runner(const struct bench_plan *plan, struct runner *runner, pawl_error *error) {
    int code = runner->driver->open(plan->service->url, plan->key, false, &runner->client, error);
    if (code) return code;

    struct runner warm_up = *runner;
    code = run_slice(plan, &warm_up, error);
    samples_free(&warm_up.cycles);
    return code;
}

static void close_runner(const struct bench_plan *plan, struct runner *runner, struct trial *ret) {
    if (!runner->client) return;
    runner->driver->close(runner->client, true);

    ret->n = runner->cycles.n;
    trial_set_latency(ret, &runner->cycles);
    ret->values[OPS_S] = (double)ret->n * 1e9 / (double)runner->elapsed_ns;
    ret->values[CPU_US] = (double)runner->cpu_ns / 1e3 / (double)ret->n;
    ret->values[SERVER_CPU_US] = runner->server_cpu_us / (double)ret->n;
    if (plan->rtt_ns) ret->values[ROUND_TRIPS] = ret->values[P50_US] * 1e3 / (double)plan->rtt_ns;
    samples_free(&runner->cycles);
}

int bench_uncontended(struct bench_row *row, int index) {
    struct bench_plan *plan = &row->plan;
    struct runner runners[2] = {{.driver = &driver_pawl},
                                {.driver = driver_baseline(plan->service->url)}};

    int code = open_runner(plan, &runners[0], &row->error);
    if (code == PAWL_OK && plan->raw) code = open_runner(plan, &runners[1], &row->error);

    while (code == PAWL_OK && !(is_finished(plan, &runners[0]) && is_finished(plan, &runners[1]))) {
        int first = plan_random(plan) % 2;
        for (int i = 0; i < 2 && code == PAWL_OK; i++)
            if (!is_finished(plan, &runners[i ^ first]))
                code = run_slice(plan, &runners[i ^ first], &row->error);
    }

    close_runner(plan, &runners[0], &row->pawl[index]);
    close_runner(plan, &runners[1], &row->baseline[index]);

    double *pawl = row->pawl[index].values;
    const double *baseline = row->baseline[index].values;
    pawl[RATIO] = pawl[OPS_S] / baseline[OPS_S];
    return code;
}
