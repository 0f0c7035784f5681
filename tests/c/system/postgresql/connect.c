/* Tests connection options, refused servers, and how locks appear to other clients. */
#include "lab/harness/proxy.h"
#include "pawl_private.h"
#include "tests/c/system/postgresql/locking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static struct server standby;
static struct server pooler;
static char address[64]; /* 127.0.0.1:PORT */

static void run_sql(const char *text) {
    char *reply = server_sql(primary.port, "%s", text);
    if (!reply || *reply == '-') fail_msg("%s: %s", text, reply ? reply : "no reply");
    free(reply);
}

/* Creates a CA, a server certificate for 127.0.0.1 and an unrelated CA. Also requires a password
 * from the role "locked". */
static void configure_authentication(void) {
    shell("set -e; cd %s/data; exec 2>/dev/null; "
          "new_key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'; "
          "for ca in ca other; do "
          "  openssl req -x509 $new_key -keyout $ca.key -out ../$ca.crt -subj /CN=$ca -days 2; "
          "done; "
          "openssl req $new_key -keyout server.key -out server.csr -subj /CN=server; "
          "printf 'subjectAltName=IP:127.0.0.1' >ext; "
          "openssl x509 -req -in server.csr -CA ../ca.crt -CAkey ca.key -CAcreateserial "
          "  -out server.crt -days 2 -extfile ext; "
          "chmod 600 server.key; "
          "sed -i '1i host all locked all scram-sha-256' pg_hba.conf; "
          "find . -maxdepth 1 -type f -exec chown --reference=postgresql.conf {} +",
          primary.dir);
    run_sql("ALTER SYSTEM SET ssl = on");
    run_sql("SELECT pg_reload_conf()");
}

static int group_setup(void **state) {
    (void)state;
    server_start_postgres(&primary, "autovacuum = off\n");
    sql_install(primary.url);
    snprintf(address, sizeof address, "127.0.0.1:%d", primary.port);
    configure_authentication();
    return 0;
}

static int group_teardown(void **state) {
    (void)state;
    server_stop(&pooler);
    server_stop(&standby);
    server_stop(&primary);
    return 0;
}

static void assert_can_lock(const char *url) {
    pawl_client *client = open_client(url, 0);
    release(acquire_now(client, "cycle"));
    pawl_close(client);
}

/* Guarantees: pg-19 */
static void test_only_a_declared_pooler_is_accepted(void **state) {
    (void)state;
    static const char *const modes[] = {"session", "transaction", "statement"};
    if (!server_has_pgbouncer()) skip();
    for (size_t i = 0; i < sizeof modes / sizeof *modes; i++) {
        server_start_pgbouncer(&pooler, &primary, modes[i], "default_pool_size = 1\n");
        assert_connect_fails(pooler.url, PAWL_EUNSAFE, "is a pooler");
        assert_non_null(strstr(last_error.message, "direct endpoint"));
        assert_non_null(strstr(last_error.message, "?pooler=transaction"));
        assert_non_null(strstr(last_error.message, "?pooler=session"));

        pawl_client *installer = open_client(pooler.url, 0);
        assert_int_equal(pawl_init(installer, 5000, &last_error), PAWL_EUNSAFE);
        assert_non_null(strstr(last_error.message, "?pooler=transaction"));
        pawl_close(installer);

        if (i == 0) { /* session mode */
            pawl_client *client = open_client(url_with(pooler.url, "pooler=session"), 0);
            pawl_lock *lock = acquire_now(client, "pooled");
            assert_int_equal(count_holders(), 1);
            release(lock);
            pawl_close(client);
        } else {
            assert_connect_fails(url_with(pooler.url, "pooler=session"), PAWL_EUNSAFE,
                                 "the pooler shares sessions");
        }

        pawl_client *client = open_client(url_with(pooler.url, "pooler=transaction"), 0);
        pawl_lock *lock;
        assert_int_equal(acquire(client, "pooled", 30000, &lock), i == 2 ? PAWL_EUNSAFE : PAWL_OK);
        pawl_close(client);
        wait_for_holders(0);
        server_stop(&pooler);
    }
}

