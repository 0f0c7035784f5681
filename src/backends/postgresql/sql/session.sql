-- Waits up to slice_ms for a session-level lock. Returns the token, or NULL if the lock is still
-- busy. Timeouts and cancellations are caught to keep them out of the server's log.
CREATE OR REPLACE FUNCTION pawl.wait(key bigint, class integer, obj integer, shared boolean,
  slice_ms integer) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM set_config('lock_timeout', slice_ms::text, true);
  BEGIN
    -- include lock_session.sql
  EXCEPTION WHEN lock_not_available OR query_canceled THEN
    -- The lock may have been granted just before the error.
    IF NOT EXISTS (
      -- include session_holds.sql
    ) THEN
      RETURN NULL;
    END IF;
  END;

  RETURN pawl.next_token();
END $$;
