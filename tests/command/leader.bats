# Tests leader election on every backend: handover, failover time and independence from client
# clocks.
# Servers: redis redlock etcd postgresql
# Marks: slow early
load helper

setup() {
    pawl_setup
    mkdir -m 700 "${PAWL_URL#file:}"
    cd "$BATS_TEST_TMPDIR"
    mkfifo never
    PAWL=$PAWL_BIN
    lease_urls=("$PAWL_TEST_REDIS" "$PAWL_TEST_ETCD" "$PAWL_TEST_REDLOCK")
    urls=("$PAWL_URL" "${lease_urls[@]}" "$PAWL_TEST_POSTGRESQL")
    pawl init "$PAWL_TEST_POSTGRESQL"
    pawl init "$PAWL_TEST_REDLOCK"
    pids=() handles=()
}
teardown() {
    [ -z "${follower-}" ] || kill "$follower" || true
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    for handle in "${handles[@]}"; do pawl release "$handle" 2>/dev/null || true; done
}

# start_candidate URL ARGUMENT... starts pawl run in the background as $candidate.
start_candidate() {
    local url=$1
    shift
    "$PAWL" run -q -u "$url" "$@" 3>&- &
    candidate=$!
    pids+=($!)
}
has_waiter() { pawl who --json -u "$1" "$2" | jq -e '.waiters | length > 0'; }
wait_for_waiter() { wait_until 60 has_waiter "$@"; }

# wait_for_leader FILE waits until the elected command has written FILE.
wait_for_leader() { wait_until 60 test -s "$1"; }

# The loop reads a FIFO because bash 5.2 can fail to parse a trap during a process substitution.
LOOP='exec 8<>never; while :; do read -rt 0.02 <&8; done'

# Guarantees: run-5
@test "after SIGTERM, a leader hands over as soon as its cleanup has finished" {
    for url in "${urls[@]}"; do
        name=end-${url%%:*}
        start_candidate "$url" -t 30s --grace 10s "$name" bash -c "trap 'read -rt 1 <&8; date +%s%N >ended; exit 0' TERM; echo a >$name; $LOOP"
        first=$candidate
        wait_for_leader "$name"
        start_candidate "$url" -t 30s "$name" bash -c 'date +%s%N >began'
        wait_for_waiter "$url" "$name"
        kill -TERM "$first"
        wait_for_leader began
        gap=$((($(cat began) - $(cat ended)) / 1000000))
        echo "# ${url%%:*}: the handover took $gap ms with a ttl of 30 s" >&3
        [ "$gap" -ge 0 ]
        [ "$gap" -lt 10000 ] # waiting for the lease to expire would take 20 to 30 s
        rm began ended
    done
}

