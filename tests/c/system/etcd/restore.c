/* Tests for a store that is wiped, restored from a snapshot, compacted or full. */
#include "pawl_private.h"
#include "tests/c/system/etcd/common.h"
#include <poll.h>

#define RESTORE_TTL_MS 18000 /* A lease must outlast a restore. */

/* Guarantees: etcd-12 */
static void test_tokens_increase_after_data_loss(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    int64_t before = pawl_token(lock);

    pawl_release(lock, 20000, NULL);
    lock = must_acquire(client, "n", 0);
    assert_true(pawl_token(lock) > before);

    before = pawl_token(lock);
    pawl_release(lock, 20000, NULL);
    server_kill(&members[0], SIGKILL);
    shell("rm -rf '%s/data'", members[0].dir);
    server_run(&members[0]); /* Revisions restart, but the cluster ID stays the same. */
    lock = must_acquire(client, "n", 5000); /* The client must also replace its lease. */
    assert_true(pawl_token(lock) > before);

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

/* Acquires and releases a lock with a new client, and returns the token. */
static int64_t token_of_new_client(const char *client_url) {
    pawl_client *client = open_client(client_url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 20000);
    int64_t token = pawl_token(lock);
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    return token;
}

static void assert_new_clients_keep_the_base(void) {
    char base[128];
    snprintf(base, sizeof base, "%s", etcdctl("get /locks/%%token"));
    for (int i = 0; i < 5; i++)
        token_of_new_client(url);
    assert_string_equal(etcdctl("get /locks/%%token"), base);
}

static void test_base_is_written_only_at_first_use_and_after_a_start(void **state) {
    (void)state;
    int64_t before_us = clock_wall_us();
    assert_true(token_of_new_client(url) > before_us);
    assert_new_clients_keep_the_base();

    server_kill(&members[0], SIGKILL);
    before_us = clock_wall_us();
    server_run(&members[0]);
    int64_t token = token_of_new_client(url);
    assert_in_range(token, before_us, clock_wall_us());
    assert_new_clients_keep_the_base();
}

/* The carry in lease IDs moves the start time, but it must not pass the clock. */
static void test_tokens_stay_behind_the_clock_on_a_busy_member(void **state) {
    (void)state;
    token_of_new_client(url);
    server_kill(&members[0], SIGKILL);
    server_run(&members[0]);
    int64_t first = token_of_new_client(url);

    pawl_client *client = open_client(url, LONG_TTL_MS);
    for (int i = 0; i < 256; i++)
        pawl_release(must_acquire(client, "n", 20000), 20000, NULL);
    pawl_close(client);

    /* The 512 writes alone would add less than the two milliseconds of the carry. */
    int64_t token = token_of_new_client(url);
    assert_in_range(token, first + 1500, clock_wall_us());
}

/* Replaces the data of all `n` members with a prepared copy. That is as fast as a restart, and
 * leaves no trace of the restore. */
static void restore_backups(int n) {
    for (int i = 0; i < n; i++)
        server_kill(&members[i], SIGKILL);
    for (int i = 0; i < n; i++) {
        shell("cd '%s' && mv data lost && mv next data", members[i].dir);
        server_spawn(&members[i]);
    }
    for (int i = 0; i < n; i++)
        server_wait_ready(&members[i]);
}

static void prepare_backups(int n) {
    for (int i = 0; i < n; i++)
        shell("cd '%s' && rm -rf lost && cp -a backup next", members[i].dir);
}

/* The members start at different times, and the first client may reach any of them. In the last
 * round, it is a client that was connected before the restore. */
static void check_fast_restores(int n) {
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_release(must_acquire(client, "first", 20000), 20000, NULL);
    for (int i = 0; i < n; i++)
        server_kill(&members[i], SIGKILL);
    for (int i = 0; i < n; i++)
        shell("cd '%s' && cp -a data backup", members[i].dir);
    prepare_backups(n);
    restore_backups(n);

    for (int i = 0; i <= n; i++) {
        prepare_backups(n);

        /* The advance makes the last token as high as a token can be. */
        pawl_tokens tokens = PAWL_TOKENS_INIT;
        pawl_release(must_acquire(client, "reconnect", 20000), 20000, NULL);
        assert_int_equal(pawl_tokens_advance(client, 0, 20000, &tokens, NULL), PAWL_OK);
        pawl_lock *lock = must_acquire(client, "n", 20000);
        int64_t before = pawl_token(lock);
        pawl_release(lock, 20000, NULL);
        restore_backups(n);

        char member_url[64];
        snprintf(member_url, sizeof member_url, "etcd://127.0.0.1:%d/locks/", members[i % n].port);
        if (i < n) {
            assert_true(token_of_new_client(member_url) > before);
        } else {
            lock = must_acquire(client, "n", 20000);
            assert_true(pawl_token(lock) > before);
            pawl_release(lock, 20000, NULL);
        }
    }
    pawl_close(client);
}

/* Guarantees: etcd-12 */
static void test_tokens_increase_after_a_fast_restore(void **state) {
    (void)state;
    check_fast_restores(1);
}

/* Guarantees: etcd-12 */
static void test_tokens_increase_on_each_member_after_a_restore(void **state) {
    (void)state;
    check_fast_restores(3);
}

static const char *peer_url(void) {
    const char flag[] = "--listen-peer-urls=";
    for (char **arg = members[0].argv; *arg; arg++)
        if (strncmp(*arg, flag, sizeof flag - 1) == 0) return *arg + sizeof flag - 1;
    fail_msg("the member has no --listen-peer-urls option");
    return NULL;
}

static void restore_snapshot(const char *cluster_token) {
    server_kill(&members[0], SIGKILL);
    shell("cd '%s' && rm -rf data && ETCDCTL_API=3 etcdctl snapshot restore snapshot --data-dir "
          "data %s --initial-cluster default=%s --initial-advertise-peer-urls %s >/dev/null 2>&1",
          members[0].dir, cluster_token, peer_url(), peer_url());
    server_run(&members[0]);
}

/* A lock in the snapshot stays held. A lock that was acquired later is lost, even if its lease is
 * in the snapshot. The next holder gets a higher token. */
static void check_snapshot_restore(const char *cluster_token) {
    const char *dir = members[0].dir;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *holder = open_client_via(proxy, RESTORE_TTL_MS);
    pawl_client *contender = open_client(url, RESTORE_TTL_MS);
    pawl_lock *kept = must_acquire(holder, "kept", 0);

    etcdctl("snapshot save %s/snapshot 2>/dev/null", dir);
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    for (int i = 0; i < 3; i++) /* The restore also undoes these advances. */
        assert_int_equal(pawl_tokens_advance(holder, 0, 20000, &tokens, NULL), PAWL_OK);
    pawl_lock *later = must_acquire(holder, "later", 0);
    pawl_lock *gone = must_acquire(contender, "gone", 0);
    int64_t token = pawl_token(gone);
    assert_true(token > pawl_token(kept));

    proxy_cut(proxy, true);
    restore_snapshot(cluster_token);

    /* The revision passes its old value, so it does not reveal the restore to the holder. */
    for (int i = 0; i < 6; i++)
        pawl_release(must_acquire(contender, "other", 20000), 20000, NULL);
    proxy_cut(proxy, false);
    assert_true(lost_within(later, RESTORE_TTL_MS));
    assert_true(lost_within(gone, RESTORE_TTL_MS));

    pawl_release(later, 20000, NULL);
    pawl_release(gone, 20000, NULL);
    assert_true(stays_held(kept, 100));

    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(try_and_release(contender, "kept", &error), PAWL_EBUSY);
    pawl_lock *after = must_acquire(contender, "later", 0);
    assert_true(pawl_token(after) > token);

    pawl_release(after, 20000, NULL);
    if (pawl_release(kept, 20000, &error)) fail_msg("%s", error.message);

    pawl_close(holder);
    pawl_close(contender);
    proxy_stop(proxy);
}

/* Guarantees: etcd-8 etcd-12 */
static void test_restore_with_same_cluster_id_is_safe(void **state) {
    (void)state;
    check_snapshot_restore("");
}

/* Guarantees: etcd-8 etcd-12 */
static void test_restore_with_new_cluster_id_is_safe(void **state) {
    (void)state;
    check_snapshot_restore("--initial-cluster-token new");
}

/* The second holder is a waiter in the snapshot. Its key survives, so it would never learn that the
 * first client has acquired and released the lock again. */
/* Guarantees: etcd-8 */
static void test_restored_key_does_not_grant_a_later_request(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *first = open_client(url, LONG_TTL_MS);
    pawl_client *second = open_client_via(proxy, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(first, "n", 20000);
    pawl_lock *next;

    assert_int_equal(pawl_acquire_async(second, "n", NULL, NULL, &next, NULL), PAWL_OK);
    wait_for_keys(2);
    etcdctl("snapshot save %s/snapshot 2>/dev/null", members[0].dir);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
    wait_for_grant(second, 60000);

    proxy_cut(proxy, true);
    restore_snapshot("");
    pawl_release(must_acquire(first, "other", 20000), 20000, NULL); /* Reconnect. */
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(try_and_release(first, "n", &error), PAWL_EBUSY);

    proxy_cut(proxy, false);
    pawl_release(next, 20000, NULL);
    pawl_close(first);
    pawl_close(second);
    proxy_stop(proxy);
}

/* The key is back on its previous lease, which ends before the holder's deadline. */
/* Guarantees: etcd-8 */
static void test_restored_key_without_its_extension_is_lost(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.fixed = 1;
    options.wait_ms = 20000;
    assert_int_equal(pawl_acquire(client, "n", &options, &lock, NULL), PAWL_OK);

    etcdctl("snapshot save %s/snapshot 2>/dev/null", members[0].dir);
    assert_int_equal(pawl_extend(lock, 10 * LONG_TTL_MS, 20000, NULL), PAWL_OK);
    assert_int_equal(pawl_verify(lock, 20000, NULL), PAWL_OK);
    restore_snapshot("");
    assert_true(lost_within(lock, 60000));
    assert_int_equal(pawl_verify(lock, 60000, NULL), PAWL_ELOST);

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

static void test_advance_applies_to_a_queued_waiter(void **state) {
    (void)state;
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *waiter = open_client(url, LONG_TTL_MS);
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_lock *lock = must_acquire(holder, "n", 20000);
    pawl_lock *next;
    int64_t to = pawl_token(lock) + INT64_C(3600000000);

    assert_int_equal(pawl_acquire_async(waiter, "n", NULL, NULL, &next, NULL), PAWL_OK);
    wait_for_keys(2);
    etcdctl("put elsewhere 1");
    assert_int_equal(pawl_tokens_advance(holder, to, 20000, &tokens, NULL), PAWL_OK);
    pawl_release(lock, 20000, NULL);

    wait_for_grant(waiter, 20000);
    assert_true(pawl_token(next) > to);
    pawl_release(next, 20000, NULL);
    pawl_close(holder);
    pawl_close(waiter);
}

/* Two clusters could both grant a lock, so a client that has used one must refuse the other. */
/* Guarantees: etcd-3 */
static void test_url_with_two_clusters_is_refused(void **state) {
    (void)state;
    char mixed_url[128];
    pawl_error error = PAWL_ERROR_INIT;

    server_start_etcd(&members[1], fast_election_options);
    snprintf(mixed_url, sizeof mixed_url, "etcd://127.0.0.1:%d,127.0.0.1:%d/locks/",
             members[0].port, members[1].port);
    server_kill(&members[1], SIGKILL); /* A slow first reply must not cause a failover. */
    pawl_client *client = open_client(mixed_url, TTL_MS);
    pawl_release(must_acquire(client, "n", 20000), 20000, NULL);
    server_run(&members[1]);

    server_kill(&members[0], SIGSTOP);
    int code;
    do
        /* The first attempt fails on the old connection. */
        code = try_and_release(client, "n", &error);
    while (code == PAWL_EUNREACHABLE && !strstr(error.message, "another cluster"));
    server_kill(&members[0], SIGCONT);
    assert_int_equal(code, PAWL_EUNREACHABLE);
    assert_int_equal(try_and_release(client, "n", &error), PAWL_EUNSAFE);
    if (!strstr(error.message, "two clusters")) fail_msg("%s", error.message);

    pawl_close(client);
}

static void write_and_compact(void) {
    for (int i = 0; i < 5; i++)
        etcdctl("put x %d", i);
    etcdctl("compact --physical %lld", (long long)store_revision());
}

/* Guarantees: etcd-15 */
static void test_waiters_survive_compaction(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *contender = open_client_via(proxy, LONG_TTL_MS);
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(holder, "n", 0);
    pawl_lock *second;
    pawl_lock *third;
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(pawl_acquire_async(contender, "n", NULL, NULL, &second, &error), PAWL_OK);
    assert_int_equal(pawl_acquire_async(client, "n", NULL, NULL, &third, &error), PAWL_OK);
    wait_for_keys(3);

    write_and_compact();
    proxy_cut(proxy, true); /* Force the watch stream to reconnect after a compaction. */
    write_and_compact();
    proxy_cut(proxy, false);
    write_and_compact();
    pawl_release(lock, 20000, NULL);
    for (int i = 0; i < 2; i++) { /* Either waiter may have queued first. */
        struct pollfd both[] = {{.fd = pawl_event_fd(contender), .events = POLLIN},
                                {.fd = pawl_event_fd(client), .events = POLLIN}};
        assert_int_equal(poll(both, 2, 20000), 1);
        wait_for_grant(both[0].revents ? contender : client, 20000);
        pawl_release(both[0].revents ? second : third, 5000, NULL);
    }

    pawl_close(holder);
    pawl_close(contender);
    pawl_close(client);
    proxy_stop(proxy);
}

/* Guarantees: etcd-15 */
static void test_holder_watch_survives_compaction(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);

    write_and_compact(); /* Compact the revision of the grant. */
    assert_true(stays_held(lock, TTL_MS / 3 + 500));
    etcdctl("del --prefix /locks/n/");
    assert_true(lost_within(lock, 20000));

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

static int start_with_small_quota(void **state) {
    (void)state;
    server_start_etcd(&members[0],
                      (const char *const[]){"--heartbeat-interval=50", "--election-timeout=500",
                                            "--quota-backend-bytes=16777216", NULL});
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d/locks/", members[0].port);
    return 0;
}

/* Guarantees: etcd-15 */
static void test_full_store_refuses_new_locks_but_keeps_held_ones(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "held", 0);
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(try_and_release(other_client, "warm", &error), PAWL_OK);
    shell("head -c 1000000 /dev/zero | tr '\\0' x >'%s/big'; i=0; while ETCDCTL_API=3 etcdctl "
          "--endpoints=127.0.0.1:%d put k$i <'%s/big' >/dev/null 2>&1 && [ $i -lt 40 ]; do "
          "i=$((i+1)); done",
          members[0].dir, members[0].port, members[0].dir);
    assert_non_null(strstr(etcdctl("alarm list"), "NOSPACE"));
    assert_int_equal(try_and_release(other_client, "n", &error), PAWL_EUNREACHABLE);
    if (!strstr(error.message, "database space exceeded") || !strstr(error.message, "alarm disarm"))
        fail_msg("%s", error.message);

    proxy_cut(proxy, false); /* Renewal must also work on a new connection. */
    assert_true(stays_held(lock, TTL_MS + 500));
    if (pawl_release(lock, 20000, &error)) fail_msg("%s", error.message);

    pawl_close(client);
    pawl_close(other_client);
    proxy_stop(proxy);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_tokens_increase_after_data_loss),
        WITH_ONE_MEMBER(test_base_is_written_only_at_first_use_and_after_a_start),
        WITH_ONE_MEMBER(test_tokens_stay_behind_the_clock_on_a_busy_member),
        WITH_ONE_MEMBER(test_tokens_increase_after_a_fast_restore),
        WITH_THREE_MEMBERS(test_tokens_increase_on_each_member_after_a_restore),
        WITH_ONE_MEMBER(test_restore_with_same_cluster_id_is_safe),
        WITH_ONE_MEMBER(test_restore_with_new_cluster_id_is_safe),
        WITH_ONE_MEMBER(test_restored_key_does_not_grant_a_later_request),
        WITH_ONE_MEMBER(test_restored_key_without_its_extension_is_lost),
        WITH_ONE_MEMBER(test_advance_applies_to_a_queued_waiter),
        WITH_ONE_MEMBER(test_url_with_two_clusters_is_refused),
        WITH_ONE_MEMBER(test_waiters_survive_compaction),
        WITH_ONE_MEMBER(test_holder_watch_survives_compaction),
        cmocka_unit_test_setup_teardown(test_full_store_refuses_new_locks_but_keeps_held_ones,
                                        start_with_small_quota, stop_members),
    };

    return RUN("etcd: restore", tests);
}
