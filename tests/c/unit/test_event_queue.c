/* The order of events, and the readiness of the event descriptor. */
#include "core/event_queue.h"
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct event_queue queue;

static int set_up(void **state) {
    (void)state;
    event_queue_init(&queue);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    event_queue_free(&queue);
    return 0;
}

static int pop_type(void) {
    int type;
    return event_queue_pop(&queue, &type) ? type : 0;
}

static bool is_readable(int timeout_ms) {
    return poll(&(struct pollfd){.fd = event_queue_fd(&queue), .events = POLLIN}, 1, timeout_ms) ==
           1;
}

static void test_repeated_event_moves_to_the_end(void **state) {
    (void)state;
    struct event_source source = {0};
    event_queue_post(&queue, &source, PAWL_EVENT_DEGRADED);
    event_queue_post(&queue, &source, PAWL_EVENT_RECOVERED);
    event_queue_post(&queue, &source, PAWL_EVENT_DEGRADED);

    assert_int_equal(pop_type(), PAWL_EVENT_RECOVERED);
    assert_true(is_readable(0));
    assert_int_equal(pop_type(), PAWL_EVENT_DEGRADED);
    assert_false(is_readable(0));
}

static void test_paused_source_keeps_its_events(void **state) {
    (void)state;
    struct event_source source = {0};
    event_queue_set_paused(&queue, &source, true);
    event_queue_post(&queue, &source, PAWL_EVENT_LOST);
    assert_int_equal(pop_type(), 0);

    event_queue_set_paused(&queue, &source, false);
    assert_int_equal(pop_type(), PAWL_EVENT_LOST);
}

static void test_deadline_is_reported_without_a_thread(void **state) {
    (void)state;
    struct heap_node deadline = {0};
    assert_true(event_queue_reserve(&queue, 0));
    assert_false(is_readable(0));

    event_queue_set_deadline(&queue, &deadline, 1);
    assert_true(is_readable(20000));
    assert_ptr_equal(event_queue_overdue(&queue, 1), &deadline);

    event_queue_set_deadline(&queue, &deadline, INT64_MAX);
    event_queue_rearm(&queue);
    assert_false(is_readable(0));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_repeated_event_moves_to_the_end, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_paused_source_keeps_its_events, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_deadline_is_reported_without_a_thread, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("event_queue", tests, NULL, NULL);
}
