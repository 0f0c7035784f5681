#!/bin/sh
# Removes pawl's lock files in DIR that are free and have been unused for MINUTES (default: 30 days).
#
#   collect-locks.sh DIR [MINUTES]
#
# This is safe while jobs run. The script locks each file and checks that the path still refers to
# it. Waiters detect the removal and create a new file. The token counter is a separate file and is
# kept. A concurrent `pawl run -n` may briefly find its lock busy.
set -u
dir=${1:?usage: collect-locks.sh DIR [MINUTES]}
find "$dir" -maxdepth 1 -type f ! -name '.*' -mmin "+${2:-43200}" -exec sh -c '
    for file; do
        {
            flock -n 9 && [ /dev/fd/9 -ef "$file" ] && [ "$(head -n 1 <&9 | tr -d "\0")" = "pawl lock 1" ] && rm -- "$file"
        } 9<"$file"
    done
    true' sh {} +
