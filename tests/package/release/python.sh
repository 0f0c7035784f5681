# The wheels run on Python 3.13, in a root without OpenSSL. See ./run.
# shellcheck shell=bash disable=SC2154

# Debian has no Python for musl. This one has all modules built in, and is not optimized.
build_musl_python() { # ARCH
    local cross=()
    export CC=musl-gcc
    if [ "$1" != "$(uname -m)" ]; then
        write_toolchain "$1-linux-musl" toolchain
        CC="$PWD/toolchain/cc -dynamic"
        cross=(--host="$1-linux-musl" --build="$(uname -m)-linux-gnu"
            --with-build-python="$cache/python-musl/$(uname -m)/python" ac_cv_file__dev_pt{mx,c}"=no")
    fi

    apt_get_debian13 deb-src source --download-only python3.13
    tar -xf python3.13_*.orig.tar.xz --strip-components 1
    sed -i 's/.CC --print-multiarch/true/' configure # musl-gcc answers for glibc
    ./configure "${cross[@]}" --prefix=/usr --disable-{ipv6,test-modules} \
        --without-{mimalloc,pkg-config} MODULE_BUILDTYPE=static OPT='-O0 -DNDEBUG'
    make -j"$(nproc)" python
    [ "${#cross[@]}" -gt 0 ] || make pybuilddir.txt # lets it run here, for the cross build
}

add_musl_python() {
    local cpu python=$cache/python-musl/$arch
    need_packages musl-tools
    for cpu in "$(uname -m)" "$arch"; do
        run_once "$cache/python-musl/$cpu" "building Python for $cpu and musl" build_musl_python "$cpu"
    done

    cp "$python/python" "$root/usr/bin/python3.13"
    mkdir -p "$root/usr/lib/python3.13/lib-dynload"
    tar -c -C "$python/Lib" --exclude test . | tar -x -C "$root/usr/lib/python3.13"
}

install_artifact() {
    local platform=manylinux_2_28_$arch
    add_libc
    if [ "$libc" = gnu ]; then
        add_packages {,lib}python3.13-minimal libpython3.13-stdlib libexpat1 zlib1g
    else
        platform=musllinux_1_2_$arch
        add_musl_python
    fi

    # The root has too few libraries for pip itself.
    "$tools/bin/pip" install --no-index --find-links "$dist" pawl-lock --target "$root/app" \
        --platform "$platform" --python-version 3.13 --only-binary :all:
    cp bindings/python/smoke.py "$root/app"
    smoke mem: # while the root is writable, this caches the bytecode
    check_packaged_command /app/pawl/bin/pawl
}

smoke() { in_root /usr/bin/python3.13 /app/smoke.py "$@"; }
