-- Returns a row if this session holds the lock. Inputs: shared, and either key or class and obj.
SELECT FROM pg_locks l
WHERE l.locktype = 'advisory' AND l.pid = pg_backend_pid() AND l.granted
  AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND l.classid::bigint = coalesce(key >> 32, class) & @LOW_32_BITS@
  AND l.objid::bigint = coalesce(key, obj) & @LOW_32_BITS@
  AND l.objsubid = CASE WHEN key IS NULL THEN @OBJSUBID_PAIR@ ELSE @OBJSUBID_BIGINT@ END
  AND l.mode = CASE WHEN shared THEN 'ShareLock' ELSE 'ExclusiveLock' END
