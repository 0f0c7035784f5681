-- Clients queue behind a wait for a table, so lock_timeout is short. This block is one attempt. If
-- a table is in use, attempt_end.sql starts another.
DECLARE
  blockers text[];
BEGIN
FOR attempt IN 1..@INSTALL_ATTEMPTS@ LOOP
BEGIN
