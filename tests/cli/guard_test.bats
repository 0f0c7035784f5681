# pawl guard test: right guards pass, and each wrong one fails the check of the promise that it breaks.
# WRONG_GUARD is tests/cli/faulty_guard.c.
load helper

setup() {
    pawl_setup
    wrong=${WRONG_GUARD:-$BATS_TEST_DIRNAME/../../build/tests/cli/faulty_guard}
    mkdir "$BATS_TEST_TMPDIR/set"
}

# caught MODE ROUNDS CHECK...: fails those checks and no other.
caught() {
    local mode=$1 rounds=$2
    shift 2
    run --separate-stderr -1 pawl guard test --rounds "$rounds" --exec "$wrong" "$mode" "$BATS_TEST_TMPDIR/set"
    echo "$output"
    [ "$(grep '^FAIL' <<<"$output")" = "$(printf 'FAIL  %s\n' "$@")" ]
    assert_output_contains "$# of 14 checks failed"
}

@test "dir and sqlite keep all promises" {
    for url in "dir:$BATS_TEST_TMPDIR/set" "sqlite:$BATS_TEST_TMPDIR/set.db"; do
        pawl guard audit "$url" x 2>&1 | grep -q "no module" && skip "this build has no SQLite"
        run --separate-stderr -0 pawl guard test --rounds 10 "$url"
        assert_output_contains "all 16 checks passed"
        [ -z "$stderr" ]
    done
    [ -z "$(ls -A "$BATS_TEST_TMPDIR/set")" ] # the records of a test in a directory go with it
    run -0 pawl guard test --rounds 1 "dir:$BATS_TEST_TMPDIR/a%20new%25set"
    [ ! -e "$BATS_TEST_TMPDIR/a new%set" ]
    run --separate-stderr -120 pawl guard test "dir:$BATS_TEST_TMPDIR/no/where"
    assert_stderr_contains "cannot create a directory in dir:"
}

@test "a right guard behind a program keeps all promises" {
    run --separate-stderr -0 pawl guard test --rounds 30 --exec "$wrong" right "$BATS_TEST_TMPDIR/set"
    assert_output_contains "all 14 checks passed"
}

@test "pawl itself, behind a program of a few lines" {
    cat >"$BATS_TEST_TMPDIR/adapter" <<EOF
#!/bin/bash
verb=\$1 url=dir:$BATS_TEST_TMPDIR/set pawl=$(readlink -f "${PAWL_BIN:-$BATS_TEST_DIRNAME/../../build/cli/pawl}")
case \$verb in
put | seal) said=\$("\$pawl" guard \$verb "\$url" "\$2" --lock "\$3" --token "\$4" --by "\$5" \${6:+--accept-jump} 2>&1) ;;
get) "\$pawl" guard get "\$url" "\$2" --json >"\$0.json" && jq -r '.token, .lock, .by' <"\$0.json" && "\$pawl" guard get "\$url" "\$2" ;;
reset) "\$pawl" guard reset "\$url" "\$2" --to "\$3" --by "\$4" --why "\$5" ;;
audit) "\$pawl" guard audit "\$url" "\$2" ;;
esac
code=\$?
case \$said in *"wrong lock"*) echo wrong-lock ;; *"damaged token"*) echo damaged ;; *"no token"*) echo no-token ;; esac
exit \$code
EOF
    chmod +x "$BATS_TEST_TMPDIR/adapter"
    run --separate-stderr -0 pawl guard test --rounds 3 --exec "$BATS_TEST_TMPDIR/adapter"
    assert_output_contains "all 14 checks passed"
}

@test "caught: read, compare, write" {
    caught read-then-write 1000 "the highest token wins among concurrent writers" \
        "a concurrent put of the old holder cannot undo a seal"
    assert_output_contains "writers: "
}

@test "caught: a conditional write that compares the data but not the token" {
    caught data-etag 30 "a concurrent put of the old holder cannot undo a seal"
}

@test "caught: <= refuses the same holder" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec "$wrong" once "$BATS_TEST_TMPDIR/set"
    echo "$output"
    assert_output_contains "FAIL  the same holder may write again"
    assert_output_contains "expected 'accepted', got 'stale'"
}

@test "caught: the token as a float" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec "$wrong" float "$BATS_TEST_TMPDIR/set"
    echo "$output"
    assert_output_contains "FAIL  tokens keep their last digit, up to 2^53-1"
}

@test "caught: reset by deletion" {
    caught reset-deletes 1 "a reset keeps data and lock, and is listed with its reason"
}

@test "a program that does not speak the protocol is not taken for a guard" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec /bin/true
    assert_output_contains "14 of 14 checks failed"
    run --separate-stderr -1 pawl guard test --rounds 1 --exec /nonesuch
    assert_output_contains "exit code 127"
    run --separate-stderr -125 pawl guard test redis:x
}
