/* Checks that an uncontended acquire and release is at least a quarter as fast as open, flock
 * and close. The ratio depends on the machine, so the tests run only in benchmark mode. */
#include "os/clock.h"
#include "tests/lib/compare.h"
#include "tests/lib/timing.h"
#include "tests/system/file/contenders.h"
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include <cmocka.h>

/* A batch is shorter than a scheduler time slice. */
enum { BATCH = 50, BATCHES = 400, TRIES = 3 };

static void flock_cycle(void) {
    char path[100];
    snprintf(path, sizeof path, "%s/bare", dir);
    int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0 || flock(fd, LOCK_EX) != 0) fail();
    close(fd);
}

static struct contender contender;

static void backend_cycle(void) {
    if (contender_acquire(&contender, false) != OP_OK) fail_msg("%s", contender.error.message);
    contender_release(&contender);
}

static pawl_client *client;

static void library_cycle(void) {
    pawl_lock *lock;
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_acquire(client, "library", NULL, &lock, &error) || pawl_release(lock, 1000, &error))
        fail_msg("%s", error.message);
}

static int64_t time_batch(void (*cycle)(void)) {
    int64_t start = clock_now_ns();
    for (int i = 0; i < BATCH; i++)
        cycle();
    return clock_now_ns() - start;
}

static void assert_speed_ratio(void (*cycle)(void)) {
    double ratio[TRIES];
    for (int i = 0; i < TRIES; i++) {
        /* Use the fastest batch, because the others may have been preempted. */
        int64_t baseline_ns = INT64_MAX;
        int64_t pawl_ns = INT64_MAX;
        for (int j = 0; j < BATCHES; j++) {
            baseline_ns = min_i64(baseline_ns, time_batch(flock_cycle));
            pawl_ns = min_i64(pawl_ns, time_batch(cycle));
        }
        ratio[i] = (double)baseline_ns / (double)pawl_ns;
        printf("# open+flock+close %.2f us, acquire+release %.2f us, ratio %.3f\n",
               (double)baseline_ns / (BATCH * 1e3), (double)pawl_ns / (BATCH * 1e3), ratio[i]);
    }

    qsort(ratio, TRIES, sizeof *ratio, compare_doubles);
    double min_ratio = 0.25;
    if (ratio[TRIES / 2] < min_ratio)
        fail_msg("the speed ratio is %.3f, expected at least %.3f", ratio[TRIES / 2], min_ratio);
}

static void test_backend_reaches_a_quarter_of_flock_speed(void **state) {
    (void)state;
    contender_open(&contender, dir, "backend");
    assert_speed_ratio(backend_cycle);
    contender_close(&contender);
}

static void test_library_reaches_a_quarter_of_flock_speed(void **state) {
    (void)state;
    char url[100];
    pawl_error error = PAWL_ERROR_INIT;
    snprintf(url, sizeof url, "file:%s", dir);
    assert_int_equal(pawl_open(url, NULL, &client, &error), PAWL_OK);
    assert_speed_ratio(library_cycle);
    pawl_close(client);
}

int main(void) {
    if (!benchmark_mode()) {
        puts("1..0 # SKIP requires PAWL_TEST_BENCH=1");
        return 0;
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_backend_reaches_a_quarter_of_flock_speed),
        cmocka_unit_test(test_library_reaches_a_quarter_of_flock_speed)};
    return cmocka_run_group_tests_name("file_speed", tests, dir_setup, dir_teardown);
}
