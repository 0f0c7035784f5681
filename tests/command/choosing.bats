# Checks the commands and tables of docs/choosing.md against real servers.
# Servers: redis etcd postgresql
# Marks: slow
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    page=$BATS_TEST_DIRNAME/../../docs/choosing.md
    mkdir -m 700 locks data
    for server in REDIS POSTGRESQL ETCD; do
        variable=PAWL_TEST_$server
        [ -n "${!variable-}" ] || skip "no $server server"
    done
    pids=()
    "$(dirname "$PAWL_BIN")"/pawl version | grep -qw redlock || skip "this build has no redlock"
}

teardown() { for pid in "${pids[@]}"; do kill "$pid" && wait "$pid" || true; done; }

# Starts three Redis nodes and sets $redlock. All must be new, because next to a used node the
# empty ones would appear to have lost their data.
start_redlock() {
    local port all=()
    for i in 1 2 3; do
        port=$(free_port)
        redis-server --port "$port" --bind 127.0.0.1 --save '' --dir "$PWD" >/dev/null 2>&1 3>&- &
        pids+=($!) all+=("127.0.0.1:$port")
        wait_until 30 redis-cli -p "$port" PING
    done
    redlock=redlock://$(IFS=,; echo "${all[*]}")
}

# Starts three sentinels and sets $sentinels to their addresses.
start_sentinels() {
    local port all=()
    for i in 1 2 3; do
        port=$(free_port)
        printf 'port %s\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 %s 2\n' "$port" "$PAWL_TEST_REDIS_PORT" >"sentinel$i.conf"
        redis-server "sentinel$i.conf" --sentinel >/dev/null 2>&1 3>&- &
        pids+=($!) all+=("127.0.0.1:$port")
        wait_until 30 sh -c "redis-cli -p $port SENTINEL get-master-addr-by-name main | grep -q 127"
    done
    sentinels=$(IFS=,; echo "${all[*]}")
}

fill_placeholders() { # COMMAND [LOCK]: substitutes the addresses of the test servers
    sed "s#file:DIR#file:$PWD/locks#; s#redis://db1#$PAWL_TEST_REDIS#; s#postgresql://db1/app#$PAWL_TEST_POSTGRESQL#
        s#etcd://e1,e2,e3#$PAWL_TEST_ETCD#; s#redis+sentinel://s1,s2,s3#redis+sentinel://${sentinels-}#; s#--seal STORE#--seal $(mktemp -d -p "$PWD")#
        s#redlock://r1,r2,r3#${redlock-}#; s#NAME CMD#$2 echo ran#" <<<"$1"
}

decision_rows() { sed -n '/^| | Command | Check/,/^$/p' "$page" | grep '^| [A-Z] '; }
cell() { awk -F ' *[|] *' -v n="$(($1 + 1))" '{ print $n }'; }

@test "each recommended command works, and doctor makes the checks that matter for it" {
    local -A checks=(
        [A]="F01 F02 F04"
        [B]="R02 R03 R05"
        [C]="P05 P06"
        [D]="P02 P08 P09"
        [E]="E01 E02 E03 E04 E05 E06"
        [F]="C02 R02 R03 R15"
        [G]="L01 R03 L05 L09"
    )
    start_redlock
    start_sentinels
    n=0
    while IFS= read -r row; do
        leaf=$(cell 1 <<<"$row")
        [ "$leaf" != H ] || continue # Row H has no command.
        check=$(cell 3 <<<"$row" | grep -o '`pawl doctor [^`]*`' | tr -d '`')
        ids=${checks[$leaf]}
        while IFS= read -r command; do
            case $command in
            "pawl init "*) eval "$(fill_placeholders "$command")" ;;
            "pawl run "*) run -0 --separate-stderr eval "$(fill_placeholders "$command" "leaf-$leaf")"; [ "$output" = ran ] ;;
            SELECT*) [[ $(psql -qAtX "$PAWL_TEST_POSTGRESQL" -c "BEGIN; ${command/NAME/leaf-C}; COMMIT") =~ ^[0-9]+$ ]] ;;
            esac
        done < <(cell 2 <<<"$row" | grep -oE '`(pawl|SELECT) [^`]*`' | tr -d '`')
        all=$(eval "$(fill_placeholders "${check/pawl doctor/pawl doctor --json -w 30s}")") || [ $? -le 2 ]
        [ "$(wc -w <<<"$ids")" -ge 2 ]
        for id in $ids; do
            jq -es --arg id "$id" 'map(select(.id == $id)) | length >= 1 and all(.level != "unseen")' <<<"$all" ||
                { echo "$leaf: $check did not check $id: $all" && return 1; }
        done
        n=$((n + 1))
    done < <(decision_rows)
    [ "$n" = 7 ]
}

@test "the decision tree and the table have the same letters" {
    in_tree=$(grep -oE -- '-> \[[A-Z]\]' "$page" | tr -dc 'A-Z\n' | tr '\n' ' ')
    [ "$in_tree" = "$(decision_rows | cell 1 | tr '\n' ' ')" ]
    [ "$in_tree" = "A B C D E F G H " ]
}

@test "--for correctness requires a fence on every backend except file:" {
    pawl init "$PAWL_TEST_POSTGRESQL"
    start_redlock
    for url in "$PAWL_TEST_REDIS" "$redlock" "$PAWL_TEST_ETCD" "$PAWL_TEST_POSTGRESQL"; do
        run --separate-stderr -119 pawl run -u "$url" --for correctness strict -- touch ran
        assert_stderr_contains "for correctness the resource must check tokens: use a fence"
        [ ! -e ran ]
        run --separate-stderr -119 pawl hold -u "$url" --for correctness strict < <(:)
        run -0 --separate-stderr pawl run -u "$url" --for correctness --seal "$(mktemp -d -p .)" strict -- echo sealed
        [ "$output" = sealed ]
        run -0 pawl run -u "$url" --for efficiency strict -- echo quick
    done
    run -0 pawl run -u file:locks --for correctness strict -- echo alone
}

@test "a Redis lock costs two requests, as documented" {
    pawl run -u "$PAWL_TEST_REDIS" cost true
    redis-cli -p "$PAWL_TEST_REDIS_PORT" CONFIG RESETSTAT
    pawl run -u "$PAWL_TEST_REDIS" cost true
    [ "$(redis-cli -p "$PAWL_TEST_REDIS_PORT" INFO commandstats | sed -n 's/^cmdstat_eval[a-z]*:calls=\([0-9]*\).*/\1/p' | paste -sd+)" = 2 ]
}
