-- Upgrades the guards and protected tables of pawl 0.1. The two functions are dropped afterwards.

-- 0.1 put INCLUDE columns into resource names. Copies the marks to the names without them.
CREATE OR REPLACE FUNCTION pawl.upgrade_included_columns(target regclass, prefix text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  columns jsonb := pawl.primary_key(target)->'columns';
  field text := '(?:"(?:[^"]|"")*"|[^,"]*)';
  key_fields text := format('^[(](%1$s(?:,%1$s){%2$s}),', field, jsonb_array_length(columns) - 1);
  output_function text;
  name text;
  key text;
BEGIN
  SELECT y.typoutput INTO output_function FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid
    WHERE a.attrelid = target AND a.attname = columns->>0;

  FOR name IN SELECT resource FROM pawl.guarded WHERE starts_with(resource, prefix || '(') LOOP
    key := substring(substr(name, length(prefix) + 1) FROM key_fields);
    CONTINUE WHEN key IS NULL;

    IF jsonb_array_length(columns) > 1 THEN
      key := '(' || key || ')';
    ELSE
      IF starts_with(key, '"') THEN
        key := regexp_replace(substr(key, 2, length(key) - 2), $re$(["\\])\1$re$, $re$\1$re$, 'g');
      END IF;

      -- A single column is named by its cast to text.
      IF output_function = 'boolout' THEN
        key := (key = 't')::text;
      ELSIF output_function = 'bpcharout' THEN
        key := rtrim(key);
      ELSIF output_function = 'inet_out' THEN
        key := key::inet::text;
      END IF;
    END IF;
    PERFORM pawl.copy_mark(name, prefix || key);
  END LOOP;
END $$;

-- Recovers a table's naming from the source of its 0.1 trigger function. The patterns are anchored
-- at the first quote, so that a column name cannot imitate the code around it.
CREATE OR REPLACE FUNCTION pawl.upgrade_naming(target regclass, source text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  identifier text := '(?:"(?:[^"]|"")*"|[a-z0-9_]+)';
  literal text := $re$E?'(?:[^']|'')*'$re$;
  naming jsonb;
  parts text[];
  prefix text;
  columns jsonb;
BEGIN
  -- The shortest expression is the one that ends before the table's name.
  parts := regexp_match(source, format($re$^[^']*?'INSERT' THEN \(SELECT \((.*?)\)::text $re$
    || $re$FROM \(SELECT OLD\.\*\) AS (%s)\) ELSE .*\Z$re$, identifier));
  IF parts IS NOT NULL THEN
    -- 0.1 used each writer's settings. This session's defaults are the best guess for them.
    naming := pawl.new_naming(target, parts[1]);
    RETURN naming || jsonb_build_object('alias', (parse_ident(parts[2]))[1], 'settings',
      (SELECT jsonb_object_agg(name, current_setting(name))
        FROM jsonb_object_keys(naming->'settings') name));
  END IF;

  parts := coalesce(
    regexp_match(source,
      format($re$^[^']*concat\((%s), CASE [^"\n]* NEW\.%2$s ELSE (OLD\.%2$s) END\) COLLATE$re$,
        literal, identifier)),
    regexp_match(source,
      format($re$^[^']*'INSERT' THEN (%s) \|\| (?:ROW\()?((?:OLD\.%s(?:, )?)+)$re$,
        literal, identifier)));
  IF parts IS NULL THEN
    RAISE EXCEPTION 'pawl: cannot upgrade the modified trigger of %: unprotect the table first',
      target USING ERRCODE = @SQLSTATE_WRONG_LAYOUT@;
  END IF;

  EXECUTE 'SELECT ' || parts[1] INTO prefix;
  SELECT jsonb_agg((parse_ident(match[1]))[1]) INTO columns
    FROM regexp_matches(parts[2], format('OLD[.](%s)', identifier), 'g') match;
  naming := pawl.new_naming(target, NULL) || jsonb_build_object('prefix', prefix);
  naming := jsonb_set(naming, '{settings,lc_monetary}', to_jsonb(current_setting('lc_monetary')));

  IF EXISTS (SELECT FROM pg_index WHERE indrelid = target AND indisprimary
      AND indnkeyatts < indnatts AND indnatts = jsonb_array_length(columns)) THEN
    PERFORM pawl.upgrade_included_columns(target, prefix);
  ELSIF columns IS DISTINCT FROM naming->'columns'
      AND columns <@ (SELECT jsonb_agg(attname) FROM pg_attribute WHERE attrelid = target) THEN
    -- The primary key has changed since the table was protected.
    naming := (naming - 'attnums') || jsonb_build_object('columns', columns);
  END IF;
  RETURN naming;
END $$;

DO $$
DECLARE
  tables jsonb;
  old_function regprocedure;
  untrusted_table regclass;
  entry record;
BEGIN
  IF to_regprocedure('pawl.guard_row(text, text)') IS NULL THEN
    RETURN;
  END IF;

  -- Several unrelated tables can share a function: after a restore reused an OID, or because any
  -- role could attach it. Only the table for which it was written keeps its names. That table may
  -- have been dropped and its name reused, so a less privileged role's table must match by OID.
  SELECT jsonb_agg(root) INTO tables FROM (
    SELECT g.tgrelid AS id, p.prosrc AS source,
      rank() OVER sharing = 1 AS is_original,
      same_oid OR pg_has_role(c.relowner, p.proowner, 'MEMBER') AS is_trusted
    FROM pg_trigger g JOIN pg_proc p ON p.oid = g.tgfoid JOIN pg_class c ON c.oid = g.tgrelid,
      LATERAL (SELECT p.proname = 'protect_' || c.oid AS same_oid,
        strpos(p.prosrc, quote_literal(pawl.new_naming(c.oid, NULL)->>'prefix')) > 0 AS same_name
      ) evidence
    WHERE g.tgname = 'pawl_guard' AND c.relpersistence <> 't'
      AND p.pronamespace = 'pawl'::regnamespace AND p.proname ~ '^protect_[0-9]+$'
      AND NOT EXISTS (SELECT FROM pg_inherits i JOIN pg_trigger up ON up.tgrelid = i.inhparent
        WHERE i.inhrelid = g.tgrelid AND up.tgfoid = g.tgfoid)
    WINDOW sharing AS (PARTITION BY p.oid ORDER BY same_oid DESC, same_name DESC, g.oid)) root;

  -- Protecting such a table would let its owner keep access to marks of its choice.
  SELECT id INTO untrusted_table FROM jsonb_to_recordset(tables) AS root(id oid, is_trusted boolean)
    WHERE NOT is_trusted;
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: % may be using the trigger function of another table', untrusted_table
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@,
        HINT = format('If it should be protected, protect it again with version 0.1. '
          'Otherwise run DROP TRIGGER pawl_guard ON %s. Then upgrade again.', untrusted_table);
  END IF;

  FOR entry IN SELECT id FROM jsonb_to_recordset(tables) AS root(id oid) LOOP
    PERFORM pawl.lock_family(entry.id);
    PERFORM pawl.check_partition_keys(entry.id);
  END LOOP;

  FOR old_function IN SELECT oid FROM pg_proc
      WHERE pronamespace = 'pawl'::regnamespace AND proname ~ '^protect_[0-9]+$' LOOP
    EXECUTE format('DROP FUNCTION %s CASCADE', old_function);
  END LOOP;

  -- Open 0.1 transactions are not registered with a fence, so wait for them here.
  LOCK pawl.guarded IN EXCLUSIVE MODE;

  -- 0.1 stored unknown rules and treated them as ge.
  UPDATE pawl.guarded SET rule = 'ge' WHERE rule NOT IN ('ge', 'gt', 'seq');

  INSERT INTO pawl.fence
    SELECT DISTINCT ON (lock) lock, token, resource, writer, at_us, service, 0
    FROM pawl.guarded WHERE NOT used OR resource = lock ORDER BY lock, token DESC
    ON CONFLICT DO NOTHING;

  -- Children come first, so that those with names of their own keep them.
  FOR entry IN SELECT * FROM jsonb_to_recordset(tables)
      AS root(id oid, source text, is_original boolean)
      ORDER BY (SELECT count(*) FROM pawl.family(id)) LOOP
    PERFORM pawl.attach_triggers(entry.id, CASE WHEN entry.is_original
      THEN pawl.upgrade_naming(entry.id, entry.source) ELSE pawl.new_naming(entry.id, NULL) END);
  END LOOP;

  DROP FUNCTION IF EXISTS pawl.guard_row, pawl.guard_row_anew, pawl.guard_or_refuse, pawl.protector,
    pawl.guard_reset(text, bigint, text, text);
END $$;

DROP FUNCTION pawl.upgrade_naming, pawl.upgrade_included_columns;
