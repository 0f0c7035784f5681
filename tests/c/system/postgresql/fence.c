/* Tests pawl.fence and pawl.seal, also through pawl_postgres.h, pawl.lock and the guard API. */
#include "pawl_postgres.h"
#include "pawl_private.h"
#include "tests/c/system/postgresql/fenced.h"
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char *const levels[] = {"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"};

static void set_level(PGconn *conn, const char *level) {
    sql_exec(conn, "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL %s", level);
}

static void start_blocked(PGconn *conn, const char *sql) {
    assert_true(PQsendQuery(conn, sql));
    sql_wait_until_blocked(conn);
}

/* --- refusals --- */

static void test_each_refusal_has_its_own_error(void **state) {
    (void)state;
    static const struct {
        const char *arguments;
        const char *sqlstate;
        const char *message;
        int code;
    } cases[] = {
        {"'l', 7", "PW001", "stale token 7 for lock 'l'; current is 8", PAWL_GSTALE},
        {"'l', 9, 'file'", "PW002", "local token 9", PAWL_GWRONGLOCK},
        {"'l', 7, 'mem'", "PW002", "local token 7", PAWL_GWRONGLOCK},
        {"'l', 0", "PW004", "bad token 0", PAWL_GBADTOKEN},
        {"'l', NULL", "PW004", "bad token NULL", PAWL_GBADTOKEN},
        {"'l', 9007199254740992", "PW004", "bad token", PAWL_GBADTOKEN},
        {"'new', pawl.clock_us() + 90000000000", "PW004", "a day ahead", PAWL_GBADTOKEN},
        {"NULL, 9", "22023", "1 to 512 bytes", PAWL_OK},
        {"repeat('x', 513), 9", "22023", "1 to 512 bytes", PAWL_OK},
    };

    /* A token without a service must not make the fence forget the server. */
    sql_exec(admin,
             "SELECT pawl.seal('l', 1, 'file'), pawl.seal('l', 2, 'redis'), pawl.seal('l', 8)");
    for (size_t i = 0; i < 2 * sizeof cases / sizeof *cases; i++) {
        char sql[128];
        snprintf(sql, sizeof sql, "SELECT pawl.%s(%s)", i % 2 ? "seal" : "fence",
                 cases[i / 2].arguments);
        assert_refused(sql, cases[i / 2].sqlstate, cases[i / 2].message);

        PGresult *result = PQexec(writer, sql);
        assert_int_equal(pawl_fence_classify(PQresultErrorMessage(result), NULL),
                         cases[i / 2].code);
        if (cases[i / 2].code)
            assert_int_equal(pawl_postgres_result(result, NULL), cases[i / 2].code);
        PQclear(result);
    }
    assert_sql_value(admin, "SELECT string_agg(lock || token, '') FROM pawl.fences", "l8");
}

static void test_only_a_committed_call_raises_the_fence(void **state) {
    (void)state;
    sql_exec(writer, "BEGIN; SELECT pawl.fence('l', 9); ROLLBACK");
    assert_accepted(8, "SELECT pawl.require_fence('l'), pawl.fence('other', 1)");
    assert_stale(7);

    sql_exec(writer, "SELECT pawl.fence('l', 8)");
    assert_sql_fails(writer, "SELECT pawl.require_fence('l')", "PW007", "pawl: no transaction ");
    assert_refused("SELECT pawl.seal('l', 9); SELECT pawl.require_fence('l')", "PW007", "'l'");
    assert_unfenced("SAVEPOINT s; SELECT pawl.fence('l', 8); ROLLBACK TO s; UPDATE a SET v = 1");
}

