/* Tests that session locks, SQL functions and other programs map a name to the same advisory
 * key. */
#include "pawl_postgres.h"
#include "tests/c/system/postgresql/locking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Each case has a key mode, a name, and the equivalent arguments of pg_advisory_lock. */
static const char *const key_cases[][3] = {
    {"hashtextextended", "payment:order_123", "hashtextextended('payment:order_123', 0)"},
    {"hashtextextended", "zażółć 😀", "hashtextextended('zażółć 😀', 0)"},
    {"hashtext", "payment:order_123", "hashtext('payment:order_123')"},
    {"hashtextextended", "{a} 100% #2/b", "hashtextextended('{a} 100% #2/b', 0)"},
    {"hashtextextended", "key:7", "hashtextextended('key:7', 0)"},
    {"hashtext", "{a} 100% #2/é", "hashtext('{a} 100% #2/é')"},
    {"hashtext", "42", "hashtext('42')"},
    {"hashtext", "x", "hashtext('x')"},
    {"int8", "8472948291048", "8472948291048"},
    {"int8", "-9223372036854775808", "'-9223372036854775808'::bigint"},
    {"int8", "0", "0"},
    {"int4x2", "1001/45892", "1001, 45892"},
    {"int4x2", "-2147483648/2147483647", "-2147483648, 2147483647"},
    {"int4x2", "orders/order_123", "hashtext('orders'), hashtext('order_123')"},
    {"int4x2", "orders/45892", "hashtext('orders'), 45892"},
    {"int4x2", "1/a/b", "1, hashtext('a/b')"},
    {"fnv1a63", "job", "4999694984129765468"},
    {"fnv1a63", "foobar", "402018224477661160"}, /* 0x85944171f73967e8 without the sign bit */
    {"java31", "hello", "99162322"},             /* "hello".hashCode() */
    {"java31", "😀", "1772899"},                  /* 31 * 0xd83d + 0xde00 */
    {"java31", "polygenelubricants", "0"},       /* hashCode() is Integer.MIN_VALUE */
};

static int assert_name(const pawl_entry *entry, void *expected) {
    assert_string_equal(entry->name, *(const char **)expected);
    *(const char **)expected = "only one entry";
    return 0;
}

/* Guarantees: pg-1 */
static void test_each_key_mode_excludes_other_programs(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    PGconn *other = sql_connect(primary.port, "");
    for (size_t i = 0; i < sizeof key_cases / sizeof *key_cases; i++) {
        const char *mode = key_cases[i][0];
        const char *name = key_cases[i][1];
        const char *foreign = key_cases[i][2];
        const char *url = url_with(primary.url, "key=%s", mode);
        pawl_client *client = open_client(url, 0);
        pawl_lock *lock = acquire_now(client, name);
        char *foreign_sql = NULL;
        assert_true(asprintf(&foreign_sql, "SELECT pg_try_advisory_xact_lock(%s)::int", foreign) >
                    0);

        /* The client recognizes the key of its own lock. */
        const char *expected = name;
        assert_ok(pawl_inspect(client, NULL, 30000, assert_name, &expected, &last_error));
        assert_ptr_not_equal(expected, name);

        /* A session lock excludes raw SQL and transaction locks. */
        sql_exec(conn, "BEGIN");
        if (sql_int(conn, "%s", foreign_sql) != 0) fail_msg("%s %s: %s", mode, name, foreign_sql);
        if (sql_int(conn, "SELECT pawl.try_lock('%s', key => '%s')", name, mode) != 0)
            fail_msg("%s %s", mode, name);
        release(lock);

        /* A lock in raw SQL excludes session and transaction locks. */
        assert_int_equal(sql_int(conn, "%s", foreign_sql), 1);
        assert_int_equal(acquire(client, name, 0, &lock), PAWL_EBUSY);
        sql_exec(other, "BEGIN");
        assert_int_equal(sql_int(other, "SELECT pawl.try_lock('%s', key => '%s')", name, mode), 0);
        sql_exec(conn, "COMMIT; BEGIN");

        /* A transaction lock excludes session locks and raw SQL. */
        pawl_postgres_options options = PAWL_POSTGRES_INIT;
        options.key = mode;
        int64_t token;
        assert_ok(pawl_postgres_lock(other, name, &options, &token, &last_error));
        assert_int_equal(acquire(client, name, 0, &lock), PAWL_EBUSY);
        assert_int_equal(sql_int(conn, "%s", foreign_sql), 0);
        sql_exec(conn, "COMMIT");
        sql_exec(other, "COMMIT");
        free(foreign_sql);
        pawl_close(client);
    }

    PQfinish(conn);
    PQfinish(other);
}

