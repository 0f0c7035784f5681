# Tests pawl guard and pawl run --seal with the dir: store.
load helper

setup() {
    pawl_setup
    PAWL_BIN=$(readlink -f "$PAWL_BIN")
    export PAWL_NAME=acct
    mkdir -p "${PAWL_URL#file:}"
    cd "$BATS_TEST_TMPDIR"
    url=dir:$BATS_TEST_TMPDIR/bank
}

# put URL TOKEN DATA [OPTION...]
put() {
    local url=$1 token=$2 data=$3
    shift 3
    printf %s "$data" | pawl guard put "$url" balance --token "$token" "$@"
}

@test "put reads the lock and token from the environment, and get returns the record" {
    printf 2500 | PAWL_TOKEN=7 pawl guard put "$url" balance
    [ "$(pawl guard get "$url" balance)" = 2500 ]
    run -0 pawl guard get "$url" balance --json
    [ "$(jq -r '[.resource, .lock, .token, .rule, .data, .written] | join(" ")' <<<"$output")" = "balance acct 7 ge 2500 true" ]
    [ "$(jq -r '.token | type' <<<"$output")" = string ]
    [[ $(jq -r .by <<<"$output") == *"(pid "*"@"* ]]
}

@test "a dir: URL is decoded, and its directory needs an existing parent" {
    put dir:a%20new%25set 7 data
    [ -f "a new%set/balance.record" ]
    run --separate-stderr -120 put dir:no/where 7 data
    assert_stderr_contains "no/where"
    [ ! -e no ]
}

@test "a stale put exits 121, names the current writer and changes nothing" {
    put "$url" 1596043852633178 2500
    run --separate-stderr -121 put "$url" 1 1500
    [ -z "$output" ]
    [[ $stderr =~ ^"pawl: balance: stale token 1; current is 1596043852633178, written by "[^\ ]+" (pid "[0-9]+", "[^\ ]+") "[0-9]+" "m?s" ago. Nothing was changed."$ ]]
    run --separate-stderr -121 put "$url" 2 1500 --by "worker 1"
    assert_stderr_contains "stale token 2 from worker 1; current is 1596043852633178"
    [ "$(pawl guard get "$url" balance)" = 2500 ]
}

@test "a wrong lock, invalid token or missing token exits 119 with its own message" {
    put "$url" 7 a
    run --separate-stderr -119 put "$url" 9 x --lock other
    assert_stderr_contains "wrong lock: the resource belongs to lock 'acct', not 'other'"
    run --separate-stderr -119 put "$url" 9007199254740991 x
    assert_stderr_contains "damaged token 9007199254740991"
    run --separate-stderr -119 put "$url" 1.5e3 x
    assert_stderr_contains "damaged token '1.5e3'"
    run --separate-stderr -119 put "$url" 9007199254740992 x
    assert_stderr_contains "damaged token '9007199254740992'"
    run --separate-stderr -119 put "$url" "" x
    assert_stderr_contains "no token"
    PAWL_TOKEN=9 run --separate-stderr -119 bash -c '"$0" guard put "$1" fresh --lock other </dev/null' "$PAWL_BIN" "$url"
    assert_stderr_contains "no token" # PAWL_TOKEN belongs to the lock acct
    run --separate-stderr -125 env -u PAWL_NAME bash -c '"$0" guard put "$1" balance --token 9 </dev/null' "$PAWL_BIN" "$url"
    assert_stderr_contains "no lock specified"
    [ "$(pawl guard get "$url" balance)" = a ]
}

@test "get and reset exit 1 for a missing record" {
    run --separate-stderr -1 pawl guard get "$url" nothing
    assert_stderr_contains "no such record"
    [ -z "$output" ]
    run --separate-stderr -1 pawl guard reset "$url" nothing --to 5
    put "$url" 1 x
    run --separate-stderr -1 pawl guard get "$url" nothing
}

@test "tokens up to 2^53-1 keep their last digit" {
    put "$url" 9007199254740990 a --accept-jump
    [ "$(pawl guard get "$url" balance --json | jq -r .token)" = 9007199254740990 ]
    run --separate-stderr -121 put "$url" 9007199254740989 b
    assert_stderr_contains "current is 9007199254740990"
    put "$url" 9007199254740991 c
    run -121 put "$url" 9007199254740990 d
    [ "$(pawl guard get "$url" balance --json | jq -r .token)" = 9007199254740991 ]
}

@test "a sealed resource refuses the old holder although the new one has not written" {
    put "$url" 7 old
    pawl guard seal "$url" balance --token 8
    run --separate-stderr -121 put "$url" 7 zombie
    assert_stderr_contains "current is 8, sealed by"
    [ "$(pawl guard get "$url" balance)" = old ]
    put "$url" 8 new
    [ "$(pawl guard get "$url" balance)" = new ]
    run -121 pawl guard seal "$url" balance --token 7
}

