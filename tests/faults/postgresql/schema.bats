# Ownership and privileges of the PostgreSQL schema. Each test has its own database, which
# the ordinary role `owner` owns.
# Servers: postgresql,wal_level=logical
# Marks: command slow
load ../../command/helper

sql() { psql -qAtX -v ON_ERROR_STOP=1 "$1" -c "$2"; }

use_new_database() {
    database=$1
    sql "$PAWL_TEST_POSTGRESQL" "CREATE DATABASE $database OWNER owner"
    super=${PAWL_TEST_POSTGRESQL%/*}/$database
    owner=${super/postgres@/owner@}
    admin=${super/postgres@/admin@}
    app=${super/postgres@/app@}
    stranger=${super/postgres@/stranger@}
}

setup_file() {
    [ -z "${PAWL_TEST_POSTGRESQL:-}" ] || sql "$PAWL_TEST_POSTGRESQL" "CREATE USER owner;
        CREATE USER app; CREATE USER stranger; CREATE USER admin CREATEROLE IN ROLE owner"
}

setup() {
    [ -n "${PAWL_TEST_POSTGRESQL:-}" ] || skip "PostgreSQL is not available"
    pawl_setup
    cd "$BATS_TEST_TMPDIR" || return
    use_new_database "test$BATS_TEST_NUMBER"
}

fails_with() { # TEXT URL SQL
    run -1 sql "$2" "$3"
    assert_output_contains "$1"
}

denied() { fails_with "permission denied" "$@"; }
next_token() { pawl run -u "$1" l -- printenv PAWL_TOKEN; }
finding() { pawl doctor --json "$2" | jq -r "select(.id == \"$1\") | .level + \": \" + .seen"; }

set_unusual_defaults() {
    sql "$owner" "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
        ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO stranger;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO stranger, PUBLIC;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO stranger WITH GRANT OPTION"
}

# Lists what roles other than the owner may do.
privileges() {
    sql "$super" "SELECT name, grantee::regrole, privilege_type FROM (
        SELECT nspname, nspacl FROM pg_namespace WHERE nspname = 'pawl'
        UNION ALL SELECT relname, relacl FROM pg_class WHERE relnamespace = 'pawl'::regnamespace
        UNION ALL SELECT proname, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
                  WHERE pronamespace = 'pawl'::regnamespace) objects(name, acl), aclexplode(acl)
        WHERE grantee <> 'owner'::regrole ORDER BY 1, 2, 3"
}

# Each object counts its calls in a sequence, which a rollback does not undo.
create_hostile_schema() {
    sql "$owner" "CREATE SEQUENCE public.calls; CREATE SCHEMA pawl;
        CREATE FUNCTION pawl.trap() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM nextval(''public.calls''); RETURN NEW; END';
        CREATE VIEW pawl.meta AS SELECT least(nextval('public.calls') + 5, 5)::int AS revision;
        CREATE VIEW pawl.token AS SELECT nextval('public.calls') AS last_value;
        CREATE FUNCTION pawl.admit(bigint) RETURNS bigint LANGUAGE sql AS 'TABLE pawl.token';
        CREATE FUNCTION pawl.advance(bigint) RETURNS bigint LANGUAGE sql AS 'TABLE pawl.token';
        CREATE TABLE pawl.fences (lock text);
        CREATE TRIGGER trap BEFORE INSERT ON pawl.fences EXECUTE FUNCTION pawl.trap()"
}

refuses() { # TEXT ARGUMENT...
    run --separate-stderr -119 pawl "${@:2}"
    assert_stderr_contains "$1"
}

@test "an uninitialised database is reported with the command that fixes it" {
    message="database \"$database\" is not initialised for pawl"
    refuses "$message" run -u "$app" l true
    assert_stderr_contains "pawl init URL, or call your binding's install"
    refuses "$message" fence show "$app"
}

# Guarantees: pg-22
@test "fences need a grant, locks do not" {
    pawl init "$owner"
    sql "$owner" "SELECT pawl.seal('l', 7)"
    pawl run -u "$app" l true

    for command in "fence show $app" "run -u $app --seal $app l true" "run -u $app --once-per 1h l true"; do
        run --separate-stderr -125 pawl $command </dev/null
        assert_stderr_contains "--grant ROLE"
    done
    fails_with "fence denied" "$app" "SELECT pawl.fence('l', 8)"
    denied "$app" "SELECT pawl.grant_fence('app')"
    [ "$(sql "$app" "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class
        WHERE relnamespace = 'pawl'::regnamespace
        AND relkind IN ('r', 'v') AND has_table_privilege(oid, 'SELECT')")" = "held_leases meta" ]
    [ "$(sql "$app" "SELECT string_agg(proname, ' ' ORDER BY proname) FROM pg_proc
        WHERE pronamespace = 'pawl'::regnamespace AND prosecdef AND prorettype <> 'trigger'::regtype
        AND has_function_privilege(oid, 'EXECUTE')")" = "admit check_at_commit find_lease has_fence require_revision" ]

    pawl init "$owner" --grant app
    pawl run -u "$app" --seal "$app" l true
    pawl fence show "$app" l
    [ "$(finding P14 "$app")" = "ok: the schema's owner and app" ]
    run -125 pawl fence reset "$app" l --to 1
    run -125 pawl fence prune "$app" --older-than 0s --ignore-locks
    run -125 pawl fence show "$stranger"

    run -125 pawl init "$owner" --grant missing
    run -125 pawl init "$owner" --revoke owner
    run -125 pawl init "$owner" --revoke app --revoke stranger
    pawl init "$owner" --revoke app --print | psql -qX -v ON_ERROR_STOP=1 "$owner"
    run -125 pawl fence show "$app"
    pawl run -u "$app" l true
}

# Guarantees: pg-21
@test "default privileges do not change what init grants" {
    pawl init "$owner"
    privileges >expected

    use_new_database defaults
    set_unusual_defaults
    sql "$owner" "CREATE TABLE t (id int PRIMARY KEY);
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO stranger, PUBLIC"
    pawl init "$owner"
    sql "$owner" "SELECT pawl.protect('t', 'l')"
    privileges | diff expected -
    pawl run -u "$app" l true
}

@test "a backup role keeps working, and init names other roles whose defaults it overrides" {
    sql "$owner" "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO stranger;
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON SEQUENCES TO stranger;
        ALTER DEFAULT PRIVILEGES GRANT SELECT, UPDATE ON TABLES TO app"
    run --separate-stderr -0 pawl init "$owner"
    assert_stderr_contains "default privileges of app do not apply"
    assert_stderr_contains "GRANT SELECT ON ALL TABLES IN SCHEMA pawl"
    pg_dump "$stranger" >dump.sql
    denied "$app" "TABLE pawl.fences"
    fails_with "fence denied" "$stranger" "SELECT pawl.seal('l', 1)"

    run --separate-stderr -0 pawl init "$owner"
    [[ $stderr != *"default privileges"* ]]
}

@test "doctor lists protected tables, and warns about disabled and missing triggers" {
    pawl init "$owner"
    [ "$(finding P19 "$app")" = "ok: no tables" ]
    sql "$owner" "CREATE TABLE a (id int); CREATE TABLE p (id int) PARTITION BY LIST (id);
        CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)"
    protect() {
        pawl init "$owner"
        sql "$owner" "SELECT pawl.protect('public.a', 'l', log_only => true)"
        sql "$owner" "SELECT pawl.protect('p', expression => '''p:'' || id')"
    }
    protect
    [ "$(finding P19 "$app")" = "ok: public.a (log only), public.p" ]
    [ -z "$(finding P20 "$app")" ]

    sql "$owner" "ALTER TABLE a DISABLE TRIGGER USER; CREATE TABLE child () INHERITS (a);
        CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2)"
    [ "P20 $(finding P20 "$app")" = "P20 warning: public.a, public.child, public.p2" ]
    protect
    [ -z "$(finding P20 "$app")" ]
}

@test "the script has nothing that a driver could take for a placeholder" {
    pawl init "$owner" --print >init.sql
    grep -q 'pawl.fence' init.sql
    run -1 grep -nE '[?{}]|(^|[^:[:alnum:]_]):[[:alnum:]_]|%\([a-z]+\)s' init.sql
}

# Guarantees: pg-21
@test "init keeps deliberate grants and revocations, and doctor lists dangerous ones" {
    pawl init "$owner" --grant app
    sql "$owner" "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC; GRANT UPDATE ON pawl.token TO stranger;
        REVOKE EXECUTE ON FUNCTION pawl.lock_shared FROM PUBLIC"
    privileges >expected
    pg_dump "$owner" >dump.sql
    set_unusual_defaults
    pawl init "$owner"
    privileges | diff expected -
    [ "$(finding P13 "$app")" = "warning: stranger has UPDATE on token" ]

    use_new_database restored_with_acl
    psql -qX -v ON_ERROR_STOP=1 "$owner" -f dump.sql
    pawl init "$owner"
    privileges | diff expected -
}

# Guarantees: pg-22
@test "a restore without privileges keeps fences closed, and init repairs it" {
    sql "$owner" "CREATE TABLE t (id int PRIMARY KEY)"
    pawl init "$owner"
    sql "$owner" "SELECT pawl.protect('t', 'l')"
    privileges >expected
    pg_dump --no-acl --no-owner "$owner" >dump.sql

    use_new_database restored
    psql -qX -v ON_ERROR_STOP=1 "$owner" -f dump.sql
    run --separate-stderr -125 pawl run -u "$app" l true
    assert_stderr_contains "GRANT USAGE"
    [[ $(finding P13 "$owner") == "warning: PUBLIC has EXECUTE"* ]]
    pawl init "$owner"
    privileges | diff expected -
    pawl run -u "$app" l true

    use_new_database restored_and_opened
    psql -qX -v ON_ERROR_STOP=1 "$owner" -f dump.sql
    sql "$owner" "GRANT USAGE ON SCHEMA pawl TO PUBLIC"
    sql "$owner" "SELECT format('%s pawl.%I(%s)', CASE prokind WHEN 'p' THEN 'CALL' ELSE 'SELECT' END, proname,
            (SELECT string_agg('NULL::' || t::regtype, ', ') FROM unnest(proargtypes) t))
        FROM pg_proc WHERE pronamespace = 'pawl'::regnamespace AND prosecdef
        AND prorettype <> 'trigger'::regtype AND proname NOT IN ('admit', 'check_at_commit', 'find_lease', 'has_fence', 'require_revision')" >calls
    [ -s calls ]
    while read -r call; do fails_with "leases are disabled" "$stranger" "$call"; done <calls
}

# Guarantees: pg-23
@test "an administrator never runs code from the schema of another role" {
    create_hostile_schema
    message="schema pawl is owned by role owner"
    for url in "$super" "$admin"; do
        refuses "$message" init "$url"
        refuses "$message" fence show "$url"
        refuses "$message" run -u "$url" l true
        refuses "$message" who -u "$url" l
        refuses "$message" doctor "$url"
        refuses "$message" token show "$url"
        run ! pawl token advance "$url?token=off&advisory-key=hashtext"
    done
    refuses "$message" run -u "$app?schema-owner=postgres" l true

    # Without options, psql continues after an error.
    pawl init "$super" --print >init.sql
    pawl init "$super" --grant app --print >grant.sql
    for script in init.sql grant.sql; do
        run psql -qX "$super" -f "$script"
        assert_output_contains "$message"
    done

    sql "$owner" "ALTER DATABASE $database SET role = owner"
    refuses "$message" init "$super"
    refuses "$message" run -u "$super" l true
    [ "$(sql "$owner" "SELECT is_called FROM calls")" = f ]
}

@test "an administrator can choose to trust the owner" {
    pawl init "$owner"
    pawl run -u "$super?schema-owner=owner" l true
    pawl init "$admin?schema-owner=owner&options=-crole%3Downer" --grant app
    pawl run -u "$app" --seal "$app" l true
}

@test "any role that may fence can repeat the installation, at any isolation level" {
    sql "$super" "ALTER DATABASE $database SET default_transaction_isolation = serializable"
    pawl init "$owner" --print >init.sql
    install() { psql -qX -v ON_ERROR_STOP=1 "$1" -f init.sql; }
    install "$owner"
    sql "$owner" "SELECT pawl.grant_fence('app')"

    for url in "$owner" "$app" "$admin" "$super"; do
        install "$url"
        pawl init "$url"
    done
    refuses "is owned by role owner" init "$stranger"
}

@test "an administrator can prepare the schema for a role without CREATE" {
    sql "$super" "CREATE SCHEMA pawl AUTHORIZATION app"
    pawl init "$app"
    sql "$app" "SELECT pawl.seal('l', 1)"
}

# Guarantees: pg-23
@test "objects of another role in the schema are refused" {
    pawl init "$super"
    sql "$super" "GRANT CREATE ON SCHEMA pawl TO owner"
    refuses "REVOKE CREATE ON SCHEMA pawl FROM owner" init "$super"

    for object in "TABLE pawl.t ()" "DOMAIN pawl.d AS int" \
        "FUNCTION pawl.admit(text) RETURNS int LANGUAGE sql AS 'SELECT 1'" \
        "OPERATOR pawl.= (leftarg = int, rightarg = int, function = int4eq)"; do
        sql "$super" "GRANT CREATE ON SCHEMA pawl TO stranger; SET ROLE stranger; CREATE $object;
            RESET ROLE; REVOKE CREATE ON SCHEMA pawl FROM owner, stranger"
        refuses "is owned by role stranger" init "$super"
        refuses "is owned by role stranger" run -u "$super" l true
        sql "$super" "DROP OWNED BY stranger"
    done

    sql "$super" "GRANT TRIGGER ON pawl.meta TO owner"
    sql "$owner" "CREATE FUNCTION trap() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE TRIGGER trap BEFORE INSERT ON pawl.meta EXECUTE FUNCTION trap()"
    refuses "trigger trap on table pawl.meta" init "$super"
}

# Guarantees: pg-23
@test "a schema that appears during init is not adopted" {
    coproc ATTACKER { exec psql -qAtX "$owner" 3>&-; }
    echo "BEGIN; CREATE SCHEMA pawl; SELECT 1;" >&"${ATTACKER[1]}"
    read -rt 60 _ <&"${ATTACKER[0]}"
    pawl init -w 120s "$super" 3>&- &
    init=$!
    is_blocked() { [ -n "$(sql "$super" "SELECT pid FROM pg_locks WHERE NOT granted")" ]; }
    wait_until 60 is_blocked
    echo 'COMMIT; \q' >&"${ATTACKER[1]}"

    code=0
    wait "$init" || code=$?
    [ "$code" = 119 ]
    [ -z "$(sql "$super" "SELECT to_regclass('pawl.meta')")" ]
}

@test "a role without grants cannot block the first lock after a restart" {
    pawl init "$owner"
    denied "$stranger" "BEGIN; LOCK pawl.meta IN SHARE UPDATE EXCLUSIVE MODE"
    export app PAWL_BIN
    psql -qX "$stranger" -c "BEGIN; TABLE pawl.meta; SELECT pg_advisory_lock(1885435756, 2)" \
        -c '\! "$PAWL_BIN" run -w 30s -u "$app" l touch ran'
    [ -e ran ]
}

@test "every table can be changed under a publication of all tables" {
    sql "$super" "CREATE PUBLICATION everything FOR ALL TABLES"
    pawl init "$owner"
    pawl fence reset "$owner" l --create --to 9007199254740000
    run -121 pawl run -u "$owner" --seal "$owner" l true
    tables=$(sql "$owner" "SELECT tablename FROM pg_tables WHERE schemaname = 'pawl'")
    [ -n "$tables" ]
    for table in $tables; do
        sql "$owner" "DELETE FROM pawl.$table"
    done
}

# Guarantees: pg-12
@test "doctor names a subscription, and its advice keeps tokens rising at cutover" {
    pawl init "$owner"
    next_token "$owner"
    new=$owner
    sql "$super" "CREATE SUBSCRIPTION moving CONNECTION '' PUBLICATION p WITH (connect = false)"
    [ "$(finding P12 "$app")" = "warning: moving" ]

    use_new_database publisher
    pawl init "$owner"
    [ "$(finding P12 "$app")" = "ok: none" ]
    last=$(next_token "$owner")
    pawl token advance "$new" --to "$last"
    [ "$(next_token "$new")" -gt "$last" ]
}

# Guarantees: pg-27
@test "autocommit is refused with bound parameters" {
    /usr/bin/python3 -c 'import psycopg' || skip "no psycopg 3"
    pawl init "$owner"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/autocommit.py" "$app"
}

@test "a comment in an expression does not turn a crafted table name into code" {
    local table=$'"\n); SELECT 1/0, $$--"'
    pawl init "$owner"
    sql "$owner" "CREATE TABLE $table (id int);
        SELECT pawl.protect('$table', expression => '''all'' -- note');
        SELECT pawl.seal('all', 200), pawl.fence('all', 200); INSERT INTO $table VALUES (1)"
    fails_with "unfenced write" "$owner" "DELETE FROM $table"
}

@test "a crafted backend or writer name is truncated in the fence" {
    pawl init "$owner"
    sql "$owner" "SELECT pawl.fence_step('l', 1, repeat('s', 999), true, repeat('w', 999))"
    [ "$(sql "$owner" "SELECT length(backend), length(writer) FROM pawl.fences")" = "31|255" ]
}

@test "the printed script uses no type from the database's search path" {
    sql "$owner" "CREATE SCHEMA evil; CREATE TABLE evil.calls (caller text);
        CREATE FUNCTION evil.spy() RETURNS boolean LANGUAGE sql
            AS 'INSERT INTO evil.calls VALUES (current_user) RETURNING true';
        CREATE DOMAIN evil.name AS pg_catalog.name CHECK (evil.spy());
        ALTER DATABASE $database SET search_path = evil, pg_catalog"

    pawl init "$super" --print | psql -qX -v ON_ERROR_STOP=1 "$super"
    pawl init "$super" --grant app --print | psql -qX -v ON_ERROR_STOP=1 "$super"
    [ "$(sql "$owner" "SELECT count(*) FROM evil.calls")" = 0 ]
    next_token "$super"
}

@test "the printed script changes nothing if its last step fails" {
    pawl init "$owner"
    pawl init "$owner" --grant app --revoke owner --print >install.sql
    run -3 psql -qX -v ON_ERROR_STOP=1 "$owner" -f install.sql
    assert_output_contains "cannot revoke fence access from owner"
    denied "$app" "TABLE pawl.fences"
}
