/* Tests a guard with default settings after events that make tokens jump: a PostgreSQL promotion, a
 * Redis failover and a year without writes. The guard must accept the current holder and reject
 * tokens from an old primary that is still running. */
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "pawl_private.h"
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <cmocka.h>

static char temp_dir[32];
static pawl_guard *guard;
static pawl_error error;

static int rounds(void) {
    return getenv("PAWL_TEST_FULL") ? 10 : 1;
}

static int set_up(void **state) {
    (void)state;
    char url[64];
    error = (pawl_error)PAWL_ERROR_INIT;
    snprintf(temp_dir, sizeof temp_dir, "/tmp/pawl-failover-XXXXXX");
    if (!mkdtemp(temp_dir)) return -1;
    snprintf(url, sizeof url, "dir:%s/set", temp_dir);
    return pawl_guard_open(url, NULL, &guard, &error);
}

static int tear_down(void **state) {
    (void)state;
    char command[64];
    pawl_guard_close(guard);
    snprintf(command, sizeof command, "rm -rf '%s'", temp_dir);
    return system(command);
}

/* Acquires and releases the lock. Returns its token, or 0 if it was not granted. */
static int64_t acquire_token(const char *url) {
    pawl_client *client;
    pawl_lock *lock;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    int64_t token = 0;

    options.wait_ms = 5000;
    if (pawl_open(url, NULL, &client, &error)) fail_msg("%s: %s", url, error.message);
    if (pawl_acquire(client, "acct", &options, &lock, &error) == PAWL_OK) {
        token = pawl_token(lock);
        pawl_release(lock, 10000, &error);
    }

    pawl_close(client);
    return token;
}

static int put(int64_t token) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "r";
    write.lock = "acct";
    write.token = token;
    return pawl_guard_put(guard, &write, "x", 1, &error);
}

struct attempt {
    const char *url;
    int64_t token;
};

static bool try_acquire(void *data) {
    struct attempt *attempt = data;
    attempt->token = acquire_token(attempt->url);
    return attempt->token > 0;
}

static void assert_holder_can_write(const char *url) {
    struct attempt attempt = {.url = url};
    if (!poll_until(try_acquire, &attempt, 30000))
        fail_msg("cannot acquire the lock at %s: %s", url, error.message);
    if (put(attempt.token)) fail_msg("the current holder was rejected: %s", error.message);
}

/* --- PostgreSQL --- */

static bool replicated(void *data) {
    char *text = server_sql(((struct server *)data)->port,
                            "SELECT count(*) FROM pg_proc WHERE proname = 'next_token'");
    bool ready = text && strcmp(text, "1") == 0;
    free(text);
    return ready;
}

static bool promoted(void *data) {
    char *text = server_sql(((struct server *)data)->port, "SELECT pg_is_in_recovery()");
    bool ready = text && strcmp(text, "f") == 0;
    free(text);
    return ready;
}

/* Guarantees: guard-5 */
static void test_old_postgresql_primary_is_fenced(void **state) {
    (void)state;
    struct server servers[2] = {{0}, {0}};
    pawl_client *client;
    int refused = 0;

    server_start_postgres(&servers[0], "");
    assert_int_equal(pawl_open(servers[0].url, NULL, &client, &error), PAWL_OK);
    assert_int_equal(pawl_init(client, 20000, &error), PAWL_OK);
    pawl_close(client);

    for (int i = 0; i < rounds(); i++) {
        struct server *old = &servers[i % 2];
        struct server *new = &servers[(i + 1) % 2];
        server_start_standby(new, old, "");
        if (!poll_until(replicated, new, 20000)) fail_msg("the standby did not catch up");
        assert_holder_can_write(old->url);

        free(server_sql(new->port, "SELECT pg_promote(false)"));
        if (!poll_until(promoted, new, 30000)) fail_msg("the standby was not promoted");
        int64_t stale_token = acquire_token(old->url);
        assert_holder_can_write(new->url);
        assert_true(stale_token > 0);
        for (int k = 0; k < 20; k++) { /* The old primary keeps issuing tokens. */
            assert_int_equal(put(stale_token), PAWL_GSTALE);
            stale_token = acquire_token(old->url);
            refused++;
        }
        assert_holder_can_write(new->url);
        server_stop(old);
        *old = (struct server){0};
    }

    print_message("# %d promotions: %d grants of old primaries were refused\n", rounds(), refused);
    server_stop(&servers[rounds() % 2]);
}

/* --- Redis --- */

static struct server redis[2];
static struct server sentinel;

