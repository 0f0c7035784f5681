/* speed.c: an uncontended acquire and release reaches a quarter of open + flock + close, or more,
 * through the backend and through pawl.h: the median ratio of three tries, in one thread, both in
 * the same directory, by turns. What a system call costs beside the rest differs from machine to
 * machine: this runs in benchmark mode only. */
#include "os/clock.h"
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

/* a batch is shorter than what a busy machine gives at once */
enum { BATCH = 50, BATCHES = 400, TRIES = 3 };

static void bare(void) {
    char path[100];
    snprintf(path, sizeof path, "%s/bare", dir);
    int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0 || flock(fd, LOCK_EX) != 0) fail();
    close(fd);
}

static struct party party;

static void backend(void) {
    if (contender_acquire(&party, false) != OP_OK) fail_msg("%s", party.error.message);
    party_release(&party);
}

static pawl_client *client;

static void library(void) {
    pawl_lock *lock;
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_acquire(client, "library", NULL, &lock, &error) || pawl_release(lock, 1000, &error))
        fail_msg("%s", error.message);
}

static int64_t batch(void (*once)(void)) {
    int64_t start = clock_now_ns();
    for (int i = 0; i < BATCH; i++)
        once();
    return clock_now_ns() - start;
}

static int by_size(const void *a, const void *b) {
    return *(const double *)a < *(const double *)b ? -1 : 1;
}

static void a_quarter_of_flock(void (*once)(void)) {
    double ratio[TRIES];
    for (int i = 0; i < TRIES; i++) {
        /* of the best batch: in the others somebody else may have had the core */
        int64_t floor = INT64_MAX, ours = INT64_MAX;
        for (int j = 0; j < BATCHES; j++) {
            floor = min_i64(floor, batch(bare));
            ours = min_i64(ours, batch(once));
        }
        ratio[i] = (double)floor / (double)ours;
        printf("# open+flock+close %.2f us, acquire+release %.2f us, ratio %.3f\n",
               (double)floor / (BATCH * 1e3), (double)ours / (BATCH * 1e3), ratio[i]);
    }
    qsort(ratio, TRIES, sizeof *ratio, by_size);
    double least_ratio = 0.25;
    if (ratio[TRIES / 2] < least_ratio)
        fail_msg("ratio %.3f, demanded %.3f", ratio[TRIES / 2], least_ratio);
}

static void through_the_backend(void **state) {
    (void)state;
    party_open(&party, dir, "backend");
    a_quarter_of_flock(backend);
    party_close(&party);
}

static void through_the_library(void **state) {
    (void)state;
    char url[100];
    pawl_error error = PAWL_ERROR_INIT;
    snprintf(url, sizeof url, "file:%s", dir);
    assert_int_equal(pawl_open(url, NULL, &client, &error), PAWL_OK);
    a_quarter_of_flock(library);
    pawl_close(client);
}

int main(void) {
    if (!benchmark_mode()) {
        puts("1..0 # SKIP PAWL_TEST_BENCH=1");
        return 0;
    }
    const struct CMUnitTest tests[] = {cmocka_unit_test(through_the_backend),
                                       cmocka_unit_test(through_the_library)};
    return cmocka_run_group_tests_name("file_speed", tests, dir_setup, dir_teardown);
}
