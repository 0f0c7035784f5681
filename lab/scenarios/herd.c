/* Measures the requests per handoff when 1,000 clients in four processes wait for one lock. */
#include "lab/harness/measure.h"
#include "lab/scenarios/fixture.h"
#include "os/clock.h"
#include <hiredis/hiredis.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PROCESSES = 4, WAITERS_PER_PROCESS = 250, HOLD_MS = 5, RUN_MS = 4000, MAX_HOLDS = 4096 };

/* The state that the scenario shares with the waiter processes. */
struct herd_state {
    _Atomic int waiting;
    _Atomic int n_holds;
    _Atomic bool stop;
    struct {
        int64_t from;
        int64_t to;
        int64_t token;
    } hold[MAX_HOLDS];
};

static void record_hold(struct herd_state *shared, int64_t from, int64_t token) {
    int i = atomic_fetch_add(&shared->n_holds, 1);
    if (i >= MAX_HOLDS) return;
    shared->hold[i].from = from;
    shared->hold[i].token = token;
    shared->hold[i].to = clock_now_ns();
}

static void sleep_until(int64_t deadline_ns) {
    clock_wait_fd(-1, 0, deadline_ns, -1);
}

/* Each waiter retries 50 ms after a failed attempt. The waiters share one connection, which favors
 * the naive lock. */
static void run_naive_waiters(struct herd_state *shared, int port) {
    int64_t due[WAITERS_PER_PROCESS];
    redisContext *redis = redisConnect("127.0.0.1", port);

    for (int i = 0; i < WAITERS_PER_PROCESS; i++)
        due[i] = clock_now_ns() + random() % 50 * NS_PER_MS;
    atomic_fetch_add(&shared->waiting, WAITERS_PER_PROCESS);

    while (redis && !redis->err && !atomic_load(&shared->stop)) {
        int64_t now = clock_now_ns();
        int64_t next = now + 50 * NS_PER_MS;
        int pending[WAITERS_PER_PROCESS];
        int n = 0;
        int winner = -1;
        for (int i = 0; i < WAITERS_PER_PROCESS; i++)
            if (due[i] <= now) {
                redisAppendCommand(redis, "SET lock %d-%d NX PX 10000", (int)getpid(), i);
                pending[n++] = i;
            } else if (due[i] < next)
                next = due[i];
        for (int k = 0; k < n; k++) {
            redisReply *reply = NULL;
            redisGetReply(redis, (void **)&reply);
            if (reply && reply->type == REDIS_REPLY_STATUS) winner = pending[k];
            freeReplyObject(reply);
            due[pending[k]] = clock_now_ns() + 50 * NS_PER_MS;
        }
        if (winner >= 0) {
            int64_t from = clock_now_ns();
            sleep_until(from + HOLD_MS * NS_PER_MS);
            record_hold(shared, from, 0);
            freeReplyObject(redisCommand(redis, "DEL lock"));
        } else if (n == 0)
            sleep_until(next);
    }
}

static void run_pawl_waiters(struct herd_state *shared, const char *url) {
    pawl_client *client;
    pawl_lock *locks[WAITERS_PER_PROCESS];
    pawl_lock *held = NULL;
    if (pawl_open(url, NULL, &client, NULL)) return;

    for (int i = 0; i < WAITERS_PER_PROCESS; i++)
        pawl_acquire_async(client, "lock", NULL, NULL, &locks[i], NULL);
    atomic_fetch_add(&shared->waiting, WAITERS_PER_PROCESS);

    struct pollfd fd = {.fd = pawl_event_fd(client), .events = POLLIN};
    while (!atomic_load(&shared->stop)) {
        pawl_event event = PAWL_EVENT_INIT;
        if (poll(&fd, 1, 50) <= 0 || pawl_next_event(client, &event) != 1) continue;
        held = event.lock;
        if (event.type != PAWL_EVENT_GRANTED) continue;
        int64_t from = clock_now_ns();
        sleep_until(from + HOLD_MS * NS_PER_MS);
        record_hold(shared, from, event.token);
        pawl_release(held, 0, NULL);
        pawl_acquire_async(client, "lock", NULL, NULL, &held, NULL);
    }
}

static int64_t count_requests(int port) {
    char *text = server_redis(port, "INFO commandstats");
    int64_t sum = 0;
    static const char *const sent[] = {
        "cmdstat_set:", "cmdstat_del:", "cmdstat_evalsha:", "cmdstat_eval:", "cmdstat_subscribe:"};
    bool pawl = text && strstr(text, "cmdstat_evalsha:");

    for (size_t i = 0; text && i < sizeof sent / sizeof *sent; i++) {
        /* pawl calls SET and DEL only inside scripts, so they do not count as requests. */
        const char *at = pawl && i < 2 ? NULL : strstr(text, sent[i]);
        if (at) sum += atoll(strchr(at, '=') + 1);
    }
    free(text);
    return sum;
}

static bool all_are_waiting(void *data) {
    return atomic_load(&((struct herd_state *)data)->waiting) == PROCESSES * WAITERS_PER_PROCESS;
}

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    struct herd_state *shared =
        mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED) fixture_fail(fixture, "out of memory");

    pid_t pids[PROCESSES];
    pid_t parent = getpid();
    for (int i = 0; i < PROCESSES; i++)
        if ((pids[i] = fork()) == 0) {
            signal(SIGTERM, SIG_DFL);
            prctl(PR_SET_PDEATHSIG, SIGKILL);
            if (getppid() != parent) _exit(1);
            if (fixture_has_pawl(fixture))
                run_pawl_waiters(shared, redis->url);
            else
                run_naive_waiters(shared, redis->port);
            _exit(0);
        }

    fixture_wait_until(fixture, all_are_waiting, shared, 20000, "the waiters to start");
    fixture_log(fixture, "1,000 clients in four processes wait for the lock");
    fixture_sleep(500); /* exclude the initial requests from the measurement */

    int64_t before = count_requests(redis->port);
    int first = atomic_load(&shared->n_holds);
    fixture_sleep(RUN_MS);

    int turns = atomic_load(&shared->n_holds) - first;
    double requests_per_hold = (double)(count_requests(redis->port) - before) / (turns ? turns : 1);
    atomic_store(&shared->stop, true);
    for (int i = 0; i < PROCESSES; i++)
        waitpid(pids[i], NULL, 0);

    for (int i = first; i < first + turns && i < MAX_HOLDS; i++) {
        struct span *span =
            trace_add_span(fixture_trace(fixture), SPAN_HOLD, "one of 1000", shared->hold[i].from);
        span->to = shared->hold[i].to;
        span->token = shared->hold[i].token;
        span->requested = i ? shared->hold[i - 1].to : span->from;
    }

    fixture_log(fixture, "%d holds of 5 ms in 4 s, with %.1f requests per hold", turns,
                requests_per_hold);
    if (requests_per_hold > 20)
        fixture_violation(fixture, "each handoff costs %.0f requests (%d holds of 5 ms in 4 s)",
                          requests_per_hold, turns);
    if (turns < 10) fixture_violation(fixture, "only %d holds in 4 s", turns);
}

const struct scenario scenario_herd = {
    .name = "herd",
    .title = "a thousand clients wait for one lock",
    .summary = "A thousand clients compete for a lock that is held for 5 ms at a time. Each naive "
               "client polls 20 times per second, and the first request after a release wins.",
    .assumption = "Polling every 50 ms is cheap.",
    .explanation = "Every polling client adds constant load, and grants have no order. pawl queues "
                   "its waiters, and a release notifies only the next one.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .run = run};
