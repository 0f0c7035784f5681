# Passwords, TLS and libpq's environment, compared with psql.
# Servers: postgresql,fsync=on
# Marks: slow
load ../../command/helper

sql() { env -i PATH="$PATH" psql -qAtX "$PAWL_TEST_POSTGRESQL" -c "$1"; }

setup_file() {
    export CERTS=$BATS_FILE_TMPDIR PORT=$PAWL_TEST_POSTGRESQL_PORT PASSWORD="it's a \\ secret"
    local name data
    data=$(sql 'SHOW data_directory')
    for name in server other; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
            -subj /CN=localhost -keyout "$CERTS/$name.key" -out "$CERTS/$name.crt"
    done
    install -m 600 -o "$(stat -c %u "$data")" "$CERTS"/server.* "$data"
    printf '%s\n' 'hostssl all app all scram-sha-256' 'host all postgres all trust' \
        'local all all trust' >"$data/pg_hba.conf"

    sql "CREATE ROLE app LOGIN PASSWORD \$\$$PASSWORD\$\$"
    sql 'CREATE DATABASE jobs OWNER app'
    sql 'ALTER SYSTEM SET ssl = on'
    sql 'SELECT pg_reload_conf()'
    wait_until 60 psql -X "$PAWL_TEST_POSTGRESQL?sslmode=require" -c 'SELECT 1'
    pawl init "postgresql://app:it%27s%20a%20%5C%20secret@127.0.0.1:$PORT/jobs"
}

setup() {
    pawl_setup
    export PAWL_URL=postgresql:// PGHOST=localhost PGPORT=$PORT PGUSER=app PGDATABASE=jobs
    export PGPASSWORD=$PASSWORD PGSSLMODE=verify-full PGSSLROOTCERT=$CERTS/server.crt
}

connects() {
    psql -wX "$PAWL_URL" -c 'SELECT 1'
    pawl run -w 60 job true
    pawl fence show "$PAWL_URL"
}

fails() { # STATUS TEXT
    run -2 psql -wX "$PAWL_URL" -c 'SELECT 1'
    run "-$1" pawl run -n job true
    assert_output_contains "$2"
    run "-$1" pawl fence show "$PAWL_URL"
    assert_output_contains "$2"
}

# Guarantees: pg-18
@test "subcommands use the password and TLS settings of the environment" {
    local command
    for command in init "run job true" "run --seal $PAWL_URL job true" "hold job" ls "token show" \
        "fence show $PAWL_URL" "fence reset $PAWL_URL job --to 1"; do
        pawl $command <<<""
        PGSSLROOTCERT=$CERTS/other.crt run -125 pawl $command <<<""
    done
    run -1 pawl who job
    run -1 pawl break job
    run pawl doctor --json
    [ "$status" -le 2 ] # a verdict; the server admits this role only with TLS
    PGSSLROOTCERT=$CERTS/other.crt run -125 pawl doctor
    pawl run job -- psql -wX -c 'SELECT 1'
}

# Guarantees: pg-18
@test "pawl refuses the connections that psql refuses" {
    PGHOST=127.0.0.1 fails 125 "does not match host name"
    PGSSLMODE=disable fails 125 "pg_hba.conf"
    PGSSLMODE=strict fails 125 "sslmode"
    PGPASSWORD=wrong fails 125 "password authentication failed"
    PGUSER=postgres PGCHANNELBINDING=require fails 125 "channel binding"
    PGGSSENCMODE=require fails 120 "GSSAPI"
    PGTARGETSESSIONATTRS=standby fails 120 "standby"
    PGOPTIONS="-c unknown=1" fails 125 "unknown"
    PGCONNECT_TIMEOUT=soon fails 125 "PGCONNECT_TIMEOUT"
    PGSERVICE=missing fails 125 "missing"
    PGPORT=1,2 fails 125 "port"
}

@test "variables that are newer than pawl's libpq headers take effect" {
    export PGREQUIREAUTH=md5 # libpq 15 ignores it
    if psql -wX -c 'SELECT 1'; then connects; else fails 125 "authentication method"; fi
    PGREQUIREAUTH=scram-sha-256 PGCHANNELBINDING=require PGMAXPROTOCOLVERSION=latest connects
}

# Guarantees: pg-18
@test "the URL overrides the service file, which overrides the environment" {
    printf '%s\n' '[good]' host=localhost "port=$PORT" '[bad]' port=1 '[gss]' gssencmode=require \
        >"$HOME/.pg_service.conf"
    PGSERVICE=good PGHOST=/nowhere PGPORT=1 connects
    PGSERVICE=bad PAWL_URL=postgresql://localhost:$PORT connects
    PGSERVICE=bad PAWL_URL="postgresql://?service=good" connects
    PGSERVICE=gss fails 120 "GSSAPI"
    PAWL_URL="postgresql://?service=gss" fails 120 "GSSAPI"
    PAWL_URL="postgresql://?password=" fails 125 "no password supplied"
}

# Guarantees: pg-18
@test "the password file is matched by host name" {
    unset PGPASSWORD
    fails 125 "no password supplied"
    (umask 077 && echo "localhost:$PORT:jobs:app:${PASSWORD//\\/\\\\}" >"$HOME/.pgpass")
    connects
}

@test "hosts can be sockets, addresses and lists" {
    PGHOST=$(sql 'SHOW unix_socket_directories') connects
    PGHOST='' PGHOSTADDR=127.0.0.1 PGSSLMODE=verify-ca connects
    PGHOST=unresolved.invalid PGHOSTADDR=127.0.0.1 PGSSLMODE=verify-ca connects
    PGHOST=/nowhere,localhost,localhost PGPORT=1,1,$PORT PGLOADBALANCEHOSTS=random connects
}

# Guarantees: pg-19
@test "a read-only database grants no lock and no token" {
    local url=${PAWL_TEST_POSTGRESQL%/*}/retired command
    export PGSSLMODE=require
    sql 'CREATE DATABASE retired'
    pawl init "$url"
    sql 'ALTER DATABASE retired SET default_transaction_read_only = on'
    for command in "run -n job true" "run -n -u $url?token=off&advisory-key=hashtext job true" "hold -n job" init \
        "token advance" "fence reset $url manual --create --to 1"; do
        PAWL_URL=$url run -120 pawl $command <<<""
        assert_output_contains read-only
    done
}

@test "a nested run may lock the same name in another PGDATABASE" {
    for PAWL_URL in "postgresql://?token=off&advisory-key=hashtext" "postgresql://localhost?token=off&advisory-key=hashtext"; do
        pawl run job -- env PGDATABASE=postgres "$PAWL_BIN" run -w 60 job true
        run -125 pawl run job -- "$PAWL_BIN" run -w 60 job true
    done
}
