# The command runs in a root without any other program, and the static one without any library. See ./run.
# shellcheck shell=bash disable=SC2154

install_artifact() {
    [ "$libc" = musl ] || add_libc
    tar -xzf "$dist/$(command_archive "$target").tar.gz" -C "$root/usr/local" --strip-components 1
    ls "$root"/usr/local/share/{man/man1/pawl-run.1,bash-completion/completions/pawl}
    [[ $(in_root /usr/local/bin/pawl version) == "pawl $pawl_version "* ]]

    # libpq's own default is /tmp, where the servers of Debian do not listen.
    local error
    error=$(in_root /usr/local/bin/pawl who -u 'postgresql:///db?user=app' name 2>&1) || true
    grep -F /var/run/postgresql <<<"$error"
}

# The fence accepts only a write with a token, which it takes from the environment.
smoke() {
    local url pawl=/usr/local/bin/pawl
    for url; do
        # shellcheck disable=SC2046 # the emulator is one word or none
        echo data | in_root $pawl run -u "$url" -w 60s --seal /tmp smoke -- \
            $(emulator) $pawl fence write /tmp/data || return
    done
}
