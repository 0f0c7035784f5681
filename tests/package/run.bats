# Tests ./run and the scripts in tools/ that install packages.
# SOURCE is meson's source directory.
# Marks: slow early

bats_require_minimum_version 1.5.0
unset CFLAGS

@test "run: build output does not reach stdout" {
    run --separate-stderr bash -c 'PAWL_URL=file:$BATS_TEST_TMPDIR "$SOURCE/run" run n -- sh -c "echo \$PAWL_TOKEN" </dev/null'
    echo "$stderr"
    [ "$status" = 0 ]
    [[ "$output" =~ ^[0-9]+$ ]]
}

@test "run: stdin, arguments and the exit code are passed through" {
    run bash -c 'printf "a b" | PAWL_URL=file:$BATS_TEST_TMPDIR "$SOURCE/run" run n -- sh -c "cat; echo \"<\$1>\"; exit 7" sh "x  y"'
    [ "$status" = 7 ]
    [ "$output" = "a b<x  y>" ]
}

@test "run: its build can be installed as the README describes" {
    "$SOURCE/run" version >"$BATS_TEST_TMPDIR/out"
    DESTDIR=$BATS_TEST_TMPDIR/root meson install -C "$SOURCE/build-run" --no-rebuild >"$BATS_TEST_TMPDIR/log"
    prefix=$BATS_TEST_TMPDIR/root/usr/local
    LD_LIBRARY_PATH=$prefix/lib "$prefix/bin/pawl" version | diff - "$BATS_TEST_TMPDIR/out"
    ls "$prefix"/{lib/libpawl.so.1,lib/pkgconfig/libpawl.pc,share/man/man1/pawl.1}
}

@test "run: a second call builds nothing" {
    "$SOURCE/run" version
    before=$(cksum <"$SOURCE/build-run/.ninja_log")
    run --separate-stderr -0 "$SOURCE/run" version
    [ -z "$stderr" ]
    [ "$(cksum <"$SOURCE/build-run/.ninja_log")" = "$before" ]
}

