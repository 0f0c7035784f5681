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

export PAWL_WINDOWS LC_ALL=C.UTF-8 WINEDEBUG=-all WINEPREFIX=$PWD/build-windows/prefix
export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=;ucrtbase=n,b'
export WINEPATH="Z:$PAWL_WINDOWS;Z:$PAWL_WINDOWS/Library/bin;Z:$PAWL_WINDOWS/Library/lib/jvm/bin"

# Starts Wine's services, which would otherwise inherit the output of the first test. They get a
# user whose name has a space and a letter that is not ASCII.
start_wine() {
    export USER='Zoë Müller'
    mkdir -p "$WINEPREFIX"
    use_microsoft_libc "$PAWL_WINDOWS/Library/lib/jvm/bin"
    wineserver --persistent
    wine winecfg -v win10
} </dev/null >/dev/null 2>&1

stop_wine() { wineserver --kill || true; }
