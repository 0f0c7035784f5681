# users.bash: runs pawl as several users, with default lock directories inside the test's directory.
# Users 4001 and 4002 have a home; 4003 has none. All of them belong to group 4000.

users_setup() {
    pawl_setup
    [ "$(id -u)" = 0 ] || skip "needs root"
    unshare -m true || skip "needs mount namespaces"
    unset PAWL_URL
    export PAWL_CONFIG=/dev/null
    umask 022
    cd -P "$BATS_TEST_TMPDIR" || return
    chmod a+x "$BATS_RUN_TMPDIR" .. .
    pids=()

    # Other users may have no access to the build directory.
    local build=${PAWL_BIN%/cli/pawl} uid
    mkdir -p bin build/cli build/src var-lib
    cp "$PAWL_BIN" build/cli
    cp "$build/src/libpawl.so.1" build/src
    chmod -R a+rX build

    echo "root:x:0:0::/root:/bin/sh" >passwd
    for uid in 4001 4002; do
        install -d -o $uid home-$uid
        echo "user$uid:x:$uid:$uid::$PWD/home-$uid:/bin/sh" >>passwd
    done

    # Under ./check --coverage, other users need a place for their counters.
    install -d -m 1777 "$BATS_RUN_TMPDIR/gcov"

    # as-user UID COMMAND...
    cat >bin/as-user <<END
#!/bin/sh
[ "\$1" = 0 ] || export GCOV_PREFIX="$BATS_RUN_TMPDIR/gcov/\$1"
exec unshare -m sh -c 'mount -n --bind "$PWD/var-lib" /var/lib &&
    mount -n --bind "$PWD/passwd" /etc/passwd &&
    exec setpriv --reuid \$0 --regid \$0 --groups 4000 "\$@"' "\$@"
END
    chmod +x bin/as-user
    PATH=$PWD/bin:$PWD/build/cli:$PATH
    as-user 4001 test -x "$PWD/bin" || skip "other users cannot reach the temporary directory"
}

users_teardown() {
    kill "${pids[@]}" 2>/dev/null || true
    touch "$BATS_TEST_TMPDIR/finish"
}

pawl() { as-user 0 pawl "$@"; }

# start_holder LOCK-COMMAND...: appends a job, and returns once it runs. Sets $holder.
start_holder() {
    rm -f started finish
    "$@" sh -c 'echo $$; while [ -e started ] && [ ! -e finish ]; do sleep 0.05; done' \
        >started 2>holder.err 3>&- &
    holder=$!
    pids=("$holder")
    wait_until 30 test -s started
}

finish_holder() {
    touch finish
    wait "${pids[@]}"
    pids=()
}