@test "a killed leader is replaced when its remaining lease has expired" {
    ttls='7 8 9 10'
    [ -z "${PAWL_TEST_FULL:-}" ] || ttls='10 15 20 25'
    for url in "${lease_urls[@]}"; do
        for ttl in $ttls; do
            name=dead-${url%%:*}-$ttl
            handle=$(pawl hold -d -t "${ttl}s" -u "$url" "$name")
            handles+=("$handle")
            start_candidate "$url" "$name" bash -c "date +%s%N >$name"
            wait_for_waiter "$url" "$name"
            began=$(now_ms)
            read -r pid remaining < <(pawl who --json -u "$url" "$name" | jq -r '.holders[0] | "\(.pid) \(.remaining_ms)"')
            kill -KILL "${handle%-*}"
            [ "$pid" = "${handle%-*}" ] || continue # the lease already expired during a stall
            echo "$name ${url%%:*} $ttl $began $remaining $(now_ms)" >>killed
        done
    done
    [ "$(wc -l <killed)" -ge $((2 * ${#lease_urls[@]})) ]
    while read -r name backend ttl began remaining killed; do
        wait_for_leader "$name"
        free=$(($(cat "$name") / 1000000))
        echo "# $backend: ttl $ttl s, killed with $remaining ms remaining, replaced after $((free - killed)) ms" >&3
        [ "$remaining" -gt 0 ]
        [ "$remaining" -le $((ttl * 1000)) ]
        [ $((free - began)) -ge $((remaining - 1000)) ] # etcd reports whole seconds
        [ $((free - killed)) -lt $((ttl * 2000)) ] # twice the ttl allows for a slow machine
    done <killed
}

@test "a candidate's clock offset neither steals a lock nor delays acquiring it" {
    needs_preload
    # skew.so maps the offset file, so it must be overwritten in place.
    set_offset_hours() { perl -e 'print pack("q", $ARGV[0] * 3600000)' -- "$1" | dd of=offset conv=notrunc status=none; }
    skewed() { env LD_PRELOAD="$SKEW_LIBRARY" PAWL_TEST_SKEW="$PWD/offset" "$@"; }
    for hours in 1 -1; do
        set_offset_hours $hours
        seen=$(skewed "$PAWL" hold probe < <(:) | jq -r 'select(.event == "granted").time | sub("[.].*"; "Z") | fromdate')
        ahead=$(((seen - $(date +%s)) * hours))
        [ "$ahead" -gt 3500 ] # confirms that the offset is applied
    done
    set_offset_hours 0
    declare -A handle token candidates
    for url in "${urls[@]}"; do
        name=clock-${url%%:*}
        read -r "handle[$name]" "token[$name]" < <(pawl hold -d --json -t 10s -u "$url" "$name" | jq -r '"\(.handle) \(.token)"')
        handles+=("${handle[$name]}")
        LD_PRELOAD=$SKEW_LIBRARY PAWL_TEST_SKEW=$PWD/offset "$PAWL" run -q -t 10s -u "$url" "$name" bash -c "echo \$PAWL_TOKEN >$name; $LOOP" 3>&- &
        candidate=$! candidates[$name]=$!
        pids+=($!)
        wait_for_waiter "$url" "$name"
    done
    set_offset_hours 1
    began=$SECONDS
    until [ $((SECONDS - began)) -gt 21 ]; do # twice the ttl
        for url in "${urls[@]}"; do [ ! -s "clock-${url%%:*}" ]; done
        read -rt 0.5 <> <(:) || true
    done
    for url in "${urls[@]}"; do
        name=clock-${url%%:*}
        run -0 pawl who --json -u "$url" "$name"
        jq -e --arg token "${token[$name]}" --argjson pid "${handle[$name]%-*}" \
            '.holders[0] | (.token == null or .token == $token) and .pid == $pid' <<<"$output"
    done
    for name in "${!handle[@]}"; do kill -KILL "${handle[$name]%-*}"; done
    for name in "${!handle[@]}"; do
        wait_for_leader "$name"
        [ "$(cat "$name")" -gt "${token[$name]}" ]
    done
    set_offset_hours -1
    for url in "${urls[@]}"; do run -123 pawl run -q -n -u "$url" "clock-${url%%:*}" true; done
    for name in "${!handle[@]}"; do kill -KILL "${candidates[$name]}"; done
    wait "${candidates[@]}" || true
    for url in "${urls[@]}"; do
        name=clock-${url%%:*}
        wait_until 60 sh -c "! '$PAWL' who -q -u '$url' '$name'"
        # The server expires leases, so the lock is free whatever the client's clock shows.
        for hours in 1 -1; do
            set_offset_hours $hours
            run -0 skewed "$PAWL" run -q -n -u "$url" "$name" true
        done
    done
}

@test "who, ls and watch print the same keys on every backend, and ls marks unknown values" {
    entry_keys='["command","detached","host","label","overdue_ms","pid","remaining_ms","shared","since","token","user"]'
    assert_keys() {
        jq -es --argjson keys "$entry_keys" 'length == 1 and (.[0] | (keys - ["time"]) == ["held","holders","name","url","waiters"] and
            .held and (.holders | length) == 1 and ([.holders[], .waiters[] | keys] | unique) == [$keys])' <<<"$1"
    }
    for url in "${urls[@]}"; do
        name=who-${url%%:*}
        start_candidate "$url" --label first "$name" bash -c "echo a >$name; $LOOP"
        wait_for_leader "$name"
        start_candidate "$url" --label second "$name" true
        wait_for_waiter "$url" "$name"
        run -0 pawl who --json -u "$url" "$name"
        assert_keys "$output"
        entry=$(jq '.holders[0]' <<<"$output") waiting=$(jq '.waiters | length' <<<"$output")
        jq -e --arg user "$(id -un)" '.command == "bash" and .label == "first" and .user == $user and .pid > 0' <<<"$entry"
        pid=$(jq .pid <<<"$entry") # PostgreSQL lists numeric keys, so match by pid
        assert_keys "$(pawl ls --json -u "$url" | jq --argjson pid "$pid" 'select(.holders[0].pid == $pid)')"
        timeout 60 "$PAWL" watch --json -u "$url" "$name" > >(head -1 >watched) || true
        assert_keys "$(cat watched)"
        read -r listed_name token holder age remaining queued < <(pawl ls -u "$url" | grep -F "($pid,")
        echo "# $listed_name $token $holder $age $remaining $queued" >&3
        for pair in "$token token" "$age since" "$remaining remaining_ms"; do
            known=$(jq --arg key "${pair#* }" '.[$key] != null' <<<"$entry")
            case ${pair% *} in -) [ "$known" = false ] ;; *) [ "$known" = true ] ;; esac
        done
        case $url in redlock:*) continue ;; esac # Redlock's list of waiters is approximate
        [ "$queued" = "$waiting" ]
    done
}

