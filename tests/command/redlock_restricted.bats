# Redlock on servers that restrict scripts or INFO. restricted_redis.py emulates managed services.
# Servers: redlock
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    pids=()
    ports=$(grep -o '127.0.0.1:[0-9]*' <<<"$PAWL_TEST_REDLOCK" | cut -d: -f2 | head -3)
    for port in $ports; do redis-cli -p "$port" FLUSHALL; done
}

teardown() { [ ${#pids[@]} = 0 ] || kill "${pids[@]}"; }

emulate() { # RESTRICTION...
    local hosts=''
    for port in $ports; do
        python3 "$BATS_TEST_DIRNAME/restricted_redis.py" "$port" "$@" >"$1.$port" 3>&- &
        pids+=($!)
        wait_until 60 test -s "$1.$port"
        hosts+=,127.0.0.1:$(<"$1.$port")
    done
    PAWL_URL=redlock://${hosts#,}
}

@test "the scripts declare every key and need no second replication ID" {
    emulate keys master_replid2
    pawl init
    pawl run -w 60 n "$PAWL_BIN" ls
}

@test "a server that cannot reveal data loss is refused" {
    for restriction in INFO TIME run_id; do
        emulate $restriction
        for command in "run n true" init "who n"; do
            echo "$restriction: $command"
            run -119 pawl $command
            assert_output_contains "use redis://"
        done
    done
}

@test "a user without INFO is told which permission is missing" {
    for port in $ports; do
        redis-cli -p "$port" ACL SETUSER limited on '>secret' '~*' '&*' +@all -@dangerous
    done
    run -120 pawl run -u "redlock://limited:secret@$(printf '127.0.0.1:%s\n' $ports | paste -sd,)" n true
    assert_output_contains "'info'"
}
