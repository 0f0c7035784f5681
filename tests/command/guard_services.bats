# Tests pawl guard with the Redis, etcd and PostgreSQL stores, as far as they are available.
# Servers: redis etcd postgresql
load helper

setup() {
    pawl_setup
    mkdir -p "${PAWL_URL#file:}"
    cd "$BATS_TEST_TMPDIR"
    export PAWL_NAME=acct
    stores=(${PAWL_TEST_REDIS:+"$PAWL_TEST_REDIS"} ${PAWL_TEST_ETCD:+"$PAWL_TEST_ETCD"} ${PAWL_TEST_POSTGRESQL:+"$PAWL_TEST_POSTGRESQL"})
    [ -z "${PAWL_TEST_POSTGRESQL-}" ] || pawl guard install "$PAWL_TEST_POSTGRESQL"
    [ ${#stores[@]} -gt 0 ] || skip "needs server"
}

@test "doctor checks that a guard is writable without touching the user's resource" {
    for url in "${stores[@]}"; do
        run -0 pawl doctor -u mem: --for correctness --seal "$url#untouched" --json
        jq -es 'any(.id == "C05" and .level == "ok")' <<<"$output"
        run -1 pawl guard get "$url" untouched
        [ "$(pawl guard get "$url" pawl-doctor --json | jq -r .lock)" = pawl-doctor ]
    done
}

@test "doctor finds a guard that can be read but not written" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "needs Redis"
    hostport=${PAWL_TEST_REDIS#redis://} && hostport=${hostport%%/*}
    redis-cli -h "${hostport%:*}" -p "${hostport##*:}" ACL SETUSER reader on '>secret' '~*' '&*' +@read +info +@connection
    run -2 pawl doctor -u mem: --for correctness --seal "redis://reader:secret@$hostport#r" --json
    jq -es 'any(.id == "C05" and .level == "unsafe" and (.seen | contains("eval")))' <<<"$output"
    redis-cli -h "${hostport%:*}" -p "${hostport##*:}" ACL DELUSER reader
}

@test "a stale write is rejected after run --seal" {
    for url in "${stores[@]}"; do
        run -0 pawl run -u "$url" --seal "$url#balance" acct -- sh -c 'echo $PAWL_SERVICE $PAWL_TOKEN; printf 2500 | '"$PAWL_BIN"' guard put '"$url"' balance'
        read -r service token <<<"$output"
        [ "$service" = "${url%%:*}" ]
        [ "$(pawl guard get "$url" balance)" = 2500 ]
        run -0 pawl guard get "$url" balance --json
        [ "$(jq -r '[.service, .token, .data] | join(" ")' <<<"$output")" = "$service $token 2500" ]
        run --separate-stderr -121 pawl guard put "$url" balance --token $((token - 1)) <<<1500
        [[ $stderr == *"stale token $((token - 1))"*"current is $token"*"Nothing was changed."* ]]
        [ "$(pawl guard get "$url" balance)" = 2500 ]
    done
}

# Guarantees: guard-2
@test "a run that forgot -u is refused, and does not lock out the real holders" {
    for url in "${stores[@]}" "dir:$BATS_TEST_TMPDIR/guard"; do
        real=(pawl run -u "${stores[0]}" --seal "$url" forgot --)
        forgot=(pawl run -u "file:$BATS_TEST_TMPDIR/locks")
        "${real[@]}" true

        run --separate-stderr -119 "${forgot[@]}" --seal "$url" forgot -- true
        [[ $stderr == *"local token"*"file: lock"*"pawl guard reset"* ]]
        run -119 "${forgot[@]}" forgot -- "$PAWL_BIN" guard put "$url" forgot <<<x
        run -119 "${forgot[@]}" forgot -- sh -c '"$0" guard put "$1" forgot --token "$PAWL_TOKEN"' "$PAWL_BIN" "$url" <<<x
        "${real[@]}" true

        pawl guard reset "$url" forgot --to 1
        "${forgot[@]}" --seal "$url" forgot -- true
    done
}

@test "a stale token from another backend produces a hint to run token advance" {
    url=${stores[0]}
    pawl run -u "$url" --seal "$url#moved" acct -- true
    token=$(pawl guard get "$url" moved --json | jq -r .token)
    run --separate-stderr -121 env PAWL_SERVICE=redlock PAWL_TOKEN=$((token - 5)) "$PAWL_BIN" guard put "$url" moved <<<x
    [[ $stderr == *"moved from another service (${url%%:*}: to redlock:)"*"pawl token advance URL --to $token"* ]]
}

@test "service guards can be reset and do not support exec" {
    export PAWL_NAME=unsealed # earlier tests have sealed the lock acct
    for url in "${stores[@]}"; do
        echo a | pawl guard put "$url" r --token 100
        pawl guard reset "$url" r --to 50 --by ana
        [ "$(pawl guard get "$url" r --json | jq -r '.token + .by')" = 50ana ]
        [ "$(pawl guard get "$url" r)" = a ]
        run --separate-stderr -119 pawl guard exec "$url" r --token 101 -- true
        [[ $stderr == *"cannot block other writers"* ]]
    done
}

@test "a guard URL is redacted in messages and can come from a profile" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "needs Redis"
    url=redis://:secret7@${PAWL_TEST_REDIS#redis://}
    run --separate-stderr -120 pawl guard get -v "$url" r
    [[ $stderr != *secret7* && $stderr == *profile* ]]
    printf '[bank]\nurl = %s\n' "$PAWL_TEST_REDIS" >config
    export PAWL_CONFIG=$PWD/config
    echo 1 | pawl guard put @bank r --lock unsealed --token 1000
    [ "$(pawl guard get @bank r)" = 1 ]
}

@test "etcd: ?while= accepts writes only while the same lock key exists" {
    [ -n "${PAWL_TEST_ETCD-}" ] || skip "needs etcd"
    etcd() { ETCDCTL_API=3 etcdctl --endpoints "127.0.0.1:$PAWL_TEST_ETCD_PORT" "$@"; }
    etcd put lock/a x >/dev/null
    revision=$(etcd get lock/a -w json | jq .kvs[0].create_revision)
    url="$PAWL_TEST_ETCD?while=lock/a@$revision"
    echo one | pawl guard put "$url" held --token 7
    etcd del lock/a >/dev/null
    run --separate-stderr -121 pawl guard put "$url" held --token 7 <<<two
    [[ $stderr == *"lock 'acct' is no longer held with this token. Nothing was changed."* ]]
    etcd put lock/a y >/dev/null # recreate the key, as a later grant would
    run --separate-stderr -121 pawl guard put "$url" held --token 7 <<<two
    [ "$(pawl guard get "$url" held)" = one ]
    run --separate-stderr -125 pawl guard put "$PAWL_TEST_ETCD?while=lock/a" held --token 7 <<<two
    [[ $stderr == *"must be KEY@REVISION"* ]]
}

@test "postgresql: run --seal raises the fence of each name, and reset lowers it" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "needs PostgreSQL"
    local url=$PAWL_TEST_POSTGRESQL
    fence() { psql -qAtX -v ON_ERROR_STOP=1 "$url" -c "SELECT pawl.fence('$1', $2)"; }
    pawl run -u "$url" --seal "$url" --also right left true
    slot=$(pawl run -u "$url" --seal "$url" --slots 2 pool printenv PAWL_NAME)
    for name in left right "$slot"; do
        run -1 fence "$name" 7
        assert_output_contains "stale token 7"
    done

    # Without -u, the lock is a file.
    run --separate-stderr -119 pawl run --seal "$url" left touch ran
    assert_stderr_contains "local"
    fence direct "7, 'redis'"
    run -119 pawl run --seal "$url" direct touch ran
    [ ! -e ran ]

    for name in left direct; do
        pawl guard reset "$url" "$name" --to 1
        fence "$name" 2
        pawl run --seal "$url" "$name" true
    done
}

