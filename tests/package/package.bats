# Checks the installed files, pkg-config data, exported symbols and library dependencies.
# BUILD is meson's build directory, SOURCE its source directory.

setup_file() {
    export ROOT="$BATS_FILE_TMPDIR/root"
    DESTDIR="$ROOT" meson install -C "$BUILD" --no-rebuild >"$BATS_FILE_TMPDIR/install.log" 2>&1
    PC=$(find "$ROOT" -name libpawl.pc)
    PREFIX="$ROOT$(sed -n 's/^prefix=//p' "$PC")"
    LIB=$(dirname "$(find "$ROOT" -name libpawl.so)")
    export PC PREFIX LIB
    export PKG_CONFIG_PATH="${PC%/*}" PKG_CONFIG_SYSROOT_DIR="$ROOT" LD_LIBRARY_PATH="$LIB"
}

@test "install: the commands, the library and only the public headers are installed" {
    [ -x "$PREFIX/bin/pawl" ]
    [ -f "$PREFIX/include/pawl.h" ]
    [ -f "$PREFIX/include/pawl_fence.h" ]
    [ -f "$LIB/libpawl.so.1" ]
    [ -z "$(find "$ROOT" -name '*.a' -o -path '*internal*' -o -name '*private*')" ]
}

@test "install: the library finds its modules in the pawl/ subdirectory" {
    for module in "$BUILD"/src/backends/*/pawl-*.so; do
        [ -e "$module" ] || skip "this build has no modules"
        [ -f "$LIB/pawl/$(basename "$module")" ]
    done
    run "$PREFIX/bin/pawl" version
    echo "$output"
    [ "$status" = 0 ]
    for module in "$LIB"/pawl/pawl-*.so; do
        [ -e "$module" ] || skip "this build has no modules"
        name=${module##*/pawl-}
        [[ " $output " == *" ${name%.so}"[\ \;,]* ]]
    done
}

@test "pkg-config: its flags build a working C program" {
    cat >"$BATS_TEST_TMPDIR/a.c" <<'EOF'
#include <pawl.h>
#include <stdio.h>
int main(void) { return puts(pawl_version()) < 0; }
EOF
    run pkg-config --print-errors --cflags --libs libpawl
    [ "$status" = 0 ]
    # shellcheck disable=SC2046,SC2086
    cc ${CFLAGS:-} -std=c11 -Wall -Wextra -Wpedantic -Werror -o "$BATS_TEST_TMPDIR/a" "$BATS_TEST_TMPDIR/a.c" $(pkg-config --cflags --libs libpawl)
    run "$BATS_TEST_TMPDIR/a"
    echo "$output"
    [[ "$output" == "$(pkg-config --modversion libpawl) "* ]]
}

@test "libpawl(3) leads to every installed header, and its example works" {
    cd "$BATS_TEST_TMPDIR"
    page=$PREFIX/share/man/man3/libpawl.3
    for header in "$PREFIX"/include/*; do grep -qx ".It In ${header##*/}" "$page"; done

    sed -n '/^\.Bd/,/^\.Ed/{/^\./!p}' "$page" | sed 's/"file:"/"file:."/' >a.c
    # shellcheck disable=SC2046,SC2086
    cc ${CFLAGS:-} -std=c11 -Wall -Wextra -Wpedantic -Werror a.c $(pkg-config --cflags --libs libpawl)
    ./a.out
    [ "$(cat balance)" = 2500 ]
}

@test "CMake: the project in docs/installing.md builds a working program" {
    command -v cmake || skip "needs cmake, which ./check --full installs"
    cd "$BATS_TEST_TMPDIR"
    sed -n '/^```cmake/,/^```$/{/^```/!p}' "$SOURCE/docs/installing.md" >CMakeLists.txt
    cat >app.c <<'EOF'
#include <pawl.h>
#include <stdio.h>
int main(void) { return puts(pawl_version()) < 0; }
EOF
    cmake -G Ninja -S . -B build
    cmake --build build
    [[ $(build/app) == "$(pkg-config --modversion libpawl) "* ]]
}

@test "symbols: libpawl.so exports only versioned pawl_ symbols" {
    run bash -c 'nm -D --defined-only "$LIB/libpawl.so.1" | awk "\$2 != \"A\" { print \$3 }"'
    echo "$output"
    [ -n "$output" ]
    ! grep -v '^pawl_[a-z_]*@@LIBPAWL_\(1\|PRIVATE\)$' <<<"$output" || return 1
}

assert_exports_match_headers() { # LIBRARY SYMBOL_VERSION HEADER...
    local library=$1 version=$2
    shift 2
    sed -e 's,/\*.*\*/,,' -e /^typedef/d "$@" | grep -o '\bpawl_[a-z_]*(' | tr -d '(' | sort -u >"$BATS_TEST_TMPDIR/declared"
    nm -D --defined-only "$library" | sed -n "s/.* \(pawl_[a-z_]*\)@@$version$/\1/p" | sort -u >"$BATS_TEST_TMPDIR/exported"
    run diff "$BATS_TEST_TMPDIR/declared" "$BATS_TEST_TMPDIR/exported"
    echo "$output"
    [ "$status" = 0 ]
}

@test "symbols: the libraries export exactly the functions in their headers" {
    assert_exports_match_headers "$LIB/libpawl.so.1" LIBPAWL_1 "$PREFIX"/include/*.h
    assert_exports_match_headers "$LIB/libpawl.so.1" LIBPAWL_PRIVATE "$SOURCE/src/pawl_private.h"
}

@test "symbols: modules export only their descriptor" {
    for module in "$LIB"/pawl/pawl-*.so; do
        [ -e "$module" ] || skip "this build has no modules"
        run bash -c "nm -D --defined-only '$module' | awk '{ print \$3 }' | grep -v -e '^__gcov_' -e '^mangle_path$' -e '^\(__odr_asan\.\)\?pawlmodule_[a-z_]*$'"
        echo "$module: $output"
        [ -z "$output" ]
    done
}

@test "libraries: pawl does not link any service's client library" {
    run ldd "$PREFIX/bin/pawl"
    echo "$output"
    [[ "$output" == *libpawl.so.1* ]]
    ! grep -E 'libpq|hiredis|libssl|libcrypto|nghttp2|protobuf|not found' <<<"$output" || return 1

    # Only the command needs jansson.
    run ldd "$LIB/libpawl.so"
    [[ "$output" == *libc.so* && "$output" != *jansson* ]]
}

@test "the soname is libpawl.so.1" {
    run readelf -d "$LIB/libpawl.so"
    [[ "$output" == *"soname: [libpawl.so.1]"* ]]
}

@test "installed binaries are hardened" {
    for binary in "$PREFIX/bin/pawl" "$LIB/libpawl.so" "$LIB"/pawl/pawl-*.so; do
        echo "$binary"
        run readelf --wide --file-header --segments --dynamic --dyn-syms "$binary"
        grep -q 'Type: *DYN' <<<"$output"
        grep -q 'GNU_RELRO' <<<"$output"
        grep -q 'BIND_NOW' <<<"$output"
        grep -q 'GNU_STACK.* RW ' <<<"$output"
        grep -q '__stack_chk_fail' <<<"$output"
        if grep -q -e '-O[23s]' "$BUILD/build.ninja" && ! grep -q -e '-fsanitize' "$BUILD/build.ninja"; then
            grep -q 'printf_chk' <<<"$output"
        fi
    done
}
