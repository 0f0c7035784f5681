# Tests help, version and usage errors.
load helper

setup() { pawl_setup; }

@test "help goes to stdout, fits a terminal and lists only existing subcommands" {
    run --separate-stderr -0 pawl --help
    [ -z "$stderr" ]
    [ "${#lines[@]}" -le 30 ]
    while IFS= read -r line; do [ "${#line}" -le 110 ]; done <<<"$output"
    subcommands=$(sed -n 's/^  pawl \([a-z]*\).*/\1/p' <<<"$output")
    [ "$(wc -l <<<"$subcommands")" -ge 2 ]
    for subcommand in $subcommands; do
        run --separate-stderr -0 pawl "$subcommand" --help
        [ -n "$output" ]
        [ -z "$stderr" ]
    done
}

@test "help and -h print the same text as --help" {
    expected=$(pawl --help)
    [ "$(pawl -h)" = "$expected" ]
    [ "$(pawl help)" = "$expected" ]
    [ "$(pawl help version)" = "$(pawl version --help)" ]
}

@test "help has no escape sequences in a pipe or with NO_COLOR" {
    run -0 pawl --help
    [[ $output != *$'\e'* ]]
    TERM=xterm run -0 in_terminal "$PAWL_BIN --help"
    assert_output_contains $'\e[1m'
    TERM=xterm NO_COLOR=1 run -0 in_terminal "$PAWL_BIN --help"
    [[ $output != *$'\e'* ]]
}

@test "a missing or unknown subcommand is an error, with a suggestion for typos" {
    run --separate-stderr -125 pawl
    assert_stderr_contains "a subcommand is missing"
    run --separate-stderr -125 pawl frobnicate
    assert_stderr_contains "unknown subcommand 'frobnicate' (try: pawl --help)"
    [ -z "$output" ]
    run --separate-stderr -125 pawl verison
    assert_stderr_contains "did you mean 'version'?"
    run --separate-stderr -125 pawl vers
    assert_stderr_contains "did you mean 'version'?"
    run --separate-stderr -125 pawl help frobnicate
    assert_stderr_contains "unknown subcommand 'frobnicate'"
}

@test "an option before the subcommand is rejected with a hint" {
    run --separate-stderr -125 pawl fence -v show .
    assert_stderr_contains "put options after the subcommand"
    run --separate-stderr -125 pawl -u file: version
    assert_stderr_contains "unknown option '-u'; put options after the subcommand"
}

@test "invalid options are named in the error, with a suggestion for typos" {
    run --separate-stderr -125 pawl version --jsno
    assert_stderr_contains "version: unknown option --jsno; did you mean --json?"
    run --separate-stderr -125 pawl version --zebra
    assert_stderr_contains "unknown option --zebra (try: pawl version --help)"
    run --separate-stderr -125 pawl version -vz
    assert_stderr_contains "unknown option -z"
    run --separate-stderr -125 pawl version --json=yes
    assert_stderr_contains "--json takes no value"
    run --separate-stderr -125 pawl version --log
    assert_stderr_contains "--log needs a value"
    run --separate-stderr -125 pawl version --log=loud
    assert_stderr_contains "--log 'loud': must be text or json"
    run --separate-stderr -125 pawl version now
    assert_stderr_contains "extra operand 'now'"
}

@test "long options can be abbreviated unless the prefix is ambiguous" {
    mkdir "$BATS_TEST_TMPDIR/locks"
    pawl run --nonb --excl --time=5 n true
    run --separate-stderr -125 pawl run --re n true
    assert_stderr_contains "ambiguous option --re"
}

@test "options can follow operands even with POSIXLY_CORRECT" {
    run -1 env POSIXLY_CORRECT=1 "$PAWL_BIN" who n -u mem: --json
    jq -e '.held == false' <<<"$output"
}

@test "control characters of an argument do not reach the terminal" {
    run --separate-stderr -125 pawl $'x\e[31m\n'
    assert_stderr_contains 'x\x1B[31m\x0A'
    [[ $stderr != *$'\e'* ]]
}

