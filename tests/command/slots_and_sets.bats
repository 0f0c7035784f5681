# --slots and --also. A backend is omitted if its test server is not available.
# Servers: redis etcd postgresql redlock
# Marks: slow early
load helper

setup_file() {
    for url in ${PAWL_TEST_POSTGRESQL:-} ${PAWL_TEST_REDLOCK:-}; do pawl init "$url"; done
}

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir -m 700 locks
    PATH=$(dirname "$PAWL_BIN"):$PATH
    urls=("$PAWL_URL" ${PAWL_TEST_REDIS:-} ${PAWL_TEST_ETCD:-} ${PAWL_TEST_POSTGRESQL:-})
    [ -z "${PAWL_TEST_REDLOCK:-}" ] || urls+=("$PAWL_TEST_REDLOCK?instance-timeout=1000")
    pids=()
}

teardown() { stop_all; }

start() {
    "$PAWL_BIN" "$@" </dev/null 3>&- &
    pids+=($!)
    started=$!
}

stop_all() {
    for pid in "${pids[@]}"; do kill "$pid" && kill -CONT "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}

# Guarantees: set-1
@test "a semaphore admits one job per slot, and who shows it as one lock" {
    for PAWL_URL in "${urls[@]}"; do
        rm -f slot-* receipt
        for _ in 1 2; do
            start run --slots 2 encode sh -c 'echo "$PAWL_NAME" >slot-$PAWL_SLOT; exec sleep 600'
        done
        wait_until 30 test -s slot-1 -a -s slot-2
        [ "$(cat slot-1) $(cat slot-2)" = "encode encode#2" ]
        run -123 pawl run -n --slots 2 encode true
        run -124 pawl run -w 1s --slots 2 encode true
        [[ $output == *"all 2 slots are held"*"; slot 1 is held by sh (pid "* ]]

        start run --slots 2 --receipt receipt encode true
        wait_until 30 has_waiter --slots 2 encode
        pawl who --json --slots 2 encode | jq -e '.slots == 2 and [.holders[].slot] == [1, 2]'
        [ ! -s receipt ]

        kill "$(pawl who --json --slots 2 encode | jq '.holders[1].pid')"
        wait "$started"
        jq -e '.name == "encode" and .slot == 2' receipt
        stop_all
    done
}

@test "a slot whose holder a scan cannot see is skipped" {
    # pawl must create the files of both slots, because it would refuse those of flock.
    pawl run -u file:locks --slots 2 encode env -u PAWL_ENCLOSING pawl run -u file:locks --slots 2 encode true
    flock locks/encode pawl run -u file:locks -n --slots 2 encode printenv PAWL_SLOT | grep -x 2
    run -123 flock locks/encode flock locks/encode%232 pawl run -u file:locks -n --slots 2 encode true
}

@test "who finds a semaphore whose first slot is free" {
    for PAWL_URL in "${urls[@]}"; do
        pawl run --also 'render#1024' 'render#3' pawl who --json render >listing
        jq -e '.held and .slots == null and [.holders[].slot] == [3, 1024]' listing
        run -1 pawl run 'render#3' pawl who --slots 1 render
        pawl run 'render#3' sh -c 'pawl watch render | head -n 1' | grep 'held by.*slot 3'
    done
}

@test "break does not call a semaphore free while it has a holder" {
    for PAWL_URL in "${urls[@]}"; do
        run pawl run 'render#3' pawl break render
        case $PAWL_URL in
        file:* | redlock:*) [ "$status" = 119 ] && assert_output_contains "kill " ;;
        *) [ "$status" = 125 ] && assert_output_contains "'render#3'" && run -1 pawl break render ;;
        esac || { echo "$PAWL_URL: $output" && false; }
    done
}

