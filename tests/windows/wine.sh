# The Wine prefix of ./check windows. This file is sourced in the root of the source tree.
# shellcheck shell=bash
. tools/packages.sh

# Wine 8 and JDK 21 fail together inside SecureRandom, and so do Wine 10 and JDK 17.
jdk_version=21
[[ $(wine --version 2>/dev/null) != wine-8.* ]] || jdk_version=17

# CPython, Node.js, the JDK and Microsoft's C library, all built for Windows.
if ! PAWL_WINDOWS=$(conda_packages windows --platform win-64 python=3.12 nodejs=22 "openjdk=$jdk_version" ucrt); then
    say "check: cannot install the runtimes for Windows from conda-forge; check that micromamba is in PATH"
    exit 1
fi

# Wine loads Microsoft's C library only from the directory of the program. Its own is more lenient.
use_microsoft_libc() { # DIRECTORY
    cp -u "$PAWL_WINDOWS"/{ucrtbase,vcruntime140,vcruntime140_1,msvcp140}.dll "$1"
}

# Python's platform.uname() would crash in the wbemprox of Wine 8.
export PAWL_WINDOWS LC_ALL=C.UTF-8 WINEDEBUG=-all WINEPREFIX=$PWD/build-windows/prefix
export WINEDLLOVERRIDES='mscoree,mshtml,wbemprox,winemenubuilder.exe=;ucrtbase=n,b'
unset SSL_CERT_FILE SSL_CERT_DIR # These are paths of Linux, which pawl refuses.
export WINEPATH="Z:$PAWL_WINDOWS;Z:$PAWL_WINDOWS/Library/bin;Z:$PAWL_WINDOWS/Library/lib/jvm/bin"

# Debian's Wine finds its server through TMPDIR, which the tests change. A second server would not
# see the locks of the first.
mkdir -p build-windows/{path,tmp}
for program in wine wineserver; do
    printf '#!/bin/bash\nTMPDIR=%q exec %q "$@"\n' "$PWD/build-windows/tmp" \
        "$(PATH=${PATH#"$PWD/build-windows/path:"} command -v $program)" >build-windows/path/$program
    chmod +x build-windows/path/$program
done
PATH=$PWD/build-windows/path:$PATH

# Starts Wine's services, which would otherwise inherit the output of the first test. They get a
# user whose name has a space and a letter that is outside the ANSI code page.
start_wine() {
    export USER='Zoë Łukasz'
    mkdir -p "$WINEPREFIX"
    use_microsoft_libc "$PAWL_WINDOWS/Library/lib/jvm/bin"
    wine winecfg -v win10
    add_drive n network
    add_drive r floppy
    wineserver --kill && wineserver --wait # It reads the drives only when it starts.
    wineserver --persistent
    wine cmd /c exit
    add_process_prng
} </dev/null >build-windows/wine.log 2>&1

add_drive() { # LETTER TYPE
    ln -sfn "$PWD/build-windows/tmp" "$WINEPREFIX/dosdevices/$1:"
    wine reg add 'HKLM\Software\Wine\Drives' /f /v "$1:" /d "$2"
}

# Programs in Rust and Go, such as mypy's parser and esbuild, need a function that Wine 8 lacks. Its
# predecessor, RtlGenRandom, does the same.
add_process_prng() {
    local library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [ ! -e "$library" ] || return 0
    cat >build-windows/random.c <<'END'
unsigned char SystemFunction036(void *buffer, unsigned long size);
__declspec(dllexport) int ProcessPrng(void *buffer, unsigned long size) {
    return SystemFunction036(buffer, size);
}
END
    build-release/x86_64-windows-gnu/bin/cc -shared build-windows/random.c -ladvapi32 -o "$library"
}

stop_wine() { wineserver --kill || true; }
