# Tests pawl token and pawl init.
load helper

setup() {
    pawl_setup
    mkdir "$BATS_TEST_TMPDIR/locks"
}

grant() { pawl hold n < <(:) | jq -r 'select(.event == "granted").token'; }

@test "token show prints the last token as text and as JSON" {
    token=$(grant)
    run --separate-stderr -0 pawl token show
    [ "${lines[0]}" = "file:$BATS_TEST_TMPDIR/locks" ]
    [[ ${lines[1]} =~ ^"  last      $token "\ +20[0-9-]+T[0-9:.]+Z$ ]]
    run -0 pawl token show --json
    jq -e --arg token "$token" '.last == $token and (.since | type) == "string" and .stored == .answering and
        (.clock | endswith("Z"))' <<<"$output"
}

@test "token accepts the URL as an operand, but not together with -u" {
    mkdir "$BATS_TEST_TMPDIR/other"
    run -0 pawl token show "file:$BATS_TEST_TMPDIR/other"
    [ "${lines[0]}" = "file:$BATS_TEST_TMPDIR/other" ]
    run --separate-stderr -125 pawl token show -u file:a file:b
    assert_stderr_contains "the URL is given twice"
}

@test "token advance makes new tokens exceed --to and all earlier tokens" {
    before=$(grant)
    to=$((before + 5000000000))
    run -0 pawl token advance --to "$to" --json
    [ "$(jq -r .last <<<"$output")" = "$to" ]
    after=$(grant)
    [ "$after" -gt "$to" ]
    run -0 pawl token advance
    [ "$(grant)" -gt $((after + 1048576)) ]
}

@test "token advance refuses a value that would exhaust the token range" {
    grant
    run --separate-stderr -125 pawl token advance --to 9007199254740991
    assert_stderr_contains "more than ten years ahead"
    grant
}

@test "token reports invalid arguments" {
    run --separate-stderr -125 pawl token
    assert_stderr_contains "show or advance is missing"
    run --separate-stderr -125 pawl token sho
    assert_stderr_contains "'sho' is neither show nor advance"
    run --separate-stderr -125 pawl token show --to 5
    assert_stderr_contains "--to applies only to advance"
    for bad in 0 -5 x 9007199254740992 99999999999999999999 1.5; do
        run --separate-stderr -125 pawl token advance "--to=$bad"
        assert_stderr_contains "--to '$bad': must be a number from 1 to 9007199254740991"
    done
    run --separate-stderr -125 pawl token show "file:$BATS_TEST_TMPDIR/nowhere"
}

@test "init reports that file: needs no initialization" {
    run --separate-stderr -0 pawl init file:
    [ -z "$output" ]
    assert_stderr_contains "needs no initialization"
    # The directory must still exist.
    run --separate-stderr -125 pawl init "file:$BATS_TEST_TMPDIR/nowhere"
    assert_stderr_contains "does not exist"
    run --separate-stderr -0 pawl init -q file:
    [ -z "$output$stderr" ]
    run --separate-stderr -0 pawl init --log json file:
    jq -e '.level == "info" and (.message | endswith("needs no initialization"))' <<<"$stderr"
}

@test "init rejects unsupported uses of --print and --floor" {
    run --separate-stderr -125 pawl init --print mem:
    assert_stderr_contains "--print is for postgresql"
    run --separate-stderr -125 pawl init --floor 5 mem:
    assert_stderr_contains "pawl token advance --to"
    pawl version | grep -q redlock || skip "built without redlock"
    run --separate-stderr -125 pawl init --print redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3
    assert_stderr_contains "--print is for postgresql"
    run --separate-stderr -125 pawl init --floor 9007199254740991 redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3
    assert_stderr_contains "9007199254740991 is more than ten years ahead of this clock"
    run --separate-stderr -125 pawl init --floor $(($(date +%s) * 1000000 + 11 * 366 * 86400000000)) redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3
    assert_stderr_contains "more than ten years ahead of this clock"
}

@test "init --print outputs idempotent SQL without connecting" {
    pawl version | grep -q postgresql || skip "built without postgresql"
    run --separate-stderr -0 pawl init --print postgresql://app@127.0.0.1:1/none
    [[ $output == *"CREATE SCHEMA pawl"* ]]
    ! grep -E '^CREATE (TABLE|SEQUENCE|FUNCTION)' <<<"$output" | grep -v 'IF NOT EXISTS\|OR REPLACE' || return 1
    run --separate-stderr -120 pawl init postgresql://app@127.0.0.1:1/none
    assert_stderr_contains "127.0.0.1"
}
