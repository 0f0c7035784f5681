/* Tests for many requests in flight, slow replies and forked clients. */
#include "tests/c/system/etcd/common.h"
#include <poll.h>
#include <sys/wait.h>

enum { N_LOCKS = 300, N_BACKLOG = 2000, MAX_CONNECTIONS = 10 };

static pawl_lock *locks[N_BACKLOG];

static void start_acquiring(pawl_client *client, pawl_lock *ret[], int n) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = LONG_TTL_MS;

    for (int i = 0; i < n; i++) {
        char name[16];
        snprintf(name, sizeof name, "n%d", i);
        assert_int_equal(pawl_acquire_async(client, name, &options, NULL, &ret[i], NULL), PAWL_OK);
    }
}

static void wait_for_grants(pawl_client *client, int n) {
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    for (int granted = 0; granted < n;) {
        assert_int_equal(poll(&events, 1, 60000), 1);
        for (pawl_event event = PAWL_EVENT_INIT; pawl_next_event(client, &event);) {
            if (event.type == PAWL_EVENT_FAILED) fail_msg("%s", event.message);
            granted += event.type == PAWL_EVENT_GRANTED;
        }
    }
}

static void release_all(pawl_lock *held[]) {
    for (int i = 0; i < N_LOCKS; i++)
        assert_int_equal(pawl_release(held[i], 60000, NULL), PAWL_OK);
}

static void cycle_all(pawl_client *client) {
    start_acquiring(client, locks, N_LOCKS);
    wait_for_grants(client, N_LOCKS);
    release_all(locks);
}

static void test_concurrent_cycles_take_two_requests_each(void **state) {
    (void)state;
    pawl_client *client = open_client(url, 10 * LONG_TTL_MS); /* A renewal would verify locks. */
    cycle_all(client);

    /* A connection may also raise the token base, and conflict with another one in doing so. */
    assert_in_range(count_requests("Txn"), N_LOCKS, N_LOCKS + 2 * MAX_CONNECTIONS);
    assert_int_equal(count_requests("DeleteRange"), N_LOCKS);
    pawl_close(client);
}

static void test_close_frees_many_locks_by_revoking_their_lease(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    start_acquiring(client, locks, N_LOCKS);
    wait_for_grants(client, N_LOCKS);
    close_with_long_timeouts(client);

    assert_true(poll_until(has_no_lock_keys, NULL, 30000));
    assert_true(count_requests("DeleteRange") < N_LOCKS);
}

/* At this latency, the releases would take longer than pawl_close may block. */
static void test_close_frees_a_backlog_of_releases(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    start_acquiring(client, locks, N_BACKLOG);
    wait_for_grants(client, N_BACKLOG);

    proxy_delay(proxy, PROXY_TO_SERVER, 600);
    for (int i = 0; i < N_BACKLOG; i++)
        pawl_release(locks[i], 0, NULL);
    pawl_close(client);
    proxy_stop(proxy);
    assert_int_equal(count_leases(), 0);
}

static void test_queued_acquires_are_not_sent_with_a_revoked_lease(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    pawl_release(must_acquire(client, "first", 60000), 60000, NULL);

    char id[LEASE_ID_SIZE];
    get_only_lease(id);
    etcdctl("lease revoke %s", id);

    proxy_freeze(proxy, true);
    start_acquiring(client, locks, N_BACKLOG);
    proxy_freeze(proxy, false);
    wait_for_grants(client, 1);

    assert_in_range(metric("grpc_server_handled_total", "NotFound"), 0, N_BACKLOG * 3 / 4);
    pawl_close(client);
    proxy_stop(proxy);
}

static bool has_more_keys_than_connections(void *data) {
    (void)data;
    return count_lock_keys("/locks/") > MAX_CONNECTIONS;
}

/* The server executes many acquires, and then the connection fails before any reply arrives. */
/* Guarantees: etcd-10 */
static void test_failure_in_mid_pipeline_grants_each_lock_once(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    cycle_all(client);

    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    start_acquiring(client, locks, N_LOCKS);
    assert_true(poll_until(has_more_keys_than_connections, NULL, 60000));
    proxy_cut(proxy, true);
    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    proxy_cut(proxy, false);

    wait_for_grants(client, N_LOCKS);
    assert_int_equal(count_lock_keys("/locks/"), N_LOCKS);
    for (int i = 0; i < N_LOCKS; i++)
        assert_int_equal(pawl_verify(locks[i], 60000, NULL), PAWL_OK);

    release_all(locks);
    assert_int_equal(count_lock_keys("/locks/"), 0);
    pawl_close(client);
    proxy_stop(proxy);
}

