/* Compares guarded and unguarded writes on a server. The targets are:
 *
 * - A guarded Redis put takes at most 1.5 times as long as a SET.
 * - A conditional UPDATE takes at most 1.1 times as long as an unconditional one, without fsync.
 * - A protected table with 8 writers on different rows reaches 35% of the unprotected
 *   throughput without fsync, and 45% with fsync.
 *
 * Usage: PAWL_TEST_BENCH=1 guard_cost_services redis|postgresql
 *
 * Run it on an idle machine, or with real-time priority (chrt -f 10). */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl_postgres.h"
#include "tests/lib/compare.h"
#include <hiredis/hiredis.h>
#include <libpq-fe.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <cmocka.h>

enum { PAIRS = 300, WRITERS = 8, BLOCK = 40 };
static const char *store = "redis";

static double median(double *values, size_t n) {
    qsort(values, n, sizeof *values, compare_doubles);
    return values[n / 2];
}

/* Returns the median ratio of guarded to baseline time. The two alternate in going first. */
static double measure_ratio(const char *label, void (*baseline)(int), void (*guarded)(int)) {
    static double baseline_us[PAIRS];
    static double guarded_us[PAIRS];
    static double ratios[PAIRS];
    int n = PAIRS;

    for (int i = 0; i < n; i++) {
        for (int turn = 0; turn < 2; turn++) {
            int64_t start_ns = clock_now_ns();
            bool guard_turn = turn == i % 2;
            (guard_turn ? guarded : baseline)(i);
            (guard_turn ? guarded_us : baseline_us)[i] = (double)(clock_now_ns() - start_ns) / 1000;
        }
        ratios[i] = guarded_us[i] / baseline_us[i];
    }

    double baseline_p50 = median(baseline_us, (size_t)n);
    double guarded_p50 = median(guarded_us, (size_t)n);
    double ratio = median(ratios, (size_t)n);
    print_message("# %s: %.0f us, without a guard %.0f us (p50 of %d), ratio of pairs %.2f\n",
                  label, guarded_p50, baseline_p50, n, ratio);
    return ratio;
}

/* --- Redis --- */

static redisContext *redis;
static pawl_guard *guard;
static char data[101];

static void redis_set(int i) {
    snprintf(data, sizeof data, "%0100d", i);
    redisReply *reply = redisCommand(redis, "SET baseline %b", data, sizeof data - 1);
    assert_non_null(reply);
    freeReplyObject(reply);
}

static void redis_put(int i) {
    static int64_t token = 1596043852633178;
    pawl_guard_write request = PAWL_GUARD_WRITE_INIT;
    request.resource = "balance";
    request.lock = "acct";
    request.writer = "worker 1";
    request.token = ++token;
    snprintf(data, sizeof data, "%0100d", i);
    assert_int_equal(pawl_guard_put(guard, &request, data, sizeof data - 1, NULL), PAWL_OK);
}

static void test_redis_put_overhead_meets_target(void **state) {
    (void)state;
    struct server server = {0};

    server_start_redis(&server, NULL);
    redis = redisConnect("127.0.0.1", server.port);
    assert_int_equal(pawl_guard_open(server.url, NULL, &guard, NULL), PAWL_OK);
    redis_put(0); /* The first put connects and loads the script. */
    double ratios[3];
    for (int i = 0; i < 3; i++)
        ratios[i] = measure_ratio("redis put", redis_set, redis_put);
    pawl_guard_close(guard);
    redisFree(redis);
    server_stop(&server);
    if (median(ratios, 3) > 1.5)
        fail_msg("a guarded put costs %.2f times a SET", median(ratios, 3));
}

/* --- PostgreSQL --- */

static PGconn *conn;

static PGconn *open_connection(int port) {
    char text[100];
    snprintf(text, sizeof text, "host=127.0.0.1 port=%d user=postgres dbname=postgres", port);
    PGconn *connection = PQconnectdb(text);
    if (PQstatus(connection) != CONNECTION_OK) fail_msg("%s", PQerrorMessage(connection));
    return connection;
}

