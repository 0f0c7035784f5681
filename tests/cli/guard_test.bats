# Tests that `pawl guard test` passes correct guards and detects each bug in faulty_guard.c.
load helper

setup() {
    pawl_setup
    faulty=${FAULTY_GUARD:-$BATS_TEST_DIRNAME/../../build/tests/cli/faulty_guard}
    mkdir "$BATS_TEST_TMPDIR/set"
}

# assert_failed_checks MODE ROUNDS CHECK...
# Asserts that exactly the given checks fail.
assert_failed_checks() {
    local mode=$1 rounds=$2
    shift 2
    run --separate-stderr -1 pawl guard test --rounds "$rounds" --exec "$faulty" "$mode" "$BATS_TEST_TMPDIR/set"
    echo "$output"
    [ "$(grep '^FAIL' <<<"$output")" = "$(printf 'FAIL  %s\n' "$@")" ]
    assert_output_contains "$# of 14 checks failed"
}

@test "the dir: and sqlite: guards pass all checks" {
    for url in "dir:$BATS_TEST_TMPDIR/set" "sqlite:$BATS_TEST_TMPDIR/set.db"; do
        pawl guard audit "$url" x 2>&1 | grep -q "no module" && skip "this build has no SQLite"
        run --separate-stderr -0 pawl guard test --rounds 10 "$url"
        assert_output_contains "all 16 checks passed"
        [ -z "$stderr" ]
    done
    [ -z "$(ls -A "$BATS_TEST_TMPDIR/set")" ] # the test records were removed
    run -0 pawl guard test --rounds 1 "dir:$BATS_TEST_TMPDIR/a%20new%25set"
    [ ! -e "$BATS_TEST_TMPDIR/a new%set" ]
    run --separate-stderr -120 pawl guard test "dir:$BATS_TEST_TMPDIR/no/where"
    assert_stderr_contains "cannot create a directory in dir:"
}

@test "a correct external guard passes all checks" {
    run --separate-stderr -0 pawl guard test --rounds 30 --exec "$faulty" correct "$BATS_TEST_TMPDIR/set"
    assert_output_contains "all 14 checks passed"
}

@test "pawl guard passes all checks through a shell adapter" {
    cat >"$BATS_TEST_TMPDIR/adapter" <<EOF
#!/bin/bash
subcommand=\$1 url=dir:$BATS_TEST_TMPDIR/set pawl=$(readlink -f "$PAWL_BIN")
case \$subcommand in
put | seal) message=\$("\$pawl" guard \$subcommand "\$url" "\$2" --lock "\$3" --token "\$4" --by "\$5" \${6:+--accept-jump} 2>&1) ;;
get) "\$pawl" guard get "\$url" "\$2" --json >"\$0.json" && jq -r '.token, .lock, .by' <"\$0.json" && "\$pawl" guard get "\$url" "\$2" ;;
reset) "\$pawl" guard reset "\$url" "\$2" --to "\$3" --by "\$4" --why "\$5" ;;
audit) "\$pawl" guard audit "\$url" "\$2" ;;
esac
code=\$?
case \$message in *"wrong lock"*) echo wrong-lock ;; *"damaged token"*) echo damaged ;; *"no token"*) echo no-token ;; esac
exit \$code
EOF
    chmod +x "$BATS_TEST_TMPDIR/adapter"
    run --separate-stderr -0 pawl guard test --rounds 3 --exec "$BATS_TEST_TMPDIR/adapter"
    assert_output_contains "all 14 checks passed"
}

@test "guard test detects a comparison and write that are not atomic" {
    assert_failed_checks read-then-write 1000 "the highest token wins among concurrent writers" \
        "a concurrent put of the old holder cannot undo a seal"
    assert_output_contains "writers: "
}

@test "guard test detects a conditional write that compares only the data" {
    assert_failed_checks data-etag 30 "a concurrent put of the old holder cannot undo a seal"
}

@test "guard test detects a guard that rejects a holder's second write" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec "$faulty" once "$BATS_TEST_TMPDIR/set"
    echo "$output"
    assert_output_contains "FAIL  the same holder may write again"
    assert_output_contains "expected 'accepted', got 'stale'"
}

@test "guard test detects a token that is stored as a float" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec "$faulty" float "$BATS_TEST_TMPDIR/set"
    echo "$output"
    assert_output_contains "FAIL  tokens keep their last digit, up to 2^53-1"
}

@test "guard test detects a reset that deletes the record" {
    assert_failed_checks reset-deletes 1 "a reset keeps data and lock, and is listed with its reason"
}

@test "a program that does not implement the protocol fails every check" {
    run --separate-stderr -1 pawl guard test --rounds 1 --exec /bin/true
    assert_output_contains "14 of 14 checks failed"
    run --separate-stderr -1 pawl guard test --rounds 1 --exec /nonesuch
    assert_output_contains "exit code 127"
    run --separate-stderr -125 pawl guard test redis:x
}

@test "the tested program gets all of its arguments" {
    run -1 pawl guard test --rounds 1 --exec sh -c 'echo "${40}"; exit 9' {0..39} last
    assert_output_contains "exit code 9, output 'last"
}
