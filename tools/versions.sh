#!/bin/bash
# versions.sh latest|oldest BUILD_DIR [SERVICE...]: implements ./check --latest and --oldest.
#
# Runs tests against other versions of each service. The system's own servers are not replaced.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

edge=$1 build_dir=$2
shift 2
if [ $# = 0 ]; then
    set -- kubernetes mysql postgresql redis etcd # the slowest first
    [ "$edge" = oldest ] || set -- "$@" valkey libmariadb
fi

# --- installing: use_SERVICE VERSION links the programs into $bin ---

use_redis() {
    prefix=$(conda_packages "redis-$1" "redis-server=$1")
    ln -sf -t "$bin" "$prefix"/bin/redis-{server,cli}
    redis-server --version | grep -F " v=$1."
    backends=(--backend redis --backend redlock)
}

use_valkey() {
    prefix=$(conda_packages "valkey-$1" "valkey-server=$1")
    ln -sf "$prefix/bin/valkey-server" "$bin/redis-server"
    redis-server --version | grep -F " v=$1."
    backends=(--backend redis --backend redlock)
}

use_postgresql() {
    backends+=(--backend postgresql-leases)
    # Under root the server runs as the user postgres, which may be unable to enter the source tree.
    prefix=$(conda_root=$temporary/build-conda conda_packages "postgresql-$1" "postgresql=$1")
    chmod -R a+rX "$temporary"
    export PAWL_TEST_PG_BINDIR=$prefix/bin
    "$prefix/bin/postgres" --version | grep -F " $1."
}

use_mysql() { # VERSION [PACKAGE]
    prefix=$(conda_packages "mysql-$1" "${2:-mysql-server}=$1")
    export PAWL_TEST_MYSQL_BINDIR=$prefix/bin
    "$prefix/bin/mysqld" --version | grep -F " Ver $1."
}

use_etcd() {
    prefix=$(conda_packages "etcd-$1" "etcd=$1")
    ln -sf -t "$bin" "$prefix"/bin/etcd*
    etcd --version | grep -F "etcd Version: $1."
}

use_kubernetes() {
    prefix=$(conda_packages "kubernetes-$1" kubernetes-{server,client}="$1")
    ln -sf -t "$bin" "$prefix"/bin/{kube-apiserver,kube-scheduler,kubectl}
    kube-apiserver --version | grep -F " v$1."
}

# --- running ---

run_tests() { # PYTEST_ARGUMENT...
    summaries+=("$bin/summary${#summaries[@]}")
    # The summary records failures, and a missing summary counts as one.
    PAWL_BUILD=../$build_dir env -C tests timeout --foreground -k 60 "${CHECK_LIMIT:-3600}" \
        harness/run -q --slow -n 2 --summary "${summaries[-1]}" "${backends[@]}" "$@" </dev/null ||
        true
}

test_contract() { # [PYTEST_ARGUMENT...]
    run_tests -m 'not (contract and slow)' c/contract \
        faults/test_versions.py::test_hold_excludes_a_waiter_for_several_ttls "$@"
}

test_batches_and_fences() { # KEYWORDS
    run_tests faults/{test_batches.py,test_fences.py,test_upgrades.py,fencing} -k "$1"
}

test_refusal() { # VERSION [PACKAGE]
    "use_$service" "$@"
    PAWL_TEST_TOO_OLD=$1 run_tests faults/test_versions.py -k test_too_old -n 0
}

# --- the minimums of src/base/server_version.h; conda-forge has no MariaDB or older Redis ---

oldest_redis() {
    use_redis 6.2
    # The harness needs options of Redis 7 to start a cluster.
    test_contract faults/redis/test_sentinel.py -k 'not redis-cluster and not redis-spread'
    test_batches_and_fences '(redis or redlock or rule) and not cluster'
}

oldest_postgresql() {
    use_postgresql 12
    test_contract faults/postgresql/test_{fence,install,protect,leases,lease_races}.py
    test_batches_and_fences 'postgresql or serializable'
    test_refusal 11
}

oldest_mysql() {
    use_mysql 8.0
    test_contract
    test_batches_and_fences 'mysql and not fencing'
    PAWL_TEST_FULL=1 run_tests faults/fencing -k 'mysql and not mariadb'
    test_refusal 5.7 mysql
}

oldest_etcd() {
    use_etcd 3.4
    test_contract
    test_batches_and_fences etcd
    test_refusal 3.3
    test_refusal 3.2
}

oldest_kubernetes() {
    use_kubernetes 1.25
    test_contract faults/test_fences.py -k kubernetes
    test_refusal 1.24
}

# --- the newest versions ---

redis_tests=(faults/redis/test_{access,errors,shared,tokens,cluster,doctor,restricted}.py
    faults/test_readers.py faults/redis/cluster.bats faults/redlock/test_doctor.py command/doctor.bats)

latest_redis() {
    use_redis 8
    test_contract "${redis_tests[@]}"
}

latest_valkey() {
    use_valkey 9
    # The preloaded library cannot shift Valkey's clock.
    test_contract "${redis_tests[@]}" -k 'not test_clock_steps_matter_only_when_reseeding'
}

latest_postgresql() {
    use_postgresql 18
    ln -s -t "$bin" "$prefix"/bin/{openssl,psql,pg_*} # The system's openssl cannot use these libraries.
    link_libpq "$prefix" "$bin"
    export LD_LIBRARY_PATH=$bin
    ldd "$build_dir/src/backends/postgresql/pawl-postgresql.so" | grep -qF "$bin/libpq.so.5"
    test_contract faults/postgresql/test_{connect,listing,tokens,fence,install,protect,pipeline,pooler}.py \
        faults/postgresql/test_lease{s,_races}.py faults/test_trust.py \
        faults/libpq faults/postgresql/{doctor,schema}.bats
    run_tests faults/test_upgrades.py -k postgresql
}

latest_mysql() {
    use_mysql 9
    test_contract faults/mysql faults/test_{batches,lease_rows}.py
    run_tests faults/test_upgrades.py -k mysql
}

# Versions of this client library differ in what they verify. Debian has 3.3 or a later 3.4.
latest_libmariadb() {
    prefix=$(conda_packages libmariadb-3.4.8 mariadb-connector-c=3.4.8)
    test -e "$prefix/lib/mariadb/libmariadb.so.3"
    export LD_LIBRARY_PATH=$prefix/lib/mariadb
    backends=(--backend mysql)
    run_tests faults/test_trust.py -k trusts -n 0
}

latest_etcd() {
    prefix=$PWD/build-latest/etcd-packages
    if [ ! -x "$prefix/usr/bin/etcd" ]; then
        mkdir -p "$prefix"
        (cd "$prefix" && apt_get_debian13 deb download etcd-client etcd-server)
        for package in "$prefix"/*.deb; do dpkg -x "$package" "$prefix"; done
    fi
    ln -s -t "$bin" "$prefix"/usr/bin/*
    etcd --version | grep -F 'etcd Version: 3.5.'
    test_contract faults/etcd/{test_access.py,test_doctor.py,auth.bats}
}

latest_kubernetes() {
    use_kubernetes 1.34
    test_contract faults/test_{copies,fences,formats,logins,lost_replies,many_locks,outages}.py \
        faults/test_{races,sets,tokens,trust,waiters}.py \
        faults/test_slow_starts.py::test_commands_wait_for_a_service_that_wakes_up \
        faults/kubernetes -n 3
}

test_service() {
    local service=$1 bin=$PWD/build-$edge/$1 backends=(--backend "$1") summaries=()
    rm -rf "$bin"
    mkdir -p "$bin"
    PATH=$bin:$PATH
    temporary=$(mktemp -d)
    trap 'rm -rf "$temporary"' EXIT

    "${edge}_$service"
    add_summaries "${summaries[@]}" >"$bin/summary"
}

if ! command -v micromamba >/dev/null; then
    say "check: --$edge needs micromamba to install servers from conda-forge; add it to PATH"
    exit 1
fi

# With all services at once, two cores are so overloaded that requests time out.
summaries=()
for service; do
    while [ "$(jobs -pr | wc -l)" -ge $((2 * $(nproc))) ]; do wait -n || true; done
    summaries+=("build-$edge/$service/summary")
    test_service "$service" 2>&1 | sed -u "s/^/[$service] /" &
done
wait

add_summaries "${summaries[@]}" | tee "build-$edge/summary"
grep -q ' 0 failed' "build-$edge/summary"
