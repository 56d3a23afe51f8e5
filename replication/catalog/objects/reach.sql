-- REASSIGN OWNED and DROP OWNED reach what a role has at the moment. Other regions run them later,
-- when the role may have more. So the leader lists the objects that the command has reached, and the
-- other regions run it on just these. Both commands find a role's objects in pg_shdepend, and skip the
-- rows of other databases. Replay gives the remaining rows the number of no database meanwhile.

-- reach_max bounds a list. A command that reaches more objects is sent without one.
CREATE OR REPLACE FUNCTION quorate.reach_max() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 1000000';

CREATE OR REPLACE FUNCTION quorate.no_database() RETURNS oid LANGUAGE sql IMMUTABLE AS 'SELECT 4294967294::pg_catalog.oid';

-- writer_of returns the transaction that has written an object's row, or null if the object is gone.
CREATE OR REPLACE FUNCTION quorate.writer_of(class oid, object oid) RETURNS xid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    writer xid;
BEGIN
    EXECUTE format('SELECT c.xmin FROM %s c WHERE c.oid = $1', CASE class WHEN 'pg_largeobject'::regclass THEN 'pg_largeobject_metadata'::regclass ELSE class::regclass END)
       INTO writer USING object;
    RETURN writer;
END $$;

-- type_keys names types in a form that is the same in every region.
CREATE OR REPLACE FUNCTION quorate.type_keys(types oid[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT string_agg(concat(n.nspname, '.', coalesce(e.typname || '[]', t.typname)), ',' ORDER BY a.place)
              FROM unnest(types) WITH ORDINALITY a (type, place) LEFT JOIN pg_type t ON t.oid = a.type
              LEFT JOIN pg_type e ON e.oid = t.typelem AND e.typarray = t.oid LEFT JOIN pg_namespace n ON n.oid = t.typnamespace);
END $$;

-- possessions lists the permanent objects that a role owns in this database, each with a key that is
-- the same in every region. Indexes, arrays and row types follow other objects, and are left out.
-- pg_identify_object cannot make the key, because it does not see a commit that still waits.
CREATE OR REPLACE FUNCTION quorate.possessions(owner oid) RETURNS TABLE (classid oid, objid oid, key text, writer xid)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT o.catalog::regclass::oid, o.oid, concat(o.catalog, ' ', n.nspname || '.', o.name, ' ' || o.detail), o.xmin FROM (
        SELECT 'pg_class', oid, xmin, relnamespace, relname::text, NULL FROM pg_class WHERE relowner = owner AND relkind NOT IN ('i', 'I', 't', 'c')
        UNION ALL SELECT 'pg_type', t.oid, t.xmin, t.typnamespace, t.typname, NULL FROM pg_type t WHERE t.typowner = owner AND NOT (t.typelem <> 0 AND t.typarray = 0)
            AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.typrelid AND c.relkind <> 'c')
        UNION ALL SELECT 'pg_proc', oid, xmin, pronamespace, proname, quorate.type_keys(proargtypes::oid[]) FROM pg_proc WHERE proowner = owner AND oid >= 16384
        UNION ALL SELECT 'pg_operator', oid, xmin, oprnamespace, oprname, quorate.type_keys(ARRAY[oprleft, oprright]) FROM pg_operator WHERE oprowner = owner AND oid >= 16384
        UNION ALL SELECT 'pg_opfamily', f.oid, f.xmin, f.opfnamespace, f.opfname, m.amname FROM pg_opfamily f JOIN pg_am m ON m.oid = f.opfmethod WHERE f.opfowner = owner
        UNION ALL SELECT 'pg_opclass', c.oid, c.xmin, c.opcnamespace, c.opcname, m.amname FROM pg_opclass c JOIN pg_am m ON m.oid = c.opcmethod WHERE c.opcowner = owner
        UNION ALL SELECT 'pg_collation', oid, xmin, collnamespace, collname, NULL FROM pg_collation WHERE collowner = owner
        UNION ALL SELECT 'pg_conversion', oid, xmin, connamespace, conname, NULL FROM pg_conversion WHERE conowner = owner
        UNION ALL SELECT 'pg_ts_dict', oid, xmin, dictnamespace, dictname, NULL FROM pg_ts_dict WHERE dictowner = owner
        UNION ALL SELECT 'pg_ts_config', oid, xmin, cfgnamespace, cfgname, NULL FROM pg_ts_config WHERE cfgowner = owner
        UNION ALL SELECT 'pg_statistic_ext', oid, xmin, stxnamespace, stxname, NULL FROM pg_statistic_ext WHERE stxowner = owner
        UNION ALL SELECT 'pg_namespace', oid, xmin, NULL, nspname, NULL FROM pg_namespace WHERE nspowner = owner
        UNION ALL SELECT 'pg_language', oid, xmin, NULL, lanname, NULL FROM pg_language WHERE lanowner = owner
        UNION ALL SELECT 'pg_extension', oid, xmin, NULL, extname, NULL FROM pg_extension WHERE extowner = owner
        UNION ALL SELECT 'pg_foreign_data_wrapper', oid, xmin, NULL, fdwname, NULL FROM pg_foreign_data_wrapper WHERE fdwowner = owner
        UNION ALL SELECT 'pg_foreign_server', oid, xmin, NULL, srvname, NULL FROM pg_foreign_server WHERE srvowner = owner
        UNION ALL SELECT 'pg_publication', oid, xmin, NULL, pubname, NULL FROM pg_publication WHERE pubowner = owner
        UNION ALL SELECT 'pg_largeobject', oid, xmin, NULL, oid::text, NULL FROM pg_largeobject_metadata WHERE lomowner = owner) o (catalog, oid, xmin, schema, name, detail)
      LEFT JOIN pg_namespace n ON n.oid = o.schema WHERE (n.nspname ~ '^pg_temp_|^quorate_fence$') IS NOT TRUE -- see quorate.make_key_check
