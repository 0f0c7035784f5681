/* The limits on the size of a Redis reply, and the wakeups that a subscriber makes of messages. */
#include "net/resp/subscriber.h"
#include "os/clock.h"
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

/* --- the subscriber --- */

#define WAITER "cccccccccccccccc0102030405060708090a0b0c0d0e0f10"
#define N_LINKS (SUBSCRIBER_MAX_FDS + 1)
#define NO_WAKEUP (-1)

static struct resp_link links[N_LINKS];
static int server_fds[N_LINKS];
static size_t n_links;
static struct resp_subscriber *subscriber;
static int64_t wake_at_ns;

static bool record_wakeup(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    (void)waker;
    assert_true(owner[0] == 1 && owner[15] == 16);
    wake_at_ns = at_ns;
    return true;
}

static void subscribe(size_t n, int quorum) {
    static struct waker waker = {record_wakeup};
    struct resp_link *pointers[N_LINKS];
    for (n_links = 0; n_links < n; n_links++) {
        int sockets[2];
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, sockets), 0);
        links[n_links] = (struct resp_link){.state = LINK_READY, .error = PAWL_ERROR_INIT};
        assert_true(resp_open(&links[n_links].resp, sockets[0], NULL, "server", "pawl:"));
        pointers[n_links] = &links[n_links];
        server_fds[n_links] = sockets[1];
    }
    subscriber = resp_subscriber_new(pointers, n, quorum, &waker, NULL);
    assert_non_null(subscriber);
}

static int unsubscribe(void **state) {
    (void)state;
    resp_subscriber_free(subscriber);
    for (size_t i = 0; i < n_links; i++) {
        resp_link_close(&links[i], CLOSE_NORMAL);
        close(server_fds[i]);
    }
    return 0;
}

static enum conn_status process_subscriber(void) {
    struct wait_set set = WAIT_SET_INIT;
    resp_subscriber_wait_set(subscriber, &set);
    assert_int_equal(poller_wait(set.fds, (size_t)set.n_fds, 0), 1);
    return resp_subscriber_process(subscriber, &set, NULL);
}

/* Returns the time of the wakeup that the message causes. */
static int64_t publish(int server, const char *text) {
    dprintf(server_fds[server], "*3\r\n+message\r\n+channel\r\n+%s " WAITER "\r\n", text);
    wake_at_ns = NO_WAKEUP;
    assert_int_equal(process_subscriber(), CONN_OK);
    return wake_at_ns;
}

static enum conn_status hang_up(int server) {
    shutdown(server_fds[server], SHUT_WR);
    return process_subscriber();
}

static void test_large_cluster_delivers_each_message_once(void **state) {
    (void)state;
    subscribe(N_LINKS, 0);
    int64_t earliest_ns = clock_after_ms(clock_now_ns(), 500);
    assert_true(publish(0, "n 500") > earliest_ns);
    assert_int_equal(publish(N_LINKS - 2, "g"), WAKE_NOW);
    assert_int_equal(publish(1, "n 500"), NO_WAKEUP);
    assert_int_equal(publish(1, "g"), NO_WAKEUP);
    assert_int_equal(publish(N_LINKS - 2, "g"), WAKE_NOW);
    assert_int_equal(hang_up(2), CONN_BROKEN);
}

static void test_large_cluster_checks_unpolled_links_on_a_timer(void **state) {
    (void)state;
    subscribe(N_LINKS, 0);
    dprintf(server_fds[N_LINKS - 1], "*3\r\n+message\r\n+channel\r\n+g " WAITER "\r\n");
    wake_at_ns = NO_WAKEUP;
    assert_int_equal(resp_subscriber_process(subscriber, NULL, NULL), CONN_OK);
    assert_int_equal(wake_at_ns, NO_WAKEUP);
    assert_int_equal(publish(0, "g"), WAKE_NOW); /* the forwarded copy */

    struct wait_set set = WAIT_SET_INIT;
    resp_subscriber_wait_set(subscriber, &set);
    assert_int_equal(set.n_fds, SUBSCRIBER_MAX_FDS);
    assert_true(set.wake_at_ns <= clock_after_ms(clock_now_ns(), 1000));

    shutdown(server_fds[N_LINKS - 1], SHUT_WR);
    assert_int_equal(resp_subscriber_process(subscriber, &set, NULL), CONN_BROKEN);
}

static void test_quorum_of_messages_wakes_at_once(void **state) {
    (void)state;
    subscribe(5, 3);
    for (int i = 0; i < 2; i++) {
        const char *text = i == 0 ? "g first-holder" : "g second-holder";
        assert_true(publish(1, text) > WAKE_NOW);
        assert_int_equal(publish(1, text), NO_WAKEUP);
        assert_int_equal(publish(4, text), NO_WAKEUP);
        assert_int_equal(publish(2, text), WAKE_NOW);
        assert_int_equal(publish(0, text), NO_WAKEUP);
    }

    assert_int_equal(hang_up(0), CONN_OK);
    struct wait_set set = WAIT_SET_INIT;
    resp_subscriber_wait_set(subscriber, &set);
    assert_true(set.wake_at_ns < INT64_MAX);
    assert_int_equal(hang_up(1), CONN_OK);
    assert_int_equal(hang_up(2), CONN_BROKEN);
}

/* OpenSSL could wait for a lock of the parent. Any use of this TLS state would crash. */
static void test_forked_child_closes_only_the_descriptor(void **state) {
    (void)state;
    struct resp_link link = {.state = LINK_READY, .resp = {.fd = dup(1), .tls = (struct tls *)8}};
    int fd = link.resp.fd;
    resp_link_close(&link, CLOSE_FORKED);
    assert_int_equal(close(fd), -1);
}

#define CONN_TEST(test) cmocka_unit_test_setup_teardown(test, open_conn, close_conn)

int main(void) {
    const struct CMUnitTest tests[] = {
        CONN_TEST(test_long_array_is_refused_before_its_elements_arrive),
        cmocka_unit_test(test_forked_child_closes_only_the_descriptor),
        CONN_TEST(test_deep_nesting_is_refused),
        CONN_TEST(test_elements_count_towards_the_size_limit),
        CONN_TEST(test_size_limit_applies_to_each_reply_separately),
        cmocka_unit_test_teardown(test_large_cluster_delivers_each_message_once, unsubscribe),
        cmocka_unit_test_teardown(test_large_cluster_checks_unpolled_links_on_a_timer, unsubscribe),
        cmocka_unit_test_teardown(test_quorum_of_messages_wakes_at_once, unsubscribe),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
