# Package lists for Debian 12 and 13, and the install and build functions of ./run and ./check.
# This file is sourced.
# shellcheck shell=bash disable=SC2034

build_packages=(gcc libc6-dev meson ninja-build pkg-config libhiredis-dev libjansson-dev
    libnghttp2-dev libpq-dev libprotobuf-c-dev libssl-dev protobuf-c-compiler python3)
quick_packages=("${build_packages[@]}" clang-format-19 shellcheck g++ libcmocka-dev lua-check tzdata
    libmariadb3 python3-jinja2 python3-psycopg python3-pymysql python3-pytest python3-pytest-xdist
    python3-redis python3-venv)
test_packages=("${quick_packages[@]}" acl bats curl iproute2 jq mandoc openssl procps python3-dev
    python3-etcd3gw python3-flask strace util-linux
    clang-tidy-19 etcd-client etcd-server mariadb-client-core mariadb-server-core nutcracker
    pgbouncer pgpool2 postgresql redis-sentinel redis-server redis-tools)
full_packages=("${test_packages[@]}" chromium clang cmake doxygen fish galera-4 maven musl-tools
    prometheus prometheus-node-exporter runsc spin xz-utils zsh)
fuzz_packages=("${quick_packages[@]}" clang libclang-rt-dev)
release_packages=(bison bzip2 curl flex gcc make ninja-build perl pkg-config protobuf-c-compiler
    python3-venv)
release_test_packages=(bubblewrap git gpg gpg-agent llvm mmdebstrap)

say() { printf '%s\n' "$*" >&2; }

# FILE...: adds up lines of the form "N passed, N failed[, N skipped]". A missing file means that
# its tests did not finish, and counts as one failure.
add_summaries() {
    local file
    for file; do cat "$file" 2>/dev/null || echo "0 passed, 1 failed"; done | awk '
        { passed += $1; failed += $3; skipped += $5 }
        END { print passed " passed, " failed " failed" (skipped ? ", " skipped " skipped" : "") }'
}

# PACKAGE...: prints the packages that are not installed, one per line. On systems without dpkg it
# prints nothing; see check_build_dependencies.
missing_packages() {
    command -v dpkg-query >/dev/null || return 0

    local states package
    states=$(dpkg-query -W -f '${Package} ${db:Status-Status}\n' "$@" 2>/dev/null) || true
    for package; do
        [[ $'\n'$states == *$'\n'"$package installed"* ]] || echo "$package"
    done
}

# PACKAGE...: installs packages without starting their services.
apt_install() (
    sudo=()
    if [ "$(id -u)" != 0 ]; then
        if ! command -v sudo >/dev/null; then
            say "pawl: cannot install packages without root or sudo. As root: apt-get install $*"
            exit 1
        fi
        sudo=(sudo)
        [ -t 0 ] || sudo+=(-n)
    fi

    # Debian starts a service on installation unless policy-rc.d forbids it. Tests set PAWL_POLICY.
    policy=${PAWL_POLICY:-/usr/sbin/policy-rc.d}
    if [ ! -e "$policy" ]; then
        trap '"${sudo[@]}" rm -f "$policy"' EXIT
        trap 'exit 130' INT
        trap 'exit 143' TERM
        printf '#!/bin/sh\nexit 101\n' | "${sudo[@]}" tee "$policy" >/dev/null &&
            "${sudo[@]}" chmod 755 "$policy"
    fi

    apt_get() {
        "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -q -y \
            -o DPkg::Lock::Timeout=300 -o Acquire::Retries=3 "$@" </dev/null >&2
    }
    if ! apt_get install --no-install-recommends "$@"; then
        apt_get update && apt_get install --no-install-recommends "$@"
    fi
)

# PACKAGE...: installs the packages that are missing. On a terminal it asks first.
need_packages() {
    local missing answer
    mapfile -t missing < <(missing_packages "$@")
    [ "${#missing[@]}" -gt 0 ] || return 0

    say "pawl: needs these Debian packages: ${missing[*]}"
    if [ -t 0 ] && [ -t 2 ]; then
        read -rp 'Install them with apt-get? [Y/n] ' answer
        [[ $answer != [nN]* ]] || return 1
    fi
    apt_install "${missing[@]}"
}

# Installs build-lint/bin/ruff from PyPI, because Debian 12 has no package of it.
need_ruff() { need_python_package build-lint ruff 0.14.0; }

