/* An acquisition that would wait for one of its enclosing locks fails at once. */
#include "tests/c/contract/calls.h"
#include <stdio.h>
#include <string.h>

static const char *const also_b[] = {"b"};

/* An undetected deadlock ends with PAWL_ETIMEOUT. */
static pawl_acquire_options inside(pawl_lock *enclosing) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = AWAIT_MS;
    options.enclosing = enclosing;
    return options;
}

static void expect_deadlock(pawl_client *client, const char *name, pawl_acquire_options options,
                            const char *quoted_name) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;
    int code = pawl_acquire(client, name, &options, &lock, &error);
    if (code != PAWL_EDEADLOCK || !strstr(error.message, quoted_name))
        fail_msg("%d: %s", code, error.message);
}

static void test_nesting_detects_a_deadlock_in_the_chain(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *twin = call_open(*state);
    pawl_client *foreign;
    assert_int_equal(pawl_open("mem:foreign", NULL, &foreign, NULL), PAWL_OK);
    pawl_lock *a = call_acquire(client, "a", AWAIT_MS);
    pawl_lock *middle = call_expect_acquire(foreign, "a", inside(a), PAWL_OK);
    pawl_lock *b = call_expect_acquire(twin, "b", inside(middle), PAWL_OK);
    pawl_acquire_options options = inside(b);
    pawl_lock *lock = NULL;

    expect_deadlock(client, "a", inside(a), "'a'");
    expect_deadlock(client, "b", options, "'b'");
    expect_deadlock(twin, "a", options, "'a'");
    options.wait_ms = PAWL_FOREVER;
    assert_int_equal(pawl_acquire_async(client, "a", &options, NULL, &lock, NULL), PAWL_EDEADLOCK);
    options.wait_ms = 0;
    call_expect_acquire(client, "a", options, PAWL_EBUSY);

    /* The chain outlives a lock and a client in the middle, and keeps no lock held. */
    pawl_close(foreign);
    expect_deadlock(twin, "a", inside(b), "'a'");
    pawl_lock_unref(a);
    call_release(call_expect_acquire(twin, "a", inside(b), PAWL_OK));

    static char metrics[1 << 20];
    pawl_metrics(metrics, sizeof metrics);
    assert_non_null(strstr(metrics, "result=\"deadlock\"} 1\n"));
    pawl_close(client);
    pawl_close(twin);
}

static void test_nesting_compares_the_names_of_sets(void **state) {
    pawl_client *client = call_open(*state);
    pawl_acquire_options set = inside(NULL);
    set.also = also_b;
    set.n_also = 1;
    set.enclosing = call_expect_acquire(client, "a", set, PAWL_OK);

    expect_deadlock(client, "b", inside(set.enclosing), "'b'");
    expect_deadlock(client, "c", set, "'b'");
    pawl_close(client);
}

/* Guarantees: set-3 */
static void test_nesting_in_a_lost_set_gets_its_names_after_a_ttl(void **state) {
    struct suite *suite = *state;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 3000;
    pawl_client *client = call_open_with(suite, &options);
    int64_t started_ms = call_now_ms();
    pawl_acquire_options set = inside(NULL);
    set.also = also_b;
    set.n_also = 1;
    set.enclosing = call_expect_acquire(client, "a", set, PAWL_OK);

    call_revoke(suite, "a");
    assert_int_equal(pawl_verify(set.enclosing, AWAIT_MS, NULL), PAWL_ELOST);
    set.wait_ms += options.ttl_ms;
    call_release(call_expect_acquire(client, "a", set, PAWL_OK));

    /* On Redlock and in a session, call_revoke has removed both names. */
    const char *scheme = suite->fixture->scheme;
    if (strcmp(scheme, "redlock") != 0 && !suite->backend->session)
        assert_true(call_now_ms() - started_ms >= options.ttl_ms);
    pawl_close(client);
}

