# Tests pawl hold --detach, and --ticket of run, hold and release.
# Servers: redis
load helper
setup() {
    pawl_setup
    export PAWL_URL=$PAWL_TEST_REDIS
    cd "$BATS_TEST_TMPDIR"
}
teardown() { redis-cli -p "$PAWL_TEST_REDIS_PORT" FLUSHALL; }

@test "a ticket works once, and only for its name" {
    ticket=$(pawl hold --detach 1h n)
    run -123 pawl run -n n -- true
    run -0 pawl who n
    [[ $output == *"held by   a ticket from"*"left unless adopted"* ]]
    reserved=$(pawl who --json n | jq -er '.holders[0] | select(.detached) | .token')

    run -125 pawl run --ticket "$ticket" other -- true
    next=$(pawl hold --json --ticket "$ticket" --detach 1h n | jq -er .ticket)
    run -117 pawl run --ticket "$ticket" n -- true
    run -117 pawl release --ticket "$ticket" n
    run -117 pawl hold --ticket "$ticket" n </dev/null
    jq -e '.event == "failed" and .code == "ticket"' <<<"${lines[0]}"

    [ "$(pawl run --ticket "$next" n -- printenv PAWL_TOKEN)" -gt "$reserved" ]
    run -1 pawl who -q n
}

@test "a ticket after the name is refused before pawl waits for its own reservation" {
    ticket=$(pawl hold --detach 1h n)
    run -125 pawl run -n n --ticket "$ticket" -- true
    run -125 pawl run -n n "$ticket" -- true
    pawl release --ticket "$ticket" n
}

@test "release and break free a detached lock, as does a ticket that cannot be printed" {
    ticket=$(pawl hold --detach 1h n)
    pawl release --json --ticket "$ticket" n | jq -e '.event == "released"'
    ticket=$(pawl hold -n --detach 1h n)
    pawl break n
    run -117 pawl release --ticket "$ticket" n
    run -125 sh -c '"$0" hold -n --detach 1h n >/dev/full' "$PAWL_BIN"
    run -1 pawl who -q n
}

@test "a ticket is not in messages, in the process list or on the server" {
    ticket=$(pawl hold --detach 1h n)
    {
        redis-cli -p "$PAWL_TEST_REDIS_PORT" GET pawl:n
        pawl release "$ticket" || true
        pawl release "$ticket " || true
        pawl run "$ticket" -- true || true
        pawl run --ticket "${ticket}0" n -- true || true
        pawl run -v --receipt receipt --ticket "$ticket" n -- sh -c 'cat /proc/$PPID/cmdline; env'
        pawl run -v --receipt receipt --ticket="$ticket" n -- true || true
        cat receipt
    } >seen 2>&1
    grep -aq -e --ticket seen
    run -1 grep -a "${ticket:5:32}" seen
}

@test "a lock that cannot be handed over is refused and released" {
    for options in -s "--slots 2" "--also m" "-u file:$PWD"; do
        run -119 pawl hold $options --detach 1h n
    done
    [ -z "$(pawl ls)" ]
}