# DIR PACKAGE VERSION: installs a package from PyPI into the virtual environment DIR.
need_python_package() (
    exec 9>"$1.lock" && flock 9
    ! compgen -G "$1/lib/*/site-packages/$2-$3.dist-info" >/dev/null || exit 0

    need_packages python3-venv && python3 -m venv "$1" &&
        "$1/bin/pip" install --quiet --disable-pip-version-check "$2==$3" >&2
)

# Names everything that the build lacks, independently of the package manager.
check_build_dependencies() {
    local program library missing=() compiler=${CC:-cc}
    for program in "${compiler%% *}" meson ninja pkg-config python3 protoc-c flock; do
        command -v "$program" >/dev/null || missing+=("the program $program")
    done
    for library in hiredis jansson libnghttp2 libpq libprotobuf-c openssl; do
        pkg-config --exists "$library" 2>/dev/null || missing+=("the development files of $library")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0

    say "pawl: cannot build; install the following with your package manager:"
    printf '  %s\n' "${missing[@]}" >&2
    return 1
}

# NAME SPEC...: installs conda-forge packages into build-conda/NAME once, and prints that directory.
# $conda_root replaces build-conda. Returns 77 if micromamba is not installed, and 1 if the
# installation fails.
conda_packages() (
    root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/build-conda
    prefix=${conda_root:-$root}/$1
    shift
    mkdir -p "$root" && exec 9>"$root/lock" && flock 9 || exit 1

    if [ "$(cat "$prefix/specs" 2>/dev/null)" != "$*" ]; then
        command -v micromamba >/dev/null || exit 77
        rm -rf "$prefix"
        timeout 300 micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "$@" \
            </dev/null >&2 || exit 1
        printf '%s' "$*" >"$prefix/specs"
    fi
    printf '%s\n' "$prefix"
)

# PREFIX DIR: links libpq and its dependencies from a conda prefix into DIR, for LD_LIBRARY_PATH. The
# other libraries of the prefix would replace the shell's.
link_libpq() {
    ldd "$1/lib/libpq.so.5" | sed -n 's/.* => \(.*build-conda.*\) (0x.*/\1/p' |
        xargs -d '\n' ln -sf -t "$2" "$1/lib/libpq.so.5"
}

# Prints the URL of the Debian mirror that apt uses.
debian_mirror() {
    local mirror
    # shellcheck disable=SC2016 # apt-get expands the fields
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' |
        awk '($2 == "bookworm" || $2 == "trixie") && !found++ { print $1 }')
    if [ -z "$mirror" ]; then
        say "pawl: cannot find a Debian mirror: apt has no source for Debian 12 or 13"
        return 1
    fi
    echo "$mirror"
}

# deb|deb-src COMMAND...: runs an apt-get command that downloads from Debian 13 into the current
# directory. Uses the system's mirror and keys, but its own package lists.
apt_get_debian13() {
    local type=$1 mirror keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    local options=(-qq -o "Dir::Etc::SourceList=$PWD/apt/list" -o Dir::Etc::SourceParts=/dev/null
        -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o Acquire::Retries=3
        -o Dir::State::Status=/dev/null -o "APT::Sandbox::User=$(id -un)" -o Acquire::Languages=none)
    shift

    mirror=$(debian_mirror) || return
    mkdir -p apt/lists/partial
    echo "$type [signed-by=$keyring] $mirror trixie main" >apt/list
    { apt-get "${options[@]}" update && apt-get "${options[@]}" "$@"; } >&2
}

# BUILD_DIR MESON_OPTION...: configures and builds. Shows the build output only on failure.
build() (
    dir=$1 log=$1.log
    shift
    exec 9>"$dir.lock" && flock 9

    # A configured directory keeps the old option defaults, so start over when the options change.
    configuration="$* $(cksum <meson_options.txt)"
    if [[ ! -e $dir/build.ninja || $(cat "$dir/options" 2>/dev/null) != "$configuration" ]]; then
        rm -rf "$dir"
        say "pawl: building in $(basename "$dir")"
        if ! meson setup "$dir" "$@" </dev/null >"$log" 2>&1; then
            cat "$log" >&2
            exit 1
        fi
        printf '%s' "$configuration" >"$dir/options"
    fi

    if ! ninja --quiet -C "$dir" </dev/null >"$log" 2>&1; then
        sed -n '/ERROR:/p; /^FAILED/,$p' "$log" | head -n 200 >&2
        exit 1
    fi
)
