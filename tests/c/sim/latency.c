/* Slow replies count, and dead connections are replaced. These cases run in virtual time. */
#include "api/client.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/lib/fault.h"
#include "tests/c/sim/scheduler.h"
#include "tests/c/sim/system.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#define TTL_MS 60000
#define BURST 512 /* this many acquires fill their lane */
#define START_NS (1000 * NS_PER_S)
#define END_NS (2000 * NS_PER_S)

extern const struct backend_ops mem_backend;

static struct fault *network;
static int64_t rtt_ms;
static bool connects_are_fast;
static int max_conns;
static pawl_client *client;
static pawl_lock *lock;
static pawl_error error;

/* --- operations --- */

static int acquire(int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    return pawl_acquire(client, "second", &options, &lock, &error);
}

static int acquire_set(int64_t wait_ms) {
    static const char *const also[] = {"third", "fourth"};
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    options.also = also;
    options.n_also = 2;
    options.fixed = 1;
    return pawl_acquire(client, "second", &options, &lock, &error);
}

static int acquire_during_release(int64_t wait_ms) {
    if (acquire(0)) return error.code;
    pawl_lock_unref(lock);
    return acquire(wait_ms);
}

static int acquire_behind_backlog(int64_t wait_ms) {
    for (int i = 0; i < 3 * BURST; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", i);
        if (pawl_acquire_async(client, name, NULL, NULL, &lock, NULL)) abort();
    }
    return acquire(wait_ms);
}

/* Returns PAWL_OK if the acquire fails with `code`. */
static int expect_failure(int64_t wait_ms, int code) {
    int actual = acquire(wait_ms);
    if (actual == PAWL_OK) error_set(&error, PAWL_EINTERNAL, NULL, "the lock was granted");
    return actual == code ? PAWL_OK : PAWL_EINTERNAL;
}

static void start_waiter(int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    if (pawl_acquire_async(client, "second", &options, NULL, &lock, NULL)) abort();
}

static int fail_behind_waiter(int64_t wait_ms) {
    start_waiter(60000);
    return expect_failure(wait_ms, PAWL_EUNREACHABLE);
}

static int find_busy_behind_tries(int64_t wait_ms) {
    for (int i = 0; i < BURST; i++)
        start_waiter(0);

    int64_t start_ns = clock_now_ns();
    int code = expect_failure(wait_ms, wait_ms ? PAWL_ETIMEOUT : PAWL_EBUSY);
    if (clock_now_ns() < clock_after_ms(start_ns, 3 * rtt_ms)) return code;
    return error_set(&error, PAWL_EINTERNAL, NULL, "the tries did not share one reply");
}

static int acquire_behind_cancelled_waiter(int64_t wait_ms) {
    start_waiter(60000);
    pawl_lock *first = lock;
    start_waiter(wait_ms);
    pawl_lock_unref(first);
    return pawl_wait(lock, PAWL_FOREVER, &error);
}

static int lose_service_while_waiting(int64_t wait_ms) {
    start_waiter(wait_ms);
    poll(NULL, 0, 500);
    fault_set_rate(network, FAULT_CONNECT, FAULT_REQUEST_LOST, 1000);
    fault_silence_connections(network);
    return pawl_wait(lock, PAWL_FOREVER, &error) == PAWL_EUNREACHABLE ? PAWL_OK : PAWL_EINTERNAL;
}

static int pause_after_burst(int64_t wait_ms) {
    client->service.caps.max_calls_per_conn = 1;
    max_conns = route_max_conns(&client->service);
    if (acquire_behind_backlog(wait_ms)) return error.code;

    int n_busy = fault_get_stats(network).open_connections;
    poll(NULL, 0, 15000);
    int n_idle = fault_get_stats(network).open_connections;
    if (n_busy >= 10 && n_idle == 1) return pawl_verify(lock, wait_ms, &error);
    return error_set(&error, PAWL_EINTERNAL, NULL, "%d connections, then %d", n_busy, n_idle);
}

static int acquire_in_time(int64_t wait_ms) {
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), wait_ms);
    int code = acquire(wait_ms);
    if (code || clock_now_ns() < deadline_ns) return code;
    return error_set(&error, PAWL_EINTERNAL, NULL, "the grant came after the timeout");
}

