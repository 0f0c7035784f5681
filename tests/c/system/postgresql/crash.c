/* Tests that tokens keep increasing after a crash, a restore or a failover. */
#include "tests/c/system/postgresql/locking.h"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* With these settings, only commits flush the WAL. */
#define SETTINGS "autovacuum = off\nwal_writer_delay = 10s\n"

static struct server standbys[2];

static int group_teardown(void **state) {
    server_stop(&standbys[0]);
    server_stop(&standbys[1]);
    return sql_group_teardown(state);
}

/* Leaves a transaction open that has written, but not flushed, the WAL record for the next 32
 * sequence values. Returns a token from that range, and the transaction's server process. */
static int64_t issue_token_from_unflushed_wal(const char *url, pid_t *ret_pid) {
    static PGconn *uncommitted;

    PQfinish(uncommitted);
    next_token(url); /* reseeds the counter */
    uncommitted = sql_connect(primary.port, "");
    while (sql_int(uncommitted, "SELECT log_cnt FROM pawl.token") > 0)
        sql_exec(uncommitted, "SELECT pawl.next_token()");
    sql_exec(uncommitted, "BEGIN; SELECT nextval('pawl.token')");
    *ret_pid = PQbackendPID(uncommitted);

    /* The connection stays open until the server crashes. */
    return next_token(url);
}

static bool accepts_queries(void *data) {
    return sql_try_int(data, "SELECT 1") == 1;
}

static bool is_reaped(void *pid) {
    return kill(*(pid_t *)pid, 0) != 0;
}

static void wait_for_recovery(struct server *server) {
    if (!poll_until(accepts_queries, server, 60000))
        shell("tail -20 %s/log >&2; false", server->dir);
}

/* Killing a backend starts crash recovery without changing the server's identity. The counter is
 * not reseeded, so only the WAL flush prevents a duplicate token. */
static int64_t token_increase_after_crash(const char *url) {
    pid_t backend_pid;
    char *before = server_sql(primary.port, "SELECT pawl.identity()");
    int64_t issued = issue_token_from_unflushed_wal(url, &backend_pid);
    assert_int_equal(kill(backend_pid, SIGKILL), 0);
    assert_true(poll_until(is_reaped, &backend_pid, 30000)); /* crash recovery has begun */
    wait_for_recovery(&primary);

    char *after = server_sql(primary.port, "SELECT pawl.identity()");
    assert_string_equal(before, after);
    free(before);
    free(after);

    return next_token(url) - issued;
}

/* Guarantees: pg-10 */
static void test_tokens_increase_after_a_backend_crash(void **state) {
    (void)state;
    for (int i = 0; i < 2; i++)
        assert_true(token_increase_after_crash(primary.url) > 0);

    /* With flush=off a token repeats, which shows that this test can detect the fault. */
    bool repeated = false;
    for (int i = 0; i < 10 && !repeated; i++)
        repeated = token_increase_after_crash(url_with(primary.url, "flush=off")) <= 0;
    assert_true(repeated);
}

/* An immediate shutdown also loses unflushed WAL, but the restart reseeds the counter. */
/* Guarantees: pg-10 */
static void test_tokens_increase_after_an_immediate_shutdown(void **state) {
    (void)state;
    bool lost = false;
    for (int i = 0; i < 12; i++) {
        bool flush = i % 2;
        const char *url = flush ? primary.url : url_with(primary.url, "flush=off");
        pid_t ignored;
        int64_t issued = issue_token_from_unflushed_wal(url, &ignored);
        server_kill(&primary, SIGQUIT);
        server_run(&primary);

        int64_t recovered = sql_try_int(&primary, "SELECT last_value + log_cnt FROM pawl.token");
        assert_true(!flush || recovered >= issued); /* the token was durable */
        lost = lost || recovered < issued;
        assert_true(next_token(url) > issued);
        if (lost && flush) break;
    }
    assert_true(lost);
}

static void copy_directory(const char *from, const char *to) {
    const char *dir = primary.dir;
    shell("rm -rf '%s/%s' && cp -a '%s/%s' '%s/%s'", dir, to, dir, from, dir, to);
}