@test "postgresql: a protected table rejects writes without its fence" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "needs PostgreSQL"
    sql() { psql -qAtX -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$PAWL_TEST_POSTGRESQL_PORT" -U postgres postgres "$@"; }
    sql -c "CREATE TABLE accounts (id text PRIMARY KEY, owner text, balance int)"
    pawl guard install "$PAWL_TEST_POSTGRESQL" --protect accounts --lock acct
    run --separate-stderr -1 sql -c "INSERT INTO accounts VALUES ('9021', 'ana', 1000)"
    [[ $stderr == *"unfenced write to public.accounts"*"pawl.fence for lock 'acct'"* ]]
    pawl run -u "$PAWL_TEST_POSTGRESQL" acct -- sh -c "psql -qAtX -h 127.0.0.1 -p $PAWL_TEST_POSTGRESQL_PORT -U postgres postgres -c \"
        BEGIN; SELECT pawl.fence('\$PAWL_NAME', \$PAWL_TOKEN, '\$PAWL_SERVICE');
        INSERT INTO accounts VALUES ('9021', 'ana', 1000); COMMIT\""
    [ "$(sql -c "SELECT balance FROM accounts")" = 1000 ]
    for options in '--lock l' --log-only '--protect accounts' '--protect accounts --lock l --lock-expression id'; do
        run -125 pawl guard install "$PAWL_TEST_POSTGRESQL" $options
    done
    run --separate-stderr -125 pawl guard install "$PAWL_TEST_POSTGRESQL" --protect nonesuch --lock l
    [[ $stderr == *'"nonesuch" does not exist'*"the table name"* && $stderr != *"pawl init"* ]]
    run --separate-stderr -125 pawl guard install "$PAWL_TEST_POSTGRESQL" --protect accounts --lock-expression nonesuch
    [[ $stderr == *'"nonesuch" does not exist'* && $stderr != *"pawl init"* ]]
    # An incompatible schema named pawl is a setup problem rather than a usage error.
    sql -c "CREATE DATABASE foreigner"
    psql -qX -c "CREATE SCHEMA pawl; CREATE TABLE pawl.guarded (x int)" -h 127.0.0.1 -p "$PAWL_TEST_POSTGRESQL_PORT" -U postgres foreigner
    run --separate-stderr -119 pawl guard put "${PAWL_TEST_POSTGRESQL%/*}/foreigner" r --lock l --token 1596043852633178 <<<x
    [[ $stderr == *"pawl init"* ]]
    # The output of --print must work in a new database.
    sql -c "CREATE DATABASE other"
    pawl guard install "$PAWL_TEST_POSTGRESQL" --protect "it's" --lock-expression "'o''' || owner" --print >install.sql
    other() { psql -qAtX -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$PAWL_TEST_POSTGRESQL_PORT" -U postgres other "$@"; }
    other -c "CREATE TABLE \"it's\" (id int, owner text)"
    sed -i "s/pawl.protect('it''s'/pawl.protect('\"it''s\"'/" install.sql
    other -1 -f install.sql >/dev/null
    run --separate-stderr -1 other -c "INSERT INTO \"it's\" VALUES (1, 'ana')"
    [[ $stderr == *"for lock 'o''ana'"* ]]
}

@test "redis: the documented ACL is sufficient for guards" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "needs Redis"
    page=$BATS_TEST_DIRNAME/../../docs/backends/redis.md
    permissions=$(sed -n 's/^    ACL SETUSER app on >PASSWORD //p' "$page")
    guard_permissions=$(sed -n 's/^Guards .*need `\([^`]*\)`.*/\1/p' "$page")
    [ -n "$permissions" ]
    [ -n "$guard_permissions" ]
    # shellcheck disable=SC2086
    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER guardian on ">pw" $permissions $guard_permissions
    url=redis://guardian:pw@127.0.0.1:$PAWL_TEST_REDIS_PORT
    export PAWL_NAME=permitted # earlier tests have sealed the lock acct
    echo a | pawl guard put "$url" permissions --token 5
    pawl guard seal "$url" permissions --token 6
    pawl guard reset "$url" permissions --to 3
    [ "$(pawl guard get "$url" permissions)" = a ]
    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER guardian -hset
    run --separate-stderr -120 pawl guard put "$url" permissions --token 7 <<<b
    [[ $stderr == *"lacks"* ]]
}