static void execute(PGconn *connection, const char *sql) {
    PGresult *result = PQexec(connection, sql);
    if (PQresultStatus(result) == PGRES_FATAL_ERROR)
        fail_msg("%s: %s", sql, PQresultErrorMessage(result));
    PQclear(result);
}

/* Both updates are measured with and without a prepared statement. */
static bool prepared;
static pawl_postgres_fence fence = {sizeof fence, "fenced", "id", "fence", "fenced_by", NULL};

static void baseline_update(int i) {
    char number[16];
    const char *values[] = {"1", number};
    const char *sql = "UPDATE acct SET balance = $2 WHERE id = $1";
    snprintf(number, sizeof number, "%d", i);
    PGresult *result = prepared ? PQexecPrepared(conn, "bare", 2, values, NULL, NULL, 0)
                                : PQexecParams(conn, sql, 2, NULL, values, NULL, NULL, 0);
    assert_string_equal(PQcmdTuples(result), "1");
    PQclear(result);
}

static void conditional_update(int i) {
    static int64_t token = 1596043852633178;
    char number[16];
    const char *values[] = {number};
    pawl_guard_write request = PAWL_GUARD_WRITE_INIT;

    request.writer = "worker 1";
    request.token = ++token;
    snprintf(number, sizeof number, "%d", i);
    assert_int_equal(
        pawl_postgres_guard_update(conn, &fence, "1", "balance = $2", 1, values, &request, NULL),
        PAWL_OK);
}

struct writer_group {
    int port;
    int rounds;
    pthread_barrier_t barrier;
};

struct writer {
    struct writer_group *group;
    int row;
};

static void *write_blocks(void *argument) {
    const struct writer *writer = argument;
    char update[2][80];
    PGconn *connection = open_connection(writer->group->port);

    for (int table = 0; table < 2; table++)
        snprintf(update[table], sizeof update[table], "UPDATE %s SET n = n + 1 WHERE id = %d",
                 table ? "guarded" : "baseline", writer->row);

    for (int round = 0; round < 2 * writer->group->rounds; round++) {
        pthread_barrier_wait(&writer->group->barrier);
        for (int i = 0; i < BLOCK; i++) {
            execute(connection, round % 2
                                    ? "BEGIN; SET LOCAL pawl.lock = 'l'; SET LOCAL pawl.token = '7'"
                                    : "BEGIN");
            execute(connection, update[round % 2]);
            execute(connection, "COMMIT");
        }
        pthread_barrier_wait(&writer->group->barrier);
    }

    PQfinish(connection);
    return NULL;
}