/* Guarantees: fence-11 */
static void test_a_fence_needs_a_grant_and_only_the_owner_lowers_it(void **state) {
    (void)state;
    sql_exec(writer, "SET SESSION AUTHORIZATION app");
    assert_refused("SELECT pawl.fence('l', 7)", "42501", "pawl: fence denied to role app");
    assert_refused("SELECT pawl.seal('l', 7)", "42501", "pawl.grant_guard('app')");

    sql_exec(admin, "SELECT pawl.grant_guard('app')");
    assert_accepted(7, "UPDATE a SET v = 7");
    assert_stale(6);
    assert_refused("SELECT pawl.guard_reset('l', 1)", "42501", "permission denied");
    assert_refused("DELETE FROM pawl.fences", "42501", "permission denied");

    sql_exec(admin, "SELECT pawl.revoke_guard('app')");
    assert_refused("SELECT pawl.fence('l', 7)", "42501", "pawl: fence denied ");
}

static void test_a_reset_lowers_the_fence_and_forgets_its_service(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.seal('l', 200, 'redis')");
    assert_sql_value(admin, "SELECT pawl.guard_reset('l', 100)", "t");
    sql_exec(admin, "SELECT pawl.seal('l', 101, 'file')");
    assert_stale(100);

    /* A record takes the fence with it, unless the fence is higher. */
    assert_int_equal(seal_within("r", "l", 300, 30000), PAWL_OK);
    sql_exec(admin, "SELECT pawl.guard_reset('r', 50)");
    assert_accepted(51, "UPDATE a SET v = 1");
    sql_exec(admin, "SELECT pawl.guard_reset('r', 10)");
    assert_stale(50);
    assert_sql_value(admin, "SELECT pawl.guard_reset('unknown', 1)", "f");
}

/* --- waiting --- */

/* Guarantees: fence-8 */
static void test_a_later_holder_waits_and_cannot_be_starved(void **state) {
    (void)state;
    static const char *const calls[] = {"SELECT pawl.fence('l', 2)", "SELECT pawl.seal('l', 3)",
                                        "SELECT pawl.lock('l')"};
    PGconn *next = sql_connect(primary.port, "");
    seal(1);
    for (int i = 0; i < 3; i++) {
        char sql[64];
        snprintf(sql, sizeof sql, "SELECT pawl.fence('l', %d)", i + 1);
        begin_with(writer, i + 1);
        sql_exec(admin, "BEGIN");
        start_blocked(admin, calls[i]);
        start_blocked(next, sql);

        sql_exec(writer, "%s; UPDATE a SET v = %d; COMMIT", sql, i + 1);
        sql_await(admin, "");
        assert_int_equal(sql_int(admin, "SELECT max(v) FROM a"), i + 1);
        sql_exec(admin, "COMMIT");
        sql_await(next, "PW001");
    }
    PQfinish(next);
}

/* Guarantees: fence-8 */
static void test_a_seal_names_the_transaction_that_blocks_it(void **state) {
    (void)state;
    char process[64];
    snprintf(process, sizeof process, "process %d,", PQbackendPID(writer));
    begin_with(writer, 7);
    sql_exec(admin, "SET lock_timeout = 20");
    assert_sql_fails(admin, "SELECT pawl.seal('l', 8)", "55P03", process);

    /* On a stalled machine, the client can time out before the server. */
    int code = seal_within("l", "l", 8, 200);
    if (code != PAWL_EUNREACHABLE) {
        assert_int_equal(code, PAWL_ETIMEOUT);
        assert_non_null(strstr(seal_error.message, process));
    }

    sql_exec(writer, "PREPARE TRANSACTION 'old'");
    assert_sql_fails(admin, "SELECT pawl.fence('l', 9)", "55P03", "prepared transaction 'old'");
    sql_exec(writer, "ROLLBACK PREPARED 'old'");
    seal(9);
}

