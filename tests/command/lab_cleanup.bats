# pawl-lab must not leak processes or files, and must not report success without a result.
# Marks: early
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

setup() {
    pawl_setup && cd "$BATS_TEST_TMPDIR"
    TMPDIR=$(mktemp -d /tmp/plXXXXX) && export TMPDIR
    chmod 711 "$TMPDIR" # PostgreSQL runs as a different user
}
teardown() {
    [ -z "${pid:-}" ] || kill -TERM "$pid" 2>/dev/null || :
    [ -z "${other:-}" ] || kill -TERM "$other" 2>/dev/null || :
    wait_until 20 rmdir "$TMPDIR" # fails unless the directory is empty
}

# Lists the processes, except grep, that have $1 in their command line or environment.
users_of() {
    local file
    for file in $(grep -la -- "$1" /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null); do
        [ ! -e "$file" ] || [[ $(tr '\0' ' ' <"$file" 2>/dev/null) == *"grep "* ]] || echo "$file"
    done
}
sandbox_of() { # prints the sandbox directory that process $1 has locked
    find "/proc/$1/fd" -lname "$TMPDIR/pawl-lab-*/.lock" -printf '%l\n' 2>/dev/null | sed 's#/.lock$##' | grep -m1 .
}
is_cleaned_up() { [ ! -e "$1" ] && [ -z "$(users_of "$1")" ]; }
has_descendant() { # PID PATTERN; calls ps only once, because it is slow on a busy machine
    ps -eo pid=,ppid=,args= | awk -v top="$1" -v pattern="$2" '
        { pid = $1; parent[pid] = $2; $1 = $2 = ""; args[pid] = $0 }
        END {
            for (pid in args)
                if (args[pid] ~ pattern)
                    for (at = pid; at in parent && at > 1; at = parent[at]) if (parent[at] == top) exit 0
            exit 1
        }'
}
# assert_signal_cleans_up SIGNAL STATUS PATTERN ARGUMENT...
# Runs pawl-lab and sends it SIGNAL as soon as a descendant matches PATTERN.
assert_signal_cleans_up() {
    local signal=$1 expected=$2 name=$3 dir status=0
    shift 3
    env --default-signal=HUP "$PAWL_LAB" "$@" >out 2>err 3>&- &
    pid=$!
    wait_until 60 has_descendant $pid "$name"
    dir=$(sandbox_of $pid)
    [ -d "$dir" ]
    kill "-$signal" $pid
    wait $pid || status=$?
    [ "$status" = "$expected" ] || { echo "$*: $signal: exit status $status, expected $expected" && cat err && return 1; }
    [ "$signal" = KILL ] || [ ! -e "$dir" ]
    wait_until 20 is_cleaned_up "$dir"
}

@test "a signal stops all processes that a scenario started" {
    command -v redis-server >/dev/null || skip "redis-server is not installed"
    assert_signal_cleans_up INT 130 "redis-server" run herd
    assert_signal_cleans_up HUP 129 "redis-server" run zombie
    assert_signal_cleans_up QUIT 131 "redis-server" run --quick
    assert_signal_cleans_up KILL 137 "redis-server" run herd
}

@test "a signal also stops the commands under pawl run and etcdctl lock" {
    command -v etcdctl >/dev/null && command -v etcd >/dev/null || skip "etcd is not installed"
    assert_signal_cleans_up INT 130 "^ *sh -c echo" run wrapper-killed
    assert_signal_cleans_up KILL 137 "^ *sh -c echo" run wrapper-killed
}

@test "a signal stops bench and its workers" {
    assert_signal_cleans_up INT 130 "pawl-lab bench" bench --scenario cycle --seconds 30
    assert_signal_cleans_up TERM 143 "pawl-lab bench" bench --scenario handoff --seconds 30
    assert_signal_cleans_up KILL 137 "pawl-lab bench" bench --scenario handoff --seconds 30
}

@test "SIGINT during initdb stops pawl-lab up" {
    compgen -G "/usr/lib/postgresql/*/bin/initdb" >/dev/null || skip "PostgreSQL is not installed"
    assert_signal_cleans_up INT 130 "initdb -D" up postgresql
    [ ! -s out ]
}

@test "a new run removes abandoned directories and keeps those in use" {
    "$PAWL_LAB" bench --scenario cycle --seconds 60 >out 2>err 3>&- &
    pid=$!
    wait_until 60 sandbox_of $pid
    active=$(sandbox_of $pid)
    "$PAWL_LAB" bench --scenario cycle --seconds 60 >out2 2>err2 3>&- &
    other=$!
    wait_until 60 pgrep -P $other
    wait_until 60 sandbox_of $other
    abandoned=$(sandbox_of $other)
    kill -KILL "$(pgrep -P $other)" $other
    wait $other || :
    mkdir -p "$abandoned" # the parent may have cleaned up between the two kills
    wait_until 20 test -z "$(users_of "$abandoned")"
    [ -e "$abandoned/.lock" ] || : >"$abandoned/.lock"
    wait_until 60 sh -c '"$1" bench --scenario cycle --seconds 0.05 --tries 1 >/dev/null && [ ! -e "$2" ]' - "$PAWL_LAB" "$abandoned"
    [ -d "$active" ]
    kill -INT $pid
    wait $pid || :
    [ ! -e "$active" ]
}

