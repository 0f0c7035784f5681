/* Provokes each Redis error and checks the result, error code and message of the lock operations.
 */
#include "os/clock.h"
#include "pawl_guard.h"
#include "tests/c/system/redis/assertions.h"
#include "tests/c/system/redis/probe.h"
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

static struct server server, other;
static struct probe holder;

static void assert_failed(enum op_result result, int code, const char *expected) {
    if (result != OP_FAILED || holder.error.code != code || !strstr(holder.error.message, expected))
        fail_msg("expected a failure with '%s', got result %d, code %d: %s", expected, result,
                 holder.error.code, holder.error.message);
    assert_non_null(strstr(holder.error.message, "127.0.0.1"));
}

static void assert_all_operations_fail(int code, const char *expected) {
    assert_failed(probe_renew(&holder), code, expected);
    assert_failed(probe_release(&holder), code, expected);

    struct lock_request held = holder.request;
    probe_name(&holder, "another");
    assert_failed(probe_acquire(&holder, false), code, expected);
    holder.request = held;
    strcpy(holder.name, "probe");
}

static int setup(void **state) {
    (void)state;
    server_start_redis(&server, NULL);
    probe_ready(&holder, "%s", server.url);
    assert_int_equal(probe_acquire(&holder, false), OP_OK);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    probe_close(&holder);
    server_stop(&server);
    return 0;
}

static void assert_held_then_release(void) {
    assert_int_equal(server_redis_int(server.port, "EXISTS pawl:probe"), 1);
    assert_int_equal(server_redis_int(server.port, "EXISTS pawl:another"), 0);
    assert_int_equal(probe_renew(&holder), OP_OK);
    assert_int_equal(probe_release(&holder), OP_OK);
}

static void test_demoted_server_fails_all_operations(void **state) {
    (void)state;
    char text[64];
    server_start_redis(&other, NULL);
    snprintf(text, sizeof text, "REPLICAOF 127.0.0.1 %d", other.port);
    run_redis(&server, text);
    assert_all_operations_fail(PAWL_EUNREACHABLE, "the server is a replica");
    assert_failed(probe_connect(&holder), PAWL_EUNREACHABLE, "is a replica of 127.0.0.1");
    server_stop(&other);
}

static bool lock_is_replicated(void *data) {
    (void)data;
    return server_redis_int(other.port, "EXISTS pawl:probe") == 1;
}

/* A replica's data may be stale, so operations must fail instead of reporting "busy" or "lost". */
static void test_replica_never_reports_busy_or_lost(void **state) {
    (void)state;
    char text[64];
    server_start_redis(&other, NULL);
    snprintf(text, sizeof text, "REPLICAOF 127.0.0.1 %d", server.port);
    run_redis(&other, text);
    assert_true(poll_until(lock_is_replicated, NULL, 20000));
    struct probe at_replica;
    probe_open(&at_replica, "%s", other.url);
    assert_int_equal(probe_connect(&at_replica), OP_FAILED);

    run_redis(&other, "REPLICAOF NO ONE");
    assert_int_equal(probe_connect(&at_replica), OP_OK);
    run_redis(&other, text);
    assert_int_equal(probe_acquire(&at_replica, false), OP_FAILED);
    assert_int_equal(probe_acquire(&at_replica, true), OP_FAILED);
    assert_int_equal(probe_renew(&at_replica), OP_FAILED);
    assert_int_equal(probe_release(&at_replica), OP_FAILED);
    assert_int_equal(probe_cancel(&at_replica), OP_FAILED);
    assert_int_equal(probe_verify(&at_replica), OP_FAILED);
    probe_close(&at_replica);
    server_stop(&other);
}

static void put_balance(const char *url, int64_t token, const char *text) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "balance";
    write.lock = "account";
    write.token = token;

    pawl_guard *guard;
    assert_ok(pawl_guard_open(url, NULL, &guard, &error));
    assert_ok(pawl_guard_put(guard, &write, text, strlen(text), &error));
    pawl_guard_close(guard);
}

