# Tests `pawl doctor` on PostgreSQL.
# Servers: postgresql,fsync=on
# Marks: command slow
load ../../command/helper

setup() {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] || skip "PostgreSQL is not available"
    pawl_setup
    cd "$BATS_TEST_TMPDIR" || return
    PAWL=$PAWL_BIN
    export PAWL_URL=${PAWL_TEST_POSTGRESQL/postgres@/app@} # has only the privileges from --acl
    pids=()
}

teardown() { for pid in "${pids[@]}"; do kill "$pid" && wait "$pid" || true; done; }
sql() { psql -qAtX "$PAWL_TEST_POSTGRESQL" -c "$1"; }

sql_returns() { [ "$(sql "$1")" = "$2" ]; }

set_server_setting() { # SETTING VALUE
    sql "ALTER SYSTEM SET $1 = $2" && sql 'SELECT pg_reload_conf()'
    wait_until 30 sql_returns "SHOW $1" "$2"
}

@test "doctor reports a missing schema or privilege, and --acl grants what locks need" {
    sql "CREATE ROLE app LOGIN"
    run --separate-stderr pawl doctor
    [ "$status" = 119 ] || [ "$status" = 125 ]
    assert_stderr_contains "is not initialised for pawl"
    record_doctor_case "postgresql: no schema" "exit $status: is not initialised for pawl"

    pawl init "$PAWL_TEST_POSTGRESQL"
    sql "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC"
    assert_doctor_fails 125 "postgresql: no CONNECT privilege" "42501"
    sql "$(pawl doctor --acl | sed -n 2p)"
    sql "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC"
    assert_doctor_fails 125 "postgresql: no USAGE privilege on the schema" "pawl"
    sql "GRANT USAGE ON SCHEMA pawl TO PUBLIC" # the default after pawl init
    sql "DROP OWNED BY app"
    sql "DROP ROLE app"

    sql "CREATE ROLE other LOGIN"
    sql "GRANT CONNECT ON DATABASE postgres TO other"
    pawl run -u "${PAWL_TEST_POSTGRESQL/postgres@/other@}" job true
    psql -qX -v ON_ERROR_STOP=1 "$PAWL_TEST_POSTGRESQL" <<<"$(pawl doctor --acl)"
    pawl run job true
    run --separate-stderr -125 pawl run -u "${PAWL_TEST_POSTGRESQL/postgres@/other@}" job true
    assert_stderr_contains "pawl"
    sql "DROP OWNED BY other" && sql "DROP ROLE other"
}

@test "doctor names the database and role of the connection, and never its password" {
    sql "CREATE ROLE reader LOGIN IN ROLE app"
    local keywords="postgresql:host=127.0.0.1 port=$PAWL_TEST_POSTGRESQL_PORT"
    printf '[p]\nurl = %s\n' "$keywords user=reader dbname=postgres password=S3CRET" >"$PAWL_CONFIG"
    chmod 600 "$PAWL_CONFIG"

    for url in "$keywords password=S3CRET dbname=postgres user=reader" @p \
        "$keywords user=reader dbname=postgres sslpassword=S3CRET" "$keywords password=S3CRET" \
        "postgresql://127.0.0.1:$PAWL_TEST_POSTGRESQL_PORT?dbname=postgres&password=S3CRET"; do
        for view in --json --acl -v; do
            PGUSER=reader PGDATABASE=postgres run pawl doctor $view "$url"
            assert_output_contains "GRANT CONNECT ON DATABASE"
            [[ $output != *S3CRET* ]]
        done
        assert_output_contains 'GRANT CONNECT ON DATABASE "postgres" TO "reader"'
    done
}

