-- Replaces the function pawl.wait with token=off, where the schema may not exist. DO accepts no
-- parameters, so the setting pawl.wait holds SHARED,TIMEOUT_MS,KEY or SHARED,TIMEOUT_MS,CLASS,OBJ.
DO $$
DECLARE
  inputs bigint[] := string_to_array(current_setting('pawl.wait'), ',')::bigint[];
  shared boolean := inputs[1] = 1;
  timeout_ms bigint := inputs[2];
  obj integer := inputs[4];
  class integer := CASE WHEN obj IS NOT NULL THEN inputs[3] END;
  key bigint := CASE WHEN obj IS NULL THEN inputs[3] END;
BEGIN
  PERFORM set_config('lock_timeout', timeout_ms::text, true);
  -- include lock_session.sql
EXCEPTION WHEN lock_not_available OR query_canceled THEN
  NULL;
END $$
