/* Tests for the queue of waiters, including queues shared with etcd's own lock clients. */
#include "pawl_private.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/system/etcd/common.h"
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/wait.h>

/* Starts another program that acquires the lock, appends `label` to the file "order", and holds the
 * lock until the file "go" exists. */
static pid_t spawn_foreign_waiter(const char *tool, const char *label) {
    char script[2048];
    const char *dir = members[0].dir;
    int port = members[0].port;

    if (strcmp(tool, "etcdctl") == 0)
        snprintf(script, sizeof script,
                 "ETCDCTL_API=3 exec etcdctl --endpoints=127.0.0.1:%d lock --ttl 60 -- /locks/n sh "
                 "-c 'echo %s >>%s/order; while [ ! -e %s/go ]; do sleep 0.02; done'",
                 port, label, dir, dir);
    else /* Use etcd's lock service. L2xvY2tzL24= is "/locks/n" in base64. */
        snprintf(script, sizeof script,
                 "key=$(curl -s http://127.0.0.1:%d/v3/lock/lock -d '{\"name\":\"L2xvY2tzL24=\"}' "
                 "| sed 's/.*\"key\":\"\\([^\"]*\\)\".*/\\1/'); echo %s >>%s/order; while [ ! -e "
                 "%s/go ]; do sleep 0.02; done; exec curl -s http://127.0.0.1:%d/v3/lock/unlock -d "
                 "\"{\\\"key\\\":\\\"$key\\\"}\" >/dev/null",
                 port, label, dir, dir, port);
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

static void wait_for_order(char *expected) {
    if (!poll_until(order_is, expected, 30000)) fail_msg("unexpected order of holders: %s", order);
}

/* Guarantees: etcd-1 */
static void test_queue_is_shared_with_etcdctl_and_lock_service(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_lock *first = must_acquire(client, "n", 0);
    pawl_lock *queued;
    pawl_error error = PAWL_ERROR_INIT;
    pid_t pids[3];

    pids[0] = spawn_foreign_waiter("etcdctl", "etcdctl");
    wait_for_keys(2);
    pids[1] = spawn_foreign_waiter("v3lock", "v3lock");
    wait_for_keys(3);
    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &queued, &error), PAWL_OK);
    wait_for_keys(4);

    pids[2] = spawn_foreign_waiter("etcdctl", "last");
    wait_for_keys(5);
    assert_false(order_is((char *)"etcdctl\n"));

    pawl_release(first, 20000, NULL);
    wait_for_order((char *)"etcdctl\n");
    assert_int_equal(try_and_release(client, "n", &error), PAWL_EBUSY);
    assert_non_null(strstr(error.message, "another program"));

    shell("touch %s/go", members[0].dir);
    wait_for_grant(other_client, 20000);
    wait_for_order((char *)"etcdctl\nv3lock\n");

    pawl_release(queued, 20000, NULL);
    wait_for_order((char *)"etcdctl\nv3lock\nlast\n");
    for (int i = 0, status; i < 3; i++)
        assert_int_equal(waitpid(pids[i], &status, 0), pids[i]);
    first = must_acquire(client, "n", 5000);
    pawl_release(first, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
}

/* Guarantees: etcd-1 */
static void test_prefix_parameter_is_used_verbatim(void **state) {
    (void)state;
    char client_url[128];
    pawl_error error = PAWL_ERROR_INIT;

    snprintf(client_url, sizeof client_url, "etcd://127.0.0.1:%d?prefix=/locks/orders-",
             members[0].port);
    pawl_client *client = open_client(client_url, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "7", 0);
    assert_int_equal(count_lock_keys("/locks/orders-7/"), 1);

    /* A different split of prefix and name refers to the same lock. */
    assert_int_equal(try_and_release(other_client, "orders-7", &error), PAWL_EBUSY);
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
}

static int64_t holder_create_revision(void) {
    const char *field = strstr(etcdctl("get --prefix /locks/n/ -w json"), "\"create_revision\":");
    return field ? atoll(field + strlen("\"create_revision\":")) : -1;
}

