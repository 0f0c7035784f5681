# Tests that wrong client or server clocks do not corrupt tokens, on every backend.
load helper

HOUR=3600 DAY=86400 MONTH=2592000 YEAR=31536000

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
    pids=()
    needs_preload
    ETCD=etcd://127.0.0.1:$PAWL_TEST_ETCD_PORT
    URLS=("file:$PWD/locks" "$ETCD" "$PAWL_TEST_REDIS" "$PAWL_TEST_REDLOCK" "$PAWL_TEST_POSTGRESQL")
    erase_counter "$ETCD"
}

teardown() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
}

now_us() { date +%s%6N; }
ctl() { ETCDCTL_API=3 etcdctl --command-timeout 30s --endpoints "${ETCD#etcd://}" "$@"; }
token() { pawl run -q -w 30s -u "$1" "${@:2}" job printenv PAWL_TOKEN; } # URL [OPTION...]
set_offset() { perl -e 'print pack("q", 1000 * $ARGV[0])' -- "$1" 1<>offset; } # SECONDS

with_clock_offset() { # SECONDS COMMAND...
    set_offset "$1"
    LD_PRELOAD=$SKEW_LIBRARY PAWL_TEST_SKEW=$PWD/offset "${@:2}"
}

erase_counter() { # URL: deletes the token counter.
    case $1 in
    file:*) rm -f locks/.pawl.tokens ;;
    etcd:*) ctl del /pawl/%token ;;
    red*) for port in $(grep -oP ':\K\d+' <<<"$1"); do redis-cli -p "$port" flushall; done ;;
    postgresql:*)
        psql -q "$1" -c 'DROP SCHEMA IF EXISTS pawl CASCADE'
        pawl init -q "$1"
        ;;
    esac
}

# Moves the etcd counter SECONDS into the past, as idleness or an undetected restore does.
age_etcd() {
    read -r since base identity < <(ctl get --print-value-only /pawl/%token)
    ctl put /pawl/%token "$((since - $1 * 1000000)) $((base - $1 * 1000000)) $identity"
}

start_relay() { # SECONDS|none: sets $relay to the URL of an etcd endpoint with that clock error
    local port
    port=$(free_port)
    python3 "$BATS_TEST_DIRNAME/etcd_clock_relay.py" "$port" "$PAWL_TEST_ETCD_PORT" "$1" \
        2>/dev/null 3>&- &
    pids+=($!)
    wait_until 30 bash -c "exec 4<>/dev/tcp/127.0.0.1/$port"
    relay=etcd://127.0.0.1:$port
}

# A correct client gets a token that is above $last, not ahead of the clock, and valid for a guard.
assert_healthy() {
    local next
    next=$(token "$1" --seal "dir:$(mktemp -d guard.XXXXXX)")
    echo "$1: $next after $last"
    [ "$next" -gt "$last" ]
    [ "$next" -le "$(now_us)" ]
    last=$next
}

succeeds_or_blames_clock() {
    run --separate-stderr "$@"
    [ "$status" = 0 ] || assert_stderr_contains clock
}

@test "tokens rise if the counter is lost right after first use and advance" {
    for url in "${URLS[@]}"; do
        erase_counter "$url"
        last=$(token "$url")
        for _ in 1 2 3; do pawl token advance "$url"; done
        assert_healthy "$url"
        erase_counter "$url"
        assert_healthy "$url"
    done
}

@test "a client with a wrong clock does not affect the tokens of others" {
    for url in "${URLS[@]}"; do
        last=$(now_us)
        for offset in $MONTH -$MONTH; do
            erase_counter "$url"
            succeeds_or_blames_clock with_clock_offset "$offset" pawl init "$url"
            succeeds_or_blames_clock with_clock_offset "$offset" pawl run -n -u "$url" other true
            assert_healthy "$url"

            with_clock_offset "$offset" pawl run -u "$url" other true
            assert_healthy "$url"

            run --separate-stderr -119 with_clock_offset "$offset" pawl token advance "$url"
            assert_stderr_contains clock
            assert_healthy "$url"
        done
    done
}

