-- An earlier version sent the privileges of new objects with the command, because another transaction might have changed the
-- default privileges meanwhile. Its logs need the correction below. Today one of the two is refused: see overlap.sql.

-- new_acl returns the owner and the privileges of an object whose row this transaction has written, and
-- no row for any other object. No other transaction can change those privileges before this one ends.
-- kind is the word by which GRANT names the object, and letter the one of acldefault.
CREATE OR REPLACE FUNCTION quorate.new_acl(class oid, object oid) RETURNS TABLE (kind text, letter "char", owner oid, acl aclitem[])
LANGUAGE sql STABLE AS $$
    SELECT CASE c.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", c.relowner, c.relacl
      FROM pg_catalog.pg_class c WHERE class = 'pg_catalog.pg_class'::regclass AND c.oid = object AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND quorate.row_age(c.xmin) <= 0
    UNION ALL
    SELECT 'ROUTINE', 'f', p.proowner, p.proacl FROM pg_catalog.pg_proc p WHERE class = 'pg_catalog.pg_proc'::regclass AND p.oid = object AND quorate.row_age(p.xmin) <= 0
    UNION ALL
    SELECT 'TYPE', 'T', t.typowner, t.typacl FROM pg_catalog.pg_type t WHERE class = 'pg_catalog.pg_type'::regclass AND t.oid = object AND t.typisdefined AND quorate.row_age(t.xmin) <= 0
    UNION ALL
    SELECT 'SCHEMA', 'n', n.nspowner, n.nspacl FROM pg_catalog.pg_namespace n WHERE class = 'pg_catalog.pg_namespace'::regclass AND n.oid = object AND quorate.row_age(n.xmin) <= 0
$$;

-- owner_grants lists what the owner has granted. A grantee is the quoted name of a role or PUBLIC. It is
-- empty for the owner, which may be a superuser with another name in each region.
CREATE OR REPLACE FUNCTION quorate.owner_grants(letter "char", owner oid, acl aclitem[]) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
BEGIN
    IF cardinality(acl) = 0 THEN
        RETURN '[]'; -- aclexplode refuses an array without dimensions
    END IF;
    RETURN (SELECT coalesce(jsonb_agg(jsonb_build_array(CASE g.grantee WHEN owner THEN '' WHEN 0 THEN 'PUBLIC' ELSE g.grantee::regrole::text END, g.privilege_type, g.is_grantable)), '[]')
              FROM aclexplode(coalesce(acl, acldefault(letter, owner))) g WHERE g.grantor = owner);
END $$;

-- take_privileges gives the objects that replay has just created the privileges that the leader has sent.
CREATE OR REPLACE FUNCTION quorate.take_privileges(told jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    -- During a major upgrade only one of the two servers may know this privilege.
    unknown text := CASE WHEN least((told->>'server')::integer, current_setting('server_version_num')::integer) < 170000 THEN 'MAINTAIN' END;
    item    jsonb;
    made    record;
    step    record;
    class   regclass;
    object  oid;
    names   text[];
    loud    jsonb;
BEGIN
    FOR item IN SELECT jsonb_array_elements(told->'objects') LOOP
        CASE item->>'kind'
            WHEN 'ROUTINE' THEN -- to_regprocedure fails on the argument of a type that is only a shell yet
                class := 'pg_proc';
                names := parse_ident(item->>'identity', false);
                object := (SELECT p.oid FROM pg_proc p WHERE p.proname = names[2]::name AND (pg_identify_object(class, p.oid, 0)).identity = item->>'identity');
            WHEN 'TYPE' THEN class := 'pg_type'; object := to_regtype(item->>'identity');
            WHEN 'SCHEMA' THEN class := 'pg_namespace'; object := to_regnamespace(item->>'identity');
            ELSE class := 'pg_class'; object := to_regclass(item->>'identity');
        END CASE;
        SELECT a.* INTO made FROM quorate.new_acl(class, object) a;
        CONTINUE WHEN NOT FOUND OR made.acl IS NULL AND item->'grants' = 'null';
        FOR step IN
            WITH wanted AS (SELECT jsonb_array_elements(coalesce(nullif(item->'grants', 'null'), quorate.owner_grants(made.letter, made.owner, NULL))) AS g),
                 got AS (SELECT jsonb_array_elements(quorate.owner_grants(made.letter, made.owner, made.acl)) AS g)
            SELECT d.missing, coalesce(nullif(d.g->>0, ''), made.owner::regrole::text) AS grantee, d.g->>1 AS privilege, (d.g->>2)::boolean AS grantable
              FROM (SELECT false AS missing, x.g FROM (TABLE got EXCEPT TABLE wanted) x UNION ALL SELECT true, x.g FROM (TABLE wanted EXCEPT TABLE got) x) d
             WHERE d.g->>1 IS DISTINCT FROM unknown ORDER BY 1, 2, 3
        LOOP
            loud := coalesce(loud, quorate.silence_event_triggers());
            EXECUTE format(CASE WHEN NOT step.missing THEN 'REVOKE %s ON %s %s FROM %s CASCADE'
                                WHEN step.grantable THEN 'GRANT %s ON %s %s TO %s WITH GRANT OPTION' ELSE 'GRANT %s ON %s %s TO %s' END,
                step.privilege, made.kind, (pg_identify_object(class, object, 0)).identity, step.grantee);
        END LOOP;
    END LOOP;
    IF loud IS NOT NULL THEN
        PERFORM quorate.wake_event_triggers(loud);
    END IF;
END $$;