/* Redis keeps its connections when it becomes a replica. */
static void test_guard_does_not_read_from_a_demoted_server(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    server_start_redis(&other, NULL);
    put_balance(server.url, 1, "old");
    put_balance(other.url, 2, "new");
    run_redis(&other, "REPLICAOF 127.0.0.1 1");

    char url[64];
    pawl_guard *guard;
    pawl_guard_record *record;
    snprintf(url, sizeof url, "redis://127.0.0.1:%d,127.0.0.1:%d", server.port, other.port);
    assert_ok(pawl_guard_open(url, NULL, &guard, &error));
    assert_ok(pawl_guard_get(guard, "balance", &record, &error));
    pawl_guard_free(record);

    run_redis(&server, "REPLICAOF 127.0.0.1 1");
    run_redis(&other, "REPLICAOF NO ONE");
    assert_ok(pawl_guard_get(guard, "balance", &record, &error));
    assert_memory_equal(record->data, "new", 3);
    pawl_guard_free(record);
    pawl_guard_close(guard);
    server_stop(&other);
}

static bool refuse_record(const struct lock_record *record, void *data) {
    (void)data;
    fail_msg("'%s' was listed", record->name);
    return false;
}

static void test_demoted_server_lists_no_holders(void **state) {
    (void)state;
    run_redis(&server, "REPLICAOF 127.0.0.1 1");
    assert_failed(probe_backend->admin->list(holder.conn, "probe", refuse_record, NULL,
                                             probe_soon(60000), &holder.error),
                  PAWL_EUNREACHABLE, "replica");
}

/* This emulates Redis 5. */
static void test_demotion_is_noticed_without_hello(void **state) {
    teardown(state);
    server_start_redis(&server, (const char *[]){"--rename-command", "HELLO", "HIDDEN", NULL});
    probe_ready(&holder, "%s", server.url);
    assert_int_equal(probe_acquire(&holder, false), OP_OK);
    test_demoted_server_lists_no_holders(state);
}

static void demote_to_writable_replica(void) {
    run_redis(&server, "CONFIG SET replica-read-only no");
    run_redis(&server, "REPLICAOF 127.0.0.1 1");
}

static void test_writable_replica_confirms_no_renewal(void **state) {
    (void)state;
    struct probe reader;
    probe_ready(&reader, "%s", server.url);
    probe_name(&reader, "shared");
    reader.request.shared = true;
    assert_int_equal(probe_acquire(&reader, false), OP_OK);

    demote_to_writable_replica();
    assert_failed(probe_renew(&holder), PAWL_EUNREACHABLE, "replica");
    assert_int_not_equal(probe_renew(&reader), OP_OK);
    assert_non_null(strstr(reader.error.message, "replica"));
    probe_close(&reader);
}

static void test_writable_replica_grants_nothing_under_the_clock_rule(void **state) {
    (void)state;
    struct probe probe;
    probe_ready(&probe, "%s?token=clock", server.url);
    probe_name(&probe, "another");

    demote_to_writable_replica();
    assert_int_equal(probe_acquire(&probe, false), OP_FAILED);
    assert_non_null(strstr(probe.error.message, "replica"));
    probe_close(&probe);
}

static void test_writable_replica_confirms_no_guarded_write(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "balance";
    write.lock = "account";
    write.token = 1;

    pawl_guard *guard;
    assert_ok(pawl_guard_open(server.url, NULL, &guard, &error));
    assert_ok(pawl_guard_seal(guard, &write, &error));

    /* A guard trusts the role for 10 ms. */
    struct deadline trust = probe_soon(10);
    demote_to_writable_replica();
    while (clock_now_ns() < trust.at_ns)
        pawl_guard_put(guard, &write, "x", 1, NULL);

    assert_int_equal(pawl_guard_put(guard, &write, "x", 1, &error), PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, "replica"));
    pawl_guard_close(guard);
}

static void test_too_few_replicas_fails_without_effect(void **state) {
    (void)state;
    run_redis(&server, "CONFIG SET min-replicas-to-write 1");
    assert_all_operations_fail(PAWL_EUNREACHABLE, "min-replicas-to-write");

    run_redis(&server, "CONFIG SET min-replicas-to-write 0");
    assert_held_then_release();
}

static void test_full_server_still_renews_and_releases(void **state) {
    (void)state;
    struct lock_request held = holder.request;
    run_redis(&server, "CONFIG SET maxmemory 1");
    probe_name(&holder, "another");
    assert_failed(probe_acquire(&holder, false), PAWL_EUNREACHABLE, "out of memory");
    holder.request = held;
    strcpy(holder.name, "probe");
    assert_held_then_release();
}

