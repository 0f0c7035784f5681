#!/bin/bash
# Usage: tools/fuzz.sh SECONDS (called by ./check --fuzz)
#
# Runs each fuzz target for SECONDS under libFuzzer, ASan and UBSan. Failing inputs are saved in
# build-fuzz/found, and inputs that reach new code in build-fuzz/corpus.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh
seconds=$1
export CC=clang UBSAN_OPTIONS=halt_on_error=1:print_stacktrace=1

build "$PWD/build-fuzz" -Dfuzz=true -Dbuildtype=debugoptimized -Db_sanitize=address,undefined \
    -Db_lundef=false -Dc_args=-fsanitize=fuzzer-no-link

targets=0 failures=0
for target in build-fuzz/tests/c/fuzz/fuzz_*; do
    [[ -f $target && -x $target ]] || continue
    name=${target##*/fuzz_}
    log=build-fuzz/$name.log
    targets=$((targets + 1))
    mkdir -p build-fuzz/found "build-fuzz/corpus/$name"

    if "$target" -max_total_time="$seconds" -timeout=10 -rss_limit_mb=4096 -close_fd_mask=2 \
        -max_len=4096 -print_final_stats=1 -artifact_prefix="build-fuzz/found/$name-" \
        "build-fuzz/corpus/$name" "tests/c/fuzz/corpus/$name" >"$log" 2>&1 </dev/null; then
        echo "ok $name: $(sed -n 's/stat::number_of_executed_units: *//p' "$log") inputs"
    else
        failures=$((failures + 1))
        grep -v '^#[0-9]' "$log" | tail -n 40
        echo "not ok $name"
    fi
done

[ "$targets" -gt 0 ] || say "fuzz: no target was built"
[[ $targets -gt 0 && $failures = 0 ]]
