# Long torture runs. Meson runs this file once per backend, named in TORTURE_BACKEND.
load helper

setup() {
    full_only
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
}

torture() {
    "$PAWL_LAB" torture --backend "$TORTURE_BACKEND" --minutes "${PAWL_TORTURE_MINUTES:-2}" \
        --seed "${PAWL_TEST_SEED:-1}" --json "$@" 3>&-
}

@test "torture finds no violation with a directory guard" {
    torture --guard dir
}

@test "torture finds no violation with a guard on the service" {
    [[ $TORTURE_BACKEND != redis-* ]] || skip "a cluster failover can lose guard records"
    torture --guard service
}

@test "torture finds no violation with latency and concurrent callers" {
    rtt=5ms
    [ "$TORTURE_BACKEND" != file ] || rtt=0
    torture --rtt $rtt --callers 16
}

@test "torture finds no excess holder and no leaked slot in a semaphore" {
    torture --workload slots --callers 4 --minutes 1
}

@test "torture finds no reader beside a writer" {
    [ "$TORTURE_BACKEND" != redlock ] || skip "Redlock has no shared mode"
    torture --workload readers --callers 4 --minutes 1
}

@test "torture finds no deadlock among sets of names" {
    torture --workload sets --callers 4 --minutes 1
}
