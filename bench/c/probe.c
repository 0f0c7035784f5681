/* Usage: probe NAME URL [NUMBER]
 *
 * Takes the measurements of bench/targets.py that need the C API and are not scenarios of
 * `pawl-bench`. A probe prints its result as one line, or an error and exits 1. It leaves data
 * behind, so URL must be a temporary service. */
#include "bench/c/measure.h"
#include "os/clock.h"
#include "pawl.h"
#include <err.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

enum { LOCKS = 10000, WAITERS = 1000, TIMEOUT_MS = 60000 };

static const char *url;
static int number;
static pawl_error error = PAWL_ERROR_INIT;

static void must(int code) {
    if (code) errx(1, "%s", error.message);
}

/* Lets the caller observe the server. It sends a line when the probe should continue. */
static void pause_for_caller(void) {
    puts("ready");
    if (fflush(stdout) || getchar() == EOF) exit(1);
}

/* --- many locks --- */

static pawl_lock *locks[LOCKS];
static int64_t longest_call_ns;

static int64_t count_preemptions(void) {
    struct rusage usage;
    getrusage(RUSAGE_SELF, &usage);
    return usage.ru_nivcsw;
}

/* Updates longest_call_ns, unless a thread was preempted during the call. */
#define TIMED(call)                                                                                \
    do {                                                                                           \
        int64_t preemptions = count_preemptions();                                                 \
        int64_t began_ns = clock_now_ns();                                                         \
        call;                                                                                      \
        int64_t elapsed_ns = clock_now_ns() - began_ns;                                            \
        if (elapsed_ns > longest_call_ns && count_preemptions() == preemptions)                    \
            longest_call_ns = elapsed_ns;                                                          \
    } while (0)

static pawl_client *open_client(int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    options.ttl_ms = ttl_ms;
    must(pawl_open(url, &options, &client, &error));
    must(pawl_connect(client, TIMEOUT_MS, &error));
    return client;
}

static const char *lock_name(int index) {
    static char name[32];
    snprintf(name, sizeof name, "lock:%d", index);
    return name;
}

static void await_event(pawl_client *client, int type) {
    struct pollfd readable = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;

    for (;;) {
        int found;
        TIMED(found = pawl_next_event(client, &event));
        if (found && (int)event.type == type) return;
        if (found && event.type == PAWL_EVENT_FAILED) errx(1, "%s", event.message);
        if (!found && poll(&readable, 1, TIMEOUT_MS) != 1) errx(1, "no event for a minute");
    }
}

static void acquire_many(pawl_client *client, int64_t max_hold_ms) {
    enum { MAX_PENDING = 2000 };
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.max_hold_ms = max_hold_ms;

    for (int i = 0; i < LOCKS + MAX_PENDING; i++) {
        if (i < LOCKS)
            TIMED(
                must(pawl_acquire_async(client, lock_name(i), &options, NULL, &locks[i], &error)));
        if (i >= MAX_PENDING) await_event(client, PAWL_EVENT_GRANTED);
    }
}

/* Holds the locks during a pause, with a TTL of NUMBER ms. Returns how many were lost. */
static double hold(void) {
    int lost = 0;
    acquire_many(open_client(number), 0);
    pause_for_caller();
    for (int i = 0; i < LOCKS; i++)
        lost += pawl_check(locks[i]) != PAWL_OK;
    return lost;
}

/* Acquires, loses and releases the locks, and returns the longest call in ms. NUMBER is the pid of
 * the server to kill. Without it, the locks reach their maximum hold time. */
static double longest_call(void) {
    pawl_client *client = open_client(6000);
    acquire_many(client, number ? 0 : 3000);
    if (number && kill(number, SIGKILL)) err(1, "cannot kill the server");

    for (int i = 0; i < LOCKS; i++)
        await_event(client, PAWL_EVENT_LOST);
    for (int i = 0; i < LOCKS; i++)
        TIMED(pawl_release(locks[i], 0, NULL));
    return (double)longest_call_ns / 1e6;
}

/* Acquires the locks one at a time. Returns how much longer the last 500 take than the first 500.
 * A low percentile filters out scheduling delays. */
static double slowdown(void) {
    struct samples first = {0};
    struct samples last = {0};
    pawl_client *client = open_client(TIMEOUT_MS);

    for (int i = 0; i < LOCKS; i++) {
        int64_t began_ns = clock_now_ns();
        must(pawl_acquire(client, lock_name(i), NULL, &locks[i], &error));
        if (i < 500) samples_add(&first, clock_now_ns() - began_ns);
        if (i >= LOCKS - 500) samples_add(&last, clock_now_ns() - began_ns);
    }
    return samples_us(&last, .1) / samples_us(&first, .1);
}

/* Queues separate clients for one lock, pauses, and then hands the lock from each to the next.
 * Returns the slowest handover in ms. */
static double queue(void) {
    static pawl_client *clients[WAITERS];
    static struct pollfd events[WAITERS];
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    int64_t slowest_ns = 0;

    options.wait_ms = 10 * TIMEOUT_MS;
    for (int i = 0; i < WAITERS; i++) {
        clients[i] = open_client(TIMEOUT_MS);
        events[i] = (struct pollfd){.fd = pawl_event_fd(clients[i]), .events = POLLIN};
        must(pawl_acquire_async(clients[i], "queue", &options, NULL, &locks[i], &error));
    }
    pause_for_caller();

    for (int turn = 0; turn < WAITERS; turn++) {
        int64_t began_ns = clock_now_ns();
        int holder = 0;
        if (poll(events, WAITERS, TIMEOUT_MS) < 1) errx(1, "no grant for a minute");
        while (!events[holder].revents)
            holder++;

        events[holder].fd = -1;
        await_event(clients[holder], PAWL_EVENT_GRANTED);
        must(pawl_release(locks[holder], TIMEOUT_MS, &error));
        slowest_ns = max_i64(slowest_ns, clock_now_ns() - began_ns);
    }
    return (double)slowest_ns / 1e6;
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        double (*run)(void);
    } probes[] = {
        {"hold", hold},
        {"slowdown", slowdown},
        {"longest-call", longest_call},
        {"queue", queue},
    };

    for (size_t i = 0; argc > 2 && i < sizeof probes / sizeof *probes; i++)
        if (strcmp(argv[1], probes[i].name) == 0) {
            url = argv[2];
            number = argc > 3 ? atoi(argv[3]) : 0;
            printf("%g\n", probes[i].run());

            /* The client's threads are still running, so skip the libraries' exit handlers. */
            _exit(fflush(stdout) ? 1 : 0);
        }
    errx(1, "usage: probe NAME URL [NUMBER]");
}