/* A waiter's token must not depend on the revision at which its wait ended. */
/* Guarantees: etcd-12 */
static void test_token_derives_from_create_revision(void **state) {
    (void)state;
    char client_url[sizeof url + 16];

    snprintf(client_url, sizeof client_url, "%s?token=revision", url);
    pawl_client *client = open_client(client_url, TTL_MS);
    pawl_client *other_client = open_client(client_url, TTL_MS);
    pawl_client *default_client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_token(lock), holder_create_revision());
    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);

    for (int i = 0; i < 5; i++)
        etcdctl("put elsewhere %d", i); /* Advance the store's revision. */
    pawl_release(lock, 20000, NULL);
    int64_t token = wait_for_grant(other_client, 20000);
    wait_for_keys(1);
    assert_int_equal(token, holder_create_revision());

    pawl_release(next, 20000, NULL);
    /* Without token=revision, the stored base is added to the revision. */
    lock = must_acquire(default_client, "n", 5000);
    long long base;
    assert_int_equal(sscanf(etcdctl("get --print-value-only /locks/%%token"), "%*s %lld", &base),
                     1);
    assert_true(base > INT64_C(1700000000000000));
    assert_int_equal(pawl_token(lock), base + holder_create_revision());

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
    pawl_close(default_client);
}

static int record_tokens(const pawl_entry *entry, void *data) {
    ((int64_t *)data)[entry->held ? 0 : 1] = entry->token;
    return 0;
}

/* If the base is raised while a lock is held, inspection must show the original token or none. */
static void test_inspect_shows_granted_token_after_advance(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    int64_t shown[2] = {0};
    int64_t token = pawl_token(lock);

    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(
            pawl_inspect(other_client, i ? NULL : "n", 20000, record_tokens, shown, &error),
            PAWL_OK);
        assert_int_equal(shown[0], token);
        assert_int_equal(shown[1], 0); /* A waiter has no token yet. */
        assert_int_equal(pawl_tokens_advance(client, 0, 20000, &tokens, &error), PAWL_OK);
    }

    assert_int_equal(pawl_break(client, "n", 0, 20000, &broken, &error), PAWL_OK);
    assert_int_equal(broken.token, token);
    wait_for_grant(other_client, 20000);
    assert_int_equal(pawl_inspect(client, "n", 20000, record_tokens, shown, &error), PAWL_OK);

    /* The base changed while this holder waited, so its token cannot be reconstructed. */
    assert_int_equal(shown[0], 0);
    pawl_release(lock, 20000, NULL);
    pawl_release(next, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
}

static void test_names_with_common_prefix_are_independent(void **state) {
    (void)state;
    static const char *const names[] = {"a",    "a/b", "a/b/c", "a0",     "a%2Fb",
                                        "a%2F", "a/",  "/",     "%token", "0"};
    const size_t n = sizeof names / sizeof *names;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_lock *locks[16];
    for (size_t i = 0; i < n; i++)
        locks[i] = must_acquire(client, names[i], 0);
    for (size_t i = 0; i < n; i++)
        assert_int_equal(pawl_release(locks[i], 20000, NULL), PAWL_OK);
    for (size_t i = n; i-- > 0;)
        locks[i] = must_acquire(client, names[i], 0);
    for (size_t i = 0; i < n; i++)
        assert_int_equal(pawl_release(locks[i], 20000, NULL), PAWL_OK);
    pawl_close(client);
}

struct reconnect {
    struct proxy *proxy;
    int previous_connections;
};

static bool has_reconnected(void *data) {
    const struct reconnect *reconnect = data;
    return proxy_connections(reconnect->proxy) > reconnect->previous_connections;
}

static void wait_and_release(pawl_client *client, pawl_lock *lock) {
    wait_for_grant(client, 30000);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
}

/* The reply to the first request is lost. The retry must reuse the key that it created. */
static void test_retried_request_queues_only_once(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, 60000);
    pawl_client *other_client = open_client(url, 60000);

    pawl_release(must_acquire(client, "warm", 5000), 5000, NULL);
    pawl_lock *lock = must_acquire(other_client, "n", 5000);
    struct reconnect reconnect = {proxy, proxy_connections(proxy)};
    proxy_delay(proxy, PROXY_TO_CLIENT, 200);
    assert_int_equal(pawl_acquire_async(client, "n", NULL, NULL, &waiting, &error), PAWL_OK);

    /* The key now exists, but the proxy is still delaying the reply. */
    assert_true(poll_until(has_one_waiter, other_client, 30000));
    proxy_cut(proxy, false);
    proxy_delay(proxy, PROXY_TO_CLIENT, 0);
    assert_true(poll_until(has_reconnected, &reconnect, 30000));
    wait_for_keys(2);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);

    wait_and_release(client, waiting);
    assert_int_equal(count_lock_keys("/locks/n/"), 0);
    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

