# Compares the output of pawl demo with demo.golden, after masking times and tokens.
# Servers: redis etcd postgresql redlock
load helper

setup() { pawl_setup; }

# Replaces times with T, and tokens with A, B, ... in ascending order.
masked() {
    local text=$1 letter=A token
    for token in $(grep -o '[0-9]\{16\}' <<<"$text" | sort -nu); do
        text=${text//$token/$letter}
        letter=$(tr A-Y B-Z <<<"$letter")
    done
    sed -E 's/^ *[0-9]+ ms  worker/     T ms  worker/; s/[0-9]+ (ms|s) ago/T ms ago/' <<<"$text"
}

@test "the in-memory demo prints the expected timeline and removes its files" {
    cd "$BATS_TEST_TMPDIR"
    mkdir scratch
    run --separate-stderr -0 env TMPDIR=scratch "$PAWL_BIN" demo
    [ -z "$stderr" ]
    masked "$output" | diff "$BATS_TEST_DIRNAME/demo.golden" -
    awk '/worker 2  acquires the lock/ && $1 < 350 { exit 1 } /resumes/ && $1 < 500 { exit 1 }' <<<"$output"
    [ -z "$(ls -A scratch)" ]
}

@test "the demo pauses a real process on Redis and Redlock" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "needs redis-server"
    for url in "$PAWL_TEST_REDIS" ${PAWL_TEST_REDLOCK:+"$PAWL_TEST_REDLOCK?instance-timeout=100"}; do
        run --separate-stderr pawl demo zombie -u "$url"
        [ "$status" = 0 ] || { echo "$output$stderr" && return 1; }
        [ -z "$stderr" ]
        masked "$output" | diff <(sed 's/stalls for 500 ms/is stopped (SIGSTOP)/' "$BATS_TEST_DIRNAME/demo.golden") -
    done
}

@test "the demo uses longer leases on etcd" {
    [ -n "${PAWL_TEST_ETCD:-}" ] || skip "needs etcd"
    run --separate-stderr -0 pawl demo -u "$PAWL_TEST_ETCD"
    [ -z "$stderr" ]
    masked "$output" | diff <(sed -e 's/stalls for 500 ms/is stopped (SIGSTOP)/' -e 's/for 300 ms/for 2000 ms/' \
        -e 's/for 1000 ms/for 4000 ms/' "$BATS_TEST_DIRNAME/demo.golden") -
}

@test "the demo refuses backends on which a paused holder keeps its lock" {
    mkdir -p "${PAWL_URL#file:}"
    [ -z "${PAWL_TEST_POSTGRESQL:-}" ] || pawl init -q "$PAWL_TEST_POSTGRESQL"
    for url in "$PAWL_URL" ${PAWL_TEST_POSTGRESQL:+"$PAWL_TEST_POSTGRESQL"}; do
        run --separate-stderr -119 pawl demo -u "$url"
        [ -z "$output" ]
        assert_stderr_contains "does not lose its lock"
        assert_stderr_contains "omit -u"
    done
}

@test "the demo uses the service of a profile" {
    export PAWL_CONFIG=$BATS_TEST_TMPDIR/config
    printf '[down]\nurl = redis://127.0.0.1:1\n' >"$PAWL_CONFIG"
    run -120 pawl demo -u @down
}

@test "the demo ignores PAWL_URL and reports a wrong address or demo name" {
    run --separate-stderr -0 env PAWL_URL=redis://127.0.0.1:1 "$PAWL_BIN" demo
    # A refused connection must fail without the 60 s wait for the lock.
    run --separate-stderr -120 timeout 30 "$PAWL_BIN" demo -u redis://127.0.0.1:1
    assert_stderr_contains "127.0.0.1"
    run --separate-stderr -125 pawl demo vampire
    assert_stderr_contains "no demo 'vampire'"
}

@test "the demo uses colors only on a terminal and respects NO_COLOR" {
    TERM=xterm run -0 in_terminal "'$PAWL_BIN' demo"
    assert_output_contains $'\e[32mREFUSED\e[0m'
    assert_output_contains $'\e[31maccepted\e[0m'
    TERM=xterm NO_COLOR=1 run -0 in_terminal "'$PAWL_BIN' demo"
    [[ $output != *$'\e['* ]]
    run -0 pawl demo
    [[ $output != *$'\e['* ]]
}

@test "pawl demo removes its temporary files after a signal" {
    cd "$BATS_TEST_TMPDIR" && mkdir tmp
    for signal in INT TERM QUIT; do
        : >out
        env --default-signal=INT,QUIT TMPDIR="$PWD/tmp" "$PAWL_BIN" demo >out 2>err 3>&- &
        pid=$!
        wait_until 20 grep -q "acquires the lock" out
        kill -$signal $pid
        wait $pid && status=0 || status=$?
        [ "$status" -gt 128 ] || [ "$status" = 0 ] # the demo may finish before the signal
        [ -z "$(ls -A tmp)" ]
    done
}
