# Tests pawl hold in the foreground, where it prints events until stdin ends or a signal arrives.
load helper
load hold
setup() { pawl_setup; mkdir "$BATS_TEST_TMPDIR/locks"; }
teardown() { [ -z "${HOLD_PID:-}" ] || kill "$HOLD_PID" 2>/dev/null || true; }

@test "hold releases the lock when stdin ends" {
    start_hold nightly
    next_event granted
    jq -e '.name == "nightly" and (.token | type == "string" and test("^[0-9]+$")) and .remaining_ms == null and
           .shared == false and (.time | endswith("Z"))' <<<"$line"
    token=$(jq -r .token <<<"$line")
    run -0 pawl who -q nightly
    close_stdin
    next_event released
    jq -e --arg token "$token" '.token == $token and .confirmed == true and .held_ms >= 0' <<<"$line"
    exits_with 0
    run -1 pawl who -q nightly
}

@test "stdout contains only JSON lines, even with -v" {
    run --separate-stderr -0 pawl hold -v n < <(:)
    [ "${#lines[@]}" = 2 ]
    [ "$(jq -r .event <<<"$output" | tr '\n' ' ')" = "granted released " ]
    assert_stderr_contains "pawl: n: url file:$BATS_TEST_TMPDIR/locks (from PAWL_URL)"
}

@test "with /dev/null, a file or no stdin, the lock is held until a signal" {
    cd "$BATS_TEST_TMPDIR"
    touch empty
    for input in '</dev/null' '<empty' '<&-'; do
        rm -f events
        eval "\"\$PAWL_BIN\" hold n $input >events 3>&- &"
        pid=$! HOLD_PID=$!
        wait_until 20 grep -q granted events
        run -124 pawl run -w 0.3 n true
        kill "$pid"
        exits_with 0
        jq -e 'select(.event == "released").message == "SIGTERM"' events
    done
}

@test "hold releases the lock when its caller closes a socket with unread events" {
    python3 - <<'EOF'
import os, socket, subprocess
caller, stream = socket.socketpair()
hold = subprocess.Popen([os.environ["PAWL_BIN"], "hold", "n"], stdin=stream, stdout=stream)
caller.recv(1)
caller.close()
try:
    assert hold.wait(30) == 0
finally:
    hold.kill()
EOF
}

@test "data on stdin is ignored" {
    start_hold n
    next_event granted
    printf 'some\nlines\n' >&"$in"
    run -0 pawl who -q n
    kill -TERM "$pid"
    exits_with 0
}

@test "hold exits with 123, 124 or the code of -E if the lock is busy" {
    start_hold n --label 'deep sea'
    next_event granted
    run --separate-stderr -123 pawl hold -q -n n < <(:)
    jq -e '.event == "failed" and .code == "busy" and (.message | test("held by pawl \\(pid [0-9]+, "))' <<<"$output"
    [ -z "$stderr" ]
    run --separate-stderr -123 pawl hold --nb n < <(:)
    assert_stderr_contains "pawl: n: busy, held by pawl (pid $pid"
    run -123 pawl hold -w 0 n < <(:)
    run -7 pawl hold -n -E 7 n < <(:)
    run --separate-stderr -124 pawl hold -w 3 n </dev/null
    [ "$(jq -r .event <<<"$output" | tr '\n' ' ')" = "waiting failed " ]
    jq -es '.[1].code == "timeout"' <<<"$output"
    kill -TERM "$pid"
    exits_with 0
}

@test "a waiter reports the holder and acquires the lock after its release" {
    start_hold n
    next_event granted
    mkfifo "$BATS_TEST_TMPDIR/fifo"
    "$PAWL_BIN" hold n <"$BATS_TEST_TMPDIR/fifo" >"$BATS_TEST_TMPDIR/second" 3>&- &
    second=$!
    exec {hold_open}>"$BATS_TEST_TMPDIR/fifo"
    wait_until 10 grep -q waiting "$BATS_TEST_TMPDIR/second"
    jq -e --arg pid "$pid" '.event == "waiting" and (.message | contains("held by pawl (pid " + $pid))' "$BATS_TEST_TMPDIR/second"
    [ "$(pawl who --json n | jq -c '[.waiters[].pid]')" = "[$second]" ]
    close_stdin
    exits_with 0
    wait_until 10 grep -q '"granted"' "$BATS_TEST_TMPDIR/second"
    exec {hold_open}>&-
    wait "$second"
}

