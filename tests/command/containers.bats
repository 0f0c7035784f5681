# Tests service accounts without a home, volumes of other users, and seccomp profiles.
load helper
load users

setup() {
    users_setup
    install -d -o 4003 -m 755 locks
    install -d -m 1777 tmp
    export PAWL_URL=file:$PWD/locks
}

teardown() { users_teardown; }

needs_seccomp() { "$DENY_SYSCALL" close_range true || skip "needs seccomp filters"; }

# Guarantees: run-14
@test "an explicit URL needs no accessible home directory" {
    [ ! -e /etc/pawl/config ] || skip "this machine has an /etc/pawl/config"
    unset PAWL_CONFIG
    chmod 700 "$HOME"
    as-user 4003 pawl run n true
    as-user 4003 env -u PAWL_URL pawl run -u "$PAWL_URL" n true

    # The inaccessible file might select another default URL.
    run -125 as-user 4001 env -u PAWL_URL pawl run n true
    assert_output_contains "cannot read the configuration"
}

# Guarantees: run-14
@test "a daemon hold needs no writable home directory" {
    export TMPDIR=$PWD/tmp PAWL_URL=file:$PWD/tmp
    chown 0 home-4001
    for uid in 4001 4003; do
        handle=$(as-user $uid pawl hold -d "n$uid" 3>&-)
        pids=("${handle%-*}")
        run -123 as-user $uid pawl run -n "n$uid" true
        as-user $uid pawl release "$handle"
        pids=()
        as-user $uid pawl run -n "n$uid" true
    done
}

# Guarantees: run-30
@test "a daemon hold refuses a socket directory that is not private" {
    export TMPDIR=$PWD/tmp
    for case in 4001:777 4003:770 4003:707; do
        install -d -o "${case%:*}" -m "${case#*:}" tmp/pawl-hold-4003
        run -125 as-user 4003 pawl hold -d n 3>&-
        assert_output_contains "must belong to this user"
    done

    # Only root can enter the private directory of another user.
    install -d -o 4001 -m 700 run/pawl-hold
    run -125 unshare -m sh -c 'mount -n --bind run /run && exec pawl hold -d -u file:run n' 3>&-
    assert_output_contains "must belong to this user"

    rmdir tmp/pawl-hold-4003
    install -d -o 4003 -m 700 private
    ln -s ../private tmp/pawl-hold-4003
    run -125 as-user 4003 pawl hold -d n 3>&-
}

# Guarantees: run-30
@test "a daemon hold ignores another user who reaches its socket" {
    export TMPDIR=$PWD/tmp
    handle=$(as-user 4003 pawl hold -d n 3>&-)
    pids=("${handle%-*}")
    install -d -o 4001 -m 700 tmp/pawl-hold-4001
    ln "tmp/pawl-hold-4003/$handle.sock" tmp/pawl-hold-4001
    chmod 777 "tmp/pawl-hold-4001/$handle.sock"
    chown 0 home-4001

    run -125 as-user 4001 pawl release "$handle"
    assert_output_contains "Operation not permitted"

    # The command has refused the hold. The hold must also refuse a client that does not check.
    run -0 as-user 4001 /usr/bin/python3 -ISc 'import contextlib, socket, sys
peer = socket.socket(socket.AF_UNIX)
peer.connect(sys.argv[1])
with contextlib.suppress(ConnectionError):
    peer.sendall(b"release\n")
    assert not peer.recv(1)' "tmp/pawl-hold-4001/$handle.sock"
    as-user 4003 pawl release "$handle"
    pids=()
}

@test "the owner of a directory can still use it after root has" {
    install -d -o 4003 -m 755 data
    pawl run --seal data n true
    as-user 4003 pawl run --seal data n true
    as-user 4003 pawl run other true
    pawl run --seal data n true
}

@test "a user can follow the advice for a world-writable volume" {
    for mode in 0777 2777; do
        install -d -m $mode "volume$mode"
        run -119 as-user 4003 pawl run -u "file:volume$mode" n true
        assert_output_contains "use a subdirectory of your own"
        as-user 4003 mkdir "volume$mode/locks"
        as-user 4003 pawl run -u "file:volume$mode/locks" n true
    done
}

@test "a job is supervised without pidfds" {
    needs_seccomp
    job='setsid sleep 300 & echo $! >daemon; wait'
    for call in pidfd_open pidfd_send_signal; do
        for signal in TERM KILL; do
            rm -f daemon
            "$DENY_SYSCALL" $call "$PAWL_BIN" run n sh -c "$job" 3>&- &
            pids=($!)
            wait_until 30 test -s daemon
            kill -$signal "${pids[0]}"
            pawl run -w 60s n test ! -e "/proc/$(<daemon)"
            wait "${pids[0]}" || [ $? = $((128 + $(kill -l $signal))) ]
        done
    done
    pids=()
}

@test "a job is refused if its children could outlive the lock" {
    needs_seccomp
    run -119 "$DENY_SYSCALL" prctl "$PAWL_BIN" run n touch started
    assert_output_contains "without PR_SET_CHILD_SUBREAPER"
    [ ! -e started ]
}

@test "getrandom and close_range are optional" {
    needs_seccomp
    timeout -s KILL 60 "$DENY_SYSCALL" getrandom "$PAWL_BIN" run n true 3>&-

    # pawl must not keep the descriptors that it passes to the job.
    start_holder "$DENY_SYSCALL" close_range "$PAWL_BIN" run n 77>inherited
    wait_until 30 test ! -e "/proc/$holder/fd/77"
    finish_holder
}

