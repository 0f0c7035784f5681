/* queue.c: the line of waiters: with etcdctl and etcd's own lock service in it, long, and next to
 * other names. */
#include "tests/lib/active_clock.h"
#include "tests/system/etcd/common.h"
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/resource.h>
#include <sys/wait.h>

static int wanted_keys;
static bool as_many_keys(void *data) {
    (void)data;
    return locks_keys("/locks/n/") == wanted_keys;
}

static void await_keys(int n) {
    wanted_keys = n;
    assert_true(poll_until(as_many_keys, NULL, 60000));
}

/* Writes `word` into the file "order" when its turn comes, and stays until the file "go" is there.
 */
static pid_t in_line(const char *how, const char *word) {
    char script[2048];
    const char *d = members[0].dir;
    int port = members[0].port;
    if (strcmp(how, "etcdctl") == 0)
        snprintf(script, sizeof script,
                 "ETCDCTL_API=3 exec etcdctl --endpoints=127.0.0.1:%d lock --ttl 60 -- /locks/n "
                 "sh -c 'echo %s >>%s/order; while [ ! -e %s/go ]; do sleep 0.02; done'",
                 port, word, d, d);
    else /* a call of etcd's own lock service, which keeps the key of whoever called; L2xvY2tzL24=
            is /locks/n */
        snprintf(
            script, sizeof script,
            "key=$(curl -s http://127.0.0.1:%d/v3/lock/lock -d '{\"name\":\"L2xvY2tzL24=\"}' | "
            "sed 's/.*\"key\":\"\\([^\"]*\\)\".*/\\1/'); echo %s >>%s/order; "
            "while [ ! -e %s/go ]; do sleep 0.02; done; "
            "exec curl -s http://127.0.0.1:%d/v3/lock/unlock -d \"{\\\"key\\\":\\\"$key\\\"}\" "
            ">/dev/null",
            port, word, d, d, port);
    pid_t pid = fork();
    if (pid == 0) {
        execl("/bin/sh", "sh", "-c", script, NULL);
        _exit(127);
    }
    return pid;
}

static char order[256];
static bool order_is(void *data) {
    char path[96];
    snprintf(path, sizeof path, "%s/order", members[0].dir);
    FILE *file = fopen(path, "r");
    size_t n = file ? fread(order, 1, sizeof order - 1, file) : 0;
    order[n] = 0;
    if (file) fclose(file);
    return strcmp(order, data) == 0;
}

static void await_order(char *words) {
    if (!poll_until(order_is, words, 30000)) fail_msg("%s", order);
}

