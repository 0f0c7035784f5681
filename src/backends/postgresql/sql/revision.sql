-- The schema's revision. See base/revision.h.
CREATE TABLE IF NOT EXISTS pawl.meta (
  one boolean PRIMARY KEY DEFAULT true CHECK (one),
  revision integer NOT NULL,
  installation text, -- see privileges.sql
  oldest_client integer NOT NULL
);

-- An altered table stays locked until the commit, and no lease can be renewed meanwhile. A migration
-- tool can run other work for minutes before it commits. The tables are therefore altered by a
-- deferred trigger, which the server runs as part of the commit. An error there rolls back the whole
-- transaction.
CREATE OR REPLACE FUNCTION pawl.alter_tables() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET client_min_messages = warning
SET lock_timeout = @INSTALL_LOCK_TIMEOUT@ AS $$
BEGIN
  PERFORM pawl.check_privileges();
  -- include attempt_begin.sql
  FOR step IN OLD.revision + 1..NEW.revision LOOP
    -- include steps.sql
  END LOOP;
  -- include attempt_end.sql

  -- SET CONSTRAINTS runs the trigger before the commit. Slow work after that must fail.
  PERFORM set_config(name, @UPGRADE_COMMIT_TIMEOUT@, true) FROM pg_settings
    WHERE name IN ('idle_in_transaction_session_timeout', 'statement_timeout', 'transaction_timeout');
  RETURN NULL;
END $$;

IF NOT EXISTS (SELECT FROM pg_trigger
               WHERE tgrelid = 'pawl.meta'::regclass AND tgname = 'alter_tables') THEN
  CREATE CONSTRAINT TRIGGER alter_tables AFTER UPDATE OF revision ON pawl.meta
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pawl.alter_tables();
  ALTER TABLE pawl.meta ENABLE ALWAYS TRIGGER alter_tables; -- whatever session_replication_role is
END IF;
SET CONSTRAINTS pawl.alter_tables DEFERRED;

-- The row is also missing after a restore without data, and the trigger must then still run.
INSERT INTO pawl.meta (revision, oldest_client)
  VALUES (coalesce(installed_revision, @POSTGRESQL_REVISION@), @POSTGRESQL_OLDEST_CLIENT@)
  ON CONFLICT DO NOTHING;
UPDATE pawl.meta SET revision = @POSTGRESQL_REVISION@, oldest_client = @POSTGRESQL_OLDEST_CLIENT@
  WHERE revision < @POSTGRESQL_REVISION@;

-- Fails unless the schema serves a client of this revision. Clients call it when they connect, and
-- with each seal and check. They recognize the errors by their start (pawl_fence_classify).
CREATE OR REPLACE FUNCTION pawl.require_revision(client integer) RETURNS void
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  meta pawl.meta;
BEGIN
  SELECT * INTO meta FROM pawl.meta;
  IF NOT FOUND OR meta.revision < client THEN
    RAISE EXCEPTION 'pawl: schema revision % is older than revision % of this client; to upgrade '
      'it, run pawl init URL, or call your binding''s install', coalesce(meta.revision, 1), client
      USING ERRCODE = @SQLSTATE_WRONG_REVISION@;
  ELSIF meta.oldest_client > client THEN
    RAISE EXCEPTION 'pawl: schema revision % no longer serves revision % of this client; upgrade '
      'pawl', meta.revision, client USING ERRCODE = @SQLSTATE_WRONG_REVISION@;
  END IF;
END $$;
