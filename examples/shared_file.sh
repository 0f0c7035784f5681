#!/bin/sh
# Appends a line to a file that several machines write.
#
#   shared_file.sh LOCKS DIRECTORY LINE
#
# Readers open DIRECTORY/list without a lock and always get a complete version. The fence rejects a
# stale writer, which would otherwise erase the lines that others have added.
set -eu
: "${PAWL:=pawl}"
export LINE="$3" LIST="$2/list"
exec "$PAWL" run -u "$1" --seal "$2" list -- "$PAWL" fence write "$LIST" -- sh -ec '
    [ ! -e "$LIST" ] || cat "$LIST"
    printf "%s\n" "$LINE"'