static int verify(int64_t wait_ms) {
    return pawl_verify(lock, wait_ms, &error);
}

static int extend(int64_t wait_ms) {
    return pawl_extend(lock, TTL_MS, wait_ms, &error);
}

static int release(int64_t wait_ms) {
    return pawl_release(lock, wait_ms, &error);
}

static int connect_client(int64_t wait_ms) {
    return pawl_connect(client, wait_ms, &error);
}

static int count_unsafe(const pawl_finding *finding, void *count) {
    *(int *)count += finding->level == PAWL_CHECK_UNSAFE;
    return 0;
}

static int doctor(int64_t wait_ms) {
    int n_unsafe = 0;
    int code = pawl_doctor(client, wait_ms, count_unsafe, &n_unsafe, &error);
    return n_unsafe > 0 ? PAWL_EUNSAFE : code;
}

/* Stalls as many connections as renewals and acquires may use. */
static int stall_lock_requests(const pawl_entry *entry, void *wait_ms) {
    (void)entry;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.ttl_ms = 24000;
    if (pawl_acquire(client, "renewed", &options, &lock, NULL)) abort();

    connects_are_fast = true;
    rtt_ms = TTL_MS;
    poll(NULL, 0, 15000); /* until the renewal has been repeated twice */

    for (int i = 0; i < BURST; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", i);
        if (pawl_acquire_async(client, name, NULL, NULL, &lock, NULL)) abort();
    }
    poll(NULL, 0, (int)*(int64_t *)wait_ms);
    return 1;
}

static int inspect_again(const pawl_entry *entry, void *wait_ms) {
    return pawl_inspect(client, entry->name, 0, stall_lock_requests, wait_ms, NULL);
}

/* A listing keeps its connection during the callback. */
static int fill_all_lanes(int64_t wait_ms) {
    return pawl_inspect(client, "first", 0, inspect_again, &wait_ms, &error);
}

static struct lock_ops lock_ops;
static call_submit_fn *submit_acquire;
static call_submit_fn *submit_release;

/* Makes the client use lock_ops, which a test can then change. */
static void intercept_lock_ops(void) {
    static struct backend_ops ops;
    ops = *client->service.ops;
    lock_ops = *ops.lock;
    submit_acquire = lock_ops.acquire;
    submit_release = lock_ops.release;
    ops.lock = &lock_ops;
    client->service.ops = &ops;
}

/* Redlock fails a release like this if the lock has expired on a quorum. */
static void fail_release_once(struct backend_conn *conn, struct call *call) {
    (void)conn;
    lock_ops.release = submit_release;
    rtt_ms = 2;
    error_set(&call->error, PAWL_ELOST, NULL, "no quorum had the lock");
    call_complete(call, OP_FAILED);
}

static int acquire_after_late_grant(int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    options.ttl_ms = 7000;
    intercept_lock_ops();
    lock_ops.release = fail_release_once;

    int code = pawl_acquire(client, "second", &options, &lock, &error);
    if (code || lock_ops.release == submit_release) return code;
    return error_set(&error, PAWL_EINTERNAL, NULL, "the first grant was not late");
}

/* Redlock abandons a call at its deadline, so the deadline must allow a round trip. */
static void check_deadline(struct backend_conn *conn, struct call *call) {
    if (call->deadline.at_ns < clock_after_ms(clock_now_ns(), rtt_ms))
        error_set(&error, PAWL_EUNREACHABLE, NULL, "an acquire has no time for its reply");
    submit_acquire(conn, call);
}

static int drain_backlog(int64_t wait_ms) {
    intercept_lock_ops();
    lock_ops.acquire = check_deadline;

    for (int i = 0; i < 7 * BURST; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", i);
        if (pawl_acquire_async(client, name, NULL, NULL, &lock, NULL)) abort();
    }

    int code = pawl_wait(lock, wait_ms, &error);
    return code ? code : error.code;
}

static int64_t denied_until_ns;

static void deny_acquire(struct backend_conn *conn, struct call *call) {
    if (clock_now_ns() >= denied_until_ns) {
        submit_acquire(conn, call);
        return;
    }
    error_set(&call->error, PAWL_EDENIED, NULL, "the token has expired");
    call_complete(call, OP_FAILED);
}

