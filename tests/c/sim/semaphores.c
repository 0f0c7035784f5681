/* How quickly and how fairly a semaphore admits its callers. These cases run in virtual time,
 * where each timer is 1 ms late. */
#include "api/client.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
#include "tests/c/lib/fault.h"
#include "tests/c/sim/scheduler.h"
#include "tests/c/sim/system.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#define NAME "pool"
#define HOUR_MS 3600000
#define JOB_MS 50
#define MAX_CLIENTS 64
#define MAX_CALLERS 512

extern const struct backend_ops mem_backend;

static struct host hosts[MAX_CLIENTS];
static struct fault *networks[MAX_CLIENTS];
static pawl_client *clients[MAX_CLIENTS];
static int64_t rtt_ms;
static char failure[700];

struct test {
    const char *name;
    void (*run)(const struct test *);
    int n_clients;
    int n_slots;
    int n_callers;
    int64_t rtt_ms;
    int64_t limit; /* each function states what it limits */
};

#define EXPECT(value, relation, limit) expect((value)relation(limit), #value, value, limit)

static void expect(bool holds, const char *text, int64_t value, int64_t limit) {
    if (!holds && !*failure)
        snprintf(failure, sizeof failure, "%s is %lld, against %lld", text, (long long)value,
                 (long long)limit);
}

static int64_t now_ms(void) {
    return clock_now_ns() / NS_PER_MS;
}

static pawl_lock *start(int client, int n_slots, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.slots = n_slots;
    options.wait_ms = wait_ms;

    if (pawl_acquire_async(clients[client], NAME, &options, NULL, &lock, NULL)) abort();
    return lock;
}

static void expect_result(pawl_lock *lock, int expected) {
    int code = pawl_wait(lock, 60000, NULL);
    EXPECT(code, ==, expected);
}

/* Client 0 takes `n` slots. Returns the last one. */
static pawl_lock *fill(int n_slots, int n, pawl_lock *ret[]) {
    for (int i = 0; i < n; i++)
        ret[i] = start(0, n_slots, 0);
    for (int i = 0; i < n; i++)
        expect_result(ret[i], PAWL_OK);
    return ret[n - 1];
}

static void release_all(pawl_lock *locks[], int n) {
    for (int i = 0; i < n; i++)
        pawl_release(locks[i], 5000, NULL);
}

static int count_calls(int client, enum fault_op op) {
    return fault_count(networks[client], op, FAULT_NONE);
}

/* --- cases --- */

/* Limits the round trips until the last caller has a slot. */
static void enter_together(const struct test *test) {
    pawl_lock *locks[MAX_CALLERS];
    int64_t began_ms = now_ms();

    for (int i = 0; i < test->n_callers; i++)
        locks[i] = start(i % test->n_clients, test->n_slots, PAWL_FOREVER);
    for (int i = 0; i < test->n_callers; i++)
        expect_result(locks[i], PAWL_OK);

    int64_t round_trips = (now_ms() - began_ms) / rtt_ms;
    EXPECT(round_trips, <=, test->limit);
}

struct job {
    pawl_lock *lock;
    int64_t requested_ms;
    int64_t granted_ms; /* 0 while it waits */
};

struct workload {
    int n_grants;
    int64_t idle_percent; /* the idle share of the slots */
};

/* Each caller runs one job after another. */
static struct workload run_jobs(const struct test *test) {
    enum { DURATION_MS = 3000 };
    struct job jobs[MAX_CALLERS] = {0};
    int64_t n_samples = 0, n_busy = 0;
    int n_grants = 0;

    for (int64_t end_ms = now_ms() + DURATION_MS; now_ms() < end_ms; poll(NULL, 0, 1)) {
        n_samples++;
        for (int i = 0; i < test->n_callers; i++) {
            struct job *job = &jobs[i];
            if (job->lock && !job->granted_ms) {
                EXPECT(now_ms() - job->requested_ms, <=, 20 * JOB_MS);
                if (!pawl_token(job->lock)) continue;
                job->granted_ms = now_ms();
                n_grants++;
            }
            if (now_ms() < job->granted_ms + JOB_MS) {
                n_busy++;
                continue;
            }

            if (job->lock && pawl_release_async(job->lock, NULL)) abort();
            job->lock = start(i % test->n_clients, test->n_slots, PAWL_FOREVER);
            *job = (struct job){.lock = job->lock, .requested_ms = now_ms()};
        }
    }

    return (struct workload){n_grants, 100 - 100 * n_busy / test->n_slots / n_samples};
}

/* Limits the idle share of the slots, in percent. */
static void stay_busy(const struct test *test) {
    struct workload workload = run_jobs(test);
    EXPECT(workload.idle_percent, <=, test->limit);
}

