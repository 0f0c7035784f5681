# Commands that outlive their etcd authentication token. The server expires a token after one idle
# second, so almost every request needs a new login. The user's role covers only the lock prefix.
# Servers: etcd,--auth-token-ttl=1
# Marks: command slow
load ../../command/helper
ctl() { ETCDCTL_API=3 etcdctl --command-timeout=20s --endpoints="127.0.0.1:$PAWL_TEST_ETCD_PORT" "$@" >/dev/null; }
setup_file() {
    ctl user add root:rootpw
    ctl user grant-role root root
    ctl user add app:secret
    ctl role add locks
    ctl role grant-permission locks readwrite --prefix=true /locks/
    ctl user grant-role app locks
    ctl auth enable
}

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    export PAWL_URL=etcd://app:secret@127.0.0.1:$PAWL_TEST_ETCD_PORT/locks/
    pids=() handle=''
    # Background jobs run the binary directly, so that $! is the process to kill.
    PAWL=$PAWL_BIN
}

teardown() {
    [ -z "$handle" ] || pawl release "$handle" || true
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null && wait "$pid" || true; done
}

count() { grep -c "$1" "$2" || true; }
has_matches() { [ "$(count "$1" "$2")" -ge "$3" ]; } # TEXT FILE TIMES

@test "run, hold, who, ls and release work after the login expires" {
    handle=$(pawl hold -d -w 60s -t 10m kept)
    holder=$(pawl who --json kept | jq '.holders[0].pid')
    run -0 --separate-stderr pawl run -t 10m running -- sleep 3 # outlives both logins
    run -0 --separate-stderr pawl who --json kept
    [ "$(jq '.holders[0].pid' <<<"$output")" = "$holder" ]
    run -0 --separate-stderr pawl ls
    assert_output_contains kept
    pawl release "$handle"
    handle=
    run -1 --separate-stderr pawl who kept # The lock is free.
}

@test "two run --repeat processes alternate although their logins expire while they wait" {
    for runner in one two; do
        "$PAWL" run --repeat -w 300s -t 10m turns -- sh -c "echo $runner >>runs; sleep 2" 2>"$runner" 3>&- &
        pids+=($!)
    done
    wait_until 240 has_matches one runs 3
    wait_until 240 has_matches two runs 3
    kill "${pids[@]}"
    for i in 0 1; do wait "${pids[i]}" || [ $? = 143 ]; done
    pids=()
    for runner in one two; do ! grep 'gRPC status' "$runner" || return 1; done
}

@test "watch reports changes although its login expires between polls" {
    "$PAWL" watch --interval 3s seen >changes 2>&1 3>&- &
    pids+=($!)
    wait_until 60 test -s changes
    for i in 1 2; do
        handle=$(pawl hold -d -w 60s -t 10m --label "holder $i" seen)
        wait_until 60 has_matches "holder $i" changes 1
        pawl release "$handle"
        handle=
        wait_until 60 has_matches free changes "$((i + 1))"
    done
    ! grep 'gRPC status' changes || return 1
}

@test "a permission error names the operation and the required prefix" {
    run -125 --separate-stderr pawl who -u "${PAWL_URL/locks/elsewhere}" n
    assert_stderr_contains "cannot inspect 'n': etcdserver: permission denied"
    assert_stderr_contains "the role needs readwrite on the prefix /elsewhere/"
    run -125 --separate-stderr pawl ls -u "${PAWL_URL/locks/elsewhere}"
    assert_stderr_contains "cannot list locks: etcdserver: permission denied"
}