static void deny_for_ms(int64_t ms) {
    intercept_lock_ops();
    lock_ops.acquire = deny_acquire;
    denied_until_ns = clock_after_ms(clock_now_ns(), ms);
}

static int outlast_denial(int64_t wait_ms) {
    start_waiter(wait_ms);
    poll(NULL, 0, 500);
    deny_for_ms(TTL_MS + 10000);
    return pawl_wait(lock, PAWL_FOREVER, &error);
}

static int report_lasting_denial(int64_t wait_ms) {
    start_waiter(wait_ms);
    poll(NULL, 0, 500);
    deny_for_ms(10 * TTL_MS);
    return pawl_wait(lock, PAWL_FOREVER, &error) == PAWL_EDENIED ? PAWL_OK : PAWL_EINTERNAL;
}

static int64_t last_waited_ms;

static void record_wait(struct backend_conn *conn, struct call *call) {
    last_waited_ms = call->waited_ms;
    submit_acquire(conn, call);
}

/* A backend without a queue decides by this time whether a waiter is starving. */
static int tell_length_of_wait(int64_t wait_ms) {
    intercept_lock_ops();
    lock_ops.acquire = record_wait;
    if (acquire(wait_ms)) return error.code;
    if (llabs(last_waited_ms - TTL_MS) < TTL_MS / 4) return PAWL_OK;
    return error_set(&error, PAWL_EINTERNAL, NULL, "waited %lld ms", (long long)last_waited_ms);
}

static int report_denial(int64_t wait_ms) {
    deny_for_ms(1000);
    return expect_failure(wait_ms, PAWL_EDENIED);
}

/* --- conditions --- */

static void hold_lock(void) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.fixed = 1;
    if (pawl_acquire(client, "first", &options, &lock, NULL)) abort();
}

static void kill_connections(void) {
    hold_lock();
    fault_silence_connections(network);
}

static void lose_first_probe(void) {
    kill_connections();
    fault_inject_once(network, FAULT_CONNECT, FAULT_REQUEST_LOST);
}

static void kill_idle_connections(void) {
    if (acquire(0) || release(1000)) abort();
    poll(NULL, 0, 130000);
    fault_silence_connections(network);
}

static void refuse_connections(void) {
    fault_set_rate(network, FAULT_CONNECT, FAULT_REFUSED, 1000);
}

static void ignore_connections(void) {
    fault_set_rate(network, FAULT_CONNECT, FAULT_REQUEST_LOST, 1000);
}

/* The grant outlives its handle, so the client sees it like that of another client. */
static void make_busy(void) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.fixed = 1;
    if (pawl_acquire(client, "second", &options, &lock, NULL)) abort();
    if (pawl_release_after(lock, TTL_MS, 0, NULL)) abort();
}

