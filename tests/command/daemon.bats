# Tests pawl hold -d and pawl release.
load helper
setup() { pawl_setup; mkdir "$BATS_TEST_TMPDIR/locks"; handle=; }
teardown() { [ -z "$handle" ] || pawl release "$handle" 2>/dev/null || true; }
socket_dir() {
    [ "$(id -u)" != 0 ] || { echo /run/pawl-hold && return; }
    echo "$(getent passwd "$(id -u)" | cut -d: -f6)/.local/state/pawl-hold"
}

@test "hold -d prints a handle that release accepts once" {
    run --separate-stderr -0 pawl hold -d --label 'deep sea' n
    [[ $output =~ ^[0-9]+-[0-9a-f]{16}$ ]]
    [ -z "$stderr" ]
    handle=$output
    run -0 pawl who --json n
    jq -e --arg pid "${handle%-*}" '.holders[0] | (.pid | tostring) == $pid and .label == "deep sea"' <<<"$output"
    run --separate-stderr -0 pawl release "$handle"
    [ -z "$output$stderr" ]
    run -1 pawl who -q n
    wait_until 10 has_exited "${handle%-*}"
    run --separate-stderr -125 pawl release "$handle"
    assert_stderr_contains "there is no hold $handle"
}

@test "release prints the final event with --json, and a message with -v" {
    handle=$(pawl hold -d n)
    run --separate-stderr -0 pawl release --json "$handle"
    jq -e '.event == "released" and .name == "n" and .confirmed and (.token | type == "string") and .held_ms >= 0' <<<"$output"
    handle=$(pawl hold -d n)
    run --separate-stderr -0 pawl release -v "$handle"
    assert_stderr_contains "pawl: n: released: requested by pawl release"
}

@test "hold -d --json prints the handle, name and token" {
    run -0 pawl hold -d --json n
    handle=$(jq -r .handle <<<"$output")
    [ "$(jq -r .token <<<"$output")" = "$(pawl who --json n | jq -r '.holders[0].token')" ]
    [ "$(jq -r .name <<<"$output")" = n ]
}

@test "release works with an empty environment" {
    handle=$(pawl hold -d n)
    run -0 env -i "$PAWL_BIN" release "$handle"
    run -1 pawl who -q n
}

@test "the background process leaves the session, stdio and working directory" {
    cd "$BATS_TEST_TMPDIR"
    handle=$(pawl hold -d -u file:locks n)
    pid=${handle%-*}
    [ "$(ps -o sid= -p "$pid" | tr -d ' ')" = "$pid" ]
    for fd in 0 1 2; do [ "$(readlink "/proc/$pid/fd/$fd")" = /dev/null ]; done
    [ "$(readlink "/proc/$pid/cwd")" = / ]
    run -0 pawl who -q -u file:locks n
    run -0 pawl release "$handle"
    run -1 pawl who -q -u file:locks n
}

@test "the background process does not keep the calling script's descriptors open" {
    handle=$(
        exec 9>"$BATS_TEST_TMPDIR/fl" 8> >(cat >/dev/null)
        flock 9
        pawl hold -d n
    )
    run -0 flock -n "$BATS_TEST_TMPDIR/fl" true
    run -0 pawl release "$handle"
}

@test "hold -d on a busy lock fails and leaves no waiter" {
    handle=$(pawl hold -d n)
    run --separate-stderr -123 pawl hold -d -n n
    [ -z "$output" ]
    run -123 env --ignore-signal=CHLD "$PAWL_BIN" hold -d -n n
    run --separate-stderr -124 pawl hold -d -w 100ms -v n
    assert_stderr_contains "waited"
    [ "$(pawl who --json n | jq -c '[(.holders | length), (.waiters | length)]')" = "[1,0]" ]
}

@test "killing hold -d during the wait cancels the background waiter" {
    handle=$(pawl hold -d n)
    "$PAWL_BIN" hold -d n 3>&- >"$BATS_TEST_TMPDIR/out" &
    parent=$!
    wait_until 10 has_waiter n
    kill -KILL "$parent"
    wait_until 10 eval '! has_waiter n'
    [ ! -s "$BATS_TEST_TMPDIR/out" ]
}

@test "an interrupted release can be retried" {
    handle=$(pawl hold -d n)
    kill -STOP "${handle%-*}"
    wait_until 20 grep '^State:.T' "/proc/${handle%-*}/status"
    "$PAWL_BIN" release "$handle" 3>&- &
    release=$!

    # Once it has opened the directory, release sleeps only to wait for the reply.
    wait_until 20 sh -c "ls -l /proc/$release/fd | grep pawl-hold"
    wait_until 20 grep '^State:.S' "/proc/$release/status"
    kill "$release"
    wait "$release" || true
    kill -CONT "${handle%-*}"
    wait_until 10 has_exited "${handle%-*}"
    run --separate-stderr -0 pawl release --json "$handle"
    jq -e '.event == "released"' <<<"$output"
}

