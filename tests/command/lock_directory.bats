# Tests the default lock directory and unusable environments. The tests mount private file
# systems, so they require root.
load helper
setup() {
    pawl_setup
    unset PAWL_URL PAWL_CONFIG
    PAWL=$PAWL_BIN
    cd "$BATS_TEST_TMPDIR"
    [ "$(id -u)" = 0 ] && unshare -m true 2>/dev/null || skip "needs root and mount namespaces"
}

@test "a login shell, env -i, cron, another home and a private /tmp all use the same lock" {
    cat >same-lock <<'EOF'
mount -t tmpfs tmpfs /var/lib || exit 77
cd /
coproc HOLD { exec bash -lc 'exec "$0" hold nightly' "$PAWL"; }
read -r event <&"${HOLD[0]}"
code=0
# expect_busy DESCRIPTION COMMAND...: the command must find the lock held.
expect_busy() {
    local description=$1 status=0
    shift
    "$@" || status=$?
    [ "$status" = 123 ] || { echo "$description: exit status $status, expected 123" && code=1; }
}
expect_busy "env -i" env -i "$PAWL" run -n nightly touch ran
expect_busy cron env -i HOME=/root LOGNAME=root SHELL=/bin/sh PATH=/usr/bin:/bin /bin/sh -c "$PAWL run -n nightly touch ran"
expect_busy "another home" env HOME=/nowhere XDG_STATE_HOME=/nowhere TMPDIR=/nowhere USER=nobody "$PAWL" run -n nightly touch ran
# The paths are relative, because the build may be under /tmp.
expect_busy "a private /tmp" env -C "${PAWL%/*}" LD_LIBRARY_PATH=../src unshare -m sh -c 'mount -t tmpfs tmpfs /tmp && exec ./pawl run -n nightly true'
env -i "$PAWL" who nightly | head -n1 | grep -qx 'nightly *file:/var/lib/pawl' || { echo "pawl who shows the wrong directory" && code=1; }
[ "$(stat -c %a /var/lib/pawl)" = 700 ] || code=1
exit $code
EOF
    run -0 env PAWL="$PAWL" unshare -m bash same-lock
}

@test "a full disk or an unwritable directory exits 125 and leaves no files" {
    mkdir full
    cat >full-disk <<'EOF'
mount -t tmpfs -o size=8k,mode=700 tmpfs full || exit 77
cat /dev/zero >full/.fill 2>/dev/null
code=0
"$PAWL" run -u file:full n touch ran || code=$?
[ "$(ls -A full)" = .fill ] || code=1
exit $code
EOF
    run --separate-stderr -125 env PAWL="$PAWL" unshare -m bash full-disk
    assert_stderr_contains "/full/"
    assert_stderr_contains "No space left on device"
    mkdir -m 555 others
    run --separate-stderr -125 setpriv --bounding-set=-dac_override "$PAWL" run -u file:others n touch ran
    assert_stderr_contains "/others/n: Permission denied"
    [ ! -e ran ]
    [ -z "$(ls -A others)" ]
}

@test "run refuses to start if /proc does not show its processes" {
    ! has_sanitizer || skip "the sanitizer runtime needs /proc"
    mkdir locks proc
    cat >hidden <<'EOF'
mount --bind /proc proc && mount -t tmpfs tmpfs /proc && ln -s "$PWD/proc/self" /proc/self || exit 77
exec "$PAWL" run -u file:locks n touch ran
EOF
    run --separate-stderr -119 env PAWL="$PAWL" unshare -m bash hidden
    assert_stderr_contains "mount -t proc proc /proc"
    run --separate-stderr -119 unshare -pf "$PAWL" run -u file:locks n touch ran # /proc belongs to another PID namespace
    assert_stderr_contains "mount -t proc proc /proc"
    [ ! -e ran ]
    run -0 unshare -pf --mount-proc "$PAWL" run -u file:locks n touch ran
    [ -e ran ]
}

@test "run kills the process tree even if /proc has no children files" {
    ! has_sanitizer || skip "the sanitizer runtime needs /proc"
    mkdir locks proc
    cat >childless <<'EOF'
mount -t proc proc proc && mount -t tmpfs tmpfs /proc && ln -s "$PWD"/proc/{self,sys} /proc && mkdir /proc/{1..200} || exit 77
perl -e 'symlink "$ENV{PWD}/proc/$_/stat", "/proc/$_/stat" for 1..200' # omits task/
"$PAWL" run --max-hold 4 --grace 0.2 -u file:locks n bash -c 'trap "" TERM; setsid sleep 78 & touch ran; sleep 79' && exit 1
[ $? = 122 ] || exit 1
cat proc/[0-9]*/cmdline 2>/dev/null | tr '\0' ' ' >survivors
EOF
    run --separate-stderr -0 env PAWL="$PAWL" timeout 30 unshare -mpf --kill-child bash childless 3>&-
    assert_stderr_contains "held for as long as --max-hold allows"
    [ -e ran ]
    [[ $(<survivors) != *"sleep 7"* ]]
}

@test "a backend URL given as the lock name is refused without showing its password" {
    for subcommand in run hold who watch break; do
        run --separate-stderr -125 pawl $subcommand redis://:SECRET@127.0.0.1:1 </dev/null
        assert_stderr_contains "write -u URL NAME"
        [[ $stderr$output != *SECRET* ]]
    done
    run --separate-stderr -125 pawl run redis://127.0.0.1 touch "$BATS_TEST_TMPDIR/ran"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    run -0 pawl run -u file:. https://example.org/page true # other URLs are valid lock names
}

@test "an unescaped @ / ? or # in a password is reported without showing the password" {
    for raw in @ / '?' '#'; do
        run --separate-stderr -125 pawl run -u "redis://:SEC${raw}RET@127.0.0.1:1/0" n -- true
        assert_stderr_contains "character 13 is an unescaped '$raw' in the user or password; write it as %"
        [[ $stderr != *SEC* && $stderr != *RET* ]]
    done
}

@test "no local permission error exits as an outage" {
    mkdir -m 0 closed
    while read -r arguments; do
        echo "pawl $arguments"
        run -125 setpriv --bounding-set=-dac_override,-dac_read_search "$PAWL" $arguments </dev/null
        assert_output_contains "Permission denied"
    done <<EOF
run -u file:closed n true
run -u file: ./closed/n true
run --seal closed n true
run --receipt closed/receipt n true
hold -u file:closed n
who -u file:closed n
ls -u file:closed
watch -u file:closed n
init file:closed
doctor file:closed
token advance file:closed
fence show closed
fence write closed/file --lock n --token 1
run -u redis+unix://$PWD/closed/s n true
run -u postgresql:///db?host=$PWD/closed n true
run -u mysql://app@localhost/db?socket=$PWD/closed/s n true
run -u redis://127.0.0.1:1?password-file=closed/password n true
run -u kubernetes://127.0.0.1:1/default?password-file=closed/token n true
run -u mysql://app@127.0.0.1:1/db?ssl-ca=closed/ca n true
EOF
}