$$;

-- age_of_reassignment returns the age of the transaction that has given an object to another role. That
-- transaction has written up to three rows. TRUNCATE or VACUUM FULL may have written the first again.
CREATE OR REPLACE FUNCTION quorate.age_of_reassignment(class oid, object oid) RETURNS integer
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT greatest(quorate.row_age(quorate.writer_of(class, object)),
        (SELECT max(quorate.row_age(t.xmin)) FROM pg_class c JOIN pg_type t ON t.oid = c.reltype WHERE class = 'pg_class'::regclass AND c.oid = object),
        (SELECT max(quorate.row_age(d.xmin)) FROM pg_shdepend d WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND d.classid = class AND d.objid = object AND d.objsubid = 0 AND d.deptype = 'o'))
$$;

-- received lists the objects of a role that a transaction of some age, or a later one, has written. It
-- returns null if there are too many. The list may have objects that the role has created itself. They
-- do no harm, because other regions move only what the former owner has.
CREATE OR REPLACE FUNCTION quorate.received(heir oid, oldest integer) RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN count(*) <= quorate.reach_max() THEN coalesce(jsonb_agg(r.key), '[]') END
      FROM (SELECT p.key FROM quorate.possessions(heir) p WHERE quorate.row_age(p.writer) <= oldest LIMIT quorate.reach_max() + 1) r
$$;

