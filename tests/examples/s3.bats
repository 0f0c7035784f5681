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

@test "the S3 guard passes pawl guard test" {
    in_namespace pawl guard test --rounds 10 --exec s3_guard.py "$BUCKET"
}

@test "the S3 guard rejects a put that was paused across a seal" {
    in_namespace s3_guard.py "$BUCKET" put paused lock 5 old <<<good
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

    run -0 in_namespace s3_guard.py "$BUCKET" get paused
    [ "${lines[*]}" = "6 lock new good" ]
}

@test "the S3 guard does not report a failure as a missing record" {
    run -1 in_namespace s3_guard.py "$BUCKET" cat absent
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
    run -0 in_namespace s3_guard.py "$BUCKET" cat daily
    [ "$output" = complete ]
}