@test "doctor accepts a correct setup and reports each risky setting by its ID" {
    assert_doctor_finds "postgresql: only the privileges from --acl" ""
    run pawl doctor
    [ "$status" = 0 ]
    [[ ${lines[1]} == "good for   efficiency: yes"* ]]
    [[ ${lines[2]} == "ok      C01 "* ]]
    assert_output_contains "limit   behind a TCP proxy"
    assert_output_contains "GRANT USAGE ON SCHEMA pawl TO \"app\";"

    set_server_setting full_page_writes off
    assert_doctor_finds "postgresql: full_page_writes off" "P05 unsafe"
    set_server_setting full_page_writes on

    sql "ALTER SEQUENCE pawl.token CACHE 100" # the default of some hosted services
    assert_doctor_finds "postgresql: sessions cache tokens" "P11 unsafe"
    sql "$(pawl doctor --json | jq -r 'select(.id == "P11").fix')"

    sql "ALTER ROLE app SET idle_in_transaction_session_timeout = '10s'"
    assert_doctor_finds "postgresql: idle transaction timeout" "P06 warning"
    sql "ALTER ROLE app RESET ALL"

    sql "ALTER ROLE app SET statement_timeout = '1s'"
    assert_doctor_finds "postgresql: statement timeout" "P06 warning"
    sql "ALTER ROLE app RESET ALL"

    sql "ALTER ROLE app SET default_transaction_isolation = serializable"
    assert_doctor_finds "postgresql: transactions of the role are serializable" "P06 warning"
    sql "ALTER ROLE app RESET ALL"

    sql "ALTER ROLE app SET default_transaction_read_only = on"
    assert_doctor_fails 120 "postgresql: transactions of the role are read-only" "is read-only"
    sql "ALTER ROLE app RESET ALL"

    sql "ALTER ROLE app SET idle_session_timeout = '10s'" # lock sessions override this
    assert_doctor_finds "postgresql: idle session timeout is harmless" ""
    sql "ALTER ROLE app RESET ALL"

    sql "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false, slot_name = NONE)"
    assert_doctor_finds "postgresql: a logical replica" "P12 warning"
    sql "DROP SUBSCRIPTION s"

    sql "SELECT pawl.grant_fence('public')"
    assert_doctor_finds "postgresql: every role may use fences" "P13 warning"
    sql "SELECT pawl.revoke_fence('public')"
    assert_doctor_finds "postgresql: token=off" "+P08 warning" "$PAWL_URL?token=off&advisory-key=hashtext"
    assert_doctor_finds "postgresql: pooler=session" "P08 warning" "$PAWL_URL?pooler=session"
    assert_doctor_finds "postgresql: leases" "" "$PAWL_TEST_POSTGRESQL?lease=on"
    assert_doctor_finds "any: correctness without a fence" "C05 unsafe" --for correctness
    assert_doctor_finds "postgresql: all settings restored" ""
}

@test "doctor fails if the role may have no connection" {
    sql "ALTER ROLE app CONNECTION LIMIT 0"
    assert_doctor_fails 120 "postgresql: the role may have no connection" "53300"
    sql "ALTER ROLE app CONNECTION LIMIT -1"
}

@test "doctor reports connected standbys and a missing synchronous standby" {
    command -v pg_receivewal >/dev/null || skip "no pg_receivewal"
    mkdir wal
    pg_receivewal -d "$PAWL_TEST_POSTGRESQL" -D wal >/dev/null 2>&1 3>&- &
    pids+=($!)
    wait_until 60 sql_returns 'SELECT count(*) FROM pg_stat_replication' 1
    assert_doctor_finds "postgresql: a connected standby" "P02 warning"
    assert_doctor_finds "postgresql: leases and an asynchronous standby" "P02 warning" "$PAWL_TEST_POSTGRESQL?lease=on"
    kill "${pids[0]}" && wait "${pids[0]}" || true
    pids=()
    wait_until 60 sql_returns 'SELECT count(*) FROM pg_stat_replication' 0

    set_server_setting synchronous_standby_names gone
    assert_doctor_finds "postgresql: a missing synchronous standby" "+P02 unsafe" -w 8s
    PGOPTIONS='-c synchronous_commit=local' sql "ALTER SYSTEM RESET synchronous_standby_names"
    PGOPTIONS='-c synchronous_commit=local' sql "SELECT pg_reload_conf()"
}

@test "doctor detects a server that does not enforce locks" {
    PGOPTIONS='-c synchronous_commit=local' sql "CREATE DATABASE fake_locks"
    fake_locks=${PAWL_TEST_POSTGRESQL/%postgres/fake_locks}
    psql -qAtX "$fake_locks" -c "SET allow_system_table_mods = on" -c "CREATE OR REPLACE FUNCTION
        pg_catalog.pg_try_advisory_lock(bigint) RETURNS boolean LANGUAGE sql AS 'SELECT true'"
    assert_doctor_finds "postgresql: locks are not enforced" "+P09 unsafe" "$fake_locks?token=off&advisory-key=hashtext"
}

@test "the tests cover at least 18 misconfigurations" { assert_doctor_case_count 18; }