/* Guarantees: pg-19 */
static void test_selftest_detects_unenforced_locks(void **state) {
    (void)state;
    const char *url = create_database("fake_locks");
    assert_can_lock(url_with(url, "token=off&selftest=on"));

    PGconn *conn = sql_connect(primary.port, "dbname=fake_locks");
    sql_exec(conn, "SET allow_system_table_mods = on; "
                   "CREATE OR REPLACE FUNCTION pg_catalog.pg_try_advisory_lock(bigint) "
                   "RETURNS boolean LANGUAGE sql AS 'SELECT true'");
    PQfinish(conn);
    assert_connect_fails(url_with(url, "token=off&selftest=on"), PAWL_EUNSAFE,
                         "does not enforce advisory locks");
}

static void test_release_reports_a_loss_if_unlock_returns_false(void **state) {
    (void)state;
    const char *url = create_database("fake_unlock");
    PGconn *conn = sql_connect(primary.port, "dbname=fake_unlock");
    pawl_client *client = open_client(url_with(url, "token=off"), 0);
    pawl_lock *held = acquire_now(client, "n");

    sql_exec(conn, "SET allow_system_table_mods = on; "
                   "CREATE OR REPLACE FUNCTION pg_catalog.pg_advisory_unlock(bigint) "
                   "RETURNS boolean LANGUAGE sql AS 'SELECT false'");
    assert_int_equal(pawl_release(held, 10000, &last_error), PAWL_ELOST);
    assert_true(*last_error.message);

    pawl_close(client);
    PQfinish(conn);
}

static void test_password_comes_from_the_url_or_a_password_file(void **state) {
    (void)state;
    char path[96];
    run_sql("CREATE ROLE locked LOGIN PASSWORD 'p@:/#%+= \xc3\xa9'");
    char url[256];

    snprintf(url, sizeof url, "postgresql://locked:s3cret@%s/postgres", address);
    assert_connect_fails(url, PAWL_EDENIED, "28P01");
    assert_null(strstr(last_error.message, "s3cret"));

    snprintf(url, sizeof url,
             "postgresql://locked:p%%40%%3A%%2F%%23%%25+%%3D%%20%%C3%%A9@%s/postgres", address);
    assert_can_lock(url);

    snprintf(url, sizeof url, "postgresql://locked@%s/postgres", address);
    assert_connect_fails(url_with(url, "passfile=/nowhere"), PAWL_EDENIED, "no password supplied");

    snprintf(path, sizeof path, "%s/pass", primary.dir);
    FILE *file = fopen(path, "w");
    assert_true(file && fprintf(file, "127.0.0.1:%d:postgres:locked:p@\\:/#%%+= \xc3\xa9\n",
                                primary.port) > 0);
    assert_int_equal(fclose(file) | chmod(path, 0600), 0);
    assert_can_lock(url_with(url, "passfile=%s", path));

    char home[96];
    char pgpass[112];
    char *old_home = getenv("HOME") ? strdup(getenv("HOME")) : NULL;
    snprintf(home, sizeof home, "%s/home", primary.dir);
    snprintf(pgpass, sizeof pgpass, "%s/.pgpass", home);
    assert_int_equal(mkdir(home, 0700) | rename(path, pgpass) | setenv("HOME", home, 1), 0);
    assert_can_lock(url); /* uses ~/.pgpass */
    if (old_home) setenv("HOME", old_home, 1);
    free(old_home);
}

static void test_service_file_supplies_connection_options(void **state) {
    (void)state;
    char path[96];
    snprintf(path, sizeof path, "%s/service", primary.dir);
    FILE *file = fopen(path, "w");
    assert_true(file &&
                fprintf(file, "[mine]\nhost=127.0.0.1\nport=%d\nuser=postgres\ndbname=postgres\n",
                        primary.port) > 0);
    assert_int_equal(fclose(file) | setenv("PGSERVICEFILE", path, 1), 0);
    assert_can_lock("postgresql:service=mine");

    /* A connection string without a scheme does not select a backend. */
    pawl_client *client;
    assert_int_equal(pawl_open("service=mine", NULL, &client, &last_error), PAWL_EINVALID);
    assert_int_equal(pawl_open("postgresql:///?service=other", NULL, &client, &last_error),
                     PAWL_EINVALID);
    assert_non_null(strstr(last_error.message, "\"other\" not found"));
    unsetenv("PGSERVICEFILE");
}

