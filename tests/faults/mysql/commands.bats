# What is special to the mysql: backend.
# Servers: mysql,--log-bin=binlog,--sync-binlog=1
# Marks: command slow early
load ../../command/helper

port=$PAWL_TEST_MYSQL_PORT at=127.0.0.1:$PAWL_TEST_MYSQL_PORT
export port

sql() { mariadb --no-defaults -N -h127.0.0.1 -P"$port" -upawl -psecret test -e "$1"; }
token() { pawl run "$@" printenv PAWL_TOKEN; }

# open_transaction SQL: runs SQL in a transaction that reads further statements from descriptor 5.
open_transaction() {
    mkfifo transaction
    mariadb --no-defaults -N --unbuffered -h127.0.0.1 -P"$port" -upawl -psecret test \
        <transaction >replies 3>&- &
    exec 5>transaction
    echo "BEGIN; $1; SELECT 'opened';" >&5
    wait_until 30 grep opened replies
}

setup_file() { pawl init "$PAWL_TEST_MYSQL"; }

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir -m 700 locks
    export PAWL_URL=mysql://pawl:secret@$at/test
}

teardown() {
    sql 'SET GLOBAL read_only = 0, innodb_flush_log_at_trx_commit = 1, general_log = 0'
    sql 'SET GLOBAL sql_mode = DEFAULT, binlog_format = DEFAULT'
}

# fails STATUS MESSAGE URL
fails() {
    run "-$1" pawl run -n -u "$3" job touch ran
    assert_output_contains "$2"
    [[ $output != *secret* && ! -e ran ]]
}

@test "an uncontended cycle takes two statements" {
    pawl run counted true
    sql "TRUNCATE mysql.general_log; SET GLOBAL log_output = 'TABLE', general_log = 1"
    pawl run -t 10m counted true
    sql 'SET GLOBAL general_log = 0'
    [ "$(sql "SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE '%pawl_lease%'")" = 2 ]
}

@test "one statement renews many locks, and locks no other row" {
    pawl run bystander true
    sql "SET GLOBAL log_output = 'TABLE', general_log = 1"
    # shellcheck disable=SC2046 # one word per argument
    handle=$(pawl hold -d $(printf -- '--also many-%d ' {1..15}) many-0 3>&-)
    open_transaction "SELECT name FROM pawl_lease WHERE name = 'bystander' FOR UPDATE"

    latest=$(sql "SELECT MAX(expires) FROM pawl_lease WHERE name LIKE 'many-%'")
    is_renewed() { [ "$(sql "SELECT COUNT(*) FROM pawl_lease WHERE name LIKE 'many-%' AND expires > '$latest'")" = 16 ]; }
    wait_until 120 is_renewed
    [ "$(sql "SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE '%UPDATE pawl_lease%WHEN%WHEN%' AND argument NOT LIKE 'SELECT%'")" -gt 0 ]
    pawl release "$handle"
    exec 5>&-
}

@test "a semaphore does not read the rows of other names that start with its own" {
    sql "INSERT INTO pawl_lease (name, token, holder, owner, expires) VALUES $(printf "('pool:%d', 3, '', '', '2999-01-01')," {1..999})
         ('pool:', 3, '', '', '2999-01-01')"
    rows_read() { sql "SHOW GLOBAL STATUS LIKE 'Handler_read_next'" | cut -f2; }
    before=$(rows_read)
    pawl run --slots 2 pool true
    [ $(($(rows_read) - before)) -lt 1000 ]
    sql "DELETE FROM pawl_lease WHERE token = 3"
}

# Guarantees: mysql-3
@test "tokens rise after a deleted row, TRUNCATE and a restore, and if the clock is behind" {
    last=$(token rising)
    sql 'CREATE TABLE backup AS SELECT * FROM pawl_lease'
    for damage in "DELETE FROM pawl_lease WHERE name = 'rising'" 'TRUNCATE pawl_lease' \
        'REPLACE INTO pawl_lease SELECT * FROM backup'; do
        sql "$damage"
        next=$(token rising)
        [ "$next" -gt "$last" ]
        last=$next
    done

    sql "UPDATE pawl_lease SET token = token + 3600000000 WHERE name = 'rising'"
    [ "$(token rising)" = $((last + 3600000001)) ]
}

