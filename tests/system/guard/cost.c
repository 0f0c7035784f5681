/* Compares a guarded put with the same durable write without a guard. One writer alternates between
 * the two, writing 100 bytes to one resource. The median ratio of three runs must not exceed
 * 1.3. */
#include "os/clock.h"
#include "pawl_guard.h"
#include "tests/lib/compare.h"
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <cmocka.h>

enum { TRIES = 3, PAIRS = 100 };
static char temp_dir[] = "/tmp/pawl-cost-XXXXXX";
static char data[100];

/* --- the write without a guard --- */

static int dir_fd;

static void raw_open(void) {
    char path[64];
    snprintf(path, sizeof path, "%s/raw", temp_dir);
    mkdir(path, 0777);
    dir_fd = open(path, O_RDONLY | O_DIRECTORY);
    assert_true(dir_fd >= 0);
}

static void raw_write(void) {
    int fd = openat(dir_fd, "balance.new", O_WRONLY | O_CREAT | O_TRUNC, 0666);
    assert_int_equal(write(fd, data, sizeof data), sizeof data);
    assert_int_equal(fsync(fd), 0);
    close(fd);
    assert_int_equal(renameat(dir_fd, "balance.new", dir_fd, "balance"), 0);
    assert_int_equal(fsync(dir_fd), 0);
}

/* --- measurement --- */

static double median(double *values, size_t n) {
    qsort(values, n, sizeof *values, compare_doubles);
    return values[n / 2];
}

static double measure_ratio(pawl_guard *guard) {
    static double raw[PAIRS];
    static double guarded[PAIRS];
    static double ratios[PAIRS];
    static int64_t token = 1596043852633178;
    pawl_guard_write request = PAWL_GUARD_WRITE_INIT;

    request.resource = "balance";
    request.lock = "acct";
    request.writer = "worker 1";

    for (int i = 0; i < PAIRS; i++) {
        request.token = ++token;
        /* Alternate which write goes first, because both use the same disk. */
        for (int turn = 0; turn < 2; turn++) {
            int64_t start_ns = clock_now_ns();
            bool guard_turn = turn == i % 2;
            if (guard_turn)
                assert_int_equal(pawl_guard_put(guard, &request, data, sizeof data, NULL), PAWL_OK);
            else
                raw_write();
            (guard_turn ? guarded : raw)[i] = (double)(clock_now_ns() - start_ns) / 1000;
        }
        ratios[i] = guarded[i] / raw[i];
    }

    double raw_us = median(raw, PAIRS);
    double guarded_us = median(guarded, PAIRS);
    double ratio = median(ratios, PAIRS);
    print_message("put %.0f us, the same write without a guard %.0f us (p50 of %d), ratio of "
                  "pairs %.2f\n",
                  guarded_us, raw_us, PAIRS, ratio);
    return ratio;
}

static void test_put_overhead_meets_target(void **unused) {
    (void)unused;
    char url[64];
    char command[80];
    double ratios[TRIES];
    pawl_guard *guard;

    assert_non_null(mkdtemp(temp_dir));
    snprintf(url, sizeof url, "dir:%s/set", temp_dir);
    assert_int_equal(pawl_guard_open(url, NULL, &guard, NULL), PAWL_OK);
    raw_open();
    for (int i = 0; i < TRIES; i++)
        ratios[i] = measure_ratio(guard);
    pawl_guard_close(guard);
    snprintf(command, sizeof command, "rm -rf '%s'", temp_dir);
    assert_int_equal(system(command), 0);
    double ratio = median(ratios, TRIES);
    if (ratio > 1.3) fail_msg("a put costs %.2f times the write without a guard", ratio);
}

int main(void) {
    if (!getenv("PAWL_TEST_BENCH")) { /* The measurement needs an idle machine. */
        puts("1..0 # SKIP PAWL_TEST_BENCH=1");
        return 0;
    }
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_put_overhead_meets_target)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
