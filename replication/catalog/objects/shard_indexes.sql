-- While a shard has a log of its own, its leader orders these changes of its schemas: CREATE
-- and DROP INDEX, COMMENT ON INDEX, and REFRESH MATERIALIZED VIEW. All others are main's, see
-- refuse_reach. Replay of the two logs is at different places in each region. So such a
-- command may use only what main cannot change meanwhile: what belongs to the shard, what
-- its tables are built on, and what comes with PostgreSQL.

-- may_be_own reports whether a command of this kind can go into the log of another shard
-- than main.
CREATE OR REPLACE FUNCTION quorate.may_be_own(tag text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF tag NOT IN ('CREATE INDEX', 'DROP INDEX', 'COMMENT', 'REFRESH MATERIALIZED VIEW') THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM quorate.shard s WHERE s.apart) AND NOT quorate.is_replay() AND NOT quorate.is_bookkeeping();
END $$;

-- own_log names the shard into whose log a command goes that has been let in, null for main.
CREATE OR REPLACE FUNCTION quorate.own_log(tag text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.may_be_own(tag) THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT s.name FROM quorate.shard s WHERE s.apart AND s.name = current_setting('quorate.wrote', true));
END $$;

-- uses lists what an index or materialized view is built on, except for PostgreSQL's own
-- objects and tables of the shard. foreign: main may change it at any time.
CREATE OR REPLACE FUNCTION quorate.uses(relation oid, shard quorate.shard) RETURNS TABLE (classid oid, objid oid, is_foreign boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE used (classid, objid, ours) AS (
        SELECT 'pg_class'::regclass::oid, relation, true
        UNION
        SELECT x.refclassid, x.refobjid, coalesce(i.schema = ANY (shard.schemas), false)
          FROM used u, LATERAL (
            SELECT d.refclassid, d.refobjid FROM pg_depend d WHERE d.classid = u.classid AND d.objid = u.objid
            UNION ALL SELECT d.refclassid, d.refobjid FROM pg_rewrite r JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid
             WHERE u.classid = 'pg_class'::regclass AND r.ev_class = u.objid) x, LATERAL pg_identify_object(x.refclassid, x.refobjid, 0) i
         WHERE u.ours AND x.refobjid >= 16384 AND x.refclassid NOT IN ('pg_namespace'::regclass, 'pg_extension'::regclass)
           AND (u.objid = relation OR u.classid <> 'pg_class'::regclass OR EXISTS (SELECT FROM pg_class c WHERE c.oid = u.objid AND c.relkind = 'v')))
    SELECT u.classid, u.objid, NOT u.ours AND (u.classid = 'pg_class'::regclass OR NOT EXISTS ( -- refuse_reach keeps main from changing these
            SELECT FROM quorate.built b WHERE b.classid = u.classid AND b.objid = u.objid AND b.schema = ANY (shard.schemas) AND b.kind IN ('r', 'p', 'm')))
      FROM used u WHERE u.objid <> relation AND NOT (u.ours AND u.classid = 'pg_class'::regclass)
$$;

-- target finds the relation in the text of such a command, and whether it says CONCURRENTLY;
-- null if it is not the only statement that was sent.
CREATE OR REPLACE FUNCTION quorate.target(tag text, query text, OUT name text, OUT online boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    word  CONSTANT text := '(?:"(?:[^"]|"")+"|(?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*)';
    path  CONSTANT text := '(' || word || '(?:\s*\.\s*' || word || ')*)';
    found text[];
BEGIN
    SELECT CASE WHEN count(*) = 1 THEN regexp_match(max(s.bare) COLLATE "C", CASE tag
               WHEN 'CREATE INDEX' THEN '^create\s+(?:unique\s+)?index\s+(concurrently\s+)?(?:if\s+not\s+exists\s+)?(?:' || word || '\s+)?on\s+(?:only\s+)?' || path
               WHEN 'DROP INDEX' THEN '^drop\s+index\s+(concurrently\s+)?(?:if\s+exists\s+)?' || path
               WHEN 'COMMENT' THEN '^comment\s+on\s+index\s+()' || path
               ELSE '^refresh\s+materialized\s+view\s+(concurrently\s+)?' || path END, 'i') END
      INTO found FROM quorate.split(query) s;
    name := found[2];
    online := coalesce(found[1], '') <> '';
END $$;

-- begin_own refuses such a command, before it works, where the shard is not led, and some that
-- would leave an invalid index. named is null if the relation is not known yet.
CREATE OR REPLACE FUNCTION quorate.begin_own(tag text, named regclass, online boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ours     quorate.shard;
    borrowed text;
    written  text;
    indexes  oid[]; -- that the command may name
BEGIN
    IF tag = 'DROP INDEX' THEN
        -- Afterwards nothing says what the index used. CONCURRENTLY takes several transactions.
        written := quorate.english_context(3);
        written := quorate.running_text(tag, written);
        IF written !~* 'u&' COLLATE "C" THEN
            indexes := ARRAY(SELECT c.oid FROM unnest(quorate.tokens_of(written)) t, LATERAL (SELECT parse_ident(t, false) WHERE t !~ '^[(),%]$' OFFSET 0) n (parts),
                                    LATERAL (SELECT c.oid FROM pg_class c WHERE c.relname = n.parts[cardinality(n.parts)]::name AND c.relkind IN ('i', 'I')
                                                AND (cardinality(n.parts) = 1 OR c.relnamespace = to_regnamespace(quote_ident(n.parts[cardinality(n.parts) - 1]))) OFFSET 0) c);
        ELSE
            indexes := ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind IN ('i', 'I'));
        END IF;
        SELECT string_agg(i.oid::text, ' ') INTO borrowed
          FROM (SELECT c.oid, s FROM unnest(indexes) o, LATERAL (SELECT c.oid, c.relnamespace FROM pg_class c WHERE c.oid = o OFFSET 0) c, quorate.shard s
                 WHERE s.apart AND (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) = ANY (s.schemas) AND EXISTS (
                       SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid <> 'pg_class'::regclass AND d.refobjid::bigint >= 16384 OFFSET 0)
                OFFSET 0) i
         WHERE EXISTS (SELECT FROM quorate.uses(i.oid, i.s) u WHERE u.is_foreign);
        PERFORM set_config('quorate.borrowing', coalesce(borrowed, ''), false);
    END IF;
    SELECT s.* INTO ours FROM quorate.shard s JOIN pg_class c ON c.oid = named JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname = ANY (s.schemas) WHERE s.apart;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM quorate.enter(ours.name, tag), quorate.await_joins(tag, ours.name);
    IF quorate.is_unreported(named) THEN
        PERFORM quorate.send_relations(false, false);
    END IF;
    IF online AND tag = 'CREATE INDEX' THEN
        -- A build that fails leaves an invalid index, and only main's leader tells the other
        -- regions when that is repaired.
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot execute CREATE INDEX CONCURRENTLY: %s belongs to shard %s, which has a log of its own', named, ours.name),
            HINT = format('Leave out CONCURRENTLY, or run the command with "paxosctl shard migrate %s -- COMMAND", which folds the shard meanwhile.', ours.name);
    ELSIF online AND named::oid::text = ANY (string_to_array(borrowed, ' ')) THEN
        PERFORM quorate.refuse_apart(tag, named::text, ours.name);
    END IF;
END $$;

-- enter_own lets a command in that goes into the log of a shard, refuses one that would have
-- to, and returns false for all others.
CREATE OR REPLACE FUNCTION quorate.enter_own(tag text, path text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind  CONSTANT text := CASE tag WHEN 'REFRESH MATERIALIZED VIEW' THEN 'materialized view' ELSE 'index' END;
    ours  quorate.shard;
    made  record;
    wrong text;
BEGIN
    IF tag = 'DROP INDEX' OR NOT quorate.may_be_own(tag) THEN
        RETURN false; -- see drop_own
    END IF;
    SELECT d.objid, d.object_identity AS name, s AS shard INTO made FROM pg_event_trigger_ddl_commands() d JOIN quorate.shard s ON s.apart AND d.schema_name = ANY (s.schemas)
     WHERE d.object_type = kind LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    ours := made.shard;
    IF quorate.is_unreported(made.objid) OR EXISTS (
            SELECT FROM pg_index i WHERE i.indexrelid = made.objid AND (i.indrelid IN (SELECT u.relation FROM quorate.unsent u)
               OR EXISTS (SELECT FROM pg_class c WHERE c.oid = i.indrelid AND c.relkind = 'r' AND NOT c.relhastriggers))) THEN
        RAISE serialization_failure USING MESSAGE = format('cannot execute %s: its relation was created within EXPLAIN ANALYZE, and has not reached the other regions yet', tag),
            HINT = 'Try again in a second.';
    END IF;
    IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() d, pg_partition_tree(d.objid) p JOIN pg_class c ON c.oid = p.relid JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE n.nspname <> ALL (ours.schemas)) THEN
        PERFORM quorate.refuse_apart(tag, made.name, ours.name);
    END IF;
    IF tag <> 'COMMENT' THEN
        SELECT pg_describe_object(u.classid, u.objid, 0) INTO wrong FROM quorate.uses(made.objid, ours) u WHERE u.is_foreign LIMIT 1;
        IF FOUND THEN
            PERFORM quorate.refuse_apart(format('%s with %s', tag, wrong), made.name, ours.name);
        END IF;
    END IF;
    IF tag = 'CREATE INDEX' AND current_setting('server_version_num')::integer < 170000 AND quorate.path_within(path, ours.schemas) IS NULL THEN
        -- Later versions build indexes with a search_path of their own.
        SELECT u.objid::regprocedure INTO wrong FROM quorate.uses(made.objid, ours) u JOIN pg_proc p ON u.classid = 'pg_proc'::regclass AND p.oid = u.objid JOIN pg_language l ON l.oid = p.prolang
         WHERE l.lanname NOT IN ('internal', 'c') AND p.prosqlbody IS NULL AND NOT EXISTS (SELECT FROM unnest(p.proconfig) o WHERE o LIKE 'search\_path=%') LIMIT 1;
        IF FOUND THEN
            RAISE EXCEPTION USING ERRCODE = '0A000',
                MESSAGE = format('cannot execute %s: what function %s does may depend on search_path, which names other schemas than those of shard %s', tag, wrong, ours.name),
                HINT = format('SET search_path = %s, and try again.', (SELECT string_agg(quote_ident(n), ', ') FROM unnest(ours.schemas) n));
        END IF;
    END IF;
    PERFORM quorate.enter(ours.name, tag), quorate.await_joins(tag, ours.name);
    RETURN true;
END $$;

-- drop_own is enter_own for DROP INDEX.
CREATE OR REPLACE FUNCTION quorate.drop_own(tag text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    borrowing CONSTANT text[] := string_to_array(current_setting('quorate.borrowing', true), ' ');
    ours  quorate.shard;
    name  text;
BEGIN
    IF tag <> 'DROP INDEX' OR NOT quorate.may_be_own(tag) THEN
        RETURN false;
    END IF;
    SELECT s.* INTO ours FROM pg_event_trigger_dropped_objects() d JOIN quorate.shard s ON s.apart AND d.schema_name = ANY (s.schemas) ORDER BY s.number LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    SELECT d.object_identity INTO name FROM pg_event_trigger_dropped_objects() d
     WHERE d.object_type <> 'index' OR NOT coalesce(d.schema_name = ANY (ours.schemas), false) OR d.objid::text = ANY (borrowing) LIMIT 1;
    IF FOUND THEN
        PERFORM quorate.refuse_apart(tag, name, ours.name);
    END IF;
    PERFORM quorate.enter(ours.name, tag), quorate.await_joins(tag, ours.name);
    RETURN true;
END $$;

-- refuse_copies refuses a table of main with the indexes of a table whose indexes are in
-- another log: each region would copy those that it has at that moment.
CREATE OR REPLACE FUNCTION quorate.refuse_copies(statement text, path text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    copied  regclass;
    reached text;
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.shard s WHERE s.apart) THEN
        RETURN;
    END IF;
    SELECT n.relation, s.name INTO copied, reached FROM quorate.copied_tables(statement, path) n
      JOIN pg_class c ON c.oid = n.relation JOIN pg_namespace m ON m.oid = c.relnamespace JOIN quorate.shard s ON s.apart AND m.nspname = ANY (s.schemas)
     WHERE n.with_indexes LIMIT 1;
    IF FOUND THEN
        PERFORM quorate.refuse_apart('CREATE TABLE with the indexes of another', copied::text, reached);
    END IF;
END $$;

-- path_within returns a search_path if it names no other schemas than these, else null.
CREATE OR REPLACE FUNCTION quorate.path_within(path text, schemas text[]) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT path WHERE NOT EXISTS (SELECT FROM regexp_split_to_table(path, '\s*,\s*') p WHERE btrim(p) <> ALL (ARRAY(SELECT quote_ident(s) FROM unnest(schemas) s) || '{pg_catalog,pg_temp}'::text[]))
$$;

-- send_own writes such a command to the log, with the names that it has found here. The
-- message tells which schema it is about. It names a relation if code of the relation's
-- owner may run: see quorate.replay_own.
CREATE OR REPLACE FUNCTION quorate.send_own(tag text, caller jsonb, log text, dropped text, objects text) RETURNS void
LANGUAGE plpgsql SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
DECLARE
    ours  quorate.shard := (SELECT s FROM quorate.shard s WHERE s.name = log);
    path  text := coalesce(quorate.path_within(caller->>'search_path', ours.schemas), (SELECT string_agg(quote_ident(s), ', ') FROM unnest(ours.schemas) s));
    place text := current_setting('default_tablespace');
    made  record;
    about jsonb := jsonb_build_object('schema', ours.schemas[1]);
    text_of text := 'DROP INDEX IF EXISTS ' || dropped; -- an image that is being taken may lack it already
BEGIN
    IF tag <> 'DROP INDEX' THEN
        SELECT i.*, c.relkind, t.spcname, obj_description(c.oid, 'pg_class') AS comment INTO made FROM pg_event_trigger_ddl_commands() d JOIN pg_index i ON i.indexrelid = d.objid
          JOIN pg_class c ON c.oid = d.objid LEFT JOIN pg_tablespace t ON t.oid = c.reltablespace;
        text_of := format('COMMENT ON INDEX %s IS %L', made.indexrelid::regclass, made.comment);
    END IF;
    IF tag = 'CREATE INDEX' THEN
        text_of := pg_get_indexdef(made.indexrelid);
        IF made.relkind = 'I' AND made.indisvalid THEN -- the partitions have it too
            text_of := regexp_replace(text_of, '^(CREATE (?:UNIQUE )?INDEX (?:"(?:[^"]|"")+"|[^" ]+) ON )ONLY ', '\1');
        END IF;
        IF EXISTS (SELECT FROM quorate.uses(made.indexrelid, ours)) THEN
            about := about || jsonb_build_object('owned', made.indrelid::regclass::text);
        END IF;
        PERFORM set_config('default_tablespace', coalesce(made.spcname, ''), true);
    END IF;
    PERFORM quorate.send_ddl(tag, caller || jsonb_build_object('search_path', path, 'standard_conforming_strings', 'on'), text_of, objects, about),
            set_config('default_tablespace', place, true);
END $$;