static bool save_failed(void *data) {
    char *info = server_redis(*(int *)data, "INFO persistence");
    bool failed = info && strstr(info, "rdb_last_bgsave_status:err");
    free(info);
    return failed;
}

static void test_save_error_fails_without_effect(void **state) {
    (void)state;
    static const char *const saving[] = {"--save", "3600 1", NULL};
    char path[96];
    server_stop(&server);
    probe_close(&holder);
    server_start_redis(&server, saving);
    probe_ready(&holder, "%s", server.url);
    assert_int_equal(probe_acquire(&holder, false), OP_OK);

    snprintf(path, sizeof path, "%s/dump.rdb", server.dir);
    assert_int_equal(mkdir(path, 0700), 0); /* A directory at this path makes the save fail. */
    free(server_redis(server.port, "BGSAVE"));
    assert_true(poll_until(save_failed, &server.port, 10000));
    assert_all_operations_fail(PAWL_EUNREACHABLE, "cannot save");

    run_redis(&server, "CONFIG SET stop-writes-on-bgsave-error no");
    assert_held_then_release();
}

static bool is_busy(void *data) {
    (void)data;
    char *reply = server_redis(server.port, "PING");
    bool busy = reply && strncmp(reply, "-BUSY", 5) == 0;
    free(reply);
    return busy;
}

static bool is_idle(void *data) {
    return !is_busy(data);
}

static void test_busy_server_fails_without_effect(void **state) {
    (void)state;
    run_redis(&server, "CONFIG SET busy-reply-threshold 10");
    int fd = server_connect(server.port);
    assert_true(fd >= 0);
    dprintf(fd, "EVAL \"local t = redis.call('TIME')[1] while redis.call('TIME')[1] - t < 30 do "
                "end\" 0\r\n");
    assert_true(poll_until(is_busy, NULL, 20000));
    assert_all_operations_fail(PAWL_EUNREACHABLE, "busy running another script");

    run_redis(&server, "SCRIPT KILL");
    assert_true(poll_until(is_idle, NULL, 20000));
    assert_held_then_release();
}

static bool accepts_commands(const struct server *candidate) {
    char *text = server_redis(candidate->port, "PING");
    free(text);
    return text;
}

static void test_loading_server_is_unreachable(void **state) {
    (void)state;
    server_start_redis(&other, NULL);
    int fd = server_connect(other.port);
    char done[16];
    assert_true(fd >= 0);
    dprintf(fd,
            "EVAL \"for i = 1, 9000 do redis.call('SET', 'filler:' .. i, i) end\" 0\r\nSAVE\r\n");

    /* Wait for both replies, "$-1" and "+OK". */
    for (size_t got = 0; got < 8;)
        got += (size_t)recv(fd, done, sizeof done, 0);
    close(fd);
    server_kill(&other, SIGKILL);
    server_arg(&other, "--key-load-delay");
    server_arg(&other, "1000");
    server_arg(&other, "--loading-process-events-interval-bytes");
    server_arg(&other, "1024");
    other.ready = accepts_commands;
    server_run(&other);
    probe_close(&holder);
    probe_ready(&holder, "%s", other.url);
    assert_all_operations_fail(PAWL_EUNREACHABLE, "still loading");

    run_redis(&other, "CONFIG SET key-load-delay 0");
    server_stop(&other);
}

static void test_flushed_scripts_are_reloaded(void **state) {
    (void)state;
    run_redis(&server, "SCRIPT FLUSH");
    assert_int_equal(probe_renew(&holder), OP_OK);

    run_redis(&server, "SCRIPT FLUSH");
    assert_int_equal(probe_acquire(&holder, false), OP_OK);
    run_redis(&server, "SCRIPT FLUSH");
    assert_int_equal(probe_release(&holder), OP_OK);
}

static void test_key_of_wrong_type_is_preserved(void **state) {
    (void)state;
    run_redis(&server, "DEL pawl:probe");
    run_redis(&server, "HSET pawl:probe a b");
    assert_int_equal(probe_renew(&holder), OP_REJECTED);
    assert_int_equal(probe_release(&holder), OP_REJECTED);
    assert_failed(probe_acquire(&holder, false), PAWL_EUNSAFE, "holds another application's data");
    assert_int_equal(server_redis_int(server.port, "HEXISTS pawl:probe a"), 1);
}

