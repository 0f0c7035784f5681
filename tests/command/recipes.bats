# Runs the printed text of docs/recipes.md, and checks each recipe's promise. The Python binding's
# tests have the recipe for job queues.
# Servers: redis
load helper

setup() {
    pawl_setup
    bin=$PAWL_BIN
    page=$BATS_TEST_DIRNAME/../../docs/recipes.md
    export PAWL_URL=$PAWL_TEST_REDIS
    mkdir -p "$BATS_TEST_TMPDIR/bin"
    ln -s "$(readlink -f "$bin")" "$BATS_TEST_TMPDIR/bin/pawl"
    unset -f pawl
    PATH=$BATS_TEST_TMPDIR/bin:$PATH
    cd "$BATS_TEST_TMPDIR"
}

teardown() {
    touch "$BATS_TEST_TMPDIR/resume"
    redis-cli -p "$PAWL_TEST_REDIS_PORT" FLUSHALL
}

# block HEADING LANGUAGE: prints the first such code block after the heading.
block() {
    awk -v heading="### $1" -v fence="\`\`\`$2" '$0 == heading { on = 1 } on && $0 == fence { code = 1; next }
        code && /^```$/ { exit } code' "$page" >"$BATS_TEST_TMPDIR/block"
    [ -s "$BATS_TEST_TMPDIR/block" ]
    cat "$BATS_TEST_TMPDIR/block"
}

# Replaces the addresses and paths of a recipe with those of the test.
localize() {
    sed -E "s#(redis|etcd)://[a-z0-9,-]+#$PAWL_URL#; s#/usr/local/bin/##g; s#/srv/##g; s# /serve# serve#"
}

# make_step PATH: creates a program that logs its start and prints two lines. With PAUSE set, it
# writes its process ID to the file `paused` between them, and waits for the file `resume`.
make_step() {
    cat >"$1" <<'END'
#!/bin/sh
echo "$WHO ${0##*/}" >>log
echo "$WHO begins"
[ -z "$PAUSE" ] || echo $$ >paused
while [ -n "$PAUSE" ] && [ ! -e resume ]; do sleep 0.02; done
[ -z "$FAIL" ] || exit 7
echo "$WHO ends"
END
    chmod +x "$1"
}

# start_paused COMMAND...: starts the command as "first", waits for its pause, and sets $first.
start_paused() {
    WHO=first PAUSE=1 "$@" 3>&- &
    first=$!
    wait_until 20 test -s paused
}

# start_rival LOCK COMMAND...: starts the command as "rival", waits until it queues, and sets $rival.
start_rival() {
    WHO=rival "${@:2}" 3>&- &
    rival=$!
    wait_until 20 has_waiter "$1"
}

assert_exits() { # STATUS PID
    local actual=0
    wait "$2" || actual=$?
    [ "$actual" = "$1" ]
}

assert_lines() { diff <(printf '%s\n' "${@:2}") "$1"; } # FILE LINE...

@test "every recipe starts with its promise" {
    awk '/^### / { heading = $0; getline; getline; if (!/^\*\*.*\.\*\*$/) print heading }' "$page" >missing
    diff /dev/null missing
}

# --- a pipeline ---

prepare_pipeline() {
    block "One lock across the steps of a pipeline" sh >recipe
    make_step deploy
    make_step smoke-test
}

@test "a rival pipeline enters only after the last step" {
    prepare_pipeline
    echo 'pawl who -q staging' >>smoke-test
    start_paused sh recipe
    start_rival staging sh recipe
    touch resume
    wait $first
    wait $rival
    assert_lines log "first deploy" "first smoke-test" "rival deploy" "rival smoke-test"
}

@test "a failed step fails the pipeline and frees its lock" {
    prepare_pipeline
    WHO=first FAIL=1 run -7 sh recipe
    assert_lines log "first deploy"
    run -1 pawl who -q staging
}

@test "a killed pipeline keeps a rival out until its lock is broken" {
    prepare_pipeline
    start_paused sh recipe
    kill -KILL $first "$(<paused)"
    start_rival staging sh recipe
    assert_lines log "first deploy"
    pawl break staging
    wait $rival
}

@test "a pipeline fails if its reservation has ended" {
    prepare_pipeline
    start_paused sh recipe
    pawl break staging
    touch resume
    assert_exits 117 $first
}

# --- once a day ---

prepare_daily() {
    sed -n 's/^    0 2 \* \* \* /exec/p' "$page" | localize >recipe
    make_step bin/report
    export TZ=NOON$(($(date -u +%-H) - 12)) # so that the day does not end during the test
}

@test "a daily job runs again after a failure, but not after a rival's success" {
    prepare_daily
    WHO=failing FAIL=1 run -7 sh recipe
    start_paused sh recipe
    start_rival report sh recipe
    touch resume
    wait $first
    wait $rival
    assert_lines log "failing report" "first report"
}

@test "a rival runs the daily job of a killed pawl" {
    prepare_daily
    start_paused sh recipe
    start_rival report sh recipe
    kill -KILL $first
    wait $rival
    WHO=late sh recipe
    assert_lines log "first report" "rival report"
}

# --- manifests ---

# Turns the container of the manifest on standard input into a script.
container_script() {
    localize | sed -nE 's/.*\{name: ([A-Z_]+), value: (".*")\}.*/export \1=\2/p
        /^ *command: /{s/.*\[(.*)\]/exec \1/; s/,//g; p}'
}

# start_pod NAME TIME: runs the recipe with the clock at TIME in UTC.
start_pod() {
    python3 -c 'import struct, sys; sys.stdout.buffer.write(struct.pack("q", int(sys.argv[1])))' \
        $((($(date -ud "$2" +%s) - EPOCHSECONDS) * 1000)) >clock
    WHO=$1 TZ=UTC LD_PRELOAD=$SKEW_LIBRARY PAWL_TEST_SKEW=$PWD/clock PAWL_TEST_HOST=$1 sh recipe
}

@test "the CronJob runs on both days when summer time begins, and once on each" {
    needs_preload
    block "A Kubernetes CronJob" yaml | container_script >recipe
    grep -q "TZ=\"$(sed -n 's/^  timeZone: //p' block)\"" recipe
    make_step bin/report
    pawl run report -- true # seeds the tokens with the true clock

    start_pod sunday "2026-03-29 00:05"
    run -0 start_pod duplicate "2026-03-29 00:10"
    assert_output_contains "already"
    start_pod monday "2026-03-29 23:05"
    assert_lines log "sunday report" "monday report"
}

@test "a replica of the Deployment is ready while it waits, and takes over from the systemd unit" {
    sed -n '/kind: Deployment/,/^$/p' "$page" >manifest
    container_script <manifest >pod
    sed -n 's/.*exec: {\(.*\)}/\1/p' manifest | container_script >probe
    sed -n 's/^    ExecStart=/exec /p' "$page" | localize >unit
    make_step bin/serve

    run -1 sh probe
    start_paused sh unit
    start_rival leader sh pod
    sh probe
    assert_lines log "first serve"
    kill $first
    wait $rival
    assert_lines log "first serve" "rival serve"
}

# --- a shared file ---

prepare_shared_file() {
    block "A shared file" sh | localize >recipe
    make_step bin/make-report
    WHO=earlier sh -e recipe
}

@test "a failed or killed report leaves the shared file as it was" {
    prepare_shared_file
    FAIL=1 run -7 sh -e recipe
    start_paused sh -e recipe
    assert_lines reports/daily "earlier begins" "earlier ends"
    kill -KILL "$(<paused)"
    assert_exits 137 $first
    assert_lines reports/daily "earlier begins" "earlier ends"
}

@test "an old holder does not replace a rival's shared file" {
    prepare_shared_file
    start_paused sh -e recipe
    redis-cli -p "$PAWL_TEST_REDIS_PORT" DEL pawl:report
    WHO=rival sh -e recipe
    touch resume
    assert_exits 122 $first
    assert_lines reports/daily "rival begins" "rival ends"
}

# --- a consumer ---

@test "the queue consumer applies each message once" {
    block "A queue consumer" sh >recipe
    mkdir state
    as_new_holder() { pawl run --seal state partition-7 -- sh -ec ". ./recipe; $1"; }
    as_new_holder 'consume 0 first; consume 0 repeated'
    as_new_holder 'consume 0 redelivered'
    [ "$(cat state/partition-7)" = "0 first" ]

    # This consumer is killed before it acknowledges, and a rival gets the message again.
    run -137 as_new_holder 'echo $PAWL_TOKEN >token; consume 1 second; kill -KILL $$'
    as_new_holder 'consume 1 redelivered'
    PAWL_NAME=partition-7 PAWL_TOKEN=$(<token) run -121 sh -c '. ./recipe; consume 2 stale'

    printf '#!/bin/sh\nexit 120\n' >bin/cat
    chmod +x bin/cat
    run -120 as_new_holder 'consume 0 redelivered'
    [ "$(<state/partition-7)" = "1 second" ]
}
