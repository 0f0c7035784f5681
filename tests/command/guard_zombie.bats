# Tests a dir: guard with Redis locks, when the holder is paused or Redis loses its data.
# Servers: redis
load helper

setup() {
    pawl_setup
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "needs redis-server"
    export PAWL_URL=$PAWL_TEST_REDIS
    url=dir:$BATS_TEST_TMPDIR/bank
}

# hold TTL NAME
# Acquires a lock in the background. Sets $holder to the process ID and $token to the token.
hold() {
    coproc HOLD { exec "$PAWL_BIN" hold -t "$1" "$2"; } 3>&-
    holder=$HOLD_PID
    while read -r line <&"${HOLD[0]}"; do
        token=$(jq -r 'select(.event == "held") | .token' <<<"$line")
        [ -z "$token" ] || return 0
    done
    return 1
}

kill_holder() {
    kill -KILL "$holder" 2>/dev/null || true # it may have exited already
    wait "$holder" 2>/dev/null || true
}

# Without fencing, the resumed holder would overwrite newer data.
@test "a paused holder's write is rejected after the next holder has written" {
    name=acct
    hold 3s "$name"
    printf 1000 | pawl guard put "$url" balance --lock "$name" --token "$token"
    kill -STOP "$holder"
    run -0 pawl run -w 20s "$name" -- sh -c 'printf 2500 | "$0" guard put "$1" balance --by "worker 2"; echo "$PAWL_TOKEN"' "$PAWL_BIN" "$url"
    second=$output
    [ "$second" -gt "$token" ]
    kill -CONT "$holder"
    run --separate-stderr -121 bash -c 'printf 1500 | "$0" guard put "$1" balance --lock "$2" --token "$3" --by "worker 1"' "$PAWL_BIN" "$url" "$name" "$token"
    assert_stderr_contains "stale token $token from worker 1; current is $second, written by worker 2"
    [ "$(pawl guard get "$url" balance)" = 2500 ]
    kill_holder
}

@test "a seal rejects a paused holder before the next holder writes" {
    name=seal
    hold 3s "$name"
    printf old | pawl guard put "$url" acct --lock "$name" --token "$token"
    kill -STOP "$holder"
    run --separate-stderr -121 pawl run -w 20s --seal "$url#acct" "$name" -- \
        sh -c 'printf zombie | "$0" guard put "$1" acct --token "$2"' "$PAWL_BIN" "$url" "$token"
    assert_stderr_contains "stale token $token"
    [ "$(pawl guard get "$url" acct)" = old ]
    kill_holder
}

# A counter that restarted from zero would lock every new holder out of the resource.
@test "the guard accepts new tokens after Redis loses all data" {
    for round in 1 2 3; do
        run --separate-stderr -0 pawl run "lost" -- sh -c 'printf %s "$2" | "$0" guard put "$1" data' "$PAWL_BIN" "$url" "$round"
        [ "$(pawl guard get "$url" data)" = $round ]
        redis-cli -p "$PAWL_TEST_REDIS_PORT" FLUSHALL >/dev/null
    done
}

@test "--for correctness refuses an expiring lock unless --seal is given" {
    run --separate-stderr -119 pawl run --for correctness strict -- touch "$BATS_TEST_TMPDIR/ran"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    [ -n "$stderr" ]
    run -0 pawl run --for correctness --seal "$url" strict -- echo ran
    assert_output_contains ran
    [ "$(pawl guard get "$url" strict --json | jq -r .lock)" = strict ]
}
