-- Rows refer to types, labels and other objects by number, so the server lets a command rename them while transactions have
-- uncommitted rows. The log has names: such rows would reach the other regions under a name that no longer exists there.
-- So a renaming waits for the writers of tables, and rows that travel with a command are part of its footprint.

-- naming_types returns the types whose values change their text when an object of a catalog gets another name or schema.
CREATE OR REPLACE FUNCTION quorate.naming_types(catalog oid) RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT to_regtype(n.type)::oid FROM /* pgversion.ObjectTypes */ n
         WHERE NOT n.shared AND (naming_types.catalog IN (n.catalog, 'pg_namespace'::regclass, 'pg_extension'::regclass)
                                 OR n.names_types AND naming_types.catalog IN ('pg_class'::regclass, 'pg_type'::regclass)))
$$;

-- tables_with lists the logged tables that have values of some types, also within arrays, domains, ranges and composite types.
CREATE OR REPLACE FUNCTION quorate.tables_with(types oid[]) RETURNS SETOF oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The server records no dependency on its own types.
    builtin CONSTANT oid[] := ARRAY(SELECT unnest(ARRAY[t.oid, t.typarray]) FROM pg_type t WHERE t.oid = ANY (types) AND t.oid < 10000);
BEGIN
    RETURN QUERY WITH RECURSIVE users (class, id) AS (
        SELECT 'pg_type'::regclass::oid, unnest(types)
        UNION SELECT 'pg_class'::regclass::oid, a.attrelid FROM pg_attribute a WHERE builtin <> '{}' AND a.atttypid = ANY (builtin) AND a.attrelid >= 16384
        UNION SELECT 'pg_type'::regclass::oid, t.oid FROM pg_type t WHERE builtin <> '{}' AND t.typbasetype = ANY (builtin)
        UNION SELECT 'pg_type'::regclass::oid, r.rngtypid FROM pg_range r WHERE r.rngsubtype = ANY (builtin)
        UNION
        SELECT n.class, n.id FROM users u, LATERAL (
            SELECT d.classid, d.objid FROM pg_depend d
             WHERE u.class = 'pg_type'::regclass AND d.refclassid = u.class AND d.refobjid = u.id AND d.classid IN ('pg_type'::regclass, 'pg_class'::regclass)
            UNION ALL SELECT 'pg_type'::regclass::oid, c.reltype FROM pg_class c WHERE u.class = 'pg_class'::regclass AND c.oid = u.id AND c.reltype <> 0 OFFSET 0) n (class, id))
    SELECT u.id FROM users u WHERE u.class = 'pg_class'::regclass
       AND (SELECT c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND c.relnamespace <> 'quorate'::regnamespace FROM pg_class c WHERE c.oid = u.id LIMIT 1);
END $$;

