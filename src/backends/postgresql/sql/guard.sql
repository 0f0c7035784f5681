-- Guards: the high-water mark of each resource, stored with its data. Only the functions below
-- write these tables, and only a reset by the owner lowers a mark.
CREATE TABLE IF NOT EXISTS pawl.guarded (
  resource text COLLATE "C" PRIMARY KEY,
  lock text NOT NULL,
  token bigint NOT NULL,
  rule text NOT NULL,
  used boolean NOT NULL,    -- a write has set this token, not just a seal or a reset
  written boolean NOT NULL, -- the record has data
  writer text NOT NULL,
  at_us bigint NOT NULL,
  service text NOT NULL,
  data bytea NOT NULL
) WITH (fillfactor = 70);

-- Refused puts and seals. Other refusals abort their transaction, so only the server log has them.
CREATE TABLE IF NOT EXISTS pawl.refusal (
  at timestamptz NOT NULL DEFAULT clock_timestamp(),
  answer text NOT NULL,
  resource text NOT NULL,
  lock text,
  attempted bigint,
  worker text,
  current bigint,
  writer text
);

-- Without a replica identity, a publication FOR ALL TABLES makes DELETE fail.
DO $$
BEGIN
  IF (SELECT relreplident <> 'f' FROM pg_class WHERE oid = 'pawl.refusal'::regclass) THEN
    ALTER TABLE pawl.refusal REPLICA IDENTITY FULL;
  END IF;
END $$;

-- The transactions of one holder lock a mark FOR SHARE, and PostgreSQL lets new share locks
-- overtake a waiting UPDATE. So a later holder first deletes the earlier holder's gate, a row that
-- is never share-locked. New transactions of the earlier holder queue behind that delete.
CREATE TABLE IF NOT EXISTS pawl.guard_gate (
  resource text COLLATE "C",
  token bigint,
  PRIMARY KEY (resource, token)
);

-- The records of periods (see src/guard/store.h) by their last change. An index on pawl.guarded
-- would slow down the updates of all other records.
CREATE TABLE IF NOT EXISTS pawl.guard_expiry (
  resource text COLLATE "C" PRIMARY KEY,
  at_us bigint NOT NULL,
  UNIQUE (at_us, resource)
);

-- The writer's name for marks and messages.
CREATE OR REPLACE FUNCTION pawl.worker() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
  application text := coalesce(nullif(current_setting('application_name'), ''), 'a client');
BEGIN
  RETURN left(coalesce(nullif(current_setting('pawl.writer', true), ''),
    format('%s (process %s, %s)', application, pg_backend_pid(), session_user)), 255);
END $$;