@test "a reset keeps the data and records its writer" {
    put "$url" 100 data
    run --separate-stderr -125 pawl guard reset "$url" balance
    assert_stderr_contains "--to"
    pawl guard reset "$url" balance --to 50 --by ana
    [ "$(pawl guard get "$url" balance --json | jq -r '[.token, .by, .data] | join(" ")')" = "50 ana data" ]
    run -121 put "$url" 49 x
    put "$url" 51 more
}

@test "the rule gt rejects repeated writes and cannot be changed later" {
    put "$url" 7 a --rule gt
    run --separate-stderr -121 put "$url" 7 b
    assert_stderr_contains "allows one write per token"
    run --separate-stderr -125 put "$url" 8 b --rule ge
    assert_stderr_contains "rule of this resource from gt to ge"
    run --separate-stderr -125 put "$url" 8 b --rule gte
    assert_stderr_contains "must be ge or gt"
}

@test "exec checks the token, blocks other writers and returns the command's exit code" {
    put "$url" 7 a
    run --separate-stderr -121 pawl guard exec "$url" balance --token 6 -- touch "$BATS_TEST_TMPDIR/ran"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    run -3 pawl guard exec "$url" balance --token 8 -- sh -c 'exit 3'
    run -143 pawl guard exec "$url" balance --token 8 -- sh -c 'kill -TERM $$'
    run -127 --separate-stderr pawl guard exec "$url" balance --token 8 -- /nonesuch
    run -126 --separate-stderr pawl guard exec "$url" balance --token 8 -- /tmp
    run --separate-stderr -121 put "$url" 7 zombie
    assert_stderr_contains "current is 8"
    mkfifo "$BATS_TEST_TMPDIR/go"
    pawl guard exec "$url" balance --token 9 -- sh -c "echo in; read x <$BATS_TEST_TMPDIR/go" >"$BATS_TEST_TMPDIR/out" 3>&- &
    wait_until 10 grep -q in "$BATS_TEST_TMPDIR/out"
    put "$url" 10 later 3>&- &
    [ "$(pawl guard get "$url" balance --json | jq -r .token)" = 9 ]
    echo >"$BATS_TEST_TMPDIR/go"
    wait
    [ "$(pawl guard get "$url" balance)" = later ]
}

@test "binary and empty data are preserved, also in JSON" {
    printf '\xff\x00\n' | pawl guard put "$url" balance --token 1
    [ "$(pawl guard get "$url" balance | od -An -tx1 | tr -d ' ')" = ff000a ]
    [ "$(pawl guard get "$url" balance --json | jq -r .data_base64)" = /wAK ]
    put "$url" 1 ""
    run -0 pawl guard get "$url" balance
    [ -z "$output" ]
    [ "$(pawl guard get "$url" balance --json | jq -c '[.data, .length, .written]')" = '["",0,true]' ]
}

@test "a resource name cannot escape the guard's directory" {
    put "dir:$BATS_TEST_TMPDIR/bank" 1 x
    printf y | pawl guard put "dir:$BATS_TEST_TMPDIR/bank" ../../escape --token 1
    [ "$(find "$BATS_TEST_TMPDIR" -name '*escape*' | sed 's|.*/bank/|bank/|' | sort | tr '\n' ' ')" = "bank/%2E.%2F..%2Fescape.lock bank/%2E.%2F..%2Fescape.record " ]
}

@test "guard reports usage errors and prints help for its subcommands" {
    run --separate-stderr -125 pawl guard
    run --separate-stderr -125 pawl guard pot x y
    assert_stderr_contains "did you mean 'put'?"
    run --separate-stderr -125 pawl guard put nothing:x y --token 1
    assert_stderr_contains "dir: mem: redis:"
    for subcommand in put get seal exec install reset; do
        run --separate-stderr -0 pawl guard $subcommand --help
        assert_output_contains "pawl guard $subcommand URL"
        while IFS= read -r line; do [ "${#line}" -le 110 ]; done <<<"$output"
    done
}

@test "run --seal stores the token before the command starts" {
    put "$url" 7 old
    run -0 pawl run --seal "$url#balance" acct -- sh -c '"$0" guard get "$1" balance --json' "$PAWL_BIN" "$url"
    token=$(jq -r .token <<<"$output")
    [ "$token" -gt 7 ]
    [ "$(jq -r .data <<<"$output")" = old ]
    [[ $(jq -r .by <<<"$output") == "sh (pid "* ]]
    run -121 put "$url" 7 zombie
    run -0 pawl run --seal "$url#balance" acct -- sh -c 'printf new | "$0" guard put "$1" balance' "$PAWL_BIN" "$url"
    [ "$(pawl guard get "$url" balance)" = new ]
}