-- is_new reports whether the running transaction has created a relation or a type, which no other one can have named then. Commands
-- rewrite most rows of the catalogs, but not the one that ties a row type to its relation, or an array to its element. An index or a
-- sequence has none, so all its rows must be new, and an old snapshot may not show all. A sequence moves with the table that owns it.
CREATE OR REPLACE FUNCTION quorate.is_new(catalog oid, object oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((
        SELECT bool_and(CASE WHEN age(r.writer) <= 0 THEN quorate.is_own(r.writer) ELSE false END) AND (bool_or(r.ties) OR NOT quorate.keeps_snapshot()) FROM (
            SELECT d.xmin, true FROM pg_depend d WHERE d.refclassid = catalog AND d.refobjid = object AND d.classid = 'pg_type'::regclass AND d.deptype = 'i'
            UNION ALL
            SELECT d.xmin, false FROM pg_depend d WHERE catalog = 'pg_class'::regclass AND d.classid = catalog AND d.objid = object
            UNION ALL
            SELECT a.xmin, false FROM pg_attribute a WHERE catalog = 'pg_class'::regclass AND a.attrelid = ANY (object || ARRAY(
                SELECT d.objid FROM pg_depend d WHERE d.refclassid = catalog AND d.refobjid = object AND d.classid = catalog))) r (writer, ties)), false);
END $$;

-- await_writers runs after an ALTER command. If that has changed the text of values, or the schema of tables, it waits until no
-- transaction has uncommitted rows that are concerned, and blocks new ones. lock_timeout limits the wait, as for any lock.
CREATE OR REPLACE FUNCTION quorate.await_writers(tag text, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    renames  CONSTANT boolean := quorate.says(statement, '\mrename\s+(?:to|constraint)\M|\mset\s+schema\M');
    naming   oid[];
    types    oid[];
    moved    oid[]; -- the tables of a renamed schema
    relation regclass;
BEGIN
    IF NOT renames AND NOT (tag = 'ALTER TYPE' AND quorate.says(statement, '\mrename\s+value\M|\m(?:add|drop|rename)\s+attribute\M')) THEN
        RETURN;
    END IF;
    IF renames THEN
        naming := ARRAY(
            SELECT DISTINCT unnest(quorate.naming_types(o.class)) FROM pg_event_trigger_ddl_commands() c, LATERAL (
                SELECT c.classid, c.objid WHERE c.classid <> 'pg_constraint'::regclass
                UNION ALL -- a key shares its name with its index
                SELECT 'pg_class'::regclass, k.conindid FROM pg_constraint k WHERE c.classid = k.tableoid AND k.oid = c.objid AND k.contype IN ('p', 'u', 'x')) o (class, id)
             WHERE current_setting('quorate.has_dropped', true) = 'on' OR NOT quorate.is_new(o.class, o.id)); -- a new object may get the name of a dropped one
    END IF;
    IF naming <> '{}' THEN
        PERFORM quorate.keep_footprint(tag, quorate.catalog_snapshot(), '{}', quorate.keys_of('the names in values of type', naming::regtype[]::text[]));
    END IF;
    WITH altered (class, id) AS (
        SELECT c.classid, c.objid FROM pg_event_trigger_ddl_commands() c
        UNION SELECT d.classid, d.objid FROM pg_event_trigger_ddl_commands() c JOIN pg_depend d ON d.refclassid = c.classid AND d.refobjid = c.objid
         WHERE tag IN ('ALTER EXTENSION', 'ALTER SCHEMA'))
    SELECT array_agg(a.id) FILTER (WHERE a.class = 'pg_type'::regclass) || array_agg(c.reltype) FILTER (WHERE c.relkind = 'c'),
           array_agg(c.oid) FILTER (WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND tag IN ('ALTER EXTENSION', 'ALTER SCHEMA'))
      INTO types, moved FROM altered a LEFT JOIN pg_class c ON a.class = 'pg_class'::regclass AND c.oid = a.id;
    PERFORM quorate.refuse_passed_name(tag, CASE WHEN renames THEN naming ELSE types END, moved, renames); -- no value has the name of its own type
    FOR relation IN SELECT quorate.tables_with(types || naming) UNION SELECT unnest(moved) ORDER BY 1 LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
    END LOOP;
    IF tag = 'ALTER SCHEMA' THEN
        -- Logical decoding caches the names of tables, with their schemas, until it sees a change of one of these tables.
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = ANY (moved);
    END IF;
END $$;

-- await_holders does the same after relations have gained or lost a column, for the tables that have values of their row types.
CREATE OR REPLACE FUNCTION quorate.await_holders(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used CONSTANT oid[] := ARRAY( -- usually none
        SELECT t.oid FROM unnest(relations) r,
               LATERAL (SELECT t.oid, t.typarray FROM pg_type t WHERE t.oid = (SELECT c.reltype FROM pg_class c WHERE c.oid = r LIMIT 1) OFFSET 0) t
         WHERE EXISTS (SELECT FROM unnest(ARRAY[t.oid, t.typarray]) y, LATERAL (
                   SELECT FROM pg_depend d WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid = y AND d.deptype = 'n' OFFSET 0) d));
    relation regclass;
BEGIN
    IF used <> '{}' THEN
        FOR relation IN SELECT quorate.tables_with(used) ORDER BY 1 LOOP
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
        END LOOP;
    END IF;
END $$;

-- await_widened calls await_holders for the relations of a command whose last column this transaction has written, and for their descendants.
CREATE OR REPLACE FUNCTION quorate.await_widened() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.await_holders(CASE WHEN c.relhassubclass THEN quorate.family(c.oid) ELSE ARRAY[c.oid] END)
       FROM pg_event_trigger_ddl_commands() d, LATERAL (SELECT c.oid, c.relnatts, c.relhassubclass FROM pg_class c WHERE c.oid = d.objid OFFSET 0) c
      WHERE d.object_type IN ('table', 'foreign table', 'view') AND EXISTS (
            SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = c.relnatts AND CASE WHEN age(a.xmin) <= 0 THEN quorate.is_own(a.xmin) END OFFSET 0);
END $$;

-- record_values adds to the footprint of a command what the text of the rows depends on that it has sent of some relations.
CREATE OR REPLACE FUNCTION quorate.record_values(tag text, relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    naming CONSTANT oid[] := quorate.naming_types('pg_namespace'::regclass);
    reads  text[];
BEGIN
    WITH RECURSIVE used (type) AS (
        SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = ANY (relations) AND a.attnum > 0 AND NOT a.attisdropped
        UNION
        SELECT i.oid FROM used u, LATERAL (SELECT * FROM pg_type y WHERE y.oid = u.type OFFSET 0) y, LATERAL (
            SELECT unnest(ARRAY[y.typbasetype, y.typelem]) AS oid
            UNION ALL SELECT g.rngsubtype FROM pg_range g WHERE y.typtype IN ('r', 'm') AND y.oid IN (g.rngtypid, g.rngmultitypid)
            UNION ALL SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = y.typrelid AND a.attnum > 0 AND NOT a.attisdropped) i
         WHERE i.oid <> 0)
    SELECT array_agg(k.key) INTO reads
      FROM used u, pg_identify_object_as_address('pg_type'::regclass, u.type, 0) a, array_to_string(quorate.object_name(a.type, a.object_names), '.') n (name),
           LATERAL (VALUES (n.name, u.type >= 16384), ('the columns of ' || n.name, u.type >= 16384),
                           ('the names in values of type ' || u.type::regtype, u.type = ANY (naming))) k (key, applies)
     WHERE k.applies AND k.key IS NOT NULL AND (u.type >= 16384 OR u.type = ANY (naming));
    IF reads IS NOT NULL THEN
        PERFORM quorate.keep_footprint(tag, coalesce(nullif(current_setting('quorate.began', true), '')::pg_snapshot, quorate.catalog_snapshot()), reads, '{}');
    END IF;
END $$;

-- A DROP waits for nobody, so an uncommitted value may name an object that is gone. Followers would take a new object of that name
-- for it. So the leader records the names that it frees, and the command that gives one again waits like a renaming.
DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.freed_name') IS NULL THEN
        -- The rows of two transactions never collide. The constraint is for take_freed.
        CREATE UNLOGGED TABLE quorate.freed_name (
            name    int8range NOT NULL,
            dropper int8range NOT NULL,
            at      timestamptz NOT NULL,
            EXCLUDE USING gist (name WITH &&, dropper WITH &&));
        CREATE INDEX ON quorate.freed_name (at);
    END IF;
END $$;

-- name_hash returns the hash of an object's name. A relation shares it with its row type.
CREATE OR REPLACE FUNCTION quorate.name_hash(catalog oid, identity text) RETURNS int8range
LANGUAGE plpgsql STABLE AS $$
DECLARE
    hash CONSTANT bigint := hashtextextended(replace(identity COLLATE "C", '"', ''), CASE WHEN catalog IN ('pg_class'::regclass, 'pg_type'::regclass) THEN 0 ELSE catalog::bigint END) >> 1;
BEGIN
    RETURN int8range(hash, hash + 1);
END $$;

-- note_freed records the names of the dropped objects that a value can have.
CREATE OR REPLACE FUNCTION quorate.note_freed() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    own CONSTANT bigint := pg_current_xact_id()::text;
BEGIN
    INSERT INTO quorate.freed_name
    SELECT DISTINCT quorate.name_hash(d.classid, d.object_identity), int8range(own, own + 1), clock FROM pg_event_trigger_dropped_objects() d, clock_timestamp() clock
     WHERE d.classid = ANY ('{pg_class,pg_type,pg_proc,pg_operator,pg_collation,pg_ts_config,pg_ts_dict,pg_namespace}'::regclass[])
       AND d.objsubid = 0 AND NOT d.is_temporary AND d.schema_name IS DISTINCT FROM 'pg_toast' AND d.object_identity NOT LIKE '%[]'
        ON CONFLICT DO NOTHING;
END $$;

-- forget_freed is how the sidecar deletes the names that no uncommitted value can have: all transactions have ended that had
-- written when the DROP committed. It notes a snapshot, and an id above those of the writers at that time, which only their
-- locks show. After a day a name goes anyway, because replay would not remember it either.
CREATE OR REPLACE FUNCTION quorate.forget_freed() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    noted   CONSTANT text := nullif(current_setting('quorate.freed_before', true), '');
    seen    CONSTANT pg_snapshot := coalesce(split_part(noted, ' ', 1)::pg_snapshot, quorate.own_snapshot());
    horizon bigint := split_part(noted, ' ', 2);
BEGIN
    IF (SELECT min(f.at) FROM quorate.freed_name f) IS NULL THEN
        RETURN;
    ELSIF horizon IS NULL THEN
        SELECT pg_snapshot_xmax(seen)::text::bigint + greatest(0, 1 + max(age(pg_snapshot_xmax(seen)::xid) - age(l.transactionid))) INTO horizon FROM pg_lock_status() l;
    END IF;
    IF pg_snapshot_xmin(quorate.own_snapshot())::text::bigint < horizon THEN
        PERFORM set_config('quorate.freed_before', concat(seen, ' ', horizon), false);
        DELETE FROM quorate.freed_name f WHERE f.ctid = ANY (ARRAY(
            SELECT o.ctid FROM quorate.freed_name o WHERE o.at < now() - interval '1 day' LIMIT 1000 FOR UPDATE SKIP LOCKED));
    ELSE
        PERFORM set_config('quorate.freed_before', '', false);
        DELETE FROM quorate.freed_name f WHERE f.ctid = ANY (ARRAY(
            SELECT o.ctid FROM quorate.freed_name o WHERE pg_visible_in_snapshot(lower(o.dropper)::text::xid8, seen) LIMIT 10000 FOR UPDATE SKIP LOCKED));
    END IF;
END $$;

-- take_freed reports whether a name was freed, and forgets that if it can. An old snapshot may not show the row, and serializable
-- transactions would conflict over reading it. So these try to insert one that collides with it.
CREATE OR REPLACE FUNCTION quorate.take_freed(hash int8range) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT quorate.keeps_snapshot() THEN
        IF NOT EXISTS (SELECT FROM quorate.freed_name f WHERE f.name && hash) THEN
            RETURN false;
        END IF;
        DELETE FROM quorate.freed_name f WHERE f.ctid = ANY (ARRAY(SELECT o.ctid FROM quorate.freed_name o WHERE o.name && hash FOR UPDATE SKIP LOCKED));
        RETURN true;
    END IF;
    BEGIN
        INSERT INTO quorate.freed_name VALUES (hash, '(,)', now());
        RAISE SQLSTATE 'QR001'; -- which takes it back
    EXCEPTION WHEN SQLSTATE 'QR001' THEN RETURN false;
              WHEN exclusion_violation THEN RETURN true;
    END;
END $$;

-- await_namesakes waits for writers if a command has given a freed name again. Once the DROP has committed, no new value can name
-- the former object. Then only the present writers count, and the locks are not kept.
CREATE OR REPLACE FUNCTION quorate.await_namesakes(tag text, statement text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    names    CONSTANT boolean := tag NOT LIKE 'ALTER %' OR statement ~* '\m(?:rename|schema)\M' COLLATE "C";
    holds    CONSTANT boolean := coalesce(current_setting('quorate.has_dropped', true), '') = 'on';
    made     record;
    naming   oid[];
    written  oid[];
    relation regclass;
BEGIN
    IF tag !~ '^(?:CREATE|ALTER|SELECT|IMPORT) ' THEN
        RETURN;
    ELSIF NOT quorate.keeps_snapshot() THEN
        IF NOT EXISTS (SELECT FROM quorate.freed_name) THEN
            RETURN;
        END IF;
    END IF;
    FOR made IN
        SELECT DISTINCT o.class, (pg_identify_object(o.class, o.id, 0)).identity FROM unnest(quorate.changed_objects(tag)) c, LATERAL (
            SELECT quorate.class_of(c), quorate.id_of(c) WHERE names
            UNION ALL -- the sequences of new columns, and the new members of an extension
            SELECT d.classid, d.objid FROM pg_depend d
             WHERE NOT names AND d.refclassid = quorate.class_of(c) AND d.refobjid = quorate.id_of(c) AND d.deptype IN ('a', 'i', 'e') AND quorate.row_age(d.xmin) <= 0
            UNION ALL -- the indexes of partitions
            SELECT p.tableoid, i.indexrelid FROM pg_class p, unnest(quorate.family(p.oid)) member,
                   LATERAL (SELECT i.indexrelid FROM pg_index i WHERE (i.indrelid = member OR i.indexrelid = member) AND quorate.row_age(i.xmin) <= 0 OFFSET 0) i
             WHERE p.oid = quorate.id_of(c) AND p.relkind IN ('p', 'I')
            UNION ALL -- other indexes that the server does not report
            SELECT 'pg_class'::regclass::oid, i.indexrelid FROM pg_index i WHERE i.indrelid = quorate.id_of(c) AND quorate.row_age(i.xmin) <= 0 OFFSET 0) o (class, id)
    LOOP
        IF made.identity IS NOT NULL AND quorate.take_freed(quorate.name_hash(made.class, made.identity)) THEN
            naming := naming || quorate.naming_types(made.class);
        END IF;
    END LOOP;
    IF naming IS NULL OR naming <@ nullif(current_setting('quorate.names_held', true), '')::oid[] THEN
        RETURN;
    END IF;
    PERFORM quorate.keep_footprint(tag, quorate.catalog_snapshot(), '{}', quorate.keys_of('the names in values of type', naming::regtype[]::text[]));
    IF holds THEN
        FOR relation IN SELECT quorate.tables_with(naming) ORDER BY 1 LOOP
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
        END LOOP;
        PERFORM set_config('quorate.names_held', (nullif(current_setting('quorate.names_held', true), '')::oid[] || naming)::text, true);
        RETURN;
    END IF;
    written := ARRAY(SELECT l.relation FROM pg_lock_status() l WHERE l.mode = 'RowExclusiveLock' AND l.relation >= 16384 AND l.pid <> pg_backend_pid());
    IF written = '{}' THEN
        RETURN;
    END IF;
    FOR relation IN SELECT t FROM quorate.tables_with(naming) t WHERE t = ANY (written) LOOP
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
            RAISE SQLSTATE 'QR001'; -- gives the lock back
        EXCEPTION WHEN SQLSTATE 'QR001' OR undefined_table THEN
        END;
    END LOOP;
END $$;
