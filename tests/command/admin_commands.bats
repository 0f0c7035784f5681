# Runs each inspection and repair subcommand on every available backend. ./check --asan includes
# this file.
# Servers: redis etcd postgresql redlock
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
    holder='' waiter=''
}

teardown() {
    [ -z "$waiter" ] || kill -TERM "$waiter" || true
    [ -z "$holder" ] || pawl release "$holder" 2>/dev/null || true
}

has_one_waiter() { pawl who --json n | jq -e '.held and (.waiters | length == 1)'; }

# A PostgreSQL waiter briefly leaves the queue between two slices of its wait.
lists_one_waiter() { pawl ls --json | jq -es 'any(.[]; .waiters | length == 1)'; }

# check_admin_commands BACKEND URL [supports_break]
check_admin_commands() {
    [ -n "$2" ] || skip "needs $1"
    export PAWL_URL=$2
    wait_until 60 pawl init
    run --separate-stderr -1 pawl who n
    run --separate-stderr -0 pawl ls
    [ -z "$output" ]
    holder=$(pawl hold -d n)
    "$PAWL_BIN" run n -- true 3>&- >/dev/null 2>&1 &
    waiter=$!
    wait_until 60 has_one_waiter
    run --separate-stderr -0 pawl who n
    wait_until 60 lists_one_waiter
    "$PAWL_BIN" watch --json n >seen 2>&1 3>&- &
    watcher=$!
    wait_until 60 grep '"n"' seen
    kill -TERM "$watcher"
    wait "$watcher" || true
    token=$(pawl who --json n | jq -r '.holders[0].token // 0')
    run --separate-stderr -0 pawl token show --json
    [ "$(jq -r .last <<<"$output")" -ge "$token" ]
    run --separate-stderr -0 pawl token advance --to $((token + 5000000000))
    run --separate-stderr pawl doctor --json
    [ "$status" -le 2 ] || { echo "doctor: $status $stderr" && return 1; }
    jq -es 'length > 3' <<<"$output"
    if [ -n "${3-}" ]; then
        run --separate-stderr -0 pawl break n
    else
        run --separate-stderr -119 pawl break n
        pawl release "$holder"
    fi
    holder=
    wait "$waiter"
    waiter=
    run --separate-stderr -1 pawl who -q n
}

@test "postgresql: who prints 'a program' when a long label displaces the command name" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "needs PostgreSQL"
    export PAWL_URL=$PAWL_TEST_POSTGRESQL
    pawl init
    holder=$(pawl hold -d --label "$(printf 'x%.0s' {1..36})" labelled)
    run -0 pawl who labelled
    [[ ${lines[1]} == "  held by   a program "*'pid '*'"xxx'* ]]
}

@test "file: all admin subcommands work" {
    check_admin_commands file "$PAWL_URL"
}

@test "redis: all admin subcommands work" {
    check_admin_commands redis "${PAWL_TEST_REDIS-}" supports_break
}

@test "postgresql: all admin subcommands work" {
    check_admin_commands postgresql "${PAWL_TEST_POSTGRESQL-}" supports_break
}

@test "etcd: all admin subcommands work" {
    check_admin_commands etcd "${PAWL_TEST_ETCD-}" supports_break
}

@test "redlock: all admin subcommands work" {
    # The long timeout tolerates a busy machine.
    check_admin_commands redlock "${PAWL_TEST_REDLOCK:+$PAWL_TEST_REDLOCK?instance-timeout=10000}"
}

@test "etcd: with prefix=, every name excludes etcdctl lock or is refused" {
    [ -n "${PAWL_TEST_ETCD-}" ] || skip "needs etcd"
    export PAWL_URL="$PAWL_TEST_ETCD?prefix=/100%25/" ETCDCTL_API=3
    for name in '{user:1}' 'a#2' '~a' 'zażółć😀' "$(printf 'x%.0s' {1..512})"; do
        etcdctl --endpoints "${PAWL_TEST_ETCD#etcd://}" lock "/100%/$name" -- \
            sh -c '"$0" run -n "$1" true; echo $? >status' "$PAWL_BIN" "$name"
        [ "$(cat status)" = 123 ]
        rm status
    done
    for name in a/b 'a b' $'a\tb' 100% %token; do
        run -125 pawl run -n "$name" true
        assert_output_contains "etcdctl would use a different lock"
    done
}

@test "etcd: an empty prefix shares the lock of etcdctl lock NAME" {
    [ -n "${PAWL_TEST_ETCD-}" ] || skip "needs etcd"
    export PAWL_URL="$PAWL_TEST_ETCD?prefix="
    ETCDCTL_API=3 etcdctl --endpoints "${PAWL_TEST_ETCD#etcd://}" lock bare >key 3>&- &
    waiter=$!
    wait_until 60 test -s key

    run -123 pawl run -n bare true
    run -0 pawl who bare
    run -119 pawl ls
    run -125 pawl run -n a/b true
    assert_output_contains "?prefix=a/"
    run -125 pawl run -n -u "$PAWL_TEST_ETCD/" bare true
    assert_output_contains "?prefix="

    kill "$waiter"
    waiter=''
    pawl run -w 90 bare true
}

@test "an empty host does not select the server on this machine" {
    [[ -n ${PAWL_TEST_ETCD-} && -n ${PAWL_TEST_REDIS-} ]] || skip "needs Redis and etcd"
    for url in redis:// redis:///1 redis://:1 etcd:// etcd://:1/locks; do
        run -125 pawl who -u $url job
        assert_output_contains "the host is empty"
    done
}
