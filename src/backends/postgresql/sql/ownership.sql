-- Refuses a schema in which a role other than its owner has placed code, or could place it.
-- Reads only system catalogs. Inputs: schema_id, schema_owner.
DECLARE
  trusted oid[] := ARRAY[schema_owner::oid];
  culprit record;
BEGIN
  -- Superusers gain nothing from each other.
  IF (SELECT rolsuper FROM pg_roles WHERE oid = schema_owner) THEN
    trusted := ARRAY(SELECT oid FROM pg_roles WHERE rolsuper);
  END IF;

  -- pg_shdepend omits predefined roles, so objects that can run code are looked up directly.
  SELECT pg_describe_object(classid, objid, 0) AS object, owner::regrole INTO culprit
  FROM (SELECT d.classid, d.objid, CASE d.classid
          WHEN 'pg_class'::regclass THEN (SELECT relowner FROM pg_class WHERE oid = d.objid)
          WHEN 'pg_proc'::regclass THEN (SELECT proowner FROM pg_proc WHERE oid = d.objid)
          WHEN 'pg_type'::regclass THEN (SELECT typowner FROM pg_type WHERE oid = d.objid)
          ELSE (SELECT s.refobjid FROM pg_shdepend s
                WHERE s.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
                  AND s.classid = d.classid AND s.objid = d.objid AND s.deptype = 'o')
          END AS owner
        FROM pg_depend d
        WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = schema_id
          AND d.deptype = 'n' OFFSET 0) objects
  WHERE owner <> ALL (trusted);
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: % is owned by role %, but schema pawl by %',
      culprit.object, culprit.owner, schema_owner
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@,
        HINT = format('Drop it, or review it and run ALTER ... OWNER TO %s.', schema_owner);
  END IF;

  SELECT coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC') AS grantee INTO culprit
  FROM pg_namespace n, aclexplode(n.nspacl) a
  WHERE n.oid = schema_id AND a.privilege_type = 'CREATE' AND a.grantee <> ALL (trusted);
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: % may create objects in schema pawl', culprit.grantee
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@,
        HINT = format('Run: REVOKE CREATE ON SCHEMA pawl FROM %s', culprit.grantee);
  END IF;

  -- Triggers and foreign keys have no owner, and creating one takes only a table privilege.
  SELECT pg_describe_object(t.tableoid, t.oid, 0) AS object INTO culprit
  FROM pg_trigger t
  WHERE t.tgrelid = ANY (ARRAY(SELECT objid FROM pg_depend
                               WHERE refclassid = 'pg_namespace'::regclass AND refobjid = schema_id
                                 AND classid = 'pg_class'::regclass))
    AND (t.tgqual IS NOT NULL OR CASE
          WHEN t.tgisinternal THEN (SELECT relowner FROM pg_class WHERE oid = t.tgconstrrelid)
          ELSE (SELECT proowner FROM pg_proc WHERE oid = t.tgfoid)
          END <> ALL (trusted));
  IF FOUND THEN
    RAISE EXCEPTION 'pawl: % may run code that is owned by another role', culprit.object
      USING ERRCODE = @SQLSTATE_UNTRUSTED_SCHEMA@,
        HINT = 'Drop the trigger, or the foreign key that it belongs to.';
  END IF;
END;
