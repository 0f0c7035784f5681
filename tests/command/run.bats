# Tests the exit codes, options, environment, descriptors and signal handling of pawl run.
load helper
setup() {
    pawl_setup
    mkdir "$BATS_TEST_TMPDIR/locks"
    cd "$BATS_TEST_TMPDIR"
    PAWL=$PAWL_BIN
}
teardown() {
    touch "$BATS_TEST_TMPDIR/free"
    [ -z "${pid:-}" ] || wait "$pid" || true
}

# start_holder NAME [OPTION...] holds the lock in the background until the file `free` appears.
# It sets $pid to the frontend's pid.
start_holder() {
    rm -f held free
    "$PAWL" run "${@:2}" "$1" sh -c 'touch held; until [ -e free ]; do sleep 0.02; done' 3>&- &
    pid=$!
    wait_until 5 test -e held
}
release_holder() { touch free; wait "$pid"; pid=; }

# Guarantees: run-1
@test "run exits with the status of the command" {
    for code in 0 1 3 7 119 122 123 125 255; do run "-$code" pawl run n sh -c "exit $code"; done
    run -137 pawl run n sh -c 'kill -9 $$'
    run -143 pawl run n sh -c 'kill -TERM $$'
    run -134 pawl run n sh -c 'ulimit -c 0; kill -ABRT $$'
}

@test "a missing command exits with 127, and a non-executable one with 126" {
    run --separate-stderr -127 pawl run n no-such-command
    assert_stderr_contains "pawl: n: cannot run no-such-command: No such file or directory"
    printf 'data\n' >data
    run --separate-stderr -126 pawl run n ./data
    assert_stderr_contains "Permission denied"
    run -126 pawl run n /
    printf '#!/no/such/interpreter\n' >script
    chmod +x script
    run -127 pawl run n ./script
    printf 'echo without shebang\n' >script
    run -0 pawl run n ./script
    [ "$output" = "without shebang" ]
}

@test "all arguments after NAME are passed to the command" {
    printf '#!/bin/sh\nprintf "<%%s>" "$@"\n' >git
    chmod +x git
    PATH=$PWD:$PATH run -0 pawl run nightly git log -- file
    [ "$output" = "<log><--><file>" ]
    PATH=$PWD:$PATH run -0 pawl run nightly -- git -n -c --help -- x
    [ "$output" = "<-n><-c><--help><--><x>" ]
    PATH=$PWD:$PATH run -0 pawl run nightly git -n 5 --version -c
    [ "$output" = "<-n><5><--version><-c>" ]
    printf 'a\nx\n' >f
    run -0 pawl run n grep -v x f
    [ "$output" = a ]
    run -0 pawl run -- -name echo '$HOME'
    [ "$output" = '$HOME' ]
    run --separate-stderr -127 pawl run n -- -- true
    assert_stderr_contains "cannot run --:"
    run --separate-stderr -125 pawl run n -w 5 true
    assert_stderr_contains "options of pawl run must come before NAME"
}

@test "-c runs one string with SHELL, or with /bin/sh by default" {
    SHELL=$BASH run -0 pawl run n -c '[[ a == a ]] && echo "$0"'
    [ "$output" = "$BASH" ]
    run -0 env -u SHELL "$PAWL" run n -c 'echo "$0"'
    [ "$output" = /bin/sh ]
    SHELL= run -3 pawl run n -c 'echo "$0 a  b"; exit 3'
    [[ $output == *"a  b" ]]
    run --separate-stderr -125 pawl run n -c
    assert_stderr_contains "-c needs a command string"
    run --separate-stderr -125 pawl run n -c 'echo a' b
    assert_stderr_contains "-c takes one string; extra operand 'b'"
    run -0 pawl run n --command 'echo $((2 + 3))'
    [ "$output" = 5 ]
    run --separate-stderr -125 pawl run n --command
    assert_stderr_contains "--command needs a command string"
}

