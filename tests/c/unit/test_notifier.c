/* The routing of notifications, and the choice of the thread that polls for them. */
#include "core/notifier.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { CHANNEL_FD = 42 };

static const struct lock_request requests[2] = {{.owner = "first"}, {.owner = "second"}};
static const struct lock_grant grants[2] = {{.request = &requests[0]}, {.request = &requests[1]}};
static struct scheduler scheduler;
static struct notifier notifier;
static struct task tasks[2];
static struct subscriber subscribers[2];

/* The behaviour of the subscription. */
static struct wait_set channel;
static int64_t notify_at_ns;
static enum conn_status read_result;
static int n_reads;
static int n_disconnects;

static void list_channel(struct backend_conn *conn, struct wait_set *set) {
    (void)conn;
    *set = channel;
}

static enum conn_status notify_first(struct backend_conn *conn, const struct wait_set *ready,
                                     pawl_error *error) {
    (void)conn;
    (void)ready;
    (void)error;
    n_reads++;
    channel.wake_at_ns = INT64_MAX;
    assert_true(notifier.waker.wake(&notifier.waker, requests[0].owner, notify_at_ns));
    assert_false(notifier.waker.wake(&notifier.waker, (const unsigned char[16]){0}, notify_at_ns));
    return read_result;
}

static void count_disconnect(struct backend_conn *conn, enum close_mode mode) {
    (void)conn;
    (void)mode;
    n_disconnects++;
}

static void do_nothing(struct task *task) {
    (void)task;
}

static void report_readable(int fd) {
    notifier_read(&notifier,
                  &(struct poll_entry){.fd = fd, .events = POLLER_READ, .revents = POLLER_READ}, 1);
}

static int set_up(void **state) {
    (void)state;
    static const struct conn_ops conn_ops = {
        .wait_set = list_channel, .process = notify_first, .disconnect = count_disconnect};
    static const struct backend_ops backend = {.conn = &conn_ops};
    static const struct service service = {.ops = &backend};

    channel = (struct wait_set){
        .fds = {{.fd = CHANNEL_FD, .events = POLLER_READ}}, .n_fds = 1, .wake_at_ns = INT64_MAX};
    notify_at_ns = WAKE_NOW;
    read_result = CONN_OK;
    n_reads = n_disconnects = 0;

    scheduler_init(&scheduler);
    assert_true(notifier_init(&notifier, &service, &scheduler));
    notifier.state = CHANNEL_OPEN;

    for (int i = 0; i < 2; i++) {
        subscribers[i] = (struct subscriber){.task = &tasks[i], .grant = &grants[i]};
        assert_true(scheduler_add(&scheduler, &tasks[i], do_nothing));
        assert_true(notifier_subscribe(&notifier, &subscribers[i], SUBSCRIBER_WAITING));
    }
    scheduler_run_ready(&scheduler);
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
    report_readable(CHANNEL_FD);
    assert_true(subscribers[0].notified && tasks[0].is_ready);
    assert_false(subscribers[1].notified || tasks[1].is_ready);
}

static void test_closed_channel_wakes_all_and_is_reopened(void **state) {
    (void)state;
    read_result = CONN_BROKEN;
    report_readable(CHANNEL_FD);
    assert_int_equal(n_disconnects, 1);
    assert_true(subscribers[1].notified);
    assert_true(notifier_next_ns(&notifier) < INT64_MAX);
}

static void test_delayed_notification_counts_once_at_its_time(void **state) {
    (void)state;
    notify_at_ns = 100;
    report_readable(CHANNEL_FD);
    assert_true(tasks[0].is_ready);
    assert_int_equal(notifier_check_delayed(&subscribers[0], 99), 100);
    assert_false(subscribers[0].notified);

    assert_int_equal(notifier_check_delayed(&subscribers[0], 100), INT64_MAX);
    assert_true(subscribers[0].notified);
    subscribers[0].notified = false;
    notifier_check_delayed(&subscribers[0], 101);
    assert_false(subscribers[0].notified);
}

static void test_notification_replaces_a_delayed_one(void **state) {
    (void)state;
    notify_at_ns = 100;
    report_readable(CHANNEL_FD);
    notify_at_ns = WAKE_NOW;
    report_readable(CHANNEL_FD);
    assert_true(subscribers[0].notified);
    assert_int_equal(notifier_check_delayed(&subscribers[0], 0), INT64_MAX);
}

static void test_new_work_is_done_and_wakes_the_listener_if_the_set_changes(void **state) {
    (void)state;
    struct poll_entry fds[WAIT_SET_MAX_FDS];
    struct caller caller = {.wakeup_fd = -1};
    notifier_caller_fds(&notifier, &caller, fds);

    channel.wake_at_ns = 0;
    assert_true(notifier_subscribe(&notifier, &subscribers[1], SUBSCRIBER_WAITING));
    scheduler_run_ready(&scheduler);
    assert_int_equal(n_reads, 1);
    assert_false(caller.awake);

    channel.fds[0].fd = CHANNEL_FD + 1;
    report_readable(CHANNEL_FD);
    assert_true(caller.awake);
    report_readable(CHANNEL_FD); /* the result of a poll that began before the change */
    assert_int_equal(n_reads, 2);
}

static void test_worker_takes_over_when_the_listener_leaves(void **state) {
    (void)state;
    struct poll_entry fds[1 + WAIT_SET_MAX_FDS];
    struct caller callers[2] = {0};
    assert_int_equal(notifier_caller_fds(&notifier, &callers[0], fds), 1);
    assert_int_equal(fds[0].fd, CHANNEL_FD);
    assert_int_equal(notifier_caller_fds(&notifier, &callers[1], fds), 0);
    assert_int_equal(notifier_worker_fds(&notifier, fds), 0);

    scheduler.worker_sleeps = true;
    notifier_remove_caller(&notifier, &callers[0]);
    notifier_ensure_listener(&notifier);
    assert_false(scheduler.worker_sleeps);
    assert_int_equal(notifier_worker_fds(&notifier, fds + 1), 1);
    assert_int_equal(fds[1].fd, CHANNEL_FD);
}

#define NOTIFIER_TEST(test) cmocka_unit_test_setup_teardown(test, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        NOTIFIER_TEST(test_notification_wakes_only_its_owner),
        NOTIFIER_TEST(test_closed_channel_wakes_all_and_is_reopened),
        NOTIFIER_TEST(test_delayed_notification_counts_once_at_its_time),
        NOTIFIER_TEST(test_notification_replaces_a_delayed_one),
        NOTIFIER_TEST(test_new_work_is_done_and_wakes_the_listener_if_the_set_changes),
        NOTIFIER_TEST(test_worker_takes_over_when_the_listener_leaves),
    };
    return cmocka_run_group_tests_name("notifier", tests, NULL, NULL);
}
