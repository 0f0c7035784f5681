# Drives pawl hold as a coprocess.

# Starts pawl hold as the coprocess $pid. $in writes to its stdin, and $out reads its stdout.
start_hold() {
    coproc HOLD { exec "$PAWL_BIN" hold "$@" 2>"$BATS_TEST_TMPDIR/stderr" 3>&-; }
    pid=$HOLD_PID in=${HOLD[1]}
    exec {out}<&"${HOLD[0]}" # bash closes the original when the coprocess exits
}

# next_event EVENT reads the next event into $line and checks its type.
next_event() {
    read -rt 20 line <&"$out" || { echo "no event; expected $1" && return 1; }
    [ "$(jq -r .event <<<"$line")" = "$1" ] || { echo "expected $1, got $line" && return 1; }
}

# exits_with CODE waits for $pid and checks its exit code.
exits_with() {
    local code=0
    wait "$pid" || code=$?
    [ "$code" = "$1" ] || { echo "expected exit $1, got $code" && return 1; }
}
close_stdin() { exec {in}>&-; }