@test "an invalid argument is named in the error, and the command does not run" {
    for options in --no-such -Z "--ttl=1 fortnight" "--on-lost never" "--seal . -s" "--grace -1" "-E 256" "--hold-at-least x" \
        "--max-hold 0" "--ttl 0" "--ttl -1" "--ttl inf" "--ttl 292y" "--ttl 9223372036854775807" "--ttl 1ms" "--ttl 25h" \
        "--hold-at-least 2s --max-hold 1s"; do
        if [[ $options == *=* ]]; then words=("$options"); else read -ra words <<<"$options"; fi
        run --separate-stderr -125 pawl run "${words[@]}" n touch ran
        case $options in *=*) assert_stderr_contains "1 fortnight" ;; *) assert_stderr_contains "${words[0]#-}" ;; esac
        [ ! -e ran ]
    done
    run --separate-stderr -125 pawl run
    assert_stderr_contains "NAME is missing"
    run --separate-stderr -125 pawl run n
    assert_stderr_contains "a command is missing"
    run --separate-stderr -125 pawl run n --
    assert_stderr_contains "a command is missing"
    run --separate-stderr -125 pawl run --wiat 1 n touch ran
    assert_stderr_contains "did you mean --wait?"
    run --separate-stderr -125 pawl run "" touch ran
    [ ! -e ran ]
}

