-- The tables of leases (lease.sql), and what an advisory lock must know about them.
--
-- A lease and the advisory lock of the same name exclude each other by three rules:
--   1. A lease is granted under that advisory lock, which lasts until the grant is visible.
--   2. Whoever acquires the advisory lock then calls pawl.is_leased, which takes a new snapshot.
--   3. Whoever prolongs a lease first locks its row, and then reads the clock.
-- Both kinds take their tokens from the sequence pawl.token, under that advisory lock. A row does
-- not have to remember the last token, so a free row can always be deleted.

-- No indexed column ever changes, so an update stays in its page and needs no VACUUM.
IF to_regclass('pawl.leases') IS NULL THEN
  CREATE TABLE pawl.leases (
    name text COLLATE "C" PRIMARY KEY,
    key bigint NOT NULL, -- of the advisory lock
    token bigint,
    since timestamptz NOT NULL DEFAULT now(), -- the time of the last grant
    expires timestamptz NOT NULL DEFAULT '-infinity', -- the default means released
    owner text, -- identifies the holder's attempt; '' stands for the rows in pawl.readers
    holder text, -- see base/holder_info.h
    waiter text, -- the owner that has claimed the next turn
    waiter_since timestamptz, -- when that owner began to wait
    turn_ends timestamptz -- see pawl.lease_admits
  ) WITH (fillfactor = 50, vacuum_truncate = false);

  -- If this index included the name, a plan for a tiny table could scan all of it to find a name.
  CREATE INDEX leases_key ON pawl.leases (key);
END IF;

-- The holders of shared leases. These rows change only under the lock of their row in pawl.leases,
-- which expires with the last of them.
CREATE TABLE IF NOT EXISTS pawl.readers (
  name text COLLATE "C",
  owner text COLLATE "C",
  token bigint NOT NULL,
  since timestamptz NOT NULL,
  expires timestamptz NOT NULL,
  holder text NOT NULL,
  PRIMARY KEY (name, owner)
) WITH (fillfactor = 50, vacuum_truncate = false);

-- Every role can see who holds a lease, as it can for an advisory lock. A name can contain personal
-- data, and an owner can be a ticket, so those two columns need the privilege to read the table.
IF to_regclass('pawl.held_leases') IS NULL THEN
  -- include held_leases.sql
END IF;

-- Returns the holders of one key's leases. The setting is explained at pawl.lease.
CREATE OR REPLACE FUNCTION pawl.leases_of(id bigint) RETURNS SETOF pawl.held_leases
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  RETURN QUERY SELECT * FROM pawl.held_leases WHERE key = id;
END $$;

-- This is 0 until the first request for a lease, which spares advisory locks the lookup in most
-- databases. Unlike a table, a sequence is read without a snapshot.
IF to_regclass('pawl.has_leases') IS NULL THEN
  CREATE SEQUENCE pawl.has_leases MINVALUE 0;
  PERFORM setval('pawl.has_leases', count(*)) FROM pawl.leases;
END IF;

-- Implements pawl.is_leased. It must be VOLATILE, so that each statement has a new snapshot.
-- Its error differs from lock_not_available, which a caller would take for a busy lock.
CREATE OR REPLACE FUNCTION pawl.find_lease(id bigint, shared boolean) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET lock_timeout = '@ROW_WAIT_S@ s' AS $$
DECLARE
  clock timestamptz := clock_timestamp();
  ends timestamptz;
BEGIN
  BEGIN
    SELECT max(expires) INTO ends FROM pawl.leases WHERE key = id AND NOT (shared AND owner = '');

    -- A renewal or transfer may have started before the expiry, and may still be committing.
    -- Locking the row waits for it. A later one will see the expiry too, by rule 3.
    IF isfinite(ends) AND ends <= clock THEN
      SET LOCAL lock_timeout = @BRIEF_ROW_WAIT_MS@;
      SELECT max(expires) INTO ends
        FROM (SELECT expires FROM pawl.leases
              WHERE key = id AND NOT (shared AND owner = '') FOR SHARE) locked;
      RAISE SQLSTATE @SQLSTATE_UNDO_BLOCK@; -- unlocks the row before the caller's transaction ends
    END IF;
  EXCEPTION
    WHEN SQLSTATE @SQLSTATE_UNDO_BLOCK@ THEN
      NULL;
    WHEN lock_not_available THEN
      RAISE EXCEPTION 'pawl: locked lease: another transaction has locked this lock''s row in '
        'pawl.leases, or the whole table'
        USING ERRCODE = @SQLSTATE_LOCKED_LEASE@, HINT = 'End that transaction.';
  END;
  RETURN coalesce(ends > clock, false);
END $$;

-- Whether a lease conflicts with the advisory lock that the caller has just acquired. The planner
-- inlines this function, so it has no SET clause.
CREATE OR REPLACE FUNCTION pawl.is_leased(id bigint, shared boolean) RETURNS boolean
LANGUAGE sql VOLATILE AS $$
  SELECT CASE
    WHEN pg_catalog.pg_sequence_last_value('pawl.has_leases') OPERATOR(pg_catalog.=) 0 THEN false
    ELSE pawl.find_lease(id, shared)
  END
$$;

-- Waits until pawl.is_leased is false, and returns whether it is. A NULL deadline never passes. The
-- caller's advisory lock keeps new leases away meanwhile.
CREATE OR REPLACE FUNCTION pawl.outwait_lease(id bigint, shared boolean, deadline timestamptz)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  pause interval := '5 ms';
BEGIN
  WHILE pawl.is_leased(id, shared) LOOP
    IF clock_timestamp() >= deadline THEN
      RETURN false;
    END IF;
    PERFORM pg_sleep_for(least(pause, deadline - clock_timestamp()));
    pause := least(pause * 1.25, '100 ms');
  END LOOP;
  RETURN true;
END $$;