static void test_foreign_identity_key_is_refused(void **state) {
    (void)state;
    run_redis(&server, "FLUSHALL");
    run_redis(&server, "SET pawl:%n 17");
    probe_name(&holder, "another");
    assert_failed(probe_acquire(&holder, false), PAWL_EUNSAFE, "was not written by pawl");
    assert_int_equal(server_redis_int(server.port, "DBSIZE"), 1);
}

static void test_connection_limit_is_reported(void **state) {
    (void)state;
    run_redis(&server, "CONFIG SET maxclients 1");
    struct backend_conn *first = holder.conn;
    assert_failed(probe_connect(&holder), PAWL_EUNREACHABLE, "too many connections");
    holder.conn = first;
}

/* A fake server sends this reply to one client and closes the connection. */
static const char *canned_reply;
static void *serve_canned_reply(void *data) {
    int listener = *(int *)data, fd = accept(listener, NULL, NULL);
    if (fd >= 0) dprintf(fd, "%s", canned_reply);
    if (fd >= 0) shutdown(fd, SHUT_WR);
    char rest[1024];

    while (fd >= 0 && recv(fd, rest, sizeof rest, 0) > 0) {
    }

    close(fd);
    return NULL;
}

static void assert_reply_fails_connect(const char *text, int code, const char *expected) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    pthread_t thread;
    struct probe probe;
    assert_int_equal(bind(listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);
    canned_reply = text;
    assert_int_equal(pthread_create(&thread, NULL, serve_canned_reply, &listener), 0);

    probe_open(&probe, "redis://127.0.0.1:%d", ntohs(address.sin_port));
    assert_int_equal(probe_connect(&probe), OP_FAILED);
    if (probe.error.code != code || !strstr(probe.error.message, expected))
        fail_msg("code %d: %s", probe.error.code, probe.error.message);
    probe_close(&probe);
    pthread_join(thread, NULL);
    close(listener);
}

static void test_protected_mode_is_reported(void **state) {
    (void)state;
    assert_reply_fails_connect(
        "-DENIED Redis is running in protected mode because protected mode is enabled\r\n",
        PAWL_EDENIED, "protected mode");
}

static void test_other_protocols_are_recognized(void **state) {
    (void)state;
    assert_reply_fails_connect("HTTP/1.1 400 Bad Request\r\n\r\n", PAWL_EUNREACHABLE,
                               "speaks HTTP, not the Redis protocol");
    assert_reply_fails_connect("\x15\x03\x03 alert", PAWL_EUNREACHABLE,
                               "requires TLS; use rediss://");
    assert_reply_fails_connect("", PAWL_EUNREACHABLE,
                               "closed the connection before the first reply (check that the "
                               "server is Redis and does not require TLS)");
    assert_reply_fails_connect("+OK\r\n+OK\r\n", PAWL_EUNREACHABLE,
                               "check that this is a Redis server");
    assert_reply_fails_connect("$17\r\nredis_version:4\r\n\r\n$0\r\n\r\n", PAWL_EUNSUPPORTED,
                               "5 or newer");
    assert_reply_fails_connect("*99999999999\r\n", PAWL_EUNREACHABLE, "does not speak");
}

static void test_only_the_correct_password_connects(void **state) {
    (void)state;
    struct probe none, wrong, correct;
    run_redis(&server, "CONFIG SET requirepass p@:/#%+=_x");
    probe_open(&none, "%s", server.url);
    assert_int_equal(probe_connect(&none), OP_FAILED);
    assert_int_equal(none.error.code, PAWL_EDENIED);
    assert_non_null(
        strstr(none.error.message, "requires a password; use redis://:password@host, or"));
    probe_open(&wrong, "redis://:secret-but-wrong@127.0.0.1:%d", server.port);
    assert_int_equal(probe_connect(&wrong), OP_FAILED);
    assert_int_equal(wrong.error.code, PAWL_EDENIED);
    assert_non_null(strstr(wrong.error.message, "password is wrong"));
    assert_null(strstr(wrong.error.message, "secret"));

    probe_ready(&correct, "redis://default:p%%40%%3A%%2F%%23%%25%%2B%%3D_x@127.0.0.1:%d",
                server.port);
    assert_int_equal(probe_acquire(&correct, false), OP_REJECTED);
    probe_close(&correct);

    /* A '+' in the password is not decoded as a space. */
    probe_ready(&correct, "redis://default:p%%40%%3A%%2F%%23%%25+%%3D_x@127.0.0.1:%d", server.port);
    assert_int_equal(probe_acquire(&correct, false), OP_REJECTED);
    probe_close(&none);
    probe_close(&wrong);
    probe_close(&correct);
    assert_int_equal(probe_renew(&holder), OP_OK); /* An existing connection stays authenticated. */
}

