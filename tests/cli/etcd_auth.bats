# Commands that go on for longer than a login's token lives, as a user whose role has nothing but the locks' prefix. The
# server forgets a token after a second in which it was not used, so nearly each question of theirs meets one that ran out.
# (A password is cheap to check there: who is to be tested is not how fast that is.)
load helper
ctl() { ETCDCTL_API=3 etcdctl --command-timeout=20s --endpoints="127.0.0.1:$PAWL_TEST_ETCD_PORT" "$@" >/dev/null; }
setup_file() {
    [ -n "${PAWL_TEST_ETCD:-}" ] || return 0
    ctl user add root:rootpw
    ctl user grant-role root root
    ctl user add app:secret
    ctl role add locks
    ctl role grant-permission locks readwrite --prefix=true /locks/
    ctl user grant-role app locks
    ctl auth enable
}
setup() {
    [ -n "${PAWL_TEST_ETCD:-}" ] || skip "no etcd here"
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    export PAWL_URL=etcd://app:secret@127.0.0.1:$PAWL_TEST_ETCD_PORT/locks/
    pids=() handle= PAWL=${PAWL_BIN:-$BATS_TEST_DIRNAME/../../build/cli/pawl} # what is to be killed is no function
}
teardown() {
    [ -z "$handle" ] || pawl release "$handle" || true
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null && wait "$pid" || true; done
}
count() { grep -c "$1" "$2" || true; }
has() { [ "$(count "$1" "$2")" -ge "$3" ]; } # TEXT FILE TIMES

@test "run and hold -d keep their locks, who and ls see them, and a release succeeds" {
    handle=$(pawl hold -d -w 60s -t 10s kept)
    holder=$(pawl who --json kept | jq '.holders[0].pid')
    run -0 --separate-stderr pawl run -t 10s running -- sleep 12 # longer than a lease that nobody renews
    run -0 --separate-stderr pawl who --json kept
    [ "$(jq '.holders[0].pid' <<<"$output")" = "$holder" ]
    run -0 --separate-stderr pawl ls
    assert_output_contains kept
    pawl release "$handle"
    handle=
    run -1 --separate-stderr pawl who kept # free
}

@test "run --repeat: two take turns, each in line while its token runs out" {
    for who in one two; do
        "$PAWL" run --repeat -w 300s -t 15s turns -- sh -c "echo $who >>runs; sleep 2" 2>"$who" 3>&- &
        pids+=($!)
    done
    wait_until 240 has one runs 3
    wait_until 240 has two runs 3
    kill "${pids[@]}"
    for i in 0 1; do wait "${pids[i]}" || [ $? = 143 ]; done
    pids=()
    for who in one two; do ! grep 'etcd says' "$who" || return 1; done
}

@test "watch: each question meets a token that ran out, and changes are seen" {
    "$PAWL" watch --every 3s seen >changes 2>&1 3>&- &
    pids+=($!)
    wait_until 60 test -s changes
    for i in 1 2; do
        handle=$(pawl hold -d -w 60s -t 10s --label "holder $i" seen)
        wait_until 60 has "holder $i" changes 1
        pawl release "$handle"
        handle=
        wait_until 60 has free changes "$((i + 1))"
    done
    ! grep 'etcd says' changes || return 1
}

@test "what the role does not have is refused by name" {
    run -120 --separate-stderr pawl who -u "${PAWL_URL/locks/elsewhere}" n
    assert_stderr_contains "looking at 'n': etcd says: etcdserver: permission denied"
    assert_stderr_contains "the role needs readwrite on the prefix /elsewhere/"
    run -120 --separate-stderr pawl ls -u "${PAWL_URL/locks/elsewhere}"
    assert_stderr_contains "listing the locks: etcd says: etcdserver: permission denied"
}
