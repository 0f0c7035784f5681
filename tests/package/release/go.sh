# Builds a Go program from the released module, and runs it. See ./run.
# shellcheck shell=bash disable=SC2154

install_artifact() {
    local goarch=${arch/x86_64/amd64} link=(-ldflags '-extldflags -static')
    export CGO_ENABLED=1 GOARCH=${goarch/aarch64/arm64} GOPROXY=off PKG_CONFIG=false PAWL=$PWD

    # These are the compilers of golang:bookworm and golang:alpine. zig cannot link glibc statically.
    case $(emulator):$libc in
    :gnu) export CC=gcc && add_libc && add_packages libgcc-s1 ;; # the program must not load them
    :musl) need_packages musl-tools && export CC=musl-gcc ;;
    *:gnu) add_libc && link=() ;&
    *) export CC=$PAWL/build-release/$target/bin/cc ;;
    esac

    # The directory is always the same, so that Go's build cache applies.
    rm -rf build-release/go-app
    mkdir build-release/go-app
    cd build-release/go-app || return
    cp "$PAWL/bindings/go/tests/smoke/main.go" .
    go mod init app
    bash -ec "$(sed -n '/^tar /,/^go mod /p' "$PAWL/bindings/go/README.md")"
    go mod vendor

    # Another copy of OpenSSL or libpq in the program must not conflict with pawl's.
    llvm-nm --extern-only --defined-only --portability --quiet vendor/example.com/pawl/*.a |
        awk 'NF > 1 && !/^_?pawl_/ { print "foreign symbol: " $1; found = 1 } END { exit found }'

    [ "$CC" != gcc ] || go run -buildvcs=false . mem:smoke
    go build -buildvcs=false "${link[@]}" -o "$root/smoke" .
}

smoke() { in_root /smoke "$@"; }
