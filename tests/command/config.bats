# Tests URL selection, the configuration file and password handling.
load helper

setup() {
    pawl_setup
    unset PAWL_URL PAWL_CONFIG
    mkdir -p "$BATS_TEST_TMPDIR"/{a,b,c} "$HOME/.config/pawl"
    config=$HOME/.config/pawl/config
}

configure() { cat >"$config" && chmod 600 "$config"; }

# assert_url URL SOURCE [OPTION...]
assert_url() {
    run --separate-stderr -1 pawl who -v "${@:3}" n
    assert_stderr_contains "pawl: n: url $1 (from $2)"
}

@test "the URL comes from -u, PAWL_URL, the configuration or the default, in that order" {
    [ ! -e /etc/pawl/config ] || skip "this machine has an /etc/pawl/config"
    default=/var/lib/pawl
    [ "$(id -u)" = 0 ] || default=$(getent passwd "$(id -u)" | cut -d: -f6)/.local/state/pawl
    run --separate-stderr pawl who -v n
    assert_stderr_contains "url file:$default (from default)"
    echo "url = file:$BATS_TEST_TMPDIR/a" | configure
    assert_url "file:$BATS_TEST_TMPDIR/a" "$config"
    export PAWL_URL=file:$BATS_TEST_TMPDIR/b
    assert_url "file:$BATS_TEST_TMPDIR/b" PAWL_URL
    assert_url "file:$BATS_TEST_TMPDIR/c" -u -u "file:$BATS_TEST_TMPDIR/c"
    assert_url "file:$BATS_TEST_TMPDIR/c" -u "--url=file:$BATS_TEST_TMPDIR/c"
}

@test "an empty PAWL_URL does not fall back to the configuration" {
    echo "url = file:$BATS_TEST_TMPDIR/a" | configure
    PAWL_URL='' run --separate-stderr -125 pawl who n
    assert_stderr_contains "PAWL_URL is set but empty"
}

@test "-u and PAWL_URL can select a profile" {
    configure <<END
# a comment
; and another
url = file:$BATS_TEST_TMPDIR/a
ttl = 20s

[ prod ]
  url   =   file:$BATS_TEST_TMPDIR/b
[bare]
ttl = 1s
END
    assert_url "file:$BATS_TEST_TMPDIR/b" "$config" -u @prod
    PAWL_URL=@prod assert_url "file:$BATS_TEST_TMPDIR/b" "$config"
    run --separate-stderr -125 pawl who -u @nope n
    assert_stderr_contains "there is no profile 'nope' in $config or /etc/pawl/config"
    run --separate-stderr -125 pawl who -u @bare n
    assert_stderr_contains "the profile 'bare' has no url"
    run --separate-stderr -125 pawl who -u @ n
    assert_stderr_contains "expected a profile name after @"
}

@test "XDG_CONFIG_HOME and PAWL_CONFIG select the configuration file" {
    mkdir -p "$BATS_TEST_TMPDIR/xdg/pawl"
    echo "url = file:$BATS_TEST_TMPDIR/a" >"$BATS_TEST_TMPDIR/xdg/pawl/config"
    export XDG_CONFIG_HOME=$BATS_TEST_TMPDIR/xdg
    assert_url "file:$BATS_TEST_TMPDIR/a" "$XDG_CONFIG_HOME/pawl/config"
    echo "url = file:$BATS_TEST_TMPDIR/b" >"$BATS_TEST_TMPDIR/other"
    export PAWL_CONFIG=$BATS_TEST_TMPDIR/other
    assert_url "file:$BATS_TEST_TMPDIR/b" "$PAWL_CONFIG"
    PAWL_CONFIG=$BATS_TEST_TMPDIR/nowhere run --separate-stderr -125 pawl who n
    assert_stderr_contains "cannot read the configuration $BATS_TEST_TMPDIR/nowhere: No such file or directory"
}

@test "options override the configured label and log format" {
    configure <<END
url = file:$BATS_TEST_TMPDIR/a
label = deep sea
for = correctness
log = json
END
    handle=$(pawl hold -d n)
    [ "$(pawl who --json n | jq -r '.holders[0].label')" = "deep sea" ]
    pawl release "$handle"
    handle=$(pawl hold -d --label mine n)
    [ "$(pawl who --json n | jq -r '.holders[0].label')" = mine ]
    pawl release "$handle"
    run --separate-stderr -0 pawl hold -v n < <(:)
    jq -e '.level == "info"' <<<"${stderr_lines[0]}"
    run --separate-stderr -0 pawl hold -v --log text n < <(:)
    assert_stderr_contains "pawl: n: url"
}

@test "-t overrides the configured TTL" {
    printf 'url = redis://127.0.0.1:1\nttl = 40s\n' | configure
    run -119 pawl run --grace 1h n true
    assert_output_contains "into a ttl of 40s"
    run -119 pawl run --grace 1h -t 50s n true
    assert_output_contains "into a ttl of 50s"
}

