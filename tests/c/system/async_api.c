/* Drives 10,000 locks from one epoll loop with a limit of 256 descriptors. Every lock must be
 * granted, every loss must be reported exactly once, and no call may block. */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/lib/timing.h"
#include <inttypes.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <unistd.h>

#include <cmocka.h>

enum { LOCKS = 10000, BATCH = 64 };

struct tracked_lock {
    pawl_lock *lock;
    int granted;
    int lost;
    int other_events;
    int64_t token;
};

struct loop {
    pawl_client *client;
    int epoll_fd;
    struct tracked_lock *locks;
    int started;
    int granted;
    int lost;
    int64_t longest_ns;
    const char *longest_call;
};

#define TIMED(loop, call)                                                                          \
    do {                                                                                           \
        int64_t begin_ = clock_now_ns();                                                           \
        call;                                                                                      \
        int64_t elapsed_ = clock_now_ns() - begin_;                                                \
        if (elapsed_ > (loop)->longest_ns) {                                                       \
            (loop)->longest_ns = elapsed_;                                                         \
            (loop)->longest_call = #call;                                                          \
        }                                                                                          \
    } while (0)

static void start_batch(struct loop *loop, const pawl_acquire_options *options) {
    pawl_error error = PAWL_ERROR_INIT;

    for (int i = 0; i < BATCH && loop->started < LOCKS; i++, loop->started++) {
        char name[32];
        struct tracked_lock *tracked = &loop->locks[loop->started];
        int code;
        snprintf(name, sizeof name, "lock:%d", loop->started);
        TIMED(loop, code = pawl_acquire_async(loop->client, name, options, tracked, &tracked->lock,
                                              &error));
        if (code) fail_msg("%s: %s", name, error.message);
    }
}

static void read_events(struct loop *loop) {
    pawl_event event = PAWL_EVENT_INIT;

    for (;;) {
        int got;
        TIMED(loop, got = pawl_next_event(loop->client, &event));
        if (!got) return;
        struct tracked_lock *tracked = event.user;
        assert_ptr_equal(event.lock, tracked->lock);
        if (event.type == PAWL_EVENT_GRANTED) {
            loop->granted++;
            tracked->granted++;
            tracked->token = event.token;
            assert_int_equal(pawl_token(tracked->lock), event.token);
        } else if (event.type == PAWL_EVENT_LOST) {
            loop->lost++;
            tracked->lost++;
            assert_int_equal(event.token, tracked->token);
            assert_int_equal(pawl_check(tracked->lock), PAWL_ELOST);
        } else if (event.type == PAWL_EVENT_DEGRADED || event.type == PAWL_EVENT_RECOVERED) {
            tracked->other_events++;
        } else {
            fail_msg("event %d, code %d: %s", event.type, event.code, event.message);
        }
    }
}

/* Runs the loop until *counter reaches `target` or `ms` have passed. If `start` is given, it also
 * starts the remaining acquires with those options. */
static void run_until(struct loop *loop, const int *counter, int target, int64_t ms,
                      const pawl_acquire_options *start) {
    int64_t deadline = clock_after_ms(clock_now_ns(), ms);
    struct epoll_event event;
    while (*counter < target && clock_now_ns() < deadline) {
        if (start) start_batch(loop, start);
        int busy = start && loop->started < LOCKS;
        if (epoll_wait(loop->epoll_fd, &event, 1,
                       busy ? 0 : clock_poll_ms(clock_now_ns(), deadline)) > 0)
            read_events(loop);
    }
}

static void open_loop(struct loop *loop, const char *url, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    options.ttl_ms = ttl_ms;
    *loop = (struct loop){.locks = calloc(LOCKS, sizeof *loop->locks),
                          .epoll_fd = epoll_create1(EPOLL_CLOEXEC)};
    assert_non_null(loop->locks);
    if (pawl_open(url, &options, &loop->client, &error)) fail_msg("%s: %s", url, error.message);
    struct epoll_event event = {.events = EPOLLIN};
    assert_int_equal(epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, pawl_event_fd(loop->client), &event),
                     0);
}

static void close_loop(struct loop *loop) {
    for (int i = 0; i < loop->started; i++) {
        int code;
        TIMED(loop, code = pawl_release(loop->locks[i].lock, 0, NULL));
        assert_true(code == PAWL_OK || code == PAWL_ELOST);
    }

    pawl_event event = PAWL_EVENT_INIT;

    /* A released lock must produce no more events. */
    assert_int_equal(pawl_next_event(loop->client, &event), 0);
    pawl_close(loop->client);
    close(loop->epoll_fd);
    free(loop->locks);
}

