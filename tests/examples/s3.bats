# examples/s3_guard.py and the S3 recipe against MinIO, in a network namespace of its own.
load ../cli/helper

top=$BATS_TEST_DIRNAME/../..

in_namespace() { nsenter --target "$minio_pid" --user --net --preserve-credentials "$@"; }

create_bucket() {
    in_namespace python3 -c '
import s3_guard, sys
s3_guard.request("PUT", sys.argv[1])
sys.exit(s3_guard.request("PUT", sys.argv[1] + "/ready")[0] != 200)' "$BUCKET"
}

setup_file() {
    export skip_reason="needs ./check --full"
    [ -n "${PAWL_TEST_FULL-}" ] || return 0
    skip_reason="cannot create a network namespace"
    unshare -rn true || return 0

    local prefix
    . "$top/tools/packages.sh"
    skip_reason="micromamba is missing or could not install MinIO"
    prefix=$(conda_packages minio minio-server) || return 0
    skip_reason=

    cd "$BATS_FILE_TMPDIR"
    mkdir data bin
    ln -s "$PAWL_BIN" "$top/examples/s3_guard.py" bin
    ln -s "$(python3 -c 'import sys; print(sys.executable)')" bin/python3
    export PATH=$PWD/bin:$PATH PYTHONPATH=$top/examples PYTHONDONTWRITEBYTECODE=1
    export BUCKET=http://127.0.0.1:9000/reports AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=testtest
    unset AWS_SESSION_TOKEN AWS_REGION

    HOME=$PWD MINIO_ROOT_USER=test MINIO_ROOT_PASSWORD=testtest \
        MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off \
        unshare -rn sh -c 'ip link set lo up && touch isolated && exec "$@"' sh \
        "$prefix/bin/minio" server data --address 127.0.0.1:9000 >log 2>&1 3>&- &
    export minio_pid=$!
    wait_until 60 test -e isolated
    wait_until 180 create_bucket
}

teardown_file() {
    [ -n "${minio_pid-}" ] || return 0
    kill "$minio_pid"
    wait "$minio_pid" || true
}

setup() {
    [ -z "$skip_reason" ] || skip "$skip_reason"
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    mkdir locks
}

s3() { in_namespace s3_guard.py "$BUCKET" "$@"; }

# assert_record RESOURCE "TOKEN LOCK WRITER DATA"
assert_record() {
    run -0 s3 get "$1"
    [ "${lines[*]}" = "$2" ]
}

@test "the S3 guard refuses stale, foreign, damaged and missing tokens" {
    s3 put rules lock 7 ana <<<first
    s3 put rules lock 7 ana <<<second
    run -121 s3 put rules lock 6 bob <<<x
    run -121 s3 seal rules lock 6 bob
    for token in 6 8; do
        run -119 s3 put rules other $token bob <<<x
        assert_output_contains "wrong lock"
    done
    run -119 s3 seal rules other 8 bob
    run -119 s3 put rules lock "" bob <<<x
    assert_output_contains "no token"
    run -119 s3 put rules lock $(($(date +%s%6N) + 2 * 86400000000)) bob <<<x
    assert_output_contains "damaged token"
    assert_record rules "7 lock ana second"

    s3 put rules lock 9007199254740990 bob accept-jump <<<high
    run -121 s3 put rules lock 9007199254740989 bob <<<x
    s3 put rules lock 9007199254740991 bob <<<highest
    assert_record rules "9007199254740991 lock bob highest"
}

@test "a seal and a reset of the S3 guard keep the data and the lock" {
    run -1 s3 reset kept 5 ana
    s3 seal kept lock 7 ana
    run -121 s3 put kept lock 6 bob <<<x
    s3 put kept lock 7 ana <<<data
    s3 seal kept lock 8 bob
    run -121 s3 put kept lock 7 ana <<<x
    assert_record kept "8 lock bob data"

    s3 reset kept 5 admin
    run -121 s3 put kept lock 4 ana <<<x
    assert_record kept "5 lock admin data"
    s3 put kept lock 5 ana <<<new
}

@test "the S3 guard keeps similar names apart and preserves any data" {
    local names=(a/b a%2Fb a A ../../a "a b" é a. "'a")
    for name in "${names[@]}"; do s3 put "$name" lock 1 ana <<<"$name"; done
    for name in "${names[@]}"; do assert_record "$name" "1 lock ana $name"; done

    for size in 0 300000; do
        head -c $size /dev/urandom >data
        s3 put binary lock 1 ana <data
        s3 cat binary >stored
        cmp data stored
    done
}

@test "the highest token wins among concurrent writers to the S3 guard" {
    for round in {1..5}; do
        local writers=()
        for token in "$round"{3,8,1,6,4,7,2,5}; do
            { s3 put race lock "$token" ana <<<"$token" || [ $? = 121 ]; } 3>&- &
            writers+=($!)
        done
        for writer in "${writers[@]}"; do wait "$writer"; done
        assert_record race "${round}8 lock ana ${round}8"
    done
}

@test "the S3 guard rejects a put that was paused across a seal" {
    s3 put paused lock 5 old <<<good
    run -121 in_namespace python3 -c '
import s3_guard, sys
load = s3_guard.load

def load_then_seal(address):
    s3_guard.load = load
    before = load(address)
    s3_guard.write(address, None, "lock", "6", "new")
    return before

s3_guard.load = load_then_seal
s3_guard.main(sys.argv[1], "put", "paused", "lock", "5", "old")' "$BUCKET" <<<stale

    assert_record paused "6 lock new good"
}

@test "the S3 guard does not report a failure as a missing record" {
    run -1 s3 cat absent
    run -120 in_namespace s3_guard.py "$BUCKET-missing" cat absent
    run -120 in_namespace env AWS_SECRET_ACCESS_KEY=wrong s3_guard.py "$BUCKET" cat absent
    run -125 in_namespace env -u AWS_SECRET_ACCESS_KEY s3_guard.py "$BUCKET" cat absent
}

@test "the S3 recipe publishes only a complete report" {
    sed -n '/^### S3$/,/^```$/p' "$top/docs/recipes.md" | sed '1,/^```sh$/d; $d' >recipe
    PATH=$PWD:$PATH
    printf '#!/bin/sh\necho complete\n' >make-report
    chmod +x make-report
    run -0 in_namespace sh -e recipe
    [ "$output" = complete ]

    printf '#!/bin/sh\necho half; exit 7\n' >make-report
    run -7 in_namespace sh -e recipe
    run -0 s3 cat daily
    [ "$output" = complete ]
}