@test "SIGINT, SIGTERM and SIGHUP release the lock" {
    for signal in INT TERM HUP; do
        start_hold n
        next_event granted
        kill -$signal "$pid"
        next_event released
        jq -e --arg text "SIG$signal" '.message == $text' <<<"$line"
        exits_with 0
        run -1 pawl who -q n
    done
}

@test "a signal from another process is a loss while the caller keeps stdin open" {
    start_hold n
    next_event granted
    sh -c "kill $pid"
    next_event lost
    exits_with 122
    run -1 pawl who -q n
}

@test "SIGINT and SIGTERM cancel a wait with exit codes 130 and 143" {
    start_hold n
    next_event granted
    for pair in INT:130 TERM:143; do
        mkfifo "$BATS_TEST_TMPDIR/fifo"
        env --default-signal=INT "$PAWL_BIN" hold n <"$BATS_TEST_TMPDIR/fifo" >"$BATS_TEST_TMPDIR/second" 3>&- &
        second=$!
        exec {hold_open}>"$BATS_TEST_TMPDIR/fifo"
        wait_until 10 grep -q waiting "$BATS_TEST_TMPDIR/second"
        kill -"${pair%:*}" "$second"
        code=0
        wait "$second" || code=$?
        [ "$code" = "${pair#*:}" ]
        jq -es '.[1].event == "cancelled"' "$BATS_TEST_TMPDIR/second"
        [ "$(pawl who --json n | jq -c .waiters)" = "[]" ]
        exec {hold_open}>&-
        rm "$BATS_TEST_TMPDIR"/{fifo,second}
    done
    kill -TERM "$pid"
    exits_with 0
}

@test "EOF on stdin cancels a wait with exit code 125" {
    start_hold n
    next_event granted
    run --separate-stderr -125 pawl hold n < <(:)
    [ "$(jq -r .event <<<"$output" | tr '\n' ' ')" = "waiting cancelled " ]
    kill -TERM "$pid"
    exits_with 0
}

# Guarantees: file-2
@test "a stopped holder keeps a file lock beyond the ttl" {
    start_hold -t 500ms n
    next_event granted
    kill -STOP "$pid"
    run -124 pawl run -w 2s n true # four times the ttl
    kill -CONT "$pid"
    run -123 pawl run -n n true
    close_stdin
    next_event released
    jq -e '.confirmed == true' <<<"$line"
    exits_with 0
}

@test "SIGKILL frees a file lock" {
    start_hold n
    next_event granted
    kill -KILL "$pid"
    exits_with 137
    run -0 pawl hold -n n < <(:)
}

@test "hold releases the lock and exits with 125 if stdout is not writable" {
    run -125 timeout 60 bash -c 'exec "$0" hold n </dev/null >/dev/full' "$PAWL_BIN"
    run -1 pawl who -q n
}

@test "the reader may close stdout after the granted event" {
    mkfifo "$BATS_TEST_TMPDIR/fifo"
    "$PAWL_BIN" hold n 3>&- </dev/null > >(read -r line; exec <&-; echo "$line" >"$BATS_TEST_TMPDIR/fifo") &
    pid=$!
    read -rt 20 line <"$BATS_TEST_TMPDIR/fifo"
    [ "$(jq -r .event <<<"$line")" = granted ]
    kill -TERM "$pid"
    exits_with 0
    run -1 pawl who -q n
}

@test "exceeding --max-hold reports a loss and exits with 122" {
    began=$(date +%s%3N)
    start_hold --max-hold 2s n
    next_event granted
    next_event lost
    jq -e '.code == "lost" and .held_ms > 0' <<<"$line"
    [ $(($(date +%s%3N) - began)) -ge 1990 ]
    exits_with 122
    grep -q '^pawl: n: LOST: ' "$BATS_TEST_TMPDIR/stderr"
    run -1 pawl who -q n
}

