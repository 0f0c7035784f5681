# Tests of pawl-lab list, run, up and torture, and of the report, against real servers.
# Marks: early
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

setup() { pawl_setup && cd "$BATS_TEST_TMPDIR"; }
teardown() { [ -z "${pid:-}" ] || kill -INT "$pid" 2>/dev/null || :; }
lab() { "$PAWL_LAB" "$@"; }
render() { "$BATS_TEST_DIRNAME/../../lab/report/render" "$@"; }

# Asserts that every --json row has its expected verdict and that no guarded variant was violated.
assert_expected_results() {
    jq -e 'select(.verdict == "failed")' <<<"$1" && return 1
    jq -se 'all(.expected)' <<<"$1" >/dev/null || { jq -c 'select(.expected | not)' <<<"$1" && return 1; }
    jq -se 'all(.variant != "guarded" or (.stale_accepted == 0 and .token_regressions == 0))' <<<"$1" >/dev/null
    jq -se 'all(has("scenario") and has("variant") and has("holds") and has("overlaps") and has("stale_accepted") and
        has("stale_refused") and has("token_regressions") and has("max_gap_ms") and has("verdict"))' <<<"$1" >/dev/null
}

@test "naive locks break and guarded locks hold in the quick scenarios" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    run --separate-stderr -0 lab run --quick --json --save traces
    assert_expected_results "$output"
    [ "$(jq -s 'map(select(.variant == "plain" and .verdict == "broke")) | length' <<<"$output")" = 7 ]
    [ "$(jq -s 'map(select(.variant == "guarded" and .verdict == "held")) | length' <<<"$output")" = 7 ]
    [ "$(jq -s 'map(select(.variant == "guarded") | .stale_refused) | add' <<<"$output")" -ge 6 ]
    # The page has a timeline per variant and no scripts or external resources.
    run -0 render traces -o page.html --svg .
    [ "$(grep -c 'role="img"' page.html)" = 21 ]
    ! grep -qE '<script|<link|src=|@import|url\(http' page.html || return 1
    python3 -c 'import sys, xml.dom.minidom as m; [m.parse(p) for p in sys.argv[1:]]' ./*.svg
    cmp legend.svg "$BATS_TEST_DIRNAME/../../docs/failures/legend.svg"
    [ "$(ls ./*.svg | wc -l)" = 8 ]
}

@test "every scenario has its expected result" {
    full_only
    names=$(lab list | awk '{ print $1 }')
    [ -n "$names" ]
    for name in $names; do
        run --separate-stderr lab run --json "$name"
        [ "$status" = 0 ] || echo "$name: $output $stderr"
        [ "$status" = 0 ] || jq -se 'all(.verdict == "skipped")' <<<"$output"
        assert_expected_results "$output"
    done
}

@test "run detects a disabled guard and decreasing tokens" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    run --separate-stderr -1 env PAWL_LAB_PLANT=open-guard "$PAWL_LAB" run --json --variant guarded zombie
    [ "$(jq -r '.verdict, .stale_accepted, .expected' <<<"$output" | tr '\n' ' ')" = "broke 1 false " ]
    run --separate-stderr -1 env PAWL_LAB_PLANT=old-token "$PAWL_LAB" run --json --variant pawl partition
    [ "$(jq -r '.verdict, (.token_regressions > 0)' <<<"$output" | tr '\n' ' ')" = "broke true " ]
}

# find_descendant PID NAME
# Sets $server. On a busy machine, a search with pgrep can take longer than a scenario.
find_descendant() {
    local name child children=()
    read -r name <"/proc/$1/comm" || return 1
    [ "$name" != "$2" ] || { server=$1 && return; }

    read -ra children <"/proc/$1/task/$1/children" || true
    for child in "${children[@]}"; do
        find_descendant "$child" "$2" && return
    done
    return 1
}

# assert_interrupt_cleans_up SCENARIO SERVER
# Sends SIGINT as soon as SERVER is running.
assert_interrupt_cleans_up() {
    "$PAWL_LAB" run "$1" >out 2>err 3>&- &
    pid=$!
    # Sets $server and $dir in one step, because a scenario may restart its servers.
    find_server() {
        find_descendant $pid "$1" &&
            [[ $(readlink "/proc/$server/cwd") =~ ^/tmp/pawl-lab-[A-Za-z0-9]+ ]] &&
            dir=${BASH_REMATCH[0]}
    }
    wait_until 60 find_server "$2"
    kill -INT $pid
    wait $pid && status=0 || status=$?
    [ "$status" = 130 ]
    [ ! -e "$dir" ]
    ! kill -0 "$server" 2>/dev/null || return 1
    [ -z "$(grep -la "$dir" /proc/[0-9]*/cmdline 2>/dev/null || true)" ]
}

@test "SIGINT stops Redis and removes its files" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    assert_interrupt_cleans_up zombie-long redis-server
}

@test "SIGINT stops Redlock, etcd and PostgreSQL and removes their files" {
    full_only
    assert_interrupt_cleans_up redlock-restart redis-server
    assert_interrupt_cleans_up etcd-leader-cut etcd
    assert_interrupt_cleans_up host-vanishes postgres
}

