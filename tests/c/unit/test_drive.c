/* Tests of the rules by which a blocking wait ends. */
#include "net/drive.h"
#include "os/clock.h"
#include "os/poller.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/resource.h>
#include <cmocka.h>

/* A state machine that is finished when a poll has reported its descriptor. */
struct machine {
    int fd;
    int n_idle_entries; /* come before the descriptor */
    bool finished;
    int n_steps;
};

static bool step(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct machine *machine = data;
    assert_int_equal(ready == NULL, machine->n_steps++ == 0);
    if (ready) {
        const struct poll_entry *entry = wait_set_find(ready, machine->fd);
        machine->finished = !entry || entry->revents;
    }

    for (int i = 0; i < machine->n_idle_entries; i++)
        wait_set_add(next, -1, 0);
    wait_set_add(next, machine->fd, POLLER_READ);
    return machine->finished;
}

static int open_wakeup(bool readable) {
    int fd = poller_open_wakeup();
    assert_true(fd >= 0);
    if (readable) poller_signal(fd);
    return fd;
}

static void test_condition_then_cancellation_then_input_then_deadline(void **state) {
    (void)state;
    static const struct {
        bool finished, cancelled, readable;
        int code, n_steps;
    } cases[] = {
        {true, true, false, PAWL_OK, 1},
        {false, true, true, PAWL_ECANCELLED, 1},
        {false, false, true, PAWL_OK, 2},
        {false, false, false, PAWL_ETIMEOUT, 2},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct machine machine = {.fd = open_wakeup(cases[i].readable),
                                  .finished = cases[i].finished};
        struct deadline passed = {.at_ns = 0, .cancel_fd = open_wakeup(cases[i].cancelled)};
        assert_int_equal(drive(step, &machine, passed), cases[i].code);
        assert_int_equal(machine.n_steps, cases[i].n_steps);
        poller_close(&machine.fd);
        poller_close(&passed.cancel_fd);
    }
}

static struct deadline in_a_minute(void) {
    return deadline_within_ms((struct deadline){.at_ns = INT64_MAX, .cancel_fd = -1}, 60000);
}

static void test_full_set_requests_a_wakeup(void **state) {
    (void)state;
    struct machine machine = {.fd = open_wakeup(false), .n_idle_entries = WAIT_SET_MAX_FDS};
    struct deadline deadline = in_a_minute();
    assert_int_equal(drive(step, &machine, deadline), PAWL_OK);
    assert_true(clock_now_ns() < deadline.at_ns);
    poller_close(&machine.fd);
}

static void test_failed_poll_reports_every_descriptor(void **state) {
    (void)state;
    struct machine machine = {.fd = open_wakeup(false), .n_idle_entries = 8};
    struct rlimit original;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &original), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){4, original.rlim_max}), 0);
    int code = drive(step, &machine, in_a_minute());
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &original), 0);
    assert_int_equal(code, PAWL_OK);
    poller_close(&machine.fd);
}

static void assert_turn(struct turns *turns, int index, int64_t at_most_s, bool times_out) {
    assert_true(turns_next(turns));
    assert_int_equal(turns->index, index);

    int64_t left_ns = turns->deadline.at_ns - clock_now_ns();
    assert_true(left_ns <= at_most_s * NS_PER_S && left_ns > (at_most_s - 5) * NS_PER_S);
    if (times_out) turns->deadline.at_ns = 0;
}

static void test_long_deadline_does_not_delay_the_next_server(void **state) {
    (void)state;
    struct turns turns = turns_start(3, in_a_minute());
    assert_turn(&turns, 0, 2, true);
    assert_turn(&turns, 1, 3, false);
    assert_turn(&turns, 2, 5, true);
    assert_turn(&turns, 0, 30, true);
    assert_turn(&turns, 2, 60, true);
    assert_false(turns_next(&turns));

    turns = turns_start(2, in_a_minute());
    assert_turn(&turns, 0, 3, false);
    assert_turn(&turns, 1, 60, false);
    assert_false(turns_next(&turns));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_condition_then_cancellation_then_input_then_deadline),
        cmocka_unit_test(test_long_deadline_does_not_delay_the_next_server),
        cmocka_unit_test(test_full_set_requests_a_wakeup),
        cmocka_unit_test(test_failed_poll_reports_every_descriptor),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