@test "a lock that is already lost is not announced as granted" {
    cd "$BATS_TEST_TMPDIR"
    start_hold n
    next_event granted

    # A full pipe blocks the waiter at its first event, while its lock is granted and lost.
    mkfifo events
    exec {writer}<>events {reader}<events
    run -1 dd if=/dev/zero of=events oflag=nonblock
    "$PAWL_BIN" hold --max-hold 100ms n </dev/null >events 3>&- {writer}>&- {reader}<&- &
    waiter=$!
    listed() { pawl who --json n | jq -e "any(.$1[]; .pid == $waiter)"; }
    wait_until 20 listed waiters
    exec {writer}>&-
    run -124 pawl run -w 0.5 n true
    kill "$pid"
    exits_with 0
    pawl run -w 60 n true # is granted after the waiter's --max-hold

    [ "$(tr -d '\0' <&"$reader" | jq -r .event | xargs)" = "waiting lost" ]
    pid=$waiter
    exits_with 122
}

@test "a shared hold admits other shared holds and blocks an exclusive one" {
    start_hold -s n
    next_event granted
    jq -e '.shared == true' <<<"$line"
    run -0 pawl hold -n -s n < <(:)
    run -123 pawl hold -n n < <(:)
    run -123 pawl hold -n -s -x n < <(:)
    kill -TERM "$pid"
    exits_with 0
}

@test "a name after -- may begin with a dash" {
    run -0 pawl hold -- -v- < <(:)
    jq -es '.[0].name == "-v-"' <<<"$output"
}

@test "an invalid argument is named in the error, and no lock file is created" {
    for bad in --ttl=0 --ttl=-1 --ttl=1ms '--ttl=1 fortnight' --ttl=25h --ttl=inf --ttl=9223372036854775807 --ttl= \
        --wait=soon --max-hold=1ms -E=x -E300 --for=fun; do
        run --separate-stderr -125 pawl hold "$bad" n < <(:)
        assert_stderr_contains "pawl: hold: ${bad:0:2}"
        assert_stderr_contains "must be "
    done
    run --separate-stderr -125 pawl hold < <(:)
    assert_stderr_contains "hold: NAME is missing"
    run --separate-stderr -125 pawl hold a b < <(:)
    assert_stderr_contains "extra operand 'b'"
    [ -z "$(ls -A "$BATS_TEST_TMPDIR/locks")" ]
}

@test "invalid names are rejected, and unusual names stay inside the lock directory" {
    for name in '' $'a\xff' "$(printf 'x%.0s' {1..513})"; do
        run --separate-stderr -125 pawl hold "$name" < <(:)
        jq -e '.event == "failed" and .code == "invalid"' <<<"$output"
    done
    [ -z "$(ls -A "$BATS_TEST_TMPDIR/locks")" ]
    for name in /no/such/file .. . $'new\nline' "$(printf 'x%.0s' {1..512})" 'ä€😀'; do
        run -0 pawl hold "$name" < <(:)
        [ "$(jq -rs '.[0].name' <<<"$output")" = "$name" ]
    done
    [ "$(ls "$BATS_TEST_TMPDIR" | grep -v '^separate-stderr')" = "$(printf 'home\nlocks\nno-config')" ]
}

@test "hold refuses a file that is not a lock file and leaves it unchanged" {
    echo precious >"$BATS_TEST_TMPDIR/locks/report.txt"
    before=$(stat -c '%i %s %Y %a' "$BATS_TEST_TMPDIR/locks/report.txt")
    run --separate-stderr -119 pawl hold report.txt < <(:)
    assert_stderr_contains "report.txt"
    [ "$(cat "$BATS_TEST_TMPDIR/locks/report.txt")" = precious ]
    [ "$(stat -c '%i %s %Y %a' "$BATS_TEST_TMPDIR/locks/report.txt")" = "$before" ]
}

@test "a missing lock directory exits with 125" {
    run --separate-stderr -125 pawl hold -u "file:$BATS_TEST_TMPDIR/nowhere" n < <(:)
    assert_stderr_contains "$BATS_TEST_TMPDIR/nowhere"
    jq -e '.code == "denied"' <<<"$output"
}
