EXIT;

EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
  -- The attempt has been rolled back, so clients can use the tables again. Most of their
  -- transactions are short. The blockers are those that have outlasted every attempt.
  blockers := ARRAY(SELECT virtualtransaction FROM pg_locks
                      JOIN pg_class c ON c.oid = relation JOIN pg_database d ON d.oid = database
                    WHERE relnamespace = 'pawl'::regnamespace AND datname = current_database()
                      AND pid IS DISTINCT FROM pg_backend_pid()
                      AND (attempt = 1 OR virtualtransaction = ANY (blockers)));
  IF attempt = @INSTALL_ATTEMPTS@ THEN
    RAISE EXCEPTION 'pawl: cannot lock the tables of schema pawl, which are in use by %', coalesce(
      (SELECT string_agg(DISTINCT coalesce('process ' || pid, 'a prepared transaction')
         || coalesce(' (' || nullif(application_name, '') || ')', ''), ', ')
       FROM pg_locks LEFT JOIN pg_stat_activity USING (pid)
       WHERE virtualtransaction = ANY (blockers)), 'other transactions')
      USING ERRCODE = 'lock_not_available',
        HINT = 'Nothing was changed. Try again when the backup or transaction has ended.';
  END IF;
  PERFORM pg_sleep_for(@INSTALL_PAUSE@);
END;
END LOOP;
END;