static void test_rejected_auth_does_not_leak_password(void **state) {
    (void)state;
    struct probe probe;
    probe_open(&probe, "redis://:x@127.0.0.1:%d", server.port);
    assert_int_equal(probe_connect(&probe), OP_FAILED);
    assert_int_equal(probe.error.code, PAWL_EDENIED);
    assert_non_null(strstr(probe.error.message, "does not accept the password"));
    probe_close(&probe);

    /* Redis echoes the arguments of an unknown command. The password must not reach the message. */
    server_start_redis(&other, (const char *const[]){"--rename-command", "AUTH", "", NULL});
    static const char *const urls[] = {
        "redis://ana:hush-hush@127.0.0.1:%d",
        "redis+sentinel://127.0.0.1:%d/m?sentinel-password=hush-hush"};

    for (int i = 0; i < 2; i++) {
        probe_open(&probe, urls[i], other.port);
        assert_int_equal(probe_connect(&probe), OP_FAILED);
        assert_non_null(strstr(probe.error.message, "unknown command 'AUTH'"));
        assert_null(strstr(probe.error.message, "hush"));
        probe_close(&probe);
    }

    server_stop(&other);
}

static void test_cluster_without_slots_is_reported(void **state) {
    (void)state;
    struct probe probe;
    char bus_port[8];
    snprintf(bus_port, sizeof bus_port, "%d", server_free_port());
    const char *const options[] = {"--cluster-enabled", "yes", "--cluster-port", bus_port, NULL};
    server_start_redis(&other, options);
    probe_open(&probe, "%s", other.url);
    assert_int_equal(probe_connect(&probe), OP_FAILED);
    assert_int_equal(probe.error.code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(probe.error.message, "Redis Cluster has no slots"));
    probe_close(&probe);
    server_stop(&other);
}

static void test_sentinel_is_refused_as_a_server(void **state) {
    (void)state;
    struct probe probe;
    server_start_sentinel(&other, server.port, "");
    probe_open(&probe, "redis://127.0.0.1:%d", other.port);
    assert_int_equal(probe_connect(&probe), OP_FAILED);
    assert_int_equal(probe.error.code, PAWL_EINVALID);
    assert_non_null(strstr(probe.error.message, "is a sentinel"));
    probe_close(&probe);
    server_stop(&other);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(demoted_server_fails_all_operations),
        CASE(replica_never_reports_busy_or_lost),
        CASE(guard_does_not_read_from_a_demoted_server),
        CASE(demoted_server_lists_no_holders),
        CASE(demotion_is_noticed_without_hello),
        CASE(writable_replica_confirms_no_renewal),
        CASE(writable_replica_grants_nothing_under_the_clock_rule),
        CASE(writable_replica_confirms_no_guarded_write),
        CASE(too_few_replicas_fails_without_effect),
        CASE(full_server_still_renews_and_releases),
        CASE(save_error_fails_without_effect),
        CASE(busy_server_fails_without_effect),
        CASE(loading_server_is_unreachable),
        CASE(flushed_scripts_are_reloaded),
        CASE(key_of_wrong_type_is_preserved),
        CASE(foreign_identity_key_is_refused),
        CASE(connection_limit_is_reported),
        CASE(protected_mode_is_reported),
        CASE(other_protocols_are_recognized),
        CASE(only_the_correct_password_connects),
        CASE(rejected_auth_does_not_leak_password),
        CASE(cluster_without_slots_is_reported),
        CASE(sentinel_is_refused_as_a_server),
    };
    return cmocka_run_group_tests_name("redis errors", tests, NULL, NULL);
}
