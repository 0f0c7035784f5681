/* Tests that waiters are served in order without polling, and that a failed client does not block
 * the queue. */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/contenders.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

static struct server server;
static pawl_client *client;
static pawl_error error = PAWL_ERROR_INIT;
static struct contenders *group;
static struct contender_options waiter_options;
static bool full;

static int setup(void **state) {
    (void)state;
    error = (pawl_error)PAWL_ERROR_INIT;
    server_start_redis(&server, NULL);
    assert_ok(pawl_open(server.url, NULL, &client, &error));
    group = contenders_new();
    waiter_options =
        (struct contender_options){.url = server.url, .name = "n", .ttl_ms = 10000, .hold_ms = 1};
    return 0;
}

static int teardown(void **state) {
    (void)state;
    contenders_free(group);
    pawl_close(client);
    server_stop(&server);
    return 0;
}

static pawl_lock *acquire_lock(void) {
    pawl_lock *lock;
    assert_ok(pawl_acquire(client, "n", NULL, &lock, &error));
    return lock;
}

static int64_t ms_since(int64_t start_ns) {
    return (clock_now_ns() - start_ns) / NS_PER_MS;
}

static bool queue_has_length(void *n) {
    return server_redis_int(server.port, "ZCARD pawl:%%q:n") == *(int *)n;
}

/* Starts n waiters one at a time, so that their order in the queue is known. */
static void enqueue_waiters(int n) {
    int length = (int)server_redis_int(server.port, "ZCARD pawl:%%q:n");
    for (int i = 0; i < n; i++) {
        contenders_add(group, &waiter_options);
        length++;
        assert_true(poll_until(queue_has_length, &length, 10000));
    }
}

static int count_expired_keys(void) {
    static const char field[] = "\nexpired_keys:";
    char *info = server_redis(server.port, "INFO stats");
    assert_non_null(info);

    int n = atoi(strstr(info, field) + strlen(field));
    free(info);
    return n;
}

/* Returns whether a later waiter was served first. Asserts that tokens follow the grants. */
static bool was_overtaken(const struct contender *waiter) {
    bool overtaken = false;
    for (const struct contender *later = waiter + 1; later < group->member + group->n; later++) {
        if (!later->order) continue;

        bool was_first = later->order < waiter->order;
        assert_true(was_first ? later->token < waiter->token : later->token > waiter->token);
        overtaken |= was_first;
    }
    return overtaken;
}

/* Asserts that the waiters served so far held the lock one at a time, and in order. The test itself
 * lets the lock expire `n_expiries` times. Any other expiry is a handover that a waiter missed on a
 * stalled machine, which costs that waiter its position. */
static void assert_served_in_order(int n_expiries) {
    int n_overtaken = 0;
    for (int i = 0; i < group->n; i++)
        if (group->member[i].order) n_overtaken += was_overtaken(&group->member[i]);

    if (n_overtaken) assert_true(n_overtaken <= count_expired_keys() - n_expiries);
    assert_int_equal(group->overlaps, 0);
}

static bool no_keys(void *data) {
    (void)data;
    return server_redis_int(server.port, "EXISTS pawl:n pawl:%%q:n") == 0;
}

/* Guarantees: redis-1 redis-8 */
static void test_waiters_are_served_in_order(void **state) {
    (void)state;
    int n = full ? 40 : 12;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(n);
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, n, 10000));
    assert_served_in_order(0);
    assert_true(poll_until(no_keys, NULL, 10000));
}

static void test_order_is_kept_across_long_holds(void **state) {
    (void)state;
    skip_unless(full, "takes 15 s; set PAWL_TEST_FULL=1");
    pawl_lock *lock = acquire_lock();
    waiter_options.hold_ms = 3000;
    enqueue_waiters(5);
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 5, 20000));
    assert_served_in_order(0);
}

