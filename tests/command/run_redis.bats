# Tests how pawl run handles the loss of a lease.
# Servers: redis
# Marks: slow early
load helper
setup() {
    pawl_setup
    export PAWL_URL=$PAWL_TEST_REDIS
    cd "$BATS_TEST_TMPDIR"
    mkfifo never
    PAWL=$PAWL_BIN
}
teardown() {
    server_pid | xargs -r kill -CONT
    redis FLUSHALL
    [ -z "${pid:-}" ] || wait "$pid" || true
}
redis() { redis-cli -p "$PAWL_TEST_REDIS_PORT" "$@"; }
server_pid() { redis-cli -p "$PAWL_TEST_REDIS_PORT" INFO server 2>/dev/null | sed -n 's/^process_id:\([0-9]*\).*/\1/p'; }

# await_lease OPERATOR MS waits until the remaining time of the lock n passes this test.
lease_is() { test "$(redis PTTL pawl:n)" "$@" || read -rt 0.1 <>never; }
await_lease() { wait_until 60 lease_is "$@"; }

# The signal is repeated, because a pause of all processes can end with a SIGCONT for this one too.
stop_supervisor_until_lease() { kill -STOP "$supervisor" && lease_is "$@"; }

# start ARGUMENT... runs pawl in the background as $pid, and waits for the file `up`.
start() {
    "$PAWL" run "$@" 2>stderr 3>&- &
    pid=$!
    wait_until 5 test -e up
}

# exits_with CODE waits for $pid and checks its exit code.
exits_with() {
    local code=0
    wait "$pid" || code=$?
    pid=
    [ "$code" = "$1" ] || { echo "exit $code, expected $1; $(cat stderr)" && return 1; }
}

# The loop reads a FIFO because bash 5.2 can fail to parse a trap during a process substitution.
LOOP='while :; do read -rt 0.1 <>never; done'

@test "a deleted key terminates the command at the next renewal, with exit code 122" {
    start -t 24s --grace 4s --receipt r n bash -c "trap 'date +%s%N >terminated; exit 0' TERM; touch up; $LOOP"
    redis DEL pawl:n
    start_ms=$(now_ms)
    exits_with 122
    # The next renewal is due within 8 s. Expiry alone would send TERM after almost 20 s.
    [ $(($(cat terminated) / 1000000 - start_ms)) -lt 16000 ]
    [ "$(grep -vc 'timers fired' stderr)" = 1 ] # a slow machine adds this warning
    grep -q 'pawl: n: LOST after .*got TERM at' stderr
    jq -e '.outcome == "lost" and .exit == 122 and (.reason | length > 0) and (.token | length > 0)' r
}

@test "nesting is detected on the same Redis URL" {
    run --separate-stderr -125 pawl run n -- "$PAWL" run -u "$PAWL_URL" n -- touch ran
    assert_stderr_contains "already runs under this lock"
    [ ! -e ran ]
    run -0 pawl run n -- "$PAWL" run -u "$PAWL_URL/1" n -- true
    run -0 pawl run n -- "$PAWL" run -u "$PAWL_URL?prefix=other:" n -- true
}

@test "a lock is lost when another client overwrites its key" {
    start -t 9s n bash -c "touch up; $LOOP"
    redis SET pawl:n other-owner
    exits_with 122
    [ "$(redis GET pawl:n)" = other-owner ]
}

# Guarantees: redis-2
@test "if the server stops responding, the command is killed before the lease expires" {
    server=$(server_pid)
    start -t 15s --grace 6s n bash -c "trap 'date +%s%N >terminated' TERM; touch up
        while :; do date +%s%N >>last; sleep 0.1; done"
    kill -STOP "$server"
    stopped=$(now_ms)
    exits_with 122 || { kill -CONT "$server" && return 1; }
    kill -CONT "$server"
    grep -q 'LOST after' stderr

    # The command ignores TERM. It gets its grace period and is killed before the lease can expire.
    terminated=$(($(grep -E '^[0-9]{19}$' terminated) / 1000000))
    last=$(($(grep -E '^[0-9]{19}$' last | tail -1) / 1000000))
    echo "after the stop: TERM at $((terminated - stopped)) ms, last write at $((last - stopped)) ms"
    [ $((last - stopped)) -lt 15000 ]
    [ $((last - terminated)) -ge 500 ]
}

