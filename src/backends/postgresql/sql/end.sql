EXECUTE format('COMMENT ON SCHEMA pawl IS %L', layout_comment);

END $pawl_install$;

PERFORM set_config('search_path', caller_search_path, true);

END $pawl_script$;
