# Passwords from pipes and from the configuration. tests/faults/test_logins.py covers each backend.
# Servers: redis
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    pids=()
    chmod 600 "$PAWL_CONFIG"
}

teardown() { [ ${#pids[@]} = 0 ] || kill "${pids[@]}"; }

configure() { printf '[p]\nurl = %s\npassword = %s\n' "$1" "$2" >"$PAWL_CONFIG"; }

# set_redis_password PASSWORD: also closes the user's connections.
set_redis_password() {
    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER app on resetpass ">$1" '~*' '&*' +@all
    redis-cli -p "$PAWL_TEST_REDIS_PORT" CLIENT KILL USER app
}

# start_job OPTION...: the job runs until finish_job.
start_job() {
    "$PAWL_BIN" run -t 10m "$@" n sh -c 'touch started; until [ -e finish ]; do sleep 0.05; done' \
        2>job.err 3>&- &
    job=$!
    pids+=("$job")
    wait_until 30 test -e started
}

finish_job() {
    touch finish
    unset 'pids[-1]'
    wait "$job"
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
@test "a holder and its seal use the changed password of the configuration" {
    url=redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT
    set_redis_password old
    configure "$url" old
    "$PAWL_BIN" run --repeat -u @p --seal @p leader \
        sh -c 'echo >>rounds; until [ -e finish ]; do sleep 0.05; done; rm finish' 3>&- &
    pids=($!)
    wait_until 30 test -s rounds

    configure "$url" changed
    set_redis_password changed
    rm rounds
    touch finish
    wait_until 60 test -s rounds
}

@test "the password of another server in the configuration is not used" {
    set_redis_password old
    configure "redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT" old
    start_job -u @p
    configure redis://app@127.0.0.2 other
    set_redis_password old
    finish_job
    grep "restart pawl" job.err
    run -1 pawl who -u "$PAWL_TEST_REDIS" n
}

@test "a password file must be usable and unambiguous" {
    run -125 pawl who -u "redis://127.0.0.1?password-file=missing" n
    assert_output_contains "cannot read the password file missing"
    run -125 pawl who -u "redis://:a@127.0.0.1?password-file=missing" n
    assert_output_contains "either a password or password-file"
    run -125 pawl who -u "file:.?password-file=missing" n
    assert_output_contains "no parameter 'password-file'"
}
