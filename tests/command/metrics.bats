# Tests --metrics-dir and the monitoring files in ops/. Tests that need Prometheus or promtool are
# skipped if it is not installed.
load helper
setup() {
    pawl_setup
    PAWL=$PAWL_BIN
    ops=$BATS_TEST_DIRNAME/../../ops
    cd "$BATS_TEST_TMPDIR"
    mkdir -p locks metrics
    pids=()
}
teardown() {
    for pid in "${pids[@]}"; do kill "$pid" && wait "$pid" || true; done
}

# metric NAME CLASS [LABEL] prints the value of one series.
metric() { sed -n "s/^$1{class=\"$2\"${3:+,$3}} //p" metrics/*.prom; }

# start_holder NAME holds the lock until the test ends.
start_holder() {
    "$PAWL" run "$1" sleep 100 3>&- &
    pids+=($!)
    wait_until 10 pawl who -q "$1"
}

@test "counters accumulate per class, and gauges describe the last run" {
    run -0 pawl run --metrics-dir metrics job:1 true
    run -3 pawl run --metrics-dir metrics job:2 sh -c 'exit 3'
    start_holder job:1
    run -123 pawl run -n --metrics-dir metrics job:1 true
    run -124 pawl run -w 10ms --metrics-dir metrics job:1 true
    [ "$(ls metrics)" = pawl_job.prom ]
    [ "$(metric pawl_acquire_total job 'result="granted"')" = 2 ]
    [ "$(metric pawl_acquire_total job 'result="busy"')" = 1 ]
    [ "$(metric pawl_acquire_total job 'result="timeout"')" = 1 ]
    [ "$(metric pawl_lock_held_duration_seconds_count job)" = 2 ]
    [ "$(metric pawl_run_last_exit_code job)" = 3.000 ]
    now=$(date +%s) end=$(metric pawl_run_last_end_timestamp_seconds job) success=$(metric pawl_run_last_success_timestamp_seconds job)
    [ $((now - ${end%.*})) -lt 60 ]
    [[ "$success" < "$end" ]]
    ! grep -F 'job:1' metrics/* || return 1
}

@test "a loss and a stale write are counted" {
    run -122 pawl run --metrics-dir metrics --max-hold 100ms slow sleep 10
    [ "$(metric pawl_lost_total slow 'reason="max_hold"')" = 1 ]
    pawl fence reset . sealed --create --to 9007199254740000
    run -121 pawl run --metrics-dir metrics --seal . sealed true
    [ "$(metric pawl_stale_rejections_total sealed)" = 1 ]
}

@test "hold records the same metrics as run, with and without -d" {
    : | pawl hold --metrics-dir metrics job:1 >events
    grep -q '"released"' events
    [ "$(metric pawl_acquire_total job 'result="granted"')" = 1 ]
    [ "$(metric pawl_run_last_exit_code job)" = 0.000 ]
    run -122 pawl hold --metrics-dir metrics --max-hold 2s slow <> <(:)
    [ "$(metric pawl_lost_total slow 'reason="max_hold"')" = 1 ]
    handle=$(pawl hold -d --metrics-dir metrics job:2 3>&-)
    run -123 pawl hold -n --metrics-dir metrics job:2 < <(:)
    [ "$(metric pawl_acquire_total job 'result="busy"')" = 1 ]
    pawl release "$handle"
    granted_twice() { [ "$(metric pawl_acquire_total job 'result="granted"')" = 2 ]; }
    wait_until 30 granted_twice
    : | pawl hold --metrics-dir nowhere n >events 2>warned
    grep -q '"released"' events
    grep -q "cannot write metrics into nowhere: No such file or directory; this run is not counted" warned
}

@test "the metrics file is world-readable, and a write error only causes a warning" {
    umask 077
    run -0 pawl run --metrics-dir metrics n true
    [ "$(stat -c %a metrics/pawl_n.prom)" = 644 ]
    run --separate-stderr -7 pawl run --metrics-dir nowhere n sh -c 'exit 7'
    [ "$stderr" = "pawl: n: cannot write metrics into nowhere: No such file or directory; this run is not counted" ]
    run --separate-stderr -7 pawl run -q --metrics-dir nowhere n sh -c 'exit 7'
    [ -z "$stderr" ]
    mkdir metrics/pawl_m.prom # a directory cannot be replaced by the new file
    run --separate-stderr -7 pawl run --metrics-dir metrics m sh -c 'exit 7'
    assert_stderr_contains "pawl: m: cannot write metrics into metrics: "
    [ "$(ls -A metrics | tr '\n' ' ')" = "pawl_m.prom pawl_n.prom " ]
}

@test "a busy lock under cron is counted and prints nothing" {
    start_holder nightly
    run --separate-stderr -123 env -i /bin/sh -c "$PAWL run -u $PAWL_URL -n --metrics-dir metrics nightly true"
    [ -z "$output$stderr" ]
    [ "$(metric pawl_acquire_total nightly 'result="busy"')" = 1 ]
}

@test "the first run exports every result counter, so Prometheus sees its first increase" {
    pawl run --metrics-dir metrics job true
    for result in busy timeout cancelled lost unreachable denied unsafe invalid unsupported internal; do
        [ "$(metric pawl_acquire_total job "result=\"$result\"")" = 0 ]
    done
    run -125 pawl run -u file:gone/locks --metrics-dir metrics job true
    [ "$(metric pawl_acquire_total job 'result="denied"')$(metric pawl_acquire_total job 'result="unreachable"')" != 00 ]
}

@test "concurrent runs do not overwrite each other's counts" {
    for i in {1..30}; do pawl run --metrics-dir metrics "many:$i" true 2>>warnings 3>&- & done
    wait
    # A run gives up with a warning if a stalled one keeps the directory locked for a second.
    skipped=$(grep -c 'cannot write metrics.*temporarily unavailable' warnings) || true
    [ "$(metric pawl_acquire_total many 'result="granted"')" = $((30 - skipped)) ]
    [ "$(ls -A metrics)" = pawl_many.prom ]
}

@test "classes beyond the first 100 are counted as other" {
    for i in {1..99}; do : >"metrics/pawl_old$i.prom"; done
    for i in {1..4}; do pawl run --metrics-dir metrics "new$i" true; done
    [ "$(ls metrics | wc -l)" = 101 ]
    [ -e metrics/pawl_new1.prom ]
    [ "$(metric pawl_acquire_total other 'result="granted"')" = 3 ]
}

need_promtool() {
    full_only
    command -v promtool >/dev/null || skip "needs promtool, which ./check --full installs"
}

@test "promtool accepts the metrics, rules and alerts" {
    need_promtool
    pawl run --metrics-dir metrics 'we"i\rd' true
    promtool check metrics <metrics/*.prom
    promtool check rules "$ops/rules.yml" "$ops/alerts.yml"
    cd "$ops"
    promtool test rules alerts_test.yml
}

@test "the dashboard and rules query only existing metrics" {
    pawl run --metrics-dir metrics n true
    { sed -n 's/^# TYPE \([a-z_]*\) .*/\1/p' metrics/*.prom
      grep -o '"pawl_[a-z_]*", "gauge"' "$BATS_TEST_DIRNAME/../../src/base/metrics.c" | cut -d'"' -f2; } | sort -u >known
    [ "$(wc -l <known)" -ge 12 ]
    jq -r '.panels[].targets[].expr' "$ops/grafana.json" >expressions
    [ "$(wc -l <expressions)" -gt 12 ]
    cat expressions "$ops"/{rules,alerts}.yml | grep -oP '(?<![:\w])pawl_[a-z_]+(?![:\w])' | sed -E 's/_(bucket|sum|count)$//' | sort -u >queried
    run comm -23 queried known
    echo "$output"
    [ -z "$output" ]
    need_promtool
    jq '{groups: [{name: "d", rules: [.panels[].targets[].expr | gsub("[$]__rate_interval"; "5m") | {record: "x", expr: .}] |
        to_entries | map(.value.record = "x\(.key)" | .value)}]}' "$ops/grafana.json" >dashboard.yml
    promtool check rules dashboard.yml
}