static void test_server_certificate_is_verified(void **state) {
    (void)state;
    const char *url = primary.url;
    assert_can_lock(url_with(url, "sslmode=verify-full&sslrootcert=%s/ca.crt", primary.dir));
    assert_connect_fails(url_with(url, "sslmode=verify-full&sslrootcert=%s/other.crt", primary.dir),
                         PAWL_EDENIED, "certificate verify failed");

    assert_connect_fails(
        url_with(url, "host=localhost&sslmode=verify-full&sslrootcert=%s/ca.crt", primary.dir),
        PAWL_EDENIED, "does not match");
    assert_can_lock(
        url_with(url, "host=localhost&sslmode=verify-ca&sslrootcert=%s/ca.crt", primary.dir));
}

static void test_the_system_certificates_are_used(void **state) {
    (void)state;
    char path[sizeof primary.dir + 16];
    pawl_client *client;
    const char *query = "sslmode=verify-full&sslrootcert=system";
    assert_connect_fails(url_with(primary.url, "%s", query), PAWL_EDENIED, "verify failed");

    snprintf(path, sizeof path, "%s/ca.crt", primary.dir);
    setenv("SSL_CERT_FILE", path, 1);
    assert_can_lock(url_with(primary.url, "%s", query));
    unsetenv("SSL_CERT_FILE");

    const char *weak = url_with(primary.url, "sslmode=require&sslrootcert=system");
    assert_int_equal(pawl_open(weak, NULL, &client, &last_error), PAWL_EINVALID);
}

/* Guarantees: pg-18 */
static void test_a_host_list_selects_the_primary(void **state) {
    (void)state;
    char url[256];
    server_start_standby(&standby, &primary, "ssl = off\n");
    sql_wait_until(&standby, "SELECT true FROM pawl.meta");

    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:1,127.0.0.1:%d,%s/postgres",
             standby.port, address);
    assert_connect_fails(standby.url, PAWL_EUNREACHABLE, "is a standby");
    assert_can_lock(url);
    assert_can_lock(url_with(url, "target_session_attrs=read-write"));

    pawl_client *holder = open_client(url_with(url, "target_session_attrs=primary"), 0);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "hosts");
    assert_busy(contender, "hosts");
    release(held);
    pawl_close(holder);
    pawl_close(contender);
    server_stop(&standby);
}

/* Sets defaults that would end a lock early or change the meaning of pawl's statements. */
static void assert_settings_are_overridden(const char *target, const char *url) {
    static const char *const settings[] = {
        "statement_timeout = '300ms'",
        "lock_timeout = '300ms'",
        "idle_session_timeout = '1s'", /* longer, because it applies until pawl overrides it */
        "idle_in_transaction_session_timeout = '300ms'",
        "default_transaction_isolation = serializable",
        "search_path = nowhere",
        "synchronous_commit = off",
        "client_min_messages = debug1"};
    char line[160];
    for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) {
        snprintf(line, sizeof line, "ALTER %s SET %s", target, settings[i]);
        run_sql(line);
    }

    pawl_client *holder = open_client(url, 0);
    pawl_client *contender = open_client(url, 0);
    pawl_lock *held = acquire_within(holder, "timeouts", 30000);
    release(acquire_within(contender, "connected", 30000));
    pawl_lock *lock;
    assert_times_out(contender, "timeouts", 1500);
    assert_ok(pawl_verify(held, 10000, &last_error));
    release(held);
    assert_ok(acquire(contender, "timeouts", 10000, &lock));
    release(lock);

    pawl_close(holder);
    pawl_close(contender);
}

/* Guarantees: pg-8 */
static void test_role_defaults_do_not_affect_locks(void **state) {
    (void)state;
    run_sql("CREATE ROLE timeouts LOGIN");
    const char *url = database_url("timeouts", "postgres");
    assert_settings_are_overridden("ROLE timeouts", url);
}

/* Guarantees: pg-8 */
static void test_database_defaults_do_not_affect_locks(void **state) {
    (void)state;
    const char *url = create_database("timeouts");
    sql_install(url);
    assert_settings_are_overridden("DATABASE timeouts", url);
}