@test "a missing or failing server exits 125 and leaves no files" {
    mkdir bin
    for program in rm sh tail grep; do ln -s "$(command -v $program)" bin/; done
    run --separate-stderr -125 env PATH="$PWD/bin" "$PAWL_LAB" up redis
    assert_stderr_contains "cannot run redis-server; check that it is installed"
    run --separate-stderr -125 env PATH="$PWD/bin" "$PAWL_LAB" torture --backend redis --json
    assert_stderr_contains "cannot run redis-server; check that it is installed"
    [ -z "$output" ]
    run --separate-stderr -125 env PATH="$PWD/bin" "$PAWL_LAB" run zombie
    assert_stderr_contains "all scenarios were skipped"
    printf '#!/bin/sh\necho "simulated startup failure"\nexit 3\n' >bin/redis-server
    chmod +x bin/redis-server
    run --separate-stderr -125 env PATH="$PWD/bin" "$PAWL_LAB" up redis
    assert_stderr_contains "simulated startup failure"
    [[ $stderr != *"$TMPDIR"* ]]
    [ -z "$(ls -A "$TMPDIR")" ]
}

@test "a run without results exits 125" {
    run --separate-stderr -125 "$PAWL_LAB" run --service oracle
    assert_stderr_contains "not oracle"
    run --separate-stderr -125 "$PAWL_LAB" run --service redis stale-pid
    assert_stderr_contains "no scenario matches"
    mkdir bin
    for program in rm sh; do ln -s "$(command -v $program)" bin/; done
    run --separate-stderr -125 env PATH="$PWD/bin" "$PAWL_BIN" demo partition
    run --separate-stderr -125 pawl demo partition -u mem:
    assert_stderr_contains "omit -u"
    run --separate-stderr -125 "$PAWL_LAB" bench --scenario cycle -u redis://127.0.0.1:1
    assert_stderr_contains "cycle on redis failed: "
    jq -e '.error != null and .ops_s == null and .spread_percent == null' <<<"$output"
}

@test "unwritable output exits 125, and output files are checked before the run" {
    echo '{"who":"a","what":"hold","lock":"n","token":"11","start":1000,"end":2000,"outcome":"released"}' >clean
    for arguments in --version list "list -v" "list --markdown" "check clean" "check --json clean" \
        "torture --backend file --schedule" "bench --scenario cycle --seconds 0.05 --tries 1" "up redis"; do
        [ "$arguments" != "up redis" ] || command -v redis-server >/dev/null || continue
        run --separate-stderr -125 sh -c '"$@" >/dev/full' - "$PAWL_LAB" $arguments
        assert_stderr_contains "cannot write"
    done
    run --separate-stderr -125 "$PAWL_LAB" run --save missing/file zombie
    assert_stderr_contains "cannot write missing/file"
    [ -z "$output" ]
}

@test "report rejects unsafe scenario names and escapes HTML" {
    render=$BATS_TEST_DIRNAME/../../lab/report/render
    "$PAWL_LAB" run --variant pawl --save saved stale-pid
    mkdir svg
    for name in ../evil "<script>x</script>" "" "a/b"; do
        jq -c --arg name "$name" '.scenario = $name' saved >traces
        run --separate-stderr -125 "$render" traces --svg svg
        assert_stderr_contains "traces:1"
    done
    [ ! -e evil.svg ]
    jq -c '.why = "<script>why</script>" | .timeline.spans[0].who = "<script>"' saved >traces
    run --separate-stderr -0 "$render" traces -o -
    assert_output_contains "&lt;script&gt;why"
    [[ $output != *"<script"* ]]
    run --separate-stderr -125 "$render" traces -o /dev/full
    run --separate-stderr -125 "$render" -o page
    assert_stderr_contains "required: FILE"
    run --separate-stderr -125 "$render" traces
    assert_stderr_contains "-o PAGE or --svg"
}

@test "torture prints its random seed and the valid ranges of its options" {
    run --separate-stderr -0 "$PAWL_LAB" torture --backend file --minutes 0.3 --schedule
    [[ ${lines[0]} =~ ^torture\ file,\ 0.3\ minutes,\ seed\ [0-9]+$ ]]
    run --separate-stderr -0 "$PAWL_LAB" torture --backend file --minutes 0.3 --schedule --seed "${lines[0]##* }"
    run --separate-stderr -125 "$PAWL_LAB" torture --backend file --minutes 0.2
    assert_stderr_contains "from 0.3 to 10000"
    run --separate-stderr -125 "$PAWL_LAB" torture --backend file --seed -1
    assert_stderr_contains "from 0 to 9223372036854775807"
}

@test "pawl demo removes its temporary files after a signal" {
    for signal in INT TERM QUIT; do
        env --default-signal=INT,QUIT "$PAWL_BIN" demo >out 2>err 3>&- &
        pid=$!
        wait_until 20 grep -q "acquires the lock" out
        kill -$signal $pid
        wait $pid && status=0 || status=$?
        [ "$status" -gt 128 ] || [ "$status" = 0 ] # the demo may finish before the signal
        [ -z "$(ls -A "$TMPDIR")" ]
    done
}
