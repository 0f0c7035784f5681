# Tests that passwords reach only the service and the arguments of the user's command.
# Servers: redis
# Marks: slow
load helper

setup() {
    pawl_setup
    mkdir "$BATS_TEST_TMPDIR"/{bin,work,locks}
    ln -s "$PAWL_BIN" "$BATS_TEST_TMPDIR/bin"
    PATH=$BATS_TEST_TMPDIR/bin:$PATH
    cd "$BATS_TEST_TMPDIR/work"

    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER app on '>S3CRET@#' '~*' '&*' +@all
    url=redis://app:S3CRET%40%23@127.0.0.1:$PAWL_TEST_REDIS_PORT
    redacted_url="redis://app:***@127.0.0.1:$PAWL_TEST_REDIS_PORT"
}

teardown() {
    [ -z "${pids-}" ] || kill "${pids[@]}"
}

# Guarantees: run-15
@test "no spelling of a URL leaks its password" {
    python3 "$BATS_TEST_DIRNAME/secrets_matrix.py" used
}

# Guarantees: run-15
@test "a misplaced URL does not leak its password" {
    python3 "$BATS_TEST_DIRNAME/secrets_matrix.py" misplaced
}

@test "a malformed unix: URL does not leak its password" {
    for malformed in unix://:S3CRET/x@/socket unix://S3CRET@/socket \
        {unix,redis+unix}{:,:/,:///,//}{,app}:S3CRET@/socket; do
        run -125 pawl "$malformed"
        [[ $output != *S3CRET* ]]
        run -125 pawl who -u "$malformed" n
        [[ $output != *S3CRET* ]]
    done
}

@test "the service receives the password from every position" {
    pawl run -u "$url" --seal "$url" n true
    pawl run "-u$url" "--seal=$url" n true
    PAWL_URL=$url pawl run n true
    pawl token show "$url"
    pawl fence show "$url" n
    pawl fence prune "$url" --older-than 1d -u "$url"

    printf '[p]\nurl = %s\n' "$url" >"$PAWL_CONFIG"
    chmod 600 "$PAWL_CONFIG"
    pawl fence reset @p n --to 2
    pawl run --seal @p local true
}

@test "every child gets its arguments and PAWL_URL unchanged" {
    export PAWL_URL=$url
    printf '#!/bin/sh\necho "$1" >argument; env >environment; cat /proc/$PPID/cmdline /proc/$PPID/environ >seen\n' >child
    chmod +x child

    for parent in "run n" "fence exec . --lock n --token 1 --"; do
        rm -f argument environment seen
        run pawl $parent ./child "$url"
        [ "$(cat argument)" = "$url" ]
        grep -aFx "PAWL_URL=$url" environment
        run -1 grep -a S3CRET seen
    done
    run -0 pawl run n -c "echo $url"
    [ "$output" = "$url" ]
}

@test "a nested pawl can log in with PAWL_URL" {
    PAWL_URL=$url run -0 pawl run outer "$PAWL_BIN" run inner true
}

# Guarantees: run-15
@test "a password from an argument or a profile is not added to the environment" {
    printf '[p]\nurl = %s\n' "$url" >profiles
    chmod 600 profiles
    for source in "$url" @p; do
        PAWL_CONFIG=$PWD/profiles run -0 pawl run -u "$source" n env
        [[ $output != *S3CRET* ]]
    done
    PAWL_CONFIG=$PWD/profiles PAWL_URL=@p run -0 pawl run n env
    [[ $output != *S3CRET* ]]
}

@test "a label is redacted before the server stores it" {
    run -0 pawl run -u "$url" --label "$url" n redis-cli -p "$PAWL_TEST_REDIS_PORT" GET pawl:n
    assert_output_contains label=redis
    [[ $output != *S3CRET* ]]
}

@test "a password in a server's reply is redacted" {
    start_delay_proxy "$PAWL_TEST_REDIS_PORT" 0 "invalid username" "S3CRET is a wrong username"
    run -125 pawl who -u "redis://app:S3CRET@127.0.0.1:$slow" n
    assert_output_contains "*** is a wrong username"
}

@test "a URL in a libpq variable is neither resolved nor quoted" {
    for variable in PGHOST PGDATABASE; do
        run -125 env "$variable=postgres://u:S3CRET@127.0.0.1" pawl who -u postgresql:port=1 n
        [[ $output != *S3CRET* ]]
    done
}

@test "a malformed configuration line is not quoted" {
    for line in 'redis://:S3CRET@h?db=1' 'password: S3CRET==' 'url redis://:S3CRET@h'; do
        echo "$line" >"$PAWL_CONFIG"
        run -125 pawl who n
        assert_output_contains "line 1"
        [[ $output != *S3CRET* ]]
    done
}

@test "names that only resemble a URL with a password are kept" {
    for name in user:ana@example.com redis:cache@prod https://example.com:8080/@ana reset-password=7; do
        run -0 pawl run -u "$url" --seal . "$name" printenv PAWL_NAME
        [ "$output" = "$name" ]
    done
}

@test "TLS settings that cannot be applied are refused" {
    local host=127.0.0.1
    for unencrypted in redis://$host:1 redis+unix:///s redis+sentinel://$host:1/m redlock://$host:1,$host:2,$host:3 etcd://$host:1; do
        for setting in cacert=f cert=f key=f server-name=n tls-verify=off tls-verify-name=off sslmode=require; do
            run -125 pawl who -u "$unencrypted?$setting" n
            assert_output_contains "url $unencrypted?$setting: "
        done
    done

    # The other Redis schemes apply these two settings.
    for setting in ssl=true tls=true; do
        run -125 pawl who -u "redis+unix:///s?$setting" n
        run -125 pawl who -u "etcd://$host:1?$setting" n
    done

    for secure in rediss://$host:1? "redis+sentinel://$host:1/m?tls=on&" redlocks://$host:1,$host:2,$host:3? etcds://$host:1?; do
        for setting in key=f tls-verify=no ssl_cert_reqs=maybe sentinelTLS.rejectUnauthorized=false; do
            run -125 pawl who -u "$secure$setting" n
        done
    done
}