@test "configuration errors name the file, line and key" {
    for pair in "zebra = 1|unknown key 'zebra'" "pasword = x|unknown key 'pasword'; did you mean 'password'?" \
        'ttl = soon|ttl: must be a duration' 'ttl = 1ms|ttl: must be a duration from 100ms to 24h' \
        'log = loud|log: must be text or json' 'for = fun|for: must be efficiency or correctness' \
        'novalue|expected key = value or [profile]' '[|expected [profile]' '[]|expected [profile]' \
        'url =|url has no value' 'url = @other|url: cannot refer to another profile' \
        'password = x|password: requires a url in the same section' 'cacert = x|cacert: requires a url in the same section'; do
        printf '\n%s\n' "${pair%%|*}" | configure
        run --separate-stderr -125 pawl who n
        assert_stderr_contains "pawl: $config line 2: ${pair#*|}"
    done
    printf 'url = file:a\nurl = file:b\n' | configure
    run --separate-stderr -125 pawl who n
    assert_stderr_contains "$config line 2: url is already given in line 1"
    printf '[p]\nzebra = 1\n' | configure # unused profiles are validated too
    run --separate-stderr -125 pawl who n
    assert_stderr_contains "$config line 2: unknown key 'zebra'"
    printf 'url = file:a\n[p]\nttl = 5x\n' | configure
    run --separate-stderr -125 pawl who n
    assert_stderr_contains "$config line 3: ttl: must be a duration"
    printf '[p]\nlabel = a\nlabel = b\n[q]\nurl = file:a\n' | configure
    run --separate-stderr -125 pawl who -u @q n
    assert_stderr_contains "$config line 3: label is already given in line 2"
    printf '[p]\nurl = file:a\n[q]\nurl = file:b\nfor = maybe\n' | configure
    run --separate-stderr -125 pawl who -u @p n
    assert_stderr_contains "$config line 5: for: must be"
}

@test "a file with a password must not be readable by others" {
    for text in $'url = redis://h\npassword = hush' 'url = redis://u:hush@h' $'[p]\nurl = redis://h?password=hush'; do
        configure <<<"$text"
        chmod 644 "$config"
        run --separate-stderr -125 pawl who n
        assert_stderr_contains "$config has a password and others can read it (mode 644): chmod 600 $config"
        [[ $stderr != *hush* ]]
    done
    echo "url = file:$BATS_TEST_TMPDIR/a" | configure
    chmod 644 "$config"
    assert_url "file:$BATS_TEST_TMPDIR/a" "$config"
}

@test "a configured password is added to the URL but never printed" {
    printf 'url = redis://app@127.0.0.1:1/0\npassword = h/u?s#h @1\n' | configure
    run --separate-stderr -120 pawl who -v -w 2s n
    assert_stderr_contains "url redis://app:***@127.0.0.1:1/0 (from $config)"
    [[ $stderr != *h/u* && $stderr != *h%2Fu* ]]
    printf 'url = redis://app:x@127.0.0.1:1/0\npassword = hush\n' | configure
    run --separate-stderr -125 pawl who n
    assert_stderr_contains "line 2: password: the url already contains a password"
    printf 'url = file:x\npassword = hush\n' | configure
    run --separate-stderr -125 pawl who n
    assert_stderr_contains "line 2: password: the url has no host"
}

# Starts a hold that blocks on its configuration file, a FIFO, after it has hidden its secrets.
start_with_secret() {
    export PAWL_CONFIG=$BATS_TEST_TMPDIR/fifo
    mkfifo "$PAWL_CONFIG"
    "$PAWL_BIN" hold -v "$@" n >/dev/null 2>"$BATS_TEST_TMPDIR/stderr" 3>&- &
    pid=$!
    shows_redacted_url() { tr '\0' ' ' <"/proc/$pid/$1" | grep -F 'redis://app:***@127.0.0.1:1'; }
}

assert_no_secret() {
    [[ $(tr '\0' ' ' <"/proc/$pid/cmdline") != *hush-hush* ]]
    [[ $(tr '\0' ' ' <"/proc/$pid/environ") != *hush-hush* ]]
    echo 'zebra = 1' >"$PAWL_CONFIG"
    wait "$pid" || [ $? = 125 ]
    run -1 grep hush "$BATS_TEST_TMPDIR/stderr"
    grep -q "unknown key 'zebra'" "$BATS_TEST_TMPDIR/stderr"
}

@test "a password in -u is removed from argv, and -v recommends a profile" {
    start_with_secret -u redis://app:hush-hush@127.0.0.1:1
    wait_until 10 shows_redacted_url cmdline
    assert_no_secret
    grep -q 'use -u @profile' "$BATS_TEST_TMPDIR/stderr"
}

@test "a password in --url= is removed from argv" {
    start_with_secret --url=redis://app:hush-hush@127.0.0.1:1
    wait_until 10 shows_redacted_url cmdline
    assert_no_secret
}

@test "a password in PAWL_URL is removed from the environment" {
    export PAWL_URL=redis://app:hush-hush@127.0.0.1:1
    start_with_secret
    wait_until 10 shows_redacted_url environ
    assert_no_secret
}

@test "the command gets PAWL_URL as it was exported, even when -u overrides it" {
    mkdir "$BATS_TEST_TMPDIR/other"
    for url in redis://app:hush@127.0.0.1:1 "postgresql:host=h password = 'hush x'" redis:/a:hush@h @profile; do
        PAWL_URL=$url run -0 pawl run -u "file:$BATS_TEST_TMPDIR/other" n printenv PAWL_URL
        [ "$output" = "$url" ]
    done
}

@test "a URL that cannot be parsed does not show its password" {
    run --separate-stderr -125 pawl who -v -u 'redis://app:hush%zz@h/' n
    [[ $stderr != *hush* ]]
    [ -n "$stderr" ]
}
