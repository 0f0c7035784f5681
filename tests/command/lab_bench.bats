# Tests of pawl-lab bench. The runs are short, so they check the output format and not the speed.
# Marks: early
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

lab() { "$PAWL_LAB" "$@"; }
setup() { pawl_setup; }

@test "bench runs three scenarios by default, and prints the seed that repeats the run" {
    run --separate-stderr -0 lab bench --raw --seconds 0.05 --tries 2 --seed 7 -u file:
    jq -se 'map([.scenario, .clients]) == [["cycle", null], ["handoff", 2], ["relay", 8]]
        and all(.seed == 7 and .ratio > 0 and .available_cpu_percent > 0 and (.faults // 0) == 0)' <<<"$output"
    [ -z "$stderr" ]
}

@test "a result includes the baseline, the ratio and the machine load" {
    run --separate-stderr -0 lab bench --raw --seconds 0.05 --tries 3 --scenario cycle --scenario handoff -u file:
    [ "${#lines[@]}" -eq 2 ]
    jq -se 'map(.scenario) == ["cycle", "handoff"] and all(.backend == "file" and .n > 0 and .ops_s > 0 and .p50_us > 0
        and .p99_us >= .p50_us and .raw_p50_us > 0 and .ratio > 0 and (.tries | length) == 3 and .load >= 0)' <<<"$output"
    jq -se '.[1] | .clients == 2 and .faults == 0 and .handoffs_s > 0' <<<"$output"
    # The reported ratio is the median of the per-trial ratios.
    jq -se '.[0] | .ratio == ([.tries[].ratio] | sort | .[1])' <<<"$output"
}

@test "the ratio is omitted without --raw or without a baseline" {
    run --separate-stderr -0 lab bench --seconds 0.02 --tries 1 --scenario cycle -u mem:
    jq -e '.ratio == null and .raw_p50_us == null' <<<"$output"
    run --separate-stderr -0 lab bench --raw --seconds .02 --tries 1 --scenario cycle -u mem:
    jq -e '.ops_s > 0 and .ratio == null' <<<"$output"
}

@test "a skipped or failed measurement is reported, without the password" {
    run --separate-stderr -0 lab bench --seconds 0.02 --tries 1 --scenario handoff -u file: -u mem:
    jq -se 'map(.backend) == ["file"]' <<<"$output"
    assert_stderr_contains "handoff on mem skipped"
    run --separate-stderr -125 lab bench --seconds 0.02 --tries 1 --scenario cycle -u "redis://app:secret@127.0.0.1:1"
    [[ $output == *error* && $output$stderr != *secret* ]]
}

@test "the many scenario holds every lock in under 1 KB each" {
    run --separate-stderr -0 lab bench --scenario many --locks 2000 --tries 1 -u file:
    max_bytes=1024
    ! has_sanitizer || max_bytes=100000
    jq -e ".locks == 2000 and .bytes_per_lock < $max_bytes and .ops_s > 0" <<<"$output"
    assert_stderr_contains "many on file"
}

@test "--callers measures threads and async callers against one caller" {
    run --separate-stderr -0 lab bench --callers 4 --seconds 0.02 --tries 1 -u mem:
    jq -se 'map(.scenario) == ["threads", "async"] and all(.callers == 4 and .n >= 4 and .speedup > 0)' <<<"$output"
}

@test "--rtt delays every round trip, and a started server reports its cost" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    run --separate-stderr -0 lab bench --backend redis --rtt 5ms --seconds 0.1 --tries 1 \
        --scenario threads --scenario hold --callers 2 --locks 20
    jq -se 'length == 2 and all(.p50_us >= 10000 and .round_trips >= 2 and .server_cpu_us > 0 and .connections >= 1)
        and .[0].requests_per_op >= 2 and .[1].lost == 0' <<<"$output"
}

@test "an option that would have no effect is refused" {
    for arguments in "--rtt 1ms" "--rtt 1ms -u redis://db.invalid" "--nodes 3" "--nodes 3 --backend redis" \
        "--callers 2 --scenario cycle" "--clients 2 --scenario many" "--locks 2"; do
        run --separate-stderr -125 lab bench $arguments
        assert_stderr_contains "${arguments%% *}"
    done
}

@test "bench removes its temporary files" {
    export TMPDIR=$BATS_TEST_TMPDIR/temporary
    mkdir "$TMPDIR"
    run -0 lab bench --raw --seconds 0.02 --tries 1 --scenario cycle
    [ -z "$(ls -A "$TMPDIR")" ]
}

@test "invalid arguments exit 125 and are named in the error" {
    run --separate-stderr -125 lab bench --scenario sprint
    assert_stderr_contains "sprint"
    run --separate-stderr -125 lab bench --clients 1
    assert_stderr_contains "--clients"
    run --separate-stderr -125 lab bench --seconds 0
    run --separate-stderr -125 lab bench --hold never
    assert_stderr_contains "never"
    run --separate-stderr -125 lab bench stray
    assert_stderr_contains "stray"
    run --separate-stderr -125 lab bench --seconds 0.02 --scenario cycle -u gopher://x
    assert_stderr_contains "gopher"
    run --separate-stderr -125 lab bench --seconds
}
