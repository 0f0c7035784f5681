/* The order of one client's locks on the same name. */
#include "core/local_queue.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct local_queues queues;
static struct local_node nodes[4];
static int admissions;

static int set_up(void **state) {
    (void)state;
    admissions = 0;
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    local_queue_free(&queues);
    return 0;
}

static void count_admission(struct local_node *node) {
    assert_int_equal(node->state, LOCAL_ADMITTED);
    admissions++;
}

/* Enters one node per letter: 's' for shared, and 'x' for exclusive. */
static void enter(const char *modes) {
    for (int i = 0; modes[i]; i++) {
        struct lock_request request = {.name = "n", .name_len = 1, .shared = modes[i] == 's'};
        assert_true(local_queue_enter(&queues, &nodes[i], &request));
    }
}

static void test_adjacent_readers_are_admitted_together(void **state) {
    (void)state;
    enter("xssx");
    local_queue_leave(&queues, &nodes[0], count_admission);
    assert_int_equal(admissions, 2);
    assert_int_equal(nodes[3].state, LOCAL_WAITING);
}

static void test_reader_waits_behind_a_writer_until_it_leaves(void **state) {
    (void)state;
    enter("sxs");
    assert_non_null(local_queue_blocker(&queues, &nodes[2]));
    local_queue_leave(&queues, &nodes[1], count_admission);
    assert_int_equal(nodes[2].state, LOCAL_ADMITTED);
}

static void test_release_in_progress_delays_but_does_not_block(void **state) {
    (void)state;
    enter("xxx");
    local_queue_mark_leaving(&nodes[0]);
    assert_int_equal(nodes[1].state, LOCAL_WAITING);
    assert_null(local_queue_blocker(&queues, &nodes[1]));
    assert_ptr_equal(local_queue_blocker(&queues, &nodes[2]), &nodes[1]);
}

static void test_writer_waits_until_all_readers_have_left(void **state) {
    (void)state;
    enter("sssx");
    local_queue_leave(&queues, &nodes[2], count_admission);
    local_queue_leave(&queues, &nodes[0], count_admission);
    assert_ptr_equal(local_queue_blocker(&queues, &nodes[3]), &nodes[1]);

    local_queue_leave(&queues, &nodes[1], count_admission);
    assert_int_equal(admissions, 1);

    local_queue_leave(&queues, &nodes[3], count_admission);
    assert_int_equal(queues.by_name.n, 0);
}

static void test_writer_is_admitted_when_all_readers_hold_the_lock(void **state) {
    (void)state;
    enter("ssxs");
    local_queue_mark_holding(&queues, &nodes[1], count_admission);
    assert_int_equal(nodes[2].state, LOCAL_WAITING);

    local_queue_mark_holding(&queues, &nodes[0], count_admission);
    assert_int_equal(admissions, 1);
    assert_true(local_queue_is_behind(&queues, &nodes[2]));
    assert_int_equal(nodes[3].state, LOCAL_WAITING);
}

static void test_key_slot_is_reused_only_after_it_is_freed(void **state) {
    (void)state;
    struct lock_request first = {.name = "n", .name_len = 1};
    struct lock_request second = first;
    struct lock_request third = first;
    local_queue_assign_slot(&queues, &first);
    local_queue_assign_slot(&queues, &second);
    assert_int_equal(second.key_slot, 2);

    local_queue_free_slot(&queues, &first);
    local_queue_assign_slot(&queues, &third);
    assert_int_equal(third.key_slot, 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_writer_waits_until_all_readers_have_left, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_adjacent_readers_are_admitted_together, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_reader_waits_behind_a_writer_until_it_leaves, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_release_in_progress_delays_but_does_not_block, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_writer_is_admitted_when_all_readers_hold_the_lock,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_key_slot_is_reused_only_after_it_is_freed, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("local_queue", tests, NULL, NULL);
}
