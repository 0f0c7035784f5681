-- Collects the facts for doctor.c in one row. It reads only system catalogs, because with token=off
-- the schema may be missing or untrusted.
WITH this_database AS (
  SELECT oid FROM pg_database WHERE datname = current_database()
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
), triggers AS (
  -- A protected table has three triggers (protect.sql), or two if it is a foreign table.
  SELECT tgrelid AS id, count(*) FILTER (WHERE tgenabled IN ('O', 'A')) AS enabled,
    bool_or(position('log'::bytea IN tgargs) = 1) AS logs_only
  FROM pg_trigger WHERE tgname IN ('pawl_fence_new', 'pawl_fence_old', 'pawl_fence_truncate')
  GROUP BY tgrelid
)
SELECT
  current_setting('server_version') AS version,
  current_database() AS database,
  session_user AS login,
  current_setting('fsync') AS fsync,
  current_setting('full_page_writes') AS full_page_writes,
  current_setting('synchronous_standby_names') AS synchronous_standbys,
  (SELECT count(*) FROM pg_stat_replication) AS standby_count,

  (SELECT string_agg(name || ' ' || reset_val || coalesce(unit, ''), ', ' ORDER BY name)
   FROM pg_settings
   WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout', 'statement_timeout')
       AND reset_val <> '0'
     OR name = 'default_transaction_isolation' AND reset_val NOT LIKE 'read%') AS risky_defaults,

  (SELECT 'INCREMENT ' || seqincrement || ' CACHE ' || seqcache
     || CASE WHEN seqcycle THEN ' CYCLE' ELSE '' END
   FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace
   WHERE nspname = 'pawl' AND relname = 'token') AS sequence_options,

  (SELECT string_agg(quote_ident(subname), ', ') FROM pg_subscription
   WHERE subdbid = (SELECT oid FROM this_database)) AS subscriptions,

  (SELECT string_agg(format('%s has %s on %s', role, privilege, object), ', ') FROM grants
   WHERE privilege IN ('CREATE', 'TRIGGER')
     OR privilege IN ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE')
     OR role = 'PUBLIC' AND object IN (
       'fence_step', 'fences', 'lease', 'leases', 'periods', 'readers', 'update_period')
  ) AS excess_privileges,

  (SELECT string_agg(DISTINCT role, ', ') FROM grants WHERE object = 'fence_step') AS fence_roles,

  (SELECT string_agg(id::regclass || CASE WHEN logs_only THEN ' (log only)' ELSE '' END, ', '
                     ORDER BY id::regclass::text)
   FROM triggers
   WHERE id NOT IN (SELECT inhrelid FROM pg_inherits JOIN triggers ON id = inhparent)
  ) AS protected_tables,

  (SELECT string_agg(c.oid::regclass::text, ', ' ORDER BY c.oid::regclass::text)
   FROM pg_class c LEFT JOIN triggers ON id = c.oid
   WHERE (id IS NOT NULL
       OR c.oid IN (SELECT inhrelid FROM pg_inherits JOIN triggers ON id = inhparent))
     AND coalesce(enabled, 0) < CASE relkind WHEN 'f' THEN 2 ELSE 3 END) AS unprotected_tables
