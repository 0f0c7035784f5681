# The directory of file: for whoever calls pawl: one and the same from everywhere, or a reason. Root only: each test has a
# file system of its own.
load helper
setup() {
    pawl_setup
    unset PAWL_URL PAWL_CONFIG
    PAWL=${PAWL_BIN:-$(readlink -f "$BATS_TEST_DIRNAME/../../build/cli/pawl")}
    cd "$BATS_TEST_TMPDIR"
    [ "$(id -u)" = 0 ] && unshare -m true 2>/dev/null || skip "needs root and mount namespaces"
}

@test "a login shell, env -i, cron, another home and a private /tmp meet in one lock" {
    [[ $PAWL != /tmp/* ]] || skip "the build is below /tmp"
    cat >meet <<'EOF'
mount -t tmpfs tmpfs /var/lib || exit 77
cd /
coproc HOLD { exec bash -lc 'exec "$0" hold nightly' "$PAWL"; }
read -r event <&"${HOLD[0]}"
code=0
busy() { # WHAT COMMAND...: finds it held
    local what=$1 got=0
    shift
    "$@" || got=$?
    [ "$got" = 123 ] || { echo "$what: exit $got" && code=1; }
}
busy "env -i" env -i "$PAWL" run -n nightly touch ran
busy cron env -i HOME=/root LOGNAME=root SHELL=/bin/sh PATH=/usr/bin:/bin /bin/sh -c "$PAWL run -n nightly touch ran"
busy "another home" env HOME=/nowhere XDG_STATE_HOME=/nowhere TMPDIR=/nowhere USER=nobody "$PAWL" run -n nightly touch ran
busy "a private /tmp" unshare -m sh -c 'mount -t tmpfs tmpfs /tmp && exec "$0" run -n nightly touch ran' "$PAWL"
env -i "$PAWL" who nightly | head -n1 | grep -qx 'nightly *file:/var/lib/pawl' || { echo "who names another directory" && code=1; }
[ "$(stat -c %a /var/lib/pawl)" = 700 ] || code=1
exit $code
EOF
    run -0 env PAWL="$PAWL" unshare -m bash meet
}

@test "a full disk and a directory without rights are 120, named, and nothing is run or left" {
    mkdir full
    cat >full-disk <<'EOF'
mount -t tmpfs -o size=8k,mode=700 tmpfs full || exit 77
cat /dev/zero >full/.fill 2>/dev/null
code=0
"$PAWL" run -u file:full n touch ran || code=$?
[ "$(ls -A full)" = .fill ] || code=1
exit $code
EOF
    run --separate-stderr -120 env PAWL="$PAWL" unshare -m bash full-disk
    assert_stderr_contains "/full/"
    assert_stderr_contains "No space left on device"
    mkdir -m 555 others
    run --separate-stderr -120 setpriv --bounding-set=-dac_override "$PAWL" run -u file:others n touch ran
    assert_stderr_contains "/others/n: Permission denied"
    [ ! -e ran ]
    [ -z "$(ls -A others)" ]
}

@test "where /proc does not show the command's processes, which could not be ended, nothing runs" {
    mkdir locks proc
    cat >hidden <<'EOF'
mount --bind /proc proc && mount -t tmpfs tmpfs /proc && ln -s "$PWD/proc/self" /proc/self || exit 77
exec "$PAWL" run -u file:locks n touch ran
EOF
    run --separate-stderr -119 env PAWL="$PAWL" unshare -m bash hidden
    assert_stderr_contains "mount -t proc proc /proc"
    run --separate-stderr -119 unshare -pf "$PAWL" run -u file:locks n touch ran # the /proc of other processes
    assert_stderr_contains "mount -t proc proc /proc"
    [ ! -e ran ]
    run -0 unshare -pf --mount-proc "$PAWL" run -u file:locks n touch ran
    [ -e ran ]
}

@test "a kernel that does not list the children of a process: the command's tree is found and ended all the same" {
    mkdir locks proc
    cat >childless <<'EOF'
mount -t proc proc proc && mount -t tmpfs tmpfs /proc && ln -s "$PWD"/proc/{self,sys} /proc && mkdir /proc/{1..200} || exit 77
perl -e 'symlink "$ENV{PWD}/proc/$_/stat", "/proc/$_/stat" for 1..200' # and no task/
"$PAWL" run --max-hold 1 --grace 0.2 -u file:locks n bash -c 'trap "" TERM; setsid sleep 78 & touch ran; sleep 79' && exit 1
[ $? = 122 ] || exit 1
cat proc/[0-9]*/cmdline 2>/dev/null | tr '\0' ' ' >left
EOF
    run --separate-stderr -0 env PAWL="$PAWL" timeout 30 unshare -mpf --kill-child bash childless 3>&-
    assert_stderr_contains "held for as long as --max-hold allows"
    [ -e ran ]
    [[ $(<left) != *"sleep 7"* ]]
}

@test "a URL in the place of the name is refused, and not shown: the lock would be one of this machine only" {
    for verb in run hold who watch break; do
        run --separate-stderr -125 pawl $verb redis://:SECRET@127.0.0.1:1 </dev/null
        assert_stderr_contains "write -u URL NAME"
        [[ $stderr$output != *SECRET* ]]
    done
    run --separate-stderr -125 pawl run redis://127.0.0.1 touch "$BATS_TEST_TMPDIR/ran"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    run -0 pawl run https://example.org/page true # a name as good as any
}

@test "a password with a raw @ / ? or # is refused where it stands, and not shown" {
    for raw in @ / '?' '#'; do
        run --separate-stderr -125 pawl run -u "redis://:SEC${raw}RET@127.0.0.1:1/0" n -- true
        assert_stderr_contains "character 13 is an unescaped '$raw' in the user or password; write it as %"
        [[ $stderr != *SEC* && $stderr != *RET* ]]
    done
}
