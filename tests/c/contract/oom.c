/* Runs the public API on mem: and fails the n-th allocation, for every n. Each call must succeed or
 * report that it is out of memory. The linker redirects the library's allocations to this file with
 * --wrap. */
#include "api/client.h"
#include "core/rtt.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/lib/lease_backend.h"
#include <errno.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define TIMEOUT_MS 10000

static long fail_at; /* The number of the allocation that fails, or 0 for none. */
static long allocations;
static int keep_failing; /* If set, all later allocations fail too. */

static int should_fail(void) {
    long n = __atomic_add_fetch(&allocations, 1, __ATOMIC_SEQ_CST);
    long first = __atomic_load_n(&fail_at, __ATOMIC_SEQ_CST);
    if (!first || n < first || (n > first && !keep_failing)) return 0;

    errno = ENOMEM;
    return 1;
}

void *__real_malloc(size_t size);
void *__real_calloc(size_t n, size_t size);
void *__real_realloc(void *old, size_t size);
char *__real_strdup(const char *text);
char *__real_strndup(const char *text, size_t size);
void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t n, size_t size);
void *__wrap_realloc(void *old, size_t size);
char *__wrap_strdup(const char *text);
char *__wrap_strndup(const char *text, size_t size);

void *__wrap_malloc(size_t size) {
    return should_fail() ? NULL : __real_malloc(size);
}

void *__wrap_calloc(size_t n, size_t size) {
    return should_fail() ? NULL : __real_calloc(n, size);
}

void *__wrap_realloc(void *old, size_t size) {
    return should_fail() ? NULL : __real_realloc(old, size);
}

char *__wrap_strdup(const char *text) {
    return should_fail() ? NULL : __real_strdup(text);
}

char *__wrap_strndup(const char *text, size_t size) {
    return should_fail() ? NULL : __real_strndup(text, size);
}

static void set_failure(long at, int persistent) {
    __atomic_store_n(&allocations, 0, __ATOMIC_SEQ_CST);
    keep_failing = persistent;
    __atomic_store_n(&fail_at, at, __ATOMIC_SEQ_CST);
}

static int expect_ok_or_oom(int code, const pawl_error *error, const char *function) {
    if (code != PAWL_OK &&
        (code != PAWL_EINTERNAL || error->code != code || !strstr(error->message, "memory")))
        fail_msg("%s at allocation %ld%s: %d, %d '%s'", function, fail_at,
                 keep_failing ? " and later" : "", code, error->code, error->message);
    return code;
}

static pawl_client *open_client(void) {
    pawl_client *client = NULL;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    options.label = "oom";

    /* A release without any memory leaves its lock until the TTL, so such runs share no store. */
    char url[32];
    snprintf(url, sizeof url, "mem:oom%ld", keep_failing ? fail_at : 0);
    expect_ok_or_oom(pawl_open(url, &options, &client, &error), &error, "pawl_open");
    return client;
}

static pawl_lock *acquire(pawl_client *client, const char *name, int expected) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;

    if (!client) return NULL;

    options.wait_ms = expected == PAWL_OK ? 0 : 20;
    options.label = "lock label";
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), MIN_REQUEST_TIMEOUT_MS);
    int code = pawl_acquire(client, name, &options, &lock, &error);

    /* After a stall, a short wait can end before its first request has been sent. */
    if (code == PAWL_EUNREACHABLE && clock_now_ns() >= deadline_ns) code = PAWL_ETIMEOUT;
    if (code != expected) expect_ok_or_oom(code, &error, "pawl_acquire");
    return lock;
}

static void release(pawl_lock *lock) {
    pawl_error error = PAWL_ERROR_INIT;
    if (lock) expect_ok_or_oom(pawl_release(lock, TIMEOUT_MS, &error), &error, "pawl_release");
}

static void acquire_async_and_release(pawl_client *client) {
    pawl_event event = PAWL_EVENT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;

    if (!client ||
        expect_ok_or_oom(pawl_acquire_async(client, "oom/event", NULL, NULL, &lock, &error), &error,
                         "pawl_acquire_async"))
        return;

    for (int64_t end = clock_after_ms(clock_now_ns(), TIMEOUT_MS);
         !pawl_next_event(client, &event);) {
        if (clock_now_ns() > end) fail_msg("no event at allocation %ld", fail_at);
        struct pollfd pollfd = {.fd = pawl_event_fd(client), .events = POLLIN};
        poll(&pollfd, 1, 100);
    }

    if (event.type == PAWL_EVENT_FAILED)
        assert_int_equal(event.code, PAWL_EINTERNAL);
    else
        assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    release(lock);
}

