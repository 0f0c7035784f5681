#!/bin/bash
# previous.sh REVISION [DEPLOYMENT...] [TORTURE_OPTION...]: implements ./check --previous.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

if ! commit=$(git rev-parse --quiet --verify "$1^{commit}"); then
    say "check: '$1' is not a commit of this clone; name a commit or a tag"
    exit 125
fi
shift

deployments=()
while [[ $# -gt 0 && $1 != -* ]]; do
    deployments+=("$1")
    shift
done
[ -n "${deployments[*]}" ] ||
    deployments=(file redis redlock postgresql postgresql-leases mysql etcd kubernetes)

need_packages "${server_packages[@]}" || exit 125
tree=$PWD/build-previous/$commit
if [ ! -d "$tree" ]; then
    rm -rf "$tree.new"
    mkdir -p "$tree.new"
    git archive "$commit" | tar -x -C "$tree.new"
    mv "$tree.new" "$tree"
fi
(cd "$tree" && build "$tree/build-run" -Dbuildtype=release -Dtests=none) || exit 125

PATH+=:$PWD/build-latest/kubernetes
failed=()
for name in "${deployments[@]}"; do
    status=0
    tests/scenarios/torture/run "$name" --previous "$tree/build-run" --callers 2 "$@" || status=$?
    [[ $status != 2 && $status -lt 128 ]] || exit "$status" # bad arguments, or a signal
    [ "$status" = 0 ] || failed+=("$name")
done

say "check: ${#failed[@]} of ${#deployments[@]} runs with two versions failed${failed:+: ${failed[*]}}"
[ -z "${failed[*]}" ]
