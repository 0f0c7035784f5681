# Tests for failures known from other lock tools.
# Servers: redis
load helper
setup() {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    pawl_setup
    export PAWL_URL=$PAWL_TEST_REDIS
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
    PAWL=$PAWL_BIN
    pids=()
}
teardown() {
    [ -n "${PAWL_TEST_REDIS:-}" ] || return 0
    touch go drained
    server_pid | xargs -r kill -CONT
    redis CONFIG SET maxmemory 0 min-replicas-to-write 0
    for pid in "${pids[@]}"; do kill "$pid" && wait "$pid" || true; done 2>/dev/null
    redis FLUSHALL
}
redis() { redis-cli -p "$PAWL_TEST_REDIS_PORT" "$@"; }
server_pid() { redis-cli -p "$PAWL_TEST_REDIS_PORT" INFO server 2>/dev/null | sed -n 's/^process_id:\([0-9]*\).*/\1/p'; }

# EXIT_CODE DESCRIPTION URL [WAIT]: `pawl run` must report an error without running the command.
assert_run_fails() {
    run --separate-stderr pawl run -w "${4:-1500ms}" -u "$3" "closed:$2" touch ran
    [ "$status" = "$1" ] && [ -n "$stderr" ] && [ ! -e ran ] || { echo "$2: exit $status, $stderr $(ls)" && return 1; }
}

# Treating a server error as success would run the command without the lock.
# Guarantees: run-1
@test "an acquire error is reported and the command does not run" {
    run -0 pawl run warm true
    redis CONFIG SET maxmemory 1
    assert_run_fails 120 "no memory" "$PAWL_URL"
    redis CONFIG SET maxmemory 0 min-replicas-to-write 1
    assert_run_fails 120 "no replica" "$PAWL_URL"
    redis CONFIG SET min-replicas-to-write 0
    redis ACL SETUSER limited on '>pw' '~pawl:*' '&pawl:*' +info +evalsha +eval +time +get
    assert_run_fails 120 "missing permission" "redis://limited:pw@127.0.0.1:$PAWL_TEST_REDIS_PORT"
    redis ACL DELUSER limited
    assert_run_fails 120 "no such user" "redis://limited:pw@127.0.0.1:$PAWL_TEST_REDIS_PORT"
    redis HSET "pawl:closed:another type" a b
    assert_run_fails 119 "another type" "$PAWL_URL" 60s
    start_delay_proxy "$PAWL_TEST_REDIS_PORT" 20000
    assert_run_fails 120 "slow replies" "redis://127.0.0.1:$slow"
    stopped=$(server_pid)
    kill -STOP "$stopped"
    assert_run_fails 120 "paused server" "$PAWL_URL" || { kill -CONT "$stopped" && return 1; }
    kill -CONT "$stopped"
    wait_until 20 redis PING
    assert_run_fails 120 "connection refused" redis://127.0.0.1:1
}

shift_clock() { perl -e 'print pack("q", $ARGV[0])' "$1" | dd of=offset conv=notrunc status=none; } # MS

# Using the client's wall clock for leases would expire locks or end waits early.
# Guarantees: file-2 redis-2
@test "client clock skew and steps affect neither holders nor waiters" {
    skew=$(dirname "$PAWL")/../lab/skew.so
    [ -e "$skew" ] || skip "the lab is not built"
    needs_preload
    shift_clock 180000
    skewed_pawl() { env LD_PRELOAD="$skew" PAWL_TEST_SKEW="$PWD/offset" "$PAWL" "$@"; }
    [ $(($(LD_PRELOAD=$skew PAWL_TEST_SKEW=$PWD/offset date +%s) - $(date +%s))) -ge 179 ]
    holders=() waiters=()
    urls=(file:locks "$PAWL_TEST_REDIS")
    assert_locks_busy() { for url in "${urls[@]}"; do run -123 pawl run -u "$url" -n n touch ran; done; }
    for i in 0 1; do
        skewed_pawl run -t 3s --on-lost kill -u "${urls[i]}" n sh -c "touch up$i; until [ -e go ]; do sleep 0.05; done" 2>stderr$i 3>&- &
        holders+=($!)
        wait_until 20 test -e up$i
    done
    assert_locks_busy
    began=$SECONDS
    for i in 0 1; do
        skewed_pawl run -w 9s -u "${urls[i]}" n touch ran 3>&- &
        waiters+=($!)
    done
    for step in -3600000 3600000 0; do # Each offset lasts for one TTL.
        shift_clock "$step"
        wait_until 20 sh -c "[ \$(($(date +%s) + 3)) -le \$(date +%s) ]"
        assert_locks_busy
    done
    for waiter in "${waiters[@]}"; do
        wait "$waiter" && code=0 || code=$?
        [ "$code" = 124 ]
    done
    [ $((SECONDS - began)) -ge 8 ]
    [ ! -e ran ]
    touch go
    wait "${holders[@]}"
    ! grep LOST stderr? || return 1
}