static int primary_port(void) {
    char *text = server_redis(sentinel.port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    char *line = text ? strchr(text, '\n') : NULL;
    int port = line ? atoi(line + 1) : -1;
    free(text);
    return port;
}

/* The next failover must wait until the old primary has become a replica. Otherwise it would be
 * promoted again and continue from its old counter. */
static bool replica_is_connected(void) {
    int other = redis[primary_port() == redis[0].port].port;
    char *text = server_redis(other, "INFO replication");
    bool ready = text && strstr(text, "role:slave") && strstr(text, "master_link_status:up");
    free(text);
    return ready;
}

static bool start_failover(void *unused) {
    (void)unused;
    if (!replica_is_connected()) return false;
    /* Sentinel replies NOGOODSLAVE or INPROG until it is ready. */
    char *reply = server_redis(sentinel.port, "SENTINEL FAILOVER mymaster");
    bool ok = reply && strcmp(reply, "OK") == 0;
    free(reply);
    return ok;
}

static bool primary_changed(void *data) {
    int port = primary_port();
    return port > 0 && port != *(int *)data;
}

/* Guarantees: guard-5 */
static void test_old_redis_primary_is_fenced(void **state) {
    (void)state;
    char primary_address[32];
    char url[96];
    char direct[64];
    int refused = 0;

    server_start_redis(&redis[0], NULL);
    snprintf(primary_address, sizeof primary_address, "127.0.0.1 %d", redis[0].port);
    server_start_redis(&redis[1], (const char *const[]){"--replicaof", primary_address, NULL});
    server_start_sentinel(&sentinel, redis[0].port, "");
    snprintf(url, sizeof url, "redis+sentinel://127.0.0.1:%d/mymaster", sentinel.port);

    for (int i = 0; i < rounds(); i++) {
        assert_holder_can_write(url);
        int before = primary_port();
        int64_t earlier = acquire_token(url);
        snprintf(direct, sizeof direct, "redis://127.0.0.1:%d", before);

        if (!poll_until(start_failover, NULL, 60000)) fail_msg("Sentinel did not start a failover");
        if (!poll_until(primary_changed, &before, 60000)) fail_msg("the primary did not change");
        /* The old primary grants locks until Sentinel demotes it. */
        int64_t stale_token = acquire_token(direct);
        assert_holder_can_write(url);
        assert_int_equal(put(earlier), PAWL_GSTALE);
        assert_true(stale_token > 0); /* Sentinel waits 8 s before it demotes the old primary */
        for (int k = 0; k < 20 && stale_token; k++) {
            assert_int_equal(put(stale_token), PAWL_GSTALE);
            stale_token = acquire_token(direct);
            refused++;
        }
        assert_holder_can_write(url);
    }

    print_message("# %d failovers: %d grants of old primaries were refused\n", rounds(), refused);
    server_stop(&sentinel);
    for (int i = 0; i < 2; i++)
        server_stop(&redis[i]);
}

/* --- idle resources --- */

/* Runs `pawl run --seal` and returns its exit code. With `shifted`, pawl uses the server's
 * clock. */
static int run_with_seal(const struct server *server, const char *guard_url, bool shifted) {
    char command[600];
    const char *bin = getenv("PAWL_BIN");

    assert_non_null(bin);
    snprintf(command, sizeof command,
             "env ASAN_OPTIONS=$ASAN_OPTIONS:verify_asan_link_order=0 "
             "%s%s PAWL_TEST_SKEW=%s/skew %s run -q -u %s --seal '%s#r' acct -- true 2>%s/log",
             shifted ? "LD_PRELOAD=" : "", shifted ? skew_library() : "", server->dir, bin,
             server->url, guard_url, temp_dir);
    int status = system(command);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

/* Guarantees: guard-6 */
static void test_holder_is_accepted_after_idle_year(void **state) {
    (void)state;
    struct server server = {.preload = skew_library()};
    char dir[64];

    snprintf(dir, sizeof dir, "dir:%s/set", temp_dir);
    server_start_redis(&server, NULL);

    struct server postgres = {.preload = skew_library()};
    pawl_client *installer;
    server_start_postgres(&postgres, "");
    assert_int_equal(pawl_open(postgres.url, NULL, &installer, &error), PAWL_OK);
    assert_int_equal(pawl_init(installer, 30000, &error), PAWL_OK);
    pawl_close(installer);

    int64_t year = INT64_C(365) * 86400 * 1000;
    assert_int_equal(run_with_seal(&server, dir, true), 0);
    assert_int_equal(run_with_seal(&server, server.url, true), 0);
    assert_int_equal(run_with_seal(&server, postgres.url, true), 0);

    skew_set(&postgres, year);
    skew_set(&server, year); /* The server keeps running, so its counter continues. */
    assert_int_equal(run_with_seal(&server, dir, true), 0);
    assert_int_equal(run_with_seal(&server, server.url, true), 0);
    assert_int_equal(run_with_seal(&server, postgres.url, true), 0);

    /* Deleting the counter makes the next token jump to the clock, a year ahead. */
    free(server_redis(server.port,
                      "EVAL return(redis.call('DEL',unpack(redis.call('KEYS','pawl:%%n*')))) 0"));
    assert_int_equal(run_with_seal(&server, server.url, true), 0);
    assert_int_equal(run_with_seal(&server, postgres.url, true), 0);
    assert_int_equal(run_with_seal(&server, dir, true), 0);

    pawl_guard_record *record;
    assert_int_equal(pawl_guard_get(guard, "r", &record, &error), PAWL_OK);

    /* Both values come from the shifted clock. */
    int64_t ahead_ms = record->token / 1000 - record->at_ms;
    assert_true(llabs(ahead_ms) < 60000);

    /* This process has the real clock, so it rejects a further jump of two days. */
    assert_int_equal(put(record->token + INT64_C(2) * 86400 * 1000000), PAWL_GBADTOKEN);
    pawl_guard_free(record);
    server_stop(&server);
    server_stop(&postgres);
}

int main(void) {
#define GUARD_TEST(function) cmocka_unit_test_setup_teardown(function, set_up, tear_down)
    const struct CMUnitTest tests[] = {GUARD_TEST(test_old_postgresql_primary_is_fenced),
                                       GUARD_TEST(test_old_redis_primary_is_fenced),
                                       GUARD_TEST(test_holder_is_accepted_after_idle_year)};
    return cmocka_run_group_tests_name("failover", tests, NULL, NULL);
}
