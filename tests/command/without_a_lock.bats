# Extracts the alternatives to a lock from docs/choosing.md and runs them concurrently.
# Servers: redis etcd postgresql
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    page=$BATS_TEST_DIRNAME/../../docs/choosing.md
}

block() { # HEADING LANGUAGE: prints the first such code block after the heading
    awk -v heading="### $1" -v fence="\`\`\`$2" '$0 == heading { on = 1 } on && $0 == fence { code = 1; next }
        code && /^```$/ { exit } code' "$page" >block
    [ -s block ]
    cat block
}
need_postgresql() { [ -n "${PAWL_TEST_POSTGRESQL:-}" ] && command -v psql >/dev/null || skip "no PostgreSQL"; }
sql() { psql -qAtX -v ON_ERROR_STOP=1 "$PAWL_TEST_POSTGRESQL" "$@"; }

# run_parallel N COMMAND...: runs N copies. Copy i gets i as its last argument and writes to out$i.
run_parallel() {
    local n=$1 i pids=()
    shift
    for ((i = 1; i <= n; i++)); do "$@" "$i" >"out$i" 3>&- & pids+=($!); done
    for i in "${pids[@]}"; do wait "$i" || return 1; done
}

@test "row locks prevent lost updates" {
    need_postgresql
    sql -c "CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (7, 20000)"
    block "Row locks" sql >recipe
    for _ in {1..200}; do cat recipe; done >repeated
    withdraw() { sql -f repeated; }
    run_parallel 6 withdraw
    [ "$(sql -c "SELECT balance FROM account")" = 8000 ]
}

@test "the job table assigns each job once" {
    need_postgresql
    sql -c "CREATE TABLE job (id int PRIMARY KEY, worker text); INSERT INTO job SELECT generate_series(1, 60)"
    block "A job table" sql >recipe
    for _ in {1..12}; do cat recipe; done >twelve
    work() { sql -v worker="$1" -f twelve; }
    run_parallel 5 work
    [ "$(cat out? | sort -n | tr '\n' ' ')" = "$(seq -s ' ' 60) " ]
    [ "$(sql -v worker=late -f recipe)" = "" ]
}

@test "a unique constraint prevents duplicates even if the lock is granted twice" {
    need_postgresql
    sql -c "CREATE TABLE payment (id text PRIMARY KEY, cents int)"
    block "A unique constraint" sql >recipe
    pay() { sql -v id=4711 -f recipe; }
    run_parallel 6 pay
    [ "$(cat out?)" = charged ]
    [ "$(sql -c 'SELECT count(*) FROM payment')" = 1 ]
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "the rest needs Redis"

    # Deleting the first holder's key lets two holders run at once.
    export -f sql
    pay_under_lock() {
        PAWL_URL=$PAWL_TEST_REDIS pawl run --grace 0 pay:4712 -- bash -c 'touch in$1
            for i in {1..1500}; do [ ! -e go ] || break; read -rt 0.02 <> <(:); done; sql -v id=4712 -f recipe' - "$1" 3>&- || true
    }
    pay_under_lock 8 >out8 2>err8 &
    wait_until 20 test -e in8
    redis-cli -p "$PAWL_TEST_REDIS_PORT" DEL pawl:pay:4712
    touch go
    pay_under_lock 9 >out9 2>err9
    wait
    [ "$(cat out8 out9 | grep -c charged)" = 1 ]
    [ "$(sql -c "SELECT count(*) FROM payment WHERE id = '4712'")" = 1 ]
}

@test "early refresh prevents a cache stampede" {
    { block "Early cache refresh" python
      cat <<'END'
random.seed(4)

def simulate(should_refresh):
    """Returns the number of refreshes and the time at which the first one finishes.

    There are 100 reads per second. The value expires after 60 s, and a refresh lasts 0.5 s.
    """
    ready_at, refreshes, expires = -1.0, 0, 60.0
    for i in range(100 * 70):
        now = i / 100
        if should_refresh(now, expires):
            refreshes += 1
            if refreshes == 1:
                ready_at = now + 0.5
        if refreshes and now >= ready_at:
            break
    return refreshes, now

# Without early refresh, every reader in that half second refreshes.
stampede, _ = simulate(lambda now, expires: now >= expires)
assert stampede > 49

# With it, few readers refresh, and the value is usually ready before the expiry.
runs = [simulate(lambda now, expires: refresh_now(now, expires, 0.5)) for _ in range(200)]
assert sum(refreshes for refreshes, _ in runs) / 200 < 10
assert sum(ready_at <= 60.0 for _, ready_at in runs) > 180
END
    } >recipe.py
    run python3 recipe.py
    echo "$output"
    [ "$status" = 0 ]
}

@test "the token bucket limits a burst to its capacity and then refills" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    block "A token bucket" lua >bucket.lua
    call() { redis-cli -p "$PAWL_TEST_REDIS_PORT" --eval bucket.lua bucket:api , 5 0.0001; }
    run_parallel 9 call
    [ "$(cat out? | tr -d '\n' | fold -w1 | sort | tr -d '\n')" = 000011111 ]
    call_is_allowed() { [ "$(redis-cli -p "$PAWL_TEST_REDIS_PORT" --eval bucket.lua bucket:other , 1 20)" = 1 ]; }
    call_is_allowed
    wait_until 5 call_is_allowed
    [ "$(redis-cli -p "$PAWL_TEST_REDIS_PORT" TTL bucket:other)" -gt 0 ]
}
