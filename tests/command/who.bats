# Tests pawl who and pawl ls.
load helper

setup() {
    pawl_setup
    mkdir "$BATS_TEST_TMPDIR/locks"
    handles=()
}

# Stop the waiters first, so that none of them acquires a released lock.
teardown() {
    for pid in $(pawl ls --json | jq '.waiters[].pid // empty'); do kill -TERM "$pid" || true; done
    for handle in "${handles[@]}"; do pawl release "$handle" 2>/dev/null || true; done
}

hold() { handles+=("$(pawl hold -d "$@")"); }

start_waiter() {
    "$PAWL_BIN" hold -d "$@" 3>&- >/dev/null 2>&1 &
}

has_waiters() { pawl who --json "$1" | jq -e ".waiters | length == $2"; }

@test "who exits 0 if the lock is held, 1 if it finds no holder and 125 if that is unknown" {
    run --separate-stderr -1 pawl who n
    [ "$output" = "n has no pawl holder (file:$BATS_TEST_TMPDIR/locks); see lslocks(8) for other programs" ]
    hold n
    run --separate-stderr -0 pawl who n
    [ -z "$stderr" ]
    run --separate-stderr -125 pawl who -u "file:$BATS_TEST_TMPDIR/nowhere" n
    [ -z "$output" ]
    assert_stderr_contains "pawl: n: "
    run --separate-stderr -125 pawl ls -u "file:$BATS_TEST_TMPDIR/nowhere"
    [ -z "$output" ]
    assert_stderr_contains "nowhere"
}

@test "a stopped waiter whose turn has come is named as the holder" {
    hold n
    start_waiter --label paused n
    wait_until 30 has_waiters n 1
    waiter=$(pawl who --json n | jq '.waiters[0].pid')
    kill -STOP "$waiter"
    wait_until 30 grep -q '^State:.T' "/proc/$waiter/status"
    pawl release "${handles[0]}"

    run -123 pawl run -v -n n true
    refused=$output
    run -124 pawl run -v -w 100ms n true
    kill -KILL "$waiter"
    [[ $refused == *"(pid $waiter"* ]]
    assert_output_contains "(pid $waiter"
}

@test "who prints the holder's process, label, start time and token" {
    hold --label 'nightly backup' n
    run -0 pawl who n
    pid=${handles[0]%-*} token=$(pawl who --json n | jq -r '.holders[0].token')
    [[ ${lines[0]} =~ ^"n "\ +"file:$BATS_TEST_TMPDIR/locks"$ ]]
    [[ ${lines[1]} =~ ^"  held by   pawl (pid $pid, $(id -un)@$(hostname), \"nightly backup\")"$ ]]
    [[ ${lines[2]} =~ ^"  since     "[0-9]{2}:[0-9]{2}:[0-9]{2}\ +[0-9]+" "(ms|s)" ago"$ ]]
    [ "${lines[3]}" = "  token     $token" ]
    [ "${#lines[@]}" = 4 ]
}

@test "who lists waiters in queue order with their positions" {
    hold n
    start_waiter --label one n
    wait_until 10 has_waiters n 1
    start_waiter --label two n
    wait_until 10 has_waiters n 2
    run -0 pawl who n
    [[ ${lines[4]} == "  waiting   1  pawl "*'"one"'* ]]
    [[ ${lines[5]} == "            2  pawl "*'"two"'* ]]
    [ "$(pawl who --json n | jq -c '[.waiters[].label]')" = '["one","two"]' ]
    [ "$(pawl ls | awk '{print $1, $6}')" = "n 2" ]
}

@test "who --json uses null for unknown values and strings for tokens" {
    hold n
    run -0 pawl who --json n
    [ "${#lines[@]}" = 1 ]
    jq -e --arg url "file:$BATS_TEST_TMPDIR/locks" --arg user "$(id -un)" --arg host "$(hostname)" '
        .name == "n" and .url == $url and .held == true and .waiters == [] and (.holders | length) == 1 and
        (.holders[0] | .command == "pawl" and .user == $user and .host == $host and .label == null and .shared == false and
                       (.token | type) == "string" and .remaining_ms == null and (.since | test("^20..-..-..T..:..:..[.]...Z$")))
        ' <<<"$output"
    run -1 pawl who --json free
    jq -e '.held == null and .holders == []' <<<"$output"
}

@test "who never calls a file free that flock(1) may hold" {
    file=$BATS_TEST_TMPDIR/locks/mine
    exec {held}>"$file"
    flock "$held"
    run -1 pawl who mine
    [[ $output == "mine has no pawl holder "*"lslocks(8)"* ]]
    run -1 pawl who -u file: "$file"
    [[ $output == "$file has no pawl holder of this user "*"lslocks(8)"* ]]
    run -1 pawl who --json -u file: "$file"
    jq -e '.held == null' <<<"$output"

    echo 4711 >"$file" # another program's content
    run -1 pawl who mine
    run -0 pawl ls
    run --separate-stderr -119 pawl run -n mine true
    exec {held}<&-
    run -1 pawl who mine
}