static void test_nesting_counts_slots(void **state) {
    pawl_client *client = call_open(*state);
    pawl_acquire_options options = inside(NULL);
    options.slots = 3;

    for (int i = 0; i < 3; i++)
        options.enclosing = call_expect_acquire(client, "pool", options, PAWL_OK);
    expect_deadlock(client, "pool", options, "3 slots of 'pool'");
    expect_deadlock(client, "pool", inside(options.enclosing), "'pool'");
    options.slots = 4;
    assert_int_equal(pawl_slot(call_expect_acquire(client, "pool", options, PAWL_OK)), 4);
    pawl_close(client);
}

static void test_nesting_ignores_a_lost_lock(void **state) {
    pawl_client *client = call_open(*state);
    pawl_lock *outer = call_acquire(client, "a", AWAIT_MS);
    expect_deadlock(client, "a", inside(outer), "'a'");

    call_revoke(*state, "a");
    assert_int_equal(pawl_verify(outer, AWAIT_MS, NULL), PAWL_ELOST);
    call_release(call_expect_acquire(client, "a", inside(outer), PAWL_OK));
    pawl_close(client);
}

static void test_nesting_of_shared_and_exclusive_locks(void **state) {
    pawl_client *client = call_open(*state);
    pawl_acquire_options reader = inside(call_acquire(client, "a", AWAIT_MS));
    reader.shared = 1;
    expect_deadlock(client, "a", reader, "'a'");

    reader.enclosing = call_expect_acquire(client, "b", reader, PAWL_OK);
    expect_deadlock(client, "b", inside(reader.enclosing), "'b'");
    call_release(call_expect_acquire(client, "b", reader, PAWL_OK));
    pawl_close(client);
}

static void test_nesting_of_readers_fails_behind_a_writer(void **state) {
    pawl_client *client = call_open(*state);
    pawl_client *rival = call_open(*state);

    for (int i = 0; i < 2; i++) {
        pawl_acquire_options reader = inside(NULL);
        reader.shared = 1;
        reader.enclosing = call_expect_acquire(client, "b", reader, PAWL_OK);
        pawl_lock *writer = call_acquire_async(i ? client : rival, "b", PAWL_FOREVER);
        call_await_entries(i ? rival : client, "b", 2);

        expect_deadlock(client, "b", reader, "'b'");
        reader.also = also_b;
        reader.n_also = 1;
        expect_deadlock(client, "a", reader, "'b'");

        call_release(reader.enclosing);
        assert_int_equal(pawl_wait(writer, AWAIT_MS, NULL), PAWL_OK);
        call_release(writer);
    }
    pawl_close(client);
    pawl_close(rival);
}

static void test_nesting_recognizes_another_path_of_a_file(void **state) {
    struct suite *suite = *state;
    skip_unless(suite->backend->lock->resolve_name, "needs POSIX, for path locks");
    pawl_client *client;
    char path[512];
    char alias[512];

    const char *directory = suite->fixture->url() + strlen("file:");
    snprintf(path, sizeof path, "%s/a.lock", directory);
    snprintf(alias, sizeof alias, "/.%s/a.lock", directory);
    assert_int_equal(pawl_open("file:", NULL, &client, NULL), PAWL_OK);
    expect_deadlock(client, alias, inside(call_acquire(client, path, AWAIT_MS)), ".lock");
    pawl_close(client);
}

const struct contract_case nesting_cases[] = {
    CASE(test_nesting_detects_a_deadlock_in_the_chain, ALWAYS),
    CASE(test_nesting_compares_the_names_of_sets, ALWAYS),
    CASE(test_nesting_in_a_lost_set_gets_its_names_after_a_ttl, ALWAYS),
    CASE(test_nesting_counts_slots, ALWAYS),
    CASE(test_nesting_ignores_a_lost_lock, ALWAYS),
    CASE(test_nesting_of_shared_and_exclusive_locks, SHARED),
    CASE(test_nesting_of_readers_fails_behind_a_writer, SHARED | FIFO | ADMIN),
    CASE(test_nesting_recognizes_another_path_of_a_file, PATHS),
    {0},
};
