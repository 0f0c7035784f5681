# Tests a host name whose first address is dead and whose second one is a healthy Redis server.
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    unshare -m true || skip "needs mount namespaces"
    port=$(free_port)
    pids=()
    printf '127.0.0.2 redis.test\n127.0.0.3 redis.test\n' >hosts
    echo "multi on" >host.conf
    export RESOLV_HOST_CONF=$PWD/host.conf PAWL_URL=redis://:secret@redis.test:$port/1
    start_redis 127.0.0.3
}

teardown() { [ -z "${pids-}" ] || kill -KILL "${pids[@]}"; }

start_redis() {
    redis-server --bind "$1" --port "$port" --save '' --requirepass secret "${@:2}" >/dev/null 3>&- &
    pids+=($!)
    disown
    wait_until 30 redis-cli -h "$1" -p "$port" PING
}

assert_lock_works() {
    unshare -m sh -c 'mount -n --bind hosts /etc/hosts && exec "$PAWL_BIN" run -n n true'
}

@test "an address that refuses connections is skipped" {
    assert_lock_works
}

# Guarantees: run-13
@test "an address that accepts connections but never replies is skipped" {
    start_redis 127.0.0.2
    kill -STOP "${pids[1]}"
    assert_lock_works
}

@test "the address of a replica is skipped" {
    start_redis 127.0.0.2 --replicaof 127.0.0.1 1
    assert_lock_works
}