static void test_concurrent_requests_share_a_login(void **state) {
    /* At the default cost, a login takes seconds on a busy machine. */
    stop_members(state);
    server_start_etcd(&members[0], (const char *const[]){"--bcrypt-cost=4", NULL});
    etcdctl("user add root:secret");
    etcdctl("user grant-role root root");
    snprintf(url, sizeof url, "etcd://root:secret@127.0.0.1:%d/locks/", members[0].port);
    pawl_client *client = open_client(url, LONG_TTL_MS);
    cycle_all(client);

    /* The server now refuses all requests that are in flight on the existing connections. */
    etcdctl("auth enable");
    int before = count_requests("Authenticate");
    cycle_all(client);
    assert_in_range(count_requests("Authenticate") - before, 1, 2 * MAX_CONNECTIONS);
    pawl_close(client);
}

static bool all_waiters_are_queued(void *data) {
    (void)data;
    return count_lock_keys("/locks/") == 2 * N_LOCKS &&
           metric("etcd_debugging_mvcc_watcher_total", "") >= N_LOCKS;
}

static void test_one_client_waits_for_hundreds_of_locks(void **state) {
    (void)state;
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *waiter = open_client(url, LONG_TTL_MS);
    start_acquiring(holder, locks, N_LOCKS);
    wait_for_grants(holder, N_LOCKS);

    pawl_lock *next[N_LOCKS];
    start_acquiring(waiter, next, N_LOCKS);
    assert_true(poll_until(all_waiters_are_queued, NULL, 60000));
    release_all(locks);
    wait_for_grants(waiter, N_LOCKS);

    release_all(next);
    pawl_close(holder);
    pawl_close(waiter);
}

/* Both endpoints are slower than the initial failover timeout. */
/* Guarantees: etcd-21 */
static void test_lock_is_acquired_and_kept_with_slow_replies(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    proxy_delay(proxy, PROXY_TO_CLIENT, 1200);
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d,localhost:%d/locks/", proxy_port(proxy),
             proxy_port(proxy));

    pawl_client *client = open_client(url, 15000);
    pawl_lock *lock = must_acquire(client, "n", 120000);
    assert_true(stays_held(lock, (int)pawl_remaining_ms(lock) + 100));
    assert_int_equal(pawl_release(lock, 60000, NULL), PAWL_OK);
    pawl_close(client);
    proxy_stop(proxy);
}

/* A waiter that misses its notification checks again only after 30 s. */
static int contend_in_child(pawl_client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = 25000;
    for (int i = 0; i < 30; i++) {
        pawl_lock *lock;
        if (pawl_acquire(client, "n", &options, &lock, NULL)) return 1;
        if (pawl_release(lock, 60000, NULL)) return 1;
    }

    pawl_close(client);
    return 0;
}

static void test_children_of_an_unused_client_get_their_own_notifications(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pid_t children[4];
    for (int i = 0; i < 4; i++) {
        children[i] = fork();
        if (children[i] == 0) _exit(contend_in_child(client));
    }

    for (int i = 0, status; i < 4; i++) {
        assert_int_equal(waitpid(children[i], &status, 0), children[i]);
        assert_int_equal(status, 0);
    }
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_concurrent_cycles_take_two_requests_each),
        WITH_ONE_MEMBER(test_close_frees_many_locks_by_revoking_their_lease),
        WITH_ONE_MEMBER(test_close_frees_a_backlog_of_releases),
        WITH_ONE_MEMBER(test_queued_acquires_are_not_sent_with_a_revoked_lease),
        WITH_ONE_MEMBER(test_failure_in_mid_pipeline_grants_each_lock_once),
        WITH_ONE_MEMBER(test_concurrent_requests_share_a_login),
        WITH_ONE_MEMBER(test_one_client_waits_for_hundreds_of_locks),
        WITH_ONE_MEMBER(test_lock_is_acquired_and_kept_with_slow_replies),
        WITH_ONE_MEMBER(test_children_of_an_unused_client_get_their_own_notifications),
    };
    return RUN("etcd: pipeline", tests);
}