/* Guarantees: redis-9 */
static void test_waiters_do_not_poll(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    int64_t start = clock_now_ns();
    enqueue_waiters(8);

    int64_t before = count_script_calls(&server);
    poll(NULL, 0, 2500); /* Count the requests made during this interval. */
    int64_t requests = count_script_calls(&server) - before;

    /* On a slow machine the periodic check of each waiter, and a renewal, may have fallen due. */
    assert_in_range(requests, 0, 1 + (8 + 1) * (ms_since(start) / 3000));
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 8, 10000));
}

static void test_handover_needs_few_requests(void **state) {
    (void)state;
    int turns = full ? 100 : 25, n = 8;
    waiter_options.turns = turns;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(n);

    int64_t requests = count_script_calls(&server),
            messages = count_calls(&server, "cmdstat_publish");
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, n * turns, 20000));
    requests = count_script_calls(&server) - requests;
    messages = count_calls(&server, "cmdstat_publish") - messages;
    print_message("# %.2f requests and %.2f notifications per handover\n",
                  (double)requests / (n * turns), (double)messages / (n * turns));
    assert_true(requests <= 4 * n * turns);

    /* A handover notifies only the first two waiters, however long the queue is. */
    assert_true(messages <= 2 * (n * turns + count_expired_keys()) + n);
    assert_int_equal(group->overlaps, 0);
}

static void test_dead_waiters_are_skipped(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(8);

    for (int i = 0; i < 3; i++)
        contenders_kill(group, i, SIGKILL);
    contenders_kill(group, 5, SIGKILL);
    free(server_redis(server.port, "PING")); /* Let the server notice the closed connections. */
    int64_t start = active_clock_ns();
    assert_ok(pawl_release(lock, 10000, &error));

    /* The release itself removed the first three and handed the lock to the fourth. */
    assert_in_range(server_redis_int(server.port, "ZCARD pawl:%%q:n"), 0, 4);
    assert_true(contenders_await_grants(group, 4, 10000));
    assert_elapsed_ms(active_elapsed_ms(start), 0, 1200);
    assert_served_in_order(0);
}

/* The delay is the 500 ms handover timeout, not the TTL. The paused waiter is served last. */
/* Guarantees: redis-8 */
static void test_paused_waiter_delays_queue_briefly(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(3);

    contenders_kill(group, 0, SIGSTOP);
    int64_t start = clock_now_ns(), active_time = active_clock_ns();
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 1, 10000));

    int64_t elapsed_ms = ms_since(start);
    active_time = active_elapsed_ms(active_time);
    if (elapsed_ms < 400 || active_time > latency_limit_ms(1200))
        fail_msg("expected a delay of about 500 ms, got %lld", (long long)elapsed_ms);
    assert_true(contenders_await_grants(group, 2, 10000));
    assert_served_in_order(1);

    contenders_kill(group, 0, SIGCONT);
    assert_true(contenders_await_grants(group, 3, 10000));
    assert_int_equal(group->member[0].order, 3);
}

static void test_queue_advances_past_two_paused_waiters(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(3);

    contenders_kill(group, 0, SIGSTOP);
    contenders_kill(group, 1, SIGSTOP);
    assert_ok(pawl_release(lock, 10000, &error));

    /* The third waiter is not notified. It retries by itself after about 5 s. */
    assert_true(contenders_await_grants(group, 1, (int)latency_limit_ms(8000)));
    assert_int_equal(group->member[2].order, 1);
}

/* Guarantees: redis-7 */
static void test_waiters_proceed_after_holder_dies(void **state) {
    (void)state;
    int n = full ? 100 : 25;
    waiter_options.ttl_ms = 4000;
    waiter_options.hold_ms = 600000;
    contenders_add(group, &waiter_options);
    assert_true(contenders_await_grants(group, 1, 10000));
    waiter_options.hold_ms = 1;
    enqueue_waiters(n);
    atomic_store(&group->holders, 0);
    contenders_kill(group, 0, SIGKILL);
    int64_t killed_ns = clock_now_ns();
    int64_t remaining_ms = server_redis_int(server.port, "PTTL pawl:n");
    assert_in_range(remaining_ms, 1, waiter_options.ttl_ms);

    assert_true(contenders_await_grants(group, 1 + n, 30000));
    int64_t waited_ms = (group->member[1].granted_ns - killed_ns) / NS_PER_MS;
    assert_elapsed_ms(waited_ms, remaining_ms - 1, waiter_options.ttl_ms + 600);
    assert_served_in_order(1);
}

