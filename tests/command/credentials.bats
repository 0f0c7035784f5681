# Passwords from pipes and files. tests/faults/test_logins.py covers each backend.
# Servers: redis
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    pids=()
}

teardown() { [ ${#pids[@]} = 0 ] || kill "${pids[@]}"; }

# set_redis_password PASSWORD: also closes the user's connections.
set_redis_password() {
    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER app on resetpass ">$1" '~*' '&*' +@all
    redis-cli -p "$PAWL_TEST_REDIS_PORT" CLIENT KILL USER app
}

@test "a password from a pipe or a descriptor serves every connection" {
    password='s3cret:/@?&#%'
    set_redis_password "$password"
    url="redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT?db=1&password-file=/dev/fd/7&prefix=piped:"
    echo "$password" >secret
    pawl run -u "$url" --seal "$url" n true 7<secret
    run -0 pawl run -v -u "$url" --seal "$url" --once-per 1h n env 7< <(cat secret)
    assert_output_contains "?db=1&prefix=piped:"
    [[ $output != *s3cret* ]]

    "$PAWL_BIN" run --repeat -u "$url" n sh -c 'echo >>rounds' 7< <(cat secret) 3>&- &
    pids=($!)
    wait_until 60 awk 'END { exit NR < 2 }' rounds
}

# Guarantees: run-12
@test "a holder and its seal use a changed password file" {
    url=redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT
    set_redis_password old
    echo old >secret
    printf '[p]\nurl = %s?password-file=secret\n' "$url" >"$PAWL_CONFIG"
    "$PAWL_BIN" run --repeat -u @p --seal @p leader \
        sh -c 'echo >>rounds; until [ -e finish ]; do sleep 0.05; done; rm finish' 3>&- &
    pids=($!)
    wait_until 30 test -s rounds

    echo changed >secret
    set_redis_password changed
    rm rounds
    touch finish
    wait_until 60 test -s rounds
}

@test "a password file must be usable and unambiguous" {
    run -125 pawl who -u "redis://127.0.0.1?password-file=missing" n
    assert_output_contains "cannot read the password file missing"
    run -125 pawl who -u "redis://:a@127.0.0.1?password-file=missing" n
    assert_output_contains "either a password or password-file"
    run -125 pawl who -u "file:.?password-file=missing" n
    assert_output_contains "no parameter 'password-file'"
}