@test "a guard exits 120 for an unreachable service" {
    for url in redis://127.0.0.1:1 etcd://127.0.0.1:1 postgresql://127.0.0.1:1/x; do
        run --separate-stderr -120 pawl guard seal "$url" r --token 1
        assert_stderr_contains refused
    done
}

@test "ls hides internal keys but lists locks with similar names" {
    for url in "${stores[@]}" "$PAWL_URL"; do
        names=('%guard' '%token' '%r' '%g:x' '.pawl' 'a:b' '*' '[x]' '%25')
        # Redis refuses a leading percent sign.
        if [[ $url == redis* ]]; then names=("${names[@]/#%/a%}"); fi
        handles=()
        [ "$url" = "$PAWL_URL" ] || pawl run -u "$url" acct -- sh -c 'echo 1 | '"$PAWL_BIN"' guard put '"$url"' balance-2'
        for name in "${names[@]}"; do handles+=("$(pawl hold -d -u "$url" "$name")"); done
        run -0 pawl ls -u "$url" --json
        # PostgreSQL lists numeric keys instead of names, so only the count is compared.
        if [[ $url == postgres* ]]; then [ "$(wc -l <<<"$output")" = ${#names[@]} ]
        else diff <(printf '%s\n' "${names[@]}" | sort) <(jq -r .name <<<"$output" | sort); fi
        for handle in "${handles[@]}"; do pawl release "$handle"; done
        run -0 pawl ls -u "$url"
        [ -z "$output" ]
    done
}