static void expect_each_once(const struct loop *loop, const char *url) {
    for (int i = 0; i < LOCKS; i++) {
        const struct tracked_lock *tracked = &loop->locks[i];
        if (tracked->granted != 1 || tracked->lost != 1)
            fail_msg("%s: lock %d: granted %d times, lost %d times, %d other events", url, i,
                     tracked->granted, tracked->lost, tracked->other_events);
        if (i) assert_true(tracked->token > 0);
    }
}

typedef void lose_fn(void *data);

/* Acquires all locks and then loses them. */
static void grant_and_lose(const char *url, int64_t ttl_ms, int64_t max_hold_ms, lose_fn *lose,
                           void *data) {
    struct loop loop;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;

    options.max_hold_ms = max_hold_ms;
    open_loop(&loop, url, ttl_ms);
    run_until(&loop, &loop.granted, LOCKS, 60000, &options);
    assert_int_equal(loop.granted, LOCKS);

    lose(data);
    run_until(&loop, &loop.lost, LOCKS, 60000, NULL);
    run_until(&loop, &loop.lost, LOCKS + 1, 300, NULL); /* Watch for duplicate events. */
    expect_each_once(&loop, url);
    close_loop(&loop);
    print_message("# %s longest call %.2f ms: %s\n", url, (double)loop.longest_ns / 1e6,
                  loop.longest_call);
    assert_elapsed_ms(loop.longest_ns / NS_PER_MS, 0, 5);
}

static void let_max_hold_expire(void *data) {
    (void)data;
}

/* Guarantees: all-1 */
static void test_mass_expiry_reports_each_loss_once(void **state) {
    (void)state;
    grant_and_lose("mem:", 15000, 3000, let_max_hold_expire, NULL);
}

static void kill_server(void *server) {
    server_kill(server, SIGKILL);
}

/* Guarantees: all-1 */
static void test_redis_crash_reports_each_loss_once(void **state) {
    (void)state;
    struct server server = {0};
    server_start_redis(&server, NULL);
    grant_and_lose(server.url, 6000, 0, kill_server, &server);
    server_stop(&server);
}

static int64_t redis_info(int port, const char *section, const char *key) {
    char *text = server_redis(port, "INFO %s", section);
    char *match = text ? strstr(text, key) : NULL;
    int64_t value = match ? atoll(match + strlen(key)) : 0;
    free(text);
    return value;
}

/* Renewals keep 10,000 locks beyond their TTL with few requests and few connections. */
static void test_redis_renewals_are_batched(void **state) {
    (void)state;
    struct server server = {0};
    struct loop loop;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;

    server_start_redis(&server, NULL);
    open_loop(&loop, server.url, 6000);
    run_until(&loop, &loop.granted, LOCKS, 60000, &options);
    assert_int_equal(loop.granted, LOCKS);

    free(server_redis(server.port, "CONFIG RESETSTAT"));
    int64_t begin = clock_now_ns();
    run_until(&loop, &loop.lost, 1, 7000, NULL); /* This is longer than the TTL. */
    assert_int_equal(loop.lost, 0);

    int64_t requests = redis_info(server.port, "commandstats", "cmdstat_evalsha:calls=") +
                       redis_info(server.port, "commandstats", "cmdstat_eval:calls=");
    int64_t ms = (clock_now_ns() - begin) / NS_PER_MS;
    int64_t clients = redis_info(server.port, "clients", "connected_clients:");
    print_message("# %lld requests in %lld ms to keep %d locks\n", (long long)requests,
                  (long long)ms, LOCKS);

    /* Locks that were acquired slowly are renewed in smaller batches. Without batching, there would
     * be 5,000 requests per second. */
    assert_true(requests * 1000 <= 500 * ms);
    assert_true(clients <= 10); /* This includes the connection that sent INFO. */
    for (int i = 0; i < LOCKS; i++)
        assert_int_equal(pawl_check(loop.locks[i].lock), PAWL_OK);

    pawl_client *other;
    pawl_lock *lock;
    pawl_acquire_options once = PAWL_ACQUIRE_INIT;
    once.wait_ms = 0;
    assert_int_equal(pawl_open(server.url, NULL, &other, &error), PAWL_OK);
    assert_int_equal(pawl_acquire(other, "lock:77", &once, &lock, &error), PAWL_EBUSY);
    pawl_close(other);
    close_loop(&loop);
    server_stop(&server);
}

int main(void) {
    struct rlimit limit = {256, 256};
    if (setrlimit(RLIMIT_NOFILE, &limit)) return 99;
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_mass_expiry_reports_each_loss_once),
                                       cmocka_unit_test(test_redis_crash_reports_each_loss_once),
                                       cmocka_unit_test(test_redis_renewals_are_batched)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
