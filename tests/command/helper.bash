# Shared helpers. Each bats file runs `load helper` and calls pawl_setup in its setup function.
# Every test then has its own home directory, lock URL and empty configuration.
# tests/harness/programs.py starts a file's servers, and sets $BUILD, $PAWL_BIN and $SKEW_LIBRARY.

# shellcheck disable=SC2154 # bats sets output and stderr
bats_require_minimum_version 1.5.0

export DENY_SYSCALL=$BUILD/tests/command/deny_syscall PATIENT_PAWL=$BUILD/tests/command/patient_pawl
export FAKE_STATFS=$BUILD/tests/command/libfake_statfs.so

pawl() { "$PAWL_BIN" "$@"; }

pawl_setup() {
    export HOME=$BATS_TEST_TMPDIR/home
    mkdir -p "$HOME"
    unset XDG_CONFIG_HOME PAWL_NAME PAWL_TOKEN PAWL_ENCLOSING NO_COLOR
    export PAWL_CONFIG=$BATS_TEST_TMPDIR/no-config PAWL_URL=file:$BATS_TEST_TMPDIR/locks
    : >"$PAWL_CONFIG"
}

full_only() { [ -n "${PAWL_TEST_FULL:-}" ] || skip "needs ./check --full"; }

has_sanitizer() { ldd "$PAWL_BIN" | grep -q 'lib[at]san'; }
needs_preload() { ! has_sanitizer || skip "LD_PRELOAD conflicts with the sanitizer runtime"; }

# Makes `jq -e` fail on empty input. jq 1.6 succeeds, which would hide a failed command in a pipe.
jq() {
    [ "$1" = -e ] || { command jq "$@"; return; }
    local result code=0
    result=$(command jq "$@") || code=$?
    if [ -n "$result" ]; then echo "$result"; elif [ "$code" = 0 ]; then code=4; fi
    return "$code"
}

# wait_until SECONDS COMMAND...
# Repeats COMMAND until it succeeds. The timeout is at least 20 s, because the machine may be busy.
wait_until() {
    local end=$((SECONDS + ($1 > 20 ? $1 : 20)))
    shift
    while ! "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -le "$end" ] || { echo "timed out waiting for: $*" && return 1; }
        read -rt 0.02 <> <(:) || true
    done
}

# Runs a shell command in a terminal. script(1) would stop itself for good if the command is paused.
in_terminal() {
    /usr/bin/python3 -c '
import os, pty, sys
sys.exit(os.waitstatus_to_exitcode(pty.spawn(["sh", "-c", sys.argv[1]])))' "$1" </dev/null
}

now_ms() { date +%s%3N; }
has_exited() { [ ! -e "/proc/$1" ]; }
has_waiter() { pawl who --json "$@" | jq -e '.waiters | length == 1'; }

# Requires a preceding `run --separate-stderr`.
assert_stderr_contains() {
    [[ $stderr != *"$1"* ]] || return 0
    printf 'expected stderr to contain: %s\nstderr: %s\n' "$1" "$stderr"
    return 1
}

assert_output_contains() {
    [[ $output != *"$1"* ]] || return 0
    printf 'expected output to contain: %s\noutput: %s\n' "$1" "$output"
    return 1
}

# --- pawl doctor ---

# Prints the ID and level of every finding that is neither ok nor a note, on one line.
doctor_problems() {
    pawl doctor --json "$@" | jq -r '"\(.id) \(.level)"' | grep -vE ' (ok|note)$' | paste -sd ' '
}

# record_doctor_case DESCRIPTION RESULT
# Adds a row to the table of injected faults.
record_doctor_case() {
    printf '# %-62s %s\n' "$1" "$2" | tee -a "$BATS_RUN_TMPDIR/doctor-table" >&3
}

# assert_doctor_finds DESCRIPTION FINDINGS [OPTION...]
# Asserts that doctor reports exactly FINDINGS, such as "R02 unsafe", each with a reason and a fix.
# A leading + allows additional findings. Findings listed in $usual are ignored.
assert_doctor_finds() {
    local description=$1 expected=${2#+} specification=$2 all found
    shift 2
    all=$(pawl doctor --json "$@") || true
    [ -n "$all" ]
    found=$(jq -r '"\(.id) \(.level)"' <<<"$all" | grep -vE ' (ok|note)$' | grep -vxF "${usual-none}" | tr '\n' ' ') || true
    [ "$found" = "${expected:+$expected }" ] || [[ $specification == +* && " $found" == *" $expected "* ]] ||
        { echo "$description: expected $expected, got: $all" && return 1; }
    jq -es 'map(select(.level == "warning" or .level == "unsafe") | .seen and .why and .fix)
        | all' <<<"$all" >/dev/null
    record_doctor_case "$description" "${expected:-nothing}"
}

# assert_doctor_fails EXIT_CODE DESCRIPTION MESSAGE [OPTION...]
assert_doctor_fails() {
    local code=$1 description=$2 text=$3
    shift 3
    run --separate-stderr "-$code" pawl doctor "$@"
    assert_stderr_contains "$text"
    record_doctor_case "$description" "exit $code: $text"
}

# Asserts that the table has at least $1 injected faults.
assert_doctor_case_count() { [ "$(grep -cv ' nothing$' "$BATS_RUN_TMPDIR/doctor-table")" -ge "$1" ]; }

# Prints an unused port below the ephemeral range, so that no outgoing connection can occupy it.
free_port() {
    python3 -c '
import random, socket
while True:
    port = random.randrange(10000, 32000)
    try: socket.socket().bind(("127.0.0.1", port))
    except OSError: continue
    print(port)
    break'
}

# start_delay_proxy PORT MS [OLD NEW]
# Starts a proxy to PORT that delays requests by MS and replaces OLD with NEW in both directions.
# Sets $slow to the proxy's port and appends its process ID to $pids.
start_delay_proxy() {
    slow=$(free_port)
    python3 -c '
import asyncio, os, sys
port, slow, ms = map(int, sys.argv[1:4])
old, new = map(os.fsencode, sys.argv[4:]) if len(sys.argv) > 4 else (b"-", b"-")
async def pump(reader, writer, ms):
    while data := await reader.read(65536):
        await asyncio.sleep(ms / 1000)
        writer.write(data.replace(old, new))
    writer.close()
async def relay(reader, writer):
    try:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(reader, server_writer, ms), pump(server_reader, writer, 0))
    except OSError:
        writer.close()
async def main():
    async with await asyncio.start_server(relay, "127.0.0.1", slow) as s: await s.serve_forever()
asyncio.run(main())' "$1" "$slow" "${@:2}" 2>/dev/null 3>&- &
    pids+=($!)
    wait_until 30 bash -c "exec 4<>/dev/tcp/127.0.0.1/$slow"
}
