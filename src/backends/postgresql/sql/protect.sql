-- Protected tables: triggers that guard every INSERT, UPDATE and DELETE.
--
-- A "naming" is a JSON object that defines how a row gets its resource name:
--   prefix      the start of every name; the table's writers cannot reach marks outside it
--   columns     the key columns, and in attnums their numbers; absent with a user's expression
--   expression  SQL that computes the name, and in alias the table name that it may use
--   table       the table's name when it was last protected
--   settings    the output settings under which names are computed
-- The naming is the argument of the trigger pawl_guard, so it follows the table through renames,
-- dumps and restores. The trigger function is named after a hash of it.

-- The tables that pawl's owner has protected. pawl.unprotect keeps the row, and so the names.
-- The row of a dropped table is dumped as a bare OID, which another cluster may give to another
-- table. So relation is not unique, and kept names are only reused in the same cluster.
-- Rows with relation 0 keep the naming of a dropped or renamed table for its replacement.
CREATE TABLE IF NOT EXISTS pawl.protected (
  relation regclass,
  naming jsonb NOT NULL,
  protected_at timestamptz DEFAULT clock_timestamp(),
  unprotected_in bigint, -- the cluster's system identifier
  is_current boolean NOT NULL DEFAULT true, -- no table of this name was unprotected since
  PRIMARY KEY (relation, protected_at)
);

