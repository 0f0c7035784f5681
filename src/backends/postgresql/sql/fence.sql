-- Fences: one high-water mark per lock name. A seal raises it; every guarded write checks it.
--
-- A writer first registers its transaction and then reads the fence. A seal first commits the
-- fence and then waits for the registered transactions. So each writer either sees the new fence
-- or is waited for. Writers never wait for a seal, so they cannot starve it or deadlock with it.
--
-- Functions without a SET clause, here and in the next two files, are internal. Their callers have
-- set search_path, and setting it again would slow down every write.
CREATE TABLE IF NOT EXISTS pawl.fence (
  lock text COLLATE "C" PRIMARY KEY,
  token bigint NOT NULL,
  resource text COLLATE "C" NOT NULL, -- the resource that was sealed
  writer text NOT NULL,
  at_us bigint NOT NULL,
  service text NOT NULL,
  raised_in bigint NOT NULL           -- transaction ID
);

-- A registration is a shared advisory lock, because other sessions see those before the commit.
-- Any role can acquire any advisory lock, so the key depends on a secret and on the transaction ID.
CREATE TABLE IF NOT EXISTS pawl.fence_secret (
  one boolean PRIMARY KEY DEFAULT true CHECK (one),
  secret text NOT NULL
);
INSERT INTO pawl.fence_secret (secret) VALUES (concat(random(), random(), clock_timestamp()))
  ON CONFLICT DO NOTHING;

-- Identifies a transaction's writes under a lock; the empty name stands for all locks. The advisory
-- keys are (@FENCE_LOCK_CLASS@, hashtext(tag)) and (@FENCE_LOCK_CLASS@, hashtext(tag || token)).
CREATE OR REPLACE FUNCTION pawl.fence_tag(secret text, xid bigint, lock text) RETURNS text
LANGUAGE sql STABLE AS $$
  SELECT encode(sha256(convert_to(
    concat_ws(' ', secret, xid & @LOW_32_BITS@, lock), getdatabaseencoding())), 'hex')
$$;

