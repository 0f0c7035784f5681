# Tests of pawl-lab bench. The runs are short, so they check the output format and not the speed.
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

lab() { "$PAWL_LAB" "$@"; }
setup() { pawl_setup; }

@test "bench prints ratios, machine load and a command to repeat the run" {
    run --separate-stderr -0 lab bench --raw --seconds 0.05 --tries 2 --seed 7 -u file:
    [[ $output =~ cycle:\ acquire\ \+\ release.*file\ +[0-9,]+.*[01]\.[0-9][0-9].*baseline ]]
    [[ $output =~ handoff:\ 2\ clients,\ hold\ 1\ ms.*relay:\ 8\ clients ]]
    assert_output_contains "machine: $(getconf _NPROCESSORS_ONLN) cores, Linux $(uname -r)"
    assert_output_contains "noise: "
    [ "${lines[-1]}" = "rerun: pawl-lab bench --raw --seconds 0.05 --tries 2 --seed 7 -u file:" ]
    [[ $output != *VIOLATED* ]]
    [ -z "$stderr" ]
}

@test "--json includes the baseline, the ratio and the machine load" {
    run --separate-stderr -0 lab bench --raw --json --seconds 0.05 --tries 3 --scenario cycle --scenario handoff -u file:
    [ "${#lines[@]}" -eq 2 ]
    jq -se 'map(.scenario) == ["cycle", "handoff"] and all(.backend == "file" and .n > 0 and .ops_s > 0 and .p50_us > 0
        and .p99_us >= .p50_us and .raw_p50_us > 0 and .ratio > 0 and (.tries | length) == 3 and .load >= 0)' <<<"$output"
    jq -se '.[1] | .clients == 2 and .faults == 0 and .handoffs_s > 0' <<<"$output"
    # The reported ratio is the median of the per-trial ratios.
    jq -se '.[0] | .ratio == ([.tries[].ratio] | sort | .[1])' <<<"$output"
}

@test "the ratio is omitted without --raw or without a baseline" {
    run --separate-stderr -0 lab bench --json --seconds 0.02 --tries 1 --scenario cycle -u mem:
    jq -e '.ratio == null and .raw_p50_us == null' <<<"$output"
    run --separate-stderr -0 lab bench --raw --seconds .02 --tries 1 --scenario cycle -u mem:
    [[ $output =~ mem\ +[0-9,]+.*\ -$'\n' ]]
}

@test "--report writes a self-contained page with a histogram per service" {
    page=$BATS_TEST_TMPDIR/page.html
    run --separate-stderr -0 lab bench --raw --seconds 0.05 --tries 2 --scenario cycle --scenario handoff --report "$page" -u file: -u mem:
    python3 - "$page" <<'END'
import re, sys, xml.etree.ElementTree as tree
text = open(sys.argv[1]).read()
assert not re.search(r'<script|src=|href=|url\(http|@import', text)
body = tree.fromstring(re.sub(r'&nbsp;', ' ', text[text.index('<body>'):text.index('</html>')]))
assert [h.text for h in body.iter('h2')] == ['cycle', 'handoff']
assert len(list(body.iter('figure'))) == 3  # mem: has no handoff between processes
rows = [[cell.text or cell[0].text for cell in row] for row in body.iter('tr')]
assert [r[0] for r in rows] == ['service', 'file', 'mem', 'service', 'file'] and float(rows[1][1]) > 0 and rows[2][1] == '-'
for figure in body.iter('figure'):
    bars = [float(r.get('height')) for r in figure.iter('rect')]
    assert bars and abs(max(bars) - 90) < 0.1
assert 'prefers-color-scheme:dark' in text and '@media print' in text and 'name="viewport"' in text
END
    run --separate-stderr -125 lab bench --seconds 0.02 --tries 1 --scenario cycle --report /nowhere/page.html
    assert_stderr_contains "/nowhere/page.html"
    run --separate-stderr -125 lab bench --seconds 0.02 --tries 1 --scenario cycle --report "$page" -u "redis://app:secret@127.0.0.1:1"
    [[ $output != *secret* ]]
    ! grep secret "$page" || return 1
}

@test "the many scenario holds every lock in under 1 KB each" {
    run --separate-stderr -0 lab bench --json --scenario many --locks 2000 --tries 1 -u file:
    max_bytes=1024
    ! has_sanitizer || max_bytes=100000
    jq -e ".locks == 2000 and .bytes_per_lock < $max_bytes and .ops_s > 0" <<<"$output"
    assert_stderr_contains "many on file"
}

@test "--callers measures threads and async callers against one caller" {
    run --separate-stderr -0 lab bench --json --callers 4 --seconds 0.02 --tries 1 -u mem:
    jq -se 'map(.scenario) == ["threads", "async"] and all(.callers == 4 and .n >= 4 and .speedup > 0)' <<<"$output"
}

@test "--rtt delays every round trip, and a started server reports its cost" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    run --separate-stderr -0 lab bench --json --backend redis --rtt 5ms --seconds 0.1 --tries 1 \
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
