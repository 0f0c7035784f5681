# Extracts the guard recipes from docs/recipes.md and runs them.
load helper

setup() {
    pawl_setup
    bin=$PAWL_BIN
    page=$BATS_TEST_DIRNAME/../../docs/recipes.md
    mkdir -p "${PAWL_URL#file:}" "$BATS_TEST_TMPDIR/bin"
    ln -s "$(readlink -f "$bin")" "$BATS_TEST_TMPDIR/bin/pawl"
    unset -f pawl
    PATH=$BATS_TEST_TMPDIR/bin:$PATH
    cd "$BATS_TEST_TMPDIR"
}

# block HEADING LANGUAGE: prints the first such code block after the heading.
block() {
    awk -v heading="### $1" -v fence="\`\`\`$2" '$0 == heading { on = 1 } on && $0 == fence { code = 1; next }
        code && /^```$/ { exit } code' "$page" >"$BATS_TEST_TMPDIR/block"
    [ -s "$BATS_TEST_TMPDIR/block" ]
    cat "$BATS_TEST_TMPDIR/block"
}

# From now on, `pawl guard get` fails as if the service were unreachable.
break_reads() {
    rm bin/pawl
    printf '#!/bin/sh\n[ "$2" != get ] || exit 120\nexec "%s" "$@"\n' "$bin" >bin/pawl
    chmod +x bin/pawl
}

@test "the shared file recipe publishes only a complete report" {
    printf '#!/bin/sh\necho "report of today"\n' >bin/make-report
    chmod +x bin/make-report
    mkdir srv
    block "A shared file" sh | sed "s|/srv/reports|$PWD/srv/reports|" >recipe
    run -0 sh -e recipe
    [ "$output" = "report of today" ]

    printf '#!/bin/sh\necho half; exit 7\n' >bin/make-report
    run -7 sh -e recipe
    [ "$(pawl guard get dir:srv/reports daily)" = "report of today" ]
}

@test "the table recipe distinguishes a stale token from a missing row" {
    command -v sqlite3 >/dev/null || skip "no sqlite3"
    sqlite3 own.db "CREATE TABLE accounts (id TEXT PRIMARY KEY, balance INTEGER, fence INTEGER NOT NULL DEFAULT 0, fenced_by TEXT);
        INSERT INTO accounts (id, balance) VALUES ('9021', 1000)"
    write() { # ID TOKEN BALANCE
        { printf ".parameter init\n.parameter set :id '\"%s\"'\n.parameter set :token %s\n" "$1" "$2"
          printf ".parameter set :balance %s\n.parameter set :by '\"worker %s\"'\n" "$3" "$2"
          block "Your own table" sql; } | sqlite3 own.db
    }
    [ "$(write 9021 7 2500)" = ok ]
    [ "$(write 9021 7 2501)" = ok ]
    [ "$(write 9021 6 1500)" = "stale: current is 7 by worker 7" ]
    [ "$(write 9022 8 1)" = "no such row" ]
    [ "$(sqlite3 own.db 'SELECT balance, fence FROM accounts')" = "2501|7" ]
    [ "$(write 9021 9007199254740991 1)" = ok ]
    [[ $(write 9021 9007199254740990 2) == "stale: current is 9007199254740991"* ]]
}

@test "the queue consumer applies each message once" {
    block "A queue consumer" sh >recipe
    as_new_holder() { pawl run --seal dir:state partition-7 -- sh -ec ". ./recipe; $1"; }
    as_new_holder 'consume 0 first; consume 0 repeated'
    as_new_holder 'consume 0 redelivered'
    [ "$(pawl guard get dir:state partition-7)" = "0 first" ]

    as_new_holder 'consume 1 second'
    run -121 as_new_holder 'PAWL_TOKEN=100; consume 2 stale'
    break_reads
    run -120 as_new_holder 'consume 0 redelivered'
    [ "$("$bin" guard get dir:state partition-7)" = "1 second" ]
}

@test "the queue producer cannot append with a stale token" {
    [ -n "${PAWL_TEST_REDIS:-}" ] || skip "no redis-server"
    block "A queue producer" sh >recipe
    . ./recipe
    cp "$BATS_TEST_DIRNAME/../../src/backends/redis/lua/guard.lua" .
    redis-cli() { command redis-cli -p "$PAWL_TEST_REDIS_PORT" "$@"; }
    [[ $(produce 100 order 1) == *-0 ]]
    [[ $(produce 100 order 2) == *-* ]]
    run -121 produce 99 order 3
    [[ $(produce 101 order 4) == *-* ]]
    run -121 produce 100 order 5
    run -125 produce "" order 6
    [ "$(redis-cli -p "$PAWL_TEST_REDIS_PORT" XLEN orders)" = 3 ]
}

@test "the ORM recipe distinguishes a stale token from a missing row" {
    command -v python3 >/dev/null || skip "no python3"
    block "An ORM" python >recipe.py
    cat >>recipe.py <<'PY'

import sqlite3
db = sqlite3.connect(":memory:")
db.execute("CREATE TABLE accounts (id TEXT PRIMARY KEY, balance INTEGER, fence INTEGER NOT NULL DEFAULT 0, fenced_by TEXT)")
db.execute("INSERT INTO accounts (id) VALUES ('9021')")
assert write(db, "9021", 2500, 7, "worker 2") is None
assert write(db, "9021", 2501, 7, "worker 2") is None
assert write(db, "9021", 1500, 6, "worker 1") == "stale: current is 7 by worker 2"
assert write(db, "9022", 1, 8, "worker 1") == "no such row"
assert db.execute("SELECT balance, fence FROM accounts").fetchone() == (2501, 7)
PY
    python3 recipe.py
}
