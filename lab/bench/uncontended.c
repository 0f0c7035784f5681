/* The "cycle" and "1000" benchmarks, in which one client repeatedly acquires and releases a lock.
 * pawl and the baseline alternate in short slices, so that background load affects both equally. */
#include "base/error.h"
#include "lab/bench/bench.h"
#include "os/clock.h"

#define SLICE_NS (25 * NS_PER_MS)
#define SLICE_ROUNDS 50

struct runner {
    const struct driver *driver;
    void *client;
    int64_t elapsed_ns;
    int64_t cpu;
    struct samples samples;
};

/* Runs `rounds` cycles, or runs for `duration_ns` if `rounds` is 0. */
static int run_slice(struct runner *runner, int64_t duration_ns, uint64_t rounds,
                     pawl_error *error) {
    int64_t cpu = cpu_ns();
    int64_t begin = clock_now_ns();
    int64_t now = begin;
    int64_t next;

    for (uint64_t i = 0; rounds ? i < rounds : now < begin + duration_ns; now = next, i++) {
        int code = runner->driver->acquire(runner->client, error);
        if (code == PAWL_OK) code = runner->driver->release(runner->client, error);
        if (code) return code;
        next = clock_now_ns();
        samples_add(&runner->samples, next - now);
    }

    runner->elapsed_ns += now - begin;
    runner->cpu += cpu_ns() - cpu;
    return PAWL_OK;
}

static void summarize(struct runner *runner, struct trial *ret) {
    *ret = (struct trial){.n = runner->samples.n,
                          .ops_s = (double)runner->samples.n * 1e9 / (double)runner->elapsed_ns,
                          .p50_us = samples_us(&runner->samples, .5),
                          .p99_us = samples_us(&runner->samples, .99),
                          .cpu_us = (double)runner->cpu / 1e3 / (double)runner->samples.n};
    samples_histogram(&runner->samples, ret->histogram);
    runner->samples.n = 0;
    runner->elapsed_ns = runner->cpu = 0;
}

static bool is_finished(const struct bench_plan *plan, const struct runner *runner) {
    return plan->rounds ? runner->samples.n >= plan->rounds
                        : runner->elapsed_ns >= (int64_t)(plan->seconds * 1e9);
}

static int run_trial(struct bench_plan *plan, struct runner runners[2], struct bench_row *row,
                     pawl_error *error) {
    int64_t duration_ns = (int64_t)(plan->seconds * 1e9);
    while (!is_finished(plan, &runners[0]) ||
           (runners[1].client && !is_finished(plan, &runners[1]))) {
        int first = plan_random(plan) % 2;
        for (int i = 0; i < 2; i++) {
            struct runner *runner = &runners[i ^ first];
            if (!runner->client || is_finished(plan, runner)) continue;
            int code = run_slice(runner, SLICE_NS < duration_ns ? SLICE_NS : duration_ns,
                                 plan->rounds ? SLICE_ROUNDS : 0, error);
            if (code) return code;
        }
    }

    summarize(&runners[0], &row->pawl[row->trials]);
    if (plan->raw) {
        summarize(&runners[1], &row->baseline[row->trials]);
        const struct trial *pawl = &row->pawl[row->trials];
        const struct trial *baseline = &row->baseline[row->trials];
        /* Compare the medians of a short run, because a single stall would dominate its total
         * time. */
        row->ratio[row->trials] =
            plan->rounds ? baseline->p50_us / pawl->p50_us : pawl->ops_s / baseline->ops_s;
    }
    row->trials++;
    return PAWL_OK;
}

void bench_uncontended(struct bench_plan *plan, const char *url, struct bench_row *ret) {
    struct runner runners[2] = {{.driver = &driver_pawl}, {.driver = driver_baseline(url)}};
    pawl_error error = PAWL_ERROR_INIT;
    int code = PAWL_OK;

    ret->raw = plan->raw;
    for (int i = 0; code == PAWL_OK && i < (plan->raw ? 2 : 1); i++) {
        code = runners[i].driver->open(url, plan->key, false, &runners[i].client, &error);
        /* Warm up the script cache, the memory pages and the branch predictor. */
        if (code == PAWL_OK) code = run_slice(&runners[i], SLICE_NS, 0, &error);
        runners[i].samples.n = 0;
        runners[i].elapsed_ns = runners[i].cpu = 0;
    }

    while (code == PAWL_OK && ret->trials < plan->trials)
        code = run_trial(plan, runners, ret, &error);
    if (code) row_fail(ret, &error);

    for (int i = 0; i < 2; i++) {
        if (runners[i].client) runners[i].driver->close(runners[i].client, true);
        samples_free(&runners[i].samples);
    }
}
