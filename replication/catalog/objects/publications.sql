-- Replication slots of the cluster are served from the log, where a consumer may be far behind the
-- catalogs. So the log says what publications and tables were like at each change:
-- while there is a publication, a command that changes these facts is followed by a message with
-- them. Package walsend reads it.

-- sent_fact has what the log says about each table and publication, under this region's OIDs. A
-- crash empties it together with fact_term, and then all facts are sent again.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.sent_fact (
    class  oid NOT NULL,
    object oid NOT NULL,
    digest text, -- of a table: see table_digests
    fact   jsonb NOT NULL,
    PRIMARY KEY (class, object)
);

-- fact_term has one row. It names the term in which sent_fact was filled, which replay does not
-- maintain. Commands on publications update the row, so that older snapshots notice them.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.fact_term (term text, single boolean PRIMARY KEY DEFAULT true);
SELECT quorate.guard_by(t, 'quorate.admit_ours()') FROM unnest('{quorate.sent_fact,quorate.fact_term}'::regclass[]) t;

-- keep_fact_term inserts the row, at the installation and after a crash. Otherwise the first transactions that keep their
-- snapshot would each insert it, and all but one fail: see share_fact_term. It only reads if the row is there.
CREATE OR REPLACE FUNCTION quorate.keep_fact_term() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.fact_term) THEN
        INSERT INTO quorate.fact_term VALUES (NULL) ON CONFLICT DO NOTHING;
    END IF;
END $$;

-- has_publications reports whether there is a publication other than Quorate's own.
CREATE OR REPLACE FUNCTION quorate.has_publications() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN EXISTS (SELECT FROM pg_publication p WHERE p.pubname <> 'quorate'); END $$;

-- publication_facts lists under 'unknown' the columns of the catalogs that are newer than this file and are set, as table_facts
-- does for each member. Replication slots refuse such a publication.
CREATE OR REPLACE FUNCTION quorate.publication_facts() RETURNS TABLE (object oid, fact jsonb)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT p.oid, jsonb_strip_nulls(jsonb_build_object('name', p.pubname, 'all_tables', p.puballtables, 'via_root', p.pubviaroot,
               'insert', p.pubinsert, 'update', p.pubupdate, 'delete', p.pubdelete, 'truncate', p.pubtruncate,
               'generated', nullif(to_jsonb(p)->>'pubgencols' <> 'n', false),
               'unknown', (SELECT jsonb_agg(DISTINCT o.key)
                             FROM (SELECT to_jsonb(p) - '{oid,pubname,pubowner,puballtables,pubinsert,pubupdate,pubdelete,pubtruncate,pubviaroot,pubgencols}'::text[] UNION ALL
                                   SELECT to_jsonb(s) - '{oid,pnpubid,pnnspid}'::text[] FROM pg_publication_namespace s WHERE s.pnpubid = p.oid) newer (columns),
                                  jsonb_each(newer.columns) o WHERE o.value NOT IN ('null', 'false')),
               'schemas', (SELECT jsonb_agg(n.nspname ORDER BY n.nspname) FROM pg_publication_namespace s JOIN pg_namespace n ON n.oid = s.pnnspid WHERE s.pnpubid = p.oid)))
      FROM pg_publication p WHERE p.pubname <> 'quorate';
END $$;

