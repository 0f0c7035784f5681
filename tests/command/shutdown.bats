# Tests that an interrupted job has ended completely before its lock or fence is released.
# Servers: redis etcd postgresql redlock
# Marks: slow early
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir -m 700 locks
    PAWL=$PAWL_BIN
    pids=()

    # After a signal, the worker cleans up until the file `finish` appears.
    cat >worker <<'EOF'
sub note { open my $file, '>>', $_[0]; print $file "$_[1]\n" }
$SIG{$_} = sub { note 'signals', $_[0] } for qw(TERM INT HUP QUIT);
alarm 120;
note 'ready', $$;
select undef, undef, undef, 0.02 until -e 'finish' or not -e 'worker';
note 'order', 'old';
EOF
}

teardown() {
    touch finish
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
}

# start COMMAND... runs the command in the background as $job, and waits for its worker.
start() {
    rm -f ready signals finish order
    env --default-signal setsid "$@" 2>stderr 3>&- &
    job=$!
    pids+=("$job")
    wait_until 20 test -s ready || { cat stderr && return 1; }
}

exits_with() {
    local code=0
    wait "$job" || code=$?
    [ "$code" = "$1" ] || { echo "exit $code, expected $1: $(cat stderr)" && return 1; }
}

# runs_after_worker ARGUMENT... checks that a second pawl command waits for the worker to finish.
runs_after_worker() {
    "$PAWL" "$@" sh -c 'echo new >>order' 3>&- &
    local next=$!
    read -rt 0.3 <> <(:) || true # allow time for a premature start
    touch finish
    wait "$next"
    [ "$(cat order)" = $'old\nnew' ]
}

# on_terminal ACTION COMMAND...: starts it as a terminal's controlling process. Once the worker
# runs, types Ctrl-C (interrupt) or closes the terminal (hangup).
on_terminal() {
    start python3 -c '
import os, pty, select, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[2], sys.argv[2:])
while not os.path.exists("ready"):
    select.select([], [], [], 0.02)
if sys.argv[1] == "hangup":
    os.close(terminal)
else:
    os.write(terminal, b"\x03")
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))' "$@"
}

# Guarantees: run-4
@test "workers finish before the next job starts, however the command is signalled" {
    while read -r -u 4 signal code script; do
        echo "$signal: $script"
        start "$PAWL" run --grace 60 n sh -c "$script"
        kill "-$signal" "$job"
        wait_until 20 test -s signals
        runs_after_worker run n
        exits_with "$code"
        [ "$(wc -l <signals)" = 1 ]
    done 4<<'EOF'
TERM 143 perl worker; true
TERM 143 setsid --fork perl worker; exec sleep 60
USR1 138 perl worker; true
TERM 0 trap 'exit 0' TERM; perl worker & wait
HUP 0 trap 'exit 0' HUP; perl worker & wait
USR2 0 trap 'exit 0' USR2; perl worker & wait
WINCH 137 trap 'kill -KILL $$' WINCH; perl worker & wait
EOF
}

# Guarantees: run-4
@test "workers finish first when the job is killed inside a wrapper shell" {
    echo 'echo $$ >leader; perl worker & wait' >script
    start "$PAWL" run --grace 60 n -c 'sh script; exit $?'
    kill -KILL "$(cat leader)"
    runs_after_worker run n
    exits_with 137
}

@test "hold keeps the lock if it cannot deliver an event after the grant" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "no Redis"
    redis=(redis-cli -p "$PAWL_TEST_REDIS_PORT")
    "${redis[@]}" acl setuser unread on '>secret' '~*' '&*' +@all
    mkfifo events
    "$PAWL" hold -v -t 15 -u "${PAWL_TEST_REDIS/\/\////unread:secret@}" unread \
        </dev/null >events 2>stderr 3>&- &
    job=$!
    pids+=("$job")
    grep -q '"granted"' events

    "${redis[@]}" acl setuser unread -@scripting
    wait_until 20 grep -q degraded: stderr
    "${redis[@]}" acl setuser unread +@scripting
    wait_until 20 grep -q recovered: stderr

    run -123 pawl run -n -u "$PAWL_TEST_REDIS" unread true
    kill "$job"
    exits_with 0
}

