-- Fences (see fence/fence.h). A holder commits pawl.seal once, and then calls pawl.fence in each
-- transaction that writes.
--
-- Each fence has an advisory lock, which a transaction keeps until it ends. A check shares that
-- lock, so one holder's transactions run concurrently. A seal acquires it exclusively:
--
--   A (token 7)                   B (token 8)
--   pawl.fence: shares the lock
--                                 pawl.seal: waits for A's transaction
--   UPDATE, COMMIT                raises the fence to 8, and commits
--   pawl.fence: refused           reads A's update
--
-- The server queues new shared requests behind a waiting exclusive one, so A cannot starve B.
--
-- Above READ COMMITTED, a snapshot from before B's seal could miss A's update. Such a snapshot also
-- shows the old fence, so B's check refuses it.
--
-- A could pause inside its transaction forever. So unless the session has its own limits, the
-- server ends a fenced transaction that stays idle, and B's wait ends with an error that names A.
-- The second limit is the shorter one. A process whose seal waits for its own open transaction then
-- gets that error, and keeps the transaction.
--
-- The setting pawl.fenced lists the locks whose fences the transaction has passed. A rollback to a
-- savepoint undoes an entry together with its advisory lock. Every write to a protected table
-- searches that list, so it is kept short: further entries go to pawl.fenced_XX, where XX is the
-- last two digits of the entry.
--
-- Functions without a SET clause, here and in protect.sql, are on the path of every write.
-- They qualify all names, unless their only callers have set search_path. They also assign unused
-- results to a variable, which is much cheaper than PERFORM.
CREATE TABLE IF NOT EXISTS pawl.fences (
  lock text COLLATE "C" PRIMARY KEY,
  token bigint NOT NULL,
  backend text NOT NULL, -- the URL scheme of the last token that came with one, or ''
  writer text NOT NULL,
  raised_at timestamptz NOT NULL,
  raised_in bigint NOT NULL -- transaction ID
) WITH (fillfactor = 70);

-- The key of a fence's advisory lock. It has a fixed prefix, so that `pawl ls` can tell it from a
-- user's lock and omit it.
CREATE OR REPLACE FUNCTION pawl.fence_key(lock text) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
  SELECT (@FENCE_KEY_PREFIX@::bigint OPERATOR(pg_catalog.<<) @FENCE_KEY_HASH_BITS@) OPERATOR(pg_catalog.|)
    (pg_catalog.hashtextextended(lock COLLATE pg_catalog."C", 0)
      OPERATOR(pg_catalog.&) @FENCE_KEY_HASH_MASK@)
$$;

