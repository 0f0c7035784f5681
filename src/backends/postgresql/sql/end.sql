EXECUTE format('COMMENT ON SCHEMA pawl IS %L', 'pawl, revision @POSTGRESQL_REVISION@');
-- include attempt_end.sql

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
