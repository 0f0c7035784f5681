/* The "many" and "hold" benchmarks. One client acquires many locks through the async API. In
 * "hold", it then has to renew them while busy threads use the same client. */
#include "base/error.h"
#include "bench/c/callers.h"
#include "os/clock.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    MAX_PENDING = 2000, /* acquisitions in progress */
    TIMEOUT_MS = 120000,
};

struct lock_set {
    const struct bench_plan *plan;
    pawl_client *client;
    pawl_lock **locks;
    int started;
    int granted;
    int64_t step_ns; /* duration of the longest library call */
};

static int start_next(struct lock_set *set, pawl_error *error) {
    char name[96];
    snprintf(name, sizeof name, "%s:%d", set->plan->key, set->started);
    return pawl_acquire_async(set->client, name, NULL, NULL, &set->locks[set->started++], error);
}

static int acquire_all(struct lock_set *set, pawl_error *error) {
    int event_fd = pawl_event_fd(set->client);
    int64_t deadline = clock_after_ms(clock_now_ns(), TIMEOUT_MS);
    pawl_event event = PAWL_EVENT_INIT;

    while (set->granted < set->plan->locks) {
        int64_t began_ns = clock_now_ns();
        if (began_ns >= deadline)
            return error_set(error, PAWL_ETIMEOUT, NULL, "%d of %d locks granted after %d s",
                             set->granted, set->plan->locks, TIMEOUT_MS / 1000);

        if (set->started < set->plan->locks && set->started - set->granted < MAX_PENDING) {
            int code = start_next(set, error);
            if (code) return code;
        } else if (pawl_next_event(set->client, &event)) {
            if (event.type == PAWL_EVENT_FAILED)
                return error_set(error, event.code, NULL, "%s", event.message);
            set->granted += event.type == PAWL_EVENT_GRANTED;
        } else {
            clock_wait_fd(event_fd, POLLIN, deadline, -1);
            continue;
        }
        set->step_ns = max_i64(set->step_ns, clock_now_ns() - began_ns);
    }
    return PAWL_OK;
}

static double ms_since(int64_t began_ns) {
    return (double)(clock_now_ns() - began_ns) / 1e6;
}

static void record_acquisitions(struct trial *trial, int locks, int64_t began_ns) {
    trial->n = (uint64_t)locks;
    trial->values[ACQUIRE_MS] = ms_since(began_ns);
    trial->values[OPS_S] = locks * 1e3 / trial->values[ACQUIRE_MS];
}

static int open_set(struct lock_set *set, struct trial *trial, pawl_error *error) {
    int n = set->plan->locks;
    set->locks = calloc((size_t)n, sizeof *set->locks);
    if (!set->locks) abort();

    int code = pawl_open(set->plan->service->url, NULL, &set->client, error);
    if (code == PAWL_OK) code = pawl_connect(set->client, 0, error);
    if (code) return code;

    long bytes_before = anonymous_bytes();
    int64_t began_ns = clock_now_ns();
    code = acquire_all(set, error);

    record_acquisitions(trial, n, began_ns);
    trial->values[BYTES_PER_LOCK] = (double)((anonymous_bytes() - bytes_before) / n);
    trial->values[CONNECTIONS] = count_connections_per_server();
    trial->values[LONGEST_STEP_MS] = (double)set->step_ns / 1e6;
    return code;
}

static void close_set(struct lock_set *set, struct trial *trial) {
    trial->values[LOST] = 0;
    for (int i = 0; i < set->granted; i++)
        trial->values[LOST] += pawl_check(set->locks[i]) != PAWL_OK;

    int64_t began_ns = clock_now_ns();
    pawl_close(set->client);
    trial->values[CLOSE_MS] = ms_since(began_ns);
    free(set->locks);
}

static int measure_baseline(const struct bench_plan *plan, struct trial *trial, pawl_error *error) {
    const struct driver *baseline = driver_baseline(plan->service->url);
    void *client;
    int code = baseline->open(plan->service->url, plan->key, false, &client, error);
    if (code) return code;

    int64_t began_ns = clock_now_ns();
    code = baseline->acquire_many(client, plan->locks, error);
    record_acquisitions(trial, plan->locks, began_ns);
    baseline->close(client, true);
    return code;
}

int bench_many_locks(struct bench_row *row, int index) {
    struct lock_set set = {.plan = &row->plan};
    struct trial *pawl = &row->pawl[index];
    struct trial *baseline = &row->baseline[index];

    int code = open_set(&set, pawl, &row->error);
    close_set(&set, pawl);
    if (code || !row->plan.raw) return code;

    code = measure_baseline(&row->plan, baseline, &row->error);
    pawl->values[RATIO] = pawl->values[OPS_S] / baseline->values[OPS_S];
    return code;
}

int bench_hold(struct bench_row *row, int index) {
    struct lock_set set = {.plan = &row->plan};
    struct trial *trial = &row->pawl[index];

    int code = open_set(&set, trial, &row->error);
    if (code == PAWL_OK) code = callers_run(set.client, &row->plan, trial, &row->error);
    close_set(&set, trial);
    return code;
}