static void test_waiters_survive_flushall(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *holder;
    pawl_lock *lock;
    options.ttl_ms = 6000;
    assert_ok(pawl_open(server.url, &options, &holder, &error));
    assert_ok(pawl_acquire(holder, "n", NULL, &lock, &error));

    int64_t token = pawl_token(lock), start = clock_now_ns();
    enqueue_waiters(4);
    free(server_redis(server.port, "FLUSHALL"));
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};

    /* The next renewal detects the loss, within a third of the TTL. */
    assert_int_equal(poll(&lost, 1, (int)latency_limit_ms(4000)), 1);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_true(contenders_await_grants(group, 4, (int)latency_limit_ms(9000)));
    print_message("# all served %lld ms after FLUSHALL\n", (long long)ms_since(start));

    for (int i = 0; i < 4; i++)
        assert_true(group->member[i].token > token);
    assert_int_equal(group->overlaps, 0);
    pawl_release(lock, 0, NULL);
    pawl_close(holder);
}

static void test_waiters_survive_killed_subscriptions(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(4);

    free(server_redis(server.port, "CLIENT KILL TYPE pubsub"));
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 4, (int)latency_limit_ms(4000)));
    assert_int_equal(group->overlaps, 0);
}

static bool is_lost(void *lock) {
    return pawl_check(lock) == PAWL_ELOST;
}

static void test_waiters_survive_restart_without_data(void **state) {
    (void)state;
    pawl_lock *lock = acquire_lock();
    int64_t token = pawl_token(lock);
    enqueue_waiters(4);

    server_restart(&server);
    assert_true(contenders_await_grants(group, 4, (int)latency_limit_ms(9000)));

    for (int i = 0; i < 4; i++)
        assert_true(group->member[i].token > token);
    assert_int_equal(group->overlaps, 0);
    assert_true(poll_until(is_lost, lock, (int)latency_limit_ms(6000)));
    assert_int_equal(pawl_release(lock, 10000, &error), PAWL_ELOST);
}

static void test_lock_survives_restart_with_data(void **state) {
    (void)state;
    static const char *const durable[] = {"--appendonly", "yes", "--appendfsync", "always", NULL};
    pawl_close(client);
    server_stop(&server);
    server_start_redis(&server, durable);
    assert_ok(pawl_open(server.url, NULL, &client, &error));
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(4);

    server_restart(&server);
    assert_ok(pawl_verify(lock, 10000, &error)); /* The client has to reconnect. */
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 4, (int)latency_limit_ms(9000)));
    assert_int_equal(group->overlaps, 0);
}

/* A pattern subscriber makes dead waiters appear connected. Each then costs one handover timeout.
 */
static void test_pattern_subscriber_does_not_block_queue(void **state) {
    (void)state;
    int fd = server_connect(server.port);
    dprintf(fd, "PSUBSCRIBE *\r\n");
    pawl_lock *lock = acquire_lock();
    enqueue_waiters(4);

    contenders_kill(group, 0, SIGKILL);
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 3, 10000));
    assert_served_in_order(1);
    close(fd);
}

/* Guarantees: redis-1 redis-9 */
static void test_first_waiter_polls_foreign_lock(void **state) {
    (void)state;
    free(server_redis(server.port, "SET pawl:n foreign NX PX 60000"));
    enqueue_waiters(3);

    int64_t before = count_script_calls(&server), start = clock_now_ns();
    poll(NULL, 0, 1000); /* Measure the request rate. Only the first waiter should poll. */
    int64_t requests = count_script_calls(&server) - before;
    if (requests * 1000 > 25 * ms_since(start))
        fail_msg("the waiters polled too often: %lld requests", (long long)requests);
    free(server_redis(server.port, "DEL pawl:n"));

    /* The limit is below the 5 s periodic retry, so only polling can meet it. */
    assert_true(contenders_await_grants(group, 3, (int)latency_limit_ms(4000)));
    assert_served_in_order(0);
}

