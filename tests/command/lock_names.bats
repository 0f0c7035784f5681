# Tests lock names and paths. Two spellings of one lock must exclude each other or be refused.
load helper
load users
setup() { users_setup; }
teardown() { users_teardown; }

# Guarantees: file-4
@test "a path locks the same file as flock, in both directions" {
    mkdir -m 1777 public
    mkdir directory
    echo 4711 >data
    ln data hard-link
    ln -s data link
    ln -s missing dangling
    for path in "$PWD/public/job.lock" ./directory/ ./hard-link ./link ./dangling \
        "../${PWD##*/}/.a b@1:%41?é"; do
        start_holder as-user 0 pawl run "$path"
        run -1 flock -n -s "$path" true
        finish_holder

        start_holder flock "$path"
        run -123 pawl run -n "$path" true
        run -123 pawl hold -n "$path" </dev/null
        finish_holder
    done
}

@test "a relative path is listed once, and is another lock in another directory" {
    mkdir elsewhere
    start_holder as-user 0 pawl run ./job
    (cd elsewhere && pawl run -n ./job true)
    [ "$(pawl ls | wc -l)" = 1 ]
    finish_holder
}

@test "a path stays locked if the supervisor is killed" {
    start_holder as-user 0 pawl run ./job
    supervisor=$(pgrep -P "$holder")
    kill -STOP "$holder"
    wait_until 30 grep '^State:.T' "/proc/$holder/status"
    kill -KILL "$supervisor"
    wait_until 30 grep -x 'Threads:.1' "/proc/$supervisor/status"
    wait_until 30 grep '^State:.Z' "/proc/$supervisor/status"

    run flock -n job true
    kill -CONT "$holder"
    wait "$holder" || true
    [ "$status" = 1 ]
}

@test "files of another layout are refused, and the advice keeps tokens rising" {
    mkdir locks
    url=file:$PWD/locks
    pawl token advance "$url" --to $(($(date +%s%6N) + 3600000000))
    last=$(pawl run -u "$url" job printenv PAWL_TOKEN)
    sed -i '1s/ 1$/ 2/' locks/job locks/.pawl.tokens

    run -119 pawl run -u "$url" job true
    assert_output_contains "stop all holders and remove the file"
    rm locks/job
    run -119 pawl run -u "$url" job true
    assert_output_contains "remove the file, and run pawl token advance URL --to N"
    rm locks/.pawl.tokens
    pawl token advance "$url" --to "$last"
    [ "$(pawl run -u "$url" job printenv PAWL_TOKEN)" -gt "$last" ]
}

@test "two paths of one file are one lock in a set" {
    touch first
    ln first second
    as-user 0 pawl run -n --also ./second ./first sh -c \
        '[ "$PAWL_TOKEN" = "$PAWL_TOKEN_2" ] && ! flock -n second true'
}

@test "the record of --once-per is shared by everyone who shares the lock" {
    export TZ=TEST$(($(date -u +%-H) - 12)) # It is noon, so the day does not change.
    install -d -m 2770 -g 4000 'odd ?%dir'
    ln -s 'odd ?%dir/job.lock' link
    run -1 as-user 4002 pawl run --once-per 24h ./link false
    as-user 4001 pawl run --once-per 24h --also other './odd ?%dir/job.lock' true
    as-user 4002 pawl run --once-per 24h ./link false

    as-user 4001 pawl run --once-per 24h own true
    as-user 4001 pawl run --once-per 24h own false
    run -1 as-user 4002 pawl run --once-per 24h own false

    run -0 as-user 4001 pawl ls
    [ -z "$output" ]
}

@test "a shared path lock admits readers only" {
    start_holder as-user 0 pawl run -s ./job
    flock -n -s job true
    pawl run -n -s ./job true
    run -1 flock -n job true
    run -123 pawl run -n ./job true
    finish_holder
}

