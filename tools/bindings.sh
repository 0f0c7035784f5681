#!/bin/bash
# bindings.sh BUILD_DIR NAME[-RUNTIME]...: implements ./check bindings.
#
# Runs each bindings/NAME/check in its directory, with its own servers and this environment:
#   PAWL_TEST_REDIS, PAWL_TEST_REDLOCK, PAWL_TEST_POSTGRESQL, PAWL_TEST_ETCD   initialized services
#   PAWL_TEST_REDIS_CLUSTER      redis://HOST:PORT, one node of a cluster
#                                It and PAWL_TEST_REDIS close a connection instead of sending a reply
#                                of over 4 MB. Tests lose replies in that way.
#   PAWL_TEST_MYSQL              mysql://USER:PASSWORD@HOST:PORT/DATABASE, an initialized MariaDB database
#   PAWL_TEST_FULL               set by --full, which also tests the heavy frameworks
#   PAWL_TEST_RUNTIME            bun, deno, or a version that is first in PATH; empty by default
#                                latest selects the newest database libraries.
#                                windows is set by tests/windows/run, and scale and targets by tests/go/run.
#   PAWL_BIN, PAWL_WITH_SERVERS  the command, and tests/harness/with-servers
#   PAWL_TIES                    bindings/common/ties
#   PAWL_TEST_OUT                build-bindings/NAME, for build products and JUnit reports (*.xml)
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

export PAWL_BUILD=$PWD/$1 PAWL_BIN=$PWD/$1/cli/pawl PAWL_WITH_SERVERS=$PWD/tests/harness/with-servers
export PAWL_TIES=$PWD/bindings/common/ties
shift

with_servers=("$PAWL_WITH_SERVERS" redis redis_cluster redlock postgresql etcd mysql --)
# shellcheck disable=SC2016 # with-servers sets the variables
initialize='"$PAWL_BIN" init "$PAWL_TEST_POSTGRESQL" && "$PAWL_BIN" init "$PAWL_TEST_REDLOCK" &&
    "$PAWL_BIN" init "$PAWL_TEST_MYSQL" &&
    for node in "$PAWL_TEST_REDIS" $(redis-cli -u "$PAWL_TEST_REDIS_CLUSTER" cluster nodes |
        sed -E "s|[^ ]* ([^@]*)@.*|redis://\1|"); do
        redis-cli -u "$node" config set client-output-buffer-limit "normal 4mb 0 0" >/dev/null
    done'

# NAME[-RUNTIME]: a version of a runtime comes from conda-forge.
check_binding() (
    language=${1%%-*}
    export PAWL_TEST_RUNTIME=${1:${#language}+1}
    version=$PAWL_TEST_RUNTIME
    [ "$1" != python-latest ] || version=3.14 # pip would silently pick releases for an old Python
    if [[ $version == [0-9]* ]]; then
        declare -A package=([python]=python [node]=nodejs [java]=openjdk [go]=go)
        if ! prefix=$(conda_packages "$language-$version" "${package[$language]}=$version"); then
            say "check: cannot install $1 from conda-forge; check that micromamba is in PATH"
            exit 1
        fi
        PATH=$prefix/bin:$PATH
        [ "$language" != java ] || export JAVA_HOME=$prefix/lib/jvm
    fi

    # shellcheck disable=SC2046 # a list of names
    need_packages $(toolchain_packages "$language") || exit
    [ "$language" != go ] || pkg-config --exists sqlite3 || need_packages libsqlite3-dev || exit
    [ "$language" != go ] || ./setup go || exit

    script=./check
    [ "$PAWL_TEST_RUNTIME" != windows ] || [ "$language" = go ] || script=./check-windows
    env -C "bindings/$language" timeout --foreground -k 60 "${CHECK_LIMIT:-3600}" \
        "$PWD/tests/harness/isolate" "${with_servers[@]}" sh -c "$initialize && $script" </dev/null
)

# The runtimes leave files in the temporary directory. A server may run as another user.
TMPDIR=$(mktemp -d)
trap 'rm -rf "$TMPDIR"' EXIT
chmod 1777 "$TMPDIR"
export TMPDIR MAVEN_OPTS="-Duser.home=$HOME ${MAVEN_OPTS:-}" # isolate changes the passwd entry

[[ $1 == *-windows || $* =~ ^go[^\ ]*$ ]] || bindings/build-libpawl >/dev/null
summaries=()
for name; do
    export PAWL_TEST_OUT=$PWD/build-bindings/$name
    summaries+=("$PAWL_TEST_OUT/summary")
    mkdir -p "$PAWL_TEST_OUT"
    rm -f "$PAWL_TEST_OUT"/{*.xml,summary}

    say "check: testing bindings/$name"
    status=0
    check_binding "$name" || status=$?
    python3 tools/junit_summary.py "$PAWL_TEST_OUT" "$status" >"$PAWL_TEST_OUT/summary"
    say "check: bindings/$name: $(cat "$PAWL_TEST_OUT/summary")"
done

add_summaries "${summaries[@]}" | tee build-bindings/summary
grep -q ' 0 failed' build-bindings/summary
