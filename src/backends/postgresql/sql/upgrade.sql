-- Brings revision 1 into the shape that the other files expect. Its clients are excluded, so these
-- changes need not wait for the commit as those in steps.sql do.
-- Input: installed_revision, which is NULL before the first installation.
IF installed_revision < 2 THEN
  IF (SELECT layout FROM pawl.meta) <> 9 THEN
    RAISE EXCEPTION 'pawl: cannot upgrade schema pawl, which is older than pawl 0.5'
      USING ERRCODE = @SQLSTATE_WRONG_REVISION@,
        HINT = 'Stop all clients, and rename the schema. Then run pawl init URL, protect your '
          'tables again, and pass the old last token to pawl token advance URL --to N.';
  END IF;
  -- PostgreSQL 18 names a NOT NULL constraint after its column, and a rename would keep that name.
  ALTER TABLE pawl.meta ALTER layout DROP NOT NULL;
  ALTER TABLE pawl.meta RENAME layout TO revision;
  ALTER TABLE pawl.meta ALTER revision SET NOT NULL;
  ALTER TABLE pawl.meta ADD oldest_client integer NOT NULL DEFAULT 1;
  ALTER TABLE pawl.meta ALTER oldest_client DROP DEFAULT;
  UPDATE pawl.meta SET revision = 1 WHERE one;

  -- Revision 1 also had this form, shortly before pawl 0.5.
  IF EXISTS (SELECT FROM pg_attribute
             WHERE attrelid = 'pawl.fences'::regclass AND attname = 'service') THEN
    ALTER TABLE pawl.leases ADD IF NOT EXISTS waiter_since timestamptz;
    ALTER TABLE pawl.fences RENAME service TO backend;
    DROP FUNCTION pawl.fence, pawl.fence_check, pawl.fence_raise, pawl.fence_refusal,
      pawl.fence_refuse, pawl.fence_step, pawl.seal;
  END IF;
END IF;
