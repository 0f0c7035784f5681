/* Once one call has learned that a lock is lost, every call and descriptor reports the loss.
 * The tests run the worker by hand and control the client's clock. */
#include "core/client.h"
#include "os/clock.h"
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

#define TTL_MS 3600000

extern const struct backend_ops mem_backend;

static struct backend_ops backend; /* mem_backend, with operations that a test replaces */
static pawl_client *client;
static pawl_lock *lock;
static int64_t offset_ms;
static int readings_until_pause;

static int64_t read_clock(void *unused) {
    (void)unused;
    int64_t now = clock_after_ms(clock_now_ns(), offset_ms);

    /* Emulates a thread that is paused past the deadline while another thread checks the lock. */
    if (readings_until_pause > 0 && --readings_until_pause == 0) {
        offset_ms = TTL_MS;
        assert_int_equal(pawl_check(lock), PAWL_ELOST);
    }
    return now;
}

static int open_client(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    struct url *url;
    struct backend *handle;

    backend = mem_backend;
    offset_ms = 0;
    options.ttl_ms = TTL_MS;
    assert_int_equal(url_parse("mem:loss", &url, NULL), PAWL_OK);
    assert_int_equal(backend.open(url, &handle, NULL), OP_OK);
    assert_int_equal(client_new(&backend, handle, url, &options, &client, NULL), PAWL_OK);
    client->manual = true;
    client->now = read_clock;
    return 0;
}

static int close_client(void **state) {
    (void)state;
    pawl_close(client);
    return 0;
}

static void acquire(void) {
    assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_OK);
}

static enum op_result verify_times_out(struct backend_conn *conn, const struct lock_grant *grant,
                                       struct deadline deadline, pawl_error *error) {
    (void)conn;
    (void)grant;
    (void)deadline;
    error_set(error, PAWL_EUNREACHABLE, NULL, "timed out");
    return OP_INDETERMINATE;
}

static void test_verify_reports_expiry_when_the_server_is_unreachable(void **state) {
    (void)state;
    acquire();
    backend.verify = verify_times_out;
    assert_int_equal(pawl_verify(lock, 0, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_check(lock), PAWL_OK);

    offset_ms = TTL_MS;
    assert_int_equal(pawl_verify(lock, 0, NULL), PAWL_ELOST);
}

static void test_release_reports_expiry_before_the_worker_notices(void **state) {
    (void)state;
    for (int wait_ms = 10000; wait_ms >= 0; wait_ms -= 10000) {
        acquire();
        offset_ms += TTL_MS;
        assert_int_equal(pawl_check(lock), PAWL_ELOST);
        assert_int_equal(pawl_release(lock, wait_ms, NULL), PAWL_ELOST);
    }
}

static enum op_result renew_then_pause(struct backend_conn *conn,
                                       struct backend_lease *const leases[], int count,
                                       struct deadline deadline, enum op_result results[],
                                       int64_t remaining_ms[], pawl_error *error) {
    readings_until_pause = 2; /* the connection is checked in, then the deadline is compared */
    return mem_backend.renew(conn, leases, count, deadline, results, remaining_ms, error);
}

static void assert_still_lost(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type == PAWL_EVENT_RENEWED) assert_int_equal(pawl_check(lock), PAWL_ELOST);
}

static void test_paused_renewal_does_not_revive_a_lost_lock(void **state) {
    (void)state;
    acquire();
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    backend.renew = renew_then_pause;
    client->options.observe = assert_still_lost;

    offset_ms = TTL_MS / 2;
    worker_run(client);

    assert_int_equal(offset_ms, TTL_MS);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(poll(&lost, 1, 0), 1);
}

static enum op_result connect_is_denied(struct backend *handle, struct deadline deadline,
                                        struct backend_conn **conn, pawl_error *error) {
    (void)handle;
    (void)deadline;
    (void)conn;
    error_set(error, PAWL_EDENIED, NULL, "wrong password");
    return OP_FAILED;
}

static void test_result_does_not_depend_on_the_error_argument(void **state) {
    (void)state;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    backend.connect = connect_is_denied;

    assert_int_equal(pawl_connect(client, 0, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_inspect(client, "job", 0, NULL, NULL, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_break(client, "job", 0, 0, &broken, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_tokens_get(client, 0, &tokens, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_tokens_advance(client, 0, 0, &tokens, NULL), PAWL_EDENIED);
}

#define TEST(function) cmocka_unit_test_setup_teardown(function, open_client, close_client)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_verify_reports_expiry_when_the_server_is_unreachable),
        TEST(test_release_reports_expiry_before_the_worker_notices),
        TEST(test_paused_renewal_does_not_revive_a_lost_lock),
        TEST(test_result_does_not_depend_on_the_error_argument),
    };
    return cmocka_run_group_tests_name("loss", tests, NULL, NULL);
}
