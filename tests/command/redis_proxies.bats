# Redis behind proxies that forward only commands with a key. twemproxy is real, Envoy is emulated.
# Servers: redlock redis_cluster
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    PATH=${PAWL_BIN%/*}:$PATH:/usr/sbin
    command -v nutcracker >/dev/null || skip "needs nutcracker"
    pids=()
    IFS=, read -ra servers <<<"${PAWL_TEST_REDLOCK#redlock://}"
    for server in "${servers[@]}"; do redis-cli -p "${server#*:}" FLUSHALL; done
}

teardown() {
    touch finish
    kill "${pids[@]}" 2>/dev/null || true
}

# Both functions set $port, and point PAWL_URL at the proxy.
start_twemproxy() { # HOST:PORT...
    port=$(free_port)
    printf 'pool:\n  listen: 127.0.0.1:%s\n  redis: true\n  hash: murmur\n  distribution: modula\n  servers:\n' \
        "$port" >"$port.yml"
    printf '   - %s:1\n' "$@" >>"$port.yml"
    nutcracker -c "$port.yml" -a 127.0.0.1 -s "$(free_port)" -o "$port.log" 3>&- &
    use_proxy
}

start_envoy() { # PORT[,PORT...] [old]
    port=$(free_port)
    python3 "$BATS_TEST_DIRNAME/envoy_redis.py" "$port" "$@" 2>/dev/null 3>&- &
    use_proxy
}

use_proxy() {
    pids+=($!)
    wait_until 60 bash -c "exec 4<>/dev/tcp/127.0.0.1/$port"
    PAWL_URL=redis://127.0.0.1:$port
}

start_holder() { # OPTION... NAME
    rm -f held finish
    pawl run "$@" sh -c 'printenv PAWL_TOKEN >held; until [ -e finish ]; do sleep 0.05; done' 3>&- &
    holder=$!
    pids+=("$holder")
    wait_until 60 test -s held
}

finish_holder() {
    touch finish
    wait "$holder"
}

assert_features_work() {
    start_holder n
    run -123 pawl run -n n true
    pawl who --json n | jq -e '.holders | length == 1'
    pawl run -w 60s n printenv PAWL_TOKEN >next 3>&- &
    local waiter=$!
    pids+=("$waiter")
    finish_holder
    wait "$waiter"
    [ "$(<next)" -gt "$(<held)" ]

    start_holder -s shared
    pawl run -n -s shared true
    run -123 pawl run -n shared true
    finish_holder

    start_holder --slots 2 slots
    pawl run -n --slots 2 slots true
    finish_holder

    for _ in 1 2; do pawl run --once-per 24h once sh -c 'echo >>runs'; done
    [ "$(wc -l <runs)" = 1 ]

    pawl run --seal "$PAWL_URL#r" n sh -c "echo data | pawl guard put $PAWL_URL r"
    [ "$(pawl guard get "$PAWL_URL" r)" = data ]
    run -121 pawl guard put "$PAWL_URL" r --lock n --token 5 </dev/null
}

assert_excludes_direct_client() { # URL
    start_holder -u "$1" n
    run -123 pawl run -n n true
    finish_holder

    local last token url
    last=$(<held)
    for url in "$PAWL_URL" "$1" "$1" "$PAWL_URL" "$1"; do
        token=$(pawl run -u "$url" n printenv PAWL_TOKEN)
        [ "$token" -gt "$last" ]
        last=$token
    done
}

@test "locks and guards work through twemproxy with three servers" {
    start_twemproxy "${servers[@]:0:3}"
    assert_features_work
}

@test "locks and guards work through a proxy that claims to be a cluster" {
    start_twemproxy "${servers[@]:0:3}"
    start_envoy "$port"
    assert_features_work
}

@test "a set of names on several servers is renewed" {
    start_twemproxy "${servers[@]:0:3}"
    start_envoy "$port" old
    # shellcheck disable=SC2046 # split the words
    start_holder -t 3s $(printf -- '--also n%s ' {1..12}) n
    run -124 pawl run -w 3500ms n7 true # longer than the ttl
    finish_holder
}

@test "clients of a proxy and of its server share locks and tokens" {
    start_twemproxy "${servers[0]}"
    assert_excludes_direct_client "redis://${servers[0]}"

    start_envoy "${servers[1]#*:}"
    assert_excludes_direct_client "redis://${servers[1]}"
}

@test "clients of a proxy and of the cluster behind it share locks and tokens" {
    local cluster=redis://127.0.0.1:$PAWL_TEST_REDIS_CLUSTER_PORT
    start_envoy "$PAWL_TEST_REDIS_CLUSTER_PORT"
    assert_excludes_direct_client "$cluster"
    pawl doctor --json "$cluster" | jq -r 'select(.id == "R16").about' | grep -x 'count rule'
}

@test "a proxy that balances requests without regard to keys is refused" {
    start_envoy "${servers[0]#*:},${servers[1]#*:}"
    run -119 pawl run n touch started
    assert_output_contains "sends one key to several servers"
    [ ! -e started ]
}

@test "what a proxy cannot do is refused with the reason" {
    start_twemproxy "${servers[@]:0:3}"
    for command in ls 'token show' 'token advance'; do
        # shellcheck disable=SC2086 # split the words
        run -119 pawl $command
        assert_output_contains "is a proxy"
    done
    [[ $(doctor_problems) == *"R19 warning"* ]]

    run -120 pawl run -u "$PAWL_URL/1" n true
    assert_output_contains "a proxy may not support SELECT"
    run -120 pawl run -u "redlock://127.0.0.1:$port,127.0.0.1:1,${servers[4]}" n true
    assert_output_contains "a proxy may not support INFO"

    start_twemproxy 127.0.0.1:1
    run -120 pawl run n true
    assert_output_contains "the proxy cannot run a script on its server"
}