static void test_waiter_requeues_after_its_key_is_deleted(void **state) {
    (void)state;
    char key[256];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    pawl_client *client = open_client(url, 60000);
    pawl_client *other_client = open_client(url, 60000);
    pawl_lock *lock = must_acquire(other_client, "n", 5000);

    assert_int_equal(pawl_acquire_async(client, "n", NULL, NULL, &waiting, &error), PAWL_OK);
    wait_for_keys(2);
    snprintf(
        key, sizeof key, "%s",
        etcdctl("get --prefix --keys-only --sort-by CREATE --order DESCEND --limit 1 /locks/n/"));
    key[strcspn(key, "\n")] = 0;
    etcdctl("del '%s'", key);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);

    wait_and_release(client, waiting);
    pawl_close(client);
    pawl_close(other_client);
}

static void test_waiter_polls_if_key_is_too_long_to_watch(void **state) {
    (void)state;
    char key[2000];
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *waiting;
    pawl_client *client = open_client(url, 60000);

    options.wait_ms = 60000;
    snprintf(key, sizeof key, "/locks/n/%01880d", 0);
    etcdctl("put %s other", key);
    assert_int_equal(pawl_acquire_async(client, "n", &options, NULL, &waiting, &error), PAWL_OK);
    wait_for_keys(2);

    etcdctl("del %s", key);
    int64_t removed = active_clock_ns();
    wait_and_release(client, waiting);

    /* A waiter that relied on a watch would check only after 30 s. */
    assert_in_range(active_elapsed_ms(removed), 0, 10000);
    pawl_close(client);
}

static double lock_request_count(void) {
    return count_requests("Txn") + count_requests("DeleteRange");
}

/* Guarantees: etcd-19 */
static void test_release_wakes_one_waiter(void **state) {
    (void)state;
    const int n = 100; /* bench/run measures 1,000 waiters, which needs an idle machine. */
    struct rlimit limit;

    getrlimit(RLIMIT_NOFILE, &limit);
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
    pawl_client **clients = calloc((size_t)n, sizeof *clients);
    pawl_lock **locks = calloc((size_t)n, sizeof *locks);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 600000; /* Without a limit, a waiter gives up if its first reply is late. */
    for (int i = 0; i < n; i++) { /* Separate clients simulate separate processes. */
        clients[i] = open_client(url, 60000);
        if (i == 0)
            locks[0] = must_acquire(clients[0], "n", 0);
        else
            assert_int_equal(pawl_acquire_async(clients[i], "n", &options, NULL, &locks[i], &error),
                             PAWL_OK);
        if (i % 20 == 0 || i == n - 1) wait_for_keys(i + 1);
    }

    int64_t slowest = 0;
    int64_t token = pawl_token(locks[0]);
    double before = lock_request_count();

    bool *served = calloc((size_t)n, sizeof *served);
    struct pollfd *event_fds = calloc((size_t)n, sizeof *event_fds);
    for (int i = 1; i < n; i++)
        event_fds[i] = (struct pollfd){.fd = pawl_event_fd(clients[i]), .events = POLLIN};
    event_fds[0].fd = -1;

    for (int holder = 0, turns = 1; turns < n; turns++) {
        int64_t started_ns = active_clock_ns();
        assert_int_equal(pawl_release(locks[holder], 20000, NULL), PAWL_OK);
        assert_int_equal(poll(event_fds, (nfds_t)n, 20000), 1);
        int next = 0;
        while (!event_fds[next].revents)
            next++;
        pawl_event event = PAWL_EVENT_INIT;
        assert_int_equal(pawl_next_event(clients[next], &event), 1);
        assert_int_equal(event.type, PAWL_EVENT_GRANTED);
        assert_true(pawl_token(locks[next]) > token);
        assert_false(served[next]);
        token = pawl_token(locks[next]);
        served[next] = true;
        event_fds[next].fd = -1;
        holder = next;
        int64_t elapsed_ns = active_clock_ns() - started_ns;
        if (elapsed_ns > slowest) slowest = elapsed_ns;
        if (turns == n - 1) pawl_release(locks[holder], 20000, NULL);
    }

    double requests_per_handover = (lock_request_count() - before) / n;
    print_message("# %d waiters: %.2f requests per handover, the slowest took %.1f ms\n", n,
                  requests_per_handover, (double)slowest / 1e6);

    /* A handover costs two requests, and each waiter polls every 30 s. Waking all waiters would
     * cost n / 2 requests. */
    assert_true(requests_per_handover < 6);
    assert_elapsed_ms(slowest / NS_PER_MS, 0, 5000);

    for (int i = 0; i < n; i++)
        pawl_close(clients[i]);
    free(clients);
    free(locks);
    free(served);
    free(event_fds);
}

