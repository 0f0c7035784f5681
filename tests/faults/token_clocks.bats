# Tests that wrong client or server clocks do not corrupt tokens, on every backend.
# tests/faults/etcd/test_clocks.py has the cases that need a proxy.
# Servers: redis etcd postgresql redlock
# Marks: command slow
load ../command/helper

HOUR=3600 MONTH=2592000 YEAR=31536000

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
    needs_preload
    ETCD=etcd://127.0.0.1:$PAWL_TEST_ETCD_PORT
    URLS=("file:$PWD/locks" "$ETCD" "$PAWL_TEST_REDIS" "$PAWL_TEST_REDLOCK" "$PAWL_TEST_POSTGRESQL")
    erase_counter "$ETCD"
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

# The start time in a lease ID, in microseconds. The ID holds the low 40 bits of the milliseconds.
etcd_start_us() {
    local id now_ms
    id=$(ctl lease grant 1 | cut -d ' ' -f 2)
    now_ms=$(date +%s%3N)
    echo $(((now_ms - ((now_ms - (0x$id >> 8)) & ((1 << 40) - 1))) * 1000))
}

# Moves the etcd counter SECONDS into the past, as an undetected restore does.
age_etcd() {
    read -r since base identity < <(ctl get --print-value-only /pawl/%token)
    ctl put /pawl/%token "$((since - $1 * 1000000)) $((base - $1 * 1000000)) $identity"
}

# A correct client gets a token that is above $last, not ahead of the clock, and valid for a fence.
assert_healthy() {
    local next
    next=$(token "$1" --seal "$(mktemp -d data.XXXXXX)")
    echo "$1: $next after $last"
    [ "$next" -gt "$last" ]
    [ "$next" -le "$(now_us)" ]
    last=$next
}

succeeds_or_blames_clock() {
    run --separate-stderr "$@"
    [ "$status" = 0 ] || assert_stderr_contains clock
}

# Guarantees: file-6 redis-3 pg-11 etcd-12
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

# Guarantees: all-14 file-8 etcd-14
@test "a client with a wrong clock does not affect the tokens of others" {
    for url in "${URLS[@]}"; do
        last=$(now_us)
        for offset in $MONTH -$MONTH; do
            erase_counter "$url"
            # etcd cannot tell a client that is ahead from a member that has run for long.
            if [[ $url == etcd:* && $offset == "$MONTH" ]]; then token "$url"; fi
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

@test "a fence's writer or doctor with a wrong clock does not block later holders" {
    mkdir data
    token "$PAWL_URL"
    with_clock_offset $MONTH token "$PAWL_URL" --seal data
    run with_clock_offset $MONTH pawl doctor --seal data
    token "$PAWL_URL" --seal data
    [ "$(pawl fence show --json data pawl-doctor | jq -r .token)" -le "$(now_us)" ]
}

@test "etcd: a new counter starts at the member's start time if the client is behind" {
    last=$(etcd_start_us)
    for offset in -$MONTH -$(($(date +%s) - 60)); do
        run --separate-stderr -119 with_clock_offset "$offset" token "$ETCD"
        assert_stderr_contains "hours behind the server's start time"
    done
    [ "$(with_clock_offset $((-11 * HOUR)) token "$ETCD")" -gt "$last" ]
    assert_healthy "$ETCD"
}

# Guarantees: etcd-14
@test "etcd: a counter that is a year old rises to the member's start time" {
    token "$ETCD"
    age_etcd $YEAR
    run --separate-stderr -119 with_clock_offset -$MONTH token "$ETCD"
    assert_stderr_contains "720 hours behind the server's"
    start=$(etcd_start_us)
    last=$(with_clock_offset $MONTH token "$ETCD")
    [ "$last" -gt "$start" ]
    assert_healthy "$ETCD"
}

# Guarantees: etcd-12
@test "etcd: tokens rise after a restore even if the first client has a wrong clock" {
    token "$ETCD"
    for offset in $MONTH -$MONTH $HOUR -$HOUR; do
        last=$(etcd_start_us) # Every token before a restore is lower.
        age_etcd $((2 * HOUR))
        [ "$(with_clock_offset "$offset" token "$ETCD")" -gt "$last" ]
        assert_healthy "$ETCD"
    done
}

@test "etcd: a restore with a new cluster ID does not trust the client's clock" {
    last=$(token "$ETCD")
    read -r since base term _ < <(ctl get --print-value-only /pawl/%token)
    ctl put /pawl/%token "$since $base $term 1"
    next=$(with_clock_offset $MONTH token "$ETCD")
    [ "$next" -gt $((last + 1000000)) ] # A counter that is ahead of the start time skips a second.
    [ "$next" -lt $((last + 2000000)) ]
}

@test "etcd: advances by a client with a slow clock do not put tokens ahead of the time" {
    token "$ETCD"
    for _ in 1 2 3 4 5; do with_clock_offset -5 pawl token advance "$ETCD"; done
    [ "$(token "$ETCD")" -le "$(now_us)" ]
}

# Guarantees: file-8
@test "both documented recoveries from a counter that is far ahead work" {
    for url in "${URLS[@]:0:2}"; do
        data=$(mktemp -d data.XXXXXX)
        pawl token advance "$url" --to $(($(now_us) + MONTH * 1000000))
        run -119 token "$url" --seal "$data"

        pawl run -u "$url" job sh -c '"$0" fence reset "$1" job --create --to $PAWL_TOKEN' "$PAWL_BIN" "$data"
        token "$url" --seal "$data"

        erase_counter "$url"
        pawl fence reset "$data" job --to 1
        token "$url" --seal "$data"
    done
}
