# pawl run --once-per. A backend is omitted if its test server is not available.
# Servers: redis etcd postgresql redis_cluster
# Marks: slow early
load helper

setup_file() { [ -z "${PAWL_TEST_POSTGRESQL:-}" ] || pawl init "$PAWL_TEST_POSTGRESQL"; }

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir -m 700 locks
    PATH=$(dirname "$PAWL_BIN"):$PATH

    # It is about noon in this time zone, so the day does not change during a test.
    export TZ=TEST$(($(date -u +%-H) - 12))

    urls=("$PAWL_URL" ${PAWL_TEST_REDIS:-} ${PAWL_TEST_ETCD:-} ${PAWL_TEST_POSTGRESQL:-})
    [ -z "${PAWL_TEST_REDIS_CLUSTER_PORT:-}" ] ||
        urls+=("redis://127.0.0.1:$PAWL_TEST_REDIS_CLUSTER_PORT?prefix=spread:")
}

daily() { pawl run --once-per 24h "$@"; }

# set_clock HOST UNIX_TIME: writes the host's offset in milliseconds as a little-endian int64.
set_clock() {
    local ms=$((($2 - EPOCHSECONDS) * 1000)) bytes
    printf -v bytes '\\x%02x' $((ms & 255)) $((ms >> 8 & 255)) $((ms >> 16 & 255)) \
        $((ms >> 24 & 255)) $((ms >> 32 & 255)) $((ms >> 40 & 255)) $((ms >> 48 & 255)) $((ms >> 56 & 255))
    printf '%b' "$bytes" 1<>"clock-$1"
}

# on HOST ARGUMENT...: runs pawl with the name and the clock of a host.
on() {
    LD_PRELOAD=$SKEW_LIBRARY PAWL_TEST_SKEW=$PWD/clock-$1 PAWL_TEST_HOST=$1 "$PAWL_BIN" "${@:2}"
}

# run_on HOST ARGUMENT...: runs a job once per ten minutes by the host's clock.
run_on() { on "$1" run --once-per 10m "${@:2}"; }

# at HOST TIME ARGUMENT...: runs a job that prints its period at a local time.
at() {
    set_clock "$1" "$(date -d "$2" +%s)"
    on "$1" run "${@:3}" job printenv PAWL_PERIOD
}

@test "a job runs until it has succeeded once in the period" {
    for url in "${urls[@]}"; do
        rm -f receipt
        run -3 daily -u "$url" --receipt receipt report sh -c 'exit 3'
        run -0 daily -u "$url" --receipt receipt report printenv PAWL_PERIOD
        assert_output_contains "$(date +%F)T00:00:00"
        run -0 daily -u "$url" --receipt receipt report false
        [ -z "$output" ]
        jq -es 'map([.outcome, .recorded]) == [["ran", false], ["ran", true], ["done", false]]
            and all(.period)' receipt
    done
}

# Guarantees: run-9
@test "jobs with different periods on one lock do not hide each other" {
    for url in "${urls[@]}"; do
        pawl run -u "$url" --once-per 1h backup true
        run -0 daily -u "$url" backup echo full
        [ "$output" = full ]
    done
}

@test "a time zone that cannot be loaded is an error" {
    TZ=Europe/Berln run -125 daily report touch ran
    assert_output_contains Europe/Berln
    TZ=Europe/Berlin TZDIR=$PWD run -125 daily report touch ran
    assert_output_contains Europe/Berlin
    [ ! -e ran ]
}

# Guarantees: run-9
@test "a start that no other host has run is not skipped silently" {
    needs_preload
    at a 16:00:01 --once-per 1h
    run -0 at b 16:05 --once-per 1h
    [ -z "$output" ]

    run -118 --separate-stderr at a 16:59:00 --once-per 1h --receipt receipt
    assert_stderr_contains "a has already run the job in this period"
    jq -e '.outcome == "skipped"' receipt
    run -0 at a 16:59:00 --once-per 1h -q -E 0
    [ -z "$output" ]

    # Each pod of a CronJob has a new host name.
    run -118 --separate-stderr at pod 16:59:00 --once-per 1h
    assert_stderr_contains "a has already run the job in this period"

    run -118 --separate-stderr at b 15:59:00 --once-per 1h
    assert_stderr_contains "later period"
}