static bool has_watch(void *data) {
    (void)data;
    return metric("etcd_debugging_mvcc_watcher_total", "") > 0;
}

static bool has_more_lock_requests(void *before) {
    return lock_request_count() > *(double *)before;
}

/* An overloaded member makes all waiters reconnect, so that must not add much load. */
static void test_reconnected_waiter_raises_token_base_only_for_its_grant(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *waiter = open_client_via(proxy, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(holder, "n", 20000);
    pawl_lock *next;
    assert_int_equal(pawl_acquire_async(waiter, "n", NULL, NULL, &next, NULL), PAWL_OK);
    assert_true(poll_until(has_watch, NULL, 30000));

    int reads = count_requests("Range"); /* Only the token base is read this way. */
    double requests = lock_request_count();
    proxy_cut(proxy, false);
    assert_true(poll_until(has_more_lock_requests, &requests, 60000));
    assert_int_equal(count_requests("Range"), reads);

    pawl_release(lock, 20000, NULL);
    wait_and_release(waiter, next);
    assert_true(count_requests("Range") > reads);
    pawl_close(holder);
    pawl_close(waiter);
    proxy_stop(proxy);
}

static atomic_llong slowest_ns;

static void *contend(void *data) {
    pawl_client *client = open_client(url, TTL_MS);
    int turns = getenv("PAWL_TEST_FULL") ? 2000 : 300;
    (void)data;

    for (int i = 0; i < turns; i++) {
        int64_t started_ns = active_clock_ns();
        pawl_lock *lock = must_acquire(client, "n", 20000);
        int64_t waited = active_clock_ns() - started_ns;
        if (waited > atomic_load(&slowest_ns)) atomic_store(&slowest_ns, waited);
        pawl_release(lock, 20000, NULL);
    }

    pawl_close(client);
    return NULL;
}

static void run_three_contenders(void) {
    pthread_t threads[3];
    atomic_store(&slowest_ns, 0);
    for (int i = 0; i < 3; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, contend, NULL), 0);
    for (int i = 0; i < 3; i++)
        pthread_join(threads[i], NULL);
    print_message("# the longest wait took %.0f ms\n", (double)slowest_ns / 1e6);
}

/* A waiter must not miss a release that happens just before its watch starts. It would then wait
 * for 30 s. */
static void test_waiter_never_misses_a_release(void **state) {
    (void)state;
    run_three_contenders();
    assert_elapsed_ms(slowest_ns / NS_PER_MS, 0, 1000);
}