-- Refuses a trigger that another role has attached. That is possible after a restore without
-- privileges, and for the owner of a partitioned table.
CREATE OR REPLACE FUNCTION pawl.check_protected(target regclass, table_name text, prefix text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  -- Partitions must not depend on pawl.protected, which a schema-only restore leaves empty.
  IF pg_partition_root(target)::text = table_name THEN
    RETURN;
  END IF;

  PERFORM FROM pawl.protected p WHERE p.naming->>'prefix' = prefix
    AND p.relation = ANY (target || ARRAY(SELECT pg_partition_ancestors(target)));
  IF NOT FOUND THEN
    RAISE insufficient_privilege USING
      MESSAGE = format('pawl: the trigger on %s was not created by pawl.protect', target),
      HINT = 'If the table was restored on its own, protect it again.';
  END IF;
END $$;

-- Guards a row under its old and its new name, with the lock and token that the writer has set.
-- The names must have the collation "C".
CREATE OR REPLACE FUNCTION pawl.row_guard(verb text, old_name text, new_name text) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
  lock_name text := nullif(current_setting('pawl.lock', true), '');
  digits text := nullif(current_setting('pawl.token', true), '');
BEGIN
  IF digits !~ '^-?[0-9]+$' OR length(digits) > 18 THEN
    RAISE EXCEPTION 'pawl: damaged token % from %: it must be an integer from 1 to 2^53-1',
      quote_literal(left(digits, 40)), pawl.worker()
      USING ERRCODE = @SQLSTATE_BAD_TOKEN@,
        HINT = 'Nothing was changed. Set pawl.token to the lock''s token.',
      DETAIL = json_build_object('resource', old_name, 'lock', lock_name, 'worker', pawl.worker(),
        'attempted', left(digits, 40));
  END IF;

  IF old_name <> new_name THEN
    PERFORM pawl.guard_write(verb, old_name, lock_name, digits::bigint, NULL);
  END IF;
  RETURN pawl.guard_write(verb, new_name, lock_name, digits::bigint, NULL);
END $$;

-- Guards a row whose names the trigger pawl_evaluate has left in a setting. The names were computed
-- with the writer's privileges, so they are not trusted.
CREATE OR REPLACE FUNCTION pawl.row_guard_evaluated(prefix text, expression text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  names jsonb := nullif(current_setting('pawl.row_names', true), '');
  name text COLLATE "C";
  is_foreign boolean;
BEGIN
  SET LOCAL pawl.row_names = '';

  FOREACH name IN ARRAY ARRAY[names->>0, names->>1] LOOP
    IF name IS NULL THEN
      RAISE null_value_not_allowed USING
        MESSAGE = 'pawl: cannot write a row without a resource: the resource expression is NULL',
        HINT = 'Use an expression that is never NULL: coalesce(...).';
    END IF;

    is_foreign := NOT starts_with(name, prefix);
    IF prefix = '' THEN
      is_foreign := EXISTS (SELECT FROM pawl.guarded g WHERE g.resource = name AND g.written)
        OR EXISTS (SELECT FROM pawl.protected p, jsonb_extract_path_text(p.naming, 'prefix') other
          WHERE p.relation <> 0 AND other <> '' AND starts_with(name, other)
            AND strpos(expression, '''' || other) = 0);
    END IF;
    IF is_foreign THEN
      RAISE insufficient_privilege USING
        MESSAGE = format('pawl: resource %L does not belong to this table', name),
        HINT = 'Start the table''s expression with a constant: ''prefix:'' || ...';
    END IF;
  END LOOP;

  PERFORM pawl.row_guard('guard', (names->>0) COLLATE "C", names->>1);
END $$;

-- The columns and attnums of the primary key, without INCLUDE columns. NULL if there is none.
CREATE OR REPLACE FUNCTION pawl.primary_key(target regclass) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_build_object('columns', jsonb_agg(a.attname ORDER BY k.position),
                            'attnums', jsonb_agg(a.attnum ORDER BY k.position))
  FROM pg_index i, unnest(i.indkey) WITH ORDINALITY k(attnum, position), pg_attribute a
  WHERE i.indrelid = target AND i.indisprimary AND k.position <= i.indnkeyatts
    AND a.attrelid = target AND a.attnum = k.attnum
  HAVING count(*) > 0
$$;

-- Updates a naming after its key columns were renamed. A new primary key does not change it.
CREATE OR REPLACE FUNCTION pawl.follow_key(target regclass, naming jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  key jsonb := pawl.primary_key(target);
BEGIN
  IF key->'attnums' = naming->'attnums' OR key->'columns' = naming->'columns' THEN
    RETURN naming || key;
  END IF;
  IF naming->'columns' <@ (SELECT jsonb_agg(attname) FROM pg_attribute WHERE attrelid = target) THEN
    RETURN naming;
  END IF;
  RAISE EXCEPTION 'pawl: the marks of % are named after the columns %, which it no longer has; to '
    'use the current key, call pawl.unprotect and protect it again', target, naming->'columns'
    USING ERRCODE = 'invalid_parameter_value';
END $$;

-- SQL for the name of the row in a PL/pgSQL variable, or in the FROM clause if variable is NULL.
-- It is safe to run as pawl's owner: concat uses only output functions, which unlike casts only a
-- superuser can define. Never pass an SQL row: without such a column, row.name calls a function.
CREATE OR REPLACE FUNCTION pawl.key_sql(naming jsonb, variable text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('concat(%L, (%s))', naming->>'prefix',
    string_agg(concat_ws('.', variable, quote_ident(name)), ', ' ORDER BY position))
  FROM jsonb_array_elements_text(naming->'columns') WITH ORDINALITY c(name, position)
$$;

-- Creates a trigger function that belongs to pawl's owner and that no other role may attach.
CREATE OR REPLACE FUNCTION pawl.create_trigger_function(name text, security text, settings jsonb,
  body text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  signature text := format('pawl.%I()', name);
  is_new boolean := to_regprocedure(signature) IS NULL;
BEGIN
  EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS trigger LANGUAGE plpgsql SECURITY %s '
    'SET search_path = pg_catalog, pg_temp %s AS %L', signature, security,
    (SELECT string_agg(format('SET %I = %L', key, value), ' ') FROM jsonb_each_text(settings)),
    body);
  IF is_new THEN
    PERFORM pawl.make_private(signature::regprocedure);
  END IF;
END $$;

-- Creates the trigger function for a naming and returns its name. An expression gets a second
-- function, NAME_evaluate, which runs with the writer's privileges.
CREATE OR REPLACE FUNCTION pawl.compile_naming(naming jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  name text := 'protect_x' || left(encode(sha256(convert_to(naming::text, 'UTF8')), 'hex'), 32);
  check_table text := format($body$
  IF format('%%I.%%I', TG_TABLE_SCHEMA, TG_TABLE_NAME) <> %1$L THEN
    PERFORM pawl.check_protected(TG_RELID, %1$L, %2$L);
  END IF;$body$, naming->>'table', naming->>'prefix');
  both_rows text := $body$
  IF TG_OP = 'INSERT' THEN
    OLD := NEW;
  ELSIF TG_OP = 'DELETE' THEN
    NEW := OLD;
  END IF;$body$;
BEGIN
  IF naming ? 'expression' THEN
    PERFORM pawl.create_trigger_function(name || '_evaluate', 'INVOKER', naming->'settings',
      format($body$
#variable_conflict use_column
BEGIN %1$s
  PERFORM set_config('pawl.row_names', json_build_array(
    (SELECT (%2$s)::text FROM (SELECT OLD.*) AS %3$I),
    (SELECT (%2$s)::text FROM (SELECT NEW.*) AS %3$I))::text, true);
  RETURN NULL;
END $body$, both_rows, (naming->>'expression') || chr(10), naming->>'alias'));

    PERFORM pawl.create_trigger_function(name, 'DEFINER', '{}', format($body$
BEGIN %s
  PERFORM pawl.row_guard_evaluated(%L, %L);
  RETURN NULL;
END $body$, check_table, naming->>'prefix', naming->>'expression'));
    RETURN name;
  END IF;

  PERFORM pawl.create_trigger_function(name, 'DEFINER', naming->'settings', format($body$
DECLARE
  old_name text COLLATE "C";
  new_name text COLLATE "C";
  naming jsonb;
  name_query text;
  token bigint;
BEGIN %s
  BEGIN
    old_name := %s;
    new_name := %s;
  EXCEPTION WHEN undefined_column OR datatype_mismatch THEN -- a key column was altered
    naming := pawl.follow_key(coalesce(pg_partition_root(TG_RELID), TG_RELID::regclass), %L);
    name_query := 'SELECT ' || pawl.key_sql(naming, NULL) || ' FROM (SELECT ($1).*) pawl_row';
    EXECUTE name_query INTO old_name USING OLD;
    EXECUTE name_query INTO new_name USING NEW;
  END;
  token := pawl.row_guard('row', old_name, new_name);
  RETURN NULL;
END $body$, check_table || both_rows,
    pawl.key_sql(naming, 'OLD'), pawl.key_sql(naming, 'NEW'), naming));
  RETURN name;
END $$;

-- The naming of a protected table, or NULL.
CREATE OR REPLACE FUNCTION pawl.naming_of(target regclass) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT argument::jsonb
  FROM pg_trigger t, pg_proc p,
    convert_from(btrim(t.tgargs, decode('00', 'hex')), getdatabaseencoding()) argument
  WHERE t.tgrelid = target AND t.tgname = 'pawl_guard'
    AND p.oid = t.tgfoid AND p.pronamespace = 'pawl'::regnamespace
    -- The table's owner can replace the trigger. The hash shows that pawl wrote the argument.
    AND p.proname = 'protect_x' || left(encode(sha256(convert_to(argument, 'UTF8')), 'hex'), 32)
$$;

-- The naming for a table that was never protected.
CREATE OR REPLACE FUNCTION pawl.new_naming(target regclass, expression text) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  settings jsonb := '{"datestyle": "ISO, YMD", "timezone": "UTC0", "intervalstyle": "iso_8601",
    "bytea_output": "hex", "extra_float_digits": "1", "lc_monetary": "C",
    "quote_all_identifiers": "off"}';
  expression_settings jsonb := '{"lc_numeric": "C", "lc_time": "C", "xmlbinary": "base64",
    "standard_conforming_strings": "on", "array_nulls": "on", "transform_null_equals": "off",
    "default_text_search_config": "pg_catalog.simple"}';
  leading_constant text := substring(expression FROM $re$^\s*'([^']*)'\s*(?:\|\||$)$re$);
  schema_name text;
  table_name text;
BEGIN
  SELECT n.nspname, c.relname INTO schema_name, table_name
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = target;

  IF expression IS NOT NULL THEN
    RETURN jsonb_build_object('prefix', coalesce(leading_constant, ''), 'expression', expression,
      'alias', table_name, 'settings', settings || expression_settings);
  END IF;
  RETURN coalesce(pawl.primary_key(target), '{}') || jsonb_build_object(
    'prefix', concat_ws('.', nullif(schema_name, 'public'), table_name) || ':',
    'settings', settings);
END $$;

-- Whether a type can contain domain checks of a role that lacks the caller's privileges.
CREATE OR REPLACE FUNCTION pawl.is_untrusted_type(type_id oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT typtype <> 'e' AND NOT pg_has_role(typowner, current_user, 'MEMBER')
  FROM pg_type WHERE oid = type_id
$$;

-- Returns why a naming's expression is invalid, or NULL. PREPARE only parses it; planning could
-- run functions of the table's owner. The newline ends a trailing comment in the expression.
CREATE OR REPLACE FUNCTION pawl.expression_error(target regclass, naming jsonb,
  OUT code text, OUT message text)
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- Parsing an array, range or row literal runs the domain checks of its elements.
  IF naming->>'expression' ~ $re$['$]\s*[[({]$re$ AND EXISTS (
      SELECT FROM pg_attribute WHERE attrelid = target AND pawl.is_untrusted_type(atttypid)) THEN
    RAISE EXCEPTION 'pawl: a literal in the resource expression of % could run another role''s '
      'domain checks; write it as ARRAY[...], ROW(...) or a function call', target
      USING ERRCODE = 'insufficient_privilege',
        HINT = 'Or review the column types and take ownership of them.';
  END IF;

  BEGIN
    EXECUTE format('PREPARE pawl_expression AS SELECT (%s)::text FROM %s AS %I',
      (naming->>'expression') || chr(10), target, naming->>'alias');
    DEALLOCATE pawl_expression;
  EXCEPTION WHEN syntax_error_or_access_rule_violation OR invalid_schema_name THEN
    code := SQLSTATE;
    message := SQLERRM;
  END;
END $$;

-- The table and all its descendants. Partitions inherit row triggers; other children do not.
CREATE OR REPLACE FUNCTION pawl.family(target regclass)
RETURNS TABLE (member regclass, is_partition boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH RECURSIVE tree AS (
    SELECT target::oid AS id
    UNION SELECT i.inhrelid FROM pg_inherits i JOIN tree ON i.inhparent = tree.id)
  SELECT c.oid::regclass, c.relispartition AND c.oid <> target::oid
  FROM tree JOIN pg_class c ON c.oid = tree.id
$$;

-- DDL finds a table by name, so the owner of its schema could substitute another table by renaming
-- schemas. Blocks that until the transaction ends. Returns false if it has just happened.
CREATE OR REPLACE FUNCTION pawl.lock_schema_names(tables regclass[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error AS $$
DECLARE
  names text[] := tables::text[];
  schema_name text;
BEGIN
  -- The names of this session's temporary tables have no schema.
  FOR schema_name IN SELECT DISTINCT quote_ident(parts[1])
      FROM unnest(names) name, parse_ident(name) parts WHERE cardinality(parts) = 2 LOOP
    CONTINUE WHEN EXISTS (SELECT FROM pg_namespace
      WHERE oid = schema_name::regnamespace AND pg_has_role(nspowner, current_user, 'MEMBER'));

    -- There is no LOCK SCHEMA. This changes no privilege, but it updates the schema's catalog row.
    EXECUTE format('REVOKE GRANT OPTION FOR USAGE ON SCHEMA %s FROM PUBLIC', schema_name);
    PERFORM FROM pg_namespace n JOIN pg_locks l ON l.transactionid = n.xmin
      WHERE n.oid = schema_name::regnamespace AND l.pid = pg_backend_pid();
    IF NOT FOUND THEN
      RETURN false;
    END IF;
  END LOOP;
  RETURN names::regclass[] = tables;
END $$;

-- Blocks schema changes of the table and its descendants until the transaction ends.
CREATE OR REPLACE FUNCTION pawl.lock_family(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- DROP TRIGGER needs the stronger lock. Upgrading to it later could deadlock with a writer.
  IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'pawl_guard') THEN
    EXECUTE format('LOCK %s IN ACCESS EXCLUSIVE MODE', target);
  ELSE
    EXECUTE format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', target);
  END IF;

  -- LOCK follows the name, which may now belong to another table.
  IF NOT EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = target
                   AND mode IN ('AccessExclusiveLock', 'ShareRowExclusiveLock'))
      OR NOT pawl.lock_schema_names(ARRAY(SELECT member FROM pawl.family(target))) THEN
    RAISE serialization_failure USING
      MESSAGE = format('pawl: another transaction has just altered %s; try again', target);
  END IF;
END $$;

-- CREATE TRIGGER evaluates the constant parts of partition expressions with the caller's
-- privileges. Refuses those that use code of a less privileged role. The family must be locked.
CREATE OR REPLACE FUNCTION pawl.check_partition_keys(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- This built-in function evaluates the partition key of any other table.
  indirect_call text := format(':funcid %s ', 'satisfies_hash_partition'::regproc::oid);
  culprit regclass;
BEGIN
  SELECT f.member INTO culprit
  FROM pawl.family(target) f JOIN pg_partitioned_table k ON k.partrelid = f.member
  WHERE k.partexprs IS NOT NULL AND (strpos(k.partexprs::text, indirect_call) > 0 OR EXISTS (
    SELECT FROM pg_depend d
      LEFT JOIN pg_proc p ON d.refclassid = 'pg_proc'::regclass AND p.oid = d.refobjid
      LEFT JOIN pg_operator o ON d.refclassid = 'pg_operator'::regclass AND o.oid = d.refobjid
    WHERE d.classid = 'pg_class'::regclass AND d.objid = f.member AND d.objsubid = 0
      AND (NOT pg_has_role(coalesce(p.proowner, o.oprowner), current_user, 'MEMBER')
        OR d.refclassid = 'pg_type'::regclass AND pawl.is_untrusted_type(d.refobjid))));
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: the partition key of % could run another role''s code as %; review its '
      'functions, operators and types, and take ownership of them', culprit, current_user
      USING ERRCODE = 'insufficient_privilege';
  END IF;
END $$;

CREATE OR REPLACE FUNCTION pawl.refuse_truncate() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'pawl: cannot TRUNCATE the protected table %', TG_RELID::regclass
    USING ERRCODE = @SQLSTATE_NO_TOKEN@,
    HINT = 'Use DELETE with a token, or run ALTER TABLE ... DISABLE TRIGGER pawl_truncate.';
END $$;

-- A statement on a parent also changes the rows of its children, but fires only their row triggers.
CREATE OR REPLACE FUNCTION pawl.refuse_unprotected_child() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  child regclass;
BEGIN
  PERFORM FROM pg_inherits WHERE inhparent = TG_RELID;
  IF NOT FOUND THEN
    RETURN NULL;
  END IF;

  SELECT member INTO child FROM pawl.family(TG_RELID)
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgname = 'pawl_guard');
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: % is protected, but its child table % is not', TG_RELID::regclass, child
      USING ERRCODE = @SQLSTATE_NO_TOKEN@,
      HINT = format('Protect the parent again: SELECT pawl.protect(%L).', TG_RELID::regclass);
  END IF;
  RETURN NULL;
END $$;

-- Creates the triggers that the table and its descendants lack.
CREATE OR REPLACE FUNCTION pawl.attach_triggers(target regclass, naming jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
  on_write text := 'CREATE TRIGGER %I %s INSERT OR UPDATE OR DELETE ON %s FOR EACH %s '
    'EXECUTE FUNCTION pawl.%I(%s)';
  function_name text;
  entry record;
BEGIN
  IF NOT naming ?| '{columns,expression}' THEN
    RAISE invalid_parameter_value USING
      MESSAGE = format('pawl: %s has no primary key: name its rows with --resource', target);
  END IF;

  -- A single key column is named by its cast to text. Where that can differ from the output
  -- function (boolean, character, inet, domains), it is evaluated like an expression.
  IF jsonb_array_length(naming->'columns') = 1 AND EXISTS (
      SELECT FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid
      WHERE a.attrelid = target AND a.attname = naming->'columns'->>0
        AND (y.typtype = 'd' OR y.oid IN (
          SELECT castsource FROM pg_cast
          WHERE casttarget = 'text'::regtype AND castfunc <> 0))) THEN
    naming := naming || jsonb_build_object('alias', 'protected',
      'expression', format('%L || %I::text', naming->>'prefix', naming->'columns'->>0));
  END IF;
  naming := naming || jsonb_build_object('table', target::text);
  function_name := pawl.compile_naming(naming);

  FOR entry IN SELECT f.*, c.relkind, c.relowner::regrole AS owner,
        ARRAY(SELECT tgname::text FROM pg_trigger WHERE tgrelid = f.member) AS triggers
      FROM pawl.family(target) f JOIN pg_class c ON c.oid = f.member LOOP
    IF entry.relkind <> 'f' AND 'pawl_truncate' <> ALL (entry.triggers) THEN
      EXECUTE format('CREATE TRIGGER pawl_truncate BEFORE TRUNCATE ON %s '
        'EXECUTE FUNCTION pawl.refuse_truncate()', entry.member);
    END IF;

    -- Adding a partition copies the row triggers, which requires EXECUTE.
    IF entry.relkind = 'p' THEN
      EXECUTE format('GRANT EXECUTE ON FUNCTION pawl.%I() TO %s', function_name, entry.owner);
      IF naming ? 'expression' THEN
        EXECUTE format('GRANT EXECUTE ON FUNCTION pawl.%s_evaluate() TO %s',
          function_name, entry.owner);
      END IF;
    END IF;
    CONTINUE WHEN entry.is_partition OR pawl.naming_of(entry.member) IS NOT NULL;

    IF entry.relkind <> 'p' THEN
      EXECUTE format(on_write, 'pawl_children', 'BEFORE', entry.member, 'STATEMENT',
        'refuse_unprotected_child', '');
    END IF;
    -- Triggers fire in the order of their names.
    IF naming ? 'expression' THEN
      EXECUTE format(on_write, 'pawl_evaluate', 'AFTER', entry.member, 'ROW',
        function_name || '_evaluate', '');
    END IF;
    EXECUTE format(on_write, 'pawl_guard', 'AFTER', entry.member, 'ROW', function_name,
      quote_literal(naming));

    UPDATE pawl.protected SET relation = 0 WHERE relation = entry.member;
    INSERT INTO pawl.protected VALUES (entry.member, naming);
  END LOOP;
END $$;

-- Copies a mark to a new name. If that name already has a mark, the higher token wins.
CREATE OR REPLACE FUNCTION pawl.copy_mark(old_name text, new_name text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO pawl.guarded AS g
    SELECT new_name, lock, token, rule, used, false, writer, at_us, service, ''
    FROM pawl.guarded WHERE resource = old_name
  ON CONFLICT (resource) DO UPDATE
    SET lock = excluded.lock, token = excluded.token, used = excluded.used,
      writer = excluded.writer, at_us = excluded.at_us, service = excluded.service
    WHERE g.token < excluded.token
$$;

-- Removes the triggers. The marks stay. A child that was protected separately stays protected.
CREATE OR REPLACE FUNCTION pawl.unprotect(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
  active jsonb;
  command text;
BEGIN
  LOCK pawl.protected IN SHARE ROW EXCLUSIVE MODE;
  active := pawl.naming_of(target);

  FOREACH command IN ARRAY ARRAY(
      SELECT format('DROP TRIGGER %I ON %s', t.tgname, f.member)
      FROM pawl.family(target) f JOIN pg_trigger t ON t.tgrelid = f.member
      WHERE t.tgname IN ('pawl_guard', 'pawl_evaluate', 'pawl_children', 'pawl_truncate')
        AND (t.tgname = 'pawl_truncate' OR NOT f.is_partition)
        AND coalesce(pawl.naming_of(f.member), active) IS NOT DISTINCT FROM active) LOOP
    EXECUTE command;
  END LOOP;

  UPDATE pawl.protected p SET unprotected_in = pawl.system_id()
    WHERE p.relation = target AND p.naming = active;
  UPDATE pawl.protected p SET is_current = false WHERE p.naming->>'table' = target::text;

  -- This also cleans up after tables that were dropped.
  FOR command IN SELECT format('DROP FUNCTION %s', p.oid::regprocedure) FROM pg_proc p
      WHERE p.pronamespace = 'pawl'::regnamespace AND starts_with(p.proname, 'protect_x')
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = p.oid) LOOP
    EXECUTE command;
  END LOOP;
  UPDATE pawl.protected SET relation = 0
    WHERE relation <> 0 AND NOT EXISTS (SELECT FROM pg_class WHERE oid = relation);
END $$;

-- Refuses a naming under which the marks of the replaced table, if any, would match no row.
CREATE OR REPLACE FUNCTION pawl.check_replacement(target regclass, naming jsonb, replaced jsonb)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF naming->'columns' = replaced->'columns' OR naming->'expression' = replaced->'expression' THEN
    RETURN;
  END IF;

  IF EXISTS (SELECT FROM pawl.guarded WHERE starts_with(resource, replaced->>'prefix')) THEN
    RAISE EXCEPTION 'pawl: % replaces a table whose marks are named after %, and they would no '
      'longer apply; use that key or expression, or call pawl.unprotect first',
      target, coalesce(replaced->>'columns', replaced->>'expression')
      USING ERRCODE = 'invalid_parameter_value';
  END IF;
END $$;

-- Protects a table. resource is an SQL expression over its columns; the default is TABLE:KEY.
-- Protecting a table again keeps its resource names.
CREATE OR REPLACE FUNCTION pawl.protect(target regclass, resource text DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
  fresh jsonb;
  active jsonb;
  previous jsonb;
  replaced jsonb;
  replaced_is_current boolean;
  naming jsonb;
  problem record;
  inherited_prefixes text[];
BEGIN
  IF (SELECT relnamespace = 'pawl'::regnamespace FROM pg_class WHERE oid = target) THEN
    RAISE wrong_object_type USING MESSAGE = format('pawl: %s is one of pawl''s own tables', target);
  END IF;
  IF NOT EXISTS (SELECT FROM pg_class WHERE oid = target AND relkind IN ('r', 'p')) THEN
    RAISE wrong_object_type USING MESSAGE = format('pawl: %s is not a table', target);
  END IF;

  -- An older snapshot could hide columns, partitions, and the marks of a replaced table.
  IF current_setting('transaction_isolation') NOT LIKE 'read%' THEN
    RAISE EXCEPTION 'pawl: protecting a table requires READ COMMITTED'
      USING ERRCODE = @SQLSTATE_WRONG_ISOLATION@,
        HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
  END IF;

  LOCK pawl.protected IN SHARE ROW EXCLUSIVE MODE;
  PERFORM pawl.lock_family(target);
  PERFORM pawl.check_partition_keys(target);

  fresh := pawl.new_naming(target, resource);
  naming := fresh;
  active := pawl.naming_of(target);
  previous := coalesce(active, (SELECT p.naming FROM pawl.protected p
    WHERE p.relation = target AND p.unprotected_in = pawl.system_id()));

  -- A table that returns to an earlier name does not replace itself, even with a renamed key.
  SELECT p.naming, p.is_current INTO replaced, replaced_is_current FROM pawl.protected p
    WHERE p.naming->>'table' = target::text
      AND p.naming - 'table' - 'columns' IS DISTINCT FROM active - 'table' - 'columns'
    ORDER BY p.is_current DESC, p.protected_at DESC;

  IF resource = previous->>'expression' THEN
    naming := previous;
  ELSIF resource = replaced->>'expression' AND (replaced_is_current OR active IS NULL) THEN
    naming := replaced;
  ELSIF resource IS NOT NULL THEN
    naming := fresh;
  ELSIF active ? 'columns' THEN
    naming := pawl.follow_key(target, active) - 'expression' - 'alias';
  ELSIF active IS NOT NULL THEN
    naming := active;
  ELSIF previous ? 'columns' THEN
    naming := fresh || jsonb_build_object('prefix', previous->'prefix');
  END IF;

  IF naming ? 'expression' THEN
    problem := pawl.expression_error(target, naming);
    IF problem.code IS NOT NULL THEN
      RAISE EXCEPTION 'pawl: invalid resource expression: %', problem.message
        USING ERRCODE = problem.code;
    END IF;
  END IF;

  -- A new expression may only replace one that a schema change has broken.
  IF resource IS NOT NULL AND naming <> active
      AND (active ? 'columns' OR (pawl.expression_error(target, active)).code IS NULL) THEN
    RAISE EXCEPTION 'pawl: % is protected with other resource names, and its marks would no '
      'longer apply; if that is intended, call pawl.unprotect first', target
      USING ERRCODE = 'invalid_parameter_value';
  END IF;

  IF replaced_is_current THEN
    PERFORM pawl.check_replacement(target, naming, replaced);
  END IF;

  -- Earlier tables of this name have other prefixes if they were first protected under other names.
  inherited_prefixes := ARRAY(
    SELECT p.naming->>'prefix' FROM pawl.protected p
    WHERE p.naming->>'table' = target::text AND p.naming ? 'columns'
    UNION SELECT fresh->>'prefix');

  PERFORM pawl.unprotect(target);
  PERFORM pawl.attach_triggers(target, naming);
  DELETE FROM pawl.protected p WHERE p.relation = 0 AND p.naming->>'table' = target::text;

  -- A table that has taken over the name of another one also takes over its marks.
  inherited_prefixes := array_remove(inherited_prefixes, naming->>'prefix');
  IF naming ? 'columns' AND inherited_prefixes <> '{}' THEN
    PERFORM pawl.copy_mark(g.resource,
        (naming->>'prefix') || substr(g.resource, length(inherited) + 1))
      FROM unnest(inherited_prefixes) inherited, pawl.guarded g
      WHERE starts_with(g.resource, inherited);
  END IF;
END $$;