@test "up starts a usable service and stops it on SIGINT" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    "$PAWL_LAB" up redlock --json >out 3>&- &
    pid=$!
    wait_until 30 test -s out
    url=$(jq -r .url out)
    [[ $url == redlock://* ]]
    run -0 pawl run -u "$url" job -- true
    run pawl doctor "$url" # passing checks are summarized across the nodes
    grep -qE '^ok .*  R06 on 5 instances  L07 quorum' <<<"$output"
    servers=$(pgrep -P "$(pgrep -P $pid)" redis-server)
    [ "$(wc -l <<<"$servers")" = 5 ]
    kill -INT $pid
    wait $pid
    ! kill -0 $servers 2>/dev/null || return 1
    run --separate-stderr -125 lab up oracle
    assert_stderr_contains "not oracle"
}

@test "unknown scenarios, options and files are named in the error" {
    run --separate-stderr -125 lab run vampire
    assert_stderr_contains "unknown scenario: vampire"
    run --separate-stderr -125 lab run --variant holy
    assert_stderr_contains "holy"
    run --separate-stderr -125 lab run --jsno
    assert_stderr_contains "--jsno"
    echo '{"scenario":1}' >bad
    run --separate-stderr -125 render bad -o page.html
    assert_stderr_contains "bad:1"
    run --separate-stderr -125 render missing -o page.html
    assert_stderr_contains "cannot open missing"
}

@test "the man page covers the options of list, run, torture and up" {
    page=$BATS_TEST_DIRNAME/../../man/pawl-lab.1
    for subcommand in list run torture up; do
        options=$(lab $subcommand --help | grep -oE '^  --?[a-z-]*|, --[a-z-]*' | tr -d ' ,')
        [ -n "$options" ]
        for option in $options; do
            grep -qE "^\.It Fl (. , )?${option#-}\b|^\.It Fl ${option#-} ,| , ${option#-} " "$page" || { echo "$subcommand: $option is missing from the man page" && return 1; }
        done
    done
}

@test "torture rejects an unknown backend or guard" {
    run --separate-stderr -125 lab torture --backend oracle
    assert_stderr_contains "not oracle"
    run --separate-stderr -125 lab torture --backend redis --guard dog
    assert_stderr_contains "not dog"
}

@test "the same --seed produces the same fault schedule" {
    lab torture --backend etcd --minutes 5 --seed 4 --schedule >one
    lab torture --backend etcd --minutes 5 --seed 4 --schedule >two
    lab torture --backend etcd --minutes 5 --seed 5 --schedule >three
    [ "$(wc -l <one)" -gt 100 ]
    cmp one two
    ! cmp -s one three || return 1
}

@test "torture passes with pawl and detects injected token regressions" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    PAWL_LAB_PLANT=old-token lab torture --backend file --minutes 0.3 --seed 1 --json >planted 2>log 3>&- &
    run --separate-stderr -0 lab torture --backend redis --minutes 0.3 --seed 1 --guard service --save history --json \
        --rtt 2ms --callers 4
    [ "$(jq -r '.verdict, .overlaps, .stale_accepted, .token_regressions, .stuck' <<<"$output" | tr '\n' ' ')" = "ok 0 0 0 0 " ]
    jq -e '.grants > 20 and .accepted > 20 and .faults_scheduled > 3' <<<"$output"
    # The saved history agrees. Overlaps are excluded, because the injected data loss permits them.
    [ "$(lab check --json history | jq '.faults | .token_fell + .token_repeated + .stale_write')" = 0 ]
    wait %1 && status=0 || status=$?
    [ "$status" = 1 ]
    [ "$(jq -r '.verdict, (.token_regressions > 0)' planted | tr '\n' ' ')" = "violated true " ]
}

# Each deliberate bug must cause its own kind of violation.
@test "torture detects each kind of violation on a real server" {
    full_only
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    for plant in plain open-guard old-token; do
        PAWL_LAB_PLANT=$plant lab torture --backend redis --minutes 2 --seed 3 --json >$plant 2>>log 3>&- &
    done
    wait
    cat plain open-guard old-token
    jq -se 'all(.verdict == "violated")' plain open-guard old-token
    jq -e '.overlaps > 0' plain
    jq -e '.stale_accepted > 0 and .overlaps == 0' open-guard
    jq -e '.token_regressions > 0 and .overlaps == 0' old-token
}

@test "docs/failures.md matches list --markdown and has an image per scenario" {
    docs=$BATS_TEST_DIRNAME/../../docs
    lab list --markdown >generated
    diff generated <(sed -n '/^## /,$p' "$docs/failures.md" | sed '1i\\')
    names=$(lab list | awk '{ print $1 }')
    [ -n "$names" ]
    for name in $names; do
        python3 -c 'import sys, xml.dom.minidom as m; m.parse(sys.argv[1])' "$docs/failures/$name.svg"
    done
}

@test "the report fits a narrow browser window and prints to PDF" {
    full_only
    command -v chromium >/dev/null || skip "chromium is not installed"
    lab run --quick --save traces >/dev/null
    render traces -o page.html
    browser() { timeout 60 chromium --headless --no-sandbox --disable-gpu --hide-scrollbars --user-data-dir="$PWD/profile" "$@" 2>/dev/null; }
    sed 's#</body>#<script>document.title = document.documentElement.scrollWidth + " of " + innerWidth</script></body>#' page.html >measure.html
    for width in 500 1000; do
        browser --window-size=$width,900 --dump-dom "file://$PWD/measure.html" >dom
        grep -o '<title>[0-9]* of [0-9]*' dom | head -1
        grep -qE "<title>([0-9]+) of \\1<" dom
    done
    browser --print-to-pdf="$PWD/page.pdf" "file://$PWD/page.html"
    [ "$(head -c 5 page.pdf)" = %PDF- ]
    browser --window-size=500,2000 --screenshot="$PWD/page.png" "file://$PWD/page.html"
    [ "$(stat -c %s page.png)" -gt 50000 ]
}