@test "a worker that does not finish is killed after the grace" {
    start "$PAWL" run --repeat --grace 0.2 n sh -c 'perl worker; true'
    kill "$job"
    run -0 pawl run -w 20 n test ! -e "/proc/$(cat ready)"
    exits_with 143
    grep -q -e --grace stderr
}

@test "pawl does not kill a command that handles a signal and continues" {
    start "$PAWL" run --grace 0 n perl worker
    for signal in HUP INT TERM; do
        kill "-$signal" "$job"
        wait_until 20 grep -q "$signal" signals
    done
    runs_after_worker run n
    exits_with 0
}

# Guarantees: run-5
@test "every backend keeps the lock during a shutdown that outlasts the ttl" {
    urls=("$PAWL_URL" ${PAWL_TEST_REDIS-} ${PAWL_TEST_POSTGRESQL-} ${PAWL_TEST_ETCD-}
        ${PAWL_TEST_REDLOCK:+"$PAWL_TEST_REDLOCK"})
    for url in "${urls[@]}"; do
        wait_until 60 pawl init "$url"
        start "$PAWL" run -u "$url" -t 9 --on-lost kill --grace 100 n sh -c 'perl worker; true'
    done

    kill "${pids[@]}"
    run -124 pawl run -w 10 n true
    for url in "${urls[@]}"; do run -123 pawl run -n -u "$url" n true; done

    touch finish
    for job in "${pids[@]}"; do exits_with 143; done
    [ "$(wc -l <order)" = "${#urls[@]}" ]
}

@test "a loss during a shutdown cuts the grace short" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "no Redis"
    export PAWL_URL=$PAWL_TEST_REDIS
    start "$PAWL" run -t 9 --on-lost kill --grace 1h lost sh -c 'perl worker; true'
    kill "$job"
    wait_until 20 test -s signals
    pawl break lost
    wait_until 20 has_exited "$(cat ready)"
    exits_with 122
}

@test "a grace that does not fit into the ttl is refused on PostgreSQL" {
    run --separate-stderr -119 pawl run -u postgresql://127.0.0.1:1/db --grace 10 n true
    assert_stderr_contains "does not fit"
}

# Guarantees: run-4
@test "Ctrl-C reaches a worker once, and the lock is kept during its cleanup" {
    on_terminal interrupt "$PAWL" run --grace 60 n sh -c 'trap "exit 0" INT; perl worker & wait'
    wait_until 20 test -s signals
    runs_after_worker run n
    exits_with 0
    [ "$(cat signals)" = INT ]
}

@test "Ctrl-C reaches a command that has made its own process group" {
    on_terminal interrupt "$PAWL" run n perl -e 'setpgrp; do "./worker"'
    wait_until 20 grep -q INT signals
}

@test "a hangup reaches the command once when pawl is the controlling process" {
    for subcommand in "run n" "fence exec . --lock n --token 1 --"; do
        on_terminal hangup "$PAWL" $subcommand perl worker
        wait_until 20 test -s signals
        runs_after_worker $subcommand
        exits_with 0
        [ "$(cat signals)" = HUP ]
    done
}

# Guarantees: run-3
@test "a stopped supervisor keeps a file lock and still enforces --max-hold" {
    start "$PAWL" run -t 1 --max-hold 3 --grace 0 n sh -c 'kill -STOP $PPID; exec perl worker'
    run -0 pawl run -w 20 n test ! -e "/proc/$(cat ready)"
    exits_with 122
}

# Guarantees: run-5
@test "the lock is kept until a process that cannot be killed has ended" {
    without_kill=(setpriv --bounding-set -kill --inh-caps -kill)
    "${without_kill[@]}" setpriv --reuid 65534 true || skip "needs root"
    chmod 1777 .
    chmod 644 worker

    for target in frontend supervisor command; do
        start "${without_kill[@]}" "$PAWL" run --grace 0 n \
            sh -c 'setpriv --reuid 65534 perl worker; true'
        case $target in
        frontend) kill -KILL "$job" ;;
        supervisor) kill -KILL "$(pgrep -P "$job")" ;;
        command) kill -TERM "$job" ;;
        esac
        wait_until 20 grep -q "pid $(cat ready)" stderr
        runs_after_worker run n
    done
}