/* Limits the scans and acquires for 100 grants. Without collisions and waiting, there are 200. */
static void avoid_collisions(const struct test *test) {
    struct workload workload = run_jobs(test);
    int n_requests = 0;
    for (int i = 0; i < test->n_clients; i++)
        n_requests += count_calls(i, FAULT_VERIFY) + count_calls(i, FAULT_ACQUIRE);

    EXPECT(100 * n_requests / workload.n_grants, <=, test->limit);
}

/* Slots that become free one at a time go to the waiters in order, despite a stream of tries. */
static void serve_in_order(const struct test *test) {
    pawl_lock *held[MAX_CALLERS], *waiters[MAX_CLIENTS];
    pawl_lock *previous = fill(test->n_slots, test->n_slots, held);

    for (int i = 1; i < test->n_clients; i++) {
        waiters[i] = start(i, test->n_slots, PAWL_FOREVER);
        poll(NULL, 0, 1000);
    }

    for (int i = 1; i < test->n_clients && !*failure; i++) {
        pawl_release(previous, 5000, NULL);
        while (!pawl_token(waiters[i]) && !*failure)
            expect_result(start(0, test->n_slots, 0), PAWL_EBUSY);
        previous = waiters[i];
        poll(NULL, 0, 3000);
    }
}

/* A waiter for two slots is in the way. Limits the time for all other slots, in milliseconds. */
static void raise_limit(const struct test *test) {
    pawl_lock *held[2];
    fill(2, 2, held);
    start(1, 2, PAWL_FOREVER);
    poll(NULL, 0, 1000);

    int64_t began_ms = now_ms();
    for (int i = 2; i < test->n_slots; i++)
        expect_result(start(2, test->n_slots, i % 2 ? PAWL_FOREVER : 0), PAWL_OK);
    EXPECT(now_ms() - began_ms, <=, test->limit);
}

/* A waiter for two slots is in the way, and a newcomer arrives whenever the third slot is released.
 * The waiters in between get that slot first. */
static void pass_stuck_waiter(const struct test *test) {
    pawl_lock *held[2];
    fill(2, 2, held);
    pawl_lock *third = fill(3, 1, held);
    start(1, 2, PAWL_FOREVER);

    for (int round = 0; round < 20; round++) {
        pawl_lock *waiter = start(2, 3, PAWL_FOREVER);
        poll(NULL, 0, 12000 + round * 130);
        pawl_release(third, 5000, NULL);

        int64_t began_ms = now_ms();
        pawl_lock *newcomer = start(3, 3, round % 2 ? PAWL_FOREVER : 0);
        while (!pawl_token(waiter) && !pawl_token(newcomer))
            poll(NULL, 0, 10);
        EXPECT(pawl_token(newcomer), ==, 0);
        EXPECT(now_ms() - began_ms, <=, test->limit);
        if (*failure) return;

        pawl_release(newcomer, 5000, NULL);
        third = waiter;
    }
}

/* Limits the time to fill the semaphore, in milliseconds, a while after its first waiter died. */
static void outlive_waiter(const struct test *test) {
    pawl_lock *held[MAX_CALLERS];
    fill(test->n_slots, test->n_slots, held);
    start(1, test->n_slots, PAWL_FOREVER);
    poll(NULL, 0, 1000);

    hosts[1].hung_until_ns = virtual_true_ns() + 60 * NS_PER_S;
    release_all(held, test->n_slots);
    poll(NULL, 0, 6000);

    int64_t began_ms = now_ms();
    for (int i = 0; i < test->n_slots; i++)
        expect_result(start(2, test->n_slots, PAWL_FOREVER), PAWL_OK);
    EXPECT(now_ms() - began_ms, <=, test->limit);
}

static void wait_briefly(const struct test *test) {
    for (int64_t wait_ms = 1; wait_ms < 8 * rtt_ms; wait_ms += rtt_ms / 2) {
        pawl_lock *lock = start(1, test->n_slots, wait_ms);
        expect_result(lock, PAWL_OK);
        pawl_release(lock, 5000, NULL);
    }
}

/* Limits the duration of a wait of 100 ms. */
static void time_out(const struct test *test) {
    pawl_lock *held[MAX_CALLERS];
    fill(test->n_slots, test->n_slots, held);

    int64_t began_ms = now_ms();
    expect_result(start(1, test->n_slots, 100), PAWL_ETIMEOUT);
    EXPECT(now_ms() - began_ms, <=, test->limit);
}

/* Limits the reads of a client's waiters in ten seconds. */
static void stay_idle(const struct test *test) {
    pawl_lock *held[MAX_CALLERS];
    fill(test->n_slots, test->n_slots, held);
    for (int i = 0; i < test->n_callers; i++)
        start(1, test->n_slots, PAWL_FOREVER);
    poll(NULL, 0, 5000);

    int acquires = count_calls(1, FAULT_ACQUIRE), reads = count_calls(1, FAULT_VERIFY);
    poll(NULL, 0, 10000);
    EXPECT(count_calls(1, FAULT_ACQUIRE) - acquires, ==, 0);
    EXPECT(count_calls(1, FAULT_VERIFY) - reads, <=, test->limit);
}

