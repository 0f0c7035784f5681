# Builds pawl with other compilers and C libraries. SOURCE is meson's source directory.
# Marks: full early

bats_require_minimum_version 1.5.0

setup() {
    unset CFLAGS LD_LIBRARY_PATH
    cd "$BATS_TEST_TMPDIR"
    mkdir -m 700 locks
}

assert_command_locks() {
    run -0 build/cli/pawl run -u file:locks job -- build/cli/pawl who -u file:locks job
    [[ $output == *job* ]]
}

# Debian has no musl builds of pawl's dependencies, so this builds them from its source packages.
make_musl_sysroot() {
    local name
    . "$SOURCE/tools/packages.sh"
    apt_get_debian13 deb-src source --download-only cmocka jansson
    for name in cmocka jansson; do
        mkdir "$name"
        tar -xf "$name"_*.orig.tar.?z -C "$name" --strip-components 1
        cmake -G Ninja -S "$name" -B "$name/build" -DCMAKE_INSTALL_PREFIX="$PWD/sysroot" \
            -DCMAKE_INSTALL_LIBDIR=lib -DBUILD_SHARED_LIBS=OFF -DWITH_EXAMPLES=OFF \
            -DJANSSON_BUILD_DOCS=OFF -DJANSSON_WITHOUT_TESTS=ON -DJANSSON_EXAMPLES=OFF
        ninja -C "$name/build" install
    done
    ln -s -t sysroot/include /usr/include/{linux,asm-generic,hiredis,postgresql/*.h} \
        "/usr/include/$(gcc -print-multiarch)/asm"

    # The contract programs refer to these libraries, but never call them for file: and mem:.
    for name in hiredis libpq; do
        printf '%s\n' "Name: $name" 'Description: headers only' 'Version: 99' \
            'Libs: -static -Wl,--unresolved-symbols=ignore-all' >"sysroot/lib/pkgconfig/$name.pc"
    done
}

@test "clang builds the library, the modules and the command without warnings" {
    CC=clang meson setup build "$SOURCE" -Dwerror=true -Dtests=none -Dbuildtype=debug
    ninja -C build
    assert_command_locks
}

@test "musl builds without warnings and passes the contracts of the local backends" {
    export CC=musl-gcc
    make_musl_sysroot
    CFLAGS="-isystem $PWD/sysroot/include" PKG_CONFIG_LIBDIR=$PWD/sysroot/lib/pkgconfig \
        meson setup build "$SOURCE" -Dwerror=true -Dtests=quick -Dbackends= -Db_pie=false
    ninja -k 0 -C build cli/pawl tests/c/contract/{contract,calls}
    readelf -l build/cli/pawl | grep ld-musl

    assert_command_locks
    for backend in file mem; do
        build/tests/c/contract/contract "$backend"
        build/tests/c/contract/calls "$backend"
    done
}