/* Guarantees: pg-21 */
static void test_token_off_needs_no_schema_and_writes_nothing(void **state) {
    (void)state;
    static const char *const modes[] = {"", "&key=int4x2", "&key=hashtext"};
    const char *url = create_database("bare");
    PGconn *conn = sql_connect(primary.port, "dbname=bare");
    for (size_t i = 0; i < sizeof modes / sizeof *modes; i++) {
        const char *name = i == 1 ? "-7/2147483647" : "it's $$ bare";
        pawl_client *holder = open_client(url_with(url, "token=off%s", modes[i]), 0);
        pawl_client *contender = open_client(url_with(url, "token=off%s", modes[i]), 0);
        pawl_lock *held = acquire_now(holder, name);
        pawl_lock *lock;
        int64_t next_xid = sql_int(conn, "SELECT txid_snapshot_xmax(txid_current_snapshot())");
        int errors = count_logged_errors(&primary);
        assert_int_equal(pawl_token(held), 0);

        /* The wait outlasts the first waiting statement, which times out after 1 s. */
        assert_times_out(contender, name, 1500);
        release(held);
        assert_ok(acquire(contender, name, 10000, &held));

        lock = acquire_async(holder, name);
        wait_for_waiters(1);
        release(held);
        wait_for_grant(holder);
        release(lock);
        assert_int_equal(sql_int(conn, "SELECT txid_snapshot_xmax(txid_current_snapshot())"),
                         next_xid);

        /* The wait catches its timeout and its cancellation. The server logs a cancellation only
         * if it arrives just before or after the DO block. */
        assert_in_range(count_logged_errors(&primary), errors, errors + 1);
        pawl_close(holder);
        pawl_close(contender);
    }
    PQfinish(conn);
}

static int match_own_entry(const pawl_entry *entry, void *data) {
    bool *seen = data;
    *seen = entry->held && entry->pid == getpid() && entry->label &&
            strcmp(entry->label, "nightly run") == 0 && strcmp(entry->name, "shown") == 0;
    return 0;
}

static int collect_names(const pawl_entry *entry, void *data) {
    char *names = data;
    snprintf(names + strlen(names), 256 - strlen(names), "%s ", entry->name);
    return 0;
}

static void assert_each_name_is_found(pawl_client *client, char *names) {
    for (char *save, *name = strtok_r(names, " ", &save); name; name = strtok_r(NULL, " ", &save)) {
        char found[256] = "";
        char expected[256];
        snprintf(expected, sizeof expected, "%s ", name);
        assert_ok(pawl_inspect(client, name, 5000, collect_names, found, &last_error));
        assert_string_equal(found, expected);
    }
}

/* A key is listed with the prefix "key:", unless the key mode uses it as the lock's name. */
static void test_listed_keys_can_be_inspected_and_broken(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"", "key:-5/9 key:7 "}, {"key=int8", "key:-5/9 7 "}, {"key=int4x2", "key:7 -5/9 "}};
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "SELECT pg_advisory_lock(7), pg_advisory_lock(-5, 9)");
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        char names[256] = "";
        pawl_client *client = open_client(url_with(primary.url, "%s", cases[i][0]), 0);
        assert_ok(pawl_inspect(client, NULL, 5000, collect_names, names, &last_error));
        assert_string_equal(names, cases[i][1]);
        assert_each_name_is_found(client, names);
        if (i == 0) {
            char found[256] = "";
            assert_ok(pawl_inspect(client, "key:8", 5000, collect_names, found, &last_error));
            assert_ok(pawl_inspect(client, "key:9/-5", 5000, collect_names, found, &last_error));

            /* An ordinary lock name may also start with the prefix. */
            pawl_lock *lock = acquire_now(client, "key:11");
            assert_ok(pawl_inspect(client, "key:11", 5000, collect_names, found, &last_error));
            assert_string_equal(found, "key:11 ");
            assert_ok(pawl_release(lock, 5000, &last_error));
        }
        pawl_close(client);
    }

    pawl_client *client = open_client(primary.url, 0);
    char name[] = "key:-5/9";
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    assert_each_name_is_found(client, name);
    assert_ok(pawl_break(client, name, 0, 20000, &result, &last_error));
    assert_true(result.was_held);

    pawl_close(client);
    PQfinish(conn);
}

