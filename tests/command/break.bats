# Tests pawl break and pawl watch. The backend is Redis unless a test names another.
# Servers: redis etcd postgresql redlock
load helper

setup() {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "needs redis-server"
    pawl_setup
    export PAWL_URL=$PAWL_TEST_REDIS
    cd "$BATS_TEST_TMPDIR"
    pids=()
}

teardown() {
    for pid in "${pids[@]}"; do kill -CONT "$pid" 2>/dev/null && kill "$pid" && wait "$pid" || true; done
    [ -z "${PAWL_TEST_REDIS:-}" ] || redis-cli -p "$PAWL_TEST_REDIS_PORT" FLUSHALL
}

# Starts `pawl run` in the background and waits until its command creates ./up. Sets $pid.
start() {
    "$PAWL_BIN" run "$@" 2>stderr 3>&- &
    pids+=($!) pid=$!
    wait_until 10 test -e up
}

# Starts `pawl watch` in the background and waits for its first line in ./seen.
watch() {
    "$PAWL_BIN" watch --interval 20ms "$@" >seen 2>watch-stderr 3>&- &
    pids+=($!)
    wait_until 10 test -s seen
}

@test "break reserves the lock until the old lease expires, and the next token is higher" {
    PAWL_BIN=$PATIENT_PAWL start -t 9s stuck sh -c 'echo $PAWL_TOKEN >token; touch up; exec sleep 600'
    read -r old <token
    run -0 pawl break --label 'since noon' stuck
    [[ $output =~ ^"stuck: revoked from sh (pid $pid, $(id -un)@$(hostname)), token $old; free in "([0-9]+)" "(s|ms)", when the old lease expires"$ ]]
    run -0 pawl who --json stuck
    jq -e --arg old "$old" '.holders[0] | .label == "since noon" and .command == "pawl" and (.token | tonumber) > ($old | tonumber)' <<<"$output"
    next=$(pawl run -w 60s stuck sh -c 'echo $PAWL_TOKEN')
    [ "$next" -gt "$old" ]
    code=0
    wait "$pid" || code=$?
    [ "$code" = 122 ]
    grep -qE 'this client as the holder; now held by pawl \(pid [0-9]+, .*@.*, "since noon"\) for [^;]+; sh \(pid' stderr
}

@test "break sets a default label that explains why the lock is still held" {
    start -t 60s stuck sh -c 'touch up; exec sleep 600'
    run -0 pawl break stuck
    run -0 pawl who stuck
    grep -q 'held by   pawl .*"reserved by pawl break"' <<<"$output"
}

@test "break --immediate passes the lock to the first waiter immediately" {
    start -t 60s stuck sh -c 'touch up; exec sleep 600'
    "$PAWL_BIN" run stuck touch next 3>&- &
    waiter=$!
    wait_until 10 sh -c '[ "$("$0" who --json stuck | jq ".waiters | length")" = 1 ]' "$PAWL_BIN"
    run -0 pawl break --json --immediate stuck
    jq -e '.broken == true and .free_in_ms == 0 and .name == "stuck" and has("hint") and .hint == null and (.token | test("^[0-9]+$"))' <<<"$output"
    wait "$waiter" # it need not wait for the 60 s TTL
    [ -e next ]
}

@test "break reports a free lock, and refuses a foreign key and a file lock" {
    run -1 pawl break n
    [ "$output" = "n is free" ]
    redis-cli -p "$PAWL_TEST_REDIS_PORT" SET pawl:n something EX 600
    run -119 pawl break n
    run -119 pawl break --immediate n
    assert_output_contains "the key 'pawl:n' was not written by pawl"
    [ "$(redis-cli -p "$PAWL_TEST_REDIS_PORT" GETDEL pawl:n)" = something ]
    mkdir locks
    start -u file:locks n sh -c 'touch up; exec sleep 600'
    run --separate-stderr -119 pawl break -u file:locks n
    assert_stderr_contains "pawl: n: the file backend cannot break locks"
    assert_stderr_contains "pawl: n: held by sh (pid $pid, $(id -un)@$(hostname)) for "
    run -0 pawl who -q -u file:locks n
    run --separate-stderr -125 pawl break
    assert_stderr_contains "NAME is missing"
}