@test "a new counter starts at the server's clock, not the client's" {
    for url in "${URLS[@]:1}"; do
        for offset in $HOUR -$HOUR; do
            erase_counter "$url"
            last=$(($(now_us) - 1000000)) # etcd reports whole seconds
            first=$(with_clock_offset "$offset" token "$url")
            [ "$first" -gt "$last" ]
            assert_healthy "$url"
        done
    done
}

@test "a guard's writer or doctor with a wrong clock does not block later holders" {
    mkdir guard
    token "$PAWL_URL"
    for guard in "dir:$PWD/guard" "$ETCD"; do
        with_clock_offset $MONTH token "$PAWL_URL" --seal "$guard"
        run with_clock_offset $MONTH pawl doctor --seal "$guard"
        token "$PAWL_URL" --seal "$guard"
        [ "$(pawl guard get --json "$guard" pawl-doctor | jq -r .token)" -le "$(now_us)" ]
    done
}

@test "etcd: after a year of idleness a wrong clock is refused and a correct one works" {
    last=$(token "$ETCD")
    age_etcd $YEAR
    run --separate-stderr -119 with_clock_offset $MONTH token "$ETCD"
    assert_stderr_contains "720 hours ahead of the server's"
    run --separate-stderr -119 with_clock_offset -$MONTH token "$ETCD"
    assert_stderr_contains "720 hours behind the server's"
    assert_healthy "$ETCD"
}

@test "etcd: tokens rise after a restore even if the first client has a wrong clock" {
    token "$ETCD"
    for offset in $MONTH -$MONTH $HOUR -$HOUR; do
        last=$(($(now_us) - 1000000)) # the highest token before a second of downtime
        age_etcd $((2 * HOUR))
        [ "$(with_clock_offset "$offset" token "$ETCD")" -gt "$last" ]
        assert_healthy "$ETCD"
    done
}

@test "etcd: advances by a client with a slow clock do not put tokens ahead of the time" {
    token "$ETCD"
    for _ in 1 2 3 4 5; do with_clock_offset -5 pawl token advance "$ETCD"; done
    [ "$(token "$ETCD")" -le "$(now_us)" ]
}

@test "etcd: a member with a wrong clock does not affect tokens, and doctor reports it" {
    last=$(token "$ETCD")
    for offset in $MONTH -$MONTH; do
        start_relay "$offset"
        age_etcd $HOUR
        assert_healthy "$relay"
        run -119 pawl token advance "$relay"
        [[ $(doctor_problems "$relay") == *"C02 warning"* ]]
    done
}

@test "etcd: without HTTP, tokens rise to the member's start time" {
    start_relay none
    token "$relay"
    age_etcd $YEAR
    run -119 with_clock_offset -$MONTH token "$relay"
    last=$(with_clock_offset $MONTH token "$relay")
    [ "$last" -gt $(($(now_us) - HOUR * 1000000)) ]
    assert_healthy "$relay"
}

@test "etcd: a holder keeps its lock while client clocks jump" {
    with_clock_offset 0 pawl run -t 9s -u "$ETCD" job \
        timeout 120 sh -c 'touch held; until [ -e finish ]; do sleep 0.1; done' 3>&- &
    holder=$!
    wait_until 30 test -e held
    for offset in $DAY -$DAY; do # The two waits together exceed the TTL.
        run -124 with_clock_offset "$offset" pawl run -w 5s -u "$ETCD" job true
    done
    touch finish
    wait "$holder"
}

@test "both documented recoveries from a counter that is far ahead work" {
    for url in "${URLS[@]:0:2}"; do
        guard=dir:$(mktemp -d guard.XXXXXX)
        pawl token advance "$url" --to $(($(now_us) + MONTH * 1000000))
        run -119 token "$url" --seal "$guard"

        pawl run -u "$url" job "$PAWL_BIN" guard seal "$guard" job --accept-jump
        token "$url" --seal "$guard"

        erase_counter "$url"
        pawl guard reset "$guard" job --to 1 --why "the counter was ahead"
        token "$url" --seal "$guard"
    done
}