@test "an offset keeps a late or early start in its period" {
    needs_preload
    run -0 at a 13:04 --once-per 1h --period-offset 30m
    assert_output_contains T12:30:00
    run -0 at a 13:55 --once-per 1h --period-offset 30m
    assert_output_contains T13:30:00

    run -0 at a 15:00 --once-per 1h --period-offset -1m
    run -0 at a 15:59:58 --once-per 1h --period-offset -1m
    assert_output_contains T16:00:00
}

# Guarantees: run-9
@test "a start behind a hung job gives up after one period, and says so" {
    for url in "${urls[@]}"; do
        pawl run -u "$url" hung env -u PAWL_ENCLOSING timeout 30 \
            sh -c 'pawl run -u "$0" --once-per 1s hung touch ran; echo $?' "$url" >status 2>log
        [ "$(cat status)" = 124 ]
        grep 'skipped in the period' log
        [ ! -e ran ]
    done

    run -123 pawl run hung env -u PAWL_ENCLOSING pawl run -n --once-per 24h hung touch ran
    assert_output_contains "skipped in the period"
}

@test "an unreachable service is reported at once" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    run -120 timeout 60 pawl run --once-per 24h -u redis://127.0.0.1:1 report true
}

# Guarantees: run-10
@test "an interrupted job that exits with 0 records nothing" {
    job() {
        env --default-signal "$PAWL_BIN" run --once-per 24h --grace 60 report \
            sh -c 'frontend=$(cut -d" " -f4 /proc/$PPID/stat); '"$1"
    }

    run -143 job 'trap "exit 0" TERM; kill $frontend; while :; do sleep 0.05; done'
    assert_output_contains "not recorded"
    run -143 job 'sleep 60 & trap "exit 0" USR1; kill -USR1 $frontend; wait'

    # As after Ctrl-C, the job has ended before the frontend reads the signal.
    run -130 job 'kill -STOP $frontend
        until grep -q "^State:.T" /proc/$frontend/status; do sleep 0.05; done
        kill -INT $frontend'

    job 'trap "" USR1; kill -USR1 $frontend; touch ran'
    [ -e ran ]
    job false
}

@test "a signal that pawl inherits as ignored interrupts only a job that handles it" {
    job() {
        env --ignore-signal=INT "$PAWL_BIN" run --once-per 24h report \
            env "$1" sh -c 'trap "exit 0" INT; kill -INT $(cut -d" " -f4 /proc/$PPID/stat); '"$2"
    }

    run -130 job --default-signal=INT 'while :; do sleep 0.05; done'

    # pawl forwards signals in order, so USR1 arrives after it has handled INT.
    job --ignore-signal=INT 'trap "exit 0" USR1; kill -USR1 $(cut -d" " -f4 /proc/$PPID/stat)
        while :; do sleep 0.05; done'
    daily report false
}

@test "the job does not start if pawl is killed while it reads the record" {
    run -1 daily report false
    timeout 60 python3 -c 'import fcntl, os, time
fcntl.lockf(record := open("locks/.pawl-once.86400.report", "r+"), fcntl.LOCK_EX, 1)
open("entered", "w")
while not os.path.exists("go"): time.sleep(0.05)' 3>&- &
    wait_until 30 test -e entered
    "$PAWL_BIN" run -v --once-per 24h --receipt receipt report true 2>log 3>&- &
    frontend=$!
    wait_until 30 sh -c 'pawl who report || test -s receipt'

    kill -KILL "$frontend" || skip "the machine was too slow for the read"
    wait "$frontend" || true
    touch go
    pawl run -w 60 report true
    run -1 grep 'held, token' log
}

# start_hosts UNIX_TIME: starts the job on five hosts whose clocks are off by up to 30% of a period.
start_hosts() {
    local skew pids=()
    for skew in -180 -120 0 120 180; do
        set_clock "$skew" $(($1 + skew))
        run_on "$skew" -u "$url" --receipt receipt skewed bash job 3>&- &
        pids+=($!)
    done
    wait "${pids[@]}" || true
}

