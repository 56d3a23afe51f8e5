-- PostgreSQL fires no event trigger for a table or materialized view that is created within
-- EXPLAIN ANALYZE, nor for the mark that CLUSTER … USING leaves on an index. The leader finds
-- these in the catalogs and sends them.

-- unsent lists tables that have a fence although the log lacks their definition.
CREATE TABLE IF NOT EXISTS quorate.unsent (relation oid PRIMARY KEY);

-- reported lists the materialized views that the log has, and the indexes whose mark it has,
-- these with the version of their row in pg_index.
DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.reported') IS NULL THEN
        CREATE TABLE quorate.reported (relation oid PRIMARY KEY, version xid);
        INSERT INTO quorate.reported SELECT c.oid FROM pg_catalog.pg_class c WHERE c.relkind OPERATOR(pg_catalog.=) 'm';
    END IF;
END $$;
SELECT quorate.guard_by(t, 'quorate.admit_ours()') FROM unnest('{quorate.unsent,quorate.reported}'::regclass[]) t;

-- is_unreported reports whether a relation is as a query leaves it, and no event trigger has seen it.
CREATE OR REPLACE FUNCTION quorate.is_unreported(relation oid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.oid = is_unreported.relation AND c.relpersistence <> 't' AND c.relrewrite = 0
           AND n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')
           AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')
           AND CASE c.relkind
               WHEN 'm' THEN NOT c.relhasindex AND NOT EXISTS (SELECT FROM quorate.reported r WHERE r.relation = c.oid)
               WHEN 'r' THEN EXISTS (SELECT FROM quorate.unsent u WHERE u.relation = c.oid)
                          OR NOT (c.relhastriggers OR c.relhasindex OR c.relhassubclass OR c.relispartition) AND c.relreplident = 'd' END);
END $$;