/* Guarantees: fence-4 */
static void test_a_fence_limits_idle_time_and_waits(void **state) {
    (void)state;
    static const char *const calls[] = {"fence('l', 7)", "lock('unused')"};
    static const char show_idle[] = "SHOW idle_in_transaction_session_timeout";
    for (int i = 0; i < 2; i++) {
        sql_exec(writer, "BEGIN");
        sql_exec(writer, "SELECT pawl.%s", calls[i]);
        assert_sql_value(writer, show_idle, "1min");
        sql_exec(writer, "COMMIT");
        assert_sql_value(writer, show_idle, "0");
    }

    sql_exec(writer, "SET idle_in_transaction_session_timeout = '1h'");
    begin_with(writer, 8);
    assert_sql_value(writer, show_idle, "1h");

    /* This is a holder that waits for its own first transaction. */
    assert_sql_fails(admin, "SELECT pawl.fence('l', 8)", "55P03", "in use by an open transaction");

    sql_exec(admin, "BEGIN");
    start_blocked(admin, "SELECT pawl.fence('l', 9)");
    sql_exec(writer, "COMMIT");
    sql_await(admin, "");
    assert_sql_value(admin, "SHOW lock_timeout", "0");
}

/* Guarantees: fence-8 */
static void test_transactions_of_one_holder_do_not_disturb_each_other(void **state) {
    (void)state;
    seal(7);
    for (int i = 0; i < 3; i++) {
        set_level(admin, levels[i]);
        set_level(writer, levels[i]);
        begin_with(admin, 7);
        begin_with(writer, 7);
        for (int row = 0; row < 4; row++)
            sql_exec(row % 2 ? admin : writer, "INSERT INTO a VALUES (%d)", 10 + 4 * i + row);
        seal(7);
        sql_exec(admin, "COMMIT");
        sql_exec(writer, "COMMIT");
    }
}

static void test_a_transaction_that_waited_for_its_own_seal_blocks_no_other(void **state) {
    (void)state;
    begin_with(writer, 7);
    sql_exec(admin, "BEGIN");
    start_blocked(admin, "SELECT pawl.fence('l', 7)");
    sql_exec(writer, "COMMIT");
    sql_await(admin, "");
    assert_accepted(7, "UPDATE a SET v = 7");
}

static void test_records_do_not_wait_for_fenced_transactions(void **state) {
    (void)state;
    begin_with(writer, 7);
    sql_exec(writer, "SELECT pawl.fence('customer:' || n, 7) FROM generate_series(1, 500) n");
    assert_int_equal(seal_within("report", "report", 8, 30000), PAWL_OK);
    assert_int_equal(seal_within("pawl-once:60:l", "l", 8, 30000), PAWL_OK);
    shell("\"$PAWL_BIN\" run -u '%s' --once-per 24h l true", primary.url);
    shell("test -z \"$(\"$PAWL_BIN\" ls --json -u '%s' | grep key:)\"", primary.url);
}

/* --- snapshots --- */

/* Guarantees: fence-7 */
static void test_a_snapshot_never_misses_an_earlier_holder(void **state) {
    (void)state;
    for (int i = 1; i < 3; i++) {
        int old = 10 * i;
        char sql[128];
        seal(old);
        set_level(writer, levels[i]);
        begin_with(admin, old);
        sql_exec(admin, "UPDATE a SET v = %d", old);

        snprintf(sql, sizeof sql, "SELECT pawl.fence('l', %d)", old + 1);
        assert_refused(sql, "PW010", "pawl: unsealed token ");

        /* A seal in the same transaction leaves the snapshot as old as it was. */
        sql_exec(writer, "BEGIN");
        snprintf(sql, sizeof sql, "SELECT pawl.seal('l', %d)", old + 1);
        start_blocked(writer, sql);
        sql_exec(admin, "COMMIT");
        sql_await(writer, "");
        snprintf(sql, sizeof sql, "SAVEPOINT s; SELECT pawl.fence('l', %d)", old + 1);
        assert_sql_fails(writer, sql, "PW010", "pawl: unsealed token ");
        sql_exec(writer, "ROLLBACK TO s; COMMIT");

        begin_with(writer, old + 1);
        assert_int_equal(sql_int(writer, "SELECT max(v) FROM a"), old);
        sql_exec(writer, "COMMIT");
    }
}