static void test_listings_and_errors_identify_the_holder(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *holder;
    pawl_client *contender = open_client(primary.url, 0);
    bool seen = false;
    options.label = "nightly run";
    assert_ok(pawl_open(primary.url, &options, &holder, &last_error));
    pawl_lock *held = acquire_now(holder, "shown");
    pawl_lock *lock;
    assert_ok(pawl_inspect(contender, "shown", 10000, match_own_entry, &seen, &last_error));
    assert_true(seen);

    assert_int_equal(acquire(contender, "shown", 0, &lock), PAWL_EBUSY);
    char pid[16];
    snprintf(pid, sizeof pid, "%d", (int)getpid());
    assert_non_null(strstr(last_error.message, pid));

    /* One wait ends during the first waiting statement, and one after it. */
    static const int64_t waits_ms[] = {300, 4500};
    for (size_t i = 0; i < 2; i++) {
        assert_times_out(contender, "shown", waits_ms[i]);
        assert_non_null(strstr(last_error.message, pid));
    }
    release(held);

    PGconn *conn = sql_connect(primary.port, "application_name=psql");
    sql_exec(conn, "SELECT pg_advisory_lock(hashtextextended('shown', 0))");
    assert_int_equal(acquire(contender, "shown", 0, &lock), PAWL_EBUSY);
    assert_non_null(strstr(last_error.message, "psql"));

    PQfinish(conn);
    pawl_close(holder);
    pawl_close(contender);
}

static void test_malformed_max_waiters_is_refused(void **state) {
    (void)state;
    static const char *const values[] = {"5x", "1.5", "4294967301", "0", "1001", "-1"};

    for (size_t i = 0; i < sizeof values / sizeof *values; i++) {
        pawl_client *client;
        const char *url = url_with(primary.url, "max_waiters=%s", values[i]);
        assert_int_equal(pawl_open(url, NULL, &client, &last_error), PAWL_EINVALID);
        assert_non_null(strstr(last_error.message, "max_waiters must be"));
    }
}

/* PgBouncer accepts logins without its server, once it has been connected to it. */
/* Guarantees: pg-18 */
static void test_unresponsive_hosts_do_not_hide_a_healthy_one(void **state) {
    (void)state;
    if (!server_has_pgbouncer()) skip();
    struct proxy *proxy = proxy_start(primary.port);
    struct server behind_proxy = {.port = proxy_port(proxy)};
    server_start_pgbouncer(&pooler, &behind_proxy, "session", "");
    assert_int_equal(sql_server_int(&pooler, "SELECT 1"), 1);
    proxy_freeze(proxy, true);

    char url[256];
    snprintf(url, sizeof url,
             "postgresql://postgres@127.0.0.1:%d,127.0.0.1:%d,%s/postgres?pooler=session",
             proxy_port(proxy), pooler.port, address);
    pawl_client *client = open_client(url, 0);
    release(acquire_within(client, "failover", 60000));

    pawl_close(client);
    server_stop(&pooler);
    proxy_stop(proxy);
}

static void set_password(const char *path, const char *file_prefix, const char *password) {
    free(server_sql(primary.port, "ALTER ROLE locked PASSWORD '%s'", password));
    shell("umask 077; printf '%s%s\\n' >%s", file_prefix, password, path);
}

static void assert_password_is_read_again(const char *path, const char *file_prefix,
                                          const char *url) {
    set_password(path, file_prefix, "first");
    pawl_client *client = open_client(url, 0);
    pawl_lock *lock = acquire_within(client, "rotated", 30000);

    set_password(path, file_prefix, "second");
    run_sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'locked'");
    assert_true(lost_within(lock, 30000));
    pawl_release(lock, 0, NULL);
    release(acquire_within(client, "rotated", 30000));
    pawl_close(client);
}

static void test_password_and_service_files_are_read_for_each_connection(void **state) {
    (void)state;
    char path[96];
    free(server_sql(primary.port, "CREATE ROLE locked LOGIN"));
    snprintf(path, sizeof path, "%s/rotated", primary.dir);
    assert_password_is_read_again(
        path, "*:*:*:*:", url_with(primary.url, "user=locked&passfile=%s", path));

    setenv("PGSERVICEFILE", path, 1);
    assert_password_is_read_again(
        path, "[app]\npassword=", url_with(primary.url, "user=locked&service=app"));
    unsetenv("PGSERVICEFILE");
}

static int copy_label(const pawl_entry *entry, void *data) {
    snprintf(data, 256, "%s", entry->label ? entry->label : "");
    return 0;
}

