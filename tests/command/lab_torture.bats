# Torture runs. Meson runs this file once per backend, named in TORTURE_BACKEND.
load helper

setup() {
    full_only
    case $TORTURE_BACKEND in
    pgbouncer) [ -x /usr/sbin/pgbouncer ] || skip "pgbouncer is not installed" ;;
    redis-sentinel) command -v redis-sentinel >/dev/null || skip "redis-sentinel is not installed" ;;
    kubernetes) command -v kube-apiserver >/dev/null || skip "needs kube-apiserver, which ./check --latest installs" ;;
    esac
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
}

torture() {
    local minutes=0.4
    [ -z "${PAWL_TEST_SOAK:-}" ] || minutes=2

    # Each test has its own seed, so that short runs cover different faults.
    run --separate-stderr "$PAWL_LAB" torture --backend "$TORTURE_BACKEND" --json "$@" \
        --minutes "${PAWL_TORTURE_MINUTES:-$minutes}" \
        --seed $((${PAWL_TEST_SEED:-0} + BATS_TEST_NUMBER)) 3>&-
    printf '%s\n' "$stderr" "$output"
    [ "$status" = 0 ]
}

@test "torture finds no violation with a directory guard" {
    torture --guard dir
    case $TORTURE_BACKEND in
    redis-sentinel | postgresql-standby) jq -e '.failovers > 0' <<<"$output" ;;
    esac
}

@test "torture finds no violation with a guard on the service" {
    case $TORTURE_BACKEND in
    redis-* | postgresql-standby) skip "a failover can lose guard records" ;;
    kubernetes) skip "the backend has no guard" ;;
    esac
    torture --guard service
}

@test "torture finds no violation with latency and concurrent callers" {
    rtt=5ms
    [ "$TORTURE_BACKEND" != file ] || rtt=0
    torture --rtt $rtt --callers 16
}

@test "torture finds no excess holder and no leaked slot in a semaphore" {
    torture --workload slots --callers 4
}

@test "torture finds no reader beside a writer" {
    case $TORTURE_BACKEND in
    redlock | mysql | kubernetes) skip "the backend has no shared mode" ;;
    esac
    torture --workload readers --callers 4
}

@test "torture finds no deadlock among sets of names" {
    torture --workload sets --callers 4
}