# Guarantees: run-10
@test "five hosts with skewed clocks and failing jobs succeed exactly once in each period" {
    needs_preload
    export TZ=UTC
    periods=3
    [ -z "${PAWL_TEST_FULL:-}" ] || periods=100

    # The first 0 to 4 attempts in each period fail or are killed.
    cat >job <<'EOF'
echo >>"attempts/$PAWL_PERIOD"
mapfile attempts <"attempts/$PAWL_PERIOD"
if ((${#attempts[@]} <= ${PAWL_PERIOD:14:1} % 5)); then
    ((${#attempts[@]} % 2)) || kill -KILL $$
    exit 1
fi
echo "$PAWL_PERIOD" >>successes
EOF

    for url in "${urls[@]}"; do
        rm -rf attempts successes expected receipt
        mkdir attempts
        first=$((EPOCHSECONDS / 600 * 600 + 600))
        for ((start = first; start < first + periods * 600; start += 600)); do
            date -u -d "@$start" +%FT%TZ >>expected

            # Just after a boundary, two hosts are still in the previous period.
            ((start == first)) || start_hosts $((start + 10))
            start_hosts $((start + 300))
        done

        diff expected successes
        jq -es 'all(.outcome == "ran" or .outcome == "done" or .outcome == "skipped")' receipt
        jq -rs '"# \(.[0].url): \(length) starts, \(map(select(.exit != 0)) | length) failures, "
            + "\(map(select(.recorded)) | length) successes"' receipt >&3
    done
}

# Guarantees: run-10
@test "a wait across a boundary does not use up the next period" {
    needs_preload
    start=$((EPOCHSECONDS / 600 * 600 + 600))
    set_clock a $((start + 500))
    pawl run late timeout 60 sh -c 'until [ -e go ]; do sleep 0.05; done' 3>&- &
    wait_until 30 pawl who late
    run_on a late touch first 3>&- &
    waiter=$!
    wait_until 30 sh -c 'pawl who late | grep waiting'

    set_clock a $((start + 610))
    touch go
    wait "$waiter"
    run_on a late touch second
    ls first second
}

@test "a record from the future is refused, and the suggested command clears it" {
    needs_preload
    set_clock ahead $((EPOCHSECONDS + 7200))
    set_clock right "$EPOCHSECONDS"
    run_on ahead future sleep 0

    run -119 --separate-stderr run_on right future touch ran
    assert_stderr_contains "ahead recorded"
    assert_stderr_contains "in the future"
    [ ! -e ran ]

    assert_stderr_contains "pawl run --rerun --once-per 600s"
    run -1 run_on right --rerun future false
    run_on right future touch ran
    [ -e ran ]
}

@test "no lock name occupies a record" {
    for name in {,.}pawl-once.86400.nightly; do pawl run "$name" true; done
    run -0 pawl run .pawl-once.86400.nightly pawl run --once-per 24h nightly echo ran
    [ "$output" = ran ]
    ls locks/.pawl-once.86400.nightly # the name that a sweep looks for
}

@test "a record expires on Redis and etcd" {
    [ -n "${PAWL_TEST_REDIS:-}" ] && [ -n "${PAWL_TEST_ETCD:-}" ] || skip "needs both servers"
    etcd() { ETCDCTL_API=3 etcdctl --endpoints "${PAWL_TEST_ETCD#etcd://}" "$@"; }

    for command in false true; do
        daily -u "$PAWL_TEST_REDIS" expiring "$command" || true
        ttl=$(redis-cli -p "$PAWL_TEST_REDIS_PORT" TTL pawl:%o:86400:expiring)
        ((ttl > 49 * 3600))

        daily -u "$PAWL_TEST_ETCD" expiring "$command" || true
        etcd get --prefix '' -w json | jq -e '[.kvs[] | select(.key | @base64d | test("once.*expiring"))]
            | length == 1 and all(.lease)'
    done
}

@test "a record on etcd has one lease, which each write renews" {
    [ -n "${PAWL_TEST_ETCD:-}" ] || skip "no etcd"
    etcd() { ETCDCTL_API=3 etcdctl --endpoints "${PAWL_TEST_ETCD#etcd://}" "$@"; }
    lease() { etcd get --prefix '' -w fields | grep -A 5 '^"Key".*once.*renewed' | sed -n 's/^"Lease" : //p'; }
    remaining() { etcd lease timetolive "$(printf %x "$1")" -w json | jq .ttl; }
    has_aged() { (($(remaining "$1") < 72 * 3600 - 2)); }

    run -1 daily -u "$PAWL_TEST_ETCD" renewed false
    first=$(lease)
    wait_until 30 has_aged "$first"

    started=$EPOCHSECONDS
    daily -u "$PAWL_TEST_ETCD" renewed true
    [ "$(lease)" = "$first" ]
    left=$(remaining "$first")
    ((left >= 72 * 3600 - 1 - (EPOCHSECONDS - started)))
}

@test "a PostgreSQL record ignores the transactions of other locks, and removes old records" {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] || skip "no PostgreSQL"
    sql() { psql -qXAt -v ON_ERROR_STOP=1 "$PAWL_TEST_POSTGRESQL" "$@"; }
    daily -u "$PAWL_TEST_POSTGRESQL" order:1 true
    daily -u "$PAWL_TEST_POSTGRESQL" order:2 true
    sql -c "UPDATE pawl.periods SET changed_at = now() - interval '73 h' WHERE lock = 'order:1'"

    sql -c "SELECT pawl.seal('customer:' || n, 1) FROM generate_series(1, 100) n"
    sql -c BEGIN -c "SELECT pawl.fence('customer:' || n, 1) FROM generate_series(1, 100) n" \
        -c "\\! pawl run --once-per 24h -u '$PAWL_TEST_POSTGRESQL' order:3 true && touch ran"
    [ -e ran ]

    run -0 sql -c "SELECT string_agg(right(lock, 1), '' ORDER BY lock) FROM pawl.periods WHERE lock ~ 'order'"
    [ "$output" = 23 ]
}

# Guarantees: run-10
@test "nothing runs until a PostgreSQL role may read the record" {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] || skip "no PostgreSQL"
    psql -qX "$PAWL_TEST_POSTGRESQL" -c "CREATE ROLE cron LOGIN"
    url=postgresql://cron@${PAWL_TEST_POSTGRESQL#*@}

    run -125 --separate-stderr daily -u "$url" denied touch ran
    assert_stderr_contains "--grant"
    [ ! -e ran ]

    pawl init "$PAWL_TEST_POSTGRESQL" --grant cron
    daily -u "$url?pooler=transaction" denied touch ran
    [ -e ran ]
    daily -u "$url" denied false
}

# Guarantees: run-10
@test "a success is recorded with a rotated password, and a failure to record it is reported" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    set_user="redis-cli -p $PAWL_TEST_REDIS_PORT ACL SETUSER cron"
    $set_user on '>first' '~*' '&*' +@all
    secret=$BATS_TEST_TMPDIR/secret
    echo first >"$secret"
    export PAWL_URL="redis://cron@127.0.0.1:$PAWL_TEST_REDIS_PORT?password-file=$secret"

    daily rotated sh -c "$set_user resetpass '>second'; echo second >$secret"
    daily rotated false

    run -122 --separate-stderr daily --receipt receipt unrecorded $set_user resetkeys '~pawl:[^%]*' '~pawl:%[^o]*'
    assert_stderr_contains "ran and succeeded, but may run again"
    jq -e '.outcome == "ran" and .status == 0 and .recorded == false' receipt
}

@test "a period that is done seals nothing and counts as a success in the metrics" {
    daily report true
    daily --seal . --metrics-dir . report false
    [ ! -e .pawl-fences ]
    grep '^pawl_run_last_success_timestamp_seconds.* [1-9]' pawl_report.prom
}

@test "a service without records is refused before it is contacted" {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] && pawl version | grep -qw redlock || skip "needs both backends"
    run -119 daily -u 'postgresql://127.0.0.1:1/db?token=off&advisory-key=hashtext' report true
    assert_output_contains "remove token=off"
    run -119 daily -u redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3 report true
}
