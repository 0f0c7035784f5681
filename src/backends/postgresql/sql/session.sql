-- Waits up to slice_ms for a session-level lock. Returns the token, or NULL if the lock is still
-- busy. Timeouts and cancellations are caught to keep them out of the server's log.
CREATE OR REPLACE FUNCTION pawl.wait(key bigint, class integer, obj integer, shared boolean,
  slice_ms integer) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  deadline timestamptz := clock_timestamp() + slice_ms * interval '1 ms';
  is_free boolean := false;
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

  BEGIN
    is_free := pawl.outwait_lease(key, shared, deadline);
  EXCEPTION WHEN lock_not_available OR query_canceled THEN
    NULL;
  END;

  IF is_free OR key IS NULL THEN
    RETURN pawl.next_token();
  END IF;
  PERFORM CASE WHEN shared THEN pg_advisory_unlock_shared(key) ELSE pg_advisory_unlock(key) END;
  RETURN NULL;
END $$;