/* The waiter is disconnected for longer than its TTL, so etcd deletes its key. */
static void test_waiter_requeues_after_its_lease_expires(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client(url, TTL_MS);
    pawl_client *other_client = open_client_via(proxy, 6000);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_event event = PAWL_EVENT_INIT;

    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);
    proxy_freeze(proxy, true);
    wait_for_keys(1); /* The waiter's lease has expired. */

    pawl_release(lock, 20000, NULL);
    lock = must_acquire(client, "n", 10000); /* The queue is empty. */
    proxy_freeze(proxy, false);
    wait_for_keys(2);

    struct pollfd events = {.fd = pawl_event_fd(other_client), .events = POLLIN};
    assert_int_equal(poll(&events, 1, 0), 0);
    pawl_release(lock, 20000, NULL);
    assert_int_equal(poll(&events, 1, 20000), 1);
    assert_int_equal(pawl_next_event(other_client, &event), 1);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    if (pawl_verify(next, 20000, &error)) fail_msg("%s", error.message);

    pawl_release(next, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

static void test_half_open_watch_stream_is_detected(void **state) {
    (void)state;
    char client_url[96];
    struct proxy *proxy = proxy_start(members[0].port);

    snprintf(client_url, sizeof client_url, "etcd://127.0.0.1:%d,127.0.0.1:%d/locks/",
             proxy_port(proxy), members[0].port);
    pawl_client *client = open_client(url, TTL_MS);
    pawl_client *other_client = open_client(client_url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);
    assert_true(stays_held(lock, 300));

    proxy_half_open(proxy); /* Existing connections stay open but deliver nothing. */
    int64_t started_ns = clock_now_ns();
    pawl_release(lock, 20000, NULL);
    struct pollfd events = {.fd = pawl_event_fd(other_client), .events = POLLIN};
    assert_int_equal(poll(&events, 1, 25000), 1); /* The fallback poll would take 30 s. */

    print_message("# the lock was granted after %.1f s\n",
                  (double)(clock_now_ns() - started_ns) / 1e9);
    pawl_release(next, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

static atomic_bool stream_fails;

/* Replaces the libc function. Only the watch stream needs a periodic timer. */
__attribute__((visibility("default"))) int timerfd_settime(int fd, int flags,
                                                           const struct itimerspec *value,
                                                           struct itimerspec *ret_old) {
    if (!stream_fails || !value->it_interval.tv_sec)
        return (int)syscall(SYS_timerfd_settime, fd, flags, value, ret_old);
    errno = EINVAL;
    return -1;
}

/* Guarantees: etcd-19 */
static void test_queued_waiter_polls_while_watch_stream_is_down(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_client *other_client = open_client_via(proxy, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 20000);
    pawl_lock *next;

    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, NULL), PAWL_OK);
    wait_for_keys(2);

    stream_fails = true;
    proxy_cut(proxy, false);
    assert_true(stays_held(lock, 1500)); /* The waiter reconnects and finds the lock busy. */
    pawl_release(lock, 20000, NULL);
    wait_for_grant(other_client, 25000); /* A waiter with a watch would check after 30 s. */
    stream_fails = false;

    pawl_release(next, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

static bool has_turnstile(void *data) {
    (void)data;
    return count_lock_keys("/locks/n#0/") == 1;
}

static bool has_scanned(void *until) {
    return count_requests("Txn") >= *(int *)until;
}

/* Guarantees: set-2 */
static void test_semaphore_waiter_writes_nothing(void **state) {
    (void)state;
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *waiter;
    options.slots = 2;

    must_acquire(holder, "n", 20000);
    must_acquire(holder, "n#2", 20000);
    assert_int_equal(pawl_acquire_async(client, "n", &options, NULL, &waiter, NULL), PAWL_OK);
    assert_true(poll_until(has_turnstile, NULL, 20000));

    /* A stall longer than the turnstile's ttl would cause a few writes, but not one per scan. */
    double proposals = metric("etcd_server_proposals_committed_total", "");
    int until = count_requests("Txn") + 40;
    assert_true(poll_until(has_scanned, &until, 60000));
    assert_true(metric("etcd_server_proposals_committed_total", "") - proposals < 10);

    pawl_close(client);
    pawl_close(holder);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_queue_is_shared_with_etcdctl_and_lock_service),
        WITH_ONE_MEMBER(test_prefix_parameter_is_used_verbatim),
        WITH_ONE_MEMBER(test_token_derives_from_create_revision),
        WITH_ONE_MEMBER(test_inspect_shows_granted_token_after_advance),
        WITH_ONE_MEMBER(test_names_with_common_prefix_are_independent),
        WITH_ONE_MEMBER(test_retried_request_queues_only_once),
        WITH_ONE_MEMBER(test_waiter_requeues_after_its_key_is_deleted),
        WITH_ONE_MEMBER(test_waiter_polls_if_key_is_too_long_to_watch),
        WITH_ONE_MEMBER(test_release_wakes_one_waiter),
        WITH_ONE_MEMBER(test_reconnected_waiter_raises_token_base_only_for_its_grant),
        WITH_ONE_MEMBER(test_semaphore_waiter_writes_nothing),
        WITH_ONE_MEMBER(test_waiter_never_misses_a_release),
        WITH_ONE_MEMBER(test_waiter_requeues_after_its_lease_expires),
        WITH_ONE_MEMBER(test_half_open_watch_stream_is_detected),
        WITH_ONE_MEMBER(test_queued_waiter_polls_while_watch_stream_is_down),
    };

    return RUN("etcd: queue", tests);
}