/* Returns the result of the acquisition. After a grant, asserts that the whole label is listed. */
static int acquire_with_label(const char *url, const char *client_label, const char *lock_label) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_acquire_options acquire_options = PAWL_ACQUIRE_INIT;
    pawl_client *client;
    pawl_lock *lock;
    options.label = client_label;
    acquire_options.label = lock_label;
    assert_ok(pawl_open(url, &options, &client, &last_error));

    int code = pawl_acquire(client, "leader", &acquire_options, &lock, &last_error);
    if (code == PAWL_OK) {
        char listed[256] = "";
        assert_ok(pawl_inspect(client, "leader", 30000, copy_label, listed, &last_error));
        assert_string_equal(listed, lock_label ? lock_label : client_label);
    }
    pawl_close(client);
    return code;
}

static void test_a_label_is_listed_whole_or_refused(void **state) {
    (void)state;
    const char *too_long = "https://web-0.web.production.svc.cluster.local:8443/x";
    assert_int_equal(strlen(too_long), 53);
    assert_int_equal(acquire_with_label(primary.url, too_long, NULL), PAWL_EUNSUPPORTED);
    assert_ok(acquire_with_label(primary.url, too_long + 1, NULL));
    assert_ok(acquire_with_label(primary.url, "a&pid=1 %41+'\\\xc3\xa9", NULL));

    assert_int_equal(acquire_with_label(primary.url, "client", too_long), PAWL_EUNSUPPORTED);
    assert_ok(acquire_with_label(primary.url, "client", "lock"));
    assert_ok(acquire_with_label(url_with(primary.url, "pooler=transaction"), "client", "lock"));
}

static void test_tokens_are_flushed_without_wal_functions(void **state) {
    (void)state;
    run_sql("CREATE ROLE tenant LOGIN");
    run_sql("CREATE DATABASE restricted OWNER tenant");
    const char *url = database_url("tenant", "restricted");
    sql_install(url);
    int64_t before = next_token(url);

    PGconn *conn = sql_connect(primary.port, "dbname=restricted");
    sql_exec(conn, "ALTER FUNCTION pg_current_wal_lsn RENAME TO original;"
                   "CREATE FUNCTION pg_catalog.pg_current_wal_lsn() RETURNS pg_lsn "
                   "LANGUAGE plpgsql AS 'BEGIN RAISE SQLSTATE ''55000''; END'");
    assert_true(next_token(url) > before);

    sql_exec(conn, "ALTER FUNCTION pg_current_wal_flush_lsn RENAME TO flushed;"
                   "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC");
    pawl_client *client = open_client(url, 0);
    pawl_lock *lock;
    assert_int_not_equal(acquire(client, "n", 30000, &lock), PAWL_OK);
    assert_non_null(strstr(last_error.message, "pawl init URL again, or add ?token=off"));
    pawl_close(client);

    sql_install(url);
    for (int i = 0; i < 4; i++) {
        int64_t position = sql_int(conn, "SELECT pg_current_wal_insert_lsn() - '0/0'");
        int64_t token = i % 2 ? sql_int(conn, "SELECT pawl.next_token()") : next_token(url);
        assert_true(token > before);
        assert_true(sql_int(conn, "SELECT flushed() - '0/0'") > position);
        before = token;
    }
    PQfinish(conn);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_malformed_max_waiters_is_refused),
        cmocka_unit_test(test_only_a_declared_pooler_is_accepted),
        cmocka_unit_test(test_selftest_detects_unenforced_locks),
        cmocka_unit_test(test_release_reports_a_loss_if_unlock_returns_false),
        cmocka_unit_test(test_password_comes_from_the_url_or_a_password_file),
        cmocka_unit_test(test_service_file_supplies_connection_options),
        cmocka_unit_test(test_server_certificate_is_verified),
        cmocka_unit_test(test_the_system_certificates_are_used),
        cmocka_unit_test(test_a_host_list_selects_the_primary),
        cmocka_unit_test(test_role_defaults_do_not_affect_locks),
        cmocka_unit_test(test_database_defaults_do_not_affect_locks),
        cmocka_unit_test(test_token_off_needs_no_schema_and_writes_nothing),
        cmocka_unit_test(test_listed_keys_can_be_inspected_and_broken),
        cmocka_unit_test(test_listings_and_errors_identify_the_holder),
        cmocka_unit_test(test_unresponsive_hosts_do_not_hide_a_healthy_one),
        cmocka_unit_test(test_password_and_service_files_are_read_for_each_connection),
        cmocka_unit_test(test_a_label_is_listed_whole_or_refused),
        cmocka_unit_test(test_tokens_are_flushed_without_wal_functions),
    };
    return cmocka_run_group_tests_name("postgresql connect", tests, group_setup, group_teardown);
}
