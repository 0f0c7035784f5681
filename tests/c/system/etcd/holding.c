/* Tests for renewal, loss detection and cleanup of held locks on a single member. */
#include "tests/c/lib/active_clock.h"
#include "tests/c/system/etcd/common.h"
#include <poll.h>
#include <pthread.h>
#include <sys/resource.h>

#define SHORT_TTL_MS 6000

/* Guarantees: etcd-18 */
static void test_lease_is_renewed_and_revoked_on_close(void **state) {
    (void)state;
    pawl_client *client = open_client(url, SHORT_TTL_MS);
    pawl_client *other_client = open_client(url, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_error error = PAWL_ERROR_INIT;

    assert_true(stays_held(lock, SHORT_TTL_MS + 1000));
    assert_int_equal(try_and_release(other_client, "n", &error), PAWL_EBUSY);
    assert_int_equal(pawl_verify(lock, 20000, &error), PAWL_OK);
    assert_int_equal(pawl_release(lock, 20000, &error), PAWL_OK);

    close_with_long_timeouts(client);
    close_with_long_timeouts(other_client);
    assert_int_equal(count_leases(), 0);
}

/* Guarantees: etcd-18 */
static void test_closing_the_client_frees_its_locks(void **state) {
    (void)state;
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *other = open_client(url, LONG_TTL_MS);
    must_acquire(holder, "n", 20000);
    close_with_long_timeouts(holder);
    /* The timeout is much shorter than the TTL, so expiry cannot cause this result. */
    must_acquire(other, "n", 20000);
    pawl_close(other);
}

static pawl_lock *must_acquire_fixed(pawl_client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.fixed = 1;
    options.wait_ms = 20000;
    assert_int_equal(pawl_acquire(client, "n", &options, &lock, NULL), PAWL_OK);
    return lock;
}

/* Guarantees: etcd-6 */
static void test_fixed_holder_notices_deleted_key(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire_fixed(client);

    /* Moving the key to another lease is not a deletion. */
    assert_int_equal(pawl_extend(lock, LONG_TTL_MS, 20000, NULL), PAWL_OK);
    assert_true(stays_held(lock, 200));

    etcdctl("del --prefix /locks/n/");
    assert_true(lost_within(lock, 20000));
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_ELOST);
    pawl_close(client);
}

static void test_dead_waiter_for_a_fixed_lease_expires_with_the_client_ttl(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *waiter = open_client_via(proxy, TTL_MS);
    pawl_lock *held = must_acquire(holder, "n", 20000);

    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.fixed = 1;
    options.ttl_ms = 100 * LONG_TTL_MS;
    assert_int_equal(pawl_acquire_async(waiter, "n", &options, NULL, &lock, NULL), PAWL_OK);
    wait_for_keys(2);
    proxy_cut(proxy, true);
    pawl_close(waiter);

    assert_int_equal(pawl_release(held, 20000, NULL), PAWL_OK);
    must_acquire(holder, "n", 60000);
    pawl_close(holder);
    proxy_stop(proxy);
}

/* The unanswered request only creates a lease, so it cannot have removed the key. */
static void test_retry_of_delayed_release_does_not_hide_a_loss(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    pawl_lock *lock = must_acquire_fixed(client);
    assert_true(stays_held(lock, 200));

    proxy_half_open(proxy);
    etcdctl("del --prefix /locks/n/");
    assert_int_equal(pawl_release_after(lock, 1, 60000, NULL), PAWL_ELOST);

    pawl_lock_unref(lock);
    pawl_close(client);
    proxy_stop(proxy);
}

static bool has_deleted_more(void *count) {
    return count_requests("DeleteRange") > *(int *)count;
}

/* The lease alone would keep the key for etcd's minimum TTL. */
static void test_running_client_ends_a_delayed_release(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire_fixed(client);
    int deletions = count_requests("DeleteRange");

    assert_int_equal(pawl_release_after(lock, 100, 60000, NULL), PAWL_OK);
    pawl_lock_unref(lock);
    assert_true(poll_until(has_deleted_more, &deletions, 30000));
    assert_true(poll_until(has_no_lock_keys, NULL, 30000));
    pawl_close(client);
}