@test "old rows of free locks and of periods are deleted" {
    sql "INSERT INTO pawl_lease (name, token, holder, owner, expires) VALUES ('free', 1, 'x', 'x', '2001-01-01'),
                                       ('held', 1, 'x', 'x', '2999-01-01')"
    # The sweep must pass several pages of rows that it keeps.
    sql "INSERT INTO pawl_lease (name, token, holder, owner, expires) VALUES $(printf "('a%d', 4, '', '', '2999-01-01')," {1..600})
         ('a', 4, '', '', '2999-01-01')"
    is_swept() {
        # shellcheck disable=SC2046 # one word per argument
        pawl run $(printf -- "--also $EPOCHREALTIME-%d " {1..15}) new true
        [ "$(sql 'SELECT name FROM pawl_lease WHERE token = 1')" = held ]
    }
    wait_until 120 is_swept
    sql 'DELETE FROM pawl_lease WHERE token = 4'

    sql 'DELETE FROM pawl_period'
    pawl run --once-per 24h old true
    sql 'UPDATE pawl_period SET expires = expires - 4 * 86400000000'
    pawl run --once-per 24h recent true
    [ "$(sql 'SELECT name FROM pawl_period ORDER BY 1' | xargs)" = recent ]
}

# Guarantees: mysql-6
@test "each failure has its own message" {
    sql "CREATE DATABASE bare; CREATE USER reader IDENTIFIED BY 'secret'; GRANT SELECT ON test.* TO reader"
    fails 120 "check that a MySQL or MariaDB server listens" mysql://pawl:secret@127.0.0.1:1/test
    fails 125 "check the user and the password" "mysql://pawl:wrong@$at/test"
    fails 125 "grant SELECT, INSERT" "mysql://reader:secret@$at/test"
    fails 125 "create the database" "mysql://pawl:secret@$at/missing"
    fails 119 "run pawl init" "mysql://pawl:secret@$at/bare"
    fails 125 "name a database" "mysql://pawl:secret@$at"

    sql "CREATE USER single IDENTIFIED BY 'secret' WITH MAX_USER_CONNECTIONS 1; GRANT ALL ON test.* TO single"
    run -120 pawl run -u "mysql://single:secret@$at/test" --seal "mysql://single:secret@$at/test" job true
    assert_output_contains "raise that limit"

    run -119 pawl run --shared shared true
    assert_output_contains "no shared mode"
    [ -z "$(sql "SELECT 1 FROM pawl_lease WHERE name = 'shared'")" ]

    # pawl reads this owner only up to the zero byte, so no release matches the row.
    sql "INSERT INTO pawl_lease (name, token, holder, owner, expires) VALUES ('foreign', 2, '', X'610062', '2999-01-01')"
    run -119 timeout 60 "$PAWL_BIN" break foreign
    assert_output_contains "another program has written"

    # This account could write in spite of the setting.
    sql 'SET GLOBAL read_only = 1'
    fails 120 "is read-only; connect to the primary" "$PAWL_URL"
}

@test "the printed script installs everything, and can be repeated" {
    url=mysql://pawl:secret@$at/printed
    script=$(pawl init "$url" --print)
    sql "CREATE DATABASE printed; USE printed; $script $script"
    pawl run -u "$url" --seal "$url" job true
}

@test "the documented privileges are enough" {
    rights="SELECT, INSERT, UPDATE, DELETE"
    sql "CREATE DATABASE least; CREATE USER owner IDENTIFIED BY 'secret', app IDENTIFIED BY 'secret';
         GRANT CREATE, $rights ON least.* TO owner"
    pawl init "mysql://owner:secret@$at/least"
    sql "$(printf "GRANT $rights ON least.pawl_%s TO app;" lease period fence schema)"

    url=mysql://app:secret@$at/least
    pawl init "$url"
    pawl run -u "$url" --seal "$url" job true
    pawl run -u "$url" --once-per 1h job true
}

