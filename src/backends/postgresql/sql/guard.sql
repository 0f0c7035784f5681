-- pawl's own records (pawl guard, --once-per): the high-water mark of each resource, stored with
-- its data. Only the functions below write these tables, and only a reset lowers a mark.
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

-- Refused puts and seals. The refusals of pawl.fence abort their transaction, so they are not here.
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

-- The records of periods (see src/guard/store.h) by their last change. An index on pawl.guarded
-- would slow down the updates of all other records.
CREATE TABLE IF NOT EXISTS pawl.guard_expiry (
  resource text COLLATE "C" PRIMARY KEY,
  at_us bigint NOT NULL,
  UNIQUE (at_us, resource)
);

-- Decides as guard_check (src/guard/rule.c) does. The fields of mark are NULL for a new resource.
-- Returns ok, no-token, wrong-lock, rule, damaged, local or stale.
CREATE OR REPLACE FUNCTION pawl.guard_check(mark pawl.guarded, claim pawl.guarded, ceiling bigint)
RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN CASE
    WHEN coalesce(claim.token, 0) = 0 THEN 'no-token'
    WHEN claim.lock <> mark.lock THEN 'wrong-lock'
    WHEN claim.rule <> mark.rule THEN 'rule'
    WHEN claim.token NOT BETWEEN 1 AND least(ceiling, @TOKEN_MAX@) THEN 'damaged'
    WHEN pawl.is_local_intruder(claim.service, mark.service) THEN 'local'
    WHEN claim.token < mark.token THEN 'stale'
    WHEN claim.rule = 'gt' AND claim.token = mark.token AND claim.used AND mark.used THEN 'stale'
    ELSE 'ok'
  END;
END $$;

-- Replaces the mark with the accepted request, `claim`. Returns false if another transaction has
-- changed the mark since it was read.
CREATE OR REPLACE FUNCTION pawl.guard_store(mark pawl.guarded, claim pawl.guarded)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF mark.token IS NULL THEN
    claim.data := coalesce(claim.data, '');
    INSERT INTO pawl.guarded VALUES (claim.*) ON CONFLICT DO NOTHING;
  ELSE
    UPDATE pawl.guarded g
      SET token = claim.token, used = claim.used OR g.used AND g.token = claim.token,
        written = g.written OR claim.written, writer = claim.writer, at_us = claim.at_us,
        service = coalesce(nullif(claim.service, ''), g.service), data = coalesce(claim.data, g.data)
      WHERE g.resource = claim.resource
        AND (g.lock, g.token, g.used) = (mark.lock, mark.token, mark.used);
  END IF;
  RETURN FOUND;
END $$;

-- Checks a request against the resource's mark, and stores it if it passes.
--   claim   the request, in the form of the row that it would store
--   answer  a result of guard_check
--   mark    the previous mark, or the lock's fence if that refused the request
CREATE OR REPLACE FUNCTION pawl.guard_apply(claim pawl.guarded, accept_jump boolean,
  raise_fence boolean, OUT answer text, OUT mark pawl.guarded) LANGUAGE plpgsql AS $$
DECLARE
  requested_rule text := nullif(claim.rule, '');