-- table_digests lists the tables that can be published. A digest is much cheaper than the fact, and
-- changes with all of it except keys and the names of columns. A transaction that keeps its snapshot can see two
-- versions of a row of pg_class: its own counts. The parent's name is that of the snapshot too. A regclass would show what others
-- have done to the parent since, and its partitions would count as changed.
CREATE OR REPLACE FUNCTION quorate.table_digests(among oid[]) RETURNS TABLE (object oid, digest text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_custom_plan AS $$
BEGIN
    RETURN QUERY
    SELECT DISTINCT ON (c.oid) c.oid, ROW(n.nspname, c.relname, c.relowner, c.relacl, c.relrowsecurity, c.relforcerowsecurity, parent.name, m.members,
                                          n.nspowner, n.nspacl, u.unstored)::text
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
      LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND c.relispartition
      LEFT JOIN LATERAL (SELECT format('%I.%I', s.nspname, t.relname) FROM pg_class t JOIN pg_namespace s ON s.oid = t.relnamespace
                          WHERE t.oid = i.inhparent ORDER BY quorate.row_age(t.xmin), quorate.row_age(s.xmin) LIMIT 1) parent (name) ON true
      LEFT JOIN (SELECT r.prrelid, array_agg(ROW(r.oid, p.pubname) ORDER BY r.oid) AS members
                   FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
                  WHERE among IS NULL OR r.prrelid = ANY (among) GROUP BY r.prrelid) m ON m.prrelid = c.oid
      LEFT JOIN (SELECT a.attrelid, array_agg(a.attnum ORDER BY a.attnum) AS unstored FROM pg_attribute a
                  WHERE (among IS NULL OR a.attrelid = ANY (among)) AND (a.attisdropped OR a.attgenerated <> '') GROUP BY a.attrelid) u ON u.attrelid = c.oid
     WHERE (among IS NULL OR c.oid = ANY (among)) AND c.oid >= 16384 AND n.nspname NOT IN ('quorate', 'information_schema')
       AND (c.relkind = 'r' AND c.relpersistence = 'p' OR c.relkind = 'p' AND c.relpersistence <> 't')
     ORDER BY c.oid, quorate.row_age(c.xmin);
END $$;

-- table_facts returns the facts of some tables or, for null, of all. Row filters are written with
-- sqltext.TextFormSettings, under which they are read.
CREATE OR REPLACE FUNCTION quorate.table_facts(among oid[]) RETURNS TABLE (object oid, digest text, fact jsonb)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off
SET "DateStyle" = 'ISO, MDY' SET "IntervalStyle" = 'postgres' SET "TimeZone" = 'UTC' SET extra_float_digits = 3 SET bytea_output = 'hex'
SET lc_monetary = 'C' SET standard_conforming_strings = on SET quote_all_identifiers = off AS $$
BEGIN
    RETURN QUERY
    SELECT d.object, d.digest, jsonb_strip_nulls(jsonb_build_object('schema', n.nspname, 'name', c.relname,
        'parent', CASE WHEN c.relispartition THEN (
            SELECT jsonb_build_object('schema', a.object_names[1], 'name', a.object_names[2])
              FROM pg_inherits i, pg_identify_object_as_address('pg_class'::regclass, i.inhparent, 0) a WHERE i.inhrelid = c.oid LIMIT 1) END,
        'partitioned', CASE WHEN c.relkind = 'p' THEN jsonb_build_object('identity', c.relreplident,
            'columns', (SELECT jsonb_agg(a.attname ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
            'key', (SELECT jsonb_agg(a.attname ORDER BY a.attnum)
                      FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
                     WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
                       AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END)) END,
        'generated', (SELECT jsonb_agg(a.attname ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated <> '' AND NOT a.attisdropped),
        'unstored', (SELECT jsonb_agg(DISTINCT a.attnum ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND (a.attisdropped OR a.attgenerated <> '')),
        'members', (
            SELECT jsonb_agg(jsonb_build_object('publication', p.pubname, 'filter', pg_get_expr(r.prqual, r.prrelid),
                'unknown', (SELECT jsonb_agg(o.key) FROM jsonb_each(to_jsonb(r) - '{oid,prpubid,prrelid,prqual,prattrs}'::text[]) o WHERE o.value NOT IN ('null', 'false')),
                'columns', (SELECT jsonb_agg(a.attname ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = ANY (r.prattrs::int2[])),
                'inputs', (SELECT jsonb_agg(jsonb_build_object('name', a.attname, 'collation', nullif(nullif(a.attcollation, 0), 100)::regcollation::text) ORDER BY a.attnum)
                             FROM pg_attribute a WHERE a.attrelid = c.oid AND strpos(r.prqual::text, ':varattno ' || a.attnum || ' ') > 0)) ORDER BY p.pubname)
              FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = c.oid),
        'readers', (SELECT jsonb_agg(DISTINCT CASE g.grantee WHEN 0 THEN '' ELSE pg_get_userbyid(g.grantee) END)
                      FROM aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) g WHERE g.privilege_type = 'SELECT'),
        'schema_users', (SELECT jsonb_agg(DISTINCT pg_get_userbyid(g.grantee))
                           FROM (SELECT n.nspowner UNION SELECT x.grantee FROM aclexplode(n.nspacl) x WHERE x.privilege_type = 'USAGE') g (grantee) HAVING bool_and(g.grantee <> 0)),
        'row_security', nullif(c.relrowsecurity, false),
        'exempt', CASE WHEN c.relrowsecurity AND NOT c.relforcerowsecurity THEN pg_get_userbyid(c.relowner) END))
      FROM quorate.table_digests(among) d,
           LATERAL (SELECT * FROM pg_class v WHERE v.oid = d.object ORDER BY quorate.row_age(v.xmin) LIMIT 1) c JOIN pg_namespace n ON n.oid = c.relnamespace;
END $$;

-- all_facts returns the facts that hold in the current snapshot, in the form of a message.
CREATE OR REPLACE FUNCTION quorate.all_facts() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.has_publications() THEN
        RETURN '{"reset": true}';
    END IF;
    RETURN jsonb_build_object('reset', true,
        'publications', (SELECT jsonb_agg(jsonb_build_object('is', f.fact)) FROM quorate.publication_facts() f),
        'tables', (SELECT jsonb_agg(jsonb_build_object('is', f.fact)) FROM quorate.table_facts(NULL) f));
END $$;

-- send_all_facts starts afresh. It waits for the transactions whose commands it would not see. It
-- does not know old names, but lists the tables that the command may have renamed.
CREATE OR REPLACE FUNCTION quorate.send_all_facts(this_term text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE quorate.fact_term IN EXCLUSIVE MODE;
    INSERT INTO quorate.fact_term VALUES (CASE WHEN quorate.has_publications() THEN this_term END) ON CONFLICT (single) DO UPDATE SET term = excluded.term;
    DELETE FROM quorate.sent_fact;
    IF quorate.has_publications() THEN
        INSERT INTO quorate.sent_fact
        SELECT 'pg_class'::regclass, f.object, f.digest, f.fact FROM quorate.table_facts(NULL) f UNION ALL
        SELECT 'pg_publication'::regclass, f.object, NULL, f.fact FROM quorate.publication_facts() f;
    END IF;
    PERFORM quorate.send('quorate.ddl.published', jsonb_build_object('reset', true,
                'publications', jsonb_agg(jsonb_build_object('is', s.fact)) FILTER (WHERE s.class = 'pg_publication'::regclass),
                'tables', jsonb_agg(jsonb_build_object('is', s.fact)) FILTER (WHERE s.class = 'pg_class'::regclass),
                'altered', jsonb_agg(jsonb_build_object('schema', s.fact->'schema', 'name', s.fact->'name')) FILTER (WHERE s.class = 'pg_class'::regclass AND s.object IN (
                    SELECT c.oid FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON d.objid = CASE d.classid WHEN 'pg_namespace'::regclass THEN c.relnamespace ELSE c.oid END
                     WHERE d.command_tag IN ('ALTER TABLE', 'ALTER INDEX', 'ALTER SCHEMA'))))::text)
       FROM quorate.sent_fact s;
END $$;

-- send_revised_facts sends what has changed about some tables, and about all publications. It first
-- locks their rows, so that it sees what another transaction has changed about the same ones.
CREATE OR REPLACE FUNCTION quorate.send_revised_facts(suspects oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    of_table       CONSTANT oid := 'pg_class'::regclass;
    of_publication CONSTANT oid := 'pg_publication'::regclass;
    publications   oid[] := ARRAY(SELECT object FROM quorate.publication_facts() f
                                    FULL JOIN (SELECT * FROM quorate.sent_fact WHERE class = of_publication) s USING (object) WHERE f.fact IS DISTINCT FROM s.fact);
    tables         oid[] := ARRAY(SELECT object FROM quorate.table_facts(suspects) f
                                    FULL JOIN (SELECT * FROM quorate.sent_fact WHERE class = of_table AND object = ANY (suspects)) s USING (object)
                                   WHERE (f.fact, f.digest) IS DISTINCT FROM (s.fact, s.digest));
    message        jsonb;
BEGIN
    IF publications = '{}' AND tables = '{}' THEN
        RETURN;
    END IF;
    PERFORM FROM quorate.sent_fact s WHERE s.class = of_table AND s.object = ANY (tables) OR s.class = of_publication AND s.object = ANY (publications)
      ORDER BY s.class, s.object FOR UPDATE;
    WITH revised AS (
        SELECT class, object, f.digest, f.fact, s.fact AS was
          FROM (SELECT of_table AS class, t.object, t.digest, t.fact FROM quorate.table_facts(tables) t UNION ALL
                SELECT of_publication, p.object, NULL, p.fact FROM quorate.publication_facts() p WHERE p.object = ANY (publications)) f
          FULL JOIN (SELECT * FROM quorate.sent_fact WHERE class = of_table AND object = ANY (tables) OR class = of_publication AND object = ANY (publications)) s USING (class, object)),
    dropped AS (DELETE FROM quorate.sent_fact s USING revised r WHERE (s.class, s.object) = (r.class, r.object) AND r.fact IS NULL),
    stored AS (INSERT INTO quorate.sent_fact SELECT r.class, r.object, r.digest, r.fact FROM revised r WHERE r.fact IS NOT NULL
               ON CONFLICT (class, object) DO UPDATE SET digest = excluded.digest, fact = excluded.fact)
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'publications', jsonb_agg(jsonb_build_object('was', r.was->'name', 'is', r.fact)) FILTER (WHERE r.class = of_publication),
               'tables', jsonb_agg(jsonb_build_object('is', r.fact,
                   'was', CASE WHEN r.was IS NOT NULL THEN jsonb_build_object('schema', r.was->'schema', 'name', r.was->'name') END)) FILTER (WHERE r.class = of_table)))
      INTO message FROM revised r WHERE r.fact IS DISTINCT FROM r.was;
    IF message <> '{}' THEN
        PERFORM quorate.send('quorate.ddl.published', message::text);
    END IF;
END $$;

-- suspect_tables returns the tables whose facts the command of the event trigger may have changed.
CREATE OR REPLACE FUNCTION quorate.suspect_tables(tag text) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    named oid[] := ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_class'::regclass);
BEGIN
    IF tag IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO') THEN
        RETURN named;
    END IF;
    RETURN ARRAY(SELECT unnest(quorate.family(n)) FROM unnest(named) n UNION
                 SELECT c.oid FROM pg_class c WHERE tag = 'ALTER TYPE' AND c.reloftype <> 0 UNION
                 SELECT object FROM quorate.table_digests(NULL) d FULL JOIN (SELECT * FROM quorate.sent_fact WHERE class = 'pg_class'::regclass) s USING (object)
                  WHERE d.digest IS DISTINCT FROM s.digest);
END $$;

-- require_current_snapshot fails if the snapshot lacks a published table, or shows an old name. The
-- functions that it calls read the catalogs as they are.
CREATE OR REPLACE FUNCTION quorate.require_current_snapshot() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t,
                      LATERAL (SELECT t.relid UNION SELECT l.relid FROM pg_partition_tree(t.relid) l UNION SELECT a.relid FROM pg_partition_ancestors(t.relid) a) r
                WHERE p.pubname <> 'quorate' AND NOT EXISTS (
                      SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = r.relid AND format('%I.%I', n.nspname, c.relname) = r.relid::regclass::text)) THEN
        RAISE EXCEPTION USING ERRCODE = '40001', MESSAGE = 'could not serialize access due to a concurrent change of a published table',
            HINT = 'Run the transaction again.';
    END IF;
END $$;

-- share_fact_term makes send_all_facts wait for this transaction. It fails with 40001 if the
-- transaction's snapshot is older than a change of a publication.
CREATE OR REPLACE FUNCTION quorate.share_fact_term() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE quorate.fact_term IN ROW SHARE MODE;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        INSERT INTO quorate.fact_term VALUES (NULL) ON CONFLICT DO NOTHING;
    END IF;
END $$;

-- send_facts runs after a command that went into main's log.
CREATE OR REPLACE FUNCTION quorate.send_facts(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    on_publication CONSTANT boolean := tag LIKE '% PUBLICATION';
    dropped_one    CONSTANT boolean := coalesce(current_setting('quorate.dropped_publication', true) = 'on', false); -- see ddl_drop
    this_term      text;
BEGIN
    -- ALTER VIEW can rename the column of a table.
    IF split_part(tag, ' ', -1) NOT IN ('TABLE', 'SCHEMA', 'PUBLICATION', 'EXTENSION') AND tag NOT IN ('GRANT', 'REVOKE', 'CREATE TABLE AS', 'SELECT INTO',
           'ALTER INDEX', 'ALTER TYPE', 'ALTER VIEW', 'ALTER MATERIALIZED VIEW', 'DROP OWNED', 'DROP TYPE', 'DROP DOMAIN', 'DROP COLLATION') THEN
        RETURN;
    END IF;
    IF on_publication THEN
        PERFORM quorate.refuse_publishing_apart(tag);
    END IF;
    IF dropped_one THEN
        PERFORM set_config('quorate.dropped_publication', '', true);
    ELSIF NOT quorate.has_publications() THEN
        PERFORM quorate.share_fact_term(); -- the first publication may be on its way
        IF NOT quorate.has_publications() THEN
            RETURN;
        END IF;
    END IF;
    this_term := coalesce((SELECT concat_ws(' ', o.counter, o.replica, o.horizon) FROM quorate.opening o WHERE o.shard = quorate.shard()), '');
    -- The consumers of a shard read main's log only while it is folded, so they begin afresh after each fold.
    this_term := concat_ws(' ', this_term, (SELECT max(s.decided) FROM quorate.shard s WHERE quorate.has_consumers(s.name)));
    IF NOT quorate.has_publications() OR NOT EXISTS (SELECT FROM quorate.fact_term f WHERE f.term = this_term) THEN
        PERFORM quorate.send_all_facts(this_term);
    ELSE
        IF on_publication OR dropped_one THEN
            UPDATE quorate.fact_term SET term = term;
        ELSE
            PERFORM quorate.share_fact_term();
        END IF;
        IF EXISTS (SELECT FROM quorate.fact_term f WHERE f.term = this_term) THEN
            PERFORM quorate.send_revised_facts(quorate.suspect_tables(tag));
        ELSE
            PERFORM quorate.send_all_facts(this_term); -- the last other publication was dropped meanwhile
        END IF;
    END IF;
    IF on_publication AND current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM quorate.require_current_snapshot();
    END IF;
END $$;

-- mark_truncated is called by the fence of a table that is being truncated. Entries name only the
-- partitions of a partitioned one, but publish_via_partition_root needs to know of it.
CREATE OR REPLACE FUNCTION quorate.mark_truncated(relation oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    root text[];
    leaf oid;
BEGIN
    IF quorate.is_replay() THEN
        RETURN;
    END IF;
    PERFORM quorate.note_begun(); -- TRUNCATE writes to pg_class like a schema change, but fires no event trigger
    IF pg_partition_root(relation) IS NULL THEN
        RETURN;
    END IF;
    SELECT t.relid INTO leaf FROM pg_partition_tree(relation) t WHERE t.isleaf AND t.level > 0 AND pg_relation_is_publishable(t.relid) LIMIT 1;
    IF leaf IS NULL OR NOT quorate.has_publications() AND current_setting('transaction_isolation') = 'read committed' THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM quorate.shard) THEN
        PERFORM quorate.enter(quorate.shard_of(leaf), 'TRUNCATE', leaf);
    ELSE
        PERFORM quorate.pass('TRUNCATE', leaf);
    END IF;
    root := (pg_identify_object_as_address('pg_class'::regclass, relation, 0)).object_names;
    -- The key "schema" takes the message into the log of the partitions.
    PERFORM quorate.send('quorate.ddl.truncated', jsonb_build_object('root', jsonb_build_object('schema', root[1], 'name', root[2]),
        'schema', (pg_identify_object_as_address('pg_class'::regclass, leaf, 0)).object_names[1])::text);
END $$;

-- published_shards lists the shards in which a publication has tables, each with one of them.
CREATE OR REPLACE FUNCTION quorate.published_shards(publication text) RETURNS TABLE (shard text, example text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT coalesce(s.name, quorate.shard()), min(c.oid::regclass::text)
      FROM pg_get_publication_tables(publication) t, LATERAL (SELECT t.relid UNION SELECT unnest(quorate.family(r.oid)) FROM pg_class r WHERE r.oid = t.relid AND r.relkind = 'p') f
      JOIN pg_class c ON c.oid = f.relid AND c.relkind = 'r' JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname <> 'quorate'
      LEFT JOIN quorate.shard s ON n.nspname = ANY (s.schemas) GROUP BY 1;
END $$;

-- check_publications says of each publication whether it is there, and names a table of it that is
-- not in the wanted shard, or in main if that is empty.
CREATE OR REPLACE FUNCTION quorate.check_publications(names text[], wanted text) RETURNS TABLE (name text, present boolean, stranger text, shard text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOREACH name IN ARRAY names LOOP
        present := EXISTS (SELECT FROM pg_publication p WHERE p.pubname = name AND p.pubname <> 'quorate');
        stranger := '';
        shard := '';
        IF present AND EXISTS (SELECT FROM quorate.shard) THEN
            SELECT coalesce(min(s.example), ''), coalesce(min(s.shard), '') INTO stranger, shard
              FROM (SELECT * FROM quorate.published_shards(name) o WHERE o.shard <> coalesce(nullif(wanted, ''), quorate.shard()) LIMIT 1) s;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;

-- has_consumers reports whether a replication slot of the cluster carries a shard.
CREATE OR REPLACE FUNCTION quorate.has_consumers(carried text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF to_regclass('quorate.slots') IS NULL THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM quorate.slots s WHERE s.shard = carried);
END $$;

-- refuse_publishing_apart refuses a change of a publication that has tables of a shard with consumers
-- and a log of its own: nothing would order the change and the shard's rows. For tables that leave a
-- publication, refuse_drop does that.
CREATE OR REPLACE FUNCTION quorate.refuse_publishing_apart(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reached record;
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.shard s WHERE quorate.has_consumers(s.name)) THEN
        RETURN;
    END IF;
    FOR reached IN
        SELECT s.name, s.apart, t.example FROM pg_publication p, quorate.published_shards(p.pubname) t JOIN quorate.shard s ON s.name = t.shard
         WHERE quorate.has_consumers(s.name) AND p.oid IN (
               SELECT coalesce(r.prpubid, n.pnpubid, c.objid) FROM pg_event_trigger_ddl_commands() c
                 LEFT JOIN pg_publication_rel r ON r.oid = c.objid AND c.classid = 'pg_publication_rel'::regclass
                 LEFT JOIN pg_publication_namespace n ON n.oid = c.objid AND c.classid = 'pg_publication_namespace'::regclass)
    LOOP
        IF reached.apart THEN
            PERFORM quorate.refuse_apart(tag, reached.example, reached.name);
        END IF;
        PERFORM quorate.enter(reached.name, tag); -- an unfold waits for this transaction
    END LOOP;
END $$;
