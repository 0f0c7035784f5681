# Tests for pawl doctor on etcd. Each test starts its own clusters on loopback addresses.
# Marks: early
load helper
setup() {
    command -v etcd >/dev/null && command -v etcdctl >/dev/null || skip "etcd is not installed"
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    PAWL=$PAWL_BIN
    pids=()
    export ETCDCTL_API=3
    version=$(etcd --version | sed -n 's/^etcd Version: //p')
    case $version in 3.[0-3].* | 3.4.[0-9] | 3.4.[12][0-9] | 3.4.30 | 3.5.[0-9] | 3.5.1[0-2]) usual="E01 warning" ;; esac
}

teardown() {
    for pid in "${pids[@]}"; do kill -CONT "$pid"; kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
}

# start_cluster N [OPTION...]: sets $url and the arrays address, port and member (process IDs).
# If another process binds one of the ports first, it starts again with new ports.
start_cluster() { for _ in 1 2 3; do try_cluster "$@" && return; done; return 1; }
try_cluster() {
    local n=$1 i peers=() all='' host=${host:-} # By default, each member has its own address.
    shift
    local data=$PWD/cluster${#pids[@]}-m
    port=() member=() url=etcd://
    for ((i = 0; i < n; i++)); do
        port[i]=$(free_port) peers[i]=$(free_port)
        address[i]=${host:-127.0.0.$((i + 1))}
        all+="m$i=http://127.0.0.1:${peers[i]},"
        url+="${address[i]}:${port[i]},"
    done
    url=${url%,}
    for ((i = 0; i < n; i++)); do
        etcd --name "m$i" --data-dir "$data$i" --listen-client-urls "http://${address[i]}:${port[i]},http://127.0.1.$i:${port[i]}" \
            --advertise-client-urls "http://${address[i]}:${port[i]}" --listen-peer-urls "http://127.0.0.1:${peers[i]}" \
            --initial-advertise-peer-urls "http://127.0.0.1:${peers[i]}" --initial-cluster "${all%,}" --log-level error "$@" \
            >/dev/null 2>&1 3>&- &
        member[i]=$!
        pids+=($!)
    done
    for ((i = 0; i < n; i++)); do wait_until 60 ctl "$i" endpoint health || return 1; done
}

ctl() { etcdctl --endpoints "${address[$1]}:${port[$1]}" --command-timeout 30s "${@:2}"; } # MEMBER ARGUMENT...

@test "doctor accepts a healthy cluster, and reports risky settings and failed members" {
    start_cluster 3 --heartbeat-interval 300 --election-timeout 3000
    assert_doctor_finds "etcd: a healthy cluster" "" -w 60s "$url"
    run pawl doctor -w 60s "$url"
    # An old etcd causes a warning, so compare the exit code with this run's findings.
    if grep -q '^warn' <<<"$output"; then [ "$status" = 1 ]; else [ "$status" = 0 ]; fi
    assert_output_contains "        etcdctl role grant-permission locks readwrite --prefix=true /pawl/"
    assert_doctor_finds "etcd: the URL names one of three members" "E04 warning" -w 60s "etcd://127.0.0.1:${port[0]}"
    duplicate_url=etcd://127.0.0.1:${port[0]},127.0.1.0:${port[0]},127.0.0.2:${port[1]}
    assert_doctor_finds "etcd: two addresses of the URL lead to one member" "E04 warning E12 warning" -w 60s "$duplicate_url"
    run -1 pawl doctor -w 60s "$duplicate_url"
    assert_output_contains "E04  endpoints: the URL lists 2 member(s), and the cluster has 3"
    assert_output_contains "E12  independence: 2 of 3 endpoints are the same member"
    assert_doctor_finds "etcd: ttl 3 s, the cluster's minimum is 5 s" "+E06 warning" -w 60s -t 3s "$url"
    assert_doctor_finds "etcd: token=revision" "+E08 warning" -w 60s "$url?token=revision"
    assert_doctor_finds "any: --for correctness without a guard" "C05 unsafe" -w 60s --for correctness "$url"
    kill -KILL "${member[2]}"
    wait_until 60 ctl 0 endpoint health # Wait for a possible leader election.
    assert_doctor_finds "etcd: a member is down" "+E03 warning" -w 60s "$url"
    kill -STOP "${member[1]}"
    run --separate-stderr pawl doctor -w 8s "$url"
    [ "$status" = 2 ] || [ "$status" = 120 ]
    record_doctor_case "etcd: two of three members are down" "exit $status"
}

@test "doctor reports too few members and a full store" {
    start_cluster 1 --quota-backend-bytes 400000
    pawl run -u "$url" warm true
    head -c 100000 /dev/zero | tr '\0' x >value
    fill() { ctl 0 put k <value; ctl 0 alarm list | grep NOSPACE; }
    wait_until 60 fill
    assert_doctor_finds "etcd: the space quota is used up" "+E05 unsafe" -w 20s "$url"
    start_cluster 1
    handle=$(pawl hold -d -u "$url" broken)
    run -0 pawl break -u "$url" broken
    assert_output_contains "free now; the old holder is notified immediately, or at its next renewal if"
    pawl release "$handle" || true
    assert_doctor_finds "etcd: one member" "E02 warning" -w 60s "$url"
    assert_doctor_finds "etcd: ttl 2 s" "+E06 warning" -w 60s -t 2s "$url"
    start_cluster 2
    assert_doctor_finds "etcd: two members" "+E02 warning" -w 60s "$url"
    host=127.0.0.1 start_cluster 2
    assert_doctor_finds "etcd: all members on one host" "+E12 warning" -w 60s "$url"
}

@test "doctor warns about old and mixed versions" {
    usual=
    old=$(sed 's/^3\.[0-9]/3.3/' <<<"$version") new=$(sed 's/^3\.[0-9]/3.9/' <<<"$version")
    [ ${#old} = ${#version} ] || skip "the proxy needs a replacement of the same length for version $version"
    start_cluster 1
    start_delay_proxy "${port[0]}" 0 "$version" "$old"
    assert_doctor_finds "etcd: version 3.3" "+E01 warning" -w 60s "etcd://127.0.0.1:$slow"
    run -1 pawl doctor -w 60s "etcd://127.0.0.1:$slow"
    assert_output_contains "pawl has not been tested with this version"
    start_delay_proxy "${port[0]}" 0 "$version" "$new"
    assert_doctor_finds "etcd: another version at another endpoint" "+E01 warning" -w 60s "$url,127.0.0.1:$slow"
}

@test "doctor warns about versions in which a resumed leader may revoke leases" {
    affected=$(sed 's/^3\.[0-9]\.[0-9]*/3.4.30/' <<<"$version")
    [ ${#affected} = ${#version} ] || skip "the proxy needs a replacement of the same length for version $version"
    usual=
    start_cluster 1
    start_delay_proxy "${port[0]}" 0 "$version" "$affected"
    assert_doctor_finds "etcd: 3.4.30, whose leader may revoke valid leases" "+E01 warning" -w 60s "etcd://127.0.0.1:$slow"
    run -1 pawl doctor -w 60s "etcd://127.0.0.1:$slow"
    assert_output_contains "may revoke valid leases"
}

# Guarantees: etcd-3
@test "doctor reports two clusters in one URL, a grpc-proxy and an unresponsive member" {
    start_cluster 1
    first_url=$url
    start_cluster 1
    assert_doctor_finds "etcd: endpoints of two clusters" "+E13 unsafe" -w 60s "$first_url,${url#etcd://}"
    run -2 pawl doctor -w 60s "$first_url,${url#etcd://}"
    assert_output_contains "E13  cluster: found a different cluster at ${url#etcd://}"
    proxy_port=$(free_port)
    etcd grpc-proxy start --endpoints="${url#etcd://}" --listen-addr="127.0.0.1:$proxy_port" \
        --advertise-client-url="127.0.0.1:$proxy_port" >/dev/null 2>&1 3>&- &
    pids+=($!)
    wait_until 60 etcdctl --endpoints "127.0.0.1:$proxy_port" get x
    assert_doctor_finds "etcd: a grpc-proxy" "+C01 unsafe" -w 3s "etcd://127.0.0.1:$proxy_port"
    run -120 pawl run -n -u "etcd://127.0.0.1:$proxy_port" n true
    assert_output_contains "a grpc-proxy cannot renew"
    kill -STOP "${member[0]}"
    assert_doctor_fails 120 "etcd: the only member is stopped" "not reply" -w 4s "$url"
}

@test "who, ls and doctor show an overdue lease" {
    start_cluster 1
    curl -sf "http://127.0.0.1:${port[0]}/v3/lease/grant" -d '{"ID": -42, "TTL": 600}'
    ctl 0 put --lease=-2a /pawl/stuck/1 ''
    pawl who --json -u "$url" stuck | jq -e '.holders[0] | .overdue_ms == null and .left_ms > 0'

    # The proxy emulates the fault. It swaps the protobuf tags of the lease's ID and its TTL.
    minus_42=$'\xd6\xff\xff\xff\xff\xff\xff\xff\xff\x01'
    start_delay_proxy "${port[0]}" 0 $'\x10'"$minus_42"$'\x18' $'\x18'"$minus_42"$'\x10'
    url=etcd://127.0.0.1:$slow

    run -0 pawl who -w 60s -u "$url" stuck
    assert_output_contains "overdue by 42 s"
    pawl who --json -u "$url" stuck | jq -e '.holders[0] | .overdue_ms == 42000 and .left_ms == null'
    run -0 pawl ls -w 60s -u "$url"
    assert_output_contains "overdue-by-42s"
    assert_doctor_finds "etcd: an overdue lease" "+E15 warning" -w 60s "$url"
    run -1 pawl doctor -w 60s "$url"
    assert_output_contains "E15  expiry: the lease of 'stuck' is overdue by 42 s"
}

@test "doctor reports a history that is never compacted" {
    start_cluster 1
    level() { pawl doctor --json -w 60s "$url" | jq -r 'select(.id == "E17") | .level'; }
    [ "$(level)" = note ]

    curl -sf --parallel "http://127.0.0.1:${port[0]}/v3/kv/put?[1-10001]" -d '{"key": "eA=="}' >/dev/null 2>&1
    assert_doctor_finds "etcd: no compaction" "+E17 warning" -w 60s "$url"
    ctl 0 compact 10000
    [ "$(level)" = ok ]
}

@test "doctor warns about a learner in the URL" {
    start_cluster 1
    learner=$(free_port) peer=$(free_port)
    ctl 0 member add new --learner --peer-urls "http://127.0.0.1:$peer" | grep '^ETCD_INITIAL_CLUSTER=' >new
    . ./new
    etcd --name new --data-dir new.etcd --listen-client-urls "http://127.0.0.2:$learner" \
        --advertise-client-urls "http://127.0.0.2:$learner" --listen-peer-urls "http://127.0.0.1:$peer" \
        --initial-advertise-peer-urls "http://127.0.0.1:$peer" --initial-cluster "$ETCD_INITIAL_CLUSTER" \
        --initial-cluster-state existing --log-level error >/dev/null 2>&1 3>&- &
    pids+=($!)
    wait_until 60 etcdctl --endpoints "127.0.0.2:$learner" endpoint status
    assert_doctor_finds "etcd: the URL names a member that does not vote" "+E04 warning" -w 60s "$url,127.0.0.2:$learner"
}

@test "the permissions from --acl are sufficient, and doctor reports missing ones" {
    start_cluster 3 --heartbeat-interval 300 --election-timeout 3000
    ctl 0 user add root:root
    ctl 0 role add root
    ctl 0 user grant-role root root
    pawl doctor --acl "${url/etcd:\/\//etcd://app@}" | sed "s/etcdctl/& --endpoints 127.0.0.1:${port[0]}/g; s/user add app/&:secret/" >acl.sh
    [ "$(wc -l <acl.sh)" = 3 ]
    sh -e acl.sh
    ctl 0 auth enable
    hidden= # Since 3.5.28, only root may read a member's status.
    ctl 0 --user app:secret endpoint status || hidden="E01 unseen E05 unseen"
    assert_doctor_finds "etcd: only the permissions from --acl" "$hidden" -w 60s "${url/etcd:\/\//etcd://app:secret@}"
    assert_doctor_fails 120 "etcd: a wrong password" "authentication failed" "${url/etcd:\/\//etcd://app:wrong@}"
    assert_doctor_finds "etcd: a login is needed, and none is given" "+C01 unsafe" -w 20s "$url"
    assert_doctor_finds "etcd: the login check finds missing credentials" "+E10 unsafe" -w 20s "$url"
    assert_doctor_finds "etcd: no permission for another prefix" "+C01 unsafe" -w 20s "${url/etcd:\/\//etcd://app:secret@}/other/"
}

@test "the tests above covered at least 22 faults" { assert_doctor_case_count 22; }
