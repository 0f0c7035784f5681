-- Blocks until the session holds the lock. Inputs: shared, and either key or class and obj.
IF key IS NULL AND shared THEN
  PERFORM pg_advisory_lock_shared(class, obj);
ELSIF key IS NULL THEN
  PERFORM pg_advisory_lock(class, obj);
ELSIF shared THEN
  PERFORM pg_advisory_lock_shared(key);
ELSE
  PERFORM pg_advisory_lock(key);
END IF;
