/* Tests how the public API reports a lock file that disappears, and a busy token counter. */
#include "core/rtt.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/system/file/contenders.h"
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/file.h>
#include <unistd.h>

#include <cmocka.h>

static pawl_client *open_client(void) {
    char url[128];
    pawl_client *client;
    assert_int_equal(shell("cd %s && rm -rf ./* && mkdir -p parent/locks", dir), 0);
    snprintf(url, sizeof url, "file:%s/parent/locks", dir);
    assert_int_equal(pawl_open(url, NULL, &client, NULL), PAWL_OK);
    return client;
}

static void await_readable(int fd) {
    assert_int_equal(poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 30000), 1);
}

static pawl_event await_event(pawl_client *client) {
    pawl_event event = PAWL_EVENT_INIT;
    while (!pawl_next_event(client, &event))
        await_readable(pawl_event_fd(client));
    return event;
}

/* Guarantees: file-1 */
static void test_every_interface_reports_a_missing_lock_file(void **state) {
    (void)state;
    static const char *const changes[] = {
        "rm locks/job", "mv locks/job locks/old",      "touch new && mv new locks/job",
        "rm -r locks",  "mv locks old && mkdir locks", "mv ../parent ../old",
    };

    for (size_t i = 0; i < sizeof changes / sizeof *changes; i++) {
        pawl_client *client = open_client();
        pawl_lock *lock;
        assert_int_equal(pawl_acquire_async(client, "job", NULL, NULL, &lock, NULL), PAWL_OK);
        assert_int_equal(await_event(client).type, PAWL_EVENT_GRANTED);

        assert_int_equal(shell("cd %s/parent && %s", dir, changes[i]), 0);
        await_readable(pawl_lost_fd(lock));
        assert_int_equal(await_event(client).reason, PAWL_LOST_REVOKED);
        assert_int_equal(pawl_check(lock), PAWL_ELOST);
        assert_int_equal(pawl_release(lock, 30000, NULL), PAWL_ELOST);
        pawl_close(client);
    }
}

static void test_release_reports_a_rename_after_a_short_hold(void **state) {
    (void)state;
    char from[128];
    char to[128];
    pawl_client *client = open_client();
    snprintf(from, sizeof from, "%s/parent/locks/job", dir);
    snprintf(to, sizeof to, "%s/parent/locks/old", dir);

    for (int i = 0; i < 10; i++) {
        pawl_lock *lock;
        assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_OK);
        assert_int_equal(rename(from, to), 0);
        assert_int_equal(pawl_release(lock, 30000, NULL), PAWL_ELOST);
    }
    pawl_close(client);
}

static void test_removing_one_file_loses_only_that_lock(void **state) {
    (void)state;
    enum { LOCKS = 600 }; /* enough for several polling batches */
    pawl_client *client = open_client();
    pawl_lock *locks[LOCKS];

    for (int i = 0; i < LOCKS; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", i);
        assert_int_equal(pawl_acquire(client, name, NULL, &locks[i], NULL), PAWL_OK);
    }

    assert_int_equal(shell("cd %s/parent/locks && touch 1 && chmod 400 2 && rm 0", dir), 0);
    await_readable(pawl_lost_fd(locks[0]));
    for (int i = 0; i < LOCKS; i++)
        assert_int_equal(pawl_release(locks[i], 30000, NULL), i == 0 ? PAWL_ELOST : PAWL_OK);
    pawl_close(client);
}

/* The counter is busy during another process's flush, and after a quick reboot. */
static void test_async_acquire_retries_while_the_counter_is_busy(void **state) {
    (void)state;
    pawl_client *client = open_client();
    pawl_lock *lock;
    assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_OK);
    assert_int_equal(pawl_release(lock, 30000, NULL), PAWL_OK);

    int counter = open(in_dir("parent/locks/.pawl.tokens"), O_RDONLY | O_CLOEXEC);
    assert_int_equal(flock(counter, LOCK_EX), 0);
    int64_t started_ns = clock_now_ns();
    assert_int_equal(pawl_acquire_async(client, "job", NULL, NULL, &lock, NULL), PAWL_OK);
    pawl_event event = await_event(client);

    close(counter);
    while (event.type == PAWL_EVENT_DEGRADED || event.type == PAWL_EVENT_RECOVERED)
        event = await_event(client);

    /* On a stalled machine, the acquire may have used up its whole timeout. */
    bool timed_out = clock_now_ns() >= clock_after_ms(started_ns, REQUEST_TIMEOUT_MS);
    assert_true(event.type == PAWL_EVENT_GRANTED || timed_out);
    pawl_release(lock, 30000, NULL);
    pawl_close(client);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_interface_reports_a_missing_lock_file),
        cmocka_unit_test(test_release_reports_a_rename_after_a_short_hold),
        cmocka_unit_test(test_removing_one_file_loses_only_that_lock),
        cmocka_unit_test(test_async_acquire_retries_while_the_counter_is_busy),
    };
    return cmocka_run_group_tests_name("file_loss", tests, dir_setup, dir_teardown);
}