-- Stands for a lock in the settings pawl.fenced and pawl.locked.
CREATE OR REPLACE FUNCTION pawl.fence_tag(lock text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
  SELECT pg_catalog.to_hex(pg_catalog.hashtextextended(lock COLLATE pg_catalog."C", 0))
$$;

CREATE OR REPLACE FUNCTION pawl.limit_idle_time() RETURNS text LANGUAGE sql AS $$
  SELECT CASE WHEN pg_catalog.current_setting('idle_in_transaction_session_timeout')
      OPERATOR(pg_catalog.=) '0'
    THEN pg_catalog.set_config('idle_in_transaction_session_timeout', @FENCE_IDLE_TIMEOUT@, true) END
$$;

-- Waits for the advisory lock of a fence.
CREATE OR REPLACE FUNCTION pawl.fence_wait(lock_name text, shared boolean DEFAULT false)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  caller_timeout text := current_setting('lock_timeout');
BEGIN
  PERFORM set_config('lock_timeout', coalesce(nullif(caller_timeout, '0'), @FENCE_LOCK_TIMEOUT@),
    true);
  IF shared THEN
    PERFORM pg_advisory_xact_lock_shared(pawl.fence_key(lock_name));
  ELSE
    PERFORM pg_advisory_xact_lock(pawl.fence_key(lock_name));
  END IF;
  PERFORM set_config('lock_timeout', caller_timeout, true);
EXCEPTION
  WHEN lock_not_available THEN
    RAISE EXCEPTION 'pawl: the fence of lock % is in use by an open transaction: %',
      quote_literal(left(lock_name, 100)),
      coalesce(pawl.holders(pawl.fence_key(lock_name), NULL, NULL), 'it has just ended')
      USING ERRCODE = 'lock_not_available',
        HINT = 'If it is your own, end it before you lock. Otherwise try again, or end it with '
          'pg_terminate_backend or ROLLBACK PREPARED.';
END $$;

-- Returns damaged, local or stale if neither a seal nor a check may pass, and otherwise NULL. The
-- fields of a missing fence are NULL.
CREATE OR REPLACE FUNCTION pawl.fence_refusal(fence pawl.fences, claimed bigint, lock_backend text)
RETURNS text LANGUAGE sql AS $$
  SELECT CASE
    WHEN coalesce(claimed, 0) NOT BETWEEN 1 AND @TOKEN_MAX@
        OR claimed > coalesce(fence.token, 0) + @TOKEN_DAY_US@
        AND claimed > pawl.clock_us() + @TOKEN_DAY_US@
      THEN 'damaged'
    -- A local lock does not exclude the holders of a server's lock. An empty backend is unknown.
    WHEN lock_backend IN ('file', 'mem') AND fence.backend NOT IN ('file', 'mem', '') THEN 'local'
    WHEN claimed < fence.token THEN 'stale'
  END
$$;

-- The seal. Returns ok, tie, or a result of fence_refusal.
CREATE OR REPLACE FUNCTION pawl.fence_raise(lock_name text, claimed bigint, lock_backend text,
  author text, is_strict boolean) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  raiser text :=
    coalesce(left(author, 255), concat(session_user, ' (process ', pg_backend_pid(), ')'));
  fence pawl.fences;
  refusal text;
BEGIN
  -- Only a seal that raises the fence waits. The loop repeats if the fence has changed meanwhile.
  LOOP
    SELECT * INTO fence FROM pawl.fences f WHERE f.lock = lock_name;
    refusal := pawl.fence_refusal(fence, claimed, lock_backend);
    IF refusal IS NOT NULL THEN
      RETURN refusal;
    ELSIF claimed = fence.token THEN
      RETURN CASE WHEN NOT is_strict THEN 'ok' ELSE 'tie' END;
    END IF;

    IF NOT pg_try_advisory_xact_lock(pawl.fence_key(lock_name)) THEN
      PERFORM pawl.fence_wait(lock_name);
    END IF;
    INSERT INTO pawl.fences AS f
      VALUES (lock_name, claimed, coalesce(nullif(left(lock_backend, 31), ''), fence.backend, ''),
        raiser, clock_timestamp(), txid_current())
      ON CONFLICT (lock) DO UPDATE
      SET token = excluded.token, backend = excluded.backend, writer = excluded.writer,
        raised_at = excluded.raised_at, raised_in = excluded.raised_in
      WHERE f.token = fence.token;
    IF FOUND THEN
      RETURN 'ok';
    END IF;
  END LOOP;
END $$;

-- The check. Returns ok, unsealed, or a result of fence_refusal.
CREATE OR REPLACE FUNCTION pawl.fence_check(lock_name text, claimed bigint, lock_backend text)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  fence pawl.fences;
  refusal text;
BEGIN
  IF NOT pg_try_advisory_xact_lock_shared(pawl.fence_key(lock_name)) THEN
    PERFORM pawl.fence_wait(lock_name, shared => true);
  END IF;
  SELECT * INTO fence FROM pawl.fences f WHERE f.lock = lock_name;
  refusal := pawl.fence_refusal(fence, claimed, lock_backend);
  IF refusal IS NOT NULL THEN
    RETURN refusal;
  ELSIF NOT FOUND AND strpos(current_setting('pawl.locked', true) || ' ',
      concat(' ', pawl.fence_tag(lock_name), '=', claimed, ' ')) > 0 THEN
    -- This is the seal that pawl.lock has deferred. See pawl.fence_own_lock.
    RETURN pawl.fence_raise(lock_name, claimed, 'postgresql', NULL, true);
  ELSIF claimed IS DISTINCT FROM fence.token THEN
    RETURN 'unsealed';
  END IF;

  IF current_setting('transaction_isolation') NOT LIKE 'read%' THEN
    -- The SELECT above has read the snapshot, which can miss a later holder's seal. This INSERT
    -- fails with 40001 if the row has changed since then. FOR SHARE would too, but it writes to the
    -- row and uses up MultiXact IDs. The row is inserted only if it has been removed, and the
    -- caller's error then undoes that.
    INSERT INTO pawl.fences VALUES (fence.*) ON CONFLICT DO NOTHING;

    -- A transaction sees its own seal, although its snapshot is older and can miss the previous
    -- holder's writes. Such a seal therefore does not count.
    IF FOUND OR fence.raised_in = txid_current() THEN
      RETURN 'unsealed';
    END IF;
  END IF;
  RETURN 'ok';
END $$;

-- Runs a seal or a check with the owner's privileges, and returns its result.
-- Without enable_seqscan = off, a plan from when the table was small would scan it for each name.
CREATE OR REPLACE FUNCTION pawl.fence_step(name text, claimed bigint, lock_backend text,
  is_seal boolean, author text, is_strict boolean DEFAULT false) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
AS $$
DECLARE
  lock_name text COLLATE "C" := name;
  known_backend text := nullif(lock_backend, 'unknown');
  list text := 'pawl.fenced';
  answer text;
  ignored text := txid_current(); -- fails on a standby, whose fences lag
BEGIN
  ignored := pawl.check_privileges();
  IF coalesce(octet_length(lock_name), 0) NOT BETWEEN 1 AND @MAX_NAME_BYTES@ THEN
    RAISE invalid_parameter_value USING
      MESSAGE = 'pawl: a lock name must have 1 to @MAX_NAME_BYTES@ bytes';
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;
  ignored := pawl.limit_idle_time();

  IF is_seal THEN
    RETURN pawl.fence_raise(lock_name, claimed, known_backend, author, is_strict);
  END IF;

  answer := pawl.fence_check(lock_name, claimed, known_backend);
  IF answer = 'ok' THEN
    IF octet_length(current_setting(list, true)) > 256 THEN
      list := 'pawl.fenced_' || right(pawl.fence_tag(lock_name), 2);
    END IF;
    ignored := set_config(list,
      concat(current_setting(list, true), ' ', pawl.fence_tag(lock_name)), true);
  END IF;
  RETURN answer;
END $$;

CREATE OR REPLACE FUNCTION pawl.may_fence() RETURNS boolean LANGUAGE sql STABLE AS $$
  SELECT pg_catalog.has_function_privilege('pawl.fence_step'::pg_catalog.regproc::pg_catalog.oid,
    'EXECUTE')
$$;

-- Raises the error for a result of fence_step, or for `denied`. Client libraries recognize the
-- errors by the start of the message (pawl_fence_classify).
CREATE OR REPLACE FUNCTION pawl.fence_refuse(answer text, name text, claimed bigint,
  lock_backend text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- The name gets 100 bytes, so that the advice fits into the message of a pawl_error.
  subject text := format('token %s for lock %L', coalesce(claimed::text, 'NULL'),
    left(name, CASE WHEN octet_length(name) = length(name) THEN 100 ELSE 25 END));
  fence pawl.fences;
BEGIN
  IF answer = 'denied' THEN
    RAISE insufficient_privilege USING MESSAGE = format('pawl: fence denied to role %I; as the '
      'owner of schema pawl, run SELECT pawl.grant_fence(%1$L)', current_user);
  ELSIF answer = 'damaged' THEN
    RAISE EXCEPTION 'pawl: bad %: it must be 1 to 2^53-1, and at most a day ahead of the fence or '
      'the server''s clock', subject
      USING ERRCODE = @SQLSTATE_BAD_TOKEN@,
        HINT = 'If the token came with the lock, check the clocks of both servers.';
  ELSIF answer = 'unsealed' THEN
    RAISE EXCEPTION 'pawl: unsealed %: name this store in the seal option of the lock (seal=, '
      'withSeal, pawl.Seal or --seal), and lock before the transaction begins; if the fence was '
      'removed, acquire the lock again', subject USING ERRCODE = @SQLSTATE_UNSEALED@;
  ELSIF answer = 'tie' THEN
    RAISE EXCEPTION 'pawl: stale %: this token has already sealed the store, so two servers issued '
      'it, or the lock names the store twice; acquire the lock again', subject
      USING ERRCODE = @SQLSTATE_STALE@;
  END IF;

  SELECT * INTO fence FROM pawl.fences f WHERE f.lock = name COLLATE "C";
  IF answer = 'local' THEN
    RAISE EXCEPTION 'pawl: local %: it comes from a % lock, but a % lock has raised the fence; use '
      'the URL of that service or, in a development database, run DELETE FROM pawl.fences',
      subject, lock_backend, fence.backend USING ERRCODE = @SQLSTATE_WRONG_LOCK@;
  END IF;

  -- The advice is not a HINT, which many libraries omit. An old primary, or another server of the
  -- same kind, looks like a later holder.
  RAISE EXCEPTION 'pawl: stale %; current is %, set by % % s ago%; if new holders are refused too, '
    'as after a failover or a move to a new service, run pawl token advance URL --to %',
    subject, fence.token, left(fence.writer, 100),
    round(extract(epoch FROM clock_timestamp() - fence.raised_at)::numeric, 1),
    CASE WHEN lock_backend NOT IN ('', 'unknown', nullif(fence.backend, ''))
      THEN format(' with another lock service (%s)', fence.backend) ELSE '' END,
    fence.token USING ERRCODE = @SQLSTATE_STALE@;
END $$;

-- Call this first in each transaction that writes. Returns the token if the fence equals it, and
-- otherwise raises an error. A later holder's seal waits until the transaction ends. `backend` is
-- the scheme of the lock's URL.
CREATE OR REPLACE FUNCTION pawl.fence(lock text, token bigint, backend text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  answer pg_catalog.text := 'denied';
BEGIN
  IF pawl.may_fence() THEN
    answer := pawl.fence_step(lock, token, backend, false, NULL);
  END IF;
  IF answer OPERATOR(pg_catalog.<>) 'ok' THEN
    PERFORM pawl.fence_refuse(answer, lock, token, backend);
  END IF;
  RETURN token;
END $$;

-- Raises the fence. Commit it before you read. The seal of a new grant must set `is_strict`, which
-- refuses a token that already equals the fence.
CREATE OR REPLACE FUNCTION pawl.seal(lock text, token bigint, backend text DEFAULT NULL,
  is_strict boolean DEFAULT false)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  answer text := 'denied';
BEGIN
  IF pawl.may_fence() THEN
    answer := pawl.fence_step(lock, token, backend, true, NULL, is_strict);
  END IF;
  IF answer <> 'ok' THEN
    PERFORM pawl.fence_refuse(answer, lock, token, backend);
  END IF;
  RETURN token;
END $$;

-- Fails unless this transaction has called pawl.fence or pawl.lock for the lock. As a separate
-- statement after pawl.fence, it detects autocommit, and a pool that has switched connections.
CREATE OR REPLACE FUNCTION pawl.require_fence(lock text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  tag pg_catalog.text COLLATE pg_catalog."C" := pawl.fence_tag(lock);
  overflow pg_catalog.text COLLATE pg_catalog."C" :=
    pg_catalog.concat('pawl.fenced_', pg_catalog.right(tag, 2));
BEGIN
  IF pg_catalog.strpos(pg_catalog.concat(pg_catalog.current_setting('pawl.fenced', true),
      pg_catalog.current_setting(overflow, true), pg_catalog.current_setting('pawl.locked', true)),
      tag) OPERATOR(pg_catalog.>) 0 THEN
    RETURN true;
  END IF;
  RAISE EXCEPTION 'pawl: no transaction has the fence of lock %; turn autocommit off or run '
    'BEGIN first, and use one connection', pg_catalog.quote_nullable(lock)
    USING ERRCODE = @SQLSTATE_NO_TRANSACTION@;
END $$;

-- As a separate statement after pawl.seal, this fails unless the seal has been committed.
CREATE OR REPLACE FUNCTION pawl.require_commit() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF pg_catalog.txid_current_if_assigned() IS NULL THEN
    RETURN true;
  END IF;
  RAISE EXCEPTION 'pawl: open transaction, whose rollback would undo the seal; seal before BEGIN'
    USING ERRCODE = @SQLSTATE_OPEN_TRANSACTION@;
END $$;

-- pawl.lock must raise an existing fence, or fail if its caller may not. So every role may ask
-- whether a fence exists, although not every role may read the table.
CREATE OR REPLACE FUNCTION pawl.has_fence(name text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
AS $$
BEGIN
  PERFORM FROM pawl.fences f WHERE f.lock = name COLLATE "C";
  RETURN FOUND;
END $$;

-- Seals and fences the transaction of pawl.lock. That seal needs no commit of its own, because the
-- transaction keeps the fence's advisory lock exclusively, and the token ends with it.
--
-- Most of its names are never used with a fence, and must not fill the table. So a missing fence is
-- created only by a later check, such as that of a protected table. The check finds the token in
-- the setting pawl.locked.
CREATE OR REPLACE FUNCTION pawl.fence_own_lock(name text, token bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  ignored pg_catalog.text := pg_catalog.set_config('pawl.locked', pg_catalog.concat(' ',
    pawl.fence_tag(name), '=', token, pg_catalog.current_setting('pawl.locked', true)), true);
BEGIN
  ignored := pawl.limit_idle_time();
  IF pawl.has_fence(name) THEN
    ignored := pawl.seal(name, token, 'postgresql', true);
    ignored := pawl.fence(name, token, 'postgresql');
  END IF;
END $$;

-- For the owner: sets a fence, even to a lower token, and forgets its backend. Like a seal, it waits
-- for the transactions that have passed the fence.
CREATE OR REPLACE FUNCTION pawl.reset_fence(name text, to_token bigint, author text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF coalesce(to_token, 0) NOT BETWEEN 1 AND @TOKEN_MAX@ THEN
    RAISE invalid_parameter_value USING MESSAGE = 'pawl: a reset needs a token of 1 to 2^53-1';
  END IF;
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;

  PERFORM pawl.fence_wait(name);
  INSERT INTO pawl.fences
    VALUES (name, to_token, '', coalesce(author, session_user), clock_timestamp(), txid_current())
    ON CONFLICT (lock) DO UPDATE SET token = excluded.token, backend = '', writer = excluded.writer,
      raised_at = excluded.raised_at, raised_in = excluded.raised_in;
END $$;

-- For the owner: removes those of the fences that were last raised before `before`, unless a
-- transaction is using them. Returns their number.
CREATE OR REPLACE FUNCTION pawl.remove_fences(names text[], before timestamptz) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  WITH removed AS (
    DELETE FROM pawl.fences f WHERE f.lock = ANY (names)
      AND CASE WHEN f.raised_at < before THEN pg_try_advisory_xact_lock(pawl.fence_key(f.lock)) END
    RETURNING 1)
  SELECT count(*) FROM removed
$$;