-- Waits for a later holder that is deleting the gate. The caller may hold row locks that the later
-- holder needs, so it gives up before the deadlock detector could abort the later holder.
CREATE OR REPLACE FUNCTION pawl.guard_queue(resource text, lock text, token bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '250ms' AS $$
BEGIN
  INSERT INTO pawl.guard_gate VALUES (resource, token) ON CONFLICT DO NOTHING;
EXCEPTION WHEN lock_not_available THEN
  RAISE EXCEPTION 'pawl: stale token % from %; a later holder is writing %',
    token, pawl.worker(), quote_literal(resource)
    USING ERRCODE = @SQLSTATE_STALE@, HINT = 'Nothing was changed.', DETAIL = json_build_object(
      'resource', resource, 'lock', lock, 'worker', pawl.worker(), 'attempted', token::text);
END $$;

-- Decides as guard_check (src/guard/rule.c) does. The fields of mark are NULL for a new resource.
-- Returns ok, no-token, wrong-lock, rule, damaged or stale.
CREATE OR REPLACE FUNCTION pawl.guard_check(mark pawl.guarded, claim pawl.guarded, ceiling bigint)
RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN CASE
    WHEN coalesce(claim.token, 0) = 0 THEN 'no-token'
    WHEN claim.lock <> mark.lock THEN 'wrong-lock'
    WHEN claim.rule <> mark.rule THEN 'rule'
    WHEN claim.token NOT BETWEEN 1 AND least(ceiling, @TOKEN_MAX@) THEN 'damaged'
    WHEN claim.token < mark.token THEN 'stale'
    WHEN claim.rule = 'gt' AND claim.token = mark.token AND claim.used AND mark.used THEN 'stale'
    ELSE 'ok'
  END;
END $$;

-- Replaces the mark with the accepted request, `claim`, and locks it until the transaction ends.
-- Returns false if another transaction has changed the mark since it was read.
CREATE OR REPLACE FUNCTION pawl.guard_store(verb text, mark pawl.guarded, claim pawl.guarded)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF claim.token > mark.token THEN
    DELETE FROM pawl.guard_gate g WHERE g.resource = claim.resource AND g.token < claim.token;
  ELSIF claim.token = mark.token THEN
    claim.service := coalesce(nullif(claim.service, ''), mark.service);

    IF verb = 'seal' THEN
      -- A repeated seal must not wait for the holder's own transactions.
      PERFORM FROM pawl.guarded g WHERE g.resource = claim.resource FOR UPDATE SKIP LOCKED;
      IF NOT FOUND THEN
        RETURN true;
      END IF;
      claim.used := mark.used;
    ELSIF verb <> 'put' AND claim.rule = 'ge' THEN
      PERFORM FROM pawl.guarded g
        WHERE g.resource = claim.resource AND g.lock = claim.lock AND g.token = claim.token
        FOR SHARE;
      RETURN FOUND;
    END IF;
  END IF;

  IF mark.token IS NULL THEN
    claim.data := coalesce(claim.data, '');
    INSERT INTO pawl.guarded VALUES (claim.*) ON CONFLICT DO NOTHING;
  ELSE
    UPDATE pawl.guarded g
      SET token = claim.token, used = claim.used,
        written = g.written OR claim.written, writer = claim.writer, at_us = claim.at_us,
        service = claim.service, data = coalesce(claim.data, g.data)
      WHERE g.resource = claim.resource
        AND (g.lock, g.token, g.used) = (mark.lock, mark.token, mark.used);
  END IF;
  IF NOT FOUND THEN
    RETURN false;
  END IF;

  IF verb <> 'row' AND claim.token IS DISTINCT FROM mark.token THEN
    INSERT INTO pawl.guard_gate VALUES (claim.resource, claim.token) ON CONFLICT DO NOTHING;
  END IF;
  RETURN true;
END $$;

-- Checks a request against the resource's mark and the lock's fence, and stores it if it passes.
--   verb    put    writes data
--           seal   also raises the fence
--           guard  the transaction writes other tables
--           row    the same for one table row, whose own lock makes a gate unnecessary
--   claim   the request, in the form of the row that it would store
--   answer  a result of guard_check, or again: the seal must be committed and repeated
--   mark    the previous mark, or the fence if that refused the request
CREATE OR REPLACE FUNCTION pawl.guard_apply(verb text, claim pawl.guarded, accept_jump boolean,
  wait_ms integer, OUT answer text, OUT mark pawl.guarded) LANGUAGE plpgsql AS $$
DECLARE
  requested_rule text := nullif(claim.rule, '');
  ceiling bigint;
BEGIN
  IF coalesce(octet_length(claim.resource), 0) NOT BETWEEN 1 AND @MAX_NAME_BYTES@
      OR coalesce(octet_length(claim.lock), 0) NOT BETWEEN 1 AND @MAX_NAME_BYTES@ THEN
    RAISE invalid_parameter_value USING
      MESSAGE = 'pawl: resource and lock names must have 1 to @MAX_NAME_BYTES@ bytes';
  END IF;
  claim.writer := left(claim.writer, 255);
  claim.service := left(claim.service, 31);

  LOOP
    SELECT resource, lock, token, rule, used, written, writer, at_us, service, NULL::bytea
      INTO mark FROM pawl.guarded WHERE resource = claim.resource;

    claim.rule := coalesce(requested_rule, mark.rule, 'ge');
    IF claim.rule NOT IN ('ge', 'gt') THEN
      RAISE invalid_parameter_value USING
        MESSAGE = format('pawl: unknown rule %L: use ge or gt', claim.rule);
    END IF;

    -- A jump that a seal has accepted is valid for all resources of the lock.
    ceiling := greatest(mark.token, claim.at_us) + @TOKEN_DAY_US@;
    IF accept_jump THEN
      ceiling := claim.token;
    ELSIF claim.token > ceiling THEN
      ceiling := greatest(ceiling,
        (SELECT token + @TOKEN_DAY_US@ FROM pawl.fence WHERE lock = claim.lock));
    END IF;

    answer := pawl.guard_check(mark, claim, ceiling);
    EXIT WHEN answer <> 'ok';

    IF verb = 'seal' THEN
      answer := pawl.fence_seal(claim.lock, claim.token, claim.resource, claim.writer,
        claim.service, wait_ms);
    ELSIF NOT pawl.fence_admit(claim.lock, claim.token) THEN
      answer := 'stale';
    END IF;
    IF answer = 'stale' THEN
      SELECT resource, lock, token, claim.rule, false, false, writer, at_us, service, NULL::bytea
        INTO mark FROM pawl.fence WHERE lock = claim.lock;
    END IF;
    EXIT WHEN answer <> 'ok';

    EXIT WHEN pawl.guard_store(verb, mark, claim);
  END LOOP;
END $$;

-- Notes a change to the record of a period, and removes some records that have expired.
CREATE OR REPLACE FUNCTION pawl.guard_expire(changed text, now_us bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO pawl.guard_expiry VALUES (changed, now_us)
    ON CONFLICT (resource) DO UPDATE SET at_us = excluded.at_us;

  WITH expired AS (
    SELECT resource FROM pawl.guard_expiry e JOIN pawl.guarded USING (resource)
      WHERE e.at_us < now_us - @PERIOD_KEEP_S@ * 1000000::bigint
      ORDER BY e.at_us LIMIT 100 FOR UPDATE SKIP LOCKED),
  gates AS (DELETE FROM pawl.guard_gate WHERE resource = ANY (ARRAY(TABLE expired))),
  marks AS (DELETE FROM pawl.guarded WHERE resource = ANY (ARRAY(TABLE expired)))
  DELETE FROM pawl.guard_expiry WHERE resource = ANY (ARRAY(TABLE expired));
END $$;

-- A put or a seal, in a transaction of its own. Returns refusals instead of raising them, so that
-- they can be logged. See guard_apply for the results.
CREATE OR REPLACE FUNCTION pawl.guard_step(
  verb text, resource text, lock text, token bigint, rule text, writer text,
  service text, jump boolean, data bytea, wait_ms integer,
  OUT answer text, OUT now_us bigint, OUT mark_lock text, OUT mark_token bigint,
  OUT mark_rule text, OUT mark_used boolean, OUT mark_written boolean,
  OUT mark_writer text, OUT mark_at bigint, OUT mark_service text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  request pawl.guarded;
  is_period boolean := starts_with(resource COLLATE "C", 'pawl-once:');
BEGIN
  PERFORM pawl.check_privileges();

  IF (verb = 'put' OR (verb IN ('seal', 'guard') AND data IS NULL)) IS NOT TRUE THEN
    RAISE invalid_parameter_value USING
      MESSAGE = 'pawl: the operation must be put, seal or guard, and only put accepts data';
  END IF;

  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;
  IF wait_ms IS NOT NULL THEN
    PERFORM set_config('lock_timeout', greatest(1, wait_ms)::text, true);
  END IF;

  -- A seal would raise the lock's fence, and wait for transactions that never touch this record.
  IF is_period AND verb = 'seal' THEN
    verb := 'guard';
  END IF;

  now_us := pawl.clock_us();
  request := ROW(resource, lock, token, rule, verb <> 'seal', verb = 'put',
    writer, now_us, service, data);
  SELECT step.answer, (mark).lock, (mark).token, (mark).rule, (mark).used,
      (mark).written, (mark).writer, (mark).at_us, (mark).service
    INTO answer, mark_lock, mark_token, mark_rule, mark_used,
      mark_written, mark_writer, mark_at, mark_service
    FROM pawl.guard_apply(verb, request, jump, wait_ms) step;

  IF answer NOT IN ('ok', 'again') THEN
    INSERT INTO pawl.refusal (answer, resource, lock, attempted, worker, current, writer)
      VALUES (answer, resource, lock, token, writer, mark_token, mark_writer);
  ELSIF is_period THEN
    PERFORM pawl.guard_expire(resource COLLATE "C", now_us);
  END IF;
END $$;

-- Raises the error for a result of guard_apply.
CREATE OR REPLACE FUNCTION pawl.guard_refuse(answer text, mark pawl.guarded, resource text,
  lock text, token bigint, writer text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  service text := nullif(current_setting('pawl.service', true), '');
  code text := @SQLSTATE_STALE@;
  message text;
  hint text := 'The lock was lost: its current holder has a higher token.';
BEGIN
  IF answer = 'wrong-lock' THEN
    code := @SQLSTATE_WRONG_LOCK@;
    message := format('%L belongs to lock %L, not %L', resource, mark.lock, lock);
    hint := 'Acquire that lock, or use another resource name.';
  ELSIF answer = 'damaged' THEN
    code := @SQLSTATE_BAD_TOKEN@;
    message := format('damaged token %s from %s: it must be 1 to 2^53-1, and at most a day ahead '
      'of the high-water mark or the server''s clock', token, writer);
    hint := 'If the token came with the lock, a clock is wrong: see pawl token show.';
  ELSIF token = mark.token THEN
    message := format('stale token %s from %s: it was already used for a write (rule %s)',
      token, writer, mark.rule);
    hint := 'This rule refuses repeated writes.';
  ELSE
    message := format('stale token %s from %s; current is %s, %s by %s %s s ago',
      token, writer, mark.token, CASE WHEN mark.used THEN 'written' ELSE 'sealed' END,
      mark.writer, round((pawl.clock_us() - mark.at_us) / 1e6, 1));
    IF service <> nullif(mark.service, '') THEN
      hint := format('The lock has moved from %s to %s. Run pawl token advance URL --to %s.',
        mark.service, service, mark.token);
    END IF;
  END IF;

  RAISE EXCEPTION 'pawl: %', message USING ERRCODE = code, HINT = 'Nothing was changed. ' || hint,
    DETAIL = json_build_object('resource', resource, 'lock', lock, 'worker', writer,
      'attempted', token::text, 'current', mark.token::text, 'by', mark.writer,
      'mark_lock', mark.lock);
END $$;

-- Guards the rest of the transaction and returns the token, or raises an error. `verb` is guard
-- or row. Text arguments must have the collation "C".
CREATE OR REPLACE FUNCTION pawl.guard_write(verb text, name text, lock_name text, claimed bigint,
  writer text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  gate_closed boolean;
  request pawl.guarded;
  result record;
BEGIN
  IF lock_name IS NULL OR coalesce(claimed, 0) = 0 THEN
    writer := coalesce(writer, pawl.worker());
    RAISE EXCEPTION 'pawl: % is guarded, but % supplied no token; nothing was changed',
      quote_literal(name), writer
      USING ERRCODE = @SQLSTATE_NO_TOKEN@,
        DETAIL = json_build_object('resource', name, 'worker', writer),
      HINT = 'Run this first in the same transaction: '
        'SET LOCAL pawl.lock = ''NAME''; SET LOCAL pawl.token = ''N''.';
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;

  -- The common case: the mark has this token already, so nothing needs to be written.
  IF octet_length(lock_name) <= @MAX_NAME_BYTES@ AND pawl.fence_admit(lock_name, claimed) THEN
    IF verb = 'guard' THEN
      -- xmax is the deleting transaction. Transactions that are older than it may finish.
      SELECT g.xmax <> 0 AND age(g.xmax) > 0 INTO gate_closed
        FROM pawl.guard_gate g WHERE g.resource = name AND g.token = claimed;
      IF gate_closed THEN
        PERFORM pawl.guard_queue(name, lock_name, claimed);
      END IF;
    END IF;

    PERFORM FROM pawl.guarded g
      WHERE g.resource = name AND g.lock = lock_name AND g.token = claimed AND g.rule = 'ge'
      FOR SHARE;
    IF FOUND THEN
      IF verb = 'guard' AND gate_closed IS NULL THEN
        INSERT INTO pawl.guard_gate VALUES (name, claimed) ON CONFLICT DO NOTHING;
      END IF;
      RETURN claimed;
    END IF;
  END IF;

  writer := coalesce(writer, pawl.worker());
  request := ROW(name, lock_name, claimed, ''::text, true, false, writer, pawl.clock_us(),
    coalesce(current_setting('pawl.service', true), ''), NULL::bytea);
  result := pawl.guard_apply(verb, request, false, NULL);
  IF result.answer <> 'ok' THEN
    PERFORM pawl.guard_refuse(result.answer, result.mark, name, lock_name, claimed, writer);
  END IF;
  RETURN claimed;
END $$;

-- Call this in a transaction before it writes the data that the resource stands for. Returns the
-- token or raises PW001 to PW004. A later holder waits until the transaction ends.
CREATE OR REPLACE FUNCTION pawl.guard(resource text, lock text, token bigint,
  writer text DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM pawl.check_privileges();
  RETURN pawl.guard_write('guard', resource COLLATE "C", lock, token, writer);
END $$;

-- For the owner: sets a mark, even to a lower token.
-- A lock's fence is lowered with the resource whose seal raised it, or by the lock's own name.
-- Returns false if there is neither such a record nor such a fence.
CREATE OR REPLACE FUNCTION pawl.guard_reset(resource text, to_token bigint,
  writer text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  name text COLLATE "C" := resource;
  author text := coalesce(writer, pawl.worker());
  now_us bigint := pawl.clock_us();
  lock_name text;
BEGIN
  IF to_token NOT BETWEEN 1 AND @TOKEN_MAX@ THEN
    RAISE invalid_parameter_value USING MESSAGE = 'pawl: a reset needs a token of 1 to 2^53-1';
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;

  DELETE FROM pawl.guard_gate g WHERE g.resource = name;
  SELECT g.lock INTO lock_name FROM pawl.guarded g WHERE g.resource = name FOR UPDATE;
  IF NOT FOUND AND NOT EXISTS (SELECT FROM pawl.fence f WHERE f.lock = name) THEN
    RETURN false;
  END IF;

  UPDATE pawl.guarded g
    SET token = to_token, used = false, writer = author, at_us = now_us, service = ''
    WHERE g.resource = name;
  UPDATE pawl.fence f SET token = to_token, writer = author, at_us = now_us, service = ''
    WHERE f.lock = coalesce(lock_name, name) AND name IN (f.resource, f.lock)
      AND f.token > to_token;
  RETURN true;
END $$;
