# Runs version 0.1, built from the git history, together with this version.
# Set PAWL_OLD_BIN to use an existing build of 0.1.
load helper

OLD_COMMIT=1c414b0

build_old_version() {
    local repository=$BATS_TEST_DIRNAME/../.. source=$BATS_FILE_TMPDIR/old
    git -C "$repository" cat-file -e "$OLD_COMMIT^{commit}" || return 0

    mkdir "$source"
    git -C "$repository" archive "$OLD_COMMIT" | tar -x -C "$source"
    meson setup "$source/build" "$source" -Dbuildtype=plain -Dtests=none
    meson compile -C "$source/build" pawl:executable pawl-{redis,redlock,etcd,postgresql,guard-sqlite}
    export PAWL_OLD_BIN=$source/build/cli/pawl
}

setup_file() {
    [[ -z ${PAWL_TEST_FULL:-} || -n ${PAWL_OLD_BIN:-} ]] || build_old_version
}

setup() {
    pids=()
    full_only
    [ -n "${PAWL_OLD_BIN:-}" ] || skip "needs ./check --full in a clone with commit $OLD_COMMIT"
    pawl_setup
    mkdir "${PAWL_URL#file:}"
    cd "$BATS_TEST_TMPDIR"
    old=$PAWL_OLD_BIN new=$PAWL_BIN last_token=0 prefix=test$BATS_TEST_NUMBER:
    [[ $("$old" version) == *0.1.0* ]]
}

teardown() {
    kill "${pids[@]}" 2>/dev/null || true
    for pid in "${pids[@]}"; do wait "$pid" || true; done
}

# --- Helpers ---

