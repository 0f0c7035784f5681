-- Refuses a schema that another version of pawl has installed. There are no upgrades.
-- Input: installed_layout, which is NULL before the first installation.
IF installed_layout <> @SCHEMA_LAYOUT@ THEN
  RAISE EXCEPTION 'pawl: schema pawl has layout %, but this version uses layout @SCHEMA_LAYOUT@',
    installed_layout
    USING ERRCODE = @SQLSTATE_WRONG_LAYOUT@,
      HINT = 'To start again with rising tokens, stop all holders and note N from SELECT '
        'last_value FROM pawl.token. Run DROP SCHEMA pawl CASCADE, which also deletes all fences '
        'and unprotects all tables. Then run pawl init URL and '
        'pawl token advance URL --to N.';
END IF;
