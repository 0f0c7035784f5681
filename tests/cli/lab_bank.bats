# The bank workload: `pawl run --seal` and a protected table, end to end.
load helper
setup() { pawl_setup && cd "$BATS_TEST_TMPDIR"; }

bank() { "$PAWL_LAB" torture --workload bank --minutes 0.3 --seed 1 --json "$@"; }

assert_total_is_unchanged() { # BACKEND
    run --separate-stderr bank --backend "$1"
    echo "$output $stderr"
    [ "$status" = 0 ]
    jq -e '.money_lost == 0 and .stale_accepted == 0 and .token_regressions == 0' <<<"$output"
    jq -e '.stale_refused > 0 and .accepted > 0 and all(.faults[]; . > 0)' <<<"$output"
}

@test "bank: a protected table keeps its total through pauses, kills, partitions and a restore" {
    assert_total_is_unchanged postgresql
}

@test "bank: an unprotected table loses money" {
    run --separate-stderr bank --backend postgresql --guard none
    echo "$output $stderr"
    [ "$status" = 1 ]
    jq -e '.money_lost > 0 and .stale_accepted > 0 and .stale_refused == 0' <<<"$output"
}

@test "bank: the total is also unchanged with locks on Redis, Redlock and etcd" {
    [ -n "${PAWL_TEST_FULL:-}" ] || skip "PAWL_TEST_FULL=1"
    for backend in redis redlock etcd; do
        assert_total_is_unchanged $backend
    done
}

@test "bank: options that do not apply are refused" {
    run -125 bank --backend file
    run -125 bank --backend redis --guard dir
    run -125 bank --backend redis --save history
    run -125 bank --backend redis --schedule
    run -125 "$PAWL_LAB" torture --backend redis --guard none
    run -125 "$PAWL_LAB" torture --backend redis --workload shop
}