-- Returns whether the lock has a fence. Fails with 40001 if the transaction's snapshot is too old
-- to show it: ON CONFLICT finds rows outside the snapshot. The inserts are always rolled back.
CREATE OR REPLACE FUNCTION pawl.fence_probe(lock_name text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  is_sealed boolean;
BEGIN
  INSERT INTO pawl.fence_secret (secret) VALUES ('') ON CONFLICT DO NOTHING;
  INSERT INTO pawl.fence VALUES (lock_name, 0, '', '', 0, '', 0) ON CONFLICT DO NOTHING;
  is_sealed := NOT FOUND;
  RAISE SQLSTATE @SQLSTATE_UNDO_BLOCK@;
EXCEPTION WHEN SQLSTATE @SQLSTATE_UNDO_BLOCK@ THEN
  RETURN is_sealed;
END $$;

-- Registers the transaction as a writer and returns whether the token passes the lock's fence.
-- The setting pawl.fences_passed caches the result. A rollback to a savepoint undoes it together
-- with the registration.
CREATE OR REPLACE FUNCTION pawl.fence_admit(lock_name text, claimed bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
  admitted text := current_setting('pawl.fences_passed', true);
  entry text := format('(%s %s %L)', txid_current(), claimed, lock_name);
  secret text;
  tag text;
  ignored text; -- an assignment is much cheaper than PERFORM
BEGIN
  IF strpos(admitted, entry) > 0 THEN
    RETURN true;
  END IF;

  -- The server's lock table is small. A transaction that writes under dozens of locks registers
  -- once for all locks, and is no longer cached.
  SELECT s.secret INTO secret FROM pawl.fence_secret s;
  IF octet_length(admitted) > @FENCE_CACHE_BYTES@ THEN
    entry := '';
    tag := pawl.fence_tag(secret, txid_current(), '');
  ELSE
    tag := pawl.fence_tag(secret, txid_current(), lock_name);
    ignored := pg_advisory_xact_lock_shared(@FENCE_LOCK_CLASS@, hashtext(concat(tag, claimed)));
  END IF;
  ignored := pg_advisory_xact_lock_shared(@FENCE_LOCK_CLASS@, hashtext(tag));

  IF current_setting('transaction_isolation') = 'read committed' OR pawl.fence_probe(lock_name) THEN
    PERFORM FROM pawl.fence f WHERE f.lock = lock_name AND f.token > claimed;
    IF FOUND THEN
      RETURN false;
    END IF;
  END IF;

  ignored := set_config('pawl.fences_passed', concat(admitted, entry), true);
  RETURN true;
END $$;

-- The open transactions that have written under the lock with a token other than own_token.
CREATE OR REPLACE FUNCTION pawl.fence_writers(lock_name text, own_token bigint)
RETURNS TABLE (xid bigint, pid integer) LANGUAGE sql AS $$
  WITH open_transaction AS (
    SELECT min(l.pid) AS pid,
      array_agg(l.transactionid::text::bigint) FILTER (WHERE l.locktype = 'transactionid') AS xids,
      array_agg(l.objid::integer) FILTER (WHERE l.locktype = 'advisory') AS keys,
      (SELECT s.secret FROM pawl.fence_secret s) AS secret
    FROM pg_locks l
    WHERE (l.locktype = 'transactionid' AND l.mode = 'ExclusiveLock')
       OR (l.locktype = 'advisory' AND l.classid = @FENCE_LOCK_CLASS@ AND l.objsubid = 2)
    GROUP BY l.virtualtransaction)
  SELECT id, t.pid
  FROM open_transaction t, unnest(t.xids) id, pawl.fence_tag(secret, id, lock_name) tag
  WHERE t.pid IS DISTINCT FROM pg_backend_pid()
    AND t.keys && ARRAY[hashtext(tag), hashtext(pawl.fence_tag(secret, id, ''))]
    AND hashtext(concat(tag, own_token)) <> ALL (t.keys)
$$;

-- Waits for the transactions of other holders that are open now. The fence must be committed.
-- A NULL wait_ms means no limit.
CREATE OR REPLACE FUNCTION pawl.fence_drain(lock_name text, own_token bigint, wait_ms integer)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  deadline timestamptz := clock_timestamp() + wait_ms * interval '1 millisecond';
  pause_s float8 := 0.001;
  blocker record;
BEGIN
  FOR blocker IN SELECT * FROM pawl.fence_writers(lock_name, own_token) LOOP
    WHILE EXISTS (SELECT FROM pg_locks l WHERE l.transactionid::text = blocker.xid::text) LOOP
      IF clock_timestamp() >= deadline THEN
        RAISE EXCEPTION 'pawl: another holder of lock % still has an open transaction; end it '
          'with % and seal again', quote_literal(left(lock_name, 100)),
          coalesce('pg_terminate_backend(' || blocker.pid || ')', 'ROLLBACK PREPARED')
          USING ERRCODE = @SQLSTATE_SEAL_TIMEOUT@;
      END IF;

      PERFORM pg_sleep(pause_s);
      pause_s := least(2 * pause_s, 0.05);
    END LOOP;
  END LOOP;
END $$;

-- One step of a seal. Returns stale if a later holder has sealed, again if the caller must commit
-- and repeat the call, and ok once no earlier holder can commit a write.
CREATE OR REPLACE FUNCTION pawl.fence_seal(lock_name text, claimed bigint, sealed_resource text,
  sealed_by text, lock_service text, wait_ms integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  fence pawl.fence;
BEGIN
  SELECT * INTO fence FROM pawl.fence f WHERE f.lock = lock_name;
  IF fence.token > claimed THEN
    RETURN 'stale';
  END IF;

  IF fence.token = claimed AND fence.raised_in IS DISTINCT FROM txid_current_if_assigned() THEN
    PERFORM pawl.fence_drain(lock_name, claimed, wait_ms);
    RETURN CASE WHEN pawl.fence_admit(lock_name, claimed) THEN 'ok' ELSE 'stale' END;
  END IF;

  INSERT INTO pawl.fence AS f
    VALUES (lock_name, claimed, sealed_resource, sealed_by, pawl.clock_us(), lock_service,
      txid_current())
    ON CONFLICT (lock) DO UPDATE
    SET token = excluded.token, resource = excluded.resource, writer = excluded.writer,
      at_us = excluded.at_us, service = excluded.service, raised_in = excluded.raised_in
    WHERE f.token < excluded.token;
  RETURN 'again';
END $$;
