# Checks the test vectors in docs/internals/protocol.md against real servers.
# Servers: redis etcd postgresql redlock
# Marks: slow
load helper

setup() {
    pawl_setup
    mkdir -p "${PAWL_URL#file:}"
    cd "$BATS_TEST_TMPDIR"
    listeners=()
}

teardown() { [ ${#listeners[@]} = 0 ] || kill "${listeners[@]}"; }

# NAME: prints the code block "vectors NAME" without its header row.
vectors() {
    awk -v open="\`\`\`vectors $1" '$0 == open { on = 1; next } on && /^```$/ { exit } on' "$BATS_TEST_DIRNAME/../../docs/internals/protocol.md" >block
    [ -s block ]
    if grep -q '^name|' block; then tail -n +2 block; else cat block; fi
}

@test "file: lock names map to the documented file names" {
    while IFS='|' read -r name file _; do
        run -0 pawl run "$name" -- ls -A "${PAWL_URL#file:}"
        assert_output_contains "$file"
        [[ $'\n'$output$'\n' == *$'\n'"$file"$'\n'* ]]
    done < <(vectors names)
    [ -s block ]
    printf -v long '%0300d' 0
    pawl run "$long" -- true
    [ -f "${PAWL_URL#file:}/${long:0:128}%-$(printf %s "$long" | sha256sum | cut -d' ' -f1)" ]
}

@test "redis: keys and values have the documented format" {
    [ -n "${PAWL_TEST_REDIS-}" ] || skip "no Redis"
    while IFS='|' read -r name _ key _; do
        run -0 pawl run -u "$PAWL_TEST_REDIS" "$name" -- redis-cli -p "$PAWL_TEST_REDIS_PORT" GET "$key"
        [[ $output =~ ^[0-9]{16}:[0-9a-f]{48}[0-9]{13}host=.*pid=[0-9]+ ]]
    done < <(vectors names)
    [ -s block ]
    last=$(redis-cli -p "$PAWL_TEST_REDIS_PORT" GET pawl:%n)
    [[ $last =~ ^[0-9a-f]{40}\ [0-9a-f]{40}\ [0-9]{16}\ -?[0-9]+$ ]]
    [[ $(redis-cli -p "$PAWL_TEST_REDIS_PORT" GET "pawl:%n:${last%% *}") =~ ^[0-9]{16}$ ]]
}

node_command() { redis-cli -p "$1" "${@:2}" </dev/null; }
ports() { grep -o ':[0-9]*' <<<"${PAWL_TEST_REDLOCK#redlock:}" | tr -d :; }
# PATTERN COMMAND...: at least three nodes must send a matching reply. Sets $matched to one of them.
assert_quorum_matches() {
    local n=0 port reply
    for port in $(ports); do
        reply=$(node_command "$port" "${@:2}")
        [[ $reply =~ $1 ]] && n=$((n + 1)) matched=$reply
    done
    [ "$n" -ge 3 ] || { echo "${*:2}: only $n of 5 replies match $1; the last was $reply" && return 1; }
}

@test "redlock: keys, values and notifications have the documented format" {
    [ -n "${PAWL_TEST_REDLOCK-}" ] || skip "no Redlock"
    export PAWL_URL=$PAWL_TEST_REDLOCK?instance-timeout=10000 # Allow for a busy machine.
    wait_until 60 pawl init
    while IFS='|' read -r name _ key _; do
        handle=$(pawl hold -d "$name")
        assert_quorum_matches '^[0-9]{16}:[0-9a-f]{48}[0-9]{13}host=.*pid=[0-9]+' GET "$key"
        assert_quorum_matches '^[0-9]{16}$' GET "pawl:%c:${key#pawl:}"
        [ "$(pawl who --json "$name" | jq -r '.holders[0].token')" = "$matched" ]
        assert_quorum_matches '^[1-6][0-9]{4}$' PTTL "pawl:%c:${key#pawl:}"
        pawl release "$handle"
    done < <(vectors names)
    [ -s block ]
    ports=$(ports)
    [ -n "$ports" ]
    for port in $ports; do
        meta=$(node_command "$port" GET pawl:%r)
        [[ $meta =~ ^[0-9]{16}\ [0-9]{16}\ [0-9]{16}\.[0-9a-f]{16}\ [0-9a-f]{40}\ [0-9a-f]{40}\ [0-9]{16}\ [0-9]{8}\ [0-9]{8}\ [0-9]{13}\ 0{13}$ ]]
        [ "${#meta}" = 212 ]
        [[ $(node_command "$port" INFO server) == *"run_id:${meta:68:40}"* ]]
        [[ $(node_command "$port" INFO replication) == *"master_replid:${meta:109:40}"* ]]
    done
    handle=$(pawl hold -d line)
    "$PAWL_BIN" run -w 60s line -- true 3>&- &
    waiter=$!
    wait_until 60 assert_quorum_matches '^[0-9a-f]{48}host=.*'$'\n''[0-9]{13}$' ZRANGE pawl:%l:line 0 -1 WITHSCORES
    owner=${matched:0:48}
    assert_quorum_matches '^[0-9]{5,6}$' PTTL pawl:%l:line
    assert_quorum_matches '^[0-9]{16}:[0-9a-f]{48}' GET pawl:line
    value=${matched:17:48}
    ports=$(ports)
    [ -n "$ports" ]
    for port in $ports; do
        redis-cli -p "$port" PSUBSCRIBE 'pawl:%w:*' >"messages-$port" 3>&- &
        listeners+=($!)
        wait_until 60 grep -q psubscribe "messages-$port"
    done
    pawl release "$handle"
    wait "$waiter"
    quorum_notified() { [ "$(grep -lx "g $value $owner" messages-* | wc -l)" -ge 3 ]; }
    wait_until 60 quorum_notified
    [ "$(grep -lx "pawl:%w:${owner:0:16}" messages-* | wc -l)" -ge 3 ]
}

@test "redlock: the scripts return the documented replies" {
    [ -n "${PAWL_TEST_REDLOCK-}" ] || skip "no Redlock"
    wait_until 60 pawl run -u "$PAWL_TEST_REDLOCK?prefix=v:&instance-timeout=10000" other -- true
    lua=$BATS_TEST_DIRNAME/../../src/backends/redlock/lua port=$PAWL_TEST_REDLOCK_PORT
    for script in acquire commit verify release list; do
        python3 "$BATS_TEST_DIRNAME/../../src/net/resp/embed.py" --print "$lua/$script.lua" >"$script.lua"
    done
    printf -v V1 '%048d' 1 # Distinct owners differ within their first 44 characters.
    printf -v V2 'a%047d' 2
    printf -v wall '%013d' 0
    declare -A keys=([acquire]='v:n v:%c:n v:%r v:%l:n v:%t:n v:%r:leases' [commit]='v:%r v:n v:%c:n v:%r:leases'
        [verify]='v:%r v:n'
        [release]='v:n v:%l:n v:%t:n v:%r v:%r:leases' [list]='v:n v:%l:n')
    shopt -s extglob
    epoch=$(node_command "$port" GETRANGE v:%r 34 66) n=
    while IFS='|' read -r arguments expected; do
        read -ra words <<<"$arguments"
        script=${words[0]} words=("${words[@]:1}")
        for i in "${!words[@]}"; do
            case ${words[i]} in -) words[i]= ;; N) words[i]=$n ;; V1) words[i]=$V1 ;; V2) words[i]=$V2 ;; esac
        done
        [ "$script" != acquire ] || words[0]+=$wall
        [ "$script" != release ] || words=(v:%w: no "${words[@]}")
        reply=$(redis-cli -p "$port" --eval "$script.lua" ${keys[$script]} , ${words[@]+"${words[@]}"} </dev/null | paste -sd' ')
        [[ $expected != GN || $reply != G* ]] || n=${reply:1}
        want=${expected//EPOCH/$epoch}
        want=${want//V1/$V1} want=${want//V2/$V2} want=${want//N/$n} want=${want//MS/+([0-9])}
        want=${want//$n:$V1/$n:$V1*($wall)}
        [[ $reply == $want ]] || { echo "$arguments: got $reply, expected $expected ($want)" && return 1; }
    done < <(vectors redlock)
    [ -s block ]
}

@test "etcd: keys and the token base have the documented format" {
    [ -n "${PAWL_TEST_ETCD-}" ] || skip "no etcd"
    export ETCDCTL_API=3
    while IFS='|' read -r name _ _ prefix; do
        run -0 pawl run -u "$PAWL_TEST_ETCD" "$name" -- etcdctl --endpoints "127.0.0.1:$PAWL_TEST_ETCD_PORT" get --prefix --keys-only "$prefix"
        [[ ${lines[0]} == "$prefix"* && ${lines[0]#"$prefix"} =~ ^[0-9a-f]+-[0-9a-f]+$ ]]
    done < <(vectors names)
    [ -s block ]
    [[ $(etcdctl --endpoints "127.0.0.1:$PAWL_TEST_ETCD_PORT" get --print-value-only /pawl/%token) =~ ^[0-9]+\ [0-9]+\ [0-9]+\ [0-9]+$ ]]
}

@test "postgresql: lock names map to the documented advisory keys" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "no PostgreSQL"
    pawl init -q "$PAWL_TEST_POSTGRESQL"
    sql() { psql -qAtX -v ON_ERROR_STOP=1 -v name="$1" "$PAWL_TEST_POSTGRESQL"; }
    while IFS='|' read -r name wide narrow fnv java; do
        run -0 sql "$name" <<<"SELECT (pawl.key(:'name', k)).id FROM unnest('{hashtextextended,hashtext,fnv1a63,java31}'::text[]) k;"
        [ "${lines[*]}" = "$wide $narrow $fnv $java" ]
        run -0 pawl run -u "$PAWL_TEST_POSTGRESQL" "$name" -- psql -qAtX "$PAWL_TEST_POSTGRESQL" -c "SELECT classid::bigint << 32 | objid::bigint
            FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1"
        [ "$output" = "$wide" ]
    done < <(vectors postgresql)
    [ -s block ]
}

@test "pawl.fence returns the documented results" {
    [ -n "${PAWL_TEST_POSTGRESQL-}" ] || skip "no PostgreSQL"
    pawl init -q "$PAWL_TEST_POSTGRESQL"
    psql -qX "$PAWL_TEST_POSTGRESQL" -c "SELECT pawl.seal('acct', 1596043852633178, 'redis')"
    while IFS='|' read -r arguments expected; do
        reply=$(psql -qAtX -v VERBOSITY=sqlstate "$PAWL_TEST_POSTGRESQL" -c "SELECT pawl.fence($arguments)" 2>&1) || true
        [[ $reply == "$expected" || $reply == *" $expected" ]] || { echo "$arguments: got $reply, expected $expected" && return 1; }
    done < <(vectors pawl.fence)
    [ -s block ]
}
