-- The changes that lock an existing table. See docs/internals/schemas.md.
-- Input: step, the revision to reach.
IF step = 3 THEN
  -- This comes first, because readers also lock the view before its tables.
  -- include held_leases.sql
  ALTER TABLE pawl.leases DROP CONSTRAINT IF EXISTS leases_key_name_key;
  CREATE INDEX IF NOT EXISTS leases_key ON pawl.leases (key);
END IF;
