-- Runs on each new connection before it uses the schema (schema.c). The schema's owner can replace
-- any function at any time, so an administrator must not call those of a less privileged role.
-- Input: expected_owner, the URL's parameter schema-owner, or ''.
DECLARE
  schema_id oid;
  schema_owner regrole;
BEGIN
  SELECT oid, nspowner INTO schema_id, schema_owner FROM pg_namespace WHERE nspname = 'pawl';
  IF NOT FOUND THEN
    RAISE EXCEPTION 'pawl: database "%" is not initialised for pawl', current_database()
      USING ERRCODE = @SQLSTATE_WRONG_REVISION@,
        HINT = 'Run pawl init URL, or call your binding''s install.';
  END IF;

  IF expected_owner NOT IN ('', pg_get_userbyid(schema_owner)::text) THEN
    RAISE EXCEPTION 'pawl: schema pawl is owned by role %, not by %', schema_owner, expected_owner
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@, HINT = 'Check schema-owner in the URL.';
  END IF;

  -- The check is for the role that has logged in. The owner's code could undo a SET ROLE, and would
  -- then have that role's privileges.
  IF expected_owner <> '' OR EXISTS (
    SELECT FROM pg_roles
    WHERE (rolsuper OR rolcreaterole OR rolreplication OR rolbypassrls OR rolname IN (
            'pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files'))
      AND pg_has_role(session_user, oid, 'MEMBER'))
  THEN
    IF expected_owner = '' AND NOT pg_has_role(schema_owner::oid, session_user, 'MEMBER') THEN
      RAISE EXCEPTION
        'pawl: schema pawl is owned by role %, whose code would run as administrator %',
        schema_owner, session_user
        USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@, HINT = format(
          'Connect as an ordinary role or, if you trust the owner, add ?schema-owner=%s to the URL.',
          pg_get_userbyid(schema_owner));
    END IF;

    -- include ownership.sql
  END IF;

  IF to_regclass('pawl.meta') IS NULL THEN
    RAISE EXCEPTION 'pawl: database "%" is not initialised for pawl', current_database()
      USING ERRCODE = @SQLSTATE_WRONG_REVISION@,
        HINT = 'Run pawl init URL, or call your binding''s install.';
  ELSIF to_regprocedure('pawl.require_revision(integer)') IS NULL THEN
    RAISE EXCEPTION 'pawl: schema revision 1 is older than revision @POSTGRESQL_REVISION@ of this client; to upgrade '
      'it, run pawl init URL, or call your binding''s install'
      USING ERRCODE = @SQLSTATE_WRONG_REVISION@;
  END IF;

  PERFORM pawl.require_revision(@POSTGRESQL_REVISION@);
END;
