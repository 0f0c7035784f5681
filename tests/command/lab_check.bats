# Tests of the pawl-lab check command. tests/c/unit/lab_history.c tests the individual rules.
# Marks: early
load helper

PAWL_LAB=${PAWL_LAB:-$BATS_TEST_DIRNAME/../../build/lab/pawl-lab}

lab() { "$PAWL_LAB" "$@"; }
hold() { # WORKER TOKEN START END
    printf '{"who":"%s","what":"hold","lock":"nightly","token":"%s","start":%s,"end":%s,"outcome":"released"}\n' "$@"
}
setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    { hold a 11 1000 2000; hold b 12 2000 3000; } >clean
    { hold a 11 1000 2000; hold b 10 1999 3000; } >overlap
}

@test "a valid history exits 0 and prints its counts" {
    run --separate-stderr -0 lab check clean
    assert_output_contains "clean: 2 holds (0 lost)"
    assert_output_contains "handoffs 1, grants max/min 1/1"
    [ "${lines[-1]}" = "  ok" ]
    [ -z "$stderr" ]
}

@test "a violation exits 1 and cites the conflicting lines" {
    run --separate-stderr -1 lab check overlap
    assert_output_contains "overlap: 1"
    assert_output_contains "nightly: b held the lock from 0.000001 s (line 2) while a held it until 0.000001 s (line 1)"
    [ "${lines[-1]}" = "  violated" ]
}

@test "--json prints one object for both valid and invalid histories" {
    run --separate-stderr -1 lab check --json overlap
    [ "$(jq -r '.verdict, .holds, .faults.overlap, .faults.token_fell, .examples[0].fault' <<<"$output" | tr '\n' ' ')" = "violated 2 1 0 overlap " ]
    run --separate-stderr -0 lab check --json - <clean
    [ "$(jq -r '.verdict, .handovers, (.faults | add)' <<<"$output" | tr '\n' ' ')" = "ok 1 0 " ]
}

@test "--max-ratio and --min-grants detect starvation" {
    for i in 1 2 3; do hold a $((20 + i)) $((4000 + i * 10)) $((4009 + i * 10)); done >>clean
    run -0 lab check --max-ratio 4 --min-grants 1 clean
    run -1 lab check --max-ratio 3.9 clean
    assert_output_contains "starved: 1"
    run -1 lab check --min-grants 2 clean
}

@test "bad input or arguments exit 125 and are named in the error" {
    : >empty
    run --separate-stderr -125 lab check empty
    assert_stderr_contains "empty"
    run --separate-stderr -125 lab check missing
    assert_stderr_contains "cannot open missing"
    { cat clean; echo '{"who":"a","waht":"hold"}'; } >bad
    run --separate-stderr -125 lab check bad
    assert_stderr_contains 'bad:3: unknown field "waht"'
    run --separate-stderr -125 lab check --max-ratoi 3 clean
    assert_stderr_contains "--max-ratoi"
    run --separate-stderr -125 lab check --max-wait soon clean
    assert_stderr_contains "soon"
    run --separate-stderr -125 lab check clean overlap
    run --separate-stderr -125 lab chekc clean
    assert_stderr_contains "chekc"
    run -125 bash -c "'$PAWL_LAB' check clean >/dev/full"
}

@test "check handles a million events" {
    full_only
    awk 'BEGIN { for (i = 0; i < 1000000; i++) printf "{\"who\":\"w%d\",\"what\":\"hold\",\"lock\":\"l%d\",\"token\":\"%d\",\"start\":%d,\"end\":%d,\"outcome\":\"released\"}\n", i % 50, i % 20, i + 1, i * 1000, i * 1000 + 15000 }' >big
    run -0 lab check big
    assert_output_contains "1000000 holds"
}

@test "the man page covers bench, check and all violations, and its example works" {
    page=$BATS_TEST_DIRNAME/../../man/pawl-lab.1
    for subcommand in bench check; do
        options=$(lab $subcommand --help | grep -oE '^  --?[a-z-]*|, --[a-z-]*' | tr -d ' ,')
        [ -n "$options" ]
        for option in $options; do
            grep -qE "^\.It Fl (. , )?${option#-}\b|^\.It Fl ${option#-} ,| , ${option#-} " "$page" || { echo "$subcommand: $option is missing from the man page" && return 1; }
        done
    done
    faults=$(lab check --json clean | jq -r '.faults | keys[]')
    [ -n "$faults" ]
    for fault in $faults; do grep -q "^\.It $fault\$" "$page"; done
    sed -n '/^\$ cat history/,/^\$/{/^{/p}' "$page" >history
    run -1 bash -c "'$PAWL_LAB' check --json history | jq -e '.faults.overlap == 2'"
    run -0 bash -c "'$PAWL_LAB' check --json history | jq -e '.faults.overlap == 1'"
}