#define PERMISSIONS                                                                                \
    "+info +evalsha +eval +time +exists +get +getrange +set +incr +del +pexpire +pttl +zadd "      \
    "+zrem +zrange +zrank"

static void use_acl_user(const char *more_permissions) {
    char line[512];
    static char url[64];
    snprintf(line, sizeof line, "ACL SETUSER app reset on >pw ~pawl:* " PERMISSIONS " %s",
             more_permissions);
    free(server_redis(server.port, "%s", line));
    snprintf(url, sizeof url, "redis://app:pw@127.0.0.1:%d", server.port);
    waiter_options.url = url;
}

static void test_waiters_poll_without_subscribe_permission(void **state) {
    (void)state;
    use_acl_user("");
    pawl_lock *lock = acquire_lock();

    for (int i = 0; i < 2; i++)
        contenders_add(group, &waiter_options);
    int64_t start = clock_now_ns(), before = count_script_calls(&server), requests;

    do {
        poll(NULL, 0, 2000);
        requests = count_script_calls(&server) - before;
    } while (requests < 4 && ms_since(start) < latency_limit_ms(2000));
    assert_in_range(requests, 4, 60 * ms_since(start) / 1000);
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, 2, 10000));
    assert_int_equal(group->overlaps, 0);
}

/* The release frees the lock, and the waiter acquires it at its next periodic retry. */
static void test_release_works_without_publish_permission(void **state) {
    (void)state;
    use_acl_user("+subscribe resetchannels &pawl:*");
    contenders_add(group, &waiter_options);
    assert_true(contenders_await_grants(group, 1, 10000));
    waiter_options.hold_ms = 3000;
    contenders_add(group, &waiter_options);
    assert_true(contenders_await_grants(group, 2, 10000));
    waiter_options.url = server.url;
    waiter_options.hold_ms = 1;
    enqueue_waiters(1);
    assert_true(contenders_await_grants(group, 3, (int)latency_limit_ms(8000)));
    assert_int_equal(group->overlaps, 0);
    assert_int_equal(group->member[1].code, PAWL_OK);
}

static void test_simultaneous_clients_do_not_starve(void **state) {
    (void)state;
    waiter_options.hold_ms = 10;
    int64_t start = clock_now_ns(), active_time = active_clock_ns();

    for (int i = 0; i < 16; i++)
        contenders_add(group, &waiter_options);
    assert_true(contenders_await_grants(group, 16, 20000));
    int64_t first = INT64_MAX, end = 0,
            stalled_ms = ms_since(start) - active_elapsed_ms(active_time);

    for (int i = 0; i < 16; i++) {
        first = group->member[i].granted_ns < first ? group->member[i].granted_ns : first;
        end = group->member[i].granted_ns > end ? group->member[i].granted_ns : end;
    }

    if (end - first > (latency_limit_ms(2000) + stalled_ms) * NS_PER_MS)
        fail_msg("the last grant came %lld ms after the first",
                 (long long)((end - first) / NS_PER_MS));
    assert_int_equal(group->overlaps, 0);
}

/* Mixes four multi-threaded clients with many single-threaded ones. */
static void test_many_waiters_are_all_served(void **state) {
    (void)state;
    int threads = full ? 250 : 25, processes = full ? 300 : 20, n = 4 * threads + processes;
    pawl_lock *lock = acquire_lock();
    waiter_options.threads = threads;

    for (int i = 0; i < 4; i++)
        contenders_add(group, &waiter_options);
    waiter_options.threads = 0;

    for (int i = 0; i < processes; i++)
        contenders_add(group, &waiter_options);

    /* The threads of a client queue locally, so each client has one entry on the server. */
    int queued = 4 + processes;
    assert_true(poll_until(queue_has_length, &queued, 60000));
    int64_t start = clock_now_ns(), requests = count_script_calls(&server);
    assert_ok(pawl_release(lock, 10000, &error));
    assert_true(contenders_await_grants(group, n, 60000));
    requests = count_script_calls(&server) - requests;
    print_message("# %d waiters: %lld ms, %.2f requests each\n", n, (long long)ms_since(start),
                  (double)requests / n);
    assert_true(requests < 4 * n);
    assert_int_equal(group->overlaps, 0);
    assert_true(poll_until(no_keys, NULL, 10000));
}