/* Guarantees: fence-7 */
static void test_a_snapshot_never_hides_a_seal(void **state) {
    (void)state;
    seal(1);
    for (int i = 1; i < 3; i++) {
        char sql[64];
        snprintf(sql, sizeof sql, "SELECT pawl.fence('l', %d)", i);
        set_level(writer, levels[i]);
        sql_exec(writer, "BEGIN; SELECT count(*) FROM a");
        seal(i + 1);
        assert_sql_fails(writer, sql, "40001", "serialize");
        sql_exec(writer, "ROLLBACK");
        assert_stale(i);
    }
}

/* --- racing writers ---
 *
 * Each racer takes the next token and holds no lock, so every one of them soon is a zombie. With
 * that token it counts the rows of a log and appends the next number, a few times. A missed write
 * shows as a repeated number, and a stale one as a token that follows a higher token. */

enum { RACERS = 4, GRANTS = 25, WRITES = 3 };

struct racer {
    PGconn *conn;
    const char *level;
    int accepted;
    int refused;
    char failure[300];
};

/* Stores the first value of the last statement in *ret, unless `ret` is NULL. */
__attribute__((format(printf, 3, 4))) static bool race_step(struct racer *racer, long *ret,
                                                            const char *format, ...) {
    char sql[256];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(sql, sizeof sql, format, arguments);
    va_end(arguments);

    pawl_error error = PAWL_ERROR_INIT;
    PGresult *result = PQexec(racer->conn, sql);
    int code = pawl_postgres_result(result, &error);
    if (!code && ret) *ret = atol(PQgetvalue(result, 0, 0));
    PQclear(result);
    if (!code) return true;

    if (PQtransactionStatus(racer->conn) != PQTRANS_IDLE) PQclear(PQexec(racer->conn, "ROLLBACK"));
    racer->refused++;
    if (code != PAWL_GSTALE && code != PAWL_EBUSY)
        snprintf(racer->failure, sizeof racer->failure, "%.290s", error.message);
    return false;
}

static void *race(void *data) {
    struct racer *racer = data;
    for (int grant = 0; grant < GRANTS; grant++) {
        long token = 0;
        long value = 0;
        bool is_current = race_step(racer, &token, "SELECT nextval('tokens')");
        if (is_current && racer->level != levels[0])
            is_current = race_step(racer, NULL,
                                   "BEGIN ISOLATION LEVEL %s; SELECT pawl.seal('l', %ld); COMMIT",
                                   racer->level, token);

        for (int i = 0; is_current && i < WRITES; i++) {
            is_current = race_step(racer, &value,
                                   "BEGIN ISOLATION LEVEL %s; SELECT pawl.fence('l', %ld);"
                                   "SELECT count(*) FROM log",
                                   racer->level, token) &&
                         race_step(racer, NULL, "INSERT INTO log VALUES (%ld, %ld); COMMIT",
                                   value + 1, token);
            racer->accepted += is_current;
        }
    }
    return NULL;
}

static void run_race(int port, const char *level) {
    struct racer racers[RACERS];
    pthread_t threads[RACERS];
    sql_exec(admin, "DROP TABLE IF EXISTS log; CREATE TABLE log (n int, token int);"
                    "CREATE SEQUENCE IF NOT EXISTS tokens; SELECT pawl.protect('log', 'l')");
    for (int i = 0; i < RACERS; i++)
        racers[i] = (struct racer){.conn = sql_connect(port, ""), .level = level};
    for (int i = 0; i < RACERS; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, race, &racers[i]), 0);

    int accepted = 0;
    int refused = 0;
    for (int i = 0; i < RACERS; i++) {
        pthread_join(threads[i], NULL);
        PQfinish(racers[i].conn);
        accepted += racers[i].accepted;
        refused += racers[i].refused;
    }
    print_message("# %s: %d accepted, %d refused\n", level, accepted, refused);

    for (int i = 0; i < RACERS; i++)
        assert_string_equal(racers[i].failure, "");
    assert_true(accepted > 0);
    assert_int_equal(sql_int(admin, "SELECT count(DISTINCT n) FROM log"), accepted);
    assert_int_equal(sql_int(admin, "SELECT count(*) FROM log a JOIN log b "
                                    "ON b.n = a.n + 1 AND b.token < a.token"),
                     0);
}

