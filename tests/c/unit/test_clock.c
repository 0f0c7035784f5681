/* Tests of deadline arithmetic, timers and waiting on descriptors. */
#include "os/clock.h"
#include "os/poller.h"
#include "pawl.h"
#include "tests/c/lib/timing.h"
#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
#include <cmocka.h>

static void test_now_is_boottime(void **data) {
    (void)data;
    struct timespec boottime;
    int64_t before = clock_now_ns();
    clock_gettime(CLOCK_BOOTTIME, &boottime);
    int64_t at_ns = boottime.tv_sec * NS_PER_S + boottime.tv_nsec;
    int64_t after = clock_now_ns();
    assert_true(before <= at_ns && at_ns <= after);

    struct timespec from;
    struct timespec to;
    clock_gettime(CLOCK_REALTIME, &from);
    int64_t wall = clock_wall_us();
    clock_gettime(CLOCK_REALTIME, &to);
    assert_true(wall >= from.tv_sec * 1000000 + from.tv_nsec / 1000 &&
                wall <= to.tv_sec * 1000000 + to.tv_nsec / 1000);
}

static void test_deadline_saturates_on_overflow(void **data) {
    (void)data;
    assert_int_equal(clock_after_ms(5, 0), 5);
    assert_int_equal(clock_after_ms(5, 1), 5 + NS_PER_MS);
    assert_int_equal(clock_after_ms(NS_PER_S, -1), NS_PER_S - NS_PER_MS);
    assert_true(clock_after_ms(5, PAWL_FOREVER) == INT64_MAX);
    assert_true(clock_after_ms(INT64_MAX, 1) == INT64_MAX);
    assert_true(clock_after_ms(INT64_MAX - 1, 1) == INT64_MAX);

    int64_t ms = INT64_MAX / NS_PER_MS;
    assert_true(clock_after_ms(0, ms - 1) == (ms - 1) * NS_PER_MS);
    assert_true(clock_after_ms(NS_PER_S, ms) == INT64_MAX);
}

static void test_poll_timeout_rounds_up(void **data) {
    (void)data;
    assert_int_equal(clock_poll_ms(0, INT64_MAX), -1);
    assert_int_equal(clock_poll_ms(7, 7), 0);
    assert_int_equal(clock_poll_ms(7, 6), 0);
    assert_int_equal(clock_poll_ms(7, 0), 0);
    assert_int_equal(clock_poll_ms(0, 1), 1); /* rounding down would cause a busy loop */
    assert_int_equal(clock_poll_ms(0, NS_PER_MS), 1);
    assert_int_equal(clock_poll_ms(0, NS_PER_MS + 1), 2);
    assert_int_equal(clock_poll_ms(0, INT64_MAX - NS_PER_MS), INT_MAX);
}

static void test_wait_ends_at_its_deadline(void **data) {
    (void)data;
    int fd = eventfd(0, EFD_CLOEXEC);
    int64_t at_ns = clock_after_ms(clock_now_ns(), 30);
    assert_int_equal(clock_wait_fd(fd, POLLIN, at_ns, -1), 0);
    assert_true(clock_now_ns() >= at_ns);
    assert_int_equal(clock_wait_fd(fd, POLLIN, 0, -1), 0); /* a deadline in the past */
    assert_int_equal(clock_wait_fd(fd, POLLOUT, 0, -1), 1);
    close(fd);
}

static void test_wait_reports_readiness_or_cancellation(void **data) {
    (void)data;
    uint64_t one = 1;
    int fd = eventfd(0, EFD_CLOEXEC);
    int cancel = eventfd(0, EFD_CLOEXEC);
    assert_int_equal(write(fd, &one, sizeof one), sizeof one);
    assert_int_equal(clock_wait_fd(fd, POLLIN, INT64_MAX, cancel), 1);
    assert_int_equal(write(cancel, &one, sizeof one), sizeof one);

    /* cancellation has priority */
    assert_int_equal(clock_wait_fd(fd, POLLIN, INT64_MAX, cancel), -1);
    assert_int_equal(read(fd, &one, sizeof one), sizeof one);
    assert_int_equal(clock_wait_fd(fd, POLLIN, INT64_MAX, cancel), -1);
    assert_int_equal(read(cancel, &one, sizeof one), sizeof one); /* the wait did not drain it */
    close(fd);
    close(cancel);
}

static void test_timer_fires_for_past_deadlines_until_disarmed(void **data) {
    (void)data;
    int fd = poller_open_timer();
    const int64_t past[] = {INT64_MIN, -1, 0, 1, clock_now_ns()};

    for (size_t i = 0; i < sizeof past / sizeof *past; i++) {
        poller_arm_timer(fd, past[i]);
        assert_int_equal(clock_wait_fd(fd, POLLIN, clock_after_ms(clock_now_ns(), 10000), -1), 1);
        poller_arm_timer(fd, INT64_MAX); /* disarming also clears readiness */
        assert_int_equal(clock_wait_fd(fd, POLLIN, 0, -1), 0);
    }
    poller_close(&fd);
}

static volatile sig_atomic_t alarms;
static void on_alarm(int number) {
    (void)number;
    alarms++;
}

static void test_signals_do_not_shorten_or_stretch_a_wait(void **data) {
    (void)data;
    /* Each signal interrupts poll with EINTR. */
    struct sigaction action = {.sa_handler = on_alarm};
    struct sigaction old;
    sigaction(SIGALRM, &action, &old);
    struct itimerval periodic = {{0, 3000}, {0, 3000}};
    struct itimerval off = {{0, 0}, {0, 0}};
    setitimer(ITIMER_REAL, &periodic, NULL);
    int fd = eventfd(0, EFD_CLOEXEC);
    int64_t from = clock_now_ns();
    int64_t at_ns = clock_after_ms(from, 40);
    int result = clock_wait_fd(fd, POLLIN, at_ns, -1);
    int64_t elapsed_ns = clock_now_ns() - from;
    setitimer(ITIMER_REAL, &off, NULL);
    sigaction(SIGALRM, &old, NULL);
    close(fd);
    assert_int_equal(result, 0);
    assert_true(alarms > 0);
    assert_elapsed_ms(elapsed_ns / NS_PER_MS, 40, 2000);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_now_is_boottime),
        cmocka_unit_test(test_deadline_saturates_on_overflow),
        cmocka_unit_test(test_poll_timeout_rounds_up),
        cmocka_unit_test(test_wait_ends_at_its_deadline),
        cmocka_unit_test(test_wait_reports_readiness_or_cancellation),
        cmocka_unit_test(test_timer_fires_for_past_deadlines_until_disarmed),
        cmocka_unit_test(test_signals_do_not_shorten_or_stretch_a_wait),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
