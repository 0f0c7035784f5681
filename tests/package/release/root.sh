# Builds and enters the minimal root $root for $arch and $libc. This file is sourced.
# shellcheck shell=bash disable=SC2154

# Creates a root without any program or library, apart from the emulator for another CPU.
create_root() {
    mkdir -p "$root"/{dev,dist,etc,proc,tmp,usr/{bin,lib,lib64,local}}
    ln -s -t "$root" usr/{bin,lib,lib64}
    echo '127.0.0.1 localhost server.test' >"$root/etc/hosts"
    cp -r "$work"/{ca.crt,kubernetes} "$root"

    if [ -n "$(emulator)" ]; then
        cp "$(debian_package "$(uname -m)" qemu-user)/usr/bin/qemu-$arch" "$root/qemu"
    fi
}

# Prints /qemu if the target's programs need it. A program that starts another one must put it in
# front of the command, because the tests do not register the emulator with the kernel.
emulator() { [ "$arch" = "$(uname -m)" ] || echo /qemu; }

# Adds the target's C library: glibc or musl 1.2.5, as in current Alpine.
add_libc() {
    if [ "$libc" = gnu ]; then add_packages libc6; else add_packages musl; fi
}

# PACKAGE...: unpacks packages of Debian 13 into the root, without their dependencies and scripts.
add_packages() {
    local package dir
    for package; do
        dir=$(debian_package "$arch" "$package") || return
        cp -a "$dir/usr" "$root"
        [ ! -d "$dir/etc" ] || cp -a "$dir/etc" "$root"
    done
}

# ARCH PACKAGE: prints the directory in the cache that has the files of the package.
debian_package() {
    local debian_arch=${1/x86_64/amd64}
    debian_arch=${debian_arch/aarch64/arm64}
    run_once "$cache/debian/$debian_arch/$2" "downloading $2 for $1" unpack_package "$debian_arch" "$2" &&
        echo "$cache/debian/$debian_arch/$2"
}

unpack_package() { # DEBIAN_ARCH PACKAGE
    # The packages of one architecture share their index.
    mkdir -p ../apt
    ln -s ../apt .
    exec 8<apt && flock 8
    echo "APT { Architecture \"$1\"; Architectures \"$1\"; };" >apt/config
    APT_CONFIG=$PWD/apt/config apt_get_debian13 deb download "$2"
    dpkg-deb --extract ./*.deb .
    rm ./*.deb
}

# [NAME=VALUE...] PROGRAM [ARGUMENT...]: runs a program in the root, where dist/ is /dist. PROGRAM is
# the absolute path of an executable, not of a script. With $confined, only /tmp is writable, and it
# starts empty.
in_root() {
    local options=(--bind "$root" /)
    [ -z "${confined:-}" ] || options=(--ro-bind "$root" / --tmpfs /tmp --uid 54321 --gid 54321)
    options+=(--clearenv --setenv PATH /usr/local/bin:/usr/bin --setenv HOME /tmp)
    while [[ $1 != /* ]]; do
        options+=(--setenv "${1%%=*}" "${1#*=}")
        shift
    done

    # shellcheck disable=SC2046 # the emulator is one word or none
    timeout 900 bwrap --unshare-user --unshare-pid --die-with-parent "${options[@]}" --chdir / \
        --proc /proc --dev /dev --ro-bind "$dist" /dist $(emulator) "$@"
}

# PATH: the command in a binding's package must run, and must look for libmariadb as the binding does.
check_packaged_command() {
    local error
    in_root "$1" version
    error=$(in_root "$1" who -u mysql://app@127.0.0.1:1/db name 2>&1) || true
    echo "$error"
    [[ $error == *'install libmariadb3'* ]]
}
