# Tests how Redlock findings affect the summary, exit code and guarantees of `pawl doctor`.
# test_doctor.py tests the findings themselves.
# Servers: redlock redis
# Marks: command slow
load ../../command/helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR" || return
    export PAWL_URL="$PAWL_TEST_REDLOCK?instance-timeout=5s"
    IFS=, read -ra port <<<"${PAWL_TEST_REDLOCK//*:\/\//}"
    port=("${port[@]##*:}")
    redis_all FLUSHALL
    pawl init
}

teardown() {
    redis-cli -p "$PAWL_TEST_REDIS_PORT" REPLICAOF NO ONE
    redis_all ACL DELUSER limited
    redis_all CONFIG SET maxmemory 0 maxmemory-policy noeviction appendonly no
}

# redis_at INSTANCE COMMAND...
redis_at() { redis-cli -p "${port[$1]}" "${@:2}"; }

redis_all() {
    for i in "${!port[@]}"; do redis_at "$i" "$@"; done
}

fenceed="with a fence only (a paused or partitioned holder may not notice a lost lock)"

# On a busy machine, a reply that is delayed by a second appears as clock skew.
latency_warning="C02 warning"

# All instances share a host, so assert_doctor_finds ignores L08.
# shellcheck disable=SC2034
usual="L08 warning"$'\n'$latency_warning

# assert_summary SCENARIO EXIT_CODE EFFICIENCY CORRECTNESS FINDINGS [OPTION...]
assert_summary() {
    assert_doctor_finds "redlock: $1" "$5" -w 60s "${@:6}"
    run "-$2" pawl doctor -w 60s "${@:6}"
    [ "${lines[1]}" = "good for   efficiency: $3        correctness: $4" ] || { echo "$1: $output" && return 1; }
}

@test "redlock: healthy instances need a fence for correctness" {
    assert_summary "healthy" 1 yes "$fenceed" ""
    assert_summary "healthy, with a fence" 1 yes "yes, with that fence" "" \
        --seal .
    assert_summary "--for correctness without a fence" 2 yes "$fenceed" \
        "C05 unsafe" --for correctness
}

@test "redlock: eviction and missing lock permissions are unsafe" {
    redis_at 1 CONFIG SET maxmemory-policy allkeys-lru
    assert_summary "eviction policy without maxmemory" 1 yes "$fenceed" "R03 warning"
    redis_at 1 CONFIG SET maxmemory 100mb
    assert_summary "an instance evicts" 2 NO NO "R03 unsafe"
    redis_at 1 CONFIG SET maxmemory 0 maxmemory-policy noeviction
    redis_all ACL SETUSER limited on '>secret' '~pawl:*' '&pawl:*' +info +evalsha +eval +time +get +mget +getrange +set +setrange \
        +del +pexpire +pttl +zadd +zrem +zrange +zrank +publish +subscribe
    assert_summary "no permission for SCAN" 1 yes "$fenceed" \
        "R12 warning R12 warning R12 warning R12 warning R12 warning" \
        "${PAWL_URL/:\/\//://limited:secret@}"
    redis_at 2 ACL SETUSER limited -pexpire
    run -2 pawl doctor "${PAWL_URL/:\/\//://limited:secret@}"
    assert_output_contains "good for   efficiency: NO        correctness: NO"
    assert_output_contains "UNSAFE  R12  permissions at 127.0.0.1:${port[2]}: +pexpire +scan"
}

@test "redlock: durable=on without persistence is unsafe for correctness only" {
    assert_summary "durable=on without AOF" 2 yes NO \
        "L05 unsafe L05 unsafe L05 unsafe L05 unsafe L05 unsafe" "$PAWL_URL&durable=on"
    # L05 must not be listed as passed.
    assert_output_contains "  L02 on 5 instances  R03 on 5 instances  "
    assert_summary "durable=on without AOF, for efficiency" 1 yes NO \
        "" "$PAWL_URL&durable=on" --for efficiency
    redis_all CONFIG SET appendonly yes appendfsync always
    assert_summary "healthy, with durable=on" 1 yes "$fenceed" "" "$PAWL_URL&durable=on"
}

@test "redlock: a replica causes a warning for correctness only" {
    redis-cli -p "$PAWL_TEST_REDIS_PORT" REPLICAOF 127.0.0.1 "${port[1]}"
    wait_until 60 sh -c "redis-cli -p ${port[1]} INFO replication | grep -q connected_slaves:1"
    assert_summary "an instance has a replica" 1 yes "$fenceed" "L02 warning"
    usual=$latency_warning assert_summary "an instance has a replica, for efficiency" \
        1 yes "$fenceed" "L08 warning" --for efficiency
}

@test "redlock: availability risks cause only warnings" {
    pawl run -t 20m long true
    assert_summary "a released lock with a TTL of 20 minutes" 1 yes "$fenceed" ""
    handle=$(pawl hold -d -t 20m long)
    assert_summary "a TTL of 20 minutes" 1 yes "$fenceed" "L10 warning"
    redis_at 3 FLUSHALL
    assert_summary "an instance lost all data" 1 yes "$fenceed" "L01 warning L10 warning"
    redis_at 4 FLUSHALL
    assert_summary "two of five lost all data" 1 yes "$fenceed" \
        "L01 warning L01 warning L07 warning L10 warning"
    pawl release "$handle"
}

@test "redlock: a missing quorum is unsafe for any use" {
    for i in 2 3 4; do redis_at "$i" FLUSHALL; done
    run -2 pawl doctor -w 60s
    [ "${lines[1]}" = "good for   efficiency: NO        correctness: NO" ]
    assert_output_contains "UNSAFE  L07  quorum: 2 of 5 instances vote, 3 are needed"
}

# This must be the last scenario, because it removes the instance's data directory.
@test "redlock: a failed save is unsafe" {
    rm -r "$(redis_at 1 CONFIG GET dir | tail -1)"
    redis_at 1 BGSAVE
    wait_until 60 sh -c "redis-cli -p ${port[1]} INFO persistence | grep -q rdb_last_bgsave_status:err"
    assert_summary "an instance cannot save" 2 NO NO "R06 unsafe"
}