static int acquire_in_mode(pawl_client *client, const char *name, int shared, int64_t wait_ms,
                           pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.shared = shared;
    options.wait_ms = wait_ms;
    return pawl_acquire(client, name, &options, ret, NULL);
}

/* One client may request both names in the same session, where advisory locks are reentrant. */
/* Guarantees: pg-1 */
static void test_names_with_the_same_key_exclude_each_other(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    char numeric_name[32];
    snprintf(numeric_name, sizeof numeric_name, "%lld/7",
             (long long)sql_int(conn, "SELECT hashtext('orders')"));
    const char *const collisions[][3] = {{"java31", "Aa", "BB"},
                                         {"int4x2", "orders/7", numeric_name},
                                         {"int4x2&token=off", "orders/7", numeric_name}};
    for (size_t i = 0; i < 3; i++) {
        const char *url = url_with(primary.url, "key=%s", collisions[i][0]);
        const char *first_name = collisions[i][1];
        const char *second_name = collisions[i][2];
        pawl_client *client = open_client(url, 0);
        pawl_lock *first;
        pawl_lock *second;

        for (int shared = 0; shared < 2; shared++) {
            assert_int_equal(acquire_in_mode(client, first_name, shared, 0, &first), PAWL_OK);
            assert_int_equal(acquire_in_mode(client, second_name, 0, 0, &second), PAWL_EBUSY);
            assert_int_equal(acquire_in_mode(client, second_name, 1, 0, &second),
                             shared ? PAWL_OK : PAWL_EBUSY);
            if (shared) release(second);
            assert_times_out(client, second_name, 1000);
            wait_for_waiters(0);
            wait_for_holders(1);
            release(first);
            wait_for_holders(0);
        }

        /* The names also conflict if the first lock was granted after a wait. */
        sql_exec(conn, "BEGIN; SELECT pawl.lock('%s', key => '%.6s')", first_name,
                 collisions[i][0]);
        first = acquire_async(client, first_name);
        wait_for_waiters(1);
        sql_exec(conn, "COMMIT");
        wait_for_grant(client);

        for (int k = 0; k < 4; k++)
            assert_int_equal(acquire_in_mode(client, second_name, k % 2, 0, &second), PAWL_EBUSY);
        release(first);
        assert_int_equal(acquire_in_mode(client, second_name, 0, 0, &second), PAWL_OK);
        pawl_close(client);
        wait_for_holders(0);
    }
    PQfinish(conn);
}

static void test_malformed_numeric_names_are_rejected(void **state) {
    (void)state;
    static const char *const invalid[][2] = {
        {"int8", "12a"},    {"int8", "007"},    {"int8", "+5"},
        {"int8", "-0"},     {"int8", " 5"},     {"int8", "9223372036854775808"},
        {"int4x2", "1001"}, {"int4x2", "/1"},   {"int4x2", "1/"},
        {"int4x2", "01/1"}, {"int4x2", "1/+1"}, {"int4x2", "2147483648/1"}};
    PGconn *conn = sql_connect(primary.port, "");
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        char sql[128];
        const char *url = url_with(primary.url, "key=%s", invalid[i][0]);
        snprintf(sql, sizeof sql, "SELECT pawl.key('%s', '%s')", invalid[i][1], invalid[i][0]);
        pawl_client *client = open_client(url, 0);
        pawl_lock *lock;
        if (acquire(client, invalid[i][1], 0, &lock) != PAWL_EINVALID)
            fail_msg("%s", invalid[i][1]);
        char *text = sql_value(conn, sql);
        if (strncmp(text, "-22", 3) != 0) fail_msg("%s: %s", sql, text);
        free(text);
        pawl_close(client);
    }
    PQfinish(conn);
}

static void test_keys_ignore_collation_and_search_path(void **state) {
    (void)state;
    PGconn *conn = sql_connect(primary.port, "");
    pawl_client *client = open_client(primary.url, 0);
    pawl_lock *lock = acquire_now(client, "Name");
    sql_exec(
        conn,
        "CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)");
    sql_exec(conn, "CREATE TABLE job (name text COLLATE ci); INSERT INTO job VALUES ('Name')");
    sql_exec(conn, "CREATE SCHEMA trap; "
                   "CREATE FUNCTION trap.hashtextextended(text, bigint) RETURNS bigint "
                   "LANGUAGE sql AS 'SELECT 7::bigint'; "
                   "SET search_path = trap, public, pg_catalog");
    assert_int_equal(sql_int(conn, "SELECT count(*) FROM job WHERE name = 'nAME'"), 1);

    sql_exec(conn, "BEGIN");
    assert_int_equal(sql_int(conn, "SELECT pawl.try_lock(name) FROM job"), 0);
    assert_true(sql_int(conn, "SELECT pawl.try_lock('nAME')") > 0);
    sql_exec(conn, "COMMIT");

    sql_exec(conn, "BEGIN; "
                   "SELECT pawl.try_lock(name, key => 'int4x2') "
                   "FROM (SELECT 'Name/7' COLLATE ci AS name) n; COMMIT");
    pawl_release(lock, 10000, NULL);

    pawl_close(client);
    PQfinish(conn);
}