@test "version prints text and JSON" {
    run -0 pawl version
    [[ $output =~ ^"pawl "[0-9]+\.[0-9]+\.[0-9]+" file mem".*"; layout 1"$ ]]
    [ "$(pawl --version)" = "$output" ]
    [ "$(pawl -V)" = "$output" ]
    run -0 pawl version --json
    jq -e '.version and (.backends | index("file")) and .layout == 1' <<<"$output"
}

@test "--log json makes each message an object" {
    run --separate-stderr -125 pawl version --log json now
    jq -e '.level == "error" and .name == null and (.message | startswith("version: extra operand")) and
           (.time | test("^[0-9-]{10}T[0-9:]{8}[.][0-9]{3}Z$"))' <<<"$stderr"
}

@test "a write error on stdout is reported" {
    run -125 bash -c '"$0" version 2>&1 >/dev/full' "$PAWL_BIN"
    assert_output_contains "cannot write to stdout: No space left on device"
}

@test "a write error on stdout overrides the exit code with 125" {
    mkdir "$BATS_TEST_TMPDIR/locks"
    pawl fence reset "$BATS_TEST_TMPDIR" n --create --to 7
    for words in 'who free' 'who --json free' "doctor" 'doctor --json' 'token show' 'watch free' 'demo' "fence show $BATS_TEST_TMPDIR --json"; do
        run --separate-stderr -125 bash -c '"$@" >/dev/full' - "$PAWL_BIN" $words
        assert_stderr_contains "cannot write to stdout: No space left on device"
        run --separate-stderr -125 bash -c '"$@" >&-' - "$PAWL_BIN" $words
        assert_stderr_contains "cannot write to stdout: Bad file descriptor"
    done
}

@test "closed standard descriptors cause a failure only if there is output" {
    run -0 bash -c '"$0" run -u file:"$1" n true <&- >&- 2>&-' "$PAWL_BIN" "$BATS_TEST_TMPDIR"
    run -125 bash -c '"$0" version <&- >&- 2>&-' "$PAWL_BIN"
    run -125 bash -c '"$0" version >&-' "$PAWL_BIN"
    assert_output_contains "cannot write to stdout: Bad file descriptor"
}

@test "the error for an invalid duration states the limit" {
    run --separate-stderr -125 pawl run -t 99999h n true
    assert_stderr_contains "'99999h': must be a duration of 24h at most, as in 250ms"
    run --separate-stderr -125 pawl run -t 25h n true
    assert_stderr_contains "'25h': must be from 100ms to 24h"
    run --separate-stderr -125 pawl who -w 99999h n
    assert_stderr_contains "'99999h': must be a duration of 10 years at most, as in 250ms"
    run --separate-stderr -125 pawl who -w soon n
    assert_stderr_contains "'soon': must be a duration of 10 years at most, as in 250ms"
}

@test "pawl(1) lists exactly the subcommands that accept --json" {
    man=${BATS_TEST_DIRNAME}/../../man/pawl.1
    [[ $(grep -A1 -- '^\.It Fl -json$' "$man" | tail -1) =~ ^".Pq Ic "(.*)$ ]]
    named=$(tr -d ' ' <<<"${BASH_REMATCH[1]}" | tr , '\n' | sort)
    subcommands=$(pawl --help | sed -n 's/^  pawl \([a-z]*\).*/\1/p' | sort -u)
    [ -n "$subcommands" ]
    for subcommand in $subcommands; do
        [ "$subcommand" != fence ] || { echo fence; continue; } # show accepts --json
        pawl "$subcommand" --json --zebra 2>&1 | grep -q 'unknown option --json' || echo "$subcommand"
    done | grep -v '^help$' | sort -u >"$BATS_TEST_TMPDIR/have"
    diff <(echo "$named") "$BATS_TEST_TMPDIR/have"
}