@test "MariaDB's unusual modes change nothing" {
    [[ $(sql 'SELECT VERSION()') == *MariaDB* ]] || skip "does not apply to MySQL"
    url=mysql://pawl:secret@$at/unusual
    sql "CREATE DATABASE unusual"
    sql "SET GLOBAL sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL', binlog_format = STATEMENT"
    pawl init "$url"
    first=$(token -u "$url" --seal "$url" job)
    [ "$(token -u "$url" --seal "$url" job)" -gt "$first" ]
    handle=$(pawl hold -d -t 10m -u "$url" job 3>&-)
    run -123 pawl run -n -u "$url" job true
    pawl release "$handle"
    pawl run -u "$url" --once-per 24h job true
    pawl fence reset "$url" job --to 1
    pawl fence prune "$url" -u "$url" --older-than 1d
}

@test "a Unix socket and a first login without TLS work" {
    pawl run -u "mysql://pawl:secret@localhost/test?unix_socket=$(sql 'SELECT @@socket')" job true

    # MySQL has not cached this password yet, so it asks for an RSA exchange.
    sql "CREATE USER fresh IDENTIFIED BY 'secret'; GRANT ALL ON test.* TO fresh"
    pawl run -u "mysql://fresh:secret@$at/test?ssl=false" job true
}

# Guarantees: mysql-5
@test "a seal raises the SQL fence, waits for a fenced transaction, and reports a stale token" {
    fence() { echo "SELECT token INTO @token FROM pawl_fence WHERE name = 'bank' LOCK IN SHARE MODE"; }
    old=$(token --seal "$PAWL_URL" bank)
    sql 'CREATE TABLE account (balance INT)'

    open_transaction "$(fence); INSERT INTO account VALUES (90)"

    run -124 pawl fence reset -w 1 "$PAWL_URL" bank --to "$old"
    assert_output_contains "end the open transaction"

    export -f sql
    # A seal gives up after 10 s, as above, and a slow machine can keep the transaction open longer.
    until pawl run -t 10m --seal "$PAWL_URL" bank bash -c "sql 'SELECT * FROM account'" 2>log; do
        grep -q "end the open transaction" log || exit 1
    done >balance 3>&- 5>&- &
    job=$!
    is_waiting() { sql 'SHOW FULL PROCESSLIST' | grep 'INSERT INTO pawl_fence' | grep -v "$old"; }
    wait_until 30 is_waiting
    echo 'COMMIT;' >&5
    exec 5>&-
    wait $job
    [ "$(<balance)" = 90 ]

    sql "UPDATE pawl_fence SET token = token + 3600000000 WHERE name = 'bank'"
    run -121 pawl run --seal "$PAWL_URL" bank true
    assert_output_contains "; current is $(sql "SELECT token FROM pawl_fence WHERE name = 'bank'")"
    assert_output_contains "pawl token advance URL"
    run ! pawl run -u "file:$PWD/locks" --seal "$PAWL_URL" bank true
    assert_output_contains "local token"

    pawl fence reset "$PAWL_URL" bank --to "$old"
    [ "$(sql "SELECT token, backend FROM pawl_fence WHERE name = 'bank'")" = "$old"$'\tNULL' ]
}

# Guarantees: mysql-1
@test "doctor reports weak durability, and idle transactions without a limit" {
    usual="C02 unseen"
    assert_doctor_finds "the defaults" "M03 warning"
    sql 'SET GLOBAL wait_timeout = 600 /*M! , wait_timeout = DEFAULT, idle_transaction_timeout = 600 */'
    assert_doctor_finds "an idle timeout" ""
    sql 'SET GLOBAL innodb_flush_log_at_trx_commit = 2'
    assert_doctor_finds "commits are not flushed" "M01 unsafe"

    sql 'SET GLOBAL innodb_flush_log_at_trx_commit = 1, sync_binlog = 0'
    assert_doctor_finds "the binary log is not flushed" "M02 warning"
}

@test "who shows when the lock was acquired" {
    before=$(date +%s)
    run --separate-stderr -0 pawl run aged "$PAWL_BIN" who --json aged
    since=$(date +%s -d "$(jq -r '.holders[0].since' <<<"$output")")
    ((before <= since && since <= $(date +%s)))
}
