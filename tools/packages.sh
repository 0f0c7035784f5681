# Package lists for Debian 12 and 13, and the install and build functions of ./run and ./check.
# This file is sourced.
# shellcheck shell=bash disable=SC2034

build_packages=(gcc libc6-dev meson ninja-build pkg-config libhiredis-dev libjansson-dev
    libnghttp2-dev libpq-dev libprotobuf-c-dev libssl-dev protobuf-c-compiler python3)
quick_packages=("${build_packages[@]}" libcmocka-dev libmariadb3 python3-jinja2 python3-psycopg
    python3-pymysql python3-pytest python3-pytest-xdist python3-redis tzdata util-linux)
server_packages=("${quick_packages[@]}" etcd-client etcd-server jq mariadb-client-core
    mariadb-server-core openssl pgbouncer postgresql redis-server)
test_packages=("${server_packages[@]}" acl bats curl g++ iproute2 mandoc nutcracker procps
    python3-dev python3-etcd3gw python3-flask redis-tools)

# ./check adds these to one of the lists above.
lint_packages=(clang-format-19 g++ python3-venv)
slow_lint_packages=(clang-19 clang-tidy-19 lua-check mingw-w64-x86-64-dev shellcheck)
slow_packages=(pgpool2)
full_packages=(chromium clang cmake doxygen fish galera-4 maven musl-tools prometheus
    prometheus-node-exporter runsc spin xz-utils zsh)

fuzz_packages=("${build_packages[@]}" clang libclang-rt-dev libcmocka-dev libmariadb3 tzdata)
release_packages=(bison bzip2 curl flex gcc make ninja-build perl pkg-config protobuf-c-compiler
    python3-venv)
windows_packages=(wine wine64)
release_test_packages=(bubblewrap git gpg gpg-agent llvm mmdebstrap)

source_root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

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
    [ $# -gt 0 ] || return 0
    states=$(dpkg-query -W -f '${Package} ${db:Status-Status}\n' "$@" 2>/dev/null) || true
    for package; do
        [[ $'\n'$states == *$'\n'"$package installed"* ]] || echo "$package"
    done
}

# PACKAGE...: installs packages without starting or enabling their services.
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

    # The second test fails if root cannot run programs in the clone, as on some NFS mounts.
    wrappers=$(cd "${BASH_SOURCE[0]%/*}/no-services" && pwd)
    if [[ $wrappers == *:* ]] || ! "${sudo[@]}" "$wrappers/invoke-rc.d"; then
        say "pawl: cannot use $wrappers to keep services disabled. As root: apt-get install $*"
        exit 1
    fi

    apt_get=(env DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=300
        -o Acquire::Retries=3 -o "DPkg::Path=$wrappers:/usr/sbin:/usr/bin:/sbin:/bin")
    install=("${apt_get[@]}" install --no-install-recommends "$@")
    exec </dev/null >&2
    if ! "${sudo[@]}" "${install[@]}" --download-only; then
        "${sudo[@]}" "${apt_get[@]}" update && "${sudo[@]}" "${install[@]}" --download-only || exit
    fi

    # An interrupted installation would have to be completed with dpkg --configure, which enables
    # the services. So apt-get gets its own session, and does not write to the terminal.
    say "pawl: installing; this continues if you interrupt it, and starts or enables no service"
    # shellcheck disable=SC2016 # for the inner shell
    "${sudo[@]}" setsid --fork --wait sh -c 'log=$("$@" 2>&1) || { echo "$log"; exit 1; }' sh \
        "${install[@]}"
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

# python|node|java|go: prints the packages that a binding needs, unless PATH has another toolchain.
toolchain_packages() {
    case $1 in
    python) echo python3-dev python3-venv ;;
    node) command -v npm >/dev/null || echo nodejs npm libnode-dev ;;
    java)
        command -v javac >/dev/null || echo default-jdk-headless
        command -v mvn >/dev/null || echo maven
        ;;
    go) command -v go >/dev/null || echo golang-go ca-certificates ;;
    esac
}

# Installs build-lint/bin/ruff from PyPI, because Debian 12 has no package of it.
need_ruff() { need_python_package build-lint ruff 0.14.0; }

# DIR PACKAGE VERSION: installs a package from PyPI into the virtual environment DIR.
need_python_package() (
    exec 9>"$1.lock" && flock 9
    ! compgen -G "$1/lib/*/site-packages/$2-$3.dist-info" >/dev/null || exit 0

    say "pawl: installing $2 $3 from PyPI into $1"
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
    root=$source_root/build-conda
    prefix=${conda_root:-$root}/$1
    shift
    mkdir -p "$root" && exec 9>"$root/lock" && flock 9 || exit 1

    if [ "$(cat "$prefix/specs" 2>/dev/null)" != "$*" ]; then
        command -v micromamba >/dev/null || exit 77
        say "pawl: installing $* from conda-forge into $prefix"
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
        say "pawl: the build failed; the end of $log follows"
        tail -n 200 "$log" >&2
        exit 1
    fi
)
