# The commands on a Redis Cluster. Each test runs with the default prefix and with spread locks.
# Servers: redis_cluster
# Marks: command slow
load ../../command/helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    PATH=$(dirname "$PAWL_BIN"):$PATH
    port=$PAWL_TEST_REDIS_CLUSTER_PORT
    urls=("redis://127.0.0.1:$port" "redis://127.0.0.1:$port?prefix=spread:")
    everywhere FLUSHALL
}

everywhere() {
    local node
    for node in $(redis-cli -p "$port" CLUSTER NODES | sed 's/@.*//; s/.*://'); do
        redis-cli -p "$node" "$@" >/dev/null
    done
}

# Moves the slot of a key to another primary in two steps.
begin_migration() {
    slot=$(redis-cli -p "$port" CLUSTER KEYSLOT "$1")
    local node
    for node in $(redis-cli -p "$port" CLUSTER NODES | sed -n '/master/{s/@.*//; s/.*://; p}'); do
        if redis-cli -p "$node" EXISTS "$1" | grep -q MOVED; then to=$node; else from=$node; fi
    done
    redis-cli -p "$to" CLUSTER SETSLOT "$slot" IMPORTING "$(redis-cli -p "$from" CLUSTER MYID)"
    redis-cli -p "$from" CLUSTER SETSLOT "$slot" MIGRATING "$(redis-cli -p "$to" CLUSTER MYID)"
}

move_keys() {
    local key
    for key in $(redis-cli -p "$from" CLUSTER GETKEYSINSLOT "$slot" 100); do
        redis-cli -p "$from" MIGRATE 127.0.0.1 "$to" "$key" 0 30000
    done
}

finish_migration() {
    move_keys
    redis-cli -p "$to" CLUSTER SETSLOT "$slot" NODE "$(redis-cli -p "$to" CLUSTER MYID)"
    everywhere CLUSTER SETSLOT "$slot" NODE "$(redis-cli -p "$to" CLUSTER MYID)"
}

@test "who, ls and break find locks on every cluster node" {
    for url in "${urls[@]}"; do
        export PAWL_URL=$url
        hold_six=(pawl run a pawl run b pawl run c pawl run d pawl run e pawl run 'f{x}')
        [ "$("${hold_six[@]}" pawl ls --json | grep -o '"token"' | wc -l)" = 6 ]
        pawl run --label mine a pawl who a | grep mine
        run -122 pawl run -t 9s b sh -c 'pawl break b; sleep 60'
    done
}

@test "token advance applies to every lock of a cluster" {
    for url in "${urls[@]}"; do
        export PAWL_URL=$url
        floor=$(($(pawl run a printenv PAWL_TOKEN) + 3600000000))
        pawl token advance -w 2m --to "$floor"
        for name in a b c d; do
            [ "$(pawl run $name printenv PAWL_TOKEN)" -gt "$floor" ]
        done
        pawl token show -w 2m
    done
}

@test "a fence rejects stale tokens in every phase of a migration" {
    pawl run -u "${urls[0]}" --seal "${urls[0]}" a true
    for step in 'begin_migration pawl_fence:{a}' move_keys finish_migration; do
        $step
        pawl fence reset "${urls[0]}" a --to 9007199254740000
        run -121 pawl run -u "${urls[0]}" --seal "${urls[0]}" a true
        pawl fence reset "${urls[0]}" a --to 1
        pawl run -u "${urls[0]}" --seal "${urls[0]}" a true
    done
}

@test "doctor checks every primary and reports a migrating slot" {
    run pawl doctor -w 2m --json "${urls[0]}"
    assert_output_contains "all locks are in slot"
    assert_output_contains "+cluster|slots +asking ~{pawl}:*"

    begin_migration spread:a
    redis-cli -p "$to" CONFIG SET maxmemory-policy volatile-lru
    run pawl doctor -w 2m --json "${urls[1]}"
    redis-cli -p "$to" CONFIG SET maxmemory-policy noeviction
    finish_migration
    assert_output_contains "slot $slot is being migrated"
    jq -r '"\(.id) \(.level)"' <<<"$output" | grep -x "R17 warning"
    assert_output_contains "policy volatile-lru (on 127.0.0.1:$to)"
}

@test "the error names the permissions that a cluster needs in addition" {
    for url in "${urls[@]}"; do
        export PAWL_URL=${url/\/\////app:secret@}
        read -ra acl < <(pawl doctor --acl | sed 's/.*PASSWORD //')
        everywhere ACL SETUSER app reset on '>secret' "${acl[@]}"
        run -125 pawl run a true

        read -ra acl < <(sed -n 's/.*also needs \(.*\) on every node.*/\1/p' <<<"$output")
        everywhere ACL SETUSER app "${acl[@]}"
        pawl run a true
        pawl ls
        run pawl doctor -w 2m --json
        assert_output_contains "all required permissions are granted"
    done
}

@test "a user without dangerous commands finds the cluster and gets rising tokens" {
    everywhere ACL SETUSER app reset on '>secret' '~*' '&*' +@all -@dangerous
    for url in "${urls[@]}"; do
        first=$(pawl run -u "$url" a printenv PAWL_TOKEN)
        second=$(pawl run -u "${url/\/\////app:secret@}" a printenv PAWL_TOKEN)
        [ "$second" -gt "$first" ]
        [ "$(pawl run -u "$url" a printenv PAWL_TOKEN)" -gt "$second" ]
    done
}
