#!/bin/bash
# tap.sh PROGRAM [ARGUMENT...]: runs a test program and corrects its TAP output.
# cmocka 1.1 reports a skipped test as "not ok 1 # SKIP name", which meson counts as a failure.
set -o pipefail
"$@" | sed -u -E 's/^not ok ([0-9]+) # SKIP (.*)/ok \1 - \2 # SKIP/'