-- narrow_reassign hides from REASSIGN OWNED what a role owns beside the objects with these keys.
CREATE OR REPLACE FUNCTION quorate.narrow_reassign(role text, keys text[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
    UPDATE pg_shdepend d SET dbid = quorate.no_database() FROM pg_authid a
     WHERE a.rolname = role AND d.refclassid = 'pg_authid'::regclass AND d.refobjid = a.oid AND d.deptype = 'o'
       AND d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
       AND (d.classid, d.objid) IN (SELECT p.classid, p.objid FROM quorate.possessions((SELECT r.oid FROM pg_authid r WHERE r.rolname = role)) p
                                     WHERE NOT EXISTS (SELECT FROM unnest(keys) k WHERE k = p.key))
$$;

-- address_key names an object for DROP OWNED. Versions of the server differ in which names they quote.
CREATE OR REPLACE FUNCTION quorate.address_key(type text, names text[], arguments text[]) RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT pg_catalog.replace(pg_catalog.concat_ws(' ', type, pg_catalog.array_to_string(names, '.'), pg_catalog.array_to_string(arguments, ',')), '"', '')
$$;

-- note_dropped_owned keeps the keys of what DROP OWNED has dropped for dropped_or_revoked.
CREATE OR REPLACE FUNCTION quorate.note_dropped_owned() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('quorate.dropped_owned', ARRAY(SELECT quorate.address_key(d.object_type, d.address_names, d.address_args)
        FROM pg_event_trigger_dropped_objects() d WHERE d.original AND NOT d.is_temporary)::text, true);
END $$;

-- dropped_or_revoked lists what the DROP OWNED that has just ended has reached: the objects that it has
-- dropped, and those with privileges whose rows this transaction has written. It returns null if there
-- are too many.
CREATE OR REPLACE FUNCTION quorate.dropped_or_revoked() RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    keys    text[] := coalesce(nullif(current_setting('quorate.dropped_owned', true), ''), '{}');
    catalog text;
    written text[];
BEGIN
    PERFORM set_config('quorate.dropped_owned', '', true);
    FOREACH catalog IN ARRAY '{pg_class,pg_type,pg_proc,pg_namespace,pg_language,pg_foreign_data_wrapper,pg_foreign_server,pg_default_acl,pg_policy,pg_largeobject}'::text[] LOOP
        EXECUTE format('SELECT ARRAY(SELECT quorate.address_key(a.type, a.object_names, a.object_args)
                          FROM (SELECT c.oid FROM %I c WHERE age(c.xmin) <= 0 AND quorate.is_own(c.xmin) OFFSET 0) w, pg_identify_object_as_address($1, w.oid, 0) a)',
                       CASE catalog WHEN 'pg_largeobject' THEN 'pg_largeobject_metadata' ELSE catalog END)
           INTO written USING catalog::regclass::oid;
        keys := keys || written;
    END LOOP;
    RETURN CASE WHEN cardinality(keys) <= quorate.reach_max() THEN to_jsonb(keys) END;
END $$;

-- narrow_drop hides from a DROP OWNED, which a role has run, all but the objects with these keys. Every
-- word of the statement counts as the name of a role. The server does not report the event triggers that
-- it drops, and the state of roles has them.
CREATE OR REPLACE FUNCTION quorate.narrow_drop(statement text, caller text, keys text[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
    WITH named AS MATERIALIZED (
        SELECT CASE WHEN lower(w[2] COLLATE "C") IN ('current_user', 'current_role') THEN caller ELSE coalesce(replace(w[1], '""', '"'), lower(w[2] COLLATE "C")) END::name AS role
          FROM regexp_matches(statement, '"((?:[^"]|"")+)"|([^\x01-\x23\x25-\x2F\x3A-\x40\x5B-\x5E\x60\x7B-\x7F]+)', 'g') w),
    held AS MATERIALIZED (
        SELECT d.ctid AS place, (SELECT quorate.address_key(a.type, a.object_names, a.object_args) FROM pg_identify_object_as_address(d.classid, d.objid, 0) a) AS key
          FROM pg_shdepend d
         WHERE d.refclassid = 'pg_authid'::regclass AND d.refobjid = ANY (ARRAY(SELECT a.oid FROM pg_authid a JOIN named n ON n.role = a.rolname))
           AND d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND d.deptype IN ('o', 'a', 'r') AND d.classid <> 'pg_event_trigger'::regclass)
    UPDATE pg_shdepend d SET dbid = quorate.no_database()
     WHERE d.ctid = ANY (ARRAY(SELECT h.place FROM held h WHERE NOT EXISTS (SELECT FROM unnest(keys) k WHERE k = h.key)))
$$;

-- widen undoes narrow_reassign and narrow_drop. A hidden object may have been dropped with another one.
CREATE OR REPLACE FUNCTION quorate.widen() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    roles oid[];
BEGIN
    DELETE FROM pg_shdepend d WHERE d.dbid = quorate.no_database() AND quorate.writer_of(d.classid, d.objid) IS NULL;
    WITH shown AS (UPDATE pg_shdepend d SET dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) WHERE d.dbid = quorate.no_database() RETURNING d.refobjid)
    SELECT array_agg(DISTINCT s.refobjid) INTO roles FROM shown s;
    IF roles IS NOT NULL THEN
        PERFORM quorate.note_owned(roles);
    END IF;
END $$;