static struct test {
    const char *name;
    void (*prepare)(void); /* optional; runs while the network is fast */
    int (*operation)(int64_t wait_ms);
    int64_t rtt_ms;
    int64_t wait_ms;
} tests[] = {
    {"a try awaits a slow reply", hold_lock, acquire, 4500, 0},
    /* Guarantees: all-8 */
    {"an acquire awaits a slow reply", hold_lock, acquire, 19000, 20000},
    {"a verification awaits a slow reply", hold_lock, verify, 4500, 5000},
    {"an extension awaits a slow reply", hold_lock, extend, 4500, 5000},
    /* Guarantees: all-8 */
    {"a release awaits a slow reply", hold_lock, release, 4500, 5000},
    {"a try replaces a dead connection", kill_connections, acquire, 100, 0},
    {"a verification replaces a dead connection", kill_connections, verify, 100, 5000},
    {"an extension replaces a dead connection", kill_connections, extend, 100, 5000},
    {"a release replaces a dead connection", kill_connections, release, 100, 5000},
    {"a lost probe is repeated", lose_first_probe, acquire, 100, 10000},
    {"a try reaches a distant service", NULL, acquire, 4000, 0},
    {"an acquire reaches a distant service", NULL, acquire, 12000, 60000},
    /* Guarantees: all-5 */
    {"a short wait reaches a distant service", NULL, acquire, 4000, 1},
    {"a short wait awaits a slow reply", hold_lock, acquire, 4500, 1},
    /* Guarantees: all-5 */
    {"a short wait replaces a dead connection", kill_connections, acquire, 100, 1},
    /* Guarantees: all-5 */
    {"a short wait acquires a free set", NULL, acquire_set, 200, 1},
    {"a short wait awaits a release in progress", NULL, acquire_during_release, 200, 1},
    /* Guarantees: all-5 */
    {"a short wait outlasts a backlog", hold_lock, acquire_behind_backlog, 900, 1},
    {"a connection that died while idle is replaced early", kill_idle_connections, acquire_in_time,
     20, 1000},
    {"a try behind a waiter reports a refusal", refuse_connections, fail_behind_waiter, 100, 0},
    {"a wait behind a waiter reports a refusal", refuse_connections, fail_behind_waiter, 100, 500},
    /* Guarantees: all-2 */
    {"a try behind a waiter reports silence", ignore_connections, fail_behind_waiter, 100, 0},
    {"a wait behind a waiter reports silence", ignore_connections, fail_behind_waiter, 100, 500},
    {"a try behind a cancelled waiter succeeds", NULL, acquire_behind_cancelled_waiter, 100, 0},
    {"tries share the reply that the lock is busy", make_busy, find_busy_behind_tries, 100, 0},
    {"tries share the news of a grant", hold_lock, find_busy_behind_tries, 100, 1},
    /* Guarantees: all-2 */
    {"a waiter reports a service that fell silent", make_busy, lose_service_while_waiting, 2, 3000},
    {"a wait survives the loss of a late grant", hold_lock, acquire_after_late_grant, 4500, 60000},
    /* Guarantees: all-3 */
    {"a wait outlasts a passing denial", make_busy, outlast_denial, 2, PAWL_FOREVER},
    /* Guarantees: all-3 */
    {"a lasting denial ends a wait", make_busy, report_lasting_denial, 2, PAWL_FOREVER},
    {"a backend learns the length of a wait", make_busy, tell_length_of_wait, 2, PAWL_FOREVER},
    {"a denial of the first request ends a wait", make_busy, report_denial, 2, PAWL_FOREVER},
    {"a connect reaches a distant service", NULL, connect_client, 7000, 15000},
    {"doctor accepts a distant service", NULL, doctor, 600, 5000},
    {"a backlog leaves each acquire time for its reply", hold_lock, drain_backlog, 900, 60000},
    {"a probe respects the connection limit", hold_lock, fill_all_lanes, 2, 10000},
    {"a client without pipelining closes idle connections", hold_lock, pause_after_burst, 2, 10000},
};

static int64_t one_way_ns(enum fault_op op, void *data) {
    (void)data;
    if (op == FAULT_CONNECT && connects_are_fast) return NS_PER_MS;
    return rtt_ms * NS_PER_MS / 2;
}

static void *run_client(void *data) {
    const struct test *test = data;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = TTL_MS;
    options.margin_ms = 3000; /* more than half of doctor's usual ttl */
    if (client_open(fault_backend(network, &mem_backend), "mem:", &options, &client, NULL)) abort();

    rtt_ms = 2;
    connects_are_fast = false;
    if (test->prepare) test->prepare();

    rtt_ms = test->rtt_ms;
    error.code = test->operation(test->wait_ms);
    pawl_close(client);
    return NULL;
}

static bool check_connections(void *data) {
    (void)data;
    int n = fault_get_stats(network).open_connections;
    if (n > max_conns) error_set(&error, PAWL_EINTERNAL, NULL, "%d connections are open", n);
    return n <= max_conns;
}

static bool passes(struct test *test) {
    static struct host host;
    error = (pawl_error)PAWL_ERROR_INIT;
    max_conns = ROUTE_MAX_CONNS;
    virtual_set_ns(START_NS);
    sched_start(1);
    system_start(0);
    network = fault_new(1);
    fault_configure(network, &(struct fault_options){.delay_ns = one_way_ns});

    sched_spawn(&host, run_client, test, false);
    bool finished = sched_run(END_NS, check_connections, check_connections, NULL);

    fault_free(network);
    mem_free_stores();
    return finished && error.code == PAWL_OK;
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
        bool ok = passes(&tests[i]);
        printf("%s %zu - %s\n", ok ? "ok" : "not ok", i + 1, tests[i].name);
        if (!ok) printf("# %s\n", error.message);
        failures += !ok;
    }
    return failures > 0;
}
