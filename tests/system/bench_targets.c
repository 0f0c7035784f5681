/* Checks the performance targets of docs/benchmarks.md. This needs an idle machine, so it runs only
 * with PAWL_TEST_BENCH=1.
 *
 * Each result is the median of several trials. On a busy machine, the handoff test is skipped, but
 * ratios still apply. */
#include "os/clock.h"
#include "tests/lib/bench_runner.h"
#include "tests/lib/compare.h"
#include <fcntl.h>
#include <setjmp.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#define RUNS 100

extern char **environ;

static void test_cycle_rate_is_at_least_a_quarter_of_flock(void **state) {
    (void)state;
    json_t *row = bench_run("--raw --tries 5 --scenario cycle -u file: --seconds 1");
    double ratio = bench_number(row, "ratio");
    json_decref(row);

    if (ratio < 0.25)
        fail_msg("file: reaches %.3f of the rate of open + flock + close; the target is 0.25",
                 ratio);
}

static void test_handoff_takes_less_than_100_us(void **state) {
    (void)state;
    json_t *row = bench_run("--raw --tries 5 --scenario handoff -u file: --seconds 1");
    double handoff_us = bench_number(row, "p50_us");
    double cpu_percent = bench_number(row, "available_cpu_percent");
    assert_true(bench_number(row, "faults") == 0);
    json_decref(row);

    if (handoff_us >= 100) {
        if (cpu_percent < BENCH_MIN_CPU_PERCENT) {
            print_message("# skipped: measured %.0f us with only %.0f%% of the CPU available\n",
                          handoff_us, cpu_percent);
            skip();
        }
        fail_msg("file: the median handoff takes %.0f us; the target is 100", handoff_us);
    }
}

static void test_lock_uses_less_than_a_kilobyte(void **state) {
    (void)state;
    json_t *row = bench_run("--raw --tries 3 --scenario many -u file:");
    double bytes = bench_number(row, "bytes_per_lock");
    json_decref(row);
    if (!(bytes > 0 && bytes < 1024))
        fail_msg("file: %.0f bytes for each held lock; the target is 1024", bytes);
}

static int64_t time_command(char *const argv[]) {
    posix_spawn_file_actions_t files;
    posix_spawn_file_actions_init(&files);
    posix_spawn_file_actions_addopen(&files, 0, "/dev/null", O_RDONLY, 0);
    pid_t pid;
    int status;
    int64_t begin = clock_now_ns();
    int code = posix_spawnp(&pid, argv[0], &files, NULL, argv, environ);
    posix_spawn_file_actions_destroy(&files);
    if (code) fail_msg("%s: %s", argv[0], strerror(code));
    assert_int_equal(waitpid(pid, &status, 0), pid);
    int64_t elapsed_ns = clock_now_ns() - begin;
    if (status) fail_msg("%s ended with status %#x", argv[0], (unsigned)status);
    return elapsed_ns;
}

static void test_run_is_at_most_1500_us_slower_than_flock(void **state) {
    (void)state;
    char directory[] = "/tmp/pawl-bench-XXXXXX";
    char url[64];
    char file[64];

    assert_non_null(mkdtemp(directory));
    snprintf(url, sizeof url, "file:%s", directory);
    snprintf(file, sizeof file, "%s/flock", directory);
    char *with_pawl[] = {getenv("PAWL_BIN"), "run", "-u", url, "n", "--", "true", NULL};
    char *with_flock[] = {"flock", file, "true", NULL};
    int64_t median_overhead[3];
    int64_t min_overhead[3];

    for (int try = 0; try < 3; try++) {
        int64_t pawl[RUNS];
        int64_t flock[RUNS];
        for (int i = 0; i < RUNS; i++) {
            pawl[i] = time_command(with_pawl);
            flock[i] = time_command(with_flock);
        }
        qsort(pawl, RUNS, sizeof *pawl, compare_int64);
        qsort(flock, RUNS, sizeof *flock, compare_int64);
        median_overhead[try] = pawl[RUNS / 2] - flock[RUNS / 2];
        min_overhead[try] = pawl[0] - flock[0];
        print_message("# pawl run %.2f ms (minimum %.2f), flock %.2f ms (minimum %.2f)\n",
                      (double)pawl[RUNS / 2] / 1e6, (double)pawl[0] / 1e6,
                      (double)flock[RUNS / 2] / 1e6, (double)flock[0] / 1e6);
    }

    char remove[128];
    snprintf(remove, sizeof remove, "rm -rf %s", directory);
    assert_int_equal(system(remove), 0);
    qsort(median_overhead, 3, sizeof *median_overhead, compare_int64);
    qsort(min_overhead, 3, sizeof *min_overhead, compare_int64);
    if (median_overhead[1] > 3 * NS_PER_MS / 2) {
        json_t *row = bench_run("--raw --tries 3 --scenario cycle -u file: --seconds 0.1");
        double cpu_percent = bench_number(row, "available_cpu_percent");
        json_decref(row);
        if (cpu_percent >= BENCH_MIN_CPU_PERCENT)
            fail_msg("pawl run costs %.2f ms more than flock; the target is 1.5",
                     (double)median_overhead[1] / 1e6);
        print_message("# only %.0f%% of the CPU was available; comparing minimum times\n",
                      cpu_percent);
        if (min_overhead[1] > 3 * NS_PER_MS / 2)
            fail_msg("pawl run costs %.2f ms more than flock at best; the target is 1.5",
                     (double)min_overhead[1] / 1e6);
    }
}

int main(void) {
    if (!getenv("PAWL_TEST_BENCH")) {
        puts("1..0 # SKIP PAWL_TEST_BENCH=1");
        return 0;
    }

    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_cycle_rate_is_at_least_a_quarter_of_flock),
        cmocka_unit_test(test_handoff_takes_less_than_100_us),
        cmocka_unit_test(test_lock_uses_less_than_a_kilobyte),
        cmocka_unit_test(test_run_is_at_most_1500_us_slower_than_flock)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
