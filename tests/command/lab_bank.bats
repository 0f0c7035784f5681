# The bank workload: `pawl run --seal` and a protected table, end to end.
# Marks: early
load helper
setup() { pawl_setup && cd "$BATS_TEST_TMPDIR"; }

bank() { "$PAWL_LAB" torture --workload bank --minutes 0.3 --seed 1 --json "$@"; }

assert_total_is_unchanged() { # BACKEND ISOLATION
    local report=$1-$2.json status=0
    bank --backend "$1" --isolation "$2" >"$report" || status=$?
    cat "$report"
    [ "$status" = 0 ] && jq -e --arg level "$2" '.isolation == $level and
        .money_lost == 0 and .stale_accepted == 0 and .token_regressions == 0 and
        .stale_refused > 0 and .accepted > 0 and all(.faults[]; . > 0)' "$report"
}

@test "bank: a protected table keeps its total through pauses, kills, partitions and a restore" {
    local pids=() failed=0
    for level in read-committed repeatable-read serializable; do
        assert_total_is_unchanged postgresql $level 3>&- &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do
        wait "$pid" || failed=1
    done
    [ $failed = 0 ]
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
        assert_total_is_unchanged $backend read-committed
    done
}

@test "bank: options that do not apply are refused" {
    run -125 bank --backend file
    run -125 bank --backend redis --guard dir
    run -125 bank --backend redis --save history
    run -125 bank --backend redis --schedule
    run -125 bank --backend redis --isolation snapshot
    run -125 "$PAWL_LAB" torture --backend redis --isolation serializable
    run -125 "$PAWL_LAB" torture --backend redis --guard none
    run -125 "$PAWL_LAB" torture --backend redis --workload shop
}
