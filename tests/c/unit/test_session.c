/* The heartbeat and the deadline of a session. */
#include "core/session.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define START_NS (100 * NS_PER_S)

static void test_pings_are_frequent_even_with_a_long_ttl(void **state) {
    (void)state;
    const struct service service = {.ttl_ms = 300000};
    struct conn conn = {.service = &service, .state = CONN_STATE_OPEN, .n_pins = 1};

    session_confirm(&conn, START_NS);
    assert_int_equal(session_next_ping_ns(&conn), START_NS + 5 * NS_PER_S);
}

static void test_session_survives_a_stall_but_ends_before_the_server_frees_it(void **state) {
    (void)state;
    const struct service service = {.ttl_ms = 15000};
    struct conn conn = {.service = &service, .state = CONN_STATE_OPEN, .n_pins = 1};
    session_confirm(&conn, START_NS);
    conn.progress_ns = session_next_ping_ns(&conn);

    assert_true(session_deadline_ns(&conn) > conn.progress_ns + 6 * NS_PER_S);
    assert_true(session_deadline_ns(&conn) < session_assured_until_ns(&conn));
}

static void test_ping_after_a_pause_has_time_for_its_reply(void **state) {
    (void)state;
    const struct service service = {.ttl_ms = 15000};
    struct conn conn = {.service = &service, .progress_ns = 2 * START_NS};

    session_confirm(&conn, START_NS);
    assert_true(session_deadline_ns(&conn) >= conn.progress_ns + 5 * NS_PER_S);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_pings_are_frequent_even_with_a_long_ttl),
        cmocka_unit_test(test_session_survives_a_stall_but_ends_before_the_server_frees_it),
        cmocka_unit_test(test_ping_after_a_pause_has_time_for_its_reply),
    };
    return cmocka_run_group_tests_name("session", tests, NULL, NULL);
}
