EXECUTE format('COMMENT ON SCHEMA pawl IS %L', 'pawl, revision @POSTGRESQL_REVISION@');
EXIT;

EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
  -- The attempt has been rolled back, so clients can use the tables again. Most of their
  -- transactions are short. The blockers are those that have outlasted every attempt.
  blockers := ARRAY(SELECT virtualtransaction FROM pg_locks
                    WHERE relation = ANY (existing_objects) AND pid IS DISTINCT FROM pg_backend_pid()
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

-- An altered table stays locked until the commit, which stops the renewal of leases. So the server
-- ends the transaction if the installer pauses, or if a migration tool continues with slow work.
-- Only PostgreSQL 17 and later can limit the sum of many short statements.
IF EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = ANY (existing_objects)
             AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock',
                          'AccessExclusiveLock')) THEN
  PERFORM set_config(name, @UPGRADE_COMMIT_TIMEOUT@, true) FROM pg_settings
    WHERE name IN ('idle_in_transaction_session_timeout', 'statement_timeout', 'transaction_timeout');
END IF;

END $pawl_install$;

-- The context of an error quotes the whole script, which would bury pawl's message.
EXCEPTION WHEN OTHERS THEN
  GET STACKED DIAGNOSTICS advice = PG_EXCEPTION_HINT;
  IF starts_with(SQLERRM, 'pawl: ') AND advice <> '' THEN
    RAISE USING MESSAGE = SQLERRM, ERRCODE = SQLSTATE, HINT = advice;
  END IF;
  RAISE;
END;

PERFORM set_config('lock_timeout', caller_lock_timeout, true),
  set_config('search_path', caller_search_path, true);

END $pawl_script$;