static void acquire_group_and_release(pawl_client *client, int slots, size_t n_names) {
    static const char *const names[] = {"oom/group", "oom/also"};
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;

    if (!client) return;

    options.slots = slots;
    options.fixed = 1;
    options.also = names + 1;
    options.n_also = n_names - 1;
    int code = pawl_acquire(client, names[0], &options, &lock, &error);
    expect_ok_or_oom(code, &error, "pawl_acquire");
    release(lock);
}

static int count_entry(const pawl_entry *entry, void *data) {
    (void)entry;
    ++*(int *)data;
    return 0;
}

static void exercise_api(void) {
    pawl_error error = PAWL_ERROR_INIT;
    int entries = 0;
    pawl_client *holder = open_client();
    pawl_client *rival = open_client();
    pawl_lock *held = acquire(holder, "oom", PAWL_OK);

    /* Waiting also exercises the notifier. */
    if (held) release(acquire(rival, "oom", PAWL_ETIMEOUT));
    if (holder)
        expect_ok_or_oom(pawl_inspect(holder, NULL, TIMEOUT_MS, count_entry, &entries, &error),
                         &error, "pawl_inspect");
    acquire_async_and_release(holder);
    acquire_group_and_release(holder, 1, 2);
    acquire_group_and_release(holder, 2, 1);
    if (held) pawl_lost_fd(held);
    release(held);
    acquire(rival, "oom/closed", PAWL_OK); /* pawl_close releases this lock. */
    pawl_close(holder);
    pawl_close(rival);
}

static void assert_no_locks_remain(long allocation) {
    int entries = 0;
    pawl_client *client = open_client();
    assert_int_equal(pawl_inspect(client, NULL, TIMEOUT_MS, count_entry, &entries, NULL), PAWL_OK);
    if (entries) fail_msg("%d entries remain after allocation %ld failed", entries, allocation);
    pawl_close(client);
}

static long fail_each_allocation(int persistent) {
    long n = 0;
    long attempted;

    do {
        set_failure(++n, persistent);
        exercise_api();
        attempted = __atomic_load_n(&allocations, __ATOMIC_SEQ_CST);
        __atomic_store_n(&fail_at, 0, __ATOMIC_SEQ_CST);
        if (!persistent) assert_no_locks_remain(n);
    } while (attempted >= n);
    return n;
}

static void test_single_allocation_failure_leaves_no_locks(void **state) {
    (void)state;
    assert_in_range(fail_each_allocation(0), 30, 2000);
}

static void test_persistent_allocation_failure_is_reported(void **state) {
    (void)state;
    assert_in_range(fail_each_allocation(1), 30, 2000);
}

static atomic_int explained_restarts;

static void count_restart(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    explained_restarts += strstr(event->message, "'oom/group': out of memory") != NULL;
}

/* With shared leases, as on etcd, a fixed lock moves to a lease of its own after its grant. */
static void test_allocation_failure_with_shared_leases_is_reported(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.observe = count_restart;
    long n = 0;
    long attempted;

    do {
        char url[32];
        pawl_client *client;
        snprintf(url, sizeof url, "mem:leased%ld", ++n);
        assert_int_equal(client_open(lease_backend(), url, &options, &client, NULL), PAWL_OK);

        set_failure(n, 0);
        acquire_group_and_release(client, 1, 1);
        attempted = __atomic_load_n(&allocations, __ATOMIC_SEQ_CST);
        __atomic_store_n(&fail_at, 0, __ATOMIC_SEQ_CST);
        pawl_close(client);
    } while (attempted >= n);
    assert_true(explained_restarts > 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_single_allocation_failure_leaves_no_locks),
        cmocka_unit_test(test_persistent_allocation_failure_is_reported),
        cmocka_unit_test(test_allocation_failure_with_shared_leases_is_reported),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
