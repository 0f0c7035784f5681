-- OFFSET 0 makes each plan look up the readers by name.
CREATE OR REPLACE VIEW pawl.held_leases AS
  SELECT l.key,
    CASE WHEN may_read THEN l.name END AS name,
    CASE WHEN may_read THEN coalesce(r.owner, l.owner) END AS owner,
    coalesce(r.holder, l.holder) AS holder,
    coalesce(r.token, l.token) AS token,
    coalesce(r.since, l.since) AS since,
    coalesce(r.expires, l.expires) AS expires,
    l.owner = '' AS shared
  FROM pawl.leases l LEFT JOIN LATERAL
      (SELECT * FROM pawl.readers WHERE name = l.name AND l.owner = '' OFFSET 0) r ON true,
    (SELECT has_table_privilege('pawl.leases'::regclass, 'SELECT')) caller (may_read)
  WHERE coalesce(r.expires, l.expires) > statement_timestamp();