@test "run --seal: every given resource is sealed, or the command does not start" {
    pawl run --seal "$url#first" --seal "$url#second" acct true
    run -121 pawl guard put "$url" first --token 7 <<<stale
    run -121 pawl guard put "$url" second --token 7 <<<stale

    run -119 pawl run --seal "$url#first" --seal "$url#new" other touch ran
    run -119 pawl run --seal "$url#new" --seal "$url#first" other touch ran
    [ ! -e ran ]

    run -125 pawl run "--seal=$url#"{1..257} acct true
    run -125 pawl doctor --seal "$url#first" --seal "$url#second"
}

@test "run --seal releases the lock and skips the command if the guard refuses" {
    printf x | pawl guard put "$url" acct --token 9007199254740000 --accept-jump
    run --separate-stderr -121 pawl run --seal "$url" --receipt "$BATS_TEST_TMPDIR/receipt" acct -- touch "$BATS_TEST_TMPDIR/ran"
    assert_stderr_contains "pawl: acct: cannot seal 'acct': stale token"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    [ "$(tail -n1 "$BATS_TEST_TMPDIR/receipt" | jq -c '[.outcome, .exit]')" = '["refused",121]' ]
    run -1 --separate-stderr pawl who acct
    run --separate-stderr -119 pawl run --seal "$url#acct" other -- touch "$BATS_TEST_TMPDIR/ran"
    assert_stderr_contains "wrong lock"
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    run --separate-stderr -125 pawl run --seal nothing:x acct -- true
    run --separate-stderr -125 pawl run --seal "dir:$BATS_TEST_TMPDIR/x#" acct -- true
}

@test "run --seal does not truncate the migration hint when writer names are long" {
    token=$(($(date +%s%6N) + 3600000000)) long=$(printf 'w%.0s' {1..90})
    PAWL_SERVICE=mem PAWL_TOKEN=$token pawl guard seal "$url" balance --by "$long"
    cp "$(type -P true)" "nightly-backup-of-all-the-databases-and-their-logs"
    run --separate-stderr -121 pawl run --seal "$url#balance" acct "./nightly-backup-of-all-the-databases-and-their-logs"
    assert_stderr_contains "moved from another service (mem: to file:)"
    assert_stderr_contains "pawl token advance URL --to $token."
}

@test "run --seal handles signals while it waits for a busy guard" {
    mkfifo "$BATS_TEST_TMPDIR/fifo"
    "$PAWL_BIN" guard exec "$url" acct --lock acct --token 7 -- cat "$BATS_TEST_TMPDIR/fifo" 3>&- &
    exec {busy}>"$BATS_TEST_TMPDIR/fifo" # blocks until the command runs inside the guard
    "$PAWL_BIN" run --seal "$url" acct -- touch "$BATS_TEST_TMPDIR/ran" 3>&- &
    pid=$! start=$SECONDS code=0
    wait_until 10 pawl who -q acct
    kill -INT "$pid" # background jobs ignore SIGINT
    kill -TERM "$pid"
    wait "$pid" || code=$?
    [ "$code" = 143 ]
    [ $((SECONDS - start)) -lt 8 ] # the guard waits for 10 s
    [ ! -e "$BATS_TEST_TMPDIR/ran" ]
    run -1 pawl who -q acct
    exec {busy}>&-
    wait
}

@test "a stopped waiter does not block a seal" {
    cd "$BATS_TEST_TMPDIR"
    "$PAWL_BIN" guard exec dir:set r --lock n --token 1 -- \
        sh -c 'touch inside; while [ -e inside ]; do sleep 0.05; done' 3>&- &
    local holder=$!
    wait_until 30 test -e inside

    "$PAWL_BIN" guard seal dir:set r --lock n --token 2 3>&- &
    local waiter=$!
    wait_until 30 sh -c "cat /proc/$waiter/fdinfo/* | grep 'OFDLCK.*READ'"
    kill -STOP "$waiter"
    wait_until 30 grep '^State:.T' "/proc/$waiter/status"
    rm inside
    wait "$holder"

    run pawl guard seal dir:set r --lock n --token 3
    kill -KILL "$waiter"
    [ "$status" = 0 ]
}

@test "a closed standard descriptor is neither empty input nor a sink" {
    local store=dir:$BATS_TEST_TMPDIR/closed
    echo data | pawl guard put "$store" r --lock l --token 5
    run -125 bash -c '"$@" <&-' - "$PAWL_BIN" guard put "$store" r --lock l --token 6
    assert_output_contains "cannot read stdin"
    [ "$(pawl guard get "$store" r)" = data ]

    run -125 bash -c '"$@" >&-' - "$PAWL_BIN" guard get "$store" r
    run -125 bash -c '"$@" <&-' - env PAWL_CONFIG=/dev/stdin "$PAWL_BIN" ls
    run bash -c '"$@" >&-' - "$PAWL_BIN" run --receipt /dev/stdout n true
    assert_output_contains /dev/stdout
}
