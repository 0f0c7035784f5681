#!/bin/bash
# latest.sh BUILD_DIR [SERVICE...]: implements ./check --latest.
#
# Runs the contract, fence, permission and doctor tests against the newest version of each service:
# redis, valkey, postgresql, mysql, etcd and kubernetes. The system's own servers are not replaced.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

build_dir=$1
shift
[ $# -gt 0 ] || set -- redis valkey postgresql mysql etcd kubernetes

redis_tests=(faults/redis/test_{access,errors,shared,tokens,cluster}.py faults/redlock/test_doctor.py
    command/{doctor.bats,test_doctor_redis.py,test_redis_restricted.py,redis_cluster.bats}
    --backend redis --backend redlock -n 2)

# Each use_SERVICE function installs the service, links its programs into $bin and sets $tests
# to pytest's arguments. The contract tests always run.
use_redis() {
    prefix=$(conda_packages redis8 redis-server=8)
    ln -s -t "$bin" "$prefix"/bin/redis-{server,cli}
    ln -s redis-server "$bin/redis-sentinel"
    redis-server --version | grep -F ' v=8.'
    tests=("${redis_tests[@]}")
}

use_valkey() {
    prefix=$(conda_packages valkey9 valkey-server=9)
    ln -s "$prefix/bin/valkey-server" "$bin/redis-server"
    ln -s redis-server "$bin/redis-sentinel"
    redis-server --version | grep -F ' v=9.'
    # The preloaded library cannot shift Valkey's clock.
    tests=("${redis_tests[@]}" -k 'not test_clock_steps_matter_only_when_reseeding')
}

use_postgresql() {
    # Under root the server runs as the user postgres, which may be unable to enter the source tree.
    temporary=$(mktemp -d)
    trap 'rm -rf "$temporary"' EXIT
    prefix=$(conda_root=$temporary/build-conda conda_packages postgresql18 postgresql=18)
    chmod -R a+rX "$temporary"

    ln -s -t "$bin" "$prefix"/bin/{openssl,psql,pg_*} # The system's openssl cannot use these libraries.
    link_libpq "$prefix" "$bin"
    export PAWL_TEST_PG_BINDIR=$prefix/bin LD_LIBRARY_PATH=$bin
    "$prefix/bin/postgres" --version | grep -F ' 18.'
    ldd "$build_dir/src/backends/postgresql/pawl-postgresql.so" | grep -qF "$bin/libpq.so.5"
    tests=(faults/postgresql/test_{connect,listing,tokens,fence,install,protect,pipeline,pooler}.py
        faults/libpq command/{doctor_postgresql,postgresql_schema}.bats --backend postgresql -n 2)
}

use_mysql() {
    prefix=$(conda_packages mysql mysql-server=9)
    export PAWL_TEST_MYSQL_BINDIR=$prefix/bin
    "$prefix/bin/mysqld" --version | grep -F ' Ver 9.'
    tests=(faults/mysql faults/test_batches.py command/mysql.bats --backend mysql -n 2)
}

use_etcd() {
    prefix=$PWD/build-latest/etcd-packages
    if [ ! -x "$prefix/usr/bin/etcd" ]; then
        mkdir -p "$prefix"
        (cd "$prefix" && apt_get_debian13 deb download etcd-client etcd-server)
        for package in "$prefix"/*.deb; do dpkg -x "$package" "$prefix"; done
    fi
    ln -s -t "$bin" "$prefix"/usr/bin/*
    etcd --version | grep -F 'etcd Version: 3.5.'
    tests=(faults/etcd/test_access.py command/{etcd_auth.bats,test_doctor_etcd.py} --backend etcd -n 2)
}

use_kubernetes() {
    prefix=$(conda_packages kubernetes kubernetes-{server,client}=1.34)
    ln -s -t "$bin" "$prefix"/bin/{kube-apiserver,kube-scheduler,kubectl}
    kube-apiserver --version | grep -F ' v1.34.'
    tests=(faults/test_{fences,logins,lost_replies,many_locks,outages,sets,tokens,waiters}.py
        faults/kubernetes command/kubernetes.bats --backend kubernetes -n 3)
}

test_service() {
    local service=$1 bin=$PWD/build-latest/$1
    rm -rf "$bin"
    mkdir -p "$bin"
    PATH=$bin:$PATH
    "use_$service"

    cd tests
    PAWL_BUILD=../$build_dir timeout --foreground -k 60 "${CHECK_LIMIT:-3600}" \
        harness/run -q --slow -m 'not (contract and slow)' --summary "$bin/summary" c/contract \
        "${tests[@]}" </dev/null
}

if ! command -v micromamba >/dev/null; then
    say "check: --latest needs micromamba to install servers from conda-forge; add it to PATH"
    exit 1
fi

summaries=()
for service; do
    summaries+=("build-latest/$service/summary")
    test_service "$service" 2>&1 | sed -u "s/^/[$service] /" &
done
wait

add_summaries "${summaries[@]}" | tee build-latest/summary
grep -q ' 0 failed' build-latest/summary