# Guarantees: file-4
@test "a path lock leaves its file and directory unchanged" {
    mkdir files
    printf '#!/bin/sh\necho ran\n' >files/script
    chmod 555 files/script
    touch files/empty
    before=$(stat -c '%n %i %s %a %y %z' files files/*)

    for uid in 0 4001; do
        run -0 as-user $uid pawl run ./files/script ./files/script
        [ "$output" = ran ]
    done
    pawl run ./files/empty python3 -c \
        'import fcntl; fcntl.lockf(open("files/empty", "a"), fcntl.LOCK_EX | fcntl.LOCK_NB)'
    [ "$(stat -c '%n %i %s %a %y %z' files files/*)" = "$before" ]
}

# Guarantees: file-7
@test "users share a path lock, and its tokens rise" {
    mkdir -m 1777 public
    start_holder as-user 4001 pawl run ./public/job
    for uid in 0 4002 4003; do
        run -124 as-user $uid pawl run -w 100ms ./public/job true
        run -1 as-user $uid pawl who ./public/job
        assert_output_contains "has no pawl holder of this user"
    done
    finish_holder

    for uid in 0 4001 4003 4002 0 4003 4001; do
        as-user $uid pawl run ./public/job printenv PAWL_TOKEN
    done >tokens
    sort -cnu tokens
}

# Guarantees: file-7
@test "one process with a wrong clock does not disturb the tokens of other users" {
    needs_preload
    install -m 755 "$SKEW_LIBRARY" skew.so
    pawl run ./job true
    for hours in 10 720 -10 -720 -200000; do
        perl -e 'print pack("q", 3600000 * $ARGV[0])' -- $hours >offset
        for uid in 4001 4003; do
            earliest=$(($(date +%s%6N) - 1000000)) # kernel timestamps are coarse
            shifted=$(as-user $uid env LD_PRELOAD="$PWD/skew.so" PAWL_TEST_SKEW="$PWD/offset" \
                pawl run ./job printenv PAWL_TOKEN)
            [ "$shifted" -gt "$earliest" ]
            [ "$(pawl run ./job printenv PAWL_TOKEN)" -gt "$shifted" ]
        done
    done
}

has_waiters() { pawl who --json ./job | jq -e ".waiters | length == $1"; }

# Guarantees: file-10
@test "who and ls show a path lock, and its waiters run in order" {
    run -1 pawl who ./job
    [ ! -e job ]
    start_holder as-user 0 pawl run --label first ./job
    for i in 1 2 3; do
        as-user 0 pawl run "$PWD/job" echo $i >>order 3>&- &
        pids+=($!)
        wait_until 30 has_waiters $i
    done

    run -0 pawl who "$PWD//job"
    assert_output_contains first
    run -0 pawl ls --json
    assert_output_contains "\"$PWD/job\""
    run -119 pawl break ./job
    assert_output_contains "held by sh (pid $holder, "
    finish_holder
    [ "$(xargs <order)" = "1 2 3" ]
}

@test "fences and the nesting check treat all spellings of a path as one lock" {
    mkdir locks
    ln -s locks alias
    old=$(pawl run --seal . ./alias/job printenv PAWL_TOKEN)
    pawl run --seal . "$PWD/locks/job" pawl fence write r <<<one
    pawl run --seal . ./alias/../locks/job pawl fence write --lock ./alias/job r <<<two
    run -121 pawl fence write --lock "$PWD/locks/job" --token "$old" r <<<stale

    run -125 pawl run ./locks/job pawl run -n ./alias/job true
    assert_output_contains "already runs under this lock"
    run -125 pawl run ./locks/job pawl hold -n -u file:alias job
    assert_output_contains "already runs under this lock"
    pawl run ./locks/job pawl run -n ./locks/other true
}

@test "a path lock refuses a FIFO, a missing directory and a planted link" {
    mkfifo fifo
    run -119 pawl run ./fifo true
    run -125 pawl run ./missing/job true
    assert_output_contains "does not start with /"

    mkdir -m 1777 public
    as-user 4001 ln -s ../protected public/job
    run -119 pawl run ./public/job true
    ln -s public/job indirect
    run -119 pawl run ./indirect true
    [ ! -e protected ]
}

@test "a name that looks like a file is refused, and the error suggests a path" {
    mkdir sub
    touch job.lock lockfile
    echo data >backup
    for name in job.lock lockfile new.lock sub/new.lock . .. sub/; do
        run -125 pawl run $name true
        assert_output_contains "write ./$name"
    done
    for subcommand in hold who watch break; do
        run -125 pawl $subcommand job.lock </dev/null
        assert_output_contains "write ./job.lock"
    done
    for name in backup sub sub/42 unlock; do pawl run $name true; done

    run -125 pawl run -u file:sub "$PWD/job.lock" true
    assert_output_contains "write -u file: $PWD/job.lock"
    PAWL_URL=redis://127.0.0.1:1 run -125 pawl run ./job.lock true
    assert_output_contains "write -u file: ./job.lock"

    for name in .lock job@1.lock a:b.lock; do
        touch sub/$name
        run -119 pawl run -u file:sub $name true
        assert_output_contains "write -u file: $PWD/sub/$name"
        run -119 pawl who -u file:sub $name
    done
}

@test "an empty setting never selects a default lock" {
    PAWL_URL='' run -125 pawl run job true
    assert_output_contains "PAWL_URL is set but empty"
    PAWL_CONFIG='' run -125 pawl run job true
    assert_output_contains "PAWL_CONFIG is set but empty"
    for url in '' @ file://; do run -125 pawl who -u "$url" job; done
    PAWL_URL='' pawl run -u file: job true
}

# Guarantees: file-1
@test "run stops the command, and hold ends, when the lock file is removed" {
    mkdir locks
    for lock in "-u file:locks job" ./locks/job; do
        start_holder as-user 0 pawl run $lock
        rm locks/job
        wait_until 30 test ! -e "/proc/$(<started)"
        code=0
        wait "$holder" || code=$?
        [ "$code" = 122 ]
        grep "removed, renamed or replaced" holder.err
    done

    run -122 pawl run ./locks/job rm locks/job
    assert_output_contains "removed, renamed or replaced"

    mkfifo input
    as-user 0 pawl hold ./locks/job <>input >events 3>&- &
    pids=($!)
    wait_until 30 grep '"granted"' events
    mv locks moved
    wait_until 30 grep '"lost"' events
}