static double protected_ratio(const char *fsync) {
    struct server server = {0};
    struct writer_group group = {.rounds = 15};
    struct writer writers[WRITERS];
    pthread_t threads[WRITERS];
    double times[2][15];
    double ratios[15];
    char settings[40];
    pawl_guard *installer;

    snprintf(settings, sizeof settings, "fsync = %s\n", fsync);
    server_start_postgres(&server, settings);
    conn = open_connection(group.port = server.port);
    execute(
        conn,
        "CREATE TABLE baseline (id int PRIMARY KEY, n int); CREATE TABLE guarded (LIKE baseline "
        "INCLUDING ALL);"
        "INSERT INTO baseline SELECT g, 0 FROM generate_series(0, 7) g; INSERT INTO guarded "
        "SELECT * FROM baseline");

    assert_int_equal(pawl_guard_open(server.url, NULL, &installer, NULL), PAWL_OK);
    assert_int_equal(pawl_guard_install(installer, PAWL_RULE_GE, NULL), PAWL_OK);
    assert_int_equal(pawl_guard_protect(installer, "guarded", NULL, NULL), PAWL_OK);
    pawl_guard_close(installer);

    pthread_barrier_init(&group.barrier, NULL, WRITERS + 1);

    for (int i = 0; i < WRITERS; i++) {
        writers[i] = (struct writer){&group, i};
        pthread_create(&threads[i], NULL, write_blocks, &writers[i]);
    }

    for (int round = 0; round < 2 * group.rounds; round++) {
        pthread_barrier_wait(&group.barrier);
        int64_t start_ns = clock_now_ns();
        pthread_barrier_wait(&group.barrier);
        times[round % 2][round / 2] = (double)(clock_now_ns() - start_ns) / 1e9;
    }

    for (int i = 0; i < WRITERS; i++)
        pthread_join(threads[i], NULL);

    for (int i = 0; i < group.rounds; i++)
        ratios[i] = times[0][i] / times[1][i];
    double baseline = median(times[0], (size_t)group.rounds);
    double guarded = median(times[1], (size_t)group.rounds);
    double ratio = median(ratios, (size_t)group.rounds);
    print_message("# protected table, 8 writers, fsync %s: %.0f transactions a second, without a "
                  "guard %.0f, ratio of "
                  "rounds %.2f\n",
                  fsync, WRITERS * BLOCK / guarded, WRITERS * BLOCK / baseline, ratio);

    pthread_barrier_destroy(&group.barrier);
    PQfinish(conn);
    server_stop(&server);
    return ratio;
}

static void test_conditional_update_overhead_meets_target(void **state) {
    (void)state;
    struct server server = {0};
    double ratios[3];

    server_start_postgres(&server, "fsync = off\n");
    conn = open_connection(server.port);
    execute(
        conn,
        "CREATE TABLE acct (id int PRIMARY KEY, balance int); INSERT INTO acct VALUES (1, 0);"
        "CREATE TABLE fenced (id int PRIMARY KEY, balance int, fence bigint NOT NULL DEFAULT 0, "
        "fenced_by text);"
        "INSERT INTO fenced VALUES (1, 0)");

    /* The unprepared form has no target, because half of its time goes to parsing. */
    measure_ratio("conditional UPDATE, unprepared", baseline_update, conditional_update);

    PQclear(PQprepare(conn, "bare", "UPDATE acct SET balance = $2 WHERE id = $1", 0, NULL));
    fence.statement = "fenced";
    assert_int_equal(pawl_postgres_guard_prepare(conn, &fence, "balance = $2", 1, NULL), PAWL_OK);
    prepared = true;
    for (int i = 0; i < 3; i++)
        ratios[i] =
            measure_ratio("conditional UPDATE, prepared", baseline_update, conditional_update);

    PQfinish(conn);
    server_stop(&server);
    if (median(ratios, 3) > 1.1)
        fail_msg("a conditional UPDATE costs %.2f times an unconditional one", median(ratios, 3));
}

static void test_protected_table_throughput_meets_target(void **state) {
    (void)state;
    double without_fsync = protected_ratio("off");
    double with_fsync = protected_ratio("on");
    if (without_fsync < 0.35 || with_fsync < 0.45)
        fail_msg(
            "relative throughput of a protected table is %.2f without fsync and %.2f with fsync",
            without_fsync, with_fsync);
}

int main(int argc, char **argv) {
    if (argc > 1) store = argv[1];
    if (!getenv("PAWL_TEST_BENCH")) { /* The measurement needs an idle machine. */
        puts("1..0 # SKIP PAWL_TEST_BENCH=1");
        return 0;
    }

    const struct CMUnitTest redis_tests[] = {
        cmocka_unit_test(test_redis_put_overhead_meets_target)};
    const struct CMUnitTest postgresql_tests[] = {
        cmocka_unit_test(test_conditional_update_overhead_meets_target),
        cmocka_unit_test(test_protected_table_throughput_meets_target)};
    return strcmp(store, "redis") == 0
               ? cmocka_run_group_tests_name(store, redis_tests, NULL, NULL)
               : cmocka_run_group_tests_name(store, postgresql_tests, NULL, NULL);
}
