#!/bin/sh
# Appends a line to a file that several machines write.
#
#   shared_file.sh LOCKS DIRECTORY LINE
#
# Readers run `pawl guard get dir:DIRECTORY list` without a lock and always get a complete version.
# The guard rejects a stale writer, which would otherwise erase the lines that others have added.
set -eu
: "${PAWL:=pawl}"
export PAWL LINE="$3" GUARD="dir:$2"
exec "$PAWL" run -u "$1" --seal "$GUARD#list" list -- sh -ec '
    # A pipe would store the new line alone if the read failed.
    draft=$(mktemp)
    trap "rm -f \"\$draft\"" EXIT
    "$PAWL" guard get "$GUARD" list >"$draft"
    printf "%s\n" "$LINE" >>"$draft"
    "$PAWL" guard put "$GUARD" list <"$draft"'