@test "statx and renameat2 are optional" {
    needs_seccomp
    for call in statx renameat2; do
        install -d $call
        export PAWL_URL=file:$PWD/$call
        "$DENY_SYSCALL" $call "$PAWL_BIN" run --once-per 24h --seal $call first true
        PAWL_NAME=n PAWL_TOKEN=5 "$DENY_SYSCALL" $call "$PAWL_BIN" fence exec $call -- \
            "$PAWL_BIN" fence write $call/r </dev/null

        # A client that cannot see the counter's creation time must not take it for a copy.
        "$PAWL_BIN" run n true
        seed=$(grep -a ^since $call/.pawl.tokens)
        start_holder "$DENY_SYSCALL" $call "$PAWL_BIN" run n
        run -123 "$PAWL_BIN" run -n n true
        finish_holder
        "$PAWL_BIN" run n true
        [ "$(grep -a ^since $call/.pawl.tokens)" = "$seed" ]
    done
}

@test "waiters keep their order without libgcc_s" {
    ! has_sanitizer || skip "the sanitizer runtime needs libgcc_s"
    mkdir libraries
    touch libraries/libgcc_s.so.1 # cannot be loaded, and hides the real one
    has_waiters() { [ "$("$PAWL_BIN" who n | grep -c waiter-)" = "$1" ]; }

    start_holder "$PAWL_BIN" run n
    run -124 env LD_LIBRARY_PATH=libraries "$PAWL_BIN" run -w 0.1 n true
    for i in 1 2 3; do
        LD_LIBRARY_PATH=libraries "$PAWL_BIN" run --label waiter-$i n sh -c "echo $i >>order" 3>&- &
        pids+=($!)
        wait_until 30 has_waiters $i
    done
    finish_holder
    [ "$(xargs <order)" = "1 2 3" ]
}

@test "a user without a passwd entry gets the default directory from HOME" {
    unset PAWL_URL
    install -d -o 4003 home
    start_holder as-user 4003 env HOME="$PWD/home" pawl run n
    run -123 as-user 4003 pawl run -n -u "file:$PWD/home/.local/state/pawl" n true
    run -0 as-user 4003 env HOME="$PWD/home" pawl who n
    assert_output_contains "file:$PWD/home/.local/state/pawl"
    finish_holder

    # Docker sets HOME=/ for such a user.
    for home in --unset=HOME HOME=/; do
        run -125 as-user 4003 env $home pawl run n touch tmp/ran
        assert_output_contains file:DIR
        as-user 4003 env $home pawl run ./tmp/path true
    done
    [ ! -e tmp/ran ]
}

@test "a read-only root asks for a writable directory" {
    run -125 as-user 0 sh -c 'mount -n -o remount,bind,ro /var/lib && exec pawl run -u file: n touch ran'
    assert_output_contains "file:DIR selects another"
    assert_output_contains "Read-only file system; use a writable volume or tmpfs"
    [ ! -e ran ]
}

@test "the refusal of gVisor's disk names a file system that works" {
    needs_preload
    LD_PRELOAD=$FAKE_STATFS FAKE_FS_TYPE=0x01021997 run -119 "$PAWL_BIN" run n true
    assert_output_contains "under gVisor, a tmpfs"
}

@test "a file system whose locks may not exclude is refused" {
    needs_preload
    export LD_PRELOAD=$FAKE_STATFS
    for type in fakeowner=0x6a656a63 vboxsf=0x786f4256 cifs=0xff534d42 fuse=0x65735546; do
        export FAKE_FS_TYPE=${type#*=}
        for command in 'run n touch ran' 'run -u file: ./path touch ran' \
            'fence write r --lock n --token 5'; do
            # shellcheck disable=SC2086 # split the words
            run -119 pawl $command </dev/null
            assert_output_contains "on a ${type%=*} mount"
        done
    done
    [ ! -e ran ]
}

@test "doctor does not vouch for an unknown file system" {
    needs_preload
    LD_PRELOAD=$FAKE_STATFS FAKE_FS_TYPE=0x1234 run "$PAWL_BIN" doctor
    assert_output_contains "correctness: unknown"
    assert_output_contains "unknown type 0x1234"
    [[ $(LD_PRELOAD=$FAKE_STATFS FAKE_FS_TYPE=0x1234 doctor_problems) == *"F05 warning"* ]]
}

@test "a filter that kills on fchown does not affect a user's own files" {
    needs_seccomp
    install -d own
    for token in 5 6; do
        "$DENY_SYSCALL" --kill fchown "$PAWL_BIN" run -u file:own --once-per 24h --seal own n true
        PAWL_NAME=m PAWL_TOKEN=$token "$DENY_SYSCALL" --kill fchown "$PAWL_BIN" fence exec own -- \
            "$PAWL_BIN" fence write own/r </dev/null
    done
}

@test "a supervisor that a filter kills is reported with the signal" {
    needs_seccomp
    ulimit -c 0
    run -125 "$DENY_SYSCALL" --kill flock "$PAWL_BIN" run n touch started
    assert_output_contains "(Bad system call); a seccomp filter, such as systemd's SystemCallFilter="
    [ ! -e started ]
}

@test "errors name the setting of a hardened unit" {
    run -125 unshare -m sh -c 'mount -n --bind -o ro locks locks && exec pawl run n true'
    assert_output_contains ReadWritePaths=

    unshare -m mount -n -t proc -o subset=pid proc /proc || skip "needs Linux 5.8"
    run -119 unshare -m sh -c 'mount -n -t proc -o subset=pid proc /proc && exec pawl run n true'
    assert_output_contains ProcSubset=pid
}
