#!/bin/sh
# Prints the address of the leader, and a new line whenever it changes.
#
#   follower.sh LOCKS NAME
#
# Each candidate publishes its address as the label of the lock:
#
#   pawl run -u LOCKS --repeat --label 10.0.0.7:8080 NAME -- ./serve
#
# The line is "none" while there is no leader or the service is unreachable. A new leader may not
# accept connections yet, so retry them.
set -eu
"${PAWL:-pawl}" watch --json -u "$1" "$2" |
    jq --unbuffered -r '.holders[0].label // "none"' |
    while read -r address; do
        # watch also reports changes among the waiting candidates.
        [ "$address" = "${previous-}" ] || printf '%s\n' "$address"
        previous=$address
    done
