# Builds a Go program from the released module, and runs it. See ./run.
# shellcheck shell=bash disable=SC2154

install_artifact() {
    local goarch=${arch/x86_64/amd64}
    export CGO_ENABLED=0 GOARCH=${goarch/aarch64/arm64} PAWL=$PWD

    # The directory is always the same, so that Go's build cache applies.
    rm -rf build-release/go-app
    mkdir build-release/go-app
    cd build-release/go-app || return
    cp "$PAWL/bindings/go/tests/smoke/main.go" .
    go mod init app
    bash -ec "$(sed -n '/^tar /,/^go mod /p' "$PAWL/bindings/go/README.md")"
    go mod vendor
    go build -buildvcs=false -o "$root/smoke" .
}

smoke() { in_root /smoke "$@"; }