firing() { curl -s "http://127.0.0.1:$prometheus/api/v1/alerts" | jq -e ".data.alerts[] | select(.labels.alertname == \"$1\" and .state == \"firing\")"; }
query() { curl -sG "http://127.0.0.1:$prometheus/api/v1/query" --data-urlencode "query=$1" | jq -e '.data.result[0].value[1]'; }

@test "contention fires an alert in a real Prometheus" {
    full_only
    for program in prometheus prometheus-node-exporter curl; do command -v $program >/dev/null || skip "needs $program, which ./check --full installs"; done
    umask 077
    exporter=$(free_port) prometheus=$(free_port)
    # Shorten the alert windows from minutes to seconds.
    sed -e 's/\[10m\]/[10s]/g; s/for: .*m$/for: 1s/' "$ops/alerts.yml" >alerts.yml
    cp "$ops/rules.yml" rules.yml
    cat >prometheus.yml <<EOF
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [rules.yml, alerts.yml]
scrape_configs: [{job_name: node, static_configs: [{targets: ['127.0.0.1:$exporter']}]}]
EOF
    prometheus-node-exporter --web.listen-address="127.0.0.1:$exporter" --collector.disable-defaults --collector.textfile \
        --collector.textfile.directory=metrics >exporter.log 2>&1 3>&- &
    pids+=($!)
    prometheus --config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address="127.0.0.1:$prometheus" \
        >prometheus.log 2>&1 3>&- &
    pids+=($!)
    pawl run --metrics-dir metrics nightly true
    wait_until 30 query 'pawl_acquire_total{class="nightly",result="granted"}'
    ! firing PawlContention || return 1
    start_holder nightly
    contend_and_check() { pawl run -n --metrics-dir metrics nightly true; firing PawlContention; }
    wait_until 60 contend_and_check
    [ "$(query 'node_textfile_scrape_error')" = '"0"' ]
    wait_until 30 query 'lock_acquisition_duration_seconds_bucket{class="nightly",le="+Inf"}'
    # Prometheus accepts every query of the dashboard.
    queried=0
    while IFS= read -r expression; do
        response=$(curl -sG "http://127.0.0.1:$prometheus/api/v1/query" --data-urlencode "query=${expression//\$__rate_interval/5m}")
        [ "$(jq -r .status <<<"$response")" = success ] || { echo "$expression: $response" && return 1; }
        queried=$((queried + 1))
    done < <(jq -r '.panels[].targets[].expr' "$ops/grafana.json")
    [ "$queried" -gt 12 ]
}