static void test_one_line_with_etcdctl_and_the_lock_service(void **state) {
    (void)state;
    pawl_client *c = client(url, TTL_MS), *d = client(url, TTL_MS);
    pawl_lock *first = take(c, "n", 0), *ours;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_event event = PAWL_EVENT_INIT;
    pid_t pids[3];
    pids[0] = in_line("etcdctl", "etcdctl");
    await_keys(2);
    pids[1] = in_line("v3lock", "v3lock");
    await_keys(3);
    assert_int_equal(pawl_acquire_async(d, "n", NULL, NULL, &ours, &error), PAWL_OK);
    await_keys(4);
    pids[2] = in_line("etcdctl", "last");
    await_keys(5);
    assert_false(order_is((char *)"etcdctl\n"));
    pawl_release(first, 20000, NULL);
    await_order((char *)"etcdctl\n");
    assert_int_equal(try_it(c, "n", &error), PAWL_EBUSY);
    assert_non_null(strstr(error.message, "another program"));
    shell("touch %s/go", members[0].dir);
    struct pollfd p = {.fd = pawl_event_fd(d), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 20000), 1);
    assert_int_equal(pawl_next_event(d, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    await_order((char *)"etcdctl\nv3lock\n");
    pawl_release(ours, 20000, NULL);
    await_order((char *)"etcdctl\nv3lock\nlast\n");
    for (int i = 0, status; i < 3; i++)
        assert_int_equal(waitpid(pids[i], &status, 0), pids[i]);
    first = take(c, "n", 5000);
    pawl_release(first, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
}

static void test_the_prefix_of_another_program(void **state) {
    (void)state;
    char at[128];
    pawl_error error = PAWL_ERROR_INIT;
    snprintf(at, sizeof at, "etcd://127.0.0.1:%d?prefix=/locks/orders-", members[0].port);
    pawl_client *c = client(at, TTL_MS), *d = client(url, TTL_MS);
    pawl_lock *lock = take(c, "7", 0);
    assert_int_equal(locks_keys("/locks/orders-7/"), 1);
    /* the same lock, written in another way */
    assert_int_equal(try_it(d, "orders-7", &error), PAWL_EBUSY);
    pawl_release(lock, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
}

/* The create revision of one's own key, as the service tells it. */
static int64_t created(void) {
    const char *at = strstr(etcdctl("get --prefix /locks/n/ -w json"), "\"create_revision\":");
    return at ? atoll(at + strlen("\"create_revision\":")) : -1;
}

/* Not that of the read or the release that ended a wait. */
static void test_a_token_is_the_revision_of_ones_own_key(void **state) {
    (void)state;
    char at[sizeof url + 16];
    snprintf(at, sizeof at, "%s?token=revision", url);
    pawl_client *c = client(at, TTL_MS), *d = client(at, TTL_MS), *based = client(url, TTL_MS);
    pawl_lock *lock = take(c, "n", 0), *next;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_event event = PAWL_EVENT_INIT;
    assert_int_equal(pawl_token(lock), created());
    assert_int_equal(pawl_acquire_async(d, "n", NULL, NULL, &next, &error), PAWL_OK);
    await_keys(2);
    for (int i = 0; i < 5; i++)
        etcdctl("put elsewhere %d", i); /* revisions go on meanwhile */
    pawl_release(lock, 20000, NULL);
    struct pollfd p = {.fd = pawl_event_fd(d), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 20000), 1);
    assert_int_equal(pawl_next_event(d, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    await_keys(1);
    assert_int_equal(event.token, created());
    pawl_release(next, 20000, NULL);
    lock = take(based, "n", 5000); /* by itself a base is added, one for all */
    long long base;
    assert_int_equal(sscanf(etcdctl("get --print-value-only /locks/%%token"), "%*s %lld", &base),
                     1);
    assert_true(base > INT64_C(1700000000000000));
    assert_int_equal(pawl_token(lock), base + created());
    pawl_release(lock, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
    pawl_close(based);
}

static int note_tokens(const pawl_entry *entry, void *data) {
    ((int64_t *)data)[entry->held ? 0 : 1] = entry->token;
    return 0;
}

/* Others lift the base while the lock is held: whoever looks is shown the number that the holder
 * has, or none. */
static void test_a_holder_is_shown_with_the_token_that_it_got(void **state) {
    (void)state;
    pawl_client *c = client(url, TTL_MS), *d = client(url, TTL_MS);
    pawl_lock *lock = take(c, "n", 0), *next;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_event event = PAWL_EVENT_INIT;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    int64_t shown[2] = {0}, token = pawl_token(lock);
    assert_int_equal(pawl_acquire_async(d, "n", NULL, NULL, &next, &error), PAWL_OK);
    await_keys(2);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(pawl_inspect(d, i ? NULL : "n", 20000, note_tokens, shown, &error),
                         PAWL_OK);
        assert_int_equal(shown[0], token);
        assert_int_equal(shown[1], 0); /* who waits has none yet */
        assert_int_equal(pawl_tokens_advance(c, 0, 20000, &tokens, &error), PAWL_OK);
    }
    assert_int_equal(pawl_break(c, "n", 0, 20000, &broken, &error), PAWL_OK);
    assert_int_equal(broken.token, token);
    struct pollfd p = {.fd = pawl_event_fd(d), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 20000), 1);
    assert_int_equal(pawl_next_event(d, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_int_equal(pawl_inspect(c, "n", 20000, note_tokens, shown, &error), PAWL_OK);
    /* it had to wait, and the base was lifted meanwhile: not known */
    assert_int_equal(shown[0], 0);
    pawl_release(lock, 20000, NULL);
    pawl_release(next, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
}

static void test_names_that_begin_alike_do_not_meet(void **state) {
    (void)state;
    static const char *const names[] = {"a",    "a/b", "a/b/c", "a0",     "a%2Fb",
                                        "a%2F", "a/",  "/",     "%token", "0"};
    const size_t n = sizeof names / sizeof *names;
    pawl_client *c = client(url, TTL_MS);
    pawl_lock *locks[16];
    for (size_t i = 0; i < n; i++)
        locks[i] = take(c, names[i], 0);
    for (size_t i = 0; i < n; i++)
        assert_int_equal(pawl_release(locks[i], 20000, NULL), PAWL_OK);
    for (size_t i = n; i-- > 0;)
        locks[i] = take(c, names[i], 0);
    for (size_t i = 0; i < n; i++)
        assert_int_equal(pawl_release(locks[i], 20000, NULL), PAWL_OK);
    pawl_close(c);
}

/* --- one that waits --- */

static int count_waiting(const pawl_entry *entry, void *data) {
    *(int *)data += !entry->held;
    return 0;
}

static bool somebody_waits(void *client) {
    int n = 0;
    return pawl_inspect(client, "n", 10000, count_waiting, &n, NULL) == PAWL_OK && n == 1;
}

static struct proxy *way;
static bool asked_anew(void *connections) {
    return proxy_connections(way) > *(int *)connections;
}

static void must_be_granted(pawl_client *c, pawl_lock *lock) {
    pawl_event event = PAWL_EVENT_INIT;
    struct pollfd p = {.fd = pawl_event_fd(c), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 30000), 1);
    assert_int_equal(pawl_next_event(c, &event), 1);
    if (event.type != PAWL_EVENT_GRANTED) fail_msg("event %d: %s", event.type, event.message);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
}

/* Queueing up whose reply comes late makes no second key, and the one that there is leads. */
static void test_queued_twice(void **state) {
    (void)state;
    char at[64];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    way = proxy_start(members[0].port);
    snprintf(at, sizeof at, "etcd://127.0.0.1:%d/locks/", proxy_port(way));
    pawl_client *c = client(at, 60000), *d = client(url, 60000);
    pawl_release(take(c, "warm", 5000), 5000, NULL);
    pawl_lock *lock = take(d, "n", 5000);
    int connections = proxy_connections(way);
    proxy_delay(way, PROXY_TO_CLIENT, 200);
    assert_int_equal(pawl_acquire_async(c, "n", NULL, NULL, &waiting, &error), PAWL_OK);
    assert_true(poll_until(somebody_waits, d, 30000)); /* and does not know it yet */
    proxy_cut(way, false);
    proxy_delay(way, PROXY_TO_CLIENT, 0);
    assert_true(poll_until(asked_anew, &connections, 30000));
    await_keys(2);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
    must_be_granted(c, waiting);
    assert_int_equal(locks_keys("/locks/n/"), 0);
    pawl_close(c);
    pawl_close(d);
    proxy_stop(way);
}

/* Its own key is looked at while it waits: who loses it queues up again. */
static void test_a_place_in_line_that_is_removed(void **state) {
    (void)state;
    char key[256];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    pawl_client *c = client(url, 60000), *d = client(url, 60000);
    pawl_lock *lock = take(d, "n", 5000);
    assert_int_equal(pawl_acquire_async(c, "n", NULL, NULL, &waiting, &error), PAWL_OK);
    await_keys(2);
    snprintf(
        key, sizeof key, "%s",
        etcdctl("get --prefix --keys-only --sort-by CREATE --order DESCEND --limit 1 /locks/n/"));
    key[strcspn(key, "\n")] = 0;
    shell("ETCDCTL_API=3 etcdctl --endpoints 127.0.0.1:%d del '%s' >/dev/null", members[0].port,
          key);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
    must_be_granted(c, waiting);
    pawl_close(c);
    pawl_close(d);
}

/* A key of another program that is longer than what the watch can be told of: who waits behind it
 * looks himself. */
static void test_who_waits_behind_a_long_key_looks_himself(void **state) {
    (void)state;
    char key[2000];
    pawl_acquire_options o = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    pawl_client *c = client(url, 60000);
    o.wait_ms = 60000;
    snprintf(key, sizeof key, "/locks/n/%01880d", 0);
    etcdctl("put %s other", key);
    assert_int_equal(pawl_acquire_async(c, "n", &o, NULL, &waiting, &error), PAWL_OK);
    await_keys(2);
    etcdctl("del %s", key);
    int64_t removed = active_clock_ns();
    must_be_granted(c, waiting);
    /* not the half minute of one that is told */
    assert_in_range(active_elapsed_ms(removed), 0, 10000);
    pawl_close(c);
}

/* --- many --- */

static double asked(void) {
    return metric("grpc_server_started_total", "grpc_method=\"Txn\"") +
           metric("grpc_server_started_total", "grpc_method=\"DeleteRange\"");
}

static void test_each_release_wakes_one(void **state) {
    (void)state;
    const int n = getenv("PAWL_TEST_FULL") ? 1000 : 100;
    struct rlimit limit;
    getrlimit(RLIMIT_NOFILE, &limit);
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
    pawl_client **clients = calloc((size_t)n, sizeof *clients);
    pawl_lock **locks = calloc((size_t)n, sizeof *locks);
    pawl_error error = PAWL_ERROR_INIT;
    for (int i = 0; i < n; i++) { /* each a program of its own, as far as the service can tell */
        clients[i] = client(url, 60000);
        if (i == 0)
            locks[0] = take(clients[0], "n", 0);
        else
            assert_int_equal(pawl_acquire_async(clients[i], "n", NULL, NULL, &locks[i], &error),
                             PAWL_OK);
        if (i % 20 == 0 || i == n - 1) await_keys(i + 1);
    }
    int64_t slowest = 0, token = pawl_token(locks[0]);
    double before = asked();
    /* until all of them rest */
    for (double now; (now = asked()) > before; before = now)
        poll(NULL, 0, 200);
    bool *served = calloc((size_t)n, sizeof *served);
    struct pollfd *p = calloc((size_t)n, sizeof *p);
    for (int i = 1; i < n; i++)
        p[i] = (struct pollfd){.fd = pawl_event_fd(clients[i]), .events = POLLIN};
    p[0].fd = -1;
    for (int holder = 0, turns = 1; turns < n; turns++) {
        int64_t began = active_clock_ns();
        assert_int_equal(pawl_release(locks[holder], 20000, NULL), PAWL_OK);
        assert_int_equal(poll(p, (nfds_t)n, 20000), 1);
        int next = 0;
        while (!p[next].revents)
            next++;
        pawl_event event = PAWL_EVENT_INIT;
        assert_int_equal(pawl_next_event(clients[next], &event), 1);
        assert_int_equal(event.type, PAWL_EVENT_GRANTED);
        assert_true(pawl_token(locks[next]) > token);
        assert_false(served[next]);
        token = pawl_token(locks[next]);
        served[next] = true;
        p[next].fd = -1;
        holder = next;
        int64_t took = active_clock_ns() - began;
        if (took > slowest) slowest = took;
        if (turns == n - 1) pawl_release(locks[holder], 20000, NULL);
    }
    double each = (asked() - before) / n;
    print_message("# %d waiters: %.2f questions for each hand-over, the slowest took %.1f ms\n", n,
                  each, (double)slowest / 1e6);
    /* One release and one request, plus a poll per waiter every 30 s. Waking all would cost n / 2.
     */
    assert_true(each < (benchmark_mode() ? 2.2 : 6));
    assert_elapsed_ms(slowest / NS_PER_MS, 0, 5000);
    for (int i = 0; i < n; i++)
        pawl_close(clients[i]);
    free(clients);
    free(locks);
    free(served);
    free(p);
}

static atomic_llong slowest_ns;

static void *take_turns(void *data) {
    pawl_client *c = client(url, TTL_MS);
    int turns = getenv("PAWL_TEST_FULL") ? 2000 : 300;
    (void)data;
    for (int i = 0; i < turns; i++) {
        int64_t began = active_clock_ns();
        pawl_lock *lock = take(c, "n", 20000);
        int64_t waited = active_clock_ns() - began;
        if (waited > atomic_load(&slowest_ns)) atomic_store(&slowest_ns, waited);
        pawl_release(lock, 20000, NULL);
    }
    pawl_close(c);
    return NULL;
}

static void take_turns_in_three(void) {
    pthread_t threads[3];
    atomic_store(&slowest_ns, 0);
    for (int i = 0; i < 3; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, take_turns, NULL), 0);
    for (int i = 0; i < 3; i++)
        pthread_join(threads[i], NULL);
    print_message("# the slowest of all turns waited %.0f ms\n", (double)slowest_ns / 1e6);
}

/* A waiter must not miss a release that happens just before its watch starts. It would then wait
 * for 30 s. */
static void test_no_hand_over_stalls(void **state) {
    (void)state;
    take_turns_in_three();
    assert_elapsed_ms(slowest_ns / NS_PER_MS, 0, 1000);
}

/* Cut off for longer than its ttl while it waits: what it had there is gone, and it begins anew. */
static void test_a_waiter_whose_lease_ended_is_not_served_with_it(void **state) {
    (void)state;
    char at[64];
    struct proxy *p = proxy_start(members[0].port);
    snprintf(at, sizeof at, "etcd://127.0.0.1:%d/locks/", proxy_port(p));
    pawl_client *c = client(url, TTL_MS), *d = client(at, 6000);
    pawl_lock *lock = take(c, "n", 0), *next;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_event event = PAWL_EVENT_INIT;
    assert_int_equal(pawl_acquire_async(d, "n", NULL, NULL, &next, &error), PAWL_OK);
    await_keys(2);
    proxy_freeze(p, true);
    await_keys(1); /* its lease ended */
    pawl_release(lock, 20000, NULL);
    lock = take(c, "n", 10000); /* nobody stands in line */
    proxy_freeze(p, false);
    await_keys(2);
    struct pollfd f = {.fd = pawl_event_fd(d), .events = POLLIN};
    assert_int_equal(poll(&f, 1, 0), 0);
    pawl_release(lock, 20000, NULL);
    assert_int_equal(poll(&f, 1, 20000), 1);
    assert_int_equal(pawl_next_event(d, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    if (pawl_verify(next, 20000, &error)) fail_msg("%s", error.message);
    pawl_release(next, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
    proxy_stop(p);
}

/* A stream that nobody answers any more is noticed, though nothing on it ever ended. */
static void test_a_deaf_stream_is_noticed(void **state) {
    (void)state;
    char at[96];
    struct proxy *p = proxy_start(members[0].port);
    snprintf(at, sizeof at, "etcd://127.0.0.1:%d,127.0.0.1:%d/locks/", proxy_port(p),
             members[0].port);
    pawl_client *c = client(url, TTL_MS), *d = client(at, TTL_MS);
    pawl_lock *lock = take(c, "n", 0), *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire_async(d, "n", NULL, NULL, &next, &error), PAWL_OK);
    await_keys(2);
    assert_true(stays_held(lock, 300));
    proxy_half_open(p); /* all that stood is silent for ever */
    int64_t began = clock_now_ns();
    pawl_release(lock, 20000, NULL);
    struct pollfd f = {.fd = pawl_event_fd(d), .events = POLLIN};
    assert_int_equal(poll(&f, 1, 25000), 1); /* by itself it would look after 30 s */
    print_message("# served after %.1f s\n", (double)(clock_now_ns() - began) / 1e9);
    pawl_release(next, 20000, NULL);
    pawl_close(c);
    pawl_close(d);
    proxy_stop(p);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_one_line_with_etcdctl_and_the_lock_service, one,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_prefix_of_another_program, one, teardown),
        cmocka_unit_test_setup_teardown(test_a_token_is_the_revision_of_ones_own_key, one,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_holder_is_shown_with_the_token_that_it_got, one,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_names_that_begin_alike_do_not_meet, one, teardown),
        cmocka_unit_test_setup_teardown(test_queued_twice, one, teardown),
        cmocka_unit_test_setup_teardown(test_a_place_in_line_that_is_removed, one, teardown),
        cmocka_unit_test_setup_teardown(test_who_waits_behind_a_long_key_looks_himself, one,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_each_release_wakes_one, one, teardown),
        cmocka_unit_test_setup_teardown(test_no_hand_over_stalls, one, teardown),
        cmocka_unit_test_setup_teardown(test_a_waiter_whose_lease_ended_is_not_served_with_it, one,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_deaf_stream_is_noticed, one, teardown),
    };
    return RUN("etcd: queue", tests);
}
