# Runs every benchmark scenario and its baseline on each backend.
# `with-server` provides the servers that are installed.
# Servers: redis etcd postgresql redlock
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

lab() { "$PAWL_LAB" "$@"; }
setup() { pawl_setup; }

assert_all_scenarios_run() { # BACKEND URL
    [ -n "$2" ] || skip "$1 is not available"
    [ "$1" != postgresql ] || pawl init -q "$2"
    run --separate-stderr -0 lab bench --raw --seconds 1 --tries 1 --locks 600 -u "$2" \
        --scenario cycle --scenario handoff --scenario relay --scenario many
    jq -se --arg backend "$1" 'map(.scenario) == ["cycle", "handoff", "relay", "many"]
        and all(.backend == $backend and .n > 0 and .ops_s > 0 and .ratio > 0 and (.error | not))
        and all(.[:3][]; .p50_us > 0 and .p99_us >= .p50_us and .raw_p50_us > 0)' <<<"$output"
}

@test "every benchmark scenario runs on file" {
    assert_all_scenarios_run file "file:$BATS_TEST_TMPDIR"
}

@test "every benchmark scenario runs on Redis" {
    assert_all_scenarios_run redis "${PAWL_TEST_REDIS-}"
}

@test "every benchmark scenario runs on PostgreSQL" {
    assert_all_scenarios_run postgresql "${PAWL_TEST_POSTGRESQL-}"
}

# Each hold outlasts a waiting statement, so the waiters repeatedly move to the end of the queue.
@test "long holds do not starve the waiters on PostgreSQL" {
    full_only
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "postgresql is not available"
    pawl init -q "$PAWL_TEST_POSTGRESQL"
    run --separate-stderr -0 lab bench --scenario relay --clients 4 --hold 3s --tries 1 --seconds 26 -u "$PAWL_TEST_POSTGRESQL"
    jq -e '.faults == 0 and .grants_min >= 1 and .grants_max <= 4' <<<"$output"
}

@test "every benchmark scenario runs on etcd" {
    assert_all_scenarios_run etcd "${PAWL_TEST_ETCD-}"
}

@test "every benchmark scenario runs on Redlock" {
    assert_all_scenarios_run redlock "${PAWL_TEST_REDLOCK:+$PAWL_TEST_REDLOCK?timeout=10000}" # tolerate a busy machine
}
