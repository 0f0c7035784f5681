#!/bin/bash
# Usage: debian.sh bookworm|trixie CHANGES
#
# Checks the packages of a .changes file with lintian. Then installs, uses and removes them in a
# clean Debian root without a compiler. Needs root, mmdebstrap and lintian.
#
# Under tests/harness/with-servers, the modules are used with real servers. Otherwise they only connect
# to a closed port.
set -Eeuo pipefail
trap 'echo "debian.sh: line $LINENO failed: $BASH_COMMAND" >&2' ERR

if [ $# -lt 2 ]; then
    sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2
    exit 125
fi
suite=$1 changes=$2
# shellcheck source=tools/packages.sh
. "$(dirname "$0")/../../tools/packages.sh"

work=$(mktemp -d)
root=$work/root
trap 'rm -rf --one-file-system "$work"' EXIT

# Mounts and processes end with their namespaces.
in_root() {
    unshare --pid --fork --mount-proc="$root/proc" chroot "$root" env -i HOME=/tmp/home \
        PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"
}

apt_get() {
    in_root apt-get -qq --no-install-recommends -o Dpkg::Use-Pty=0 \
        -o Dpkg::Options::=--force-unsafe-io "$@" >/dev/null
}

install_packages() { apt_get install "${@/#//tmp/}"; }

assert_fails_with() { # TEXT COMMAND...
    local output
    if output=$(in_root "${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
        say "expected a failure with '$1', got: $output"
        return 1
    fi
}

create_root() {
    mirror=$(debian_mirror)
    unshare --mount mmdebstrap --quiet --variant=apt \
        --aptopt="$(apt-config dump Acquire | grep -i 'proxy\|check-')" "$suite" "$root" "$mirror"
    mkdir "$root/tmp/home"
    apt_get update

    local file
    awk 'NF == 5 && /\.deb$/ { print $5 }' "$changes" | while read -r file; do
        cp "$(dirname "$changes")/$file" "$root/tmp/${file%%_*}.deb"
    done
}

use_lock_and_fence() { # LOCK_URL DIRECTORY
    in_root mkdir "$2"
    in_root pawl run -u "$1" --seal "$2" job -- pawl fence write "$2/file" -- echo data
    assert_fails_with "stale token" pawl fence write "$2/file" --lock job --token 1 </dev/null
    [ "$(in_root cat "$2/file")" = data ]
    echo "ok: ${1%%:*} lock with a fence"
}

test_command() {
    install_packages pawl.deb libpawl1.deb
    use_lock_and_fence file: /tmp/fence
    assert_fails_with "no module 'redis'" pawl run -u redis://127.0.0.1:1 job -- true
    in_root ls /usr/share/{man/man1/pawl-run.1.gz,bash-completion/completions/pawl} \
        /usr/share/{zsh/vendor-completions/_pawl,fish/vendor_completions.d/pawl.fish} >/dev/null
}

# Each module is installed alone, so that another cannot supply a missing dependency.
test_module() { # PACKAGE SERVER_URL UNREACHABLE_URL
    install_packages "$1.deb"
    if [ -n "$2" ]; then
        in_root pawl init "$2"
        use_lock_and_fence "$2" "/tmp/${2%%:*}"
    else
        assert_fails_with refused pawl run -n -u "$3" job -- true
        echo "ok: the ${3%%:*} module loads (no server)"
    fi
    apt_get purge --autoremove "$1"
}

test_development_files() {
    install_packages libpawl-dev.deb
    apt_get install pkgconf
    in_root pkg-config --cflags --libs libpawl
    in_root sh -c '! command -v cc && ! command -v gcc'
}

test_removal() {
    apt_get purge --autoremove libpawl1
    [ -z "$(find "$root/etc" "$root/usr" "$root/var/lib/dpkg" -name '*pawl*')" ]

    # Tokens must keep rising after a reinstallation.
    [ -e "$root/var/lib/pawl/.pawl.tokens" ]
}

lintian --allow-root --fail-on error "$changes"
create_root
test_command
test_module pawl-redis "${PAWL_TEST_REDIS:-}" redis://127.0.0.1:1
test_module pawl-redis "${PAWL_TEST_REDLOCK:-}" redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3
test_module pawl-postgresql "${PAWL_TEST_POSTGRESQL:-}" postgresql://127.0.0.1:1/db
test_module pawl-mysql "${PAWL_TEST_MYSQL:-}" mysql://app@127.0.0.1:1/db
test_module pawl-etcd "${PAWL_TEST_ETCD:-}" etcd://127.0.0.1:1
test_module pawl-kubernetes "" kubernetes://127.0.0.1:1/default
test_development_files
test_removal
echo "ok: installed, used and removed on $suite"