@test "after SIGTERM ends a hold, release reports the loss once" {
    handle=$(pawl hold -d n)
    kill -TERM "${handle%-*}"
    wait_until 10 has_exited "${handle%-*}"
    run --separate-stderr -122 pawl release --json "$handle"
    jq -e '.event == "lost" and (.message | test("SIGTERM"))' <<<"$output"
    run -125 pawl release "$handle"
}

@test "hold -d releases the lock and fails if it cannot print the handle" {
    run --separate-stderr -125 bash -c '"$0" hold -d n >/dev/full' "$PAWL_BIN"
    assert_stderr_contains "pawl: n: cannot write to stdout: No space left on device"
    [ "$(wc -l <<<"$stderr")" = 1 ]
    run -1 pawl who -q n
}

@test "uncollected results are deleted after a day" {
    handle=$(pawl hold -d n)
    kill -TERM "${handle%-*}"
    wait_until 10 has_exited "${handle%-*}"
    old=$(socket_dir)/1-0123456789abcdef.end
    touch -d '25 hours ago' "$old"
    run -122 pawl release "$handle"
    [ ! -e "$old" ]
}

@test "release exits with 122 and prints the reason if the lock was lost" {
    handle=$(pawl hold -d --max-hold 2s n)
    wait_until 10 has_exited "${handle%-*}"
    run --separate-stderr -122 pawl release "$handle"
    assert_stderr_contains "pawl: n: LOST: "
}

@test "release exits with 122 if the hold was killed" {
    handle=$(pawl hold -d n)
    kill -KILL "${handle%-*}"
    wait_until 10 has_exited "${handle%-*}"
    run --separate-stderr -122 pawl release "$handle"
    assert_stderr_contains "has died"
    run -125 pawl release "$handle"
}

@test "release exits with 125 if the hold does not respond" {
    full_only
    handle=$(pawl hold -d n)
    kill -STOP "${handle%-*}"
    run --separate-stderr -125 pawl release "$handle"
    kill -CONT "${handle%-*}"
    assert_stderr_contains "the hold $handle does not respond"
}

@test "release times out and keeps the socket when the listen backlog is full" {
    full_only
    handle=$(pawl hold -d n)
    kill -STOP "${handle%-*}"
    for i in 1 2 3 4 5 6 7 8; do
        timeout 100 "$PAWL_BIN" release "$handle" 2>"$BATS_TEST_TMPDIR/stderr$i" 3>&- &
        releases[i]=$!
    done
    for i in 1 2 3 4 5 6 7 8; do
        wait "${releases[i]}" && code=0 || code=$?
        [ "$code" = 125 ]
        grep "the hold $handle does not respond" "$BATS_TEST_TMPDIR/stderr$i"
    done
    [ -S "$(socket_dir)/$handle.sock" ]
    kill -CONT "${handle%-*}"
}

@test "release rejects malformed and unknown handles" {
    for bad in '' x ../../etc 1-2 4711-0123456789ABCDEF 4711-0123456789abcdef0 -- ; do
        run --separate-stderr -125 pawl release "$bad"
    done
    run --separate-stderr -125 pawl release ../x
    assert_stderr_contains "'../x' is not a handle"
    run --separate-stderr -125 pawl release 1-0123456789abcdef
    assert_stderr_contains "there is no hold 1-0123456789abcdef"
}

@test "only the owner can access the socket directory" {
    handle=$(pawl hold -d n)
    directory=$(socket_dir)
    [ "$(stat -c '%a %u' "$directory")" = "700 $(id -u)" ]
    [ -S "$directory/$handle.sock" ]
}

@test "a daemon hold outlives the shell that started it" {
    handle=$(bash -c '"$0" hold -d n' "$PAWL_BIN")
    run -0 pawl who -q n
}

@test "the documented trap releases the lock on exit and on signals, in sh and bash" {
    root=$BATS_TEST_DIRNAME/../..
    cd "$BATS_TEST_TMPDIR"
    PATH=$(dirname "$(realpath "$PAWL_BIN")"):$PATH
    sed -n '/^    handle=$(pawl hold -d report)/,/^$/p' "$root/docs/recipes.md" >script
    [ "$(wc -l <script)" = 3 ]
    echo 'touch held; [ "$1" = none ] || sleep 20 & wait' >>script
    for shell in sh bash; do
        for signal in none TERM HUP; do
            rm -f held
            "$shell" script "$signal" 3>&- &
            pid=$!
            wait_until 5 test -e held
            [ "$signal" = none ] || kill -s "$signal" "$pid"
            wait "$pid" && code=0 || code=$?
            [ "$code $signal" = "0 none" ] || [ "$code $signal" = "1 $signal" ]
            run -1 pawl who -q report
        done
    done
}
