#!/usr/bin/env bash
# Runs luacheck on the Redis and Redlock scripts and prints TAP. Scripts are checked after
# preprocessing, so line numbers refer to the output of `embed.py --print SCRIPT`.
set -uo pipefail
cd "$(dirname "$0")/../../.." || exit 1

if ! command -v luacheck >/dev/null; then
    echo '1..0 # SKIP luacheck is not installed'
    exit 0
fi

# SCRIPT
check_script() {
    python3 src/net/resp/embed.py --print "$1" |
        luacheck - --filename "$1" --no-config --formatter plain --codes --std lua51 \
            --no-max-line-length --read-globals redis KEYS ARGV
}

count=0
for script in src/backends/*/lua/*.lua; do
    # An included file is checked as part of the scripts that include it.
    if grep -qF -- "--@include ${script##*/}" "${script%/*}"/*.lua; then
        continue
    fi

    count=$((count + 1))
    if warnings=$(check_script "$script" 2>&1); then
        echo "ok $count - $script"
    else
        echo "not ok $count - $script"
        echo "# ${warnings//$'\n'/$'\n'# }"
    fi
done
echo "1..$count"
