# Prepares the environment of tools/bindings.sh for tests under Wine, which cannot wait for a Linux
# program. This file is sourced by check-windows.
# shellcheck shell=bash

work=$PAWL_TEST_OUT/work
dist=$(realpath ../../dist)
rm -rf "$work"
mkdir "$work"

python3 -m zipfile --extract "$dist"/pawl-*-windows-x86_64.zip "$work"
mv "$work"/pawl-*/bin "$work"
cp "$PAWL_WINDOWS/ucrtbase.dll" "$work/bin"
export PAWL_BIN=Z:$work/bin/pawl.exe

# PAWL_TIES becomes a file with the output of that script. The tests use its services in turn.
(
    # shellcheck disable=SC2317 # the script calls it
    pawl_exe() { wine "$PAWL_TEST_OUT/work/bin/pawl.exe" "${@/#file:/file:Z:}"; }
    export -f pawl_exe
    PAWL_BIN=pawl_exe "$PAWL_TIES" "$work" >"$work/ties"
)
sed -i 's/file:/file:Z:/g' "$work/ties"
export PAWL_TIES=Z:$work/ties
