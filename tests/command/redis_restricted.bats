# Redis servers that restrict scripts or INFO. restricted_redis.py emulates the managed services.
# Servers: redis
load helper

HOUR_US=3600000000

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    PATH=${PAWL_BIN%/*}:$PATH
    pids=()
    last=0
    admin=$PAWL_TEST_REDIS
    limited=redis://limited:secret@127.0.0.1:$PAWL_TEST_REDIS_PORT
    redis FLUSHALL
    redis ACL SETUSER limited reset on '>secret' '~*' '&*' +@all -@dangerous
}

teardown() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
}

redis() { redis-cli -p "$PAWL_TEST_REDIS_PORT" "$@"; }

emulate() { # RESTRICTION...
    python3 "$BATS_TEST_DIRNAME/restricted_redis.py" "$PAWL_TEST_REDIS_PORT" "$@" >port 3>&- &
    pids+=($!)
    wait_until 60 test -s port
    PAWL_URL=redis://127.0.0.1:$(<port)
}

assert_token_rises() { # [OPTION...]
    local token
    token=$(pawl run -w 60s "$@" n printenv PAWL_TOKEN)
    [ "$token" -gt "$last" ]
    last=$token
}

assert_rule() { # RULE [URL]
    pawl doctor --json "${@:2}" | jq -r 'select(.id == "R16").about' | grep "^$1 rule"
}

has_waiter() { [ "$(redis ZCARD pawl:%q:n)" = 1 ]; }

assert_handover_works() { # [WAITER OPTION]
    rm -f held finish
    pawl run n sh -c 'printenv PAWL_TOKEN >held; until [ -e finish ]; do sleep 0.05; done' 3>&- &
    pids+=($!)
    wait_until 60 test -s held
    run -123 pawl run -n "$@" n true

    pawl run -w 60s "$@" n printenv PAWL_TOKEN >next 3>&- &
    local waiter=$!
    pids+=("$waiter")
    wait_until 60 has_waiter
    touch finish
    wait "$waiter"
    [ "$(<next)" -gt "$(<held)" ]
}

# Stores a counter of the count rule, as a former primary with a fast clock would have left it.
store_old_counter() {
    local run_id
    run_id=$(printf 'a%.0s' {1..40})
    last=$(($(date +%s%6N) + HOUR_US))
    redis SET pawl:%n "$run_id ${run_id//a/0} $((last - 2 * HOUR_US)) -1"
    redis SET "pawl:%n:$run_id" "$last"
}

assert_everything_works() { # RULE
    assert_token_rises
    redis FLUSHALL
    assert_token_rises
    redis FLUSHALL
    store_old_counter
    assert_token_rises
    assert_token_rises -u "$admin"
    pawl token advance --to $((last += HOUR_US))
    assert_token_rises -s
    assert_rule "$1"

    assert_handover_works
    assert_handover_works -s
    run -0 pawl run -s n pawl run -u "$PAWL_URL" -s n pawl who -u "$PAWL_URL" n
    [ "$(grep -c '(shared)' <<<"$output")" = 2 ]
    run -122 pawl run --receipt receipt other pawl break -u "$PAWL_URL" other

    pawl guard put "$PAWL_URL" r --lock n --token "$last" <<<new
    run -121 pawl guard put "$PAWL_URL" r --lock n --token $((last - 1)) <<<stale
    run -119 pawl guard put "$PAWL_URL" r --lock n --token $((last + 48 * HOUR_US)) <<<damaged
    [ "$(pawl guard get "$PAWL_URL" r)" = new ]
}

@test "locks and guards work without INFO in scripts" {
    emulate INFO
    assert_everything_works clock
}

@test "locks and guards work without TIME in scripts" {
    emulate TIME
    assert_everything_works count
}

@test "scripts declare every key" {
    emulate keys
    assert_everything_works count
}

@test "locks and guards work without master_replid2" {
    emulate master_replid2
    assert_everything_works clock
}

@test "locks and guards work without run_id" {
    emulate run_id
    assert_everything_works clock
}

@test "locks and guards work with all restrictions together" {
    full_only
    emulate INFO TIME keys run_id
    assert_everything_works clock
}

@test "locks and guards work without dangerous commands" {
    PAWL_URL=$limited
    assert_everything_works clock
}

# Guarantees: redis-6
@test "correctness refuses the clock rule unless the URL accepts it" {
    correctness=(--for correctness --seal "$admin#r")
    assert_token_rises -u "$admin" "${correctness[@]}"
    run --separate-stderr -119 pawl run -u "$limited" "${correctness[@]}" n touch ran
    assert_stderr_contains token=clock
    run -119 pawl run -u "$limited?token=count" n touch ran
    [[ $(doctor_problems "${correctness[@]}" "$limited") == *"R16 unsafe"* ]]
    assert_rule count "$admin"

    assert_token_rises -u "$limited?token=clock" "${correctness[@]}"
    run -119 pawl run -u "$admin" "${correctness[@]}" n touch ran
    [ ! -e ran ]
}

@test "doctor reports the clock rule without selecting it" {
    [[ $(doctor_problems "$limited") == *"R16 warning"*"R03 unseen"* ]]
    [[ $(doctor_problems "$limited?token=clock") != *R16* ]]
    run pawl doctor "$limited?token=clock"
    assert_output_contains "clock rule"
    [ "$(redis DBSIZE)" = 0 ]
}

@test "the switch to the clock rule warns, and token advance reverses it" {
    assert_token_rises -u "$admin"
    assert_token_rises -u "$limited" 2>warning
    grep "clock rule" warning
    assert_rule clock "$admin"

    run -119 pawl token advance "$limited?token=count"
    pawl token advance "$admin?token=count"
    assert_token_rises -u "$admin?token=count"
}

@test "a wrong client clock does not reach the tokens of a server without TIME" {
    needs_preload
    redis ACL SETUSER limited -time
    perl -e 'print pack("q", 30 * 86400 * 1000)' >offset
    LD_PRELOAD=$SKEW_LIBRARY PAWL_TEST_SKEW=$PWD/offset run -119 pawl run -u "$limited" n true
    assert_output_contains "a day apart"
}

@test "doctor warns that Redis 6 ignores min-replicas-to-write in scripts" {
    major=$(redis INFO server | grep -o '^redis_version:[0-9]')
    start_delay_proxy "$PAWL_TEST_REDIS_PORT" 0 "$major" redis_version:6
    redis CONFIG SET min-replicas-to-write 1
    problems=$(doctor_problems "redis://127.0.0.1:$slow")
    redis CONFIG SET min-replicas-to-write 0
    [[ $problems == *"R18 warning"* ]]
}
