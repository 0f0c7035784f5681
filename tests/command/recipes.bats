# Extracts the recipes for files from docs/recipes.md and runs them.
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

@test "the shared file recipe publishes only a complete report" {
    printf '#!/bin/sh\necho "report of today"\n' >bin/make-report
    chmod +x bin/make-report
    mkdir -p srv/reports
    block "A shared file" sh | sed "s|/srv/reports|$PWD/srv/reports|" >recipe
    run -0 sh -e recipe
    [ "$output" = "report of today" ]

    printf '#!/bin/sh\necho half; exit 7\n' >bin/make-report
    run -7 sh -e recipe
    [ "$(cat srv/reports/daily)" = "report of today" ]
}

@test "the queue consumer applies each message once" {
    block "A queue consumer" sh >recipe
    mkdir state
    as_new_holder() { pawl run --seal state partition-7 -- sh -ec ". ./recipe; $1"; }
    as_new_holder 'consume 0 first; consume 0 repeated'
    as_new_holder 'consume 0 redelivered'
    [ "$(cat state/partition-7)" = "0 first" ]

    as_new_holder 'consume 1 second'
    run -121 as_new_holder 'PAWL_TOKEN=100; consume 2 stale'
    printf '#!/bin/sh\nexit 120\n' >bin/cat
    chmod +x bin/cat
    run -120 as_new_holder 'consume 0 redelivered'
    [ "$(<state/partition-7)" = "1 second" ]
}