# Installs stub commands. dpkg-query reports alpha and beta as missing. apt-get and sudo log calls.
install_stubs() { # UID
    mkdir -p "$BATS_TEST_TMPDIR/bin"
    cd "$BATS_TEST_TMPDIR/bin"
    printf '#!/bin/sh\nshift 2\nfor p; do case $p in alpha|beta) ;; *) echo "$p installed" ;; esac; done\n' >dpkg-query
    printf '#!/bin/sh\necho "apt-get $*" >>"%s/calls"\n' "$BATS_TEST_TMPDIR" >apt-get
    printf '#!/bin/sh\necho "sudo $*" >>"%s/calls"\n[ "$1" != -n ] || shift\nexec "$@"\n' "$BATS_TEST_TMPDIR" >sudo
    printf '#!/bin/sh\necho %s\n' "$1" >id
    chmod +x ./*
    export PATH="$BATS_TEST_TMPDIR/bin:$PATH"
    : >"$BATS_TEST_TMPDIR/calls"
}

@test "packages: missing packages are named, downloaded, and installed with the wrappers" {
    install_stubs 0
    run -0 bash -c '. "$SOURCE/tools/packages.sh"; need_packages gcc alpha make beta </dev/null'
    [[ ${lines[0]} == *"needs these Debian packages: alpha beta" ]]

    mapfile -t calls <"$BATS_TEST_TMPDIR/calls"
    [ "${#calls[@]}" = 2 ]
    [[ ${calls[0]} == *" alpha beta --download-only" ]]
    [[ ${calls[1]} == *"DPkg::Path=$SOURCE/tools/no-services:"*" --no-install-recommends alpha beta" ]]
}

@test "packages: the wrappers record a service as disabled, and start nothing" {
    cd "$BATS_TEST_TMPDIR"
    for name in deb-systemd-helper update-rc.d deb-systemd-invoke invoke-rc.d pg_createcluster; do
        printf '#!/bin/sh\necho %s "$@"\n' $name >$name
        chmod +x $name
    done

    run -0 env PATH="$SOURCE/tools/no-services:$PWD" /bin/sh -ec '
        deb-systemd-helper --quiet was-enabled a.service
        deb-systemd-helper enable a.service
        update-rc.d a defaults
        deb-systemd-invoke start a.service
        invoke-rc.d a start
        pg_createcluster 15 main'
    [ "${#lines[@]}" = 3 ]
    [ "${lines[0]}" = "deb-systemd-helper --quiet was-enabled a.service" ]
    [ "${lines[1]}" = "deb-systemd-helper update-state a.service" ]
    [ "${lines[2]}" = "update-rc.d a defaults-disabled" ]
}

@test "packages: a signal to the process group does not interrupt dpkg" {
    install_stubs 0
    cat >apt-get <<'END'
#!/bin/bash
[[ $* != *--download-only ]] || exit 0
kill -TERM -- "-$GROUP" && echo "the rest of the installation" && touch finished
END
    run setsid --wait bash -c 'export GROUP=$$; . "$SOURCE/tools/packages.sh"; need_packages alpha </dev/null'
    [ "$status" != 0 ]
    [ -e finished ]
}

@test "a failed build shows its error" {
    cd "$BATS_TEST_TMPDIR"
    mkdir build
    touch meson_options.txt
    printf ' %s' "$(cksum <meson_options.txt)" >build/options
    echo 'build all: phony missing-program' >build/build.ninja
    run -1 bash -c '. "$SOURCE/tools/packages.sh"; build build'
    [[ $output == *"ninja: error: 'missing-program'"* ]]
}

@test "packages: a non-root user without a terminal uses sudo -n" {
    install_stubs 1000
    run bash -c '. "$SOURCE/tools/packages.sh"; need_packages alpha </dev/null'
    cat "$BATS_TEST_TMPDIR/calls"
    [ "$status" = 0 ]
    grep -q '^sudo -n .*apt-get .*install .* alpha$' "$BATS_TEST_TMPDIR/calls"
}

@test "packages: without root or sudo, the install command is printed" {
    install_stubs 1000
    rm "$BATS_TEST_TMPDIR/bin/sudo"
    run bash -c 'PATH=$BATS_TEST_TMPDIR/bin; . "$SOURCE/tools/packages.sh"; apt_install alpha beta </dev/null'
    [ "$status" = 1 ]
    [[ "$output" == *"As root: apt-get install alpha beta"* ]]
}

@test "setup: an old Go is refused with advice" {
    mkdir "$BATS_TEST_TMPDIR/bin"
    printf '#!/bin/sh\necho go1.19.8\n' >"$BATS_TEST_TMPDIR/bin/go"
    chmod +x "$BATS_TEST_TMPDIR/bin/go"
    PATH=$BATS_TEST_TMPDIR/bin:$PATH run -125 "$SOURCE/setup" go
    [[ $output == *"needs Go 1.24 or newer, but this is go1.19.8"*go.dev* ]]
}

@test "packages: a failed install is retried once after apt-get update" {
    install_stubs 0
    printf '#!/bin/sh\necho "$*" >>"%s/calls"\ncase "$*" in *" update") : >"%s/updated" ;; *) [ -e "%s/updated" ] ;; esac\n' \
        "$BATS_TEST_TMPDIR" "$BATS_TEST_TMPDIR" "$BATS_TEST_TMPDIR" >"$BATS_TEST_TMPDIR/bin/apt-get"
    run bash -c '. "$SOURCE/tools/packages.sh"; need_packages alpha </dev/null'
    cat "$BATS_TEST_TMPDIR/calls"
    [ "$status" = 0 ]
    [ "$(grep -c " install " "$BATS_TEST_TMPDIR/calls")" = 3 ]
    [ "$(grep -c " update$" "$BATS_TEST_TMPDIR/calls")" = 1 ]
}

@test "packages: apt-get is not called if nothing is missing" {
    install_stubs 0
    run bash -c '. "$SOURCE/tools/packages.sh"; need_packages gcc make </dev/null'
    [ "$status" = 0 ]
    [ -z "$output" ]
    [ ! -s "$BATS_TEST_TMPDIR/calls" ]
}

@test "tap.sh: a cmocka skip becomes a TAP skip; failures and the exit status are kept" {
    run -3 "$SOURCE/tools/tap.sh" sh -c 'echo "not ok 1 # SKIP x"; echo "not ok 2 - y"; exit 3'
    [ "$output" = $'ok 1 - x # SKIP\nnot ok 2 - y' ]
}

@test "without dpkg, ./run names every missing dependency" {
    mkdir "$BATS_TEST_TMPDIR/bin"
    cd "$BATS_TEST_TMPDIR/bin"
    ln -s "$(command -v dirname)" "$(command -v meson)" .
    printf '#!/bin/sh\n[ "$2" != libpq ] && [ "$2" != hiredis ]\n' >pkg-config
    chmod +x pkg-config

    run env PATH="$PWD" "$SOURCE/run" --version
    [ "$status" = 125 ]
    [[ $output == *"program ninja"*"files of hiredis"*"files of libpq"* ]]
    [[ $output != *meson* && $output != *jansson* ]]
}