@test "hold, who, watch, ls and the metrics know slots" {
    start hold --slots 1 encode >first
    wait_until 30 grep '"slot":1' first
    start hold --slots 2 --metrics-dir . encode >second
    wait_until 30 grep '"slot":2' second
    start run --slots 2 encode true
    wait_until 30 has_waiter --slots 2 encode

    run -0 pawl who --slots 3 encode
    assert_output_contains "2 of 3 slots"
    pawl watch --slots 2 encode | head -n 1 | grep 'slot 1.*slot 2.*waiting: true'
    [ "$(pawl ls --slots 2 | awk '{ print $1, $6 }')" = "encode 1" ]
    [ "$(pawl ls --slots 1 | awk '{ print $1 }' | xargs)" = "encode encode#0 encode#2" ]
    pawl run 'ticket#7' pawl ls --json |
        jq -e -s 'map([.name, .holders[].slot]) == [["encode", 1, 2], ["ticket#7", null]]'

    stop_all
    [ "$(echo ./*.prom)" = ./pawl_encode.prom ]
    run -1 pawl who --slots 2 encode
}

@test "a nested run is refused if it would wait for its ancestors" {
    slot="pawl run -n --slots 2 encode"
    $slot $slot true
    run -125 $slot $slot $slot true
    assert_output_contains "every slot"
    run -125 $slot sh -c 'pawl run -n "$PAWL_NAME" true'

    run -125 pawl run --also b a pawl run -n b true
    run -125 pawl run b pawl hold -n --also b a
    pawl run -s --also b a pawl run -n -s --also a b true
    run -1 pawl run --also b a pawl run c printenv PAWL_TOKEN_2
}

@test "a nested reader does not deadlock with a waiting writer" {
    start run -s a sh -c 'until [ -e go ]; do sleep 0.05; done
        pawl run -s -t 100ms a true || pawl hold -s -t 100ms a; echo $? >status'
    wait_until 30 pawl who a
    start run a touch written
    wait_until 30 has_waiter a
    wait_until 30 sh -c '! pawl run -n -s a true'

    touch go
    wait_until 20 test -e written
    [ "$(cat status)" != 0 ]
}

@test "each name of a set is held, sealed and written with its own token" {
    for PAWL_URL in "${urls[@]}"; do
        rm -rf state receipt && mkdir state
        pawl run --receipt receipt --seal state --also a --also b c sh -ec '
            for name in a b c; do pawl who -q $name; done
            echo 5 | pawl fence write --lock b state/balance
            echo "$PAWL_NAME $PAWL_TOKEN $PAWL_NAME_2 $PAWL_TOKEN_2 $PAWL_NAME_3 $PAWL_TOKEN_3"' >seen
        jq -r '[., .also[] | .name, .token] | join(" ")' receipt | diff - seen

        for name in c a b; do pawl fence show --json state $name; done |
            jq -rs 'map(.lock, .token) | join(" ")' | diff - seen
    done
}

# Guarantees: set-3
@test "a set is acquired completely or not at all" {
    for PAWL_URL in "${urls[@]}"; do
        rm -f events
        start hold --also y z >events
        wait_until 30 grep '"also":\[{"name":"y","token":"' events

        run -123 pawl run -n --also y x touch ran
        [ ! -e ran ]
        pawl run -w 60s x true
        stop_all
    done
}

# Guarantees: set-3
@test "losing one name of a set ends the job" {
    for PAWL_URL in "${urls[@]}"; do
        case $PAWL_URL in
        file:*) revoke="rm locks/lost" ;;
        redlock:*) continue ;; # It has no pawl break.
        *) revoke="pawl break lost" ;;
        esac
        start run -t 9s --also lost kept sh -c "$revoke; exec sleep 600"
    done

    for pid in "${pids[@]}"; do
        code=0
        wait "$pid" || code=$?
        [ "$code" = 122 ]
    done
}

@test "a daemon hold that loses one name keeps the others until its release" {
    handle=$(pawl hold -d -t 300ms --also lost kept)
    pids+=("${handle%-*}")
    rm locks/lost

    run -124 pawl run -w 1s kept true
    run -122 pawl release "$handle"
    pids=()
    pawl run -w 60s kept true
}