/* --- Cancellation that races with a handover --- */

static int cancel_fd, waiter_code;
static pawl_client *waiter;
static pawl_lock *waiter_lock;

static void *acquire_cancellable(void *data) {
    (void)data;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.cancel_fd = cancel_fd;
    waiter_code = pawl_acquire(waiter, "n", &options, &waiter_lock, NULL);
    return NULL;
}

static void spin(int64_t ns) {
    for (int64_t end = clock_now_ns() + ns; clock_now_ns() < end;) {
    }
}

static void test_cancel_during_handover_leaves_no_keys(void **state) {
    (void)state;
    int rounds = full ? 1000 : 200, held = 0, one = 1;
    assert_ok(pawl_open(server.url, NULL, &waiter, &error));
    cancel_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);

    for (int i = 0; i < rounds; i++) {
        pawl_lock *lock = acquire_lock();
        pthread_t thread;
        eventfd_t drained;
        assert_int_equal(pthread_create(&thread, NULL, acquire_cancellable, NULL), 0);
        assert_true(poll_until(queue_has_length, &one, 10000));
        int64_t cancel_delay_ns = random_between(-300000, 1200000);
        if (i == 0) { /* The first two rounds force each outcome once. */
            eventfd_write(cancel_fd, 1);
        } else if (i == 1) {
            pawl_release(lock, 0, NULL);
        } else if (cancel_delay_ns < 0) {
            eventfd_write(cancel_fd, 1);
            spin(-cancel_delay_ns);
            pawl_release(lock, 0, NULL);
        } else {
            pawl_release(lock, 0, NULL);
            spin(cancel_delay_ns);
            eventfd_write(cancel_fd, 1);
        }
        pthread_join(thread, NULL);
        if (i == 0) pawl_release(lock, 0, NULL);
        eventfd_read(cancel_fd, &drained);
        if (waiter_code == PAWL_OK) {
            held++;
            assert_ok(pawl_verify(waiter_lock, 10000, &error));
            assert_ok(pawl_release(waiter_lock, 10000, &error));
        } else {
            assert_int_equal(waiter_code, PAWL_ECANCELLED);
        }
        if (!poll_until(no_keys, NULL, 10000))
            fail_msg("round %d: the lock or queue key remains after acquire returned %d", i,
                     waiter_code);
    }

    print_message("# the waiter acquired the lock in %d of %d rounds\n", held, rounds);
    assert_true(held > 0 && held < rounds);
    close(cancel_fd);
    pawl_close(waiter);
}

int main(int argc, char **argv) {
    contenders_main(argc, argv);
    full = getenv("PAWL_TEST_FULL") != NULL;
    const struct CMUnitTest tests[] = {
        CASE(waiters_are_served_in_order),
        CASE(order_is_kept_across_long_holds),
        CASE(waiters_do_not_poll),
        CASE(handover_needs_few_requests),
        CASE(dead_waiters_are_skipped),
        CASE(paused_waiter_delays_queue_briefly),
        CASE(queue_advances_past_two_paused_waiters),
        CASE(waiters_proceed_after_holder_dies),
        CASE(waiters_survive_flushall),
        CASE(waiters_survive_killed_subscriptions),
        CASE(waiters_survive_restart_without_data),
        CASE(lock_survives_restart_with_data),
        CASE(pattern_subscriber_does_not_block_queue),
        CASE(first_waiter_polls_foreign_lock),
        CASE(waiters_poll_without_subscribe_permission),
        CASE(release_works_without_publish_permission),
        CASE(simultaneous_clients_do_not_starve),
        CASE(many_waiters_are_all_served),
        CASE(cancel_during_handover_leaves_no_keys),
    };
    return cmocka_run_group_tests_name("redis queue", tests, NULL, NULL);
}
