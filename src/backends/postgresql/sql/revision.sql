-- The schema's revision. See base/revision.h.
CREATE TABLE IF NOT EXISTS pawl.meta (
  one boolean PRIMARY KEY DEFAULT true CHECK (one),
  revision integer NOT NULL,
  installation text, -- see privileges.sql
  oldest_client integer NOT NULL
);

INSERT INTO pawl.meta AS meta (revision, oldest_client)
  VALUES (@POSTGRESQL_REVISION@, @POSTGRESQL_OLDEST_CLIENT@)
  ON CONFLICT (one) DO UPDATE
  SET revision = excluded.revision, oldest_client = excluded.oldest_client
  WHERE meta.revision < excluded.revision;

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
