/* Tests certificate verification and stalled TLS handshakes with redlocks:// URLs. */
#include "os/clock.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/certificates.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redlock/cluster.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

static char dir[] = "/tmp/pawl-redlocks-XXXXXX";
static struct server tls_servers[INSTANCE_COUNT];
static int tls_ports[INSTANCE_COUNT];
static struct proxy *tls_proxies[INSTANCE_COUNT];

static int setup(void **state) {
    (void)state;
    if (!mkdtemp(dir) || !make_certificates(dir)) return 1;
    for (int i = 0; i < INSTANCE_COUNT; i++) {
        char port[16];
        char file[3][96];
        tls_ports[i] = server_free_port();
        const char *names[] = {"server.crt", "server.key", "ca.crt"};
        snprintf(port, sizeof port, "%d", tls_ports[i]);
        for (int k = 0; k < 3; k++)
            snprintf(file[k], sizeof file[k], "%s/%s", dir, names[k]);
        const char *options[] = {"--tls-port",
                                 port,
                                 "--tls-cert-file",
                                 file[0],
                                 "--tls-key-file",
                                 file[1],
                                 "--tls-ca-cert-file",
                                 file[2],
                                 NULL};
        server_start_redis(&tls_servers[i], options);
        tls_proxies[i] = proxy_start(tls_ports[i]);
    }

    return 0;
}

static int teardown(void **state) {
    (void)state;
    char command[80];
    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_stop(tls_proxies[i]);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_stop(&tls_servers[i]);
    snprintf(command, sizeof command, "rm -rf %s", dir);
    return system(command);
}

static pawl_client *open_tls_client(const char *host, bool with_ca, const char *parameters) {
    char text[900];
    int n = snprintf(text, sizeof text, "redlocks://%s:%d,%s:%d,%s:%d?timeout=300%s", host,
                     proxy_port(tls_proxies[0]), host, proxy_port(tls_proxies[1]), host,
                     proxy_port(tls_proxies[2]), parameters);
    if (with_ca) n += snprintf(text + n, sizeof text - (size_t)n, "&cacert=%s/ca.crt", dir);
    snprintf(text + n, sizeof text - (size_t)n, "&cert=%s/client.crt&key=%s/client.key", dir, dir);
    return open_client(text, 10000);
}

static void assert_connect_fails(pawl_client *client, int code, const char *expected_text) {
    error = (pawl_error)PAWL_ERROR_INIT;
    int actual = pawl_connect(client, 10000, &error);
    pawl_close(client);

    if (actual != code) fail_msg("unexpected result %d: %s", actual, error.message);
    assert_error_contains(expected_text);
}

static void test_certificates_are_verified(void **state) {
    (void)state;
    pawl_client *client = open_tls_client("127.0.0.1", true, "");
    pawl_client *other_client = open_tls_client("localhost", true, "&server-name=lock.test");
    pawl_lock *lock = must_acquire(client, "tls");
    pawl_lock *other_lock = NULL;
    int64_t token = pawl_token(lock);
    assert_int_not_equal(try_acquire(other_client, "tls", 0, &other_lock), PAWL_OK);
    must_release(lock);
    lock = must_acquire(other_client, "tls");
    assert_true(pawl_token(lock) > token);
    must_release(lock);
    pawl_close(client);
    pawl_close(other_client);

    assert_connect_fails(open_tls_client("localhost", true, ""), PAWL_EDENIED,
                         "was not accepted for 'localhost'");
    assert_connect_fails(open_tls_client("127.0.0.1", false, ""), PAWL_EDENIED, "was not accepted");

    /* Connect directly, because a proxy can drop the alert when the server closes. */
    char direct_url[256];
    snprintf(direct_url, sizeof direct_url,
             "redlocks://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?timeout=1000&cacert=%s/ca.crt",
             tls_ports[0], tls_ports[1], tls_ports[2], dir);
    assert_connect_fails(open_client(direct_url, 10000), PAWL_EDENIED, "certificate required");
}

/* One instance accepts the connection but never replies. The URL sets a timeout of 300 ms. */
static void test_stalled_handshake_costs_one_timeout(void **state) {
    (void)state;
    for (int stalled = 0; stalled < INSTANCE_COUNT; stalled++) {
        proxy_freeze(tls_proxies[stalled], true);
        pawl_client *client = open_tls_client("127.0.0.1", true, "");
        int64_t start_ns = active_clock_ns();
        assert_ok(pawl_connect(client, 60000, &error));
        int64_t ms = (active_clock_ns() - start_ns) / NS_PER_MS;
        assert_elapsed_ms(ms, 0, 1000);
        acquire_and_release(client, "hung");
        proxy_freeze(tls_proxies[stalled], false);
        /* The instance must receive requests again after it resumes. */
        int64_t end_ns = clock_after_ms(clock_now_ns(), 30000);
        char counter[64] = "";
        do {
            pawl_lock *lock = must_acquire(client, "again");
            snprintf(counter, sizeof counter, "%lld", (long long)pawl_token(lock));
            must_release(lock);
            poll(NULL, 0, 20);
        } while (server_redis_int(tls_servers[stalled].port, "GET pawl:%%c:again") !=
                     atoll(counter) &&
                 clock_now_ns() < end_ns);
        assert_int_equal(server_redis_int(tls_servers[stalled].port, "GET pawl:%%c:again"),
                         atoll(counter));
        pawl_close(client);
    }
}

static void test_stalled_majority_suggests_checking_tls(void **state) {
    (void)state;
    proxy_freeze(tls_proxies[0], true);
    proxy_freeze(tls_proxies[2], true);
    pawl_client *client = open_tls_client("127.0.0.1", true, "");
    assert_int_equal(pawl_connect(client, 3000, &error), PAWL_EUNREACHABLE);
    assert_error_contains("no quorum: 1 of 3");
    assert_error_contains("check that the port uses TLS");
    pawl_close(client);

    proxy_freeze(tls_proxies[0], false);
    proxy_freeze(tls_proxies[2], false);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_certificates_are_verified),
        cmocka_unit_test(test_stalled_handshake_costs_one_timeout),
        cmocka_unit_test(test_stalled_majority_suggests_checking_tls)};
    return cmocka_run_group_tests(tests, setup, teardown);
}