/* Guarantees: fence-7 */
static void test_racing_holders_lose_no_update(void **state) {
    (void)state;
    for (int i = 0; i < 3; i++)
        run_race(primary.port, levels[i]);
}

/* Guarantees: fence-7 */
static void test_racing_holders_lose_no_update_through_a_pooler(void **state) {
    (void)state;
    static struct server pooler;
    if (!server_has_pgbouncer()) skip();
    server_start_pgbouncer(&pooler, &primary, "transaction", "default_pool_size = 3\n");
    for (int i = 0; i < 3; i++)
        run_race(pooler.port, levels[i]);

    /* The next client of a server session inherits no fence. */
    PGconn *client = sql_connect(pooler.port, "");
    assert_sql_fails(client, "DELETE FROM log", "PW003", "unfenced");
    PQfinish(client);
    server_stop(&pooler);
}

/* --- transaction-level locks --- */

/* Guarantees: fence-7 */
static void test_a_transaction_lock_fences_its_transaction(void **state) {
    (void)state;
    sql_exec(writer, "BEGIN; SELECT pawl.lock('l'); SELECT pawl.require_fence('l');"
                     "UPDATE a SET v = 1; COMMIT");
    assert_stale(7);

    /* An existing fence rises even without a write to a protected table. */
    sql_exec(admin, "SELECT pawl.seal('m', 7)");
    int64_t token = 0;
    sql_exec(writer, "BEGIN");
    assert_int_equal(pawl_postgres_lock(writer, "m", NULL, &token, NULL), PAWL_OK);
    sql_exec(writer, "COMMIT");
    assert_int_equal(sql_int(admin, "SELECT token FROM pawl.fences WHERE lock = 'm'"), token);

    assert_unfenced("SELECT pawl.lock('m'); UPDATE a SET v = 2");
    assert_unfenced("SELECT pawl.lock_shared('l'); UPDATE a SET v = 2");
    assert_unfenced("SAVEPOINT s; SELECT pawl.lock('l'); ROLLBACK TO s; UPDATE a SET v = 2");
}

static void test_a_transaction_lock_is_busy_while_a_fenced_transaction_is_open(void **state) {
    (void)state;
    begin_with(admin, 7);
    assert_refused("SELECT pawl.lock('l', '10 ms')", "55P03", "is busy");
    sql_exec(writer, "BEGIN");
    assert_sql_value(writer, "SELECT pawl.try_lock('l')", "");
    assert_int_equal(sql_int(writer, COUNT_ADVISORY_SQL " AND pid = pg_backend_pid()"), 0);
    assert_sql_value(writer, "SHOW lock_timeout", "0");
}

/* Guarantees: fence-11 */
static void test_transaction_locks_add_no_rows_and_no_access(void **state) {
    (void)state;
    sql_exec(admin, "SELECT pawl.seal('m', 7);"
                    "SELECT pawl.lock('job:' || n) FROM generate_series(1, 100) n");
    sql_exec(writer,
             "SET SESSION AUTHORIZATION app;"
             "SELECT pawl.lock('l'), pawl.lock_shared('m'); SELECT pawl.require_fence('l')");
    assert_refused("SELECT pawl.lock('l'); UPDATE a SET v = 1", "PW003", "grant_guard('app')");
    assert_refused("SELECT pawl.lock('m')", "42501", "pawl: fence denied to role app");
    assert_refused("SELECT pawl.try_lock('m')", "42501", "pawl: fence denied to role app");
    assert_sql_value(admin, "SELECT string_agg(lock || token, '') FROM pawl.fences", "m7");
}