static void *extend_lock(void *lock) {
    pawl_extend(lock, LONG_TTL_MS, 60000, NULL);
    return NULL;
}

static bool store_has_changed(void *revision) {
    return store_revision() > *(int64_t *)revision;
}

/* Guarantees: set-8 */
static void test_late_reply_to_extension_does_not_end_a_delayed_release(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    pawl_lock *lock = must_acquire_fixed(client);
    int64_t revision = store_revision();

    pthread_t thread;
    proxy_delay(proxy, PROXY_TO_CLIENT, 1000);
    assert_int_equal(pthread_create(&thread, NULL, extend_lock, lock), 0);
    assert_true(poll_until(store_has_changed, &revision, 60000));

    /* The release uses another connection, and overtakes the reply. */
    proxy_delay(proxy, PROXY_TO_CLIENT, 0);
    assert_int_equal(pawl_release_after(lock, LONG_TTL_MS, 60000, NULL), PAWL_OK);
    pthread_join(thread, NULL);
    assert_false(poll_until(has_no_lock_keys, NULL, 1500));

    pawl_lock_unref(lock);
    pawl_close(client);
    proxy_stop(proxy);
}

/* Guarantees: etcd-6 */
static void test_holder_notices_deleted_key(void **state) {
    (void)state;
    pawl_client *client = open_client(url, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *other = must_acquire(client, "other", 0);
    pawl_error error = PAWL_ERROR_INIT;

    /* The holder starts to watch its key at the first renewal. */
    assert_true(stays_held(lock, SHORT_TTL_MS / 3 + 500));
    etcdctl("del --prefix /locks/n/");

    /* The lease is still valid, so a renewal would not detect the deletion. */
    assert_true(lost_within(lock, 20000));
    assert_int_equal(pawl_release(lock, 20000, &error), PAWL_ELOST);
    assert_non_null(strstr(error.message, "removed from the service"));
    assert_true(stays_held(other, 100)); /* This lock shares the lease. */

    lock = must_acquire(client, "n", 0);
    /* Delete the key before it is watched. */
    etcdctl("del --prefix /locks/n/");
    assert_true(lost_within(lock, 20000));

    pawl_release(lock, 20000, NULL);
    assert_int_equal(pawl_release(other, 20000, &error), PAWL_OK);
    pawl_close(client);
}

/* Guarantees: etcd-6 */
static void test_holder_notices_key_deleted_while_disconnected(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);

    assert_true(stays_held(lock, SHORT_TTL_MS / 3 + 500));
    proxy_cut(proxy, true);
    etcdctl("del --prefix /locks/n/");
    proxy_cut(proxy, false);

    /* The holder verifies its lock when the new watch starts. */
    assert_true(lost_within(lock, 20000));
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    proxy_stop(proxy);
}

static double request_count(const char *method) {
    return metric("grpc_server_msg_received_total", method);
}

static void wait_for_requests(const char *method, double n, pawl_lock *held) {
    for (int i = 0; request_count(method) < n; i++) {
        assert_true(i < 300);
        assert_true(stays_held(held, 100));
    }
}

