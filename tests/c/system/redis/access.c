/* Tests URL forms, TLS and ACL permissions. */
#include "tests/c/lib/certificates.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static struct server server, other;

static int setup(void **state) {
    (void)state;
    server_start_redis(&server, NULL);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    server_stop(&server);
    return 0;
}

/* Acquires, renews and releases a lock. */
static void assert_lock_works(const char *url) {
    struct probe probe;
    probe_ready(&probe, "%s", url);
    if (probe_acquire(&probe, false) != OP_OK) fail_msg("%s: %s", url, probe.error.message);
    assert_int_equal(probe_renew(&probe), OP_OK);
    assert_int_equal(probe_release(&probe), OP_OK);
    probe_close(&probe);
}

static void assert_connect_fails(const char *url, int code, const char *expected) {
    struct probe probe;
    probe_open(&probe, "%s", url);
    if (probe_connect(&probe) != OP_FAILED || probe.error.code != code ||
        !strstr(probe.error.message, expected))
        fail_msg("%s: code %d: %s", url, probe.error.code, probe.error.message);
    probe_close(&probe);
}

static void assert_url_rejected(const char *text, const char *expected) {
    struct url *url;
    struct backend *backend;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(url_parse(text, &url, &error), PAWL_OK);
    assert_int_equal(blocking_open(probe_backend, url, &backend, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EINVALID);
    if (!strstr(error.message, expected)) fail_msg("%s: %s", text, error.message);
    url_free(url);
}

/* The result is valid until the next call. */
__attribute__((format(printf, 1, 2))) static const char *format_url(const char *format, ...) {
    static char url[1024];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(url, sizeof url, format, arguments);
    va_end(arguments);
    return url;
}

static void test_invalid_urls_are_rejected(void **state) {
    (void)state;
    assert_lock_works(server.url);
    assert_url_rejected("redis://h?frobnicate=1", "'frobnicate'");
    assert_url_rejected("redis://h?token=x", "token must be count or clock");
    assert_url_rejected("redis://h/x", "the database must be a number");
    assert_url_rejected("redis://h/1?db=2", "twice");
    assert_url_rejected("redis://h?cacert=/x", "need TLS");
    assert_url_rejected("redis:h", "redis://HOST");
    assert_url_rejected("rediss://h?key=/x", "key= requires cert=");
    assert_url_rejected("redis://ana@h", "without a password");
    assert_url_rejected("redis+sentinel://h", "the master name is missing");
    assert_url_rejected("redis+sentinel://h/m?tls=maybe", "tls must be yes or no");
    assert_url_rejected("redis+sentinel://h/m?sentinel-user=u", "sentinel-password");
    assert_url_rejected("redis+sentinel://h/m?map=a:1", "HOST:PORT>HOST:PORT");
    assert_url_rejected("redis+sentinel://h/m?map=a:1>b:2,c>d:3", "HOST:PORT>HOST:PORT");
    assert_url_rejected("redis+sentinel://h/m?map=a:1>b:4294967298", "HOST:PORT>HOST:PORT");
    assert_url_rejected("redis+unix://host/x", "expected a socket path");
    assert_url_rejected("redis+unix:", "expected a socket path");
    char prefix[200] = "";
    memset(prefix, 'x', 129);
    assert_url_rejected(format_url("redis://h?prefix=%s", prefix), "longer than 128");
}

static void test_keys_use_the_database_and_prefix(void **state) {
    (void)state;
    struct probe probe;
    probe_ready(&probe, "redis://127.0.0.1:%d/3?prefix=app:%%2a:", server.port);
    probe_name(&probe, "a{b}%c\nd e");
    assert_int_equal(probe_acquire(&probe, false), OP_OK);
    char *keys = server_redis(
        server.port,
        "EVAL return(redis.call('SELECT','3')and(table.concat(redis.call('KEYS','*'),'|'))) 0");
    assert_non_null(keys);
    if (!strstr(keys, "app:*:a{b}%c\nd e") || !strstr(keys, "app:*:%n")) fail_msg("%s", keys);
    free(keys);
    assert_connect_fails(format_url("%s?map=a:1>b:2", server.url), PAWL_EINVALID, "remove the map");
    probe_close(&probe);
    assert_connect_fails(format_url("redis://127.0.0.1:%d/99", server.port), PAWL_EINVALID,
                         "no such database");
}

static void test_connects_over_unix_socket(void **state) {
    (void)state;
    char path[96];
    snprintf(path, sizeof path, "%.60s/../pawl-sock-%d", server.dir, (int)getpid());
    const char *options[] = {"--unixsocket", path, NULL};
    server_start_redis(&other, options);
    assert_lock_works(format_url("redis+unix://%s", path));
    assert_lock_works(format_url("redis+unix:%s?db=2&prefix=x:", path));
    server_stop(&other);
    unlink(path);
    assert_connect_fails(format_url("redis+unix://%s", path), PAWL_EUNREACHABLE,
                         "cannot connect to");
}

static void test_finds_primary_among_several_hosts(void **state) {
    (void)state;
    server_start_redis(&other, NULL);
    char *reply = server_redis(other.port, "REPLICAOF 127.0.0.1 %d", server.port);
    free(reply);
    int closed_port = server_free_port();
    assert_lock_works(format_url("redis://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", closed_port,
                                 other.port, server.port));
    assert_lock_works(format_url("redis://localhost:%d", server.port));
    assert_connect_fails(format_url("redis://127.0.0.1:%d,127.0.0.1:%d", closed_port, other.port),
                         PAWL_EUNREACHABLE, "is a replica of");
    assert_connect_fails(format_url("redis://no-such-host.invalid"), PAWL_EUNREACHABLE,
                         "no-such-host.invalid");
    server_stop(&other);
}

static void test_connects_over_ipv6(void **state) {
    (void)state;
    const char *options[] = {"--bind", "127.0.0.1 -::1", NULL};
    server_start_redis(&other, options);
    char ping[80];
    snprintf(ping, sizeof ping, "redis-cli -h ::1 -p %d PING >/dev/null 2>&1", other.port);
    bool no_ipv6 = system(ping) != 0;
    if (!no_ipv6) assert_lock_works(format_url("redis://[::1]:%d", other.port));
    server_stop(&other);
    if (no_ipv6) skip();
}

/* --- TLS --- */

static void test_tls_verifies_certificates(void **state) {
    (void)state;
    char port[16], file[4][96];
    const char *names[] = {"server.crt", "server.key", "ca.crt"};
    assert_true(make_certificates(server.dir));

    for (int i = 0; i < 3; i++)
        snprintf(file[i], sizeof file[i], "%s/%s", server.dir, names[i]);
    int tls_port = server_free_port();
    snprintf(port, sizeof port, "%d", tls_port);
    const char *options[] = {"--tls-port",
                             port,
                             "--tls-cert-file",
                             file[0],
                             "--tls-key-file",
                             file[1],
                             "--tls-ca-cert-file",
                             file[2],
                             NULL};
    server_start_redis(&other, options);
    const char *dir = server.dir;
    assert_lock_works(
        format_url("rediss://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/client.key",
                   tls_port, dir, dir, dir));
    assert_lock_works(format_url("rediss://localhost:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/"
                                 "client.key&server-name=lock.test",
                                 tls_port, dir, dir, dir));
    assert_connect_fails(
        format_url("rediss://localhost:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/client.key",
                   tls_port, dir, dir, dir),
        PAWL_EDENIED, "was not accepted for 'localhost'");
    assert_connect_fails(format_url("rediss://127.0.0.1:%d?cert=%s/client.crt&key=%s/client.key",
                                    tls_port, dir, dir),
                         PAWL_EDENIED, "was not accepted");
    assert_connect_fails(format_url("rediss://127.0.0.1:%d?cacert=%s/none.crt", tls_port, dir),
                         PAWL_EINVALID, "CA certificates");
    assert_connect_fails(
        format_url("rediss://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/ca.key", tls_port, dir, dir),
        PAWL_EINVALID, "client certificate");
    assert_connect_fails(format_url("rediss://127.0.0.1:%d?cacert=%s/ca.crt", tls_port, dir),
                         PAWL_EDENIED, "certificate required");
    assert_connect_fails(format_url("redis://127.0.0.1:%d", tls_port), PAWL_EUNREACHABLE, "");
    assert_connect_fails(format_url("rediss://127.0.0.1:%d", other.port), PAWL_EUNREACHABLE,
                         "TLS handshake");
    server_stop(&other);
}

/* --- Permissions --- */

#define PERMISSIONS                                                                                \
    "+info +evalsha +eval +time +exists +get +getrange +set +incr +del +pexpire +pttl +zadd "      \
    "+zrem +zrange +zrank +zscore +hget +hset +hdel "                                              \
    "+publish +subscribe +scan"

static bool count_record(const struct lock_record *record, void *data) {
    (void)record;
    ++*(int *)data;
    return true;
}

/* Runs every lock operation as the ACL user, and stops at the first error. */
static enum op_result run_all_operations(bool queues, pawl_error *ret) {
    struct probe first, second;
    int records = 0;
    enum op_result result = OP_OK;
    probe_open(&first, "redis://app:pw@127.0.0.1:%d", server.port);
    probe_open(&second, "redis://app:pw@127.0.0.1:%d", server.port);
#define STEP(probe, call)                                                                          \
    do {                                                                                           \
        if (result == OP_FAILED || result == OP_INDETERMINATE) break;                              \
        result = call;                                                                             \
        error_copy(ret, &probe.error);                                                             \
    } while (0)

    STEP(first, probe_connect(&first));
    STEP(second, probe_connect(&second));
    STEP(second, probe_subscribe(&second));
    STEP(first, probe_acquire(&first, false));
    STEP(first, probe_acquire(&first, false)); /* A repeated request uses other commands. */
    STEP(second, probe_acquire(&second, true));
    STEP(first, probe_renew(&first));
    STEP(first, probe_backend->admin->list(first.conn, NULL, count_record, &records,
                                           probe_soon(10000), &first.error));
    STEP(first, probe_release(&first));
    STEP(second, probe_acquire(&second, true));
    STEP(first, probe_acquire(&first, true));
    STEP(first, probe_cancel(&first));
    STEP(second, probe_release(&second));
    probe_name(&second, "probe");
    STEP(second, probe_acquire(&second, false));
    STEP(second, probe_release(&second));
    second.request.shared = true;
    STEP(second, probe_acquire(&second, false));
    STEP(second, probe_renew(&second));
    STEP(second, probe_release(&second));
    if (result == OP_OK && queues) assert_int_equal(records, 2);
    probe_close(&first);
    probe_close(&second);
    return result;
}

static void set_permissions(const char *without) {
    char permissions[] = PERMISSIONS, line[512];
    snprintf(line, sizeof line, "ACL SETUSER app reset on >pw ~pawl:* &pawl:*");

    for (char *cursor = permissions, *permission; (permission = strsep(&cursor, " "));)
        if (strcmp(permission, without) != 0)
            snprintf(line + strlen(line), sizeof line - strlen(line), " %s", permission);
    run_redis(&server, line);
}

static void test_documented_acl_is_sufficient_and_minimal(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    char permissions[] = PERMISSIONS;
    set_permissions("");
    if (run_all_operations(true, &error) != OP_OK)
        fail_msg("the documented permissions are not sufficient: %s", error.message);

    for (char *cursor = permissions, *permission; (permission = strsep(&cursor, " "));) {
        run_redis(&server, "FLUSHALL");
        run_redis(&server, "SCRIPT FLUSH");
        set_permissions(permission);
        error = (pawl_error)PAWL_ERROR_INIT;
        enum op_result result = run_all_operations(strncmp(permission, "+z", 2) != 0, &error);
        if (result == OP_OK) {
            /* These permissions only make waiting faster or tokens more robust. */
            if (!strstr("+info +time +publish +zrank", permission))
                fail_msg("%s is documented as required, but every operation succeeded without it",
                         permission);
        } else if (error.code != PAWL_EDENIED || !strstr(error.message, "the user lacks")) {
            fail_msg("without %s: code %d: %s", permission, error.code, error.message);
        }
    }
}

static void test_missing_key_or_channel_pattern_is_denied(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    char permissions[] = PERMISSIONS, line[512];
    snprintf(line, sizeof line, "ACL SETUSER app reset on >pw ~pawl:* %s", permissions);
    run_redis(&server, line);
    assert_int_equal(run_all_operations(true, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EDENIED);
    assert_non_null(strstr(error.message, "cannot subscribe"));

    snprintf(line, sizeof line, "ACL SETUSER app reset on >pw ~other:* &pawl:* %s", permissions);
    run_redis(&server, line);
    assert_int_equal(run_all_operations(true, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EDENIED);
    assert_non_null(strstr(error.message, "cannot acquire 'probe'"));
}

static int n_warnings;
static char last_warning[512];
static void record_warning(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type != PAWL_EVENT_WARNING) return;

    n_warnings++;
    snprintf(last_warning, sizeof last_warning, "%s", event->message);
}

/* Checks that timeouts and handovers work without the permission, with exactly one warning. */
static void assert_waiting_works_without(const char *permission, const char *expected) {
    struct probe holder, waiter;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_acquire_options acquire = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    pawl_lock *lock;
    char app[64];
    set_permissions(permission);
    options.observe = record_warning;
    n_warnings = 0;
    acquire.wait_ms = 1500;
    snprintf(app, sizeof app, "redis://app:pw@127.0.0.1:%d", server.port);
    assert_int_equal(pawl_open(app, &options, &client, &error), PAWL_OK);

    probe_ready(&holder, "%s", server.url);
    assert_int_equal(probe_acquire(&holder, false), OP_OK);

    for (int i = 0; i < 2; i++) {
        int code = pawl_acquire(client, "probe", &acquire, &lock, &error);
        if (code != PAWL_ETIMEOUT) fail_msg("without %s: %d %s", permission, code, error.message);
    }

    assert_int_equal(probe_release(&holder), OP_OK);
    acquire.wait_ms = 10000;

    for (int i = 0; i < 2; i++) {
        if (pawl_acquire(client, "probe", &acquire, &lock, &error))
            fail_msg("without %s: %s", permission, error.message);
        probe_ready(&waiter, "%s", server.url);
        assert_int_equal(probe_subscribe(&waiter), OP_OK);
        assert_int_equal(probe_acquire(&waiter, true), OP_REJECTED);
        if (pawl_release(lock, 10000, &error))
            fail_msg("without %s: %s", permission, error.message);
        assert_int_equal(probe_acquire(&waiter, true), OP_OK);
        assert_int_equal(probe_release(&waiter), OP_OK);
        probe_close(&waiter);
    }

    if (n_warnings != 1 || !strstr(last_warning, expected))
        fail_msg("without %s: expected one matching warning, got %d; the last was: %s", permission,
                 n_warnings, last_warning);
    probe_close(&holder);
    pawl_close(client);
}

/* Guarantees: redis-9 */
static void test_polling_fallback_warns_once(void **state) {
    (void)state;
    assert_waiting_works_without("+subscribe", "subscribe to notifications");
    assert_waiting_works_without("+zadd", "cannot join the queue");
    assert_waiting_works_without("+zrem", "cannot join the queue");
    assert_waiting_works_without("+zrange", "cannot join the queue");
    assert_waiting_works_without("+zrank", "cannot join the queue");
    assert_waiting_works_without("+publish", "cannot notify the next waiter");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(invalid_urls_are_rejected),
        CASE(keys_use_the_database_and_prefix),
        CASE(connects_over_unix_socket),
        CASE(finds_primary_among_several_hosts),
        CASE(connects_over_ipv6),
        CASE(tls_verifies_certificates),
        CASE(documented_acl_is_sufficient_and_minimal),
        CASE(missing_key_or_channel_pattern_is_denied),
        CASE(polling_fallback_warns_once),
    };
    return cmocka_run_group_tests_name("redis access", tests, NULL, NULL);
}
