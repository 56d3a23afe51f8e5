-- Constraints, defaults and the like must not join the tables of two logs, because two leaders would break them without an error.
-- A schema change is checked for the relations that it has touched, and a shard as a whole before it gets a log.

-- joinable lists the relations that this is about, with their shards. A null shard is main.
CREATE OR REPLACE VIEW quorate.joinable AS
    SELECT c.oid, (SELECT s.name FROM quorate.shard s WHERE n.nspname = ANY (s.schemas) LIMIT 1) AS shard
      FROM pg_catalog.pg_class c, LATERAL (SELECT n.nspname FROM pg_catalog.pg_namespace n WHERE n.oid = c.relnamespace OFFSET 0) n
     WHERE c.relkind IN ('r', 'p', 'S', 'm') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'quorate');

CREATE OR REPLACE FUNCTION quorate.all_relations() RETURNS oid[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$ SELECT ARRAY(SELECT j.oid FROM quorate.joinable j) $$;

-- crossings lists what joins some relations with those of another shard. It finds what a relation is built on,
-- and the foreign keys that refer to a partition. With OFFSET each row is looked up by itself, whatever the catalogs' statistics are.
-- IS NOT DISTINCT FROM keeps the planner from the other index of pg_depend, in which it would read all rows of a class.
CREATE OR REPLACE FUNCTION quorate.crossings(relations oid[]) RETURNS TABLE (what text, one regclass, shard text, other regclass, other_shard text)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH RECURSIVE given AS (
        SELECT c.* FROM unnest(relations) r (oid), LATERAL (SELECT c.oid, c.relkind, c.relispartition FROM pg_class c WHERE c.oid = r.oid OFFSET 0) c),
    -- each table with those through which its rows are written
    through (relation, source) AS (
        SELECT g.oid, g.oid FROM given g WHERE g.relkind IN ('r', 'p')
        UNION SELECT t.relation, i.inhparent FROM through t, LATERAL (
            SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = t.source AND pg_partition_root(t.source) IS NOT NULL OFFSET 0) i),
    joined (what, one, other) AS (
        SELECT 'foreign key ' || k.conname, k.conrelid, k.confrelid FROM given g, LATERAL (
            SELECT k.* FROM pg_constraint k WHERE k.conrelid = g.oid AND k.contype = 'f'
            UNION ALL
            SELECT k.* FROM pg_depend q, LATERAL (SELECT * FROM pg_constraint k WHERE k.oid = q.objid AND k.confrelid = g.oid OFFSET 0) k
             WHERE g.relispartition AND q.refclassid = 'pg_class'::regclass AND q.refobjid = g.oid AND q.classid IS NOT DISTINCT FROM 'pg_constraint'::regclass OFFSET 0) k
        UNION ALL
        SELECT j.what, g.oid, j.other FROM given g, LATERAL (
            SELECT 'inheritance', i.inhparent FROM pg_inherits i WHERE NOT g.relispartition AND i.inhrelid = g.oid
            UNION ALL
            SELECT 'the owner of a sequence', q.refobjid FROM pg_depend q
             WHERE g.relkind = 'S' AND q.classid = 'pg_class'::regclass AND q.objid = g.oid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass AND q.deptype IN ('a', 'i')
            UNION ALL
            SELECT 'a materialized view', q.refobjid FROM pg_rewrite r, LATERAL (
                SELECT q.refobjid FROM pg_depend q WHERE q.classid = 'pg_rewrite'::regclass AND q.objid = r.oid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass OFFSET 0) q
             WHERE g.relkind = 'm' AND r.ev_class = g.oid OFFSET 0) j (what, other)
        UNION ALL
        SELECT j.what, t.relation, j.other FROM through t, LATERAL (
            SELECT 'a default', q.refobjid, t.source = t.relation FROM pg_attrdef d, LATERAL (
                SELECT q.refobjid FROM pg_depend q WHERE q.classid = 'pg_attrdef'::regclass AND q.objid = d.oid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass AND q.refobjid <> t.source OFFSET 0) q
             WHERE d.adrelid = t.source
            UNION ALL
            SELECT 'an identity column', q.objid, false FROM pg_depend q
             WHERE t.source <> t.relation AND q.refclassid = 'pg_class'::regclass AND q.refobjid = t.source AND q.classid IS NOT DISTINCT FROM 'pg_class'::regclass AND q.deptype = 'i'
            UNION ALL -- A domain over another has a copy of its default.
            SELECT 'the default of a domain', q.refobjid, false FROM pg_attribute a, LATERAL (
                SELECT q.refobjid FROM pg_depend q WHERE q.classid = 'pg_type'::regclass AND q.objid = a.atttypid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass OFFSET 0) q
             WHERE a.attrelid = t.source AND a.attnum > 0 AND a.atttypid >= 16384 AND NOT a.atthasdef OFFSET 0) j (what, other, of_any_kind)
         WHERE j.of_any_kind OR EXISTS (SELECT FROM pg_sequence s WHERE s.seqrelid = j.other OFFSET 0))
    SELECT DISTINCT j.what, j.one::regclass, a.shard, j.other::regclass, b.shard
      FROM joined j, LATERAL (SELECT * FROM quorate.joinable a WHERE a.oid = j.one OFFSET 0) a, LATERAL (SELECT * FROM quorate.joinable b WHERE b.oid = j.other OFFSET 0) b
     WHERE j.one <> j.other AND a.shard IS DISTINCT FROM b.shard;
END $$;

-- crossing lists all that keeps shards from having logs of their own.
CREATE OR REPLACE VIEW quorate.crossing AS
    SELECT c.what, c.one::text AS one, c.shard, c.other::text AS other, c.other_shard FROM quorate.crossings(quorate.all_relations()) c;

-- refuse_crossings refuses a command after which some relations would join a shard that has a log of its own with another. What joins a
-- folded shard passes its gate, so that an unfold waits for this transaction, and then finds it.
CREATE OR REPLACE FUNCTION quorate.refuse_crossings(tag text, relations oid[]) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    crossed record;
BEGIN
    FOR crossed IN SELECT DISTINCT ON (s.apart, s.name) s.name, s.apart, c.* FROM quorate.crossings(relations) c JOIN quorate.shard s ON s.name IN (c.shard, c.other_shard)
                    ORDER BY s.apart DESC, s.name LOOP
        IF crossed.apart THEN
            RAISE EXCEPTION USING ERRCODE = '0A000',
                MESSAGE = format('cannot execute %s: %s would join %s and %s, which are in two shards', tag, crossed.what, crossed.one, crossed.other),
                HINT = format('Keep both in one shard, or fold shard %s.', crossed.name);
        END IF;
        PERFORM quorate.enter(crossed.name, tag);
    END LOOP;
END $$;
