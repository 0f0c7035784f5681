-- The records of once per period. See period_fn in backend.h.
CREATE TABLE IF NOT EXISTS pawl.periods (
  lock text COLLATE "C",
  seconds integer,
  token bigint NOT NULL,
  record text NOT NULL,
  changed_at timestamptz NOT NULL,
  PRIMARY KEY (lock, seconds),
  UNIQUE (changed_at, lock, seconds)
);

-- Stores the token, and the record unless that is NULL. Also removes some expired records.
CREATE OR REPLACE FUNCTION pawl.update_period(name text, length_s integer, claimed bigint,
  new_record text, force boolean, OUT accepted boolean, OUT old_record text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM pawl.check_privileges();
  IF current_setting('synchronous_commit') = 'off' THEN
    SET LOCAL synchronous_commit = on;
  END IF;

  INSERT INTO pawl.periods AS p VALUES (name, length_s, claimed, '', clock_timestamp())
    ON CONFLICT (lock, seconds) DO UPDATE SET token = p.token
    RETURNING force OR p.token <= claimed, p.record INTO accepted, old_record;
  UPDATE pawl.periods p
    SET token = claimed, record = coalesce(new_record, old_record), changed_at = clock_timestamp()
    WHERE accepted AND p.lock = name COLLATE "C" AND p.seconds = length_s;

  DELETE FROM pawl.periods WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM pawl.periods WHERE changed_at < now() - @PERIOD_KEEP_S@ * interval '1 s'
      ORDER BY changed_at LIMIT 100 FOR UPDATE SKIP LOCKED));
END $$;