/* Guarantees: pg-1 */
static void test_keys_match_in_databases_with_other_encodings(void **state) {
    (void)state;
    static const char *const encodings[] = {"LATIN1", "SQL_ASCII", "EUC_JP"};
    for (int i = 0; i < 3; i++) {
        char conn_options[64];
        char database[16];
        snprintf(database, sizeof database, "db%d", i);
        const char *url = database_url("postgres", database);
        snprintf(conn_options, sizeof conn_options, "dbname=%s client_encoding=UTF8", database);
        free(server_sql(primary.port,
                        "CREATE DATABASE %s ENCODING '%s' LOCALE 'C' TEMPLATE template0", database,
                        encodings[i]));
        sql_install(url);

        /* The server converts this name, except with SQL_ASCII. */
        const char *name = i == 2 ? "錠" : "é";
        PGconn *conn = sql_connect(primary.port, conn_options);
        pawl_client *client = open_client(url, 0);
        pawl_lock *lock = acquire_now(client, name);
        pawl_lock *unused;
        sql_exec(conn, "BEGIN");
        assert_int_equal(sql_int(conn, "SELECT pawl.try_lock('%s')", name), 0);
        assert_int_equal(
            sql_int(conn, "SELECT pg_try_advisory_xact_lock(hashtextextended('%s', 0))::int", name),
            0);
        release(lock);

        pawl_postgres_options options = PAWL_POSTGRES_INIT;
        int64_t token;
        options.wait_ms = 0;
        assert_ok(pawl_postgres_lock(conn, name, &options, &token, &last_error));
        assert_int_equal(acquire(client, name, 0, &unused), PAWL_EBUSY);
        sql_exec(conn, "COMMIT");

        assert_true(sql_int(conn, "SELECT id FROM pawl.key('%s', 'fnv1a63')", name) ==
                    (i == 2 ? INT64_C(9094534681461733768) : INT64_C(775207407765167617)));
        assert_int_equal(sql_int(conn, "SELECT id FROM pawl.key('%s', 'java31')", name),
                         i == 2 ? 0x9320 : 0xe9);
        pawl_lock *ascii_lock = acquire_now(client, "ascii");

        /* LATIN1 and EUC_JP cannot represent this name. */
        int code = acquire(client, "😀", 0, &lock);
        assert_int_equal(code, i == 1 ? PAWL_OK : PAWL_EINVALID);
        if (code)
            assert_non_null(strstr(last_error.message, "no equivalent"));
        else
            pawl_release(lock, 10000, NULL);

        /* The error has not affected the client's other lock. */
        release(ascii_lock);
        pawl_close(client);
        PQfinish(conn);
    }
}

static void test_libpq_variables_do_not_override_the_url_or_change_keys(void **state) {
    (void)state;
    static const char *const variables[][2] = {{"PGHOST", "/nowhere"},
                                               {"PGPORT", "1"},
                                               {"PGDATABASE", "nowhere"},
                                               {"PGUSER", "unknown"},
                                               {"PGOPTIONS", "-c search_path=nowhere"},
                                               {"PGAPPNAME", "other"},
                                               {"PGCLIENTENCODING", "LATIN1"},
                                               {"PGDATESTYLE", "German"},
                                               {"PGTZ", "Asia/Kathmandu"}};
    pawl_client *holder = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "é");
    for (size_t i = 0; i < sizeof variables / sizeof *variables; i++)
        setenv(variables[i][0], variables[i][1], 1);

    pawl_client *client = open_client(primary.url, 0);
    assert_busy(client, "é");
    release(acquire_now(client, "other"));
    pawl_close(client);
    for (size_t i = 0; i < sizeof variables / sizeof *variables; i++)
        unsetenv(variables[i][0]);
    pawl_release(held, 10000, NULL);
    pawl_close(holder);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_each_key_mode_excludes_other_programs),
        cmocka_unit_test(test_names_with_the_same_key_exclude_each_other),
        cmocka_unit_test(test_malformed_numeric_names_are_rejected),
        cmocka_unit_test(test_keys_ignore_collation_and_search_path),
        cmocka_unit_test(test_keys_match_in_databases_with_other_encodings),
        cmocka_unit_test(test_libpq_variables_do_not_override_the_url_or_change_keys),
    };
    return cmocka_run_group_tests_name("names", tests, sql_group_setup, sql_group_teardown);
}
