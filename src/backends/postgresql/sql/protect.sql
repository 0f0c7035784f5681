-- Protected tables refuse a write unless its transaction has passed the fence of the row's lock.
--
-- The WHEN clause of a trigger does the check, so an accepted row calls no PL/pgSQL. It also lets
-- the server follow renamed tables and columns, and copy the trigger to new partitions. All of this
-- runs with the privileges of the writer, or of the caller of pawl.protect.
--
-- The arguments of the triggers are the mode (enforce or log), the kind of name (lock or
-- expression), and the name or expression. Only the mode is used when a trigger fires.

-- Whether a tag is in pawl.fenced. This is not really immutable. The label makes the server call it
-- once per statement instead of once per row, because each execution of a statement prepares the
-- WHEN clause again, even with a cached plan. The result true holds until the statement ends, and
-- after false, pawl.is_unfenced checks each row. Do not call it from anywhere else.
CREATE OR REPLACE FUNCTION pawl.is_fenced_once(tag text) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN pg_catalog.strpos(pg_catalog.current_setting('pawl.fenced', true), tag)
    OPERATOR(pg_catalog.>) 0;
END $$;

-- Decides about a row whose lock is not in pawl.fenced. Like pawl.refuse_write, it must work for a
-- role without USAGE on the schema.
CREATE OR REPLACE FUNCTION pawl.is_unfenced(lock text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  tag text COLLATE "C" := to_hex(hashtextextended(lock COLLATE "C", 0));
  token text;
  ignored text;
BEGIN
  IF current_setting('pawl.bypass', true) IN ('on', 'true')
      OR strpos(current_setting('pawl.fenced', true), tag) > 0
      OR strpos(current_setting('pawl.fenced_' || right(tag, 2), true), tag) > 0 THEN
    RETURN false;
  END IF;

  token := split_part(split_part(current_setting('pawl.locked', true), tag || '=', 2), ' ', 1);
  IF token <> '' THEN
    IF pawl.may_fence() THEN
      -- Any role can forge the setting, and a cascade runs this with the table owner's grant. So
      -- the token is limited to the last one that this session has really received.
      ignored := pawl.fence(lock, least(token::bigint, currval('pawl.token')), 'postgresql');
      RETURN false;
    END IF;
  END IF;

  -- A WHEN clause cannot pass a value to its trigger, so pawl.refuse_write finds the reason here.
  ignored := set_config('pawl.unfenced', CASE
    WHEN lock IS NULL THEN 'the row has no lock name'
    WHEN token <> '' THEN format('pawl.lock fences only for a role with a grant; as the owner of '
      'schema pawl, run SELECT pawl.grant_fence(%L)', current_user)
    ELSE format('first call pawl.fence for lock %L in the same transaction', lock) END, true);
  RETURN true;
END $$;

CREATE OR REPLACE FUNCTION pawl.refuse_write() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reason text := current_setting('pawl.unfenced', true);
  logged text := current_setting('pawl.logged', true);
BEGIN
  IF TG_OP = 'TRUNCATE' THEN
    IF current_setting('pawl.bypass', true) = 'truncate' THEN
      RETURN NULL;
    END IF;
    reason := 'to allow TRUNCATE, first run SET LOCAL pawl.bypass = truncate';
  END IF;

  IF TG_ARGV[0] <> 'log' THEN
    RAISE EXCEPTION 'pawl: unfenced write to %: %', TG_RELID::regclass, reason
      USING ERRCODE = @SQLSTATE_NO_TOKEN@,
        HINT = 'For a migration or a manual fix, first run SET LOCAL pawl.bypass = on.';
  END IF;

  IF coalesce(strpos(logged, concat('(', TG_RELID, ')')), 0) = 0 THEN
    logged := set_config('pawl.logged', concat(logged, '(', TG_RELID, ')'), true);
    RAISE WARNING 'pawl: allowed an unfenced write to %: %', TG_RELID::regclass, reason
      USING DETAIL = format('User %s, application %L, statement %L', session_user,
        current_setting('application_name'), left(current_query(), 200));
  END IF;
  RETURN NULL;
END $$;

-- The triggers that protect a table and its descendants, whether they exist or not. The server
-- itself maintains the row triggers of partitions.
CREATE OR REPLACE FUNCTION pawl.triggers_of(target regclass)
RETURNS TABLE (member regclass, trigger_name name, is_copy boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH RECURSIVE family(id) AS (
    SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id)
  SELECT id::regclass, name, relispartition AND id <> target AND name <> 'pawl_fence_truncate'
  FROM family JOIN pg_class ON oid = id,
    unnest(ARRAY['pawl_fence_new', 'pawl_fence_old', 'pawl_fence_truncate']::name[]) name
  WHERE NOT (relkind = 'f' AND name = 'pawl_fence_truncate')
$$;

-- Puts `alias` before each column name in an expression, as a WHEN clause requires. The same word
-- can be a keyword, a type, a function or part of a string, so the server's parser decides: only
-- before a column does an unknown prefix cause undefined_table. Each trial ends with an unknown
-- function, so it never runs.
CREATE OR REPLACE FUNCTION pawl.qualify_columns(target regclass, expression text, alias text)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  qualified text := expression;
  word text;
BEGIN
  FOR place IN REVERSE length(expression)..1 LOOP
    CONTINUE WHEN substr(expression, place - 1, 1) ~ $r$[\w$."]$r$;
    word := substring(substr(expression, place) FROM $r$^(("[^"]*")+|[\w$]+)$r$);
    CONTINUE WHEN NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attnum > 0
      AND (word = '"' || replace(attname, '"', '""') || '"' OR lower(word) = attname));

    BEGIN
      EXECUTE format(E'SELECT (%s\n), pawl.no_such_function() FROM %s',
        overlay(expression PLACING 'no_such_table.' FROM place FOR 0), target);
    EXCEPTION
      WHEN undefined_table THEN
        qualified := overlay(qualified PLACING alias || '.' FROM place FOR 0);
      WHEN OTHERS THEN
        NULL; -- CREATE TRIGGER reports any error in the expression itself
    END;
  END LOOP;
  RETURN qualified;
END $$;

-- Removes the protection. Returns false if there was none.
CREATE OR REPLACE FUNCTION pawl.unprotect(target regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  item record;
BEGIN
  FOR item IN SELECT member, trigger_name FROM pawl.triggers_of(target)
      JOIN pg_trigger ON (tgrelid, tgname) = (member, trigger_name) WHERE NOT is_copy LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', item.trigger_name, item.member);
  END LOOP;
  RETURN FOUND;
END $$;

-- Protects a table with the fence of `lock`, or of the lock that `expression` computes from a row's
-- columns. With log_only, an unfenced write only causes a warning. Returns false, and locks
-- nothing, if the table is already protected in this way.
CREATE OR REPLACE FUNCTION pawl.protect(target regclass, lock text DEFAULT NULL,
  expression text DEFAULT NULL, log_only boolean DEFAULT false) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  arguments text[] := ARRAY[CASE WHEN log_only THEN 'log' ELSE 'enforce' END,
    CASE WHEN lock IS NULL THEN 'expression' ELSE 'lock' END, coalesce(lock, expression)];
  stored_arguments bytea := (SELECT string_agg(convert_to(argument, getdatabaseencoding())
    || decode('00', 'hex'), '') FROM unnest(arguments) argument);
  create_trigger text := 'CREATE OR REPLACE TRIGGER';
  item record;
  events text;
  name_sql text;
  is_fenced_sql text;
BEGIN
  IF target IS NULL OR num_nonnulls(lock, expression) <> 1 OR expression = ''
      OR octet_length(lock) NOT BETWEEN 1 AND @MAX_NAME_BYTES@ THEN
    RAISE invalid_parameter_value USING MESSAGE = 'pawl: to protect a table, give either a lock '
      'name of 1 to @MAX_NAME_BYTES@ bytes, or an expression that computes the name from a row';
  END IF;

  PERFORM FROM pawl.triggers_of(target) WHERE NOT EXISTS (
    SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (member, trigger_name)
      AND tgfoid = 'pawl.refuse_write'::regproc AND tgenabled IN ('O', 'A')
      AND tgargs = stored_arguments);
  IF NOT FOUND THEN
    RETURN false;
  END IF;

  -- Blocks writers and new descendants, but not readers. Before version 14, a trigger can only be
  -- replaced by dropping it, which also blocks readers.
  EXECUTE format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', target);

  -- CREATE TRIGGER evaluates the constant parts of a partition key with the caller's privileges.
  SELECT member, relowner::regrole AS owner INTO item
    FROM pawl.triggers_of(target) JOIN pg_class c ON c.oid = member
      JOIN pg_partitioned_table ON partrelid = member
    WHERE partexprs IS NOT NULL AND NOT pg_has_role(relowner, session_user, 'MEMBER');
  IF FOUND THEN
    RAISE insufficient_privilege USING MESSAGE = format('pawl: the partition key of %s could run '
      'code of role %s with your privileges; connect as that role', item.member, item.owner);
  END IF;

  IF current_setting('server_version_num')::integer < 140000 THEN
    PERFORM pawl.unprotect(target);
    create_trigger := 'CREATE TRIGGER';
  END IF;

  FOR item IN SELECT * FROM pawl.triggers_of(target) WHERE NOT is_copy LOOP
    name_sql := quote_nullable(lock);
    is_fenced_sql := format('pawl.is_fenced_once(%L)', pawl.fence_tag(lock));
    IF item.trigger_name = 'pawl_fence_truncate' THEN
      events := 'BEFORE TRUNCATE ON %s';
    ELSIF item.trigger_name = 'pawl_fence_new' THEN
      events := 'AFTER INSERT OR UPDATE ON %s FOR EACH ROW';
    ELSIF lock IS NULL THEN
      events := 'AFTER UPDATE OR DELETE ON %s FOR EACH ROW';
    ELSE
      events := 'AFTER DELETE ON %s FOR EACH ROW';
    END IF;

    IF lock IS NULL AND item.trigger_name <> 'pawl_fence_truncate' THEN
      name_sql := format(E'(%s\n)::text', -- the expression may end with a comment
        pawl.qualify_columns(target, expression, right(item.trigger_name, 3)));
      -- As pawl.fence_tag, which the server would have to parse again for each statement.
      is_fenced_sql := format('(strpos(current_setting(''pawl.fenced'', true), '
        'to_hex(hashtextextended(%s COLLATE "C", 0::bigint))) > 0)', name_sql);
    END IF;

    EXECUTE format('%s %I %s WHEN (%s IS NOT TRUE AND pawl.is_unfenced(%s)) '
      'EXECUTE FUNCTION pawl.refuse_write(%L, %L, %L)',
      create_trigger, item.trigger_name, format(events, item.member), is_fenced_sql, name_sql,
      arguments[1], arguments[2], arguments[3]);
  END LOOP;
  RETURN true;
END $$;
