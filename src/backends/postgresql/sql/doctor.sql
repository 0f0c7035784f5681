-- Collects the facts for doctor.c in one row. It reads only system catalogs, because with token=off
-- the schema may be missing or untrusted.
WITH this_database AS (
  SELECT oid, datconnlimit FROM pg_database WHERE datname = current_database()
), grants AS (
  SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS role,
    privilege_type AS privilege, object
  FROM pg_namespace n,
    LATERAL (SELECT 'the schema' AS object, nspacl AS acl
      UNION ALL SELECT relname, relacl FROM pg_class WHERE relnamespace = n.oid
      UNION ALL SELECT proname, coalesce(proacl, acldefault('f', proowner))
                FROM pg_proc WHERE pronamespace = n.oid) objects,
    aclexplode(acl)
  WHERE nspname = 'pawl' AND grantee NOT IN (nspowner, grantor)
), connection_limits (connections, max_connections) AS (
  -- The limits of the server, the database and the role.
  SELECT (SELECT sum(numbackends) FROM pg_stat_database),
    current_setting('max_connections')::int8
      - current_setting('superuser_reserved_connections')::int8
      - coalesce(current_setting('reserved_connections', true)::int8, 0)
  UNION ALL
  SELECT numbackends, datconnlimit
  FROM pg_stat_database JOIN this_database ON oid = datid WHERE datconnlimit >= 0
  UNION ALL
  SELECT (SELECT count(*) FROM pg_stat_activity WHERE usesysid = oid), rolconnlimit
  FROM pg_roles WHERE rolname = session_user AND rolconnlimit >= 0
), tightest_limit AS (
  SELECT * FROM connection_limits
  ORDER BY connections / greatest(max_connections, 1)::numeric DESC LIMIT 1
)
SELECT
  current_setting('server_version') AS version,
  current_database() AS database,
  session_user AS login,
  current_setting('fsync') AS fsync,
  current_setting('full_page_writes') AS full_page_writes,
  current_setting('synchronous_standby_names') AS synchronous_standbys,
  (SELECT count(*) FROM pg_stat_replication) AS standby_count,

  connections,
  max_connections,
  (SELECT count(*) FROM pg_locks WHERE NOT fastpath) AS locks,
  current_setting('max_locks_per_transaction')::int8
    * (current_setting('max_connections')::int8
      + current_setting('max_prepared_transactions')::int8) AS max_locks,

  (SELECT string_agg(name || ' ' || reset_val || coalesce(unit, ''), ', ' ORDER BY name)
   FROM pg_settings
   WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout', 'statement_timeout')
       AND reset_val <> '0'
     OR name = 'default_transaction_isolation' AND reset_val NOT LIKE 'read%') AS risky_defaults,

  (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()) AS uses_tls,
  coalesce(inet_server_addr() <<= '127.0.0.0/8' OR inet_server_addr() = '::1', true) AS is_local,

  (SELECT bool_or(rolsuper OR oid = (SELECT nspowner FROM pg_namespace WHERE nspname = 'pawl'))
   FROM pg_roles WHERE rolname = session_user) AS is_privileged,

  (SELECT 'INCREMENT ' || seqincrement || ' CACHE ' || seqcache
     || CASE WHEN seqcycle THEN ' CYCLE' ELSE '' END
   FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace
   WHERE nspname = 'pawl' AND relname = 'token') AS sequence_options,

  (SELECT string_agg(quote_ident(subname), ', ') FROM pg_subscription
   WHERE subdbid = (SELECT oid FROM this_database)) AS subscriptions,

  (SELECT string_agg(format('%s has %s on %s', role, privilege, object), ', ') FROM grants
   WHERE privilege IN ('CREATE', 'TRIGGER')
     OR privilege IN ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE') AND object <> 'refusal'
     OR role = 'PUBLIC' AND object IN ('guard', 'guard_step', 'guarded', 'refusal')
  ) AS excess_privileges,

  (SELECT string_agg(DISTINCT role, ', ') FROM grants WHERE object = 'guard_step') AS guard_roles
FROM tightest_limit