/* Guarantees: etcd-6 */
static void test_break_frees_lock_and_notifies_holder(void **state) {
    (void)state;
    pawl_client *client = open_client(url, SHORT_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);

    shell("\"$PAWL_BIN\" break --json -u '%s' n | grep -q '\"free_in_ms\":0,\"hint\":\"the old "
          "holder is notified immediately, or'",
          url);
    shell("\"$PAWL_BIN\" run -u '%s' n true", url);
    assert_true(lost_within(lock, 20000)); /* The holder notices at its first renewal. */

    lock = must_acquire(client, "n", 0);
    shell("\"$PAWL_BIN\" break -u '%s' n | grep -q 'free now; the old holder is notified "
          "immediately, or'",
          url);
    shell("\"$PAWL_BIN\" break --json -u '%s' n | grep -q '\"broken\":false,.*\"hint\":null'", url);
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

/* Guarantees: etcd-6 */
static void test_holder_notices_revoked_lease_before_next_renewal(void **state) {
    (void)state;
    char id[LEASE_ID_SIZE] = "";
    pawl_client *client = open_client(url, 24000);
    pawl_lock *lock = must_acquire(client, "n", 0);

    wait_for_requests("\"Watch\"", 1, lock);
    get_only_lease(id);
    etcdctl("lease revoke %s", id);
    assert_true(lost_within(lock, 20000));

    /* The watch must have reported the loss before the second renewal. Creating the client's first
     * lease also sends a keep-alive. */
    assert_true(request_count("\"LeaseKeepAlive\"") <= 2);
    pawl_release(lock, 20000, NULL);
    lock = must_acquire(client, "n", 0); /* This creates a new lease. */
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

/* Acquiring a lock does not renew the shared lease, so it must not extend the deadline. */
static void test_lock_inherits_deadline_of_shared_lease(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *first = must_acquire(client, "first", 0);

    assert_true(stays_held(first, 1500));
    pawl_lock *second = must_acquire(client, "second", 0);
    assert_in_range(pawl_remaining_ms(second), 1, LONG_TTL_MS - 1400);

    int64_t first_ms = pawl_remaining_ms(first);
    assert_true(pawl_remaining_ms(second) <= first_ms + 1);
    pawl_release(first, 20000, NULL);
    pawl_release(second, 20000, NULL);
    pawl_close(client);
}

static void test_acquire_with_lost_reply_is_cleaned_up(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    pawl_client *other_client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(client, "other", 0);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *pending;

    options.wait_ms = LONG_TTL_MS;
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    assert_int_equal(pawl_acquire_async(client, "n", &options, NULL, &pending, NULL), PAWL_OK);
    wait_for_keys(1); /* The server executed the request. */
    assert_no_event(client);
    pawl_release(pending, 0, NULL);

    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);

    /* The timeout is much shorter than the TTL, so expiry cannot cause this result. */
    assert_true(poll_until(has_no_lock_keys, NULL, 30000));
    lock = must_acquire(other_client, "n", 0);
    pawl_release(lock, 20000, NULL);
    close_with_long_timeouts(client);
    close_with_long_timeouts(other_client);
    assert_int_equal(count_leases(), 0);
    proxy_stop(proxy);
}

static bool key_ends_with(const char *suffix) {
    char key[512];
    snprintf(key, sizeof key, "%s", etcdctl("get --prefix --keys-only /locks/n/"));
    key[strcspn(key, "\n")] = 0;
    return strlen(key) > strlen(suffix) && strcmp(key + strlen(key) - strlen(suffix), suffix) == 0;
}

/* Deleted keys stay in etcd's index until compaction, so new key names would slow down the lock. */
static void test_reacquired_lock_reuses_its_key(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    pawl_lock *not_granted;
    int64_t token = 0;

    for (int i = 0; i < 3; i++) {
        lock = must_acquire(client, "n", 0);
        assert_true(key_ends_with("-1"));
        assert_true(pawl_token(lock) > token);
        token = pawl_token(lock);
        assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
        assert_int_equal(try_and_release(other_client, "n", &error), PAWL_OK);
    }

    options.wait_ms = 300;
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    assert_int_equal(pawl_acquire(client, "n", &options, &not_granted, &error), PAWL_EUNREACHABLE);

    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    /* A request of the failed attempt may still arrive, so this grant needs a different key. */
    lock = must_acquire(client, "n", 30000);
    assert_true(key_ends_with("-2"));
    assert_true(pawl_token(lock) > token);

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

static void test_failed_try_leaves_no_key_or_lease(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_error error = PAWL_ERROR_INIT;

    for (int i = 0; i < 5; i++) {
        pawl_client *other_client = open_client(url, TTL_MS);
        assert_int_equal(try_and_release(other_client, "n", &error), PAWL_EBUSY);
        close_with_long_timeouts(other_client);
    }

    assert_int_equal(count_lock_keys("/locks/"), 1);
    assert_int_equal(count_leases(), 1);
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

static char last_warning[512];
static void record_warning(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type == PAWL_EVENT_WARNING)
        snprintf(last_warning, sizeof last_warning, "%s", event->message);
}

static pawl_lock *acquire_with_observer(int64_t ttl_ms, pawl_client **ret) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    options.ttl_ms = ttl_ms;
    options.observe = record_warning;
    *last_warning = 0;
    if (pawl_open(url, &options, ret, &error)) fail_msg("%s", error.message);
    return must_acquire(*ret, "n", 0);
}

static void test_ttl_is_raised_to_server_minimum_with_warning(void **state) {
    (void)state;
    pawl_client *client;

    server_stop(&members[0]);
    server_start_etcd(&members[0], (const char *const[]){"--heartbeat-interval=200",
                                                         "--election-timeout=4000", NULL});
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d/locks/", members[0].port);
    int64_t started_ns = clock_now_ns();
    pawl_lock *lock = acquire_with_observer(5000, &client);
    assert_non_null(strstr(last_warning, "the server's minimum of 6 s"));

    int64_t remaining_ms = pawl_remaining_ms(lock);
    assert_true(remaining_ms <= 6000);
    assert_true(remaining_ms + (clock_now_ns() - started_ns) / NS_PER_MS > 5100);

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    lock = acquire_with_observer(15000, &client);
    assert_string_equal(last_warning, "");

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

static void test_short_ttl_causes_warning(void **state) {
    (void)state;
    pawl_client *client;
    pawl_lock *lock = acquire_with_observer(4000, &client);

    assert_non_null(strstr(last_warning, "use 5 s or more"));
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    lock = acquire_with_observer(5000, &client);
    assert_string_equal(last_warning, "");

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

/* The command ignores SIGTERM, so pawl must use SIGKILL before the lease can expire. */
/* Guarantees: etcd-3 */
static void test_command_is_killed_before_expiry_if_server_hangs(void **state) {
    (void)state;
    char log_path[96];
    char text[1024] = "";
    char line[32] = "";
    char last[32] = "";
    snprintf(log_path, sizeof log_path, "%s/timestamps", members[0].dir);
    snprintf(text, sizeof text,
             "%s run -t 9s -u '%s' n -- sh -c 'trap \"\" TERM; while :; do date +%%s%%6N >>%s; "
             "sleep 0.1; done' 2>/dev/null; echo $?",
             getenv("PAWL_BIN"), url, log_path);
    FILE *run = popen(text, "r");
    assert_non_null(run);
    assert_true(poll_until(file_exists, log_path, 20000));
    poll(NULL, 0, 1500); /* Pause the server between two renewals. */
    int64_t paused_at_us = clock_wall_us();
    int64_t started_ns = clock_now_ns();
    int64_t active_started_ns = active_clock_ns();
    server_kill(&members[0], SIGSTOP);
    assert_non_null(fgets(text, sizeof text, run));
    pclose(run);
    server_kill(&members[0], SIGCONT);
    FILE *file = fopen(log_path, "r");
    assert_non_null(file);
    while (fgets(line, sizeof line, file))
        strcpy(last, line);
    fclose(file);
    assert_string_equal(text, "122\n");
    /* Allow for time in which the whole machine was stalled. */
    int64_t stalled_us =
        (clock_now_ns() - started_ns - (active_clock_ns() - active_started_ns)) / 1000;
    assert_in_range(atoll(last), paused_at_us, paused_at_us + 9000000 + stalled_us);

    pawl_client *next = open_client(url, TTL_MS);
    must_acquire(next, "n", 60000);
    pawl_close(next);
}

/* Another program can write a key that is longer than pawl's key buffers. */
static void test_break_deletes_long_foreign_key(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_error error = PAWL_ERROR_INIT;

    shell("ETCDCTL_API=3 etcdctl --endpoints=127.0.0.1:%d put \"/locks/n/$(head -c 3000 /dev/zero "
          "| tr '\\0' k)\" v >/dev/null",
          members[0].port);
    assert_int_equal(try_and_release(client, "n", &error), PAWL_EBUSY);
    if (pawl_break(client, "n", 0, 20000, &broken, &error)) fail_msg("%s", error.message);

    assert_true(broken.was_held);
    assert_int_equal(try_and_release(client, "n", &error), PAWL_OK);
    pawl_close(client);
}

static int append_entry(const pawl_entry *entry, void *data) {
    char *text = data;
    sprintf(text + strlen(text), "%s %s, ", entry->name, entry->held ? "held" : "waits");
    return 0;
}

static const char *describe_locks(pawl_client *client, const char *name) {
    static char text[1024];
    pawl_error error = PAWL_ERROR_INIT;
    *text = 0;
    if (pawl_inspect(client, name, 20000, append_entry, text, &error))
        fail_msg("%s", error.message);
    return text;
}

static void must_break(pawl_client *client, const char *name) {
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_break(client, name, 0, 20000, &broken, &error)) fail_msg("%s", error.message);
    assert_true(broken.was_held);
}

/* The client has one connection, on which its renewals succeed. `isolate` keeps it from opening a
 * second one for its watches. */
static void check_break_is_noticed_without_a_watch(void (*isolate)(struct proxy *, bool on)) {
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, SHORT_TTL_MS);
    pawl_client *admin = open_client(url, LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *kept = must_acquire(client, "kept", 20000);
    pawl_lock *writer = must_acquire(client, "writer", 20000);
    pawl_lock *reader;

    options.shared = 1;
    assert_int_equal(pawl_acquire(client, "reader", &options, &reader, NULL), PAWL_OK);
    assert_int_equal(pawl_connect(admin, 20000, NULL), PAWL_OK);
    assert_false(lost_within(kept, 0) || lost_within(writer, 0) || lost_within(reader, 0));

    isolate(proxy, true);
    must_break(admin, "writer");
    must_break(admin, "reader");
    bool noticed = lost_within(writer, SHORT_TTL_MS) && lost_within(reader, SHORT_TTL_MS);
    isolate(proxy, false);

    assert_true(noticed);
    assert_int_equal(pawl_check(kept), PAWL_OK);
    pawl_close(client);
    pawl_close(admin);
    proxy_stop(proxy);
}

/* Guarantees: etcd-7 */
static void test_holder_notices_break_if_new_connections_are_refused(void **state) {
    (void)state;
    check_break_is_noticed_without_a_watch(proxy_refuse);
}

static void exhaust_descriptors(struct proxy *proxy, bool on) {
    static struct rlimit saved;
    (void)proxy;
    if (on) assert_int_equal(getrlimit(RLIMIT_NOFILE, &saved), 0);

    struct rlimit limit = saved;
    if (on) {
        int lowest_free = dup(STDOUT_FILENO);
        close(lowest_free);
        limit.rlim_cur = (rlim_t)lowest_free;
    }
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
}

/* Guarantees: etcd-7 */
static void test_holder_notices_break_at_its_descriptor_limit(void **state) {
    (void)state;
    check_break_is_noticed_without_a_watch(exhaust_descriptors);
}

/* Nothing renews a fixed lease, so its holder needs checks of its own. */
/* Guarantees: etcd-7 */
static void test_fixed_holder_notices_break_without_a_watch(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, TTL_MS);
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(try_and_release(client, "n", &error), PAWL_OK);
    proxy_refuse(proxy, true);
    pawl_lock *lock = must_acquire_fixed(client);
    etcdctl("del --prefix /locks/n/");

    assert_true(lost_within(lock, TTL_MS));
    assert_int_equal(pawl_release(lock, 20000, &error), PAWL_ELOST);
    assert_non_null(strstr(error.message, "removed from the service"));
    pawl_close(client);
    proxy_stop(proxy);
}

static bool has_watchers(void *count) {
    return metric("etcd_debugging_mvcc_watcher_total", "") == *(int *)count;
}

/* Guarantees: etcd-11 */
static void test_release_cancels_the_watch(void **state) {
    (void)state;
    enum { N = 6 };
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *locks[N];

    options.fixed = 1;
    for (int i = 0; i < N; i++) {
        char name[] = {(char)('a' + i), '\0'};
        assert_int_equal(pawl_acquire(client, name, &options, &locks[i], NULL), PAWL_OK);
    }
    assert_true(poll_until(has_watchers, &(int){N}, 30000));

    assert_int_equal(pawl_release(locks[0], 20000, NULL), PAWL_OK);
    for (int i = 1; i < N; i++) {
        assert_int_equal(pawl_release_after(locks[i], LONG_TTL_MS, 20000, NULL), PAWL_OK);
        pawl_lock_unref(locks[i]);
    }
    assert_true(poll_until(has_watchers, &(int){0}, 30000));
    pawl_close(client);
}

/* Any key under a lock's prefix blocks it, even if the rest of the key is empty or contains '/'.
 * Listings must group such keys by lock, and skip keys that belong to no lock. */
static void test_foreign_keys_are_listed_and_can_be_broken(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_error error = PAWL_ERROR_INIT;

    etcdctl("put /locks/ foreign");
    etcdctl("put /locks/nightly/ foreign");
    assert_int_equal(try_and_release(client, "nightly", &error), PAWL_EBUSY);
    assert_string_equal(describe_locks(client, "nightly"), "nightly held, ");
    assert_string_equal(describe_locks(client, NULL), "nightly held, ");

    must_break(client, "nightly");
    assert_int_equal(try_and_release(client, "nightly", &error), PAWL_OK);
    etcdctl("put /locks/n/sub/x foreign");
    etcdctl("put /locks/n!a/x foreign");
    etcdctl("put /locks/n/a foreign");
    assert_string_equal(describe_locks(client, NULL), "n held, n waits, n!a held, ");

    must_break(client, "n");
    assert_string_equal(etcdctl("get --prefix --keys-only /locks/n/"), "/locks/n/a\n\n");
    pawl_close(client);
}

/* A few dozen large records would exceed the size limit of a reply. */
static void test_listing_does_not_read_guard_records(void **state) {
    (void)state;
    enum { RECORD_SIZE = 1000000 };
    shell("head -c %d /dev/zero >%s/record", RECORD_SIZE, members[0].dir);
    etcdctl("put /locks/%%guard/resource/ <%s/record", members[0].dir);

    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    must_acquire(client, "!before", 20000);
    must_acquire(client, "after", 20000);
    assert_string_equal(describe_locks(client, NULL), "!before held, after held, ");
    assert_true(proxy_bytes(proxy, PROXY_TO_CLIENT) < RECORD_SIZE);

    pawl_close(client);
    proxy_stop(proxy);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_break_deletes_long_foreign_key),
        WITH_ONE_MEMBER(test_foreign_keys_are_listed_and_can_be_broken),
        WITH_ONE_MEMBER(test_listing_does_not_read_guard_records),
        WITH_ONE_MEMBER(test_lease_is_renewed_and_revoked_on_close),
        WITH_ONE_MEMBER(test_closing_the_client_frees_its_locks),
        WITH_ONE_MEMBER(test_fixed_holder_notices_deleted_key),
        WITH_ONE_MEMBER(test_dead_waiter_for_a_fixed_lease_expires_with_the_client_ttl),
        WITH_ONE_MEMBER(test_retry_of_delayed_release_does_not_hide_a_loss),
        WITH_ONE_MEMBER(test_late_reply_to_extension_does_not_end_a_delayed_release),
        WITH_ONE_MEMBER(test_running_client_ends_a_delayed_release),
        WITH_ONE_MEMBER(test_holder_notices_deleted_key),
        WITH_ONE_MEMBER(test_holder_notices_key_deleted_while_disconnected),
        WITH_ONE_MEMBER(test_holder_notices_break_if_new_connections_are_refused),
        WITH_ONE_MEMBER(test_holder_notices_break_at_its_descriptor_limit),
        WITH_ONE_MEMBER(test_fixed_holder_notices_break_without_a_watch),
        WITH_ONE_MEMBER(test_release_cancels_the_watch),
        WITH_ONE_MEMBER(test_break_frees_lock_and_notifies_holder),
        WITH_ONE_MEMBER(test_holder_notices_revoked_lease_before_next_renewal),
        WITH_ONE_MEMBER(test_lock_inherits_deadline_of_shared_lease),
        WITH_ONE_MEMBER(test_acquire_with_lost_reply_is_cleaned_up),
        WITH_ONE_MEMBER(test_reacquired_lock_reuses_its_key),
        WITH_ONE_MEMBER(test_failed_try_leaves_no_key_or_lease),
        WITH_ONE_MEMBER(test_command_is_killed_before_expiry_if_server_hangs),
        WITH_ONE_MEMBER(test_ttl_is_raised_to_server_minimum_with_warning),
        WITH_ONE_MEMBER(test_short_ttl_causes_warning),
    };

    return RUN("etcd: holding", tests);
}