/* Guarantees: pg-11 */
static void test_tokens_increase_after_restoring_the_data_directory(void **state) {
    (void)state;
    next_token(primary.url);
    server_kill(&primary, SIGINT);
    copy_directory("data", "copy");
    server_run(&primary);

    int64_t last = sql_server_int(&primary, ISSUE_100_TOKENS_SQL);
    server_kill(&primary, SIGINT);
    copy_directory("copy", "data");
    server_run(&primary);
    assert_true(sql_try_int(&primary, "SELECT last_value FROM pawl.token") < last);
    assert_true(next_token(primary.url) > last);
}

/* The server keeps running. The dump first replaces the schema, and then the whole database. */
/* Guarantees: pg-11 */
static void test_tokens_increase_after_restoring_a_dump(void **state) {
    (void)state;
    const char *url = create_database("dumped");
    sql_install(url);

    PGconn *conn = sql_connect(primary.port, "dbname=dumped");
    sql_exec(conn, "SELECT pawl.next_token()");
    shell("pg_dump %s > '%s/dump'", url, primary.dir);
    int64_t last = sql_int(conn, ISSUE_100_TOKENS_SQL);

    sql_exec(conn, "SET client_min_messages = warning; DROP SCHEMA pawl CASCADE");
    shell("psql -q -v ON_ERROR_STOP=1 %s -f '%s/dump' >/dev/null", url, primary.dir);
    assert_true(sql_int(conn, "SELECT last_value FROM pawl.token") < last);
    PGconn *fresh = sql_connect(primary.port, "dbname=dumped");
    int64_t first = sql_int(fresh, "SELECT pawl.next_token()");
    int64_t second = sql_int(conn, "SELECT pawl.next_token()");
    assert_true(first > last);
    assert_true(second > first); /* this session predates the restore */
    PQfinish(conn);
    PQfinish(fresh);

    free(server_sql(primary.port, "DROP DATABASE dumped WITH (FORCE)"));
    create_database("dumped");
    shell("psql -q -v ON_ERROR_STOP=1 %s -f '%s/dump' >/dev/null", url, primary.dir);
    conn = sql_connect(primary.port, "dbname=dumped");
    assert_true(sql_int(conn, "SELECT last_value FROM pawl.token") < last);
    assert_true(sql_int(conn, "SELECT pawl.next_token()") > second);
    PQfinish(conn);
}

static void start_standby(struct server *server) {
    server_start_standby(server, &primary, SETTINGS);
    sql_wait_until(server, "SELECT status = 'streaming' FROM pg_stat_wal_receiver");
}

static void assert_refuses_locks(const struct server *server) {
    PGconn *conn = sql_connect(server->port, "");
    sql_exec(conn, "BEGIN");
    assert_sql_fails(conn, "SELECT pawl.lock('n')", "25006", "");
    PQfinish(conn);
}

/* Both standbys miss the primary's last tokens and are promoted independently. */
/* Guarantees: pg-11 */
static void test_the_last_promoted_standby_has_the_highest_tokens(void **state) {
    (void)state;
    start_standby(&standbys[0]);
    start_standby(&standbys[1]);
    assert_refuses_locks(&standbys[0]);
    standby_disconnect(&standbys[0]);
    standby_disconnect(&standbys[1]);

    int64_t old = sql_server_int(&primary, ISSUE_100_TOKENS_SQL);
    assert_true(sql_try_int(&standbys[0], "SELECT last_value FROM pawl.token") < old);

    standby_promote(&standbys[0]);
    int64_t first = next_token(standbys[0].url);
    assert_true(first > old);

    /* The old primary still issues tokens, but they are lower, so a guard rejects them. */
    assert_true(next_token(primary.url) < first);

    standby_promote(&standbys[1]);
    int64_t second = next_token(standbys[1].url);
    assert_true(second > first);
    assert_true(next_token(primary.url) < first);
    assert_true(next_token(standbys[0].url) < second);

    /* The timeline alone does not distinguish the two. */
    assert_int_equal(sql_server_int(&standbys[0], "SELECT pawl.timeline()"), 2);
    assert_int_equal(sql_server_int(&standbys[1], "SELECT pawl.timeline()"), 2);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_tokens_increase_after_a_backend_crash),
        cmocka_unit_test(test_tokens_increase_after_an_immediate_shutdown),
        cmocka_unit_test(test_tokens_increase_after_restoring_the_data_directory),
        cmocka_unit_test(test_tokens_increase_after_restoring_a_dump),
        cmocka_unit_test(test_the_last_promoted_standby_has_the_highest_tokens),
    };
    sql_settings = SETTINGS;
    return cmocka_run_group_tests_name("crash", tests, sql_group_setup, group_teardown);
}
