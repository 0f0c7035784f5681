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

# Runs an example while `pawl guard get` fails as if the service were unreachable.
with_failing_reads() {
    printf '#!/bin/sh\n[ "$2" != get ] || exit 120\nexec "%s" "$@"\n' "$PAWL" >failing-pawl
    chmod +x failing-pawl
    PAWL=$PWD/failing-pawl "$@"
}

@test "c: errors do not repeat the password of a URL" {
    for example in payment twice; do
        run "$EXAMPLES_BUILT/example_$example" 'redis://:S3CRET@127.0.0.1:1?typo=1' dir:set 1 1
        [ "$status" = 1 ]
        [[ $output != *S3CRET* ]]
    done
}

@test "c: a payment is charged once" {
    payment() { "$EXAMPLES_BUILT/example_payment" "$LOCKS" "dir:$PWD/payments" "$@"; }
    for i in 1 2 3 4 5 6; do payment 4711 995 >"out$i" 3>&- & done
    wait
    [ "$(cat out? | grep -c '^charging 9.95 for payment 4711$')" = 1 ]
    [ "$(cat out? | grep -c '^already charged$')" = 5 ]
    [ "$(payment 4712 1)" = "charging 0.01 for payment 4712" ]

    # A seal with a future token makes the next worker stale.
    "$PAWL" guard seal "dir:$PWD/payments" payment:4713 --lock payment:4713 --token $(($(date +%s) * 1000000 + 3600000000)) 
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
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_POSTGRESQL?key=int8" 12345 10

    # Other sessions see the lock under the same number.
    "$EXAMPLES_BUILT/example_twice" "$PAWL_TEST_POSTGRESQL?key=int8" 12345 600000 3>&- &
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

@test "c++: the ledger applies concurrent transfers and rejects stale ones" {
    [ -x "$EXAMPLES_BUILT/example_ledger" ] || skip "no C++ compiler"
    ledger() { "$EXAMPLES_BUILT/example_ledger" "$LOCKS" "dir:$PWD/bank" "$@"; }
    for i in 1 2 3 4 5 6 7 8; do ledger ana bob 25 3>&- & done
    wait
    run ledger "a b" bob 1
    [ "$status" = 2 ]
    run ledger
    [ "${lines[*]}" = "ana -200 bob 200" ]
    "$PAWL" guard seal "dir:$PWD/bank" ledger --lock ledger --token $(($(date +%s) * 1000000 + 3600000000))
    run ledger ana bob 1
    [ "$status" = 121 ]
    run ledger
    [ "${lines[*]}" = "ana -200 bob 200" ]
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
    for i in 1 2 3 4 5 6; do "$examples/shared_file.sh" "$LOCKS" "$PWD/shared" "line $i" 3>&- & done
    wait
    run with_failing_reads "$examples/shared_file.sh" "$LOCKS" "$PWD/shared" "line 7"
    [ "$status" = 120 ]
    [ "$("$PAWL" guard get "dir:$PWD/shared" list | sort | tr '\n' ,)" = "line 1,line 2,line 3,line 4,line 5,line 6," ]
}