/* Client 1 is first in the queue, and client 2 is behind it. Each has two callers. */
static void report_outage(const struct test *test) {
    pawl_lock *held[MAX_CALLERS], *waiters[4];
    fill(test->n_slots, test->n_slots, held);
    for (int i = 0; i < 4; i++) {
        waiters[i] = start(1 + i / 2, test->n_slots, 20000 - i * 1000);
        poll(NULL, 0, 100);
    }

    for (int i = 1; i <= 2; i++) {
        fault_set_rate(networks[i], FAULT_CONNECT, FAULT_REFUSED, 1000);
        fault_reset_connections(networks[i]);
    }
    expect_result(start(2, test->n_slots, 0), PAWL_EUNREACHABLE);
    for (int i = 0; i < 4; i++)
        expect_result(waiters[i], PAWL_EUNREACHABLE);
}

static const struct test tests[] = {
    /* Guarantees: set-2 */
    {"callers of four clients enter together", enter_together, 4, 32, 16, 200, 8},
    {"separate clients enter together", enter_together, 16, 32, 16, 200, 10},
    {"one client fills the largest semaphore", enter_together, 1, PAWL_MAX_SLOTS, 512, 200, 6},
    {"short jobs keep 64 slots busy", stay_busy, 4, 64, 128, 2, 25},
    /* Guarantees: set-2 */
    {"short jobs keep 256 slots busy", stay_busy, 4, 256, 512, 2, 25},
    {"short jobs of separate clients keep the slots busy", stay_busy, 24, 12, 24, 2, 25},
    {"many clients rarely collide", avoid_collisions, 64, 32, 64, 2, 320},
    /* Guarantees: set-2 */
    {"tries do not overtake waiters", serve_in_order, 5, 4, 0, 2, 0},
    {"a waiter with a lower limit does not block free slots", raise_limit, 3, 10, 0, 2, 1700},
    /* Guarantees: set-2 */
    {"newcomers do not overtake those behind a stuck waiter", pass_stuck_waiter, 4, 3, 0, 2, 1600},
    /* Guarantees: set-2 */
    {"a dead waiter costs nothing lasting", outlive_waiter, 3, 4, 0, 2, 50},
    {"a short wait gets a free slot", wait_briefly, 2, 4, 0, 200, 0},
    {"a wait for 64 held slots ends in time", time_out, 2, 64, 0, 15, 150},
    {"idle waiters only read", stay_idle, 2, 64, 100, 2, 100},
    {"waiters report an outage", report_outage, 3, 2, 0, 2, 0},
};

/* --- the harness --- */

static int64_t one_way_ns(enum fault_op op, void *data) {
    (void)op;
    (void)data;
    return rtt_ms * NS_PER_MS / 2;
}

/* A client's threads run on the host of the actor that first uses it. */
static void *open_client(void *data) {
    ptrdiff_t i = (struct host *)data - hosts;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = HOUR_MS;

    const struct backend_ops *ops = fault_backend(networks[i], &mem_backend);
    if (client_open(ops, "mem:", &options, &clients[i], NULL) || pawl_connect(clients[i], 0, NULL))
        abort();
    return NULL;
}

static void *run_test(void *data) {
    const struct test *test = data;
    for (int i = 0; i < test->n_clients; i++)
        sched_join(sched_spawn(&hosts[i], open_client, &hosts[i], false));

    test->run(test);
    for (int i = 0; i < test->n_clients; i++)
        pawl_close(clients[i]);
    return NULL;
}

static bool go_on(void *data) {
    (void)data;
    return true;
}

static bool passes(struct test test) {
    *failure = 0;
    rtt_ms = test.rtt_ms;
    virtual_set_ns(1000 * NS_PER_S);
    sched_start(1);
    system_start(0);

    for (int i = 0; i < test.n_clients; i++) {
        hosts[i] = (struct host){0};
        networks[i] = fault_new(1);
        fault_configure(networks[i], &(struct fault_options){.delay_ns = one_way_ns});
    }

    sched_spawn(&hosts[0], run_test, &test, false);
    bool finished = sched_run(2000 * NS_PER_S, go_on, go_on, NULL);
    EXPECT(finished, ==, true);

    for (int i = 0; i < test.n_clients; i++)
        fault_free(networks[i]);
    mem_free_stores();
    return !*failure;
}

int main(void) {
#if defined(__SANITIZE_THREAD__)
    puts("1..0 # SKIP the simulation has one real thread");
    return 0;
#endif
    size_t n = sizeof tests / sizeof *tests;
    int failures = 0;

    printf("1..%zu\n", n);
    for (size_t i = 0; i < n; i++) {
        bool ok = passes(tests[i]);
        printf("%s %zu - %s\n", ok ? "ok" : "not ok", i + 1, tests[i].name);
        if (!ok) printf("# %s\n", failure);
        failures += !ok;
    }
    return failures > 0;
}