@test "an inner lock outlasts its job when an outer pawl run is killed" {
    without_kill=(setpriv --bounding-set -kill --inh-caps -kill)
    "${without_kill[@]}" setpriv --reuid 65534 true || skip "needs root"
    chmod 1777 .
    chmod 644 worker

    # A worker that cannot be killed makes the order observable.
    for inner in "run n" "fence exec . --lock n --token 1 --"; do
        start "${without_kill[@]}" "$PAWL" run outer "$PAWL" $inner \
            sh -c 'setpriv --reuid 65534 perl worker; true'
        kill -KILL "$job"
        runs_after_worker $inner
    done
}

# Guarantees: run-7
@test "fence exec keeps writers out until the workers have finished" {
    fence=(fence exec . --lock n --token 1)
    start "$PAWL" "${fence[@]}" --grace 60 -- sh -c 'setsid perl worker; true'
    kill "$job"
    wait_until 20 test -s signals
    runs_after_worker "${fence[@]}" --
    exits_with 143
}

# Guarantees: run-7
@test "fence exec keeps writers out when either of its processes is killed" {
    fence=(fence exec . --lock n --token 1 --)
    start "$PAWL" "${fence[@]}" sh -c 'setsid perl worker; true'
    kill -KILL "$job"
    run -0 pawl "${fence[@]}" test ! -e "/proc/$(cat ready)"

    # The stopped frontend cannot kill the worker, so it must keep the fence.
    start "$PAWL" "${fence[@]}" sh -c 'setsid perl worker; true'
    kill -STOP "$job"
    wait_until 20 grep -q '^State:.T' "/proc/$job/status"
    kill -KILL "$(pgrep -P "$job")"
    run -124 timeout 0.3 "$PAWL" "${fence[@]}" true
    kill -CONT "$job"
    run -0 pawl "${fence[@]}" test ! -e "/proc/$(cat ready)"
    exits_with 122
}

@test "fence exec admits writers once the command has exited by itself" {
    fence=(fence exec . --lock n --token 1 --)
    start "$PAWL" "${fence[@]}" sh -c 'perl worker &'
    exits_with 0
    pawl "${fence[@]}" sh -c 'kill -KILL $(cat ready)'
}

@test "with few file descriptors, a job is either refused or can be ended" {
    # The supervisor would reuse the descriptors that it inherits from bats.
    local close_fds=(perl -MPOSIX -e 'POSIX::close($_) for 3 .. 64; exec @ARGV')
    for limit in $(seq 10 24) 64; do
        run "${close_fds[@]}" prlimit --nofile="$limit" "$PAWL" run -u "file:$PWD/locks" \
            --max-hold 50ms n -- sh -c 'sleep 30 && touch survived'
        [ ! -e survived ]
    done
    [ "$status" = 122 ]
}

@test "with a lease, pawl exits with the command and --hold-at-least keeps the lock busy" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    hold() { timeout 60 "$PAWL_BIN" run -u "$url" --hold-at-least "$@"; }

    [ -z "${PAWL_TEST_REDLOCK:-}" ] || pawl init "$PAWL_TEST_REDLOCK"
    for url in "$PAWL_TEST_REDIS" ${PAWL_TEST_ETCD:-} ${PAWL_TEST_REDLOCK:-}; do
        hold 14m plain true
        hold 14m --also second first true
        run -143 hold 14m ended sh -c 'kill $(cut -d" " -f4 /proc/$PPID/stat); exec sleep 60'
        for name in plain first second ended; do
            run -123 pawl run -n -u "$url" "$name" true
        done
        pawl who -u "$url" --json ended | jq -e '.holders[0].remaining_ms > 600000'

        hold 300ms brief true
        pawl run -w 60 -u "$url" brief true
    done
}