@test "break on etcd and PostgreSQL stops the holder, and the next token is higher" {
    for url in "${PAWL_TEST_ETCD:-}" "${PAWL_TEST_POSTGRESQL:-}"; do
        [ -n "$url" ] || skip "needs etcd and PostgreSQL"
        [[ $url != postgresql* ]] || pawl init -q "$url"
        rm -f up
        start -u "$url" stuck sh -c 'echo $PAWL_TOKEN >token; touch up; exec sleep 600'
        read -r old <token
        run -0 pawl break -u "$url" stuck
        assert_output_contains "stuck: revoked from sh (pid $pid, "
        next=$(pawl run -u "$url" -w 60s stuck sh -c 'echo $PAWL_TOKEN')
        [ "$next" -gt "$old" ]
        code=0
        wait "$pid" || code=$?
        [ "$code" = 122 ]
        grep -q 'pawl: stuck: LOST after' stderr
        run -1 pawl break -u "$url" stuck
        [ "$output" = "stuck is free" ]
    done
}

@test "break on Redlock is refused and names the process to kill" {
    [ -n "${PAWL_TEST_REDLOCK:-}" ] || skip "needs redlock"
    start -u "$PAWL_TEST_REDLOCK" stuck sh -c 'touch up; until [ -e go ]; do sleep 0.02; done'
    run --separate-stderr -119 pawl break -u "$PAWL_TEST_REDLOCK" stuck
    assert_stderr_contains "the redlock backend cannot break locks"
    assert_stderr_contains "(pid $pid, $(id -un)@$(hostname))"
    touch go
    wait "$pid"
}

@test "run reports that another program has overwritten its lock" {
    PAWL_BIN=$PATIENT_PAWL start -t 9s --on-lost kill n sh -c 'touch up; exec sleep 600'
    redis-cli -p "$PAWL_TEST_REDIS_PORT" SET pawl:n theirs PX 600000
    wait_until 30 grep 'now held by another program; ' stderr
}

@test "watch prints exactly one line per change" {
    watch n
    start n sh -c 'touch up; until [ -e go ]; do sleep 0.02; done'
    wait_until 10 grep -q 'n held by sh (pid '"$pid" seen
    touch go
    wait "$pid"
    wait_until 10 sh -c '[ "$(wc -l <seen)" = 3 ]'
    [[ $(sed -n 1p seen) =~ ^[0-9:]+"  n free"$ ]]
    [[ $(sed -n 2p seen) =~ ", token "[0-9]+$ ]]
    [[ $(sed -n 3p seen) =~ "  n free"$ ]]
}

@test "watch summarizes a long queue, and who aligns its positions" {
    start n sh -c 'touch up; exec sleep 600'
    for i in {1..10}; do
        "$PAWL_BIN" run --label "w$i" n true 3>&- 2>/dev/null &
        pids+=($!)
        wait_until 10 sh -c '[ "$("$0" who --json n | jq ".waiters | length")" = "$1" ]' "$PAWL_BIN" "$i"
        [ "$i" != 2 ] || { watch n && grep -q '; waiting: true (.*"w1"), true (.*"w2")$' seen; }
    done
    wait_until 10 grep -q 'n held by sh ([^;]*; 10 waiting$' seen
    run -0 pawl who n
    [[ ${lines[4]} == "  waiting   1   true "* && ${lines[13]} == "            10  true "* ]]
}

@test "watch --json adds the time and reports an unreachable server as unknown" {
    start n sh -c 'touch up; exec sleep 600'
    watch --json -w 300ms n
    "$PAWL_BIN" run n true 3>&- &
    pids+=($!)
    wait_until 10 sh -c 'jq -es "last | .held and (.waiters | length) == 1" seen'
    jq -es 'map(.time | test("^20..-..-..T")) | all' seen
    diff <(jq -s 'map(select(.held))[0] | keys_unsorted - ["time"]' seen) <(pawl who --json n | jq keys_unsorted)
    server=$(redis-cli -p "$PAWL_TEST_REDIS_PORT" INFO server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')
    kill -STOP "$server"
    wait_until 10 sh -c 'jq -es "last | .held == null" seen'
    kill -CONT "$server"
    wait_until 10 sh -c 'jq -es "last | .held" seen'
    [ -s watch-stderr ]
}

@test "watch exits when its reader closes the pipe" {
    timeout 60 "$PAWL_BIN" watch n 3>&- | head -1 >seen
    status=${PIPESTATUS[0]}
    [ "$status" = 141 ] || [ "$status" = 125 ] # 125 if SIGPIPE is ignored
    [[ $(<seen) == *" n free" ]]
}

@test "who, watch and break require a name of 1 to 512 bytes" {
    for name in '' "$(printf 'a%.0s' {1..513})"; do
        for subcommand in who watch break; do
            run --separate-stderr -125 timeout 60 "$PAWL_BIN" "$subcommand" "$name"
            assert_stderr_contains "1 to 512 bytes"
        done
    done
    run -1 pawl who "$(printf 'a%.0s' {1..512})"
}
