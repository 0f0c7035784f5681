# Tests `pawl hold`, `who`, `ls` and `token` on a Redis server with a password and a Unix socket.
# Servers: redis
# Marks: command slow
load ../../command/helper
load ../../command/hold

redis() { REDISCLI_AUTH=hush-hush redis-cli -p "$PAWL_TEST_REDIS_PORT" "$@"; }

setup_file() { redis-cli -p "$PAWL_TEST_REDIS_PORT" CONFIG SET requirepass hush-hush; }

setup() {
    pawl_setup
    socket=$(redis CONFIG GET unixsocket | tail -1)
    server=$(redis INFO server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')
    export PAWL_URL=redis+unix://:hush-hush@$socket
}

teardown() {
    kill -CONT "$server"
    [ -z "${handle:-}" ] || pawl release "$handle" 2>/dev/null || true
    [ -z "${HOLD_PID:-}" ] || kill "$HOLD_PID" 2>/dev/null || true
    redis FLUSHALL
}

@test "who and ls show the remaining lease until the lock is released" {
    handle=$(pawl hold -d -t 100s --label 'deep sea' n)
    run -0 pawl who n
    [[ ${lines[0]} =~ ^"n "\ +"redis+unix://:***@$socket"$ ]]
    [[ ${lines[1]} == "  held by   pawl "*"pid ${handle%-*}, "*'"deep sea")' ]]
    [[ ${lines[2]} =~ ^"  since     ".*" ago, "[0-9]+\.[0-9]" s left unless renewed"$ ]]
    run -0 pawl who --json n
    jq -e '.holders[0].remaining_ms | . > 50000 and . <= 100000' <<<"$output"
    [[ $(pawl ls) =~ ^"n  "[0-9]+"  pawl("[^\ ]*")  "[0-9.]+"s  "[0-9.]+"s  0"$ ]]
    run -0 pawl release "$handle"
    run -1 pawl who n
}

@test "another program's key is shown as a held lock" {
    redis SET pawl:n something PX 60000 NX
    run -0 pawl who n
    assert_output_contains "held by   another program"
    ! grep -n ' $' <<<"$output" || return 1
    [[ $(pawl ls) =~ ^"n  -  -  -  "[0-9.]+"s  0"$ ]]
    run --separate-stderr -123 pawl hold -n n < <(:)
    [[ $(jq -r .message <<<"$output") == *"another program"* ]]
}

@test "hold exits with 122 when its key is deleted" {
    start_hold -t 15s n
    next_event granted
    redis DEL pawl:n
    next_event lost
    jq -e '.code == "lost" and .held_ms < 14000' <<<"$line"
    exits_with 122
    grep -q '^pawl: n: LOST: ' "$BATS_TEST_TMPDIR/stderr"
}

@test "hold reports degraded and then lost when the server hangs" {
    start_hold -t 9s n
    next_event granted
    kill -STOP "$server"
    next_event degraded
    next_event lost
    kill -CONT "$server"
    jq -e '.held_ms >= 500 and .code == "lost"' <<<"$line"
    exits_with 122
}

@test "hold recovers from a short server pause" {
    start_hold -t 12s n
    next_event granted
    kill -STOP "$server"
    next_event degraded
    kill -CONT "$server"
    next_event recovered
    close_stdin
    next_event released
    exits_with 0
}

@test "commands exit with 120 and name the server when it is down" {
    PAWL_URL+=.missing
    run --separate-stderr -120 pawl who n
    [ -z "$output" ]
    assert_stderr_contains "$socket"
    run --separate-stderr -120 pawl ls
    run --separate-stderr -120 pawl token show
}

@test "the error reports how many servers were tried" {
    run --separate-stderr -120 pawl who -u redis://127.0.0.1:1,127.0.0.1:2 n
    [ "$stderr" = "pawl: n: none of the 2 servers can be used; the last one: cannot connect to 127.0.0.1:2: Connection refused; also tried 127.0.0.1:1" ]
    run --separate-stderr -120 pawl who -u redis+sentinel://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/main n
    assert_stderr_contains "none of the 3 sentinels can be used; the last one: "
    run --separate-stderr -120 pawl who -u redis://127.0.0.1:1 n
    [ "$stderr" = "pawl: n: cannot connect to 127.0.0.1:1: Connection refused" ]
}

@test "release warns about an unconfirmed release" {
    handle=$(pawl hold -d -t 5m n)
    kill -STOP "$server"
    run --separate-stderr pawl release "$handle"
    kill -CONT "$server"
    [[ $stderr != *"$handle does not respond"* ]] || skip "the machine is too slow"
    [ "$status" = 0 ]
    assert_stderr_contains "cannot release the lock"
}

@test "hold warns about an unconfirmed release and exits with 0" {
    start_hold -t 5m n
    next_event granted
    kill -STOP "$server"
    kill -TERM "$pid"
    next_event released
    jq -e '.confirmed == false and .code == "unreachable"' <<<"$line"
    exits_with 0
    grep -q 'cannot release the lock, which will expire within its ttl' "$BATS_TEST_TMPDIR/stderr"
}

@test "--for correctness is refused with exit code 119" {
    run --separate-stderr -119 pawl hold --for correctness n < <(:)
    [ -n "$stderr" ]
}

@test "passwords appear in neither the output nor the environment" {
    handle=$(pawl hold -d -t 5m n)
    pid=${handle%-*}
    [[ $(tr '\0' ' ' <"/proc/$pid/environ") != *hush-hush* ]]
    run --separate-stderr -0 pawl who -v n
    [[ $output$stderr != *hush-hush* ]]
    run --separate-stderr -125 pawl who -v -u "redis+unix://:wrong-one@$socket" n
    [[ $output$stderr != *wrong-one* ]]
}

@test "the password may come from the configuration" {
    unset PAWL_URL
    printf '[p]\nurl = redis+unix://%s\n' "$socket" >"$PAWL_CONFIG"
    run --separate-stderr -125 pawl who -u @p n
    printf '[p]\nurl = redis+unix://:hush-hush@%s\n' "$socket" >"$PAWL_CONFIG"
    chmod 600 "$PAWL_CONFIG"
    run -1 pawl who -u @p n
}

@test "token advance keeps tokens increasing when migrating from file to Redis" {
    mkdir "$BATS_TEST_TMPDIR/locks"
    files=file:$BATS_TEST_TMPDIR/locks
    pawl token advance --to "$(date -d tomorrow +%s)000000" "$files"
    old=$(pawl hold -u "$files" n < <(:) | jq -r 'select(.event == "granted").token')
    run -0 pawl token advance --to "$(pawl token show --json "$files" | jq -r .last)"
    new=$(pawl hold n < <(:) | jq -r 'select(.event == "granted").token')
    [ "$new" -gt "$old" ]
}
