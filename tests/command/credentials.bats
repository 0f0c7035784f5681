# Tests that a running pawl uses rotated passwords and certificates for its next connection.
# Servers: redis redlock postgresql etcd,--bcrypt-cost=4
load helper
load tls

setup() {
    tls_setup
    chmod 600 "$PAWL_CONFIG"
}

teardown() { tls_teardown; }

configure() { printf '[p]\nurl = %s\npassword = %s\n' "$1" "$2" >"$PAWL_CONFIG"; }

# set_redis_password PASSWORD PORT...: also closes the user's connections.
set_redis_password() {
    for port in "${@:2}"; do
        redis-cli -p "$port" ACL SETUSER app on resetpass ">$1" '~*' '&*' +@all
        redis-cli -p "$port" CLIENT KILL USER app
    done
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

# start_waiter ADMIN-URL URL: the waiter runs after finish_job.
start_waiter() {
    start_job -u "$1"
    "$PAWL_BIN" run -w 120 -u "$2" n true 3>&- &
    waiter=$!
    wait_until 30 sh -c '"$PAWL_BIN" who -u "$0" n | grep -qi wait' "$1"
}

# assert_pipe_works URL PASSWORD: the URL ends with "password-file=".
assert_pipe_works() {
    pawl run -w 60 -u "$1/dev/fd/7" piped true 7< <(echo "$2")
    echo "$2" | pawl run -w 60 -u "$1/dev/stdin" piped true
    handle=$(pawl hold -d -w 60 -u "$1"<(echo "$2") piped 3>&-)
    pawl release "$handle"
}

@test "a password from a pipe or a descriptor serves every connection" {
    password='s3cret:/@?&#%'
    set_redis_password "$password" "$PAWL_TEST_REDIS_PORT"
    url="redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT?db=1&password-file="
    assert_pipe_works "$url" "$password"

    url+="/dev/fd/7&prefix=piped:"
    echo "$password" >secret
    pawl run -u "$url" --seal "$url" n true 7<secret
    run -0 pawl run -v -u "$url" --seal "$url" --once-per 1h n env 7< <(cat secret)
    assert_output_contains "?db=1&prefix=piped:"
    [[ $output != *s3cret* ]]

    "$PAWL_BIN" run --repeat -u "$url" n sh -c 'echo >>rounds' 7< <(cat secret) 3>&- &
    pids=($!)
    wait_until 60 awk 'END { exit NR < 2 }' rounds
}

@test "guard put does not take both the password and the data from stdin" {
    set_redis_password s3cret "$PAWL_TEST_REDIS_PORT"
    url="redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT?password-file="
    printf 's3cret\nnew\n' >input
    echo old | pawl guard put "$url/dev/fd/7" kept --lock kept --token 1 7<input

    run -125 pawl guard put "$url/dev/stdin" kept --lock kept --token 1 < <(cat input)
    run -125 pawl guard put "$url/dev/fd/0" kept --lock kept --token 1 <input
    assert_output_contains "both the password and the data"
    [ "$(pawl guard get "$url/dev/stdin" kept <input)" = old ]
}

# Guarantees: run-12
@test "a holder and its guard use the changed password of the configuration" {
    url=redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT
    set_redis_password old "$PAWL_TEST_REDIS_PORT"
    configure "$url" old
    "$PAWL_BIN" run --repeat -u @p --seal @p leader \
        sh -c 'echo >>rounds; until [ -e finish ]; do sleep 0.05; done; rm finish' 3>&- &
    pids=($!)
    wait_until 30 test -s rounds

    configure "$url" changed
    set_redis_password changed "$PAWL_TEST_REDIS_PORT"
    rm rounds
    touch finish
    wait_until 60 test -s rounds
}

@test "the password of another server in the configuration is not used" {
    set_redis_password old "$PAWL_TEST_REDIS_PORT"
    configure "redis://app@127.0.0.1:$PAWL_TEST_REDIS_PORT" old
    start_job -u @p
    configure redis://app@127.0.0.2 other
    set_redis_password old "$PAWL_TEST_REDIS_PORT"
    finish_job
    grep "restart pawl" job.err
    run -1 pawl who -u "$PAWL_TEST_REDIS" n
}

@test "Redlock reads the password file again" {
    hosts=$(grep -o '127.0.0.1:[0-9]*' <<<"$PAWL_TEST_REDLOCK")
    ports=$(cut -d: -f2 <<<"$hosts")
    set_redis_password old $ports
    echo old >secret
    start_job -u "redlock://app@$(paste -sd, <<<"$hosts")?password-file=secret"
    echo changed >secret
    set_redis_password changed $ports
    finish_job
    run -1 pawl who -u "$PAWL_TEST_REDLOCK" n
}

@test "PostgreSQL reads the password file again" {
    sql() { psql -XAtq "$PAWL_TEST_POSTGRESQL" -c "$1"; }
    url="postgresql://app@127.0.0.1:$PAWL_TEST_POSTGRESQL_PORT/postgres?password-file=secret"
    pawl init "$PAWL_TEST_POSTGRESQL"
    sql "CREATE ROLE app LOGIN PASSWORD 'old'"
    hba=$(sql "SHOW hba_file")
    rules=$(cat "$hba")
    printf 'host all app all scram-sha-256\n%s\n' "$rules" >"$hba"
    sql "SELECT pg_reload_conf()"
    echo wrong >secret
    wait_until 30 sh -c '"$PAWL_BIN" who -u "$0" n 2>&1 | grep "authentication failed"' "$url"

    echo old >secret
    start_waiter "$PAWL_TEST_POSTGRESQL" "$url"
    echo changed >secret
    sql "ALTER ROLE app PASSWORD 'changed'"
    sql "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'"
    finish_job
    wait "$waiter"
    assert_pipe_works "${url%secret}" changed
}

@test "etcd reads the password file again" {
    host=127.0.0.1:$PAWL_TEST_ETCD_PORT
    ctl() { ETCDCTL_API=3 etcdctl --command-timeout=20s --endpoints="$host" "$@"; }
    ctl user add root:old
    ctl user grant-role root root
    ctl auth enable
    echo old >secret
    start_job -u "etcd://root@$host?password-file=secret"
    echo changed >secret
    ctl --user root:old user passwd root --interactive=false <secret
    finish_job
    run -1 pawl who -u "etcd://root:changed@$host" n
    assert_pipe_works "etcd://root@$host?password-file=" changed
}

# Guarantees: run-12
@test "rotated certificates are read again" {
    make_certificate server
    start_tls_redis server
    url="rediss://127.0.0.1:$tls_port?cacert=server.crt&cert=server.crt&key=server.key"
    start_job -u "$url"
    make_certificate server
    redis-cli -s redis.sock CONFIG SET tls-cert-file "$PWD/server.crt"
    redis-cli -s redis.sock CLIENT KILL TYPE normal
    finish_job
    run -1 pawl who -u "$url" n
}

@test "a password file must be usable and unambiguous" {
    run -125 pawl who -u "redis://127.0.0.1?password-file=missing" n
    assert_output_contains "cannot read the password file missing"
    run -125 pawl who -u "redis://:a@127.0.0.1?password-file=missing" n
    assert_output_contains "either a password or password-file"
    run -125 pawl who -u "file:.?password-file=missing" n
    assert_output_contains "no parameter 'password-file'"
}
