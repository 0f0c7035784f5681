/* Tasks, timers and the choice of the thread that waits for them. */
#include "core/scheduler.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct scheduler scheduler;
static struct task task;
static int runs;

static void count_run(struct task *unused) {
    (void)unused;
    runs++;
}

static int set_up(void **state) {
    (void)state;
    runs = 0;
    scheduler_init(&scheduler);
    return !scheduler_add(&scheduler, &task, count_run);
}

static int tear_down(void **state) {
    (void)state;
    scheduler_free(&scheduler);
    return 0;
}

static void test_woken_task_runs_once_before_the_unlock(void **state) {
    (void)state;
    scheduler_lock(&scheduler);
    scheduler_wake(&scheduler, &task);
    scheduler_wake(&scheduler, &task);
    assert_int_equal(runs, 0);

    scheduler_unlock(&scheduler);
    assert_int_equal(runs, 1);
}

static void test_timer_fires_once(void **state) {
    (void)state;
    scheduler_set_timer(&scheduler, &task, 10);
    scheduler_run_timers(&scheduler, 9);
    assert_int_equal(runs, 0);

    scheduler_run_timers(&scheduler, 10);
    scheduler_run_timers(&scheduler, 11);
    assert_int_equal(runs, 1);
}

static void test_worker_takes_the_timer_when_the_caller_leaves(void **state) {
    (void)state;
    struct caller caller = {.task = &task};
    scheduler.worker_sleeps = true;
    scheduler_attach(&scheduler, &caller);
    scheduler_set_timer(&scheduler, &task, 10);
    assert_true(scheduler.worker_sleeps);

    scheduler_detach(&scheduler, &caller);
    assert_false(scheduler.worker_sleeps);
    assert_int_equal(scheduler.alarm_ns, 10);
}

static void test_later_timers_do_not_wake_the_worker(void **state) {
    (void)state;
    scheduler_set_timer(&scheduler, &task, 10);
    scheduler_set_timer(&scheduler, &task, INT64_MAX);

    scheduler.worker_sleeps = true;
    scheduler_set_timer(&scheduler, &task, 11);
    assert_true(scheduler.worker_sleeps);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_woken_task_runs_once_before_the_unlock, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_timer_fires_once, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_worker_takes_the_timer_when_the_caller_leaves, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_later_timers_do_not_wake_the_worker, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("scheduler", tests, NULL, NULL);
}