@test "who reports a pawl holder even if its file was overwritten" {
    mkfifo "$BATS_TEST_TMPDIR/end"
    "$PAWL_BIN" run n sh -c 'touch "$1/up"; read -r _ <"$1/end"' sh "$BATS_TEST_TMPDIR" 3>&- &
    holder=$!
    wait_until 10 test -e "$BATS_TEST_TMPDIR/up"
    echo overwritten >"$BATS_TEST_TMPDIR/locks/n"
    run -0 pawl who n
    echo >"$BATS_TEST_TMPDIR/end"
    wait "$holder" || true
}

@test "shared holders are counted" {
    hold -s n
    hold -s n
    run -0 pawl who n
    [ "$(grep -c 'held by .*(shared)$' <<<"$output")" = 2 ]
    [ "$(pawl ls | wc -l)" = 1 ]
    [[ $(pawl ls | awk '{print $3}') == "pawl("*")+1" ]]
}

@test "who and ls escape terminal control characters in names" {
    name=$'a\u009b31m\u202eb\e[0m'
    hold "$name"
    for subcommand in ls "ls --json" "who $name" "who --json $name"; do
        run -0 pawl $subcommand
        [[ $output == *31m* && $output != *[$'\e\u009b\u202e']* ]]
    done
    [[ $(pawl ls) == "a%C2%9B31m%E2%80%AEb%1B[0m "* ]]
}

@test "who -q prints nothing and sets the exit code" {
    run -1 pawl who -q n
    [ -z "$output" ]
    hold n
    run -0 pawl who -q n
    [ -z "$output" ]
}

@test "ls prints one sorted line per lock and encodes whitespace" {
    run -0 pawl ls
    [ -z "$output" ]
    hold zebra
    hold 'a b%c'
    hold $'new\nline'
    run -0 pawl ls
    [ "${#lines[@]}" = 3 ]
    [ "$(awk '{print NF}' <<<"$output" | sort -u)" = 6 ]
    [ "$(awk '{print $1}' <<<"$output" | tr '\n' ' ')" = "a%20b%25c new%0Aline zebra " ]
    [ "$(awk '$1 == "zebra" {print $2}' <<<"$output")" = "$(pawl who --json zebra | jq -r '.holders[0].token')" ]
    [[ $(awk '$1 == "zebra" {print $3}' <<<"$output") == "pawl(${handles[0]%-*},$(id -un)@$(hostname))" ]]
    [[ $(awk '$1 == "zebra" {print $4, $5, $6}' <<<"$output") =~ ^[0-9]+\.[0-9]s" - 0"$ ]]
    run -0 pawl ls --json
    [ "$(jq -r .name <<<"$output" | tr '\n' '|')" = $'a b%c|new|line|zebra|' ]
}

@test "ls prints a header on a terminal" {
    hold n
    run -0 in_terminal "$PAWL_BIN ls"
    [[ ${lines[0]} =~ ^NAME\ +TOKEN\ +HELD-BY\ +FOR\ +LEFT\ +WAITING ]]
    [[ ${lines[1]} =~ ^n\  ]]
}

@test "who and ls neither create nor block locks" {
    run -1 pawl who n
    run -0 pawl ls
    [ "$(ls -A "$BATS_TEST_TMPDIR/locks" | grep -vc '^\.')" = 0 ]
    hold n
    for _ in {1..20}; do pawl who -q n; done
    pawl release "${handles[0]}"
    handles=()
    run -0 pawl hold -n n < <(:)
}

@test "who and ls report invalid arguments" {
    run --separate-stderr -125 pawl who
    assert_stderr_contains "who: NAME is missing"
    run --separate-stderr -125 pawl who a b
    assert_stderr_contains "extra operand 'b'"
    run --separate-stderr -125 pawl ls a
    assert_stderr_contains "extra operand 'a'"
    run --separate-stderr -125 pawl who -u invalid n
    assert_stderr_contains "the URL has no scheme"
    run --separate-stderr -125 pawl who -u file:x?zebra=1 n
    assert_stderr_contains "zebra"
    run --separate-stderr -125 pawl who -u gopher://h n
    assert_stderr_contains "gopher"
    run --separate-stderr -125 pawl who ''
}

@test "who and ls report a closed stdout" {
    hold n
    for subcommand in 'who n' ls; do
        status=0
        "$PAWL_BIN" $subcommand >&- 2>"$BATS_TEST_TMPDIR/stderr" || status=$?
        [ "$status" = 125 ]
        grep "cannot write to stdout" "$BATS_TEST_TMPDIR/stderr"
    done
    "$PAWL_BIN" who -q n >&-
}
