/* The limits on the size of a Redis reply. */
#include "net/resp/conn.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#include <cmocka.h>

static struct resp_conn conn;
static int server_fd;
static pawl_error error;

static int open_conn(void **state) {
    (void)state;
    int sockets[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, sockets), 0);
    assert_true(resp_open(&conn, sockets[0], NULL, "server", "pawl:"));
    server_fd = sockets[1];
    error = (pawl_error)PAWL_ERROR_INIT;
    return 0;
}

static int close_conn(void **state) {
    (void)state;
    resp_close(&conn, true);
    return close(server_fd);
}

/* Sends `text` up to `count` times, until a reply is complete or refused. */
static enum op_result feed(const char *text, int count) {
    AUTO_REPLY reply = NULL;
    enum op_result result = OP_REJECTED;
    for (int i = 0; i < count && result == OP_REJECTED; i++) {
        assert_int_equal(write(server_fd, text, strlen(text)), strlen(text));
        result = resp_poll_reply(&conn, &reply, &error);
    }
    return result;
}

/* Sends `count` array elements of 400 bytes. `count` is a multiple of 20. */
static enum op_result feed_elements(int count) {
    enum { ELEMENT_BYTES = 400, BATCH = 20 };
    char text[BATCH * ELEMENT_BYTES + 1];
    for (int i = 0; i < BATCH; i++)
        sprintf(text + i * ELEMENT_BYTES, "$392\r\n%392d\r\n", i);
    return feed(text, count / BATCH);
}

static void assert_too_large(enum op_result result) {
    assert_int_equal(result, OP_FAILED);
    assert_non_null(strstr(error.message, "a reply that is too large"));
}

static void test_long_array_is_refused_before_its_elements_arrive(void **state) {
    (void)state;
    assert_int_equal(feed("*1048576\r\n", 1), OP_REJECTED);
    assert_too_large(feed("*1048577\r\n", 1));
}

static void test_deep_nesting_is_refused(void **state) {
    (void)state;
    assert_too_large(feed("*1\r\n", 100));
}

static void test_elements_count_towards_the_size_limit(void **state) {
    (void)state;
    assert_int_equal(feed("*200000\r\n", 1), OP_REJECTED);
    assert_too_large(feed_elements(200000));
}

static void test_size_limit_applies_to_each_reply_separately(void **state) {
    (void)state;
    for (int i = 0; i < 2; i++) {
        assert_int_equal(feed("*100000\r\n", 1), OP_REJECTED);
        assert_int_equal(feed_elements(100000), OP_OK);
    }
}

#define CONN_TEST(test) cmocka_unit_test_setup_teardown(test, open_conn, close_conn)

int main(void) {
    const struct CMUnitTest tests[] = {
        CONN_TEST(test_long_array_is_refused_before_its_elements_arrive),
        CONN_TEST(test_deep_nesting_is_refused),
        CONN_TEST(test_elements_count_towards_the_size_limit),
        CONN_TEST(test_size_limit_applies_to_each_reply_separately),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