renewal_is_retried() { grep -q 'renewals are failing' stderr; }

@test "a renewal that fails and later succeeds gives one warning and is counted" {
    start -v -t 9s --on-lost kill --metrics-dir . n sh -c 'touch up; until [ -e go ]; do sleep 0.1; done'
    redis ACL SETUSER default -@scripting
    wait_until 10 renewal_is_retried || true
    redis ACL SETUSER default +@all
    wait_until 10 grep -q 'renewals have recovered' stderr || true
    touch go

    exits_with 0
    [ "$(grep -c 'a retry kept the lock' stderr)" = 1 ]
    grep -qx 'pawl_renewal_failures_total{class="n"} 1' ./*.prom
}

@test "--on-lost kill sends no SIGTERM" {
    start -t 9s --on-lost kill n bash -c "trap 'touch terminated' TERM; touch up; $LOOP"
    redis DEL pawl:n
    exits_with 122
    [ ! -e terminated ]
}

@test "a stopped command is continued so that it can handle SIGTERM" {
    start -t 9s n bash -c "echo \$\$ >cmd; trap 'touch terminated; exit 0' TERM; touch up; $LOOP"
    kill -STOP "$(cat cmd)"
    redis DEL pawl:n
    exits_with 122
    [ -e terminated ]
}

@test "a job terminated by the frontend counts as lost even if the supervisor resumes in time" {
    start -t 9s --receipt r n bash -c "echo \$PPID >supervisor; trap 'touch terminated; exit 0' TERM; touch up; $LOOP"
    kill -STOP "$(cat supervisor)"
    wait_until 10 test -e terminated # the frontend sends SIGTERM 2 s before the deadline
    kill -CONT "$(cat supervisor)"
    exits_with 122
    grep -q 'LOST after .*got TERM at' stderr
    jq -e '.outcome == "lost" and .exit == 122 and .status == 0' r
}

@test "a failed release keeps the command's exit status unless --receipt is given" {
    for code in 0 3; do
        rm -f up go
        start -t 15s n sh -c "touch up; until [ -e go ]; do sleep 0.1; done; exit $code"
        server=$(server_pid)
        kill -STOP "$server"
        touch go
        exits_with "$code"
        kill -CONT "$server"
        grep -q "pawl: n: sh exited with $code, but the release failed: " stderr
        redis DEL pawl:n
    done
    rm -f up go
    start -t 15s --receipt r n sh -c "touch up; until [ -e go ]; do sleep 0.1; done"
    kill -STOP "$server"
    touch go
    exits_with 122
    kill -CONT "$server"
    jq -e '.outcome == "lost" and .status == 0 and .exit == 122' r
}

@test "the release timeout grows with the ttl" {
    run -0 pawl run -t 60s --receipt r n redis-cli -p "$PAWL_TEST_REDIS_PORT" CLIENT PAUSE 2700
    jq -e '.outcome == "ran"' r
}

@test "a loss that is discovered at release exits with 122" {
    start -t 5m n sh -c 'touch up; until [ -e go ]; do sleep 0.1; done'
    redis SET pawl:n other-owner
    touch go
    exits_with 122
    [ "$(redis GET pawl:n)" = other-owner ]
}

@test "run on Redis refuses an overlong grace and correctness without a fence" {
    run --separate-stderr -119 pawl run -t 3s --grace 2s n touch ran
    assert_stderr_contains "a grace of 2s does not fit into a ttl of 3s"
    run --separate-stderr -119 pawl run --for correctness n touch ran
    run -0 pawl run --for efficiency n true
    [ ! -e ran ]
    for ttl in 3s 100ms; do # The default grace fits any ttl.
        run pawl run -t $ttl n true
        [[ $status =~ ^(0|120|122)$ ]] # on a slow machine, the grant is late or the lease expires
    done
}

@test "an unreachable server exits with 120" {
    run --separate-stderr -120 pawl run -u redis://127.0.0.1:1 -w 0.5 n touch ran
    assert_stderr_contains "127.0.0.1:1"
    [ ! -e ran ]
}

# Guarantees: run-15
@test "the password does not appear in ps, messages or a variable that pawl sets" {
    redis CONFIG SET requirepass hunter2secret
    url="redis://:hunter2secret@127.0.0.1:$PAWL_TEST_REDIS_PORT"
    run -0 pawl run -v -u "$url" n sh -c 'env; ps -o args= -e'
    out=$output
    PAWL_URL=$url run -0 pawl run -v n sh -c 'env -u PAWL_URL; ps -o args= -e'
    out+=$output
    PAWL_URL=$url run pawl run -v -u "redis://:wrongsecret@127.0.0.1:$PAWL_TEST_REDIS_PORT" -w 1 n true
    out+=$output
    redis -a hunter2secret CONFIG SET requirepass "" 2>/dev/null
    [[ $out == *PAWL_TOKEN=* ]]
    [[ $out != *hunter2secret* && $out != *wrongsecret* ]]
}

@test "a loss during --hold-at-least exits with 122" {
    run --separate-stderr -122 timeout 60 "$PAWL" run -t 9s --hold-at-least 10m n redis-cli -p "$PAWL_TEST_REDIS_PORT" DEL pawl:n
    [ "$output" = 1 ]
    assert_stderr_contains "pawl: n: "
}

@test "--repeat reacquires a lost lock with a higher token" {
    start -t 9s --repeat n bash -c 'echo $PAWL_TOKEN >>tokens; touch up; sleep 600'
    redis DEL pawl:n
    wait_until 10 sh -c '[ "$(wc -l <tokens)" -ge 2 ]'
    sort -nuc tokens
    kill "$pid"
    exits_with 143
}

# Stopping all three processes simulates a paused machine.
@test "after a pause longer than the ttl, pawl kills the command as soon as it resumes" {
    start -t 9s --grace 200ms n bash -c "echo \$\$ \$PPID >pids; trap '' TERM; touch up; $LOOP"
    read -r cmd supervisor <pids
    kill -STOP "$pid" "$supervisor" "$cmd"
    await_lease -lt 0
    kill -CONT "$pid" "$supervisor"
    wait_until 2 sh -c "! kill -0 $cmd"
    exits_with 122
    grep -q 'pawl: n: LOST after' stderr
}

@test "a command that outlives the lease while pawl is stopped is reported as lost" {
    start -t 9s --on-lost kill --receipt r n bash -c "echo \$PPID >supervisor; touch up; until [ -e go ]; do read -rt 0.1 <>never; done"
    read -r supervisor <supervisor
    kill -STOP "$pid" "$supervisor"
    await_lease -lt 0
    touch go
    wait_until 5 sh -c "ps -o stat= --ppid $supervisor | grep -q Z"
    kill -CONT "$pid" "$supervisor"
    exits_with 122
    jq -e '.outcome == "lost" and .exit == 122' r
}

@test "the delay warning distinguishes a stopped supervisor from late timers" {
    start -t 12s --grace 0 n sh -c 'echo $PPID >supervisor; touch up; until [ -e go ]; do sleep 0.1; done'
    read -r supervisor <supervisor
    wait_until 20 grep -q '^State:.S' "/proc/$supervisor/status" # its timer is armed
    wait_until 60 stop_supervisor_until_lease -lt 6000 # renewal was due at 8000
    kill -CONT "$supervisor"
    await_lease -gt 8000
    touch go
    exits_with 0
    grep -q 'the supervisor process was stopped for .* ms, with a ttl of 12000 ms' stderr
    ! grep 'timers fired' stderr || return 1
}

@test "a harmless stop is not blamed for a later loss" {
    start -t 18s --grace 0 n sh -c 'echo $PPID >supervisor; touch up; exec sleep 600'
    read -r supervisor <supervisor
    wait_until 20 grep -q '^State:.S' "/proc/$supervisor/status"
    wait_until 60 stop_supervisor_until_lease -lt 11000 # renewal was due at 12000
    redis DEL pawl:n
    kill -CONT "$supervisor"
    exits_with 122
    grep -q 'LOST after .*: the service no longer lists this client' stderr
}

@test "late renewals cause a warning" {
    start -t 20s --grace 0 n sh -c 'touch up; until [ -e go ]; do sleep 0.1; done'
    redis CLIENT PAUSE 16800
    redis PING
    await_lease -gt 10000
    touch go
    exits_with 0
    ! grep -q 'process was stopped' stderr || skip "the machine was too slow to set up the case"
    grep -q 'renewals came late: only .* ms of the 20000 ms ttl remained' stderr
}

@test "a waiter logs an outage once and then the recovery, but only with -v" {
    start -t 5m n sh -c 'touch up; exec sleep 600'
    holder=$pid waiters=()
    for option in -v -q ''; do
        "$PAWL" run $option n true 2>"waiting$option" 3>&- &
        waiters+=($!)
    done
    wait_until 20 sh -c '[ "$("$0" who --json n | jq ".waiters | length")" = 3 ]' "$PAWL"
    server=$(server_pid)
    kill -STOP "$server"
    wait_until 60 grep -qE "waiting [0-9]+ s, service unavailable: .*127.0.0.1:$PAWL_TEST_REDIS_PORT" waiting-v
    kill -CONT "$server"
    wait_until 60 grep -q 's, service available again' waiting-v
    wait_until 20 grep -q 's, .*held by sh' waiting-v
    [ "$(grep -c 'service unavailable' waiting-v)" = 1 ]
    kill "$holder" "${waiters[@]}"
    wait "$holder" "${waiters[@]}" || true
    pid=
    ! grep -s available waiting-q waiting || return 1
}

# Guarantees: run-2
@test "a stopped pawl process ends the job when the other one is killed" {
    # The outer run adopts the supervisor, so the kernel does not continue an orphaned group.
    cat >job <<'EOF'
timeout 100 cat never &
echo "$(cut -d' ' -f4 /proc/$PPID/stat) $PPID $!" >pids
touch up
wait
EOF
    for roles in "killed stopped" "stopped killed"; do
        rm -f up
        start -t 5m outer sh -c '"$0" run -t 5m "$1" sh job; exec sleep 100' "$PAWL" "$roles"
        read -r $roles worker <pids
        kill -STOP "$stopped"
        wait_until 30 grep '^State:.T' "/proc/$stopped/status"
        kill -KILL "$killed"

        outlived=false
        wait_until 20 test ! -e "/proc/$worker" || outlived=true
        kill "$pid"
        exits_with 143
        [ "$outlived" = false ]
    done
}

@test "--repeat continues if a later holder seals the store first" {
    mkdir first second
    start -t 5m other "$PAWL" fence exec --lock n --token 1 first -- \
        timeout 60 sh -c 'touch up; until [ -e go ]; do sleep 0.1; done'
    "$PAWL" run -t 5m --repeat --receipt r --seal first --seal second n touch ran 3>&- &
    candidate=$!
    wait_until 30 pawl who n

    redis DEL pawl:n
    pawl run --seal second n touch go
    wait_until 20 test -e ran
    kill "$candidate"
    wait "$candidate" || true
}

@test "a job is supervised under gVisor" {
    [ -n "${PAWL_TEST_FULL:-}" ] || skip "runs with --full"
    command -v runsc >/dev/null || skip "needs runsc"
    cat >script <<'END'
set -e
cd /run
pawl run n sh -c 'setsid sleep 300 & echo $! >daemon; wait' &
until [ -s daemon ]; do kill -0 $!; sleep 0.05; done
pawl run -n n true || echo "busy $?"
kill -KILL $!
pawl run -w 60s n test ! -e "/proc/$(cat daemon)"
pawl run --max-hold 100ms n sleep 300 || echo "ended $?"
END
    jq -n --arg script "$(<script)" --arg path "${PAWL_BIN%/*}:/usr/bin:/bin" '{
        ociVersion: "1.0.0",
        root: {path: "/", readonly: true},
        process: {cwd: "/", args: ["sh", "-c", $script], env: ["PATH=" + $path, "PAWL_URL=" + env.PAWL_URL]},
        mounts: [{destination: "/proc", type: "proc"}, {destination: "/run", type: "tmpfs"}],
        linux: {namespaces: [{type: "pid"}, {type: "mount"}, {type: "ipc"}]}}' >config.json

    run unshare -m timeout -s KILL 300 runsc --root state --network=host --ignore-cgroups run test
    if [[ $(runsc --version) == *"~2022"* ]]; then
        assert_output_contains "without PR_SET_CHILD_SUBREAPER"
        skip "pawl refuses the gVisor of Debian 12; that of Debian 13 is needed"
    fi

    [ "$status" = 0 ]
    assert_output_contains "busy 123"
    assert_output_contains "ended 122"
}
