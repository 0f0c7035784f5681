/* The "many" benchmark. One process acquires many locks through the async API and an epoll loop. It
 * measures throughput, memory, sockets and the longest time that a call blocks the loop. */
#include "base/error.h"
#include "lab/bench/bench.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <unistd.h>

#define BATCH 64 /* requests started per iteration of the event loop */

struct lock_set {
    pawl_client *client;
    pawl_lock **locks;
    const char *key;
    long n;
    long started;
    long granted;
    int64_t step_ns; /* duration of the longest library call */
};

static void record_call_time(struct lock_set *set, int64_t begin) {
    int64_t elapsed = clock_now_ns() - begin;
    if (elapsed > set->step_ns) set->step_ns = elapsed;
}

static int start_batch(struct lock_set *set, pawl_error *error) {
    for (int i = 0; i < BATCH && set->started < set->n; i++, set->started++) {
        char name[220];
        snprintf(name, sizeof name, "%s:%ld", set->key, set->started);
        int64_t begin = clock_now_ns();
        int code =
            pawl_acquire_async(set->client, name, NULL, NULL, &set->locks[set->started], error);
        record_call_time(set, begin);
        if (code) return code;
    }
    return PAWL_OK;
}

static int read_events(struct lock_set *set, pawl_error *error) {
    pawl_event event = PAWL_EVENT_INIT;
    for (;;) {
        int64_t begin = clock_now_ns();
        int got = pawl_next_event(set->client, &event);
        record_call_time(set, begin);
        if (!got) return PAWL_OK;
        if (event.type == PAWL_EVENT_GRANTED)
            set->granted++;
        else if (event.type == PAWL_EVENT_FAILED || event.type == PAWL_EVENT_LOST)
            return error_set(error, event.code ? event.code : PAWL_ELOST, NULL, "%s",
                             event.message);
    }
}

static int acquire_all(struct lock_set *set, pawl_error *error) {
    int epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    int fd = pawl_event_fd(set->client);
    struct epoll_event event = {.events = EPOLLIN};
    int code = PAWL_OK;

    if (epoll_fd < 0 || fd < 0 || epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event))
        code = error_errno(error, PAWL_EINTERNAL, NULL, "cannot set up epoll");
    int64_t deadline = clock_now_ns() + 120 * NS_PER_S;
    while (code == PAWL_OK && set->granted < set->n) {
        code = start_batch(set, error);
        int timeout_ms = set->started < set->n ? 0 : 1000;
        int n = code ? 0 : epoll_wait(epoll_fd, &event, 1, timeout_ms);
        if (n > 0) code = read_events(set, error);
        if (code == PAWL_OK && clock_now_ns() > deadline)
            code = error_set(error, PAWL_ETIMEOUT, NULL, "%ld of %ld locks granted after 120 s",
                             set->granted, set->n);
    }
    if (epoll_fd >= 0) close(epoll_fd);
    return code;
}

static int measure_pawl(struct bench_plan *plan, const char *url, struct bench_row *row,
                        pawl_error *error) {
    struct lock_set set = {.key = plan->key,
                           .n = plan->locks,
                           .locks = calloc((size_t)plan->locks, sizeof *set.locks)};
    pawl_options options = PAWL_OPTIONS_INIT;
    if (!set.locks) abort();

    int sockets = count_sockets();
    int code = pawl_open(url, &options, &set.client, error);
    if (code == PAWL_OK) code = pawl_connect(set.client, 5000, error);

    long before = anonymous_bytes();
    int64_t begin = clock_now_ns();
    if (code == PAWL_OK) code = acquire_all(&set, error);

    double elapsed = (double)(clock_now_ns() - begin) / 1e9;
    if (code == PAWL_OK) {
        long bytes = (anonymous_bytes() - before) / plan->locks;
        row->pawl[row->trials] =
            (struct trial){.n = (uint64_t)plan->locks, .ops_s = (double)plan->locks / elapsed};
        /* Only the first trial shows the memory cost, because later trials reuse its
         * allocations. */
        if (row->trials == 0) row->bytes_per_lock = bytes;
        row->sockets = count_sockets() - sockets;
        if ((double)set.step_ns / 1e6 > row->step_ms) row->step_ms = (double)set.step_ns / 1e6;
    }

    for (long i = 0; i < set.started; i++)
        pawl_release(set.locks[i], 0, NULL);
    pawl_close(set.client);
    free(set.locks);
    return code;
}

static int measure_baseline(struct bench_plan *plan, const char *url, struct bench_row *row,
                            pawl_error *error) {
    const struct driver *baseline = driver_baseline(url);
    void *client;
    int code = baseline->open(url, plan->key, false, &client, error);
    if (code) return code;

    int64_t begin = clock_now_ns();
    code = baseline->acquire_many(client, plan->locks, error);
    double elapsed = (double)(clock_now_ns() - begin) / 1e9;
    baseline->close(client, row->trials + 1 == plan->trials);
    row->baseline[row->trials] =
        (struct trial){.n = (uint64_t)plan->locks, .ops_s = (double)plan->locks / elapsed};
    row->ratio[row->trials] = row->pawl[row->trials].ops_s / row->baseline[row->trials].ops_s;
    return code;
}

void bench_many_locks(struct bench_plan *plan, const char *url, struct bench_row *ret) {
    /* The file backend needs one descriptor per lock. */
    struct rlimit limit;

    if (getrlimit(RLIMIT_NOFILE, &limit) == 0) {
        limit.rlim_cur = limit.rlim_max;
        setrlimit(RLIMIT_NOFILE, &limit);
    }

    pawl_error error = PAWL_ERROR_INIT;
    int code = PAWL_OK;
    ret->raw = plan->raw;
    ret->locks = plan->locks;

    while (code == PAWL_OK && ret->trials < plan->trials) {
        code = measure_pawl(plan, url, ret, &error);
        if (code == PAWL_OK && plan->raw) code = measure_baseline(plan, url, ret, &error);
        if (code == PAWL_OK) ret->trials++;
    }
    if (code) row_fail(ret, &error);
}
