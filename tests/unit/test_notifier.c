/* The routing of notifications, and the choice of the thread that polls for them. */
#include "core/notifier.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { CHANNEL_FD = 42 };

static const struct lock_request requests[2] = {{.owner = "first"}, {.owner = "second"}};
static const struct lock_grant grants[2] = {{.request = &requests[0]}, {.request = &requests[1]}};
static enum op_result read_result;

static int channel_fd(struct backend *backend) {
    (void)backend;
    return CHANNEL_FD;
}

static enum op_result notify_first(struct backend *backend, notify_wake_fn *wake, void *data,
                                   pawl_error *error) {
    (void)backend;
    (void)error;
    assert_true(wake(requests[0].owner, data));
    assert_false(wake((const unsigned char[16]){0}, data));
    return read_result;
}

static const struct notify_ops notify_ops = {.fd = channel_fd, .read = notify_first};
static const struct backend_ops backend = {.notify = &notify_ops};
static const struct service service = {.ops = &backend};
static struct scheduler scheduler;
static struct notifier notifier;
static struct task tasks[2];
static struct subscriber subscribers[2];

static int set_up(void **state) {
    (void)state;
    scheduler_init(&scheduler);
    notifier =
        (struct notifier){.service = &service, .scheduler = &scheduler, .state = CHANNEL_OPEN};

    for (int i = 0; i < 2; i++) {
        subscribers[i] = (struct subscriber){.task = &tasks[i], .grant = &grants[i]};
        assert_true(scheduler_add(&scheduler, &tasks[i], NULL));
        assert_true(notifier_subscribe(&notifier, &subscribers[i], SUBSCRIBER_WAITING));
    }
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    notifier_free(&notifier);
    scheduler_free(&scheduler);
    return 0;
}

static void test_notification_wakes_only_its_owner(void **state) {
    (void)state;
    read_result = OP_OK;
    notifier_read(&notifier);
    assert_true(subscribers[0].notified && tasks[0].is_ready);
    assert_false(subscribers[1].notified || tasks[1].is_ready);
}

static void test_closed_channel_wakes_all_and_is_reopened(void **state) {
    (void)state;
    read_result = OP_FAILED;
    notifier_read(&notifier);
    assert_true(subscribers[1].notified);
    assert_true(notifier_next_ns(&notifier) < INT64_MAX);
}

static void test_worker_takes_over_when_the_listener_leaves(void **state) {
    (void)state;
    struct caller callers[2] = {0};
    assert_int_equal(notifier_caller_fd(&notifier, &callers[0]), CHANNEL_FD);
    assert_int_equal(notifier_caller_fd(&notifier, &callers[1]), -1);
    assert_int_equal(notifier_worker_fd(&notifier), -1);

    scheduler.worker_sleeps = true;
    notifier_remove_caller(&notifier, &callers[0]);
    notifier_ensure_listener(&notifier);
    assert_false(scheduler.worker_sleeps);
    assert_int_equal(notifier_worker_fd(&notifier), CHANNEL_FD);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_notification_wakes_only_its_owner, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_closed_channel_wakes_all_and_is_reopened, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_worker_takes_over_when_the_listener_leaves, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("notifier", tests, NULL, NULL);
}
