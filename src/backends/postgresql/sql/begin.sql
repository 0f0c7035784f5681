-- Installs revision @POSTGRESQL_REVISION@ of the schema pawl (PostgreSQL 12 or newer, no extensions).
-- It upgrades an older revision and keeps the data. It does not change a newer revision.
-- Run it as the role that owns the schema, or is to own it. The owner can repeat it to repair the
-- schema. For another role that may use fences, it does nothing if the schema is current.
-- An upgrade can lock pawl's tables, so give it a migration of its own.
--
-- The script is a single statement, so nothing runs after a failed check, even in a client that
-- continues after errors.
DO $pawl_script$
DECLARE
  caller_search_path pg_catalog.text := pg_catalog.current_setting('search_path');
  caller_lock_timeout pg_catalog.text := pg_catalog.current_setting('lock_timeout');
  advice pg_catalog.text;
BEGIN

-- Another role could put a type or function of its own on the caller's search path, so the script
-- sets a safe path first. PL/pgSQL resolves the types of all variables before it runs a block. The
-- inner DO delays that until the path has been set.
PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);

IF current_setting('server_version_num')::integer < 120000 THEN
  RAISE EXCEPTION 'pawl: this is PostgreSQL %, but pawl needs 12 or later; upgrade the server',
    current_setting('server_version') USING ERRCODE = 'feature_not_supported';
END IF;

BEGIN
DO $pawl_install$
DECLARE
  installed_revision integer;
  schema_id pg_catalog.oid;
  schema_owner pg_catalog.regrole;
  schema_is_new boolean;
  existing_objects pg_catalog.oid[];
  own_table regclass;
  fence_roles regrole[];
BEGIN

PERFORM set_config('client_min_messages', 'warning', true);
PERFORM pg_advisory_xact_lock(@INSTALL_LOCK_CLASS@, 1); -- one installation at a time

DECLARE
  installer name := current_user;
  is_owner boolean;
  has_snapshot boolean := current_setting('transaction_isolation') NOT LIKE 'read%';
BEGIN
  SELECT oid, nspowner INTO schema_id, schema_owner FROM pg_namespace WHERE nspname = 'pawl';
  schema_is_new := NOT FOUND;

  -- The installation can run code that the schema's owner controls, so the caller must trust that
  -- role. A caller shows this with SET ROLE. But the database's owner can impose a role on every
  -- session with ALTER DATABASE, and then only the role that has logged in counts.
  IF EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase,
                         unnest(s.setconfig) setting
             WHERE d.datname = current_database() AND s.setrole = 0 AND setting ILIKE 'role=%') THEN
    installer := session_user;
  END IF;

  is_owner := EXISTS (SELECT FROM pg_roles caller, pg_roles owner
                      WHERE caller.rolname = installer AND owner.oid = schema_owner
                        AND (caller.oid = owner.oid OR caller.rolsuper AND owner.rolsuper));

  -- A caller that cannot repair the schema is done if the schema is current and it may use fences.
  -- This reads only system catalogs, because the schema's own objects could run its owner's code.
  -- That is why the schema's comment repeats the revision.
  -- If PUBLIC may use fences, a restore has lost the privileges, and the schema needs a repair.
  installed_revision := substring(obj_description(schema_id, 'pg_namespace')
                                  FROM '^pawl, revision ([0-9]+)');
  IF (has_snapshot OR NOT is_owner) AND installed_revision >= @POSTGRESQL_REVISION@
      AND EXISTS (SELECT FROM pg_proc WHERE pronamespace = schema_id AND proname = 'fence_step'
                    AND has_function_privilege(oid, 'EXECUTE')
                    AND NOT has_function_privilege('public', oid, 'EXECUTE')) THEN
    RETURN;
  END IF;

  IF schema_is_new THEN
    BEGIN
      CREATE SCHEMA pawl;
    EXCEPTION WHEN duplicate_schema OR unique_violation THEN
      RAISE EXCEPTION 'pawl: another session has just created schema pawl'
        USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@, HINT = 'Check who owns it, then try again.';
    WHEN insufficient_privilege THEN
      RAISE EXCEPTION 'pawl: cannot create schema pawl: %', SQLERRM
        USING ERRCODE = SQLSTATE,
          HINT = 'Connect as the owner of the database, or as a role with CREATE on it.';
    END;
    SELECT oid, nspowner INTO schema_id, schema_owner FROM pg_namespace WHERE nspname = 'pawl';
  ELSIF NOT is_owner THEN
    RAISE EXCEPTION 'pawl: schema pawl is owned by role %, not by %', schema_owner, installer
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@,
        HINT = 'Only its owner can install or upgrade it. If you do not trust that role, rename '
          'the schema.';
  ELSIF has_snapshot THEN
    -- ownership.sql looks for other roles' triggers. It would miss one that was created after the
    -- transaction's snapshot, although that trigger would still fire.
    RAISE EXCEPTION 'pawl: installing into an existing schema requires READ COMMITTED'
      USING ERRCODE = @SQLSTATE_WRONG_ISOLATION@, HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
  END IF;
END;

existing_objects := ARRAY(SELECT objid FROM pg_depend
                          WHERE refclassid = 'pg_namespace'::regclass AND refobjid = schema_id);

PERFORM set_config('lock_timeout', @INSTALL_LOCK_TIMEOUT@, true);
-- include attempt_begin.sql

-- Blocks CREATE TRIGGER between the following checks and the commit. It does not block writers.
FOR own_table IN SELECT oid FROM pg_class
                 WHERE relnamespace = schema_id AND relkind = 'r' AND relowner = schema_owner LOOP
  EXECUTE format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE', own_table);
END LOOP;

IF NOT schema_is_new THEN
  -- include ownership.sql
END IF;

IF EXISTS (SELECT FROM pg_attribute
           WHERE attrelid = to_regclass('pawl.meta') AND attname = 'revision') THEN
  installed_revision := coalesce((SELECT revision FROM pawl.meta), installed_revision, 2);
ELSIF to_regclass('pawl.meta') IS NOT NULL THEN
  installed_revision := 1;
END IF;

IF installed_revision > @POSTGRESQL_REVISION@ THEN
  RETURN;
END IF;

-- The roles of pawl.grant_fence(), for privileges.sql.
fence_roles := ARRAY(SELECT grantee FROM pg_proc, aclexplode(proacl)
                     WHERE pronamespace = schema_id AND proname = 'fence_step' AND grantee <> 0);
