# Locks through Pgpool-II, which sends every SELECT that it can to a standby.
# Servers: postgresql
load helper

# PostgreSQL refuses to run as root.
as_postgres() { if [ "$(id -u)" = 0 ]; then setpriv --reuid postgres --regid postgres --clear-groups "$@"; else "$@"; fi; }

setup_file() {
    command -v /usr/sbin/pgpool >/dev/null || skip "needs pgpool2"
    PAWL_CONFIG=/dev/null pawl init "$PAWL_TEST_POSTGRESQL"
    PAWL_CONFIG=/dev/null pawl run -u "$PAWL_TEST_POSTGRESQL" n true

    local versions=(/usr/lib/postgresql/*/bin)
    export PG_BIN=${PAWL_TEST_PG_BINDIR:-${versions[-1]}} DIR STANDBY_PORT POOL_PORT
    DIR=$(as_postgres mktemp -d /tmp/pawl-pgpool.XXXXXX)
    STANDBY_PORT=$(free_port)
    cd "$DIR"
    as_postgres "$PG_BIN/pg_basebackup" -D data -d "$PAWL_TEST_POSTGRESQL" -R --no-sync -c fast
    as_postgres "$PG_BIN/pg_ctl" -D data -l log -o "-p $STANDBY_PORT -k $DIR" start 3>&-

    POOL_PORT=$(free_port)
    cat >pgpool.conf <<END
backend_clustering_mode = 'streaming_replication'
listen_addresses = '127.0.0.1'
port = $POOL_PORT
socket_dir = '$DIR'
pcp_listen_addresses = ''
pcp_socket_dir = '$DIR'
pid_file_name = '$DIR/pid'
logdir = '$DIR'
num_init_children = 12
sr_check_user = 'postgres'
backend_hostname0 = '127.0.0.1'
backend_port0 = $PAWL_TEST_POSTGRESQL_PORT
backend_weight0 = 0
backend_hostname1 = '127.0.0.1'
backend_port1 = $STANDBY_PORT
backend_weight1 = 1
load_balance_mode = on
statement_level_load_balance = on
disable_load_balance_on_write = 'off'
write_function_list = 'nextval,setval,.*pg_backend_pid'
END
    touch pcp.conf
    /usr/sbin/pgpool -n -f "$DIR/pgpool.conf" -F "$DIR/pcp.conf" >pgpool.log 2>&1 3>&- &
    export POOL_PID=$!
    wait_until 60 psql -X "postgresql://postgres@127.0.0.1:$POOL_PORT/postgres" -c 'SELECT 1'
}

teardown_file() {
    [ -z "${POOL_PID-}" ] || { kill -INT "$POOL_PID" && wait "$POOL_PID"; } || true
    [ -n "${DIR-}" ] || return 0
    as_postgres "$PG_BIN/pg_ctl" -D "$DIR/data" -m immediate stop || true
    rm -rf "$DIR"
}

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    pids=()
    pool=postgresql://postgres@127.0.0.1:$POOL_PORT/postgres
    settings=({pooler=session,pooler=transaction}{,\&token=off})
}

teardown() {
    touch finish
    kill "${pids[@]}" 2>/dev/null || true
}

hold_on_primary() {
    rm -f held finish
    pawl run -u "$PAWL_TEST_POSTGRESQL" n sh -c 'touch held; until [ -e finish ]; do sleep 0.05; done' 3>&- &
    pids+=($!)
    wait_until 60 test -e held
}

@test "locks work through a load balancer" {
    hold_on_primary
    for setting in "${settings[@]}"; do
        export PAWL_URL="$pool?$setting"
        run -123 pawl run -n n touch ran
        run -123 pawl run -n -s n touch ran
        pawl who --json n | jq -e '.holders | length == 1'
        pawl run --slots 2 free true
        [[ $setting == *token=off ]] || pawl run --once-per 24h "once-$setting" true
    done

    PAWL_URL="$pool?pooler=session&token=off" pawl run n test -e finish 3>&- &
    local waiter=$!
    pids+=("$waiter")
    wait_until 60 has_waiter -u "$PAWL_TEST_POSTGRESQL" n
    touch finish
    wait "$waiter"
}

@test "a lock statement that reaches a standby grants nothing" {
    # Hides pawl's hint from the pooler. The handshake still goes to the primary.
    start_delay_proxy "$POOL_PORT" 0 '/*NO LOAD BALANCE*/' "$(printf %19s '')"
    hold_on_primary

    export PAWL_URL="postgresql://postgres@127.0.0.1:$slow/postgres?sslmode=disable&pooler=session&token=off"
    for options in -n '-n -s' '-w 1s' '-n --also other'; do
        # shellcheck disable=SC2086 # split the words
        run -120 pawl run $options n touch ran
        assert_output_contains "sent a statement to a standby"
    done
    [ ! -e ran ]
}

@test "the SQL functions fail on a standby" {
    psql -X "$PAWL_TEST_POSTGRESQL" -c "SELECT pawl.guard_step('seal', 'r', 'n', 7, '', 'w', '', false, NULL, NULL)"
    local standby=postgresql://postgres@127.0.0.1:$STANDBY_PORT/postgres
    wait_until 60 pawl guard get "$standby" r

    for call in "lock('n')" "try_lock_shared('n')" "next_token()" "fence('n', 7)" "seal('n', 7)"; do
        run psql -X -v VERBOSITY=sqlstate "$standby" -c BEGIN -c "SELECT pawl.$call"
        assert_output_contains 25006
    done
}
