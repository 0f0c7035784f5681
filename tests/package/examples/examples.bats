# Runs the programs in examples/, most of them with several concurrent copies.
# Servers: redlock redis etcd postgresql

setup() {
    export PAWL=$PAWL_BIN EXAMPLES_BUILT=$BUILD/tests/package/examples
    examples=$BATS_TEST_DIRNAME/../../../examples
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
    LOCKS=file:$PWD/locks
    export PAWL_CONFIG=/dev/null
}

# Makes the next holder of a lock stale.
raise_fence() { "$PAWL" fence reset . "$1" --create --to $((EPOCHSECONDS * 1000000 + 3600000000)); }

@test "c: errors do not repeat the password of a URL" {
    for example in payment twice; do
        run "$EXAMPLES_BUILT/example_$example" 'redis://:S3CRET@127.0.0.1:1?typo=1' . 1 1
        [ "$status" = 1 ]
        [[ $output != *S3CRET* ]]
    done
}

@test "c: a payment is charged once" {
    payment() { "$EXAMPLES_BUILT/example_payment" "$LOCKS" . "$@"; }
    for i in 1 2 3 4 5 6; do payment 4711 995 >"out$i" 3>&- & done
    wait
    [ "$(cat out? | grep -c '^charging 9.95 for payment 4711$')" = 1 ]
    [ "$(cat out? | grep -c '^already charged$')" = 5 ]
    [ "$(payment 4712 1)" = "charging 0.01 for payment 4712" ]

    raise_fence payment:4713
    run payment 4713 1
    [ "$status" = 121 ]
    [[ $output == *"stale token"* && $output != *charging* ]]
}

@test "c: two clients acquire a file lock in turn" {
    run "$EXAMPLES_BUILT/example_twice" "$LOCKS" n 10
    [ "$status" = 0 ]
    [ "${lines[3]}" = "client 2 acquired the lock with a higher token" ]
}

@test "c: two clients acquire a numbered PostgreSQL advisory lock in turn" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "no PostgreSQL"
    "$PAWL" init -q "$PAWL_TEST_POSTGRESQL"
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_POSTGRESQL?advisory-key=int8" 12345 10

    # Other sessions see the lock under the same number.
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_POSTGRESQL?advisory-key=int8" 12345 600000 3>&- &
    twice=$! held=
    for _ in {1..1500}; do
        held=$(psql -qAtX "$PAWL_TEST_POSTGRESQL" -c "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted
            AND classid = 0 AND objid = 12345 AND objsubid = 1")
        [ "$held" = 0 ] && kill -0 "$twice" || break
        read -rt 0.02 <> <(:) || true
    done
    kill "$twice"
    [ "$held" = 1 ]
}

@test "c: two clients acquire an etcd lock in turn" {
    [ -n "${PAWL_TEST_ETCD-}" ] || skip "no etcd"
    # The full tier holds the lock for longer than its TTL of 5 s.
    [ -n "${PAWL_TEST_FULL-}" ] && hold_ms=6000 || hold_ms=10
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_ETCD" n "$hold_ms"
}

@test "c: two clients acquire a Redlock lock in turn" {
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_REDLOCK" n 2000
}

@test "c: a libpq transaction takes a lock, or fences with the token of another" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "no PostgreSQL"
    psql -qX "$PAWL_TEST_POSTGRESQL" -c "CREATE DATABASE libpq"
    db=${PAWL_TEST_POSTGRESQL%/*}/libpq
    "$PAWL" init -q "$db"
    psql -qX "$db" -c "CREATE TABLE accounts AS SELECT 7 AS id, 0 AS balance" \
        -c "SELECT pawl.protect('accounts', 'account:7')"

    "$EXAMPLES_BUILT/example_libpq" "$db"
    "$EXAMPLES_BUILT/example_libpq" "$db" "$db"
    "$PAWL" fence reset "$db" account:7 --to 9007199254740000
    run "$EXAMPLES_BUILT/example_libpq" "$db" "$db"
    [ "$status" = 121 ]
    [ "$(psql -qAtX "$db" -c "SELECT balance FROM accounts")" = 2 ]
}

@test "sql: a transfer runs under a transaction's lock" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "no PostgreSQL"
    command -v psql >/dev/null || skip "no psql"
    "$PAWL" init -q "$PAWL_TEST_POSTGRESQL"
    run psql -qAtX -v ON_ERROR_STOP=1 -f "$examples/transaction.sql" "$PAWL_TEST_POSTGRESQL"
    [ "$status" = 0 ]
    [ "${lines[1]} ${lines[2]} ${lines[3]}" = "t 42|900 43|1100" ]
}

@test "shell: concurrent appends to a shared file lose no lines" {
    for i in 1 2 3 4 5 6; do "$examples/shared_file.sh" "$LOCKS" . "line $i" 3>&- & done
    wait
    mkdir bin && ln -s "$(type -P false)" bin/cat
    PATH=$PWD/bin:$PATH run "$examples/shared_file.sh" "$LOCKS" . "line 7"
    [ "$status" = 1 ]
    [ "$(sort list | tr '\n' ,)" = "line 1,line 2,line 3,line 4,line 5,line 6," ]
}