/* --- guards and C --- */

/* Guarantees: fence-7 */
static void test_the_seal_of_a_guard_raises_the_fence(void **state) {
    (void)state;
    assert_int_equal(seal_within("r", "l", 8, 30000), PAWL_OK);
    assert_stale(7);

    assert_accepted(10, "UPDATE a SET v = 10");
    assert_int_equal(seal_within("r", "l", 9, 30000), PAWL_GSTALE);
    assert_non_null(strstr(seal_error.message, "current is 10"));
    assert_sql_value(admin, "SELECT concat_ws(' ', answer, attempted, current) FROM pawl.refusal",
                     "stale 9 10");
}

/* On a stalled machine, the client can time out before the server. */
static void assert_timed_out(int code) {
    assert_true(code == PAWL_ETIMEOUT || code == PAWL_EUNREACHABLE);
}

static void test_a_timed_out_reset_or_protect_has_no_later_effect(void **state) {
    (void)state;
    sql_exec(admin, "CREATE TABLE t (id int PRIMARY KEY); SELECT pawl.seal('l', 7)");
    begin_with(writer, 7);
    sql_exec(writer, "INSERT INTO t VALUES (1)");

    pawl_guard *guard;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = 1000;
    assert_int_equal(pawl_guard_open(primary.url, &options, &guard, NULL), PAWL_OK);
    assert_timed_out(pawl_guard_reset(guard, "l", 1, NULL, NULL));
    assert_timed_out(
        pawl_guard_protect(guard, &(pawl_protection){.table = "t", .lock = "l"}, NULL));
    pawl_guard_close(guard);

    /* Only the fixture's two sessions and that of this query remain. */
    sql_wait_until(&primary, "SELECT count(client_port) = 3 FROM pg_stat_activity");
    sql_exec(writer, "COMMIT; INSERT INTO t VALUES (2)");
    assert_stale(6);
}

/* Guarantees: fence-9 */
static void test_every_guarded_write_commits_synchronously(void **state) {
    (void)state;
    static const char *const writes[] = {
        "SELECT pawl.fence('l', 8)", "SELECT pawl.fence('l', 8); UPDATE a SET v = 1",
        "SELECT pawl.seal('l', 9)", "SELECT pawl.lock('l'); UPDATE a SET v = 2"};
    sql_exec(writer, "SET synchronous_commit = off");
    for (int i = 0; i < 4; i++) {
        sql_exec(writer, "BEGIN; %s", writes[i]);
        char *position = sql_value(writer, "SELECT pg_current_wal_insert_lsn()");
        sql_exec(writer, "COMMIT");
        assert_true(sql_int(admin, "SELECT pg_current_wal_flush_lsn() - '%s'", position) > 0);
        free(position);
    }
}

static void test_an_unknown_rule_is_refused(void **state) {
    (void)state;
    assert_sql_fails(admin,
                     "SELECT pawl.guard_step('put', 'r', 'l', 7, 'x', 'w', '', false, '', 1)",
                     "22023", "unknown rule");
}