@test "PAWL_NAME, PAWL_TOKEN and PAWL_ENCLOSING describe the new grant" {
    PAWL_NAME=old PAWL_TOKEN=1 run -0 pawl run nightly sh -c 'echo "$PAWL_NAME $PAWL_TOKEN"; echo "$PAWL_ENCLOSING"'
    [[ ${lines[0]} =~ ^nightly\ [0-9]{10,16}$ ]]
    [[ ${lines[1]} == ${lines[0]#nightly }",x,"*",nightly" ]]
    first=${lines[0]#nightly }
    run -0 pawl run nightly sh -c 'echo $PAWL_TOKEN'
    [ "$output" -gt "$first" ]
}

@test "run fails instead of deadlocking when an ancestor holds the lock" {
    run --separate-stderr -125 timeout 20 "$PAWL" run outer "$PAWL" run inner "$PAWL" run outer touch ran
    assert_stderr_contains "pawl: outer: this process already runs under this lock"
    [ ! -e ran ]
    run -0 timeout 20 "$PAWL" run -s n "$PAWL" run -s n echo both
    [ "$output" = both ]
    run -125 timeout 20 "$PAWL" run -s n "$PAWL" run n touch ran
    run -0 timeout 20 "$PAWL" run a "$PAWL" run b echo inner
    # Stale and malformed entries in PAWL_ENCLOSING are ignored.
    chain=$(pawl run n sh -c 'echo "$PAWL_ENCLOSING"')
    PAWL_ENCLOSING=$chain run -0 timeout 20 "$PAWL" run n echo free
    PAWL_ENCLOSING="not a, valid,entry" run -0 timeout 20 "$PAWL" run n echo free
}

@test "hold fails instead of deadlocking when an ancestor holds the lock" {
    for option in "" -d -s; do
        run --separate-stderr -125 timeout 20 "$PAWL" run n "$PAWL" hold $option n </dev/zero
        assert_stderr_contains "pawl: n: this process already runs under this lock"
    done
    run -0 timeout 20 "$PAWL" run n "$PAWL" hold m < <(:)
    run -0 timeout 20 "$PAWL" run -s n "$PAWL" hold -s n < <(:)
}

@test "nesting is detected through different paths to the same directory" {
    mkdir -p locks other
    ln -s locks link
    for url in file:link "file:$PWD/other/../locks" "file:///$PWD/locks/"; do
        run --separate-stderr -125 pawl run -u "file:locks" n -- "$PAWL" run -u "$url" n -- true
        assert_stderr_contains "already runs under this lock"
    done
    run -0 pawl run -u file:locks n -- "$PAWL" run -u file:other n -- true
}

@test "run, hold and fence reject a mem: URL" {
    run --separate-stderr -125 pawl fence show mem:
    assert_stderr_contains "no fences on 'mem:'"
    run -125 pawl hold -u mem: --max-hold 1s n
    run --separate-stderr -125 pawl run -u mem: n touch ran
    assert_stderr_contains "pawl: n: cannot use mem: (from -u), because its locks do not exclude other processes"
    [ ! -e ran ]
}

@test "-n overrides -w in either order, as in flock" {
    start_holder n
    for options in "-n -w 60" "-w 60 -n"; do
        # shellcheck disable=SC2086
        run -123 timeout 20 "$PAWL" run $options n touch ran
    done
    [ ! -e ran ]
}

# Guarantees: run-1
@test "a busy lock exits with 123, 124 or the code of -E, and a timeout names the holder" {
    start_holder n
    for flag in -n --nb --nonblock --nonblocking; do
        run --separate-stderr -123 pawl run $flag n touch ran
        [ -z "$stderr" ]
    done
    for flag in "-w 0.1" "--wait 50ms" "--timeout=0.1s"; do
        run --separate-stderr -124 pawl run $flag n touch ran
        [ "${#stderr_lines[@]}" = 1 ]
        assert_stderr_contains "held by sh (pid "
        run --separate-stderr -124 pawl run -q $flag n touch ran
        [ -z "$stderr" ]
    done
    run -9 pawl run -n -E 9 n touch ran
    run -9 pawl run -w 0.1 --conflict-exit-code 9 n touch ran
    run --separate-stderr -123 "$PATIENT_PAWL" run -v -n n touch ran
    [[ $stderr =~ "pawl: n: busy, held by sh (pid "[0-9]+", ".*") for "[0-9]+" "m?s ]]
    run --separate-stderr -124 "$PATIENT_PAWL" run -v -w 0.1 n touch ran
    [[ $stderr =~ "pawl: n: waited "[0-9]+" "m?"s, held by sh (pid " ]]
    run -123 pawl run -w 0 n touch ran
    [ ! -e ran ]
    release_holder
    run -0 pawl run -n -E 9 n true
    run -5 pawl run -E 9 n sh -c 'exit 5'
}

@test "a timeout shows the holder's host, label and age, also for a uid without a name" {
    mkdir nameless
    export PAWL_URL=file:$PWD/nameless
    for waiter in "run -w 0.1 n true" "run -w 0.1 --also n a true" "hold -w 0.1 n" "hold -d -w 0.1 --also n a"; do
        run --separate-stderr -124 unshare --map-user=54321 "$PAWL" run --label why n \
            env -u PAWL_ENCLOSING "$PATIENT_PAWL" $waiter </dev/null
        [[ $stderr == *"waited "*", held by "*" (pid "*", $(hostname), \"why\") for "* ]]
    done
}

@test "on a terminal, a busy lock prints one line that names the holder" {
    start_holder n
    run -0 in_terminal "$PAWL run -n n true; echo code \$?"
    [ "${#lines[@]}" = 2 ]
    [[ ${lines[0]} == "pawl: n: "*"held by sh (pid "* ]]
    [[ ${lines[1]} == "code 123"* ]]
    run -0 in_terminal "$PAWL run -q -n n true; echo code \$?"
    [ "${#lines[@]}" = 1 ]
}

@test "the status line is truncated to the width of the terminal" {
    start_holder n
    in_terminal "stty cols 56; $PAWL run n true" >screen 3>&- &
    waiter=$!
    wait_until 60 grep 'held by sh' screen
    release_holder
    wait "$waiter"

    drawn=$(tr '\r' '\n' <screen | grep 'held by sh' | head -1 | sed 's/\x1b\[K//')
    [[ $drawn == "pawl: n: waiting "*"held by sh"*... ]]
    [ "${#drawn}" = 55 ]
}

@test "a shared lock is compatible only with other shared locks" {
    start_holder n -s
    run -0 pawl run -n -s n echo too
    run -123 pawl run -n n echo no
    run -123 pawl run -n -x n echo no
    run -123 pawl run -n -e n echo no
    release_holder
    start_holder n -x
    run -123 pawl run -n --shared n echo no
}

@test "each flock option is accepted or rejected with an explanation" {
    run -0 pawl run -o --close n true
    for option in -F --no-fork --unlock; do
        run --separate-stderr -125 pawl run "$option" n true
        assert_stderr_contains "unlike flock"
    done

    start_holder n -s
    run -0 pawl run -n -x -s n true
    run -123 pawl run -n -s -x n true
}

@test "systemd's pid variables are changed to the pid of the command" {
    for name in LISTEN_PID WATCHDOG_PID SYSTEMD_EXEC_PID; do
        for subcommand in "run n" "fence exec . --lock n --token 1 --"; do
            run -0 sh -c "$name=\$\$ exec \"\$@\"" - "$PAWL" $subcommand sh -c "[ \$$name = \$\$ ]"
            run -0 env "$name=1" "$PAWL" $subcommand sh -c "[ \$$name = 1 ]"
        done
    done
}

@test "an alarm that was set before pawl started ends the command" {
    run -142 perl -e 'alarm 1; exec @ARGV' "$PAWL" run n sleep 20
}

@test "each signal reaches the command once" {
    for sig in TERM INT HUP QUIT USR1 USR2 WINCH ALRM CONT ABRT SEGV BUS FPE ILL TRAP SYS PIPE RTMIN; do
        rm -f ready got
        # A shell starts background jobs with SIGINT and SIGQUIT ignored, so reset them.
        env --default-signal setsid --fork --wait "$PAWL" run n bash -c '
            tail -f /dev/null & # read -t would mistake SIGALRM for its own timeout
            trap "echo $1 >>got; kill -9 $!; exit 9" $1
            echo $PPID >ready
            while :; do wait $!; done' - "$sig" 3>&- &
        waiter=$!
        wait_until 5 test -s ready
        frontend=$(ps -o ppid= -p "$(cat ready)")
        kill -"$sig" $frontend
        wait "$waiter" && code=0 || code=$?
        [ "$code $(cat got)" = "9 $sig" ] || { echo "$sig: exit $code, got $(cat got)" && return 1; }
    done
}

@test "SIGTERM removes a waiter from the queue, and it exits with 143" {
    start_holder n
    "$PAWL" run n touch never 3>&- &
    waiter=$!
    wait_until 5 has_waiter n
    kill "$waiter"
    wait "$waiter" && code=0 || code=$?
    [ "$code" = 143 ]
    release_holder
    run -0 pawl run -w 20 n echo next
    [ ! -e never ]
}

@test "a stopped waiter does not block the queue, and runs after SIGCONT" {
    start_holder n
    "$PAWL" run n touch stopped 3>&- &
    job=$!
    wait_until 5 has_waiter n
    kill -STOP "$job"
    wait_until 20 grep -q '^State:.T' "/proc/$job/status"
    release_holder
    run -0 pawl run -w 20 n touch next
    [ ! -e stopped ]
    kill -CONT "$job"
    wait "$job"
    [ -e stopped ]
}

@test "without a terminal, a waiter logs the holder only with -v" {
    start_holder n
    "$PAWL" run -v n touch ran 2>stderr 3>&- &
    "$PAWL" run n true 2>quiet 3>&- &
    wait_until 20 grep -q 'n: waiting [0-9]* s, .*held by .* (pid [0-9]*' stderr
    release_holder
    wait
    [ -e ran ]
    [ ! -s quiet ]
}

@test "run exits with 125 if the supervisor is killed during the wait" {
    start_holder n
    "$PAWL" run n touch never 2>stderr 3>&- &
    waiter=$!
    wait_until 5 has_waiter n
    kill -9 "$(pgrep -P "$waiter")"
    wait "$waiter" && code=0 || code=$?
    [ "$code" = 125 ]
    grep -q 'the supervisor process (pid [0-9]*) was killed' stderr
    release_holder
    [ ! -e never ]
}

# This limitation is documented in docs/guarantees.md.
# Guarantees: run-2
@test "descendants outlive the lock if both pawl processes are killed at once" {
    "$PAWL" run n bash -c 'setsid sleep 300 >/dev/null 2>&1 3>&- & echo $! >orphan; echo $$ $PPID >pids
        touch up; while :; do read -rt 0.05 <> <(:); done' 3>&- &
    waiter=$!
    wait_until 20 test -e up
    read -r command supervisor <pids
    kill -STOP "$waiter" "$supervisor"
    for process in "$waiter" "$supervisor"; do wait_until 20 grep -q '^State:.T' "/proc/$process/status"; done
    # Kill the supervisor first, because the kernel continues an orphaned process group.
    kill -KILL "$supervisor" "$waiter"
    wait "$waiter" && code=0 || code=$?
    [ "$code" = 137 ]
    wait_until 20 has_exited "$command"
    wait_until 20 pawl run -n n true
    kill "$(cat orphan)"
}

@test "timeout(1) also ends the descendants of the command" {
    for _ in 1 2 3 4; do
        rm -f pids
        # SIGALRM makes timeout(1) expire once the workers are running.
        run --separate-stderr -124 sh -c 'TIMER=$$ exec timeout 60 "$@"' - "$PAWL" run --grace 60 n sh -c \
            'for s in 31 32; do sleep $s >/dev/null 2>&1 3>&- & echo $! >>pids; done; kill -ALRM $TIMER; wait'
        [ -z "$stderr" ]
        while read -r worker; do has_exited "$worker"; done <pids
        run -0 pawl run -n n true
    done
}

@test "after a normal exit, descendants are reported and keep running without the lock" {
    run --separate-stderr -4 pawl run n sh -c 'setsid sleep 60 3>&- >/dev/null 2>&1 & echo $!; exit 4'
    [[ $stderr == "pawl: n: left running without the lock: "*"(pid $output)" ]]
    orphan=$output
    kill -0 "$orphan"
    run -0 pawl run -n n true
    kill "$orphan"
    run --separate-stderr -0 pawl run -q n sh -c 'sleep 0.2 3>&- >/dev/null 2>&1 &'
    [ -z "$stderr" ]
}

@test "the command has the descriptors that it would have without pawl" {
    exec 7</dev/null
    list='ls /proc/self/fd | sort -n | tr "\n" " " >fds'
    for redirect in '' '<&-' '>&-' '2>&-' '<&- >&- 2>&-' '8>&1'; do
        eval "sh -c '$list' $redirect"
        mv fds without
        eval "pawl run n sh -c '$list' $redirect"
        diff fds without
    done
}

@test "pawl does not hold the command's pipes open" {
    run -0 bash -c "echo hi | '$PAWL' run n cat"
    [ "$output" = hi ]
    # The reader sees EOF while the command is still running.
    run -0 timeout 20 bash -c "'$PAWL' run n sh -c 'exec >&-; until [ -e eof ]; do sleep 0.02; done' | { cat; touch eof; }"
    # The writer gets a broken pipe while the command is still running.
    run -0 timeout 20 bash -c "{ yes 2>/dev/null; touch epipe; } | '$PAWL' run n sh -c 'exec <&-; until [ -e epipe ]; do sleep 0.02; done'"
    # Descriptors above 2 behave like stdout.
    run -0 timeout 20 bash -c "'$PAWL' run n sh -c 'exec 8>&-; until [ -e eof8 ]; do sleep 0.02; done' 8>&1 >/dev/null | { cat; touch eof8; }"
}

@test "the command inherits signal settings, and an ignored SIGCHLD does not hide its status" {
    expected=$(sh -c 'trap "" HUP USR1; exec grep -E "^Sig(Blk|Ign):" /proc/self/status')
    found=$(sh -c 'trap "" HUP USR1; exec "$0" run n grep -E "^Sig(Blk|Ign):" /proc/self/status' "$PAWL")
    [ "$found" = "$expected" ]
    run -3 python3 -c '
import os, signal, sys
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
os.execv(sys.argv[1], ["pawl", "run", "n", "sh", "-c", "sh -c \"exit 3\"; exit $?"])' "$PAWL"
}

@test "--hold-at-least keeps the lock until the time elapses or a signal arrives" {
    rm -f done
    "$PAWL" run --hold-at-least 10m n sh -c 'trap "" TERM; touch done' 2>log 3>&- &
    pid=$!
    wait_until 5 test -e done
    run -124 pawl run -w 0.3 n true
    kill "$pid"
    wait "$pid" && code=0 || code=$?
    pid=
    [ "$code" = 0 ]
    grep 'released before --hold-at-least' log
    run -0 pawl run -n n true
    start=$(date +%s%N)
    run -0 pawl run --hold-at-least 0.3 n true
    [ $((($(date +%s%N) - start) / 1000000)) -ge 300 ]
    rm -f done
    start=$(date +%s%N)
    # An ignored signal does not shorten the hold.
    (trap '' HUP && exec "$PAWL" run --hold-at-least 3s n touch done) 3>&- &
    pid=$!
    wait_until 5 test -e done
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        kill -HUP "$pid" || true
        read -rt 0.1 <> <(:) || true
    done
    wait "$pid" && code=0 || code=$?
    pid=
    [ "$code" = 0 ]
    [ $((($(date +%s%N) - start) / 1000000)) -ge 3000 ]
}

@test "--max-hold sends SIGTERM, then SIGKILL after the grace period" {
    run --separate-stderr -122 timeout 30 "$PAWL" run --max-hold 2 n bash -c 'trap "touch terminated; exit 0" TERM; while :; do sleep 0.05; done'
    [ -e terminated ]
    assert_stderr_contains "pawl: n: ENDED after "
    assert_stderr_contains "held for as long as --max-hold allows"
    run --separate-stderr -122 timeout 30 "$PAWL" run --max-hold 2 --grace 0.2 n bash -c 'trap "" TERM; setsid sleep 77 3>&- & echo $! >orphan; while :; do read -rt 0.05 <> <(:); done'
    has_exited "$(cat orphan)"
    run -0 pawl run --max-hold 1h n true
}

@test "--repeat restarts the command until pawl receives SIGTERM" {
    "$PAWL" run --repeat n sh -c 'echo $PAWL_TOKEN >>tokens' 3>&- &
    pid=$!
    wait_until 10 sh -c '[ "$(sort -u tokens | wc -l)" -ge 2 ]'
    kill "$pid"
    wait "$pid" || true
    pid=
    sort -nc tokens
    start_holder n
    "$PAWL" run --repeat n touch elected 3>&- &
    other=$!
    wait_until 5 has_waiter n
    kill "$other"
    wait "$other" && code=0 || code=$?
    [ "$code" = 143 ]
    [ ! -e elected ]
}

@test "--repeat reports each failed run, and pauses after its end" {
    "$PAWL" run -q --repeat n sh -c 'date +%s%3N >>times; sleep 1; exit 3' 2>log 3>&- &
    pid=$!
    wait_until 60 sh -c '[ "$(grep -c "sh failed with status 3" log)" -ge 2 ]'
    kill "$pid"
    wait "$pid" || true
    pid=
    mapfile -t times <times
    [ $((times[1] - times[0])) -ge 3900 ]
}

@test "--repeat reaps orphans from earlier runs" {
    no_zombies() { ! ps -o stat= --ppid "$pid" | grep -q Z; }
    "$PAWL" run -q --repeat n sh -c 'echo >>rounds; sleep 0.2 3>&- & exit 0' 3>&- &
    pid=$!
    wait_until 10 sh -c '[ "$(wc -l <rounds)" -ge 3 ]'
    wait_until 10 no_zombies
    kill "$pid"
    wait "$pid" || true
    pid=
}

@test "--receipt has one line for every outcome" {
    run -3 pawl run --receipt r n sh -c 'exit 3'
    run -137 pawl run --receipt r n sh -c 'kill -9 $$'
    run -127 pawl run --receipt r n no-such
    start_holder n
    run -123 pawl run --receipt r -n n true
    run -9 pawl run --receipt r -E 9 -w 0.1 n true
    release_holder
    run -120 pawl run --receipt r -u redis://127.0.0.1:1 n true
    run -122 pawl run --receipt r --max-hold 0.1 n sleep 9
    [ "$(jq -r .outcome r | tr '\n' ' ')" = "ran ran error busy timeout unreachable lost " ]
    [ "$(jq -r .exit r | tr '\n' ' ')" = "3 137 127 123 9 120 122 " ]
    jq -se '.[0] | .name == "n" and .status == 3 and (.token | test("^[0-9]+$")) and .held_ms >= 0 and .command == "sh"' r
    jq -se '.[1].signal == 9 and (.[3].reason | length > 0) and (all(.[]; .time | endswith("Z")))' r
    run --separate-stderr -125 pawl run --receipt no/such/dir n touch ran
    assert_stderr_contains "no/such/dir"
    [ ! -e ran ]
}

@test "run refuses a file that is not a lock file and leaves it unchanged" {
    printf 'echo job\n' >locks/job.sh
    before=$(sha256sum locks/job.sh)
    run --separate-stderr -119 pawl run job.sh true
    [ "$(sha256sum locks/job.sh)" = "$before" ]
}

@test "--log json prints messages as JSON objects" {
    start_holder n
    run --separate-stderr -123 pawl run --log json -v -n n true
    jq -se 'length >= 1' <<<"$stderr"
    release_holder
    run --separate-stderr -127 pawl run --json n no-such
    jq -e . <<<"$stderr"
}