# start_holder PROGRAM ARG...: sets $holder to the process ID and $events to its output file.
start_holder() {
    events=events${#pids[@]}
    mkfifo "$events.in"
    "$1" hold "${@:2}" <>"$events.in" >"$events" 3>&- &
    holder=$!
    pids+=("$holder")
}

# Fails if the holder has lost its lock.
stop_holder() { kill "$1" && wait "$1"; }

wait_for_event() { wait_until 60 grep "\"$1\"" "$events"; }

assert_token_rises() {
    echo "token $1 after $last_token"
    [ "$1" -gt "$last_token" ]
    last_token=$1
}

assert_granted() {
    wait_for_event held
    assert_token_rises "$(jq -r 'select(.event == "held").token' "$events")"
}

assert_acquires() { assert_token_rises "$("$1" run -w 60s job -- printenv PAWL_TOKEN)"; }

# assert_handover NAME PROGRAM MODE NEXT_PROGRAM NEXT_MODE
assert_handover() {
    echo "handover: $*"
    start_holder "$2" "$3" "$1"
    assert_granted
    local first=$holder
    run -123 "$4" run -n "$5" "$1" -- true
    run -0 "$4" who "$1"

    start_holder "$4" "$5" "$1"
    wait_for_event waiting
    run ! grep '"held"' "$events"
    stop_holder "$first"
    assert_granted
    stop_holder "$holder"
}

assert_contention_is_safe() {
    local program worker workers=()
    for program in "$old" "$new" "$old" "$new"; do
        for _ in {1..15}; do
            "$program" run -w 120s job -- sh -ec 'mkdir inside; echo $PAWL_TOKEN >>tokens; rmdir inside'
        done 3>&- &
        workers+=($!)
    done
    for worker in "${workers[@]}"; do wait "$worker"; done

    [ "$(wc -l <tokens)" = 60 ]
    sort --check --numeric-sort --unique tokens
}

assert_versions_share_locks() {
    local name program
    for name in 'a b/c%{é}#~' job; do
        last_token=0
        assert_handover "$name" "$old" -x "$new" -x
        assert_handover "$name" "$new" -x "$old" -x
    done
    assert_contention_is_safe

    for program in "$old" "$new"; do
        last_token=$((last_token + 600000000))
        "$program" token advance "$PAWL_URL" --to "$last_token"
        assert_acquires "$old"
        assert_acquires "$new"
        assert_acquires "$old"
    done
}

assert_readers_exclude_old_writers() {
    assert_handover job "$old" -x "$new" -s
    assert_handover job "$new" -s "$old" -x

    # The lock stays held when the first of two readers leaves.
    start_holder "$new" -s job
    assert_granted
    local first=$holder
    start_holder "$new" -s job
    assert_granted
    stop_holder "$first"
    run -123 "$old" run -n job -- true
    stop_holder "$holder"
    assert_acquires "$old"
}

# assert_fences URL RESOURCE PROGRAM OTHER_PROGRAM
assert_fences() {
    export PAWL_NAME=job
    "$3" guard put "$1" "$2" --token 10 <<<first
    run -121 "$4" guard put "$1" "$2" --token 9 <<<stale
    "$4" guard seal "$1" "$2" --token 20
    run -121 "$3" guard put "$1" "$2" --token 10 <<<stale
    [ "$("$4" guard get "$1" "$2")" = first ]

    "$4" guard put "$1" "$2" --token 20 <<<second
    [ "$("$3" guard get "$1" "$2")" = second ]
}

assert_versions_share_guard() {
    assert_fences "$1" 'created by/old' "$old" "$new"
    assert_fences "$1" 'created by/new' "$new" "$old"
}

# --- Locks ---

@test "file: both versions exclude each other, and tokens rise" {
    assert_versions_share_locks
}

@test "redis: both versions exclude each other, and tokens rise" {
    PAWL_URL=$PAWL_TEST_REDIS?prefix=$prefix
    assert_versions_share_locks
}

@test "redlock: both versions exclude each other, and tokens rise" {
    PAWL_URL="$PAWL_TEST_REDLOCK?prefix=$prefix&timeout=10000"
    assert_versions_share_locks
}

@test "etcd: both versions exclude each other, and tokens rise" {
    PAWL_URL=$PAWL_TEST_ETCD?prefix=/$prefix/
    assert_versions_share_locks
}

@test "file: readers exclude the writers of the other version" {
    assert_readers_exclude_old_writers
    assert_handover job "$old" -s "$new" -x
}

@test "redis: new readers and old writers exclude each other" {
    PAWL_URL=$PAWL_TEST_REDIS?prefix=$prefix
    assert_readers_exclude_old_writers
}

@test "etcd: new readers and old writers exclude each other" {
    PAWL_URL=$PAWL_TEST_ETCD?prefix=/$prefix/
    assert_readers_exclude_old_writers
}

# Prints the path of a script that runs PROGRAM with a temporary default lock directory.
with_default_directory() {
    local script
    script=$(mktemp "$PWD/pawl.XXXXXX")
    cat >"$script" <<END
#!/bin/sh
exec unshare -rm sh -c 'mount -n --bind locks /var/lib && exec "\$0" "\$@"' "$1" "\$@"
END
    chmod +x "$script"
    echo "$script"
}

@test "file: a path lock and the old lock of the same name exclude each other" {
    unshare -rm true || skip "needs user namespaces"
    PAWL_URL=file:
    old=$(with_default_directory "$old") new=$(with_default_directory "$new")
    for name in "$PWD/job.lock" ./other.lock; do
        assert_handover "$name" "$new" -x "$old" -x
        assert_handover "$name" "$old" -x "$new" -x
        assert_handover "$name" "$old" -x "$new" -s
    done
    assert_handover "$PWD/job.lock" "$old" -s "$new" -x
    assert_handover "$PWD/job.lock" "$new" -x "$old" -s
}

@test "a name that is a path is refused, unless -u names a server" {
    PAWL_URL=$PAWL_TEST_REDIS?prefix=$prefix
    start_holder "$old" "$PWD/job.lock"
    assert_granted
    run -123 "$new" run -n -u "$PAWL_URL" "$PWD/job.lock" -- true
    run -125 "$new" run -n "$PWD/job.lock" -- true
    assert_output_contains "this path is only a name"
}

@test "redis: the clock rule keeps an old holder's lock, and refuses old clients afterwards" {
    PAWL_URL=$PAWL_TEST_REDIS?prefix=$prefix
    start_holder "$old" job
    assert_granted
    "$new" run -u "$PAWL_URL&token=clock" other -- true
    run -123 "$new" run -n job -- true
    stop_holder "$holder"
    assert_acquires "$new"

    run -119 "$old" run job -- true
    assert_output_contains "was not written by pawl"

    "$new" token advance "$PAWL_URL&token=count"
    assert_acquires "$old"
}

@test "redlock: repaired instances exclude an old client, and its token is higher" {
    PAWL_URL="$PAWL_TEST_REDLOCK?prefix=$prefix&timeout=10000"
    IFS=, read -ra instances <<<"${PAWL_TEST_REDLOCK#redlock://}"
    has_lock() { [ "$(redis-cli -u "redis://$1" EXISTS "${prefix}job")" = 1 ]; }
    assert_acquires "$old"
    start_holder "$new" job
    assert_granted

    for instance in "${instances[@]:0:2}"; do
        wait_until 60 has_lock "$instance"
        redis-cli -u "redis://$instance" DEL "${prefix}job"
    done
    for instance in "${instances[@]}"; do wait_until 60 has_lock "$instance"; done

    # Without the repaired instances, a majority is now free.
    redis-cli -u "redis://${instances[2]}" DEL "${prefix}job"
    run -123 "$old" run -n job -- true
    wait_until 60 has_lock "${instances[2]}"
    run -0 "$old" who job
    stop_holder "$holder"
    assert_acquires "$old"
    assert_acquires "$new"
}

@test "redlock: each version recovers an instance that lost the other's lock" {
    IFS=, read -ra instances <<<"${PAWL_TEST_REDLOCK#redlock://}"
    programs=("$old" "$new")
    for round in 0 1; do
        PAWL_URL="$PAWL_TEST_REDLOCK?prefix=$prefix$round&timeout=10000" last_token=0
        owner=${programs[round]} other=${programs[1 - round]}
        "$owner" init "$PAWL_URL"
        start_holder "$owner" --ttl 120s job
        assert_granted

        redis-cli -u "redis://${instances[0]}" FLUSHALL
        run -0 "$other" init "$PAWL_URL"
        run "$owner" doctor
        assert_output_contains "votes again"
        run -123 "$other" run -n job -- true
        stop_holder "$holder"
        assert_acquires "$other"
    done
}

use_old_database() {
    psql -qX "$PAWL_TEST_POSTGRESQL" -c "CREATE DATABASE test$BATS_TEST_NUMBER"
    PAWL_URL=${PAWL_TEST_POSTGRESQL%/*}/test$BATS_TEST_NUMBER
    "$old" init "$PAWL_URL"
}

@test "postgresql: each layout refuses the other version, and a held lock survives the upgrade" {
    use_old_database
    start_holder "$old" job
    assert_granted
    run -119 "$new" run other -- true
    assert_output_contains "pawl init"

    "$new" init "$PAWL_URL"
    run -119 "$old" run other -- true
    assert_output_contains "newer"
    run -123 "$new" run -n job -- true
    run -123 "$new" run -n -s job -- true
    stop_holder "$holder"
    assert_acquires "$new"
}

@test "postgresql: an old client that waits during the upgrade excludes new clients" {
    use_old_database
    start_holder "$old" job
    assert_granted
    first=$holder
    start_holder "$old" job
    has_waiter() { psql -AtX "$PAWL_URL" -c 'SELECT 1 FROM pg_locks WHERE NOT granted' | grep 1; }
    wait_until 60 has_waiter

    timeout 60 "$new" init "$PAWL_URL"
    stop_holder "$first"
    assert_granted
    run -123 "$new" run -n job -- true
    stop_holder "$holder"
    assert_acquires "$new"
}

# --- Guards ---

@test "dir: both versions share a guard" { assert_versions_share_guard "dir:$PWD/guard"; }

@test "sqlite: both versions share a guard" { assert_versions_share_guard "sqlite:$PWD/guard.db"; }

@test "redis: both versions share a guard" { assert_versions_share_guard "$PAWL_TEST_REDIS"; }

@test "etcd: both versions share a guard" { assert_versions_share_guard "$PAWL_TEST_ETCD"; }

@test "postgresql: an upgraded guard fences old writers and refuses their seals" {
    use_old_database
    export PAWL_NAME=job
    "$old" guard put "$PAWL_URL" r --token 10 <<<first
    run -119 "$new" guard seal "$PAWL_URL" r --token 20
    assert_output_contains "pawl init"

    "$new" init "$PAWL_URL"
    run -121 "$new" guard put "$PAWL_URL" r --token 9 <<<stale
    "$new" guard seal "$PAWL_URL" r --token 20
    run -121 "$old" guard put "$PAWL_URL" r --token 10 <<<stale
    [ "$("$old" guard get "$PAWL_URL" r)" = first ]
    "$old" guard put "$PAWL_URL" r --token 20 <<<second
    [ "$("$new" guard get "$PAWL_URL" r)" = second ]

    run -119 "$old" guard seal "$PAWL_URL" r --token 30
    assert_output_contains "upgrade the client"
}
