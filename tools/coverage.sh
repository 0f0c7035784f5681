#!/bin/bash
# coverage.sh BUILD_DIR: reports the coverage of src and cli after the tests of ./check --coverage.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
report=$1/coverage
mkdir -p "$report"

# A fork can make a count negative, which gcovr takes for a parse error.
gcovr --gcov-ignore-parse-errors -j "$(nproc)" --filter src/ --filter cli/ \
    --exclude-branches-by-pattern '\s*assert\(.*' \
    --csv "$report/files.csv" --html-details "$report/index.html" "$1"

printf '%-28s %8s %9s\n' DIRECTORY LINES BRANCHES
awk -F , 'NR > 1 {
    sub("/[^/]*$", "", $1)
    lines[$1] += $2; lines_run[$1] += $3; branches[$1] += $5; branches_run[$1] += $6
}
function percent(part, all) { return all ? 100 * part / all : 100 }
END {
    for (d in lines)
        printf "%-28s %7.1f%% %8.1f%%\n", d, percent(lines_run[d], lines[d]),
            percent(branches_run[d], branches[d])
}' "$report/files.csv" | sort
echo "Each line is in $report/index.html."