# Guarantees: set-3
@test "no name of a set is free before the job is gone, if the supervisor is killed" {
    for PAWL_URL in "$PAWL_URL" ${PAWL_TEST_POSTGRESQL:-}; do
        rm -f job
        [[ $PAWL_URL == file:* ]] && last=256 || last=16
        start run -t 5m $(seq --format=--also=n%g 2 $last) n1 sh -c 'sleep 600 & echo $PPID $! >job; wait'
        wait_until 30 test -s job
        read -r supervisor worker <job
        echo "testing $PAWL_URL"

        # Keep the supervisor's pipes open. Otherwise its death would continue the frontend.
        pipes=()
        for path in "/proc/$supervisor/fd/"*; do
            if [ -p "$path" ] && exec {pipe}<>"$path"; then pipes+=("$pipe"); fi
        done

        kill -STOP "$started"
        wait_until 30 grep '^State:.T' "/proc/$started/status"
        kill -KILL "$supervisor"
        wait_until 30 grep '^State:.Z' "/proc/$supervisor/status"
        for name in n{1..15} n99 n$last; do
            [ ${name#n} -gt $last ] || run -123 pawl run -n "$name" true
        done

        kill -CONT "$started"
        for pipe in "${pipes[@]}"; do exec {pipe}>&-; done
        pawl run -w 60s n9 test ! -e "/proc/$worker"
        stop_all
    done
}

@test "a set has up to 256 names, and a repeated name is locked once" {
    pawl run --also a a sh -c '[ "$PAWL_TOKEN" = "$PAWL_TOKEN_2" ]'
    pawl run --also=n{2..256} n1 sh -c '[ "$PAWL_NAME_256" = n256 ]'
    handle=$(pawl hold -d --also=a-name-of-some-length-{2..256} n1)
    pawl release --json "$handle" | jq -e .
}

@test "an unsupported combination is refused with an alternative before any lock is taken" {
    while IFS='|' read -r options advice; do
        run -125 --separate-stderr pawl run $options a touch ran
        assert_stderr_contains "$advice"
    done <<EOF
-s --seal state|omit --shared or --seal
--slots 2 -s|to limit readers
--slots 2 --also b|pawl run --also
--rerun|needs --once-per
--slots 1025|from 1 to 1024
--once-per 1h -s|omit --shared
--once-per 1h --slots 2|omit --slots
--once-per 1h --repeat|cron
--once-per 7h|divide 24h
--once-per 1h --period-offset 1h|shorter than the period
--period-offset 1h|needs --once-per
--once-per 0|1s or more
--also redis://host|write -u URL
--also ./b|write -u file:
$(echo --also=n{1..256})|at most 255
EOF
    run -125 pawl hold --slots 2 --also b a
    run -119 pawl run -u file: --slots 2 ./locks/a touch ran
    [ ! -e ran ]
    [ -z "$(ls -A locks)" ]
}

@test "a seal fences the earlier holders of its own slot" {
    for PAWL_URL in "${urls[@]}"; do
        rm -rf state && mkdir state
        old_token=$(pawl run 'gpu#2' printenv PAWL_TOKEN)
        pawl run gpu pawl run --for correctness --slots 2 --seal state gpu true

        run -121 pawl fence write --lock 'gpu#2' --token "$old_token" state/2 </dev/null
        pawl fence exec --lock gpu --token "$old_token" state -- true
        pawl fence write --lock gpu --token "$old_token" state/1 </dev/null
    done
}

@test "correctness with a shared lock is refused with advice that can be followed" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    run -119 pawl run -u "$PAWL_TEST_REDIS" --for correctness --shared a true
    assert_output_contains "omit --shared"
}

@test "a grant without a token counts as a grant" {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] || skip "no PostgreSQL"
    handle=$(pawl hold -d -u "$PAWL_TEST_POSTGRESQL?token=off&advisory-key=hashtext" --also b a)
    pawl release --json "$handle" | jq -e '.event == "released"'

    pawl run -u "$PAWL_TEST_POSTGRESQL?token=off&advisory-key=hashtext" --metrics-dir . --receipt receipt a true
    grep '^pawl_run_last_success_timestamp_seconds.* [1-9]' pawl_a.prom
    jq -e 'has("held_ms")' receipt
}
