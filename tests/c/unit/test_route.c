/* The pool's choice of a connection. */
#include "core/route.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { WINDOW = 4 };

static const struct backend_ops backend;
static struct service service = {.ops = &backend};
static struct routes routes;

static int set_up(void **state) {
    (void)state;
    routes = (struct routes){0};
    service.caps = (struct backend_caps){.max_calls_per_conn = WINDOW};
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    list_for_each_safe (conn, &routes.conns, link)
        conn_free(conn);
    return 0;
}

static struct conn *add_conn(enum lane lane, int n_calls) {
    struct conn *conn = conn_new(&service, NULL);
    assert_non_null(conn);
    conn->lane = lane;
    conn->n_calls = n_calls;
    conn->driver = n_calls ? DRIVER_WORKER : DRIVER_NONE;
    list_append(&routes.conns, conn, link);
    return conn;
}

static struct route route(enum request_class class, bool direct) {
    return route_request(&routes, &service, &(struct request){.class = class}, direct, 0);
}

static void test_one_idle_connection_serves_every_class(void **state) {
    (void)state;
    struct conn *idle = add_conn(LANE_LOCKS, 0);
    for (enum request_class class = 0; class < N_CLASSES; class ++)
        assert_ptr_equal(route(class, false).conn, idle);
}

static void test_only_a_lone_caller_avoids_the_pipeline(void **state) {
    (void)state;
    struct conn *pipeline = add_conn(LANE_LOCKS, 1);
    struct conn *idle = add_conn(LANE_LOCKS, 0);
    assert_ptr_equal(route(CLASS_ACQUIRE, true).conn, idle);
    assert_ptr_equal(route(CLASS_ACQUIRE, false).conn, pipeline);
}

static void test_acquires_stay_in_a_single_pipeline_while_it_replies(void **state) {
    (void)state;
    service.caps.single_pipeline = true;
    struct conn *idle = add_conn(LANE_LOCKS, 0);
    struct conn *pipeline = add_conn(LANE_LOCKS, 1);
    pipeline->n_acquires = 1;
    assert_ptr_equal(route(CLASS_ACQUIRE, true).conn, pipeline);

    pipeline->n_calls = WINDOW;
    assert_int_equal(route(CLASS_ACQUIRE, false).action, ROUTE_WAIT);
    assert_ptr_equal(route(CLASS_RELEASE, false).conn, idle);

    pipeline->overdue = true;
    assert_ptr_equal(route(CLASS_ACQUIRE, false).conn, idle);
}

static void test_renewal_shares_a_connection_only_if_connects_fail(void **state) {
    (void)state;
    struct conn *busy = add_conn(LANE_LOCKS, 1);
    assert_int_equal(route(CLASS_RENEW, false).action, ROUTE_CONNECT);

    routes.no_growth_until_ns = 1;
    assert_ptr_equal(route(CLASS_RENEW, false).conn, busy);
}

static void test_newest_silent_connection_makes_room_for_a_renewal(void **state) {
    (void)state;
    struct conn *newest = NULL;
    while (route(CLASS_RENEW, false).action == ROUTE_CONNECT) {
        newest = add_conn(LANE_RENEW, 1);
        newest->overdue = true;
    }

    assert_int_equal(route(CLASS_RENEW, false).action, ROUTE_REPLACE);
    assert_ptr_equal(route(CLASS_RENEW, false).conn, newest);
}

static void test_throttling_delays_only_acquires_and_releases(void **state) {
    (void)state;
    struct conn *idle = add_conn(LANE_LOCKS, 0);
    struct conn *busy = add_conn(LANE_LOCKS, 64);
    assert_ptr_equal(route(CLASS_ACQUIRE, false).conn, idle);

    routes.throttled_until_ns = 1;
    assert_int_equal(route(CLASS_ACQUIRE, false).action, ROUTE_WAIT);
    assert_int_equal(route(CLASS_RELEASE, false).action, ROUTE_WAIT);
    assert_ptr_equal(route(CLASS_RENEW, false).conn, idle);

    /* Calls to a failed server must not block those to its replacement. */
    busy->overdue = true;
    assert_ptr_equal(route(CLASS_ACQUIRE, false).conn, idle);
}

static int open_all_conns(void) {
    int n = 0;
    for (enum request_class class = 0; class < CLASS_WAIT; class ++)
        for (; route(class, true).action == ROUTE_CONNECT; n++)
            add_conn(route_lane(class), WINDOW);
    return n;
}

static void test_connections_are_limited(void **state) {
    (void)state;
    assert_int_equal(open_all_conns(), ROUTE_MAX_CONNS);
    assert_int_equal(route_max_conns(&service), ROUTE_MAX_CONNS);

    service.caps.max_calls_per_conn = 1;
    assert_int_equal(ROUTE_MAX_CONNS + open_all_conns(), 15);
}

static void test_blocking_requests_avoid_sessions_with_grants(void **state) {
    (void)state;
    add_conn(LANE_LOCKS, 0)->n_pins = 1;
    assert_int_equal(route(CLASS_WAIT, true).action, ROUTE_CONNECT);
    assert_int_equal(route(CLASS_ADMIN, true).action, ROUTE_CONNECT);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_acquires_stay_in_a_single_pipeline_while_it_replies,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_one_idle_connection_serves_every_class, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_only_a_lone_caller_avoids_the_pipeline, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_renewal_shares_a_connection_only_if_connects_fail,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_newest_silent_connection_makes_room_for_a_renewal,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_throttling_delays_only_acquires_and_releases, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_connections_are_limited, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_blocking_requests_avoid_sessions_with_grants, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("route", tests, NULL, NULL);
}
