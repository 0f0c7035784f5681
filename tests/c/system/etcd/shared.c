/* Tests for shared locks. The contract tests cover the behaviour that all backends have. */
#include "tests/c/system/etcd/common.h"

static pawl_lock *start_reader(pawl_client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = 1;
    options.wait_ms = LONG_TTL_MS; /* Without a limit, errors before the first reply are final. */
    pawl_lock *lock;
    assert_int_equal(pawl_acquire_async(client, "n", &options, NULL, &lock, NULL), PAWL_OK);
    return lock;
}

static pawl_lock *acquire_reader(pawl_client *client) {
    pawl_lock *lock = start_reader(client);
    wait_for_grant(client, 60000);
    return lock;
}

static pawl_lock *start_writer(pawl_client *client) {
    pawl_lock *lock;
    assert_int_equal(pawl_acquire_async(client, "n", NULL, NULL, &lock, NULL), PAWL_OK);
    return lock;
}

static int append_entry(const pawl_entry *entry, void *text) {
    sprintf(strchr(text, 0), "%c%d ", entry->shared ? 'r' : 'w', entry->position);
    return 0;
}

/* Each entry is "r" or "w", followed by its position. */
static void assert_queue(pawl_client *client, const char *expected) {
    char text[256] = "";
    assert_int_equal(pawl_inspect(client, "n", 60000, append_entry, text, NULL), PAWL_OK);
    assert_string_equal(text, expected);
}

/* Guarantees: etcd-20 */
static void test_etcdctl_waits_for_readers_and_blocks_later_ones(void **state) {
    (void)state;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *first = acquire_reader(client);
    pawl_lock *second = acquire_reader(client);

    /* etcdctl holds the lock until the file is removed. */
    char held[128];
    char command[512];
    snprintf(held, sizeof held, "%s/held", members[0].dir);
    snprintf(command, sizeof command,
             "ETCDCTL_API=3 timeout 120 etcdctl --endpoints=127.0.0.1:%d lock --ttl 60 -- /locks/n "
             "sh -c 'touch $0; while [ -e $0 ]; do sleep 0.05; done' %s",
             members[0].port, held);
    FILE *writer = popen(command, "r");
    wait_for_keys(3);
    start_reader(client);
    wait_for_keys(4);
    assert_queue(client, "r0 r0 w1 r2 ");
    assert_int_equal(pawl_verify(second, 60000, NULL), PAWL_OK);

    assert_int_equal(pawl_release(second, 60000, NULL), PAWL_OK);
    wait_for_keys(3);
    assert_false(file_exists(held));
    assert_int_equal(pawl_release(first, 60000, NULL), PAWL_OK);
    assert_true(poll_until(file_exists, held, 60000));
    assert_no_event(client);

    unlink(held);
    wait_for_grant(client, 60000);
    assert_int_equal(pclose(writer), 0);
    pawl_close(client);
}

static void test_reader_joins_when_the_writer_ahead_gives_up(void **state) {
    (void)state;
    pawl_client *readers = open_client(url, LONG_TTL_MS);
    pawl_client *writer = open_client(url, LONG_TTL_MS);
    acquire_reader(readers);
    start_writer(writer);
    wait_for_keys(2);
    start_reader(readers);
    wait_for_keys(3);
    assert_no_event(readers);

    close_with_long_timeouts(writer);
    wait_for_grant(readers, 25000); /* The fallback poll would take 30 s. */
    assert_queue(readers, "r0 r0 ");
    pawl_close(readers);
}

/* Guarantees: etcd-20 */
static void test_expired_reader_does_not_affect_other_readers(void **state) {
    (void)state;
    pawl_client *expiring = open_client(url, LONG_TTL_MS);
    pawl_lock *expired = acquire_reader(expiring);
    char lease[LEASE_ID_SIZE];
    get_only_lease(lease);

    pawl_client *reader = open_client(url, LONG_TTL_MS);
    pawl_client *writer = open_client(url, LONG_TTL_MS);
    pawl_lock *kept = acquire_reader(reader);
    start_writer(writer);
    wait_for_keys(3);

    etcdctl("lease revoke %s", lease);
    assert_int_equal(pawl_verify(expired, 60000, NULL), PAWL_ELOST);
    assert_int_equal(pawl_verify(kept, 60000, NULL), PAWL_OK);
    assert_no_event(writer);

    int64_t token = pawl_token(kept);
    close_with_long_timeouts(reader);
    assert_true(wait_for_grant(writer, 60000) > token);
    pawl_close(writer);
    pawl_close(expiring);
}

/* Guarantees: etcd-20 */
static void test_break_ends_all_holding_readers_but_no_waiter(void **state) {
    (void)state;
    enum { N_READERS = 300 };
    pawl_client *readers = open_client(url, LONG_TTL_MS);
    pawl_client *writer = open_client(url, LONG_TTL_MS);
    pawl_lock *locks[N_READERS];
    for (int i = 0; i < N_READERS; i++)
        locks[i] = acquire_reader(readers);
    start_writer(writer);
    wait_for_keys(N_READERS + 1);
    start_reader(readers);
    wait_for_keys(N_READERS + 2);

    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    assert_int_equal(pawl_break(writer, "n", 0, 60000, &broken, NULL), PAWL_OK);
    assert_int_equal(broken.token, pawl_token(locks[0]));
    assert_queue(writer, "w0 r1 ");

    int64_t token = wait_for_grant(writer, 60000);
    for (int i = 0; i < N_READERS; i++) {
        assert_true(pawl_token(locks[i]) < token);
        assert_int_equal(pawl_verify(locks[i], 60000, NULL), PAWL_ELOST);
    }
    pawl_close(readers);
    pawl_close(writer);
}

static void test_reader_whose_reply_is_lost_keeps_its_key(void **state) {
    (void)state;
    struct proxy *proxy = proxy_start(members[0].port);
    pawl_client *client = open_client_via(proxy, LONG_TTL_MS);
    acquire_reader(client);

    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    pawl_lock *lock = start_reader(client);
    wait_for_keys(2);
    proxy_cut(proxy, true);
    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    proxy_cut(proxy, false);

    wait_for_grant(client, 60000);
    assert_int_equal(pawl_verify(lock, 60000, NULL), PAWL_OK);
    assert_queue(client, "r0 r0 ");
    pawl_close(client);
    proxy_stop(proxy);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_etcdctl_waits_for_readers_and_blocks_later_ones),
        WITH_ONE_MEMBER(test_reader_joins_when_the_writer_ahead_gives_up),
        WITH_ONE_MEMBER(test_expired_reader_does_not_affect_other_readers),
        WITH_ONE_MEMBER(test_break_ends_all_holding_readers_but_no_waiter),
        WITH_ONE_MEMBER(test_reader_whose_reply_is_lost_keeps_its_key),
    };
    return RUN("etcd: shared", tests);
}
