#!/bin/bash
# Usage: tools.sh clang-format|shellcheck
# Runs one external checker over the source tree.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

skip() {
    echo "1..0 # SKIP $1"
    exit 0
}

check_format() {
    find bindings/common bindings/node/src bindings/python/native cli examples include lab src tests \( -name '*.[ch]' -o -name '*.[ch]pp' \) \
        -exec clang-format --dry-run --Werror {} +
}

check_shell() {
    find .ci bench bindings/*/check bindings/link-module bindings/node/{build,headers,package} bindings/{go,java,python}/package bindings/java/build-native check release run completions examples models tests tools \
        -name corpus -prune -o -type f \
        \( -name '*.sh' -o -name '*.bash' -o -name build -o -name run -o -name check -o -name with-libpq \
        -o -name release -o -name use-here -o -name package -o -name headers -o -name link-module -o -name build-native \) \
        -exec shellcheck --external-sources --severity=warning {} + &&
        find tests -name '*.bats' -exec shellcheck --severity=error {} +
}

command -v "$1" >/dev/null || skip "$1 is not installed"
if [ "$1" = clang-format ] && [[ $(clang-format --version) != *"version 14."* ]]; then
    skip "clang-format 14 defines the layout, and other versions differ"
fi

echo 1..1
case $1 in
clang-format) check_format >&2 ;;
shellcheck) check_shell >&2 ;;
esac
echo "ok 1 - $1 accepts all files"