static void test_the_c_functions_fence_a_transaction(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_grant grant = {sizeof grant, "\xc3\xa4'", 8, "redis"};
    sql_exec(admin, "SELECT pawl.protect('a', $$%s$$)", grant.lock);
    sql_exec(writer, "SET client_encoding = LATIN1");
    assert_int_equal(pawl_postgres_fence(writer, &grant, &error), PAWL_EINVALID);
    assert_non_null(strstr(error.message, "BEGIN first"));

    set_level(writer, "SERIALIZABLE");
    sql_exec(writer, "BEGIN");
    assert_int_equal(pawl_postgres_fence(writer, &grant, &error), PAWL_EINVALID);
    assert_non_null(strstr(error.message, "unsealed token 8"));
    assert_int_equal(pawl_postgres_seal(writer, &grant, &error), PAWL_EINVALID); /* aborted */
    sql_exec(writer, "ROLLBACK");

    assert_int_equal(pawl_postgres_seal(writer, &grant, &error), PAWL_OK);
    sql_exec(writer, "BEGIN");
    assert_int_equal(pawl_postgres_seal(writer, &grant, &error), PAWL_EINVALID);
    assert_int_equal(pawl_postgres_fence(writer, &grant, &error), PAWL_OK);
    sql_exec(writer, "UPDATE a SET v = 8; COMMIT");

    grant.token = 7;
    assert_int_equal(pawl_postgres_seal(writer, &grant, &error), PAWL_GSTALE);
    grant.token = 0;
    assert_int_equal(pawl_postgres_seal(writer, &grant, &error), PAWL_GNOTOKEN);

    PGresult *result = PQexec(writer, "UPDATE a SET v = 0");
    assert_int_equal(pawl_postgres_result(result, &error), PAWL_GNOTOKEN);
    PQclear(result);
    result = PQexec(writer, "SELECT FROM missing");
    assert_int_equal(pawl_postgres_result(result, &error), PAWL_EINVALID);
    PQclear(result);
    result = PQmakeEmptyPGresult(NULL, PGRES_PIPELINE_ABORTED);
    assert_int_equal(pawl_postgres_result(result, &error), PAWL_EINVALID);
    PQclear(result);
    assert_int_equal(pawl_postgres_result(NULL, &error), PAWL_EUNREACHABLE);
}

int main(void) {
    sql_settings = "max_prepared_transactions = 1\nwal_writer_delay = 10s\n";
    const struct CMUnitTest tests[] = {
        FENCED_TEST(test_each_refusal_has_its_own_error),
        FENCED_TEST(test_only_a_committed_call_raises_the_fence),
        FENCED_TEST(test_a_fence_needs_a_grant_and_only_the_owner_lowers_it),
        FENCED_TEST(test_a_reset_lowers_the_fence_and_forgets_its_service),
        FENCED_TEST(test_a_later_holder_waits_and_cannot_be_starved),
        FENCED_TEST(test_a_seal_names_the_transaction_that_blocks_it),
        FENCED_TEST(test_a_fence_limits_idle_time_and_waits),
        FENCED_TEST(test_transactions_of_one_holder_do_not_disturb_each_other),
        FENCED_TEST(test_a_transaction_that_waited_for_its_own_seal_blocks_no_other),
        FENCED_TEST(test_records_do_not_wait_for_fenced_transactions),
        FENCED_TEST(test_a_snapshot_never_misses_an_earlier_holder),
        FENCED_TEST(test_a_snapshot_never_hides_a_seal),
        FENCED_TEST(test_racing_holders_lose_no_update),
        FENCED_TEST(test_racing_holders_lose_no_update_through_a_pooler),
        FENCED_TEST(test_a_transaction_lock_fences_its_transaction),
        FENCED_TEST(test_a_transaction_lock_is_busy_while_a_fenced_transaction_is_open),
        FENCED_TEST(test_transaction_locks_add_no_rows_and_no_access),
        FENCED_TEST(test_the_seal_of_a_guard_raises_the_fence),
        FENCED_TEST(test_a_timed_out_reset_or_protect_has_no_later_effect),
        FENCED_TEST(test_every_guarded_write_commits_synchronously),
        FENCED_TEST(test_an_unknown_rule_is_refused),
        FENCED_TEST(test_the_c_functions_fence_a_transaction),
    };
    return cmocka_run_group_tests_name("fence", tests, sql_group_setup, sql_group_teardown);
}