-- note_unreported runs before the installation fences all tables, after which an unreported one
-- would look like any other. In a database that is being set up nothing is unreported.
CREATE OR REPLACE FUNCTION quorate.note_unreported(known boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
BEGIN
    IF known THEN
        tables := ARRAY(SELECT c.oid FROM pg_class c
                         WHERE CASE WHEN c.oid >= 16384 AND c.relkind = 'r' AND NOT c.relhastriggers THEN quorate.is_unreported(c.oid) END);
        IF tables <> '{}' THEN
            INSERT INTO quorate.unsent SELECT unnest(tables) ON CONFLICT DO NOTHING;
        END IF;
    ELSE
        INSERT INTO quorate.reported SELECT c.oid FROM pg_class c WHERE c.relkind = 'm' ON CONFLICT DO NOTHING;
    END IF;
END $$;

-- count_queries keeps the number of running commands that fill a new relation by a query. Such a
-- query may run DDL, for which that relation is not to count as unreported.
CREATE OR REPLACE FUNCTION quorate.count_queries(step integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('quorate.in_query', greatest(coalesce(nullif(current_setting('quorate.in_query', true), ''), '0')::integer + step, 0)::text, true);
END $$;

-- send_about sends a command on an unreported relation, to be run as its owner. The key "table"
-- takes it into the log that has the relation's rows.
CREATE OR REPLACE FUNCTION quorate.send_about(made pg_class, tag text, statement text, more jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.send('quorate.ddl', (jsonb_build_object('version', 1, 'role', a.rolname, 'superuser', a.rolsuper, 'tag', tag, 'statement', statement,
                'settings', quorate.sent_settings('{"search_path": "pg_catalog", "standard_conforming_strings": "on"}', statement),
                'table', jsonb_build_object('schema', n.nspname)) || more)::text)
       FROM pg_authid a, pg_namespace n WHERE a.oid = made.relowner AND n.oid = made.relnamespace;
END $$;

-- send_relation sends the definition and the rows of an unreported relation, and fences it.
CREATE OR REPLACE FUNCTION quorate.send_relation(relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' SET standard_conforming_strings = on AS $$
DECLARE
    is_table boolean := (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = relation);
    made     pg_class;
    objects  jsonb;
BEGIN
    PERFORM pg_advisory_xact_lock('quorate.unsent'::regclass::oid::integer, relation::oid::integer); -- LOCK takes no materialized view
    IF is_table AND quorate.is_unreported(relation) THEN
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', relation);
    END IF;
    IF NOT quorate.is_unreported(relation) THEN
        RETURN; -- another session has sent it meanwhile
    END IF;
    SELECT * INTO made FROM pg_class c WHERE c.oid = relation;
    objects := jsonb_build_object('objects', jsonb_build_array(jsonb_build_object('type', CASE WHEN is_table THEN 'table' ELSE 'materialized view' END, 'identity', relation::text)));
    IF quorate.log_of(quorate.shard_of(relation)) = quorate.shard() THEN
        PERFORM quorate.send_globals(); -- the owner may be new
    END IF;
    IF is_table THEN
        PERFORM quorate.protect(relation), quorate.identify(ARRAY[relation::oid]);
        DELETE FROM quorate.unsent u WHERE u.relation = made.oid;
        -- The stand-in in another region belongs to its sidecar.
        PERFORM quorate.send_about(made, 'DROP TABLE', format('DROP TABLE IF EXISTS %s', relation), '{"superuser": true, "objects": []}');
        PERFORM quorate.send_about(made, 'CREATE TABLE AS', quorate.definition(relation), objects || jsonb_build_object('fills', ARRAY[relation::oid::bigint]));
    ELSE
        INSERT INTO quorate.reported VALUES (relation);
        -- A region that was seeded meanwhile has the view.
        PERFORM quorate.send_about(made, 'CREATE MATERIALIZED VIEW',
            regexp_replace(quorate.definition(relation), '^CREATE MATERIALIZED VIEW', '\& IF NOT EXISTS'), objects);
    END IF;
    IF made.relispopulated THEN
        PERFORM quorate.send_contents(relation);
    END IF;
    PERFORM quorate.note_owned(ARRAY[made.relowner]);
END $$;

-- send_relations sends unreported relations with this transaction, and reports whether none had to
-- be left for later. It runs before each command, which may need them. Unless thorough, it
-- looks at the newest relations only, so that its cost does not grow with their number. Temporary ones
-- do not count among these, because most are made without this look: see only_temporary.
--
-- A transaction writes in one log. If it has entered none yet, that is main's or, with any_log, the
-- first that has something to send.
CREATE OR REPLACE FUNCTION quorate.send_relations(thorough boolean, any_log boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_bitmapscan = off AS $$ -- which would read all, and sort
DECLARE
    counter  CONSTANT oid := quorate.oid_counter();
    suspects oid[];
    suspect  oid;
    shard    text;
    log      text;
    complete boolean := true;
BEGIN
    IF thorough THEN
        -- CASE keeps the planner from the index on oid, which may fetch a page for each relation.
        suspects := ARRAY(SELECT c.oid FROM pg_class c WHERE CASE WHEN c.oid >= 16384 THEN c.relkind IN ('r', 'm') AND NOT (c.relhastriggers OR c.relhasindex) END
                          UNION SELECT u.relation FROM quorate.unsent u ORDER BY 1);
    ELSE
        suspects := ARRAY(SELECT c.oid FROM (
                              (SELECT n.oid, n.relkind, n.relhastriggers, n.relhasindex, n.relnamespace FROM pg_class n
                                WHERE n.oid <= (SELECT counter) AND n.relpersistence <> 't' ORDER BY n.oid DESC LIMIT 64) UNION ALL
                              (SELECT n.oid, n.relkind, n.relhastriggers, n.relhasindex, n.relnamespace FROM pg_class n
                                WHERE n.oid > (SELECT counter) AND n.relpersistence <> 't' ORDER BY n.oid DESC LIMIT 64)) c
                           WHERE c.oid >= 16384 AND c.relkind IN ('r', 'm') AND NOT (c.relhastriggers OR c.relhasindex) AND c.relnamespace <> 'quorate'::regnamespace
                          UNION ALL SELECT u.relation FROM quorate.unsent u ORDER BY 1);
    END IF;
    FOREACH suspect IN ARRAY suspects LOOP
        CONTINUE WHEN NOT quorate.is_unreported(suspect);
        IF coalesce(current_setting('quorate.in_query', true), '') NOT IN ('', '0') OR quorate.is_replay() THEN
            RETURN false;
        END IF;
        shard := quorate.shard_of(suspect);
        log := quorate.log_of(shard);
        IF log <> coalesce(nullif(current_setting('quorate.wrote', true), ''), CASE WHEN any_log THEN log ELSE quorate.shard() END) THEN
            complete := complete AND quorate.gate(shard) IS NULL;
            CONTINUE;
        END IF;
        CONTINUE WHEN quorate.gate(shard) IS NULL; -- another region's to send
        -- An old snapshot would miss rows, unless this transaction has made the relation.
        CONTINUE WHEN current_setting('transaction_isolation') <> 'read committed'
                  AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = suspect AND quorate.row_age(c.xmin) <= age(pg_current_xact_id()::xid));
        BEGIN
            IF EXISTS (SELECT FROM quorate.live_shard) THEN
                PERFORM quorate.enter(shard, 'CREATE TABLE AS');
            END IF;
            PERFORM quorate.send_relation(suspect);
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            complete := false;
        END;
    END LOOP;
    RETURN complete;
END $$;

-- send_clustered sends which index of a relation is marked, or that none is. It runs the command here
-- too, where it changes nothing, for its locks: they keep the names valid until the commit.
CREATE OR REPLACE FUNCTION quorate.send_clustered(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' SET session_replication_role = replica SET quorate.bookkeeping = on AS $$
DECLARE
    versions text[] := ARRAY(SELECT i.xmin::text FROM pg_index i WHERE i.indrelid = relation ORDER BY i.indexrelid);
    kind     text;
    owner    text;
    command  text;
BEGIN
    SELECT CASE t.relkind WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END, pg_get_userbyid(t.relowner) INTO kind, owner FROM pg_class t WHERE t.oid = relation;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    command := format('ALTER %s %s %s', kind, relation::regclass, coalesce(
        (SELECT 'CLUSTER ON ' || quote_ident(x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = relation AND i.indisclustered),
        'SET WITHOUT CLUSTER'));
    EXECUTE command;
    IF versions <> ARRAY(SELECT i.xmin::text FROM pg_index i WHERE i.indrelid = relation ORDER BY i.indexrelid) THEN
        RAISE lock_not_available; -- a client has moved the mark meanwhile
    END IF;
    PERFORM quorate.send_ddl('ALTER ' || kind, jsonb_build_object('role', owner, 'search_path', 'pg_catalog', 'standard_conforming_strings', 'on'),
        command, json_build_object('type', lower(kind COLLATE "C"), 'identity', relation::regclass::text)::text, '{}');
    DELETE FROM quorate.reported r USING pg_index i WHERE i.indrelid = send_clustered.relation AND r.relation = i.indexrelid;
    INSERT INTO quorate.reported SELECT i.indexrelid, i.xmin FROM pg_index i WHERE i.indrelid = send_clustered.relation AND i.indisclustered;
END $$;

-- send_mark_ahead is send_clustered for a table that a commit ahead still locks, so that no later commit overtakes the
-- mark. It reports whether there was a new one. The server's caches do not show that commit, so it reads the names itself.
CREATE OR REPLACE FUNCTION quorate.send_mark_ahead(relation oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    marked record;
    made   pg_class;
    kind   text;
    schema name;
BEGIN
    SELECT i.indexrelid, i.xmin AS version, x.relname INTO marked FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid
     WHERE i.indrelid = send_mark_ahead.relation AND i.indisclustered AND i.indisvalid
       AND NOT EXISTS (SELECT FROM quorate.reported r WHERE r.relation = i.indexrelid AND r.version = i.xmin)
       AND NOT EXISTS (SELECT FROM quorate.unfinished u WHERE u.relation = i.indrelid);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    SELECT * INTO made FROM pg_class c WHERE c.oid = send_mark_ahead.relation;
    kind := CASE made.relkind WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END;
    BEGIN
        SELECT n.nspname INTO schema FROM pg_namespace n WHERE n.oid = made.relnamespace FOR KEY SHARE NOWAIT; -- against a renaming
        IF NOT quorate.sends_marks_of(made, schema) OR quorate.is_unreported(made.oid) OR NOT quorate.is_open() THEN
            RETURN false;
        END IF;
        PERFORM quorate.send_about(made, 'ALTER ' || kind, format('ALTER %s %I.%I CLUSTER ON %I', kind, schema, made.relname, marked.relname),
            jsonb_build_object('objects', jsonb_build_array(jsonb_build_object('type', lower(kind COLLATE "C"), 'identity', format('%I.%I', schema, made.relname)))));
        PERFORM pg_logical_emit_message(true, 'quorate.local.unawaited', '');
        DELETE FROM quorate.reported r USING pg_index i WHERE i.indrelid = made.oid AND r.relation = i.indexrelid;
        INSERT INTO quorate.reported VALUES (marked.indexrelid, marked.version);
    EXCEPTION WHEN lock_not_available OR serialization_failure OR internal_error THEN
        RETURN false; -- send_unreported will
    END;
    RETURN true;
END $$;

-- sends_marks_of reports whether the mark of a relation in a schema goes into main's log.
CREATE OR REPLACE FUNCTION quorate.sends_marks_of(made pg_class, schema name) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT made.oid >= 16384 AND made.relkind IN ('r', 'm') AND made.relpersistence <> 't' AND schema <> 'quorate'
       AND NOT EXISTS (SELECT FROM quorate.shard s WHERE s.apart AND schema = ANY (s.schemas))
$$;

-- send_unreported is what the leader's sidecar calls. It reports whether nothing is left for later.
CREATE OR REPLACE FUNCTION quorate.send_unreported(thorough boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    complete boolean := quorate.send_relations(thorough, true);
    marked   oid;
    changed  oid[]; -- tables whose mark of CLUSTER is not the one that was sent
BEGIN
    IF NOT thorough OR NOT quorate.is_open() THEN
        RETURN complete;
    END IF;
    IF coalesce(current_setting('quorate.wrote', true), '') NOT IN ('', quorate.shard()) THEN
        RETURN false; -- the marks go into main's log
    END IF;
    changed := ARRAY(SELECT i.indrelid FROM pg_index i
                      WHERE CASE WHEN i.indisclustered THEN i.indisvalid AND i.xmin IS DISTINCT FROM (SELECT r.version FROM quorate.reported r WHERE r.relation = i.indexrelid)
                                 ELSE i.indexrelid IN (SELECT r.relation FROM quorate.reported r) END);
    FOR marked IN
        SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.oid = ANY (changed) AND quorate.sends_marks_of(c, n.nspname)
         LIMIT 100 -- each takes locks
    LOOP
        complete := false; -- there may be more
        BEGIN
            PERFORM quorate.send_globals(), quorate.send_clustered(marked); -- the index may be a repaired one
        EXCEPTION WHEN lock_not_available OR deadlock_detected OR undefined_table OR undefined_object THEN
            NULL;
        END;
    END LOOP;
    DELETE FROM quorate.reported r WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = r.relation);
    DELETE FROM quorate.unsent u WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = u.relation);
    RETURN complete;
END $$;

-- make_stand_in creates a table for the rows of an unreported one, which reach this region before
-- its definition, and reports whether it did. Only built-in types have the same oid in all
-- regions: values of other types are kept as text.
CREATE OR REPLACE FUNCTION quorate.make_stand_in(schema text, name text, columns text[], types oid[], modifiers integer[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    qualified text := format('%I.%I', schema, name);
BEGIN
    PERFORM quorate.replay(current_user, true, '{}', format('CREATE TABLE %s (%s)', qualified,
        (SELECT string_agg(format('%I %s', c.name, CASE WHEN c.type < 10000 THEN format_type(c.type, c.modifier) ELSE 'text' END), ', ' ORDER BY c.n)
           FROM unnest(columns, types, modifiers) WITH ORDINALITY c (name, type, modifier, n))));
    DELETE FROM quorate.unsent u WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = u.relation);
    INSERT INTO quorate.unsent VALUES (qualified::regclass);
    RETURN true;
END $$;
