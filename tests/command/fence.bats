# Tests pawl fence and the option --seal on a directory. See tests/faults/test_fences.py for servers.
load helper

setup() {
    pawl_setup
    PAWL_BIN=$(readlink -f "$PAWL_BIN")
    export PAWL_NAME=acct PATH=${PAWL_BIN%/*}:$PATH
    cd "$BATS_TEST_TMPDIR"
    mkdir locks bank
}

# write TOKEN DATA [OPTION...]
write() { printf %s "$2" | pawl fence write bank/balance --token "$1" "${@:3}"; }
seal() { pawl fence exec "$1" --token "$2" "${@:3}" -- true; }
seal_and_write() { seal bank "$1" "${@:3}" && write "$@"; }
token_of() { pawl fence show "$1" acct --json | jq -r .token; }

assert_only_balance() { # CONTENT
    [ "$(<bank/balance)" = "$1" ]
    [ "$(ls -A bank | xargs)" = ".pawl-fences balance" ]
}

# Guarantees: fence-13
@test "a stale write exits 121, names the writer and both tokens, and changes nothing" {
    seal bank 1596043852633178
    printf 2500 | PAWL_TOKEN=1596043852633178 pawl fence write bank/balance
    run --separate-stderr -121 write 1 1500
    [[ $stderr =~ ^"pawl: bank/balance: stale token 1; current is 1596043852633178, written by "[^\ ]+" (pid "[0-9]+", "[^\ ]+") "[0-9]+" "m?s" ago. Nothing was changed."$ ]]
    assert_only_balance 2500

    seal bank 1596043852633179 --writer "worker 2"
    run -121 write 1596043852633178 1500
    assert_output_contains "sealed by worker 2"
}

# Guarantees: fence-13
@test "a write without a seal names the option, and neither creates nor raises the fence" {
    run -125 pawl run acct pawl fence write bank/balance -- echo new
    assert_output_contains "unsealed token"
    assert_output_contains "--seal"
    [ -z "$(ls -A bank)" ]

    seal_and_write 7 old
    run -125 write 8 new
    [ "$(token_of bank)" = 7 ]

    rm bank/.pawl-fences/acct
    run -125 write 7 new
    [ "$(ls -A bank/.pawl-fences)" = .gitignore ]
    assert_only_balance old
}

# Guarantees: fence-13
@test "a damaged, local or missing token exits 119 with its own message" {
    PAWL_TOKEN=7 PAWL_BACKEND=redis seal_and_write 7 a
    for token in 9007199254740991 1.5e3 9007199254740992; do
        run -119 write $token x
        assert_output_contains "damaged token"
        run -119 seal bank $token
    done
    PAWL_TOKEN=9 PAWL_BACKEND=file run -119 write 9 x
    assert_output_contains "local token 9"
    PAWL_TOKEN=9 PAWL_BACKEND=file run -119 seal bank 9

    # PAWL_TOKEN belongs to the lock acct.
    PAWL_TOKEN=9 run -119 pawl fence write bank/balance --lock other </dev/null
    assert_output_contains "no token"
    run -125 env -u PAWL_NAME "$PAWL_BIN" fence write bank/balance --token 9 </dev/null
    assert_output_contains "no lock specified"

    run -119 seal bank 9007199254740991 --lock new
    [ "$(<bank/balance)" = a ]
    [ "$(ls -A bank/.pawl-fences | xargs)" = ".gitignore acct" ]
    [ "$(<bank/.pawl-fences/.gitignore)" = '*' ]
}

@test "--single-use allows one write per token, also after a seal" {
    seal bank 7
    write 7 a --single-use
    seal bank 7
    run -121 write 7 b --single-use
    assert_output_contains "writes only once"
    seal bank 8
    write 8 c --single-use
    write 8 d
}

@test "each lock name has its own fence, which cannot escape the directory" {
    names=(acct ../../escape . 'a b' "$(printf 'x%.0s' {1..511})"{1,2})
    for i in "${!names[@]}"; do seal_and_write $((100 - i)) x --lock "${names[i]}"; done
    for i in "${!names[@]}"; do run -121 write $((99 - i)) x --lock "${names[i]}"; done
    diff <(printf '%s\n' "${names[@]}" | sort) <(pawl fence show bank --json | jq -r .lock | sort)
}

# Guarantees: fence-17
@test "a seal covers subdirectories and other paths to the directory" {
    mkdir -p bank/eu/de
    ln -s bank/eu link
    seal bank/eu/de 7
    pawl fence write bank/eu/de/balance --token 7 <<<old
    seal bank 8
    for file in bank/eu/de/balance bank/eu/new link/de/balance; do
        run -121 pawl fence write $file --token 7 <<<stale
        assert_output_contains "/bank/.pawl-fences: stale token 7"
    done

    for file in bank/eu/de/balance bank/eu/new; do pawl fence write $file --token 8 <<<new; done
    [ "$(token_of bank/eu/de)" = 7 ]
    [ ! -e bank/eu/.pawl-fences ]

    seal link/de 9
    [ "$(token_of bank)" = 9 ]
}

# Guarantees: fence-17
@test "a subdirectory's seal admits no write beside it, and outranks a lower seal above it" {
    mkdir bank/eu bank/us
    seal bank/eu 8
    for file in bank/new bank/us/new; do run -125 pawl fence write $file --token 8 <<<new; done

    seal bank 7
    run -121 pawl fence write bank/eu/new --token 7 <<<stale
    pawl fence write bank/eu/new --token 8 <<<new
    [ "$(token_of bank)" = 7 ]
}

@test "one acquisition can seal repeated, nested and sibling directories" {
    mkdir bank/eu bank/us
    for pair in bank/eu,bank/us bank/eu,bank bank,bank/eu bank,./bank bank/eu,bank/us; do
        seals=(--seal "${pair%,*}" --seal "${pair#*,}")
        pawl run "${seals[@]}" acct pawl fence write bank/eu/balance -- echo $pair
        handle=$(pawl hold -d "${seals[@]}" acct 3>&-)
        pawl release "$handle"
    done
}

@test "exec seals repeatably, also with the token of run --seal" {
    for token in 33 34 34; do
        PAWL_TOKEN=$token pawl fence exec bank -- pawl fence write bank/balance -- echo $token
    done
    run -121 seal bank 33
    assert_only_balance 34
    pawl run --seal bank acct pawl fence exec bank -- true
}

@test "a missing directory, a link or another kind of file is refused" {
    run -125 pawl fence write nowhere/file --token 7 </dev/null
    assert_output_contains "does not exist"
    run -125 pawl run --seal nowhere acct touch ran

    ln -s ../target bank/link
    mkfifo bank/fifo
    mkdir bank/sub
    for file in link fifo sub; do run -119 pawl fence write bank/$file --token 7 </dev/null; done

    seal bank 7
    for file in bank/ bank/.pawl-fences{,/acct} redis://host/key; do
        run -125 pawl fence write $file --token 7 </dev/null
    done
    for store in dir:bank etcd://127.0.0.1:1 ''; do run -125 pawl run --seal "$store" acct touch ran; done
    [ -z "$(find nowhere target ran 2>/dev/null)" ]
}

@test "a damaged fence refuses every token until it is reset" {
    seal_and_write 70 a
    sed -i 's/token 70/token 10/' bank/.pawl-fences/acct
    run -119 write 70 b
    run -119 seal bank 80
    assert_output_contains "is damaged"
    run -119 pawl fence show bank
    pawl fence prune bank --older-than 0s --json | jq -e '.removed == 0 and .undated == 1'

    : >bank/.pawl-fences/acct
    run -119 write 70 b
    run -119 seal bank 80
    head -c 2000 /dev/zero >bank/.pawl-fences/acct
    pawl fence reset bank acct --to 70
    run -121 write 69 c
    seal_and_write 80 d
}

@test "exec runs its command while later holders wait, and returns its status" {
    seal_and_write 7 a
    run -121 pawl fence exec bank --token 6 -- touch ran
    run -3 pawl fence exec bank --token 8 -- sh -c 'exit 3'
    [[ $(pawl fence show bank acct) == *"acct (sh (pid "* ]]
    run -127 --separate-stderr pawl fence exec bank --token 8 -- /nonesuch

    mkfifo go
    pawl fence exec bank --token 9 --writer inner -- \
        sh -c 'read x <go; echo inner | "$0" fence write bank/balance --token 9' "$PAWL_BIN" 3>&- &
    command=$!
    exec {go}>go
    run -124 seal bank 10 -w 0
    assert_output_contains "probably inner"
    run -124 seal bank 9 -w 0
    run -121 write 8 stale
    seal_and_write 1 other --lock other

    seal_and_write 10 later -w 60 3>&- {go}>&- &
    wait_until 30 grep "OFDLCK.*READ.*:$(stat -c %i bank/.pawl-fences/acct) " /proc/locks
    echo >&$go
    wait $command
    wait
    [ "$(<bank/balance)" = later ]
    [ ! -e ran ]
}

@test "exec reports a command that has removed or lowered the fence, and raises it again" {
    seal_and_write 5 old
    cp -a bank backup
    for command in "cp -a backup/. bank" "rm -r bank/.pawl-fences" "mv bank old; mv backup bank"; do
        run -119 pawl fence exec bank --token 7 -- sh -c "$command"
        assert_output_contains "while it was in use"
        run -121 write 6 stale
    done
}

@test "a writer that is still reading blocks nobody, and a killed one leaves nothing behind" {
    mkfifo input
    seal bank 7
    for ending in resume kill; do
        "$PAWL_BIN" fence write bank/balance --token 7 <input 3>&- &
        writer=$!
        exec {input}>input
        wait_until 30 test -e bank/.pawl-draft.0
        seal_and_write 8 new -w 0

        [ $ending = resume ] || kill -KILL $writer
        exec {input}>&-
        wait $writer && return 1
    done
    write 8 new
    [ "$(ls -A bank | xargs)" = ".pawl-fences balance" ]
}

@test "binary and empty input is stored, but a closed descriptor is not empty input" {
    seal bank 1
    printf '\xff\x00\n' | pawl fence write bank/balance --token 1
    run -125 bash -c '"$@" <&-' - "$PAWL_BIN" fence write bank/balance --token 1
    [ "$(od -An -tx1 bank/balance | tr -d ' ')" = ff000a ]
    write 1 ""
    [ ! -s bank/balance ]

    run -125 bash -c '"$@" >&-' - "$PAWL_BIN" fence show bank
    run -125 bash -c '"$@" <&-' - env PAWL_CONFIG=/dev/stdin "$PAWL_BIN" ls
    run bash -c '"$@" >&-' - "$PAWL_BIN" run --receipt /dev/stdout n true
    assert_output_contains /dev/stdout
}

@test "write publishes the output of a command only after status 0" {
    export PAWL_TOKEN=7
    seal_and_write 7 old
    while IFS='|' read -r expected message operands; do
        eval "run -$expected pawl fence write $operands" </dev/null
        assert_output_contains "$message"
        assert_only_balance old
    done <<'EOF'
3|exited with status 3|bank/balance -- sh -c 'echo half; exit 3'
137|signal 9|bank/balance -- sh -c 'echo half; kill -KILL $$'
141|signal 13|bank/balance -- sh -c 'echo half; kill -PIPE $$'
127|cannot run|bank/balance -- /nonesuch
127|cannot run|bank/balance -- ''
126|cannot run|bank/balance -- ./locks
125|CMD is missing|bank/balance --
125|extra operand|bank/balance true
125|extra operand|bank/balance true -- echo new
125|FILE is missing|-- bank/balance true
EOF
    echo new | pawl fence write bank/balance -- cat -- bank/balance -
    assert_only_balance oldnew

    run -121 pawl fence write bank/balance -- pawl fence exec bank --token 8 -- echo overtaken
    assert_only_balance oldnew

    pawl fence write bank/balance --token 8 -- true
    assert_only_balance ''
}

@test "write forwards a signal, and publishes nothing even if the command then succeeds" {
    seal_and_write 7 old
    "$PAWL_BIN" fence write bank/balance --token 7 -- \
        sh -c 'trap "touch stopped; exit 0" TERM; echo half; while sleep 0.05; do :; done' 3>&- &
    writer=$!
    wait_until 30 test -s bank/.pawl-draft.0
    kill -TERM $writer
    wait $writer && return 1
    [ $? = 143 ]
    [ -e stopped ]
    assert_only_balance old
}

@test "write fails when no space is left, even if the command succeeds" {
    seal_and_write 7 old
    for command in 'head -c 20000 /dev/zero' yes; do
        run -125 bash -c 'trap "" XFSZ; ulimit -f 8; exec "$@"' - \
            "$PAWL_BIN" fence write bank/balance --token 7 -- $command
        assert_output_contains "File too large"
        assert_only_balance old
    done
}

@test "the memory of write does not grow with the content" {
    seal bank 7
    pawl fence write bank/balance --token 7 -- sh -c 'for size in 1M 32M; do
        head -c $size /dev/zero
        grep VmHWM /proc/$PPID/status | tr -cd 0-9 >kilobytes.$size
    done'
    [ "$(stat -c %s bank/balance)" = $((33 << 20)) ]
    [ "$(<kilobytes.32M)" -lt $(($(<kilobytes.1M) + 8192)) ]
}

@test "prune guesses neither the unit nor the lock service" {
    seal bank 7
    for age in 0 30 ''; do
        run -125 pawl fence prune bank --older-than "$age"
        assert_output_contains "with a unit"
    done
    for store in bank redis://127.0.0.1:1; do
        run -125 env -u PAWL_URL "$PAWL_BIN" fence prune $store --older-than 0s
        assert_output_contains "-u URL"
    done
    [ "$(token_of bank)" = 7 ]
}

@test "fence reports usage errors" {
    run -125 pawl fence
    run -125 pawl fence prine bank
    assert_output_contains "did you mean 'prune'?"
    run -125 pawl fence reset bank acct
    run -125 pawl fence prune bank
}

@test "run --seal seals every store, or releases the lock without running the command" {
    mkdir second
    pawl run --seal bank --seal second acct sh -c true
    [[ $(pawl fence show second acct) == *" file "*"acct (sh (pid "* ]]
    run -121 write 7 stale

    pawl fence reset second acct --to 9007199254740000
    run -121 pawl run --seal bank --seal second --receipt receipt acct touch ran
    assert_output_contains "pawl: acct: cannot seal 'acct': stale token"
    [ "$(jq -c '[.outcome, .exit]' receipt)" = '["refused",121]' ]
    run -1 pawl who acct
    [ ! -e ran ]
}

@test "run --repeat seals with the token of each round" {
    "$PAWL_BIN" run --repeat --seal bank acct \
        sh -c 'pawl fence write bank/balance -- true && echo $PAWL_TOKEN >>tokens' 3>&- &
    runner=$!
    run wait_until 60 sh -c '[ "$(sort -u tokens | wc -l)" -ge 2 ]'
    kill -TERM $runner
    wait $runner || true
    [ "$status" = 0 ]
}

@test "hold --seal seals before it reports the lock, or releases it and reports why" {
    pawl hold -d --json --seal bank acct >held 3>&-
    run write "$(jq -r .token held)" new
    pawl release "$(jq -r .handle held)"
    assert_only_balance new

    pawl fence reset bank acct --to 9007199254740000
    run --separate-stderr -121 pawl hold --seal bank --metrics-dir . acct </dev/null
    [ "$(jq -c '[.event, .code]' <<<"$output")" = '["failed","stale"]' ]
    grep '^pawl_stale_rejections_total.* 1$' pawl_acct.prom

    PAWL_NAME=other PAWL_TOKEN=7 PAWL_BACKEND=redis seal bank 7
    run --separate-stderr -119 pawl hold --seal bank other </dev/null
    [ "$(jq -r .code <<<"$output")" = unsafe ]

    for option in --shared --detach=1h; do
        run -125 pawl hold --seal bank $option acct </dev/null
        assert_output_contains "--seal"
    done
}

@test "run --seal names the command for a move, also after long names" {
    token=$(($(date +%s%6N) + 3600000000)) long=$(printf 'w%.0s' {1..90})
    PAWL_BACKEND=mem PAWL_TOKEN=$token seal bank $token --writer "$long"
    run -121 pawl run --seal bank acct true
    assert_output_contains "moved from another service (mem: to file:)"
    assert_output_contains "pawl token advance URL --to $token."
}

@test "a waiting seal handles signals, and a stopped one blocks nobody" {
    mkfifo go
    "$PAWL_BIN" fence exec bank --token 7 -- cat go 3>&- &
    holder=$!
    exec {go}>go
    for words in 'run --seal bank acct touch ran' 'hold --seal bank acct'; do
        "$PAWL_BIN" $words </dev/null 3>&- {go}>&- &
        sealer=$!
        wait_until 30 pawl who -q acct
        kill -TERM $sealer
        wait $sealer && return 1
        [ $? = 143 ]
    done
    [ ! -e ran ]

    "$PAWL_BIN" fence exec bank --token 8 -w 60 -- true 3>&- {go}>&- &
    waiter=$!
    wait_until 30 sh -c "cat /proc/$waiter/fdinfo/* | grep 'OFDLCK.*READ'"
    kill -STOP $waiter
    wait_until 30 grep '^State:.T' "/proc/$waiter/status"
    exec {go}>&-
    wait $holder

    run seal bank 9
    kill -KILL $waiter
    [ "$status" = 0 ]
}
