/* The "threads" and "async" benchmarks. */
#include "bench/c/callers.h"
#include "base/error.h"
#include "os/clock.h"
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

enum { TIMEOUT_MS = 60000 };

struct caller {
    pawl_client *client;
    char name[96];
    int64_t stop_ns;
    int64_t cycle_began_ns;
    struct samples cycles;
    pawl_error error;
    pthread_t thread;
};

static pawl_acquire_options begin_cycle(struct caller *caller) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = TIMEOUT_MS;
    caller->cycle_began_ns = clock_now_ns();
    return options;
}

/* Returns whether the caller should begin another cycle. */
static bool end_cycle(struct caller *caller) {
    int64_t now = clock_now_ns();
    samples_add(&caller->cycles, now - caller->cycle_began_ns);
    return now < caller->stop_ns;
}

/* --- threads --- */

/* Returns the error that stopped the caller, or NULL. */
static void *thread_main(void *data) {
    struct caller *caller = data;
    do {
        pawl_acquire_options options = begin_cycle(caller);
        pawl_lock *lock;
        if (pawl_acquire(caller->client, caller->name, &options, &lock, &caller->error) ||
            pawl_release(lock, TIMEOUT_MS, &caller->error))
            return &caller->error;
    } while (end_cycle(caller));
    return NULL;
}

static int run_threads(struct caller callers[], int n, pawl_error *error) {
    int code = PAWL_OK;
    int started = 0;

    while (started < n && code == PAWL_OK) {
        errno = pthread_create(&callers[started].thread, NULL, thread_main, &callers[started]);
        if (errno)
            code = error_errno(error, PAWL_EINTERNAL, NULL, "cannot start %d threads", n);
        else
            started++;
    }

    for (int i = 0; i < started; i++) {
        void *failure;
        pthread_join(callers[i].thread, &failure);
        if (!failure) continue;
        error_copy(error, failure);
        code = error->code;
    }
    return code;
}

/* --- one event loop --- */

static int begin_async_cycle(struct caller *caller, pawl_error *error) {
    pawl_acquire_options options = begin_cycle(caller);
    pawl_lock *lock;
    return pawl_acquire_async(caller->client, caller->name, &options, caller, &lock, error);
}

static int handle_event(const pawl_event *event, int *running, pawl_error *error) {
    if (event->code) return error_set(error, event->code, NULL, "%s", event->message);
    if (event->type == PAWL_EVENT_GRANTED) return pawl_release_async(event->lock, error);

    pawl_release(event->lock, 0, NULL);
    if (end_cycle(event->user)) return begin_async_cycle(event->user, error);
    --*running;
    return PAWL_OK;
}

static int run_event_loop(struct caller callers[], int n, pawl_error *error) {
    pawl_client *client = callers[0].client;
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;
    int code = PAWL_OK;

    for (int i = 0; i < n && code == PAWL_OK; i++)
        code = begin_async_cycle(&callers[i], error);

    for (int running = n; running > 0 && code == PAWL_OK;)
        if (pawl_next_event(client, &event))
            code = handle_event(&event, &running, error);
        else if (poll(&events, 1, 2 * TIMEOUT_MS) == 0)
            code = error_set(error, PAWL_ETIMEOUT, NULL, "%d callers received no event", running);
    return code;
}

/* --- measurement --- */

/* Moves the samples of all callers into the trial. */
static void collect_cycles(struct caller callers[], int n, struct trial *ret) {
    struct samples all = {0};
    for (int i = 0; i < n; i++) {
        for (size_t k = 0; k < callers[i].cycles.n; k++)
            samples_add(&all, callers[i].cycles.ns[k]);
        samples_free(&callers[i].cycles);
    }

    ret->n = all.n;
    trial_set_latency(ret, &all);
    samples_free(&all);
}

int callers_run(pawl_client *client, const struct bench_plan *plan, struct trial *ret,
                pawl_error *error) {
    int n = plan->callers;
    struct caller *callers = calloc((size_t)n, sizeof *callers);
    if (!callers) abort();

    double server_before_us = service_cpu_us(plan->service);
    int64_t cpu_before_ns = cpu_ns();
    int64_t began_ns = clock_now_ns();
    for (int i = 0; i < n; i++) {
        callers[i].client = client;
        callers[i].stop_ns = began_ns + plan->duration_ns;
        callers[i].error.size = sizeof(pawl_error);
        snprintf(callers[i].name, sizeof callers[i].name, "%s:caller-%d", plan->key, i);
    }

    int code = (plan->scenario == ASYNC ? run_event_loop : run_threads)(callers, n, error);
    double elapsed_us = (double)(clock_now_ns() - began_ns) / 1e3;
    double client_us = (double)(cpu_ns() - cpu_before_ns) / 1e3;
    double server_us = service_cpu_us(plan->service) - server_before_us;

    collect_cycles(callers, n, ret);
    ret->values[OPS_S] = (double)ret->n * 1e6 / elapsed_us;
    ret->values[CPU_US] = client_us / (double)ret->n;
    ret->values[SERVER_CPU_US] = server_us / (double)ret->n;
    ret->values[SERVER_CPU_PERCENT] = 100 * server_us / elapsed_us;
    ret->values[CONNECTIONS] = count_connections_per_server();
    if (plan->rtt_ns) ret->values[ROUND_TRIPS] = ret->values[P50_US] * 1e3 / (double)plan->rtt_ns;
    free(callers);
    return code;
}

/* Measures a new client after a warm-up, which opens its connections. */
static int measure_client(const struct bench_plan *plan, struct trial *ret, pawl_error *error) {
    struct bench_plan warm_up_plan = *plan;
    struct trial warm_up;
    pawl_client *client;

    warm_up_plan.duration_ns = plan->duration_ns / 10;
    double requests_before = plan_count_requests(plan);
    int code = pawl_open(plan->service->url, NULL, &client, error);
    if (code) return code;

    code = pawl_connect(client, 0, error);
    if (code == PAWL_OK) code = callers_run(client, &warm_up_plan, &warm_up, error);
    if (code == PAWL_OK) code = callers_run(client, plan, ret, error);
    pawl_close(client);
    if (code) return code;

    /* PostgreSQL publishes a session's count when the session ends, so wait for the proxy. */
    poll(NULL, 0, 20 + (int)(plan->rtt_ns / NS_PER_MS));
    double requests = plan_count_requests(plan) - requests_before;
    ret->values[REQUESTS] = requests / (double)(warm_up.n + ret->n);
    return PAWL_OK;
}

int bench_callers(struct bench_row *row, int index) {
    struct trial *trial = &row->pawl[index];
    if (row->plan.callers == 1) return measure_client(&row->plan, trial, &row->error);

    struct bench_plan alone_plan = row->plan;
    struct trial alone;
    alone_plan.callers = 1;
    alone_plan.duration_ns = max_i64(row->plan.duration_ns / 4, 60 * row->plan.rtt_ns);

    int code = measure_client(&alone_plan, &alone, &row->error);
    if (code == PAWL_OK) code = measure_client(&row->plan, trial, &row->error);
    if (code) return code;

    /* Use the lone caller's median, so that a stall in its short run cannot inflate the result. */
    trial->values[SPEEDUP] = trial->values[OPS_S] * alone.values[P50_US] / 1e6;
    return PAWL_OK;
}