follower_sees() { [ "$(tail -1 addresses)" = "$1" ]; }

# Guarantees: all-13
@test "a follower finds the leader's address across a failover" {
    for url in "${urls[@]}"; do
        # timeout passes a signal on to the whole pipeline.
        PAWL=$PAWL timeout 300 "$BATS_TEST_DIRNAME/../../examples/follower.sh" "$url" service >addresses 3>&- &
        follower=$!
        wait_until 60 follower_sees none

        start_candidate "$url" --repeat --label 10.0.0.1:8080 service sleep 300
        first=$candidate
        wait_until 60 follower_sees 10.0.0.1:8080
        start_candidate "$url" --repeat --label 10.0.0.2:8080 service sleep 300
        wait_for_waiter "$url" service
        run -1 grep 10.0.0.2 addresses

        kill -KILL "$first"
        wait_until 60 follower_sees 10.0.0.2:8080
        kill "$candidate" "$follower"
        wait "$candidate" "$follower" || true
        follower=
    done
}

@test "pawl and etcdctl elect see each other's leader" {
    [ -n "${PAWL_TEST_ETCD:-}" ] || skip "etcd is not installed"
    export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=127.0.0.1:$PAWL_TEST_ETCD_PORT
    url=etcd://$ETCDCTL_ENDPOINTS
    value="http://10.0.0.1:8080/?a=1&b=%$(printf '%0300d' 0)"
    etcdctl elect /pawl/elected "$value" >elected 3>&- &
    foreign=$!
    pids+=($!)
    wait_for_leader elected

    start_candidate "$url" --label 10.0.0.2:8080 elected sleep 300
    wait_for_waiter "$url" elected
    pawl who --json -u "$url" elected |
        jq -e --arg value "$value" '.holders[0] | .label == $value and .token == null'
    "$PAWL" watch -u "$url" elected >watched 3>&- &
    pids+=($!)
    wait_until 60 grep -F "another program (\"$value\")" watched

    etcdctl elect -l /pawl/elected >observed 3>&- &
    pids+=($!)
    kill "$foreign"
    wait_until 90 grep -F '&label=10.0.0.2:8080' observed
}