BEGIN
  IF coalesce(octet_length(claim.resource), 0) NOT BETWEEN 1 AND @MAX_NAME_BYTES@
      OR coalesce(octet_length(claim.lock), 0) NOT BETWEEN 1 AND @MAX_NAME_BYTES@ THEN
    RAISE invalid_parameter_value USING
      MESSAGE = 'pawl: resource and lock names must have 1 to @MAX_NAME_BYTES@ bytes';
  END IF;

  LOOP
    SELECT resource, lock, token, rule, used, written, writer, at_us, service, NULL::bytea
      INTO mark FROM pawl.guarded WHERE resource = claim.resource;

    claim.rule := coalesce(requested_rule, mark.rule, 'ge');
    IF claim.rule NOT IN ('ge', 'gt') THEN
      RAISE invalid_parameter_value USING
        MESSAGE = format('pawl: unknown rule %L: use ge or gt', claim.rule);
    END IF;

    answer := pawl.guard_check(mark, claim, CASE WHEN accept_jump THEN claim.token
      ELSE greatest(mark.token, claim.at_us) + @TOKEN_DAY_US@ END);
    EXIT WHEN answer <> 'ok';

    IF raise_fence THEN
      answer := pawl.fence_step(claim.lock, claim.token, claim.service, true, true, claim.writer);
    END IF;
    IF answer <> 'ok' THEN
      SELECT claim.resource, lock, token, claim.rule, false, false, writer,
          extract(epoch FROM raised_at) * 1000000, service, NULL::bytea
        INTO mark FROM pawl.fences WHERE lock = claim.lock COLLATE "C";
      EXIT;
    END IF;

    EXIT WHEN pawl.guard_store(mark, claim);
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

  IF (verb = 'put' OR (verb = 'seal' AND data IS NULL)) IS NOT TRUE THEN
    RAISE invalid_parameter_value USING
      MESSAGE = 'pawl: the operation must be put or seal, and only put accepts data';
  END IF;

  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;
  IF wait_ms IS NOT NULL THEN
    PERFORM set_config('lock_timeout', greatest(1, wait_ms)::text, true);
  END IF;

  now_us := pawl.clock_us();
  request := ROW(resource, lock, token, rule, verb = 'put', verb = 'put',
    left(writer, 255), now_us, left(service, 31), data);

  -- The record of a period protects no other data, so it need not wait for fenced transactions.
  SELECT step.answer, (mark).lock, (mark).token, (mark).rule, (mark).used,
      (mark).written, (mark).writer, (mark).at_us, (mark).service
    INTO answer, mark_lock, mark_token, mark_rule, mark_used,
      mark_written, mark_writer, mark_at, mark_service
    FROM pawl.guard_apply(request, jump, verb = 'seal' AND NOT is_period) step;

  IF answer <> 'ok' THEN
    INSERT INTO pawl.refusal (answer, resource, lock, attempted, worker, current, writer)
      VALUES (answer, resource, lock, token, writer, mark_token, mark_writer);
  ELSIF is_period THEN
    PERFORM pawl.guard_expire(resource COLLATE "C", now_us);
  END IF;
END $$;

-- For the owner: sets the token of the record and of the fence with this name, even to a lower one,
-- and forgets their service. The fence of the record's lock follows, unless a later holder
-- has raised it above the record.
-- Returns false if there is neither such a record nor such a fence.
CREATE OR REPLACE FUNCTION pawl.guard_reset(name text, to_token bigint, writer text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  target text COLLATE "C" := name;
  author text := coalesce(writer, session_user);
  locks text[] COLLATE "C" := ARRAY(
    SELECT f.lock FROM pawl.fences f WHERE f.lock = target
    UNION SELECT f.lock FROM pawl.guarded g
      JOIN pawl.fences f ON f.lock = g.lock COLLATE "C" AND f.token <= g.token
      WHERE g.resource = target);
BEGIN
  IF coalesce(to_token, 0) NOT BETWEEN 1 AND @TOKEN_MAX@ THEN
    RAISE invalid_parameter_value USING MESSAGE = 'pawl: a reset needs a token of 1 to 2^53-1';
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;

  -- Like a seal, a reset waits for the transactions that have passed the fence.
  PERFORM pg_advisory_xact_lock(pawl.fence_key(lock)) FROM unnest(locks) lock;
  UPDATE pawl.fences f
    SET token = to_token, service = '', writer = author, raised_at = clock_timestamp(),
      raised_in = txid_current()
    WHERE f.lock = ANY (locks);
  UPDATE pawl.guarded g
    SET token = to_token, used = false, writer = author, at_us = pawl.clock_us(), service = ''
    WHERE g.resource = target;
  RETURN FOUND OR cardinality(locks) > 0;
END $$;
