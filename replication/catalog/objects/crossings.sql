-- Constraints, defaults and the like must not join the tables of two logs, because two leaders would break them without an error.
-- A schema change is checked for the relations that it has touched, and a shard as a whole before it gets a log.

-- joinable lists the relations that this is about, with their shards. A null shard is main.
CREATE OR REPLACE VIEW quorate.joinable AS
    SELECT c.oid, c.relkind, coalesce((SELECT s.name FROM quorate.shard s WHERE n.nspname = ANY (s.schemas) LIMIT 1),
                                      (SELECT j.shard FROM quorate.joining j WHERE n.nspname = j.schema::pg_catalog.name LIMIT 1)) AS shard
      FROM pg_catalog.pg_class c, LATERAL (SELECT n.nspname FROM pg_catalog.pg_namespace n WHERE n.oid = c.relnamespace OFFSET 0) n
     WHERE c.relkind IN ('r', 'p', 'S', 'm') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'quorate');

CREATE OR REPLACE FUNCTION quorate.all_relations() RETURNS oid[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$ SELECT ARRAY(SELECT j.oid FROM quorate.joinable j) $$;

-- relations_in returns those of some schemas, and reads no others.
CREATE OR REPLACE FUNCTION quorate.relations_in(schemas text[]) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN ARRAY(SELECT c.oid FROM unnest(schemas) s, LATERAL (
                        SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = to_regnamespace(quote_ident(s))
                           AND d.classid IS NOT DISTINCT FROM 'pg_class'::regclass OFFSET 0) d,
                        LATERAL (SELECT c.oid FROM pg_class c WHERE c.oid = d.objid AND c.relkind IN ('r', 'p', 'S', 'm', 'f') OFFSET 0) c);
END $$;

-- declared_key returns a foreign key as the application has declared it. PostgreSQL derives others from it for partitions.
CREATE OR REPLACE FUNCTION quorate.declared_key(key oid) RETURNS oid
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(quorate.declared_key(nullif((SELECT k.conparentid FROM pg_constraint k WHERE k.oid = key LIMIT 1), 0)), key);
END $$;

-- stays_in_shards is true for a foreign key whose rows refer only to rows of their own shard. It pairs the partition columns of two
-- tables that are partitioned alike: then a row and the row that it refers to are below the same bound. All partitions
-- below that bound must be in one shard. Where a shard has a log of its own, partitions can only be dropped: see refuse_drop.
CREATE OR REPLACE FUNCTION quorate.stays_in_shards(key oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
DECLARE
    tables oid[];
BEGIN
    SELECT ARRAY[k.conrelid, k.confrelid] INTO tables
      FROM pg_constraint k JOIN pg_partitioned_table a ON a.partrelid = k.conrelid JOIN pg_partitioned_table b ON b.partrelid = k.confrelid
     WHERE k.oid = key AND (a.partstrat, a.partclass, a.partcollation) = (b.partstrat, b.partclass, b.partcollation)
       AND NOT EXISTS (SELECT FROM generate_series(0, a.partnatts - 1) i WHERE NOT EXISTS (
               SELECT FROM unnest(k.conkey, k.confkey) c (referring, referred), pg_attribute r -- whose collation the key compares in
                WHERE (c.referring, c.referred) = (a.partattrs[i], b.partattrs[i]) AND r.attrelid = b.partrelid AND r.attnum = c.referred AND r.attcollation = b.partcollation[i]));
    RETURN FOUND AND NOT EXISTS (
        SELECT FROM unnest(tables) WITH ORDINALITY t (oid, side), LATERAL (
               SELECT i.inhrelid, (SELECT pg_get_expr(c.relpartbound, 0) FROM pg_class c WHERE c.oid = i.inhrelid LIMIT 1) AS bound FROM pg_inherits i WHERE i.inhparent = t.oid OFFSET 0) p
          LEFT JOIN LATERAL (SELECT coalesce(j.shard, '') AS shard FROM unnest(quorate.family(p.inhrelid)) m, LATERAL (
               SELECT j.shard FROM quorate.joinable j WHERE j.oid = m AND j.relkind = 'r' OFFSET 0) j) leaf ON true
         GROUP BY p.bound HAVING count(DISTINCT t.side) < 2 OR count(DISTINCT leaf.shard) > 1);
END $$;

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
        SELECT c.* FROM unnest(relations) r (oid), LATERAL (SELECT c.oid, c.relkind, c.relispartition, c.relpersistence FROM pg_class c WHERE c.oid = r.oid OFFSET 0) c),
    -- each table with those through which its rows are written
    through (relation, source) AS (
        SELECT g.oid, g.oid FROM given g WHERE g.relkind IN ('r', 'p')
        UNION SELECT t.relation, i.inhparent FROM through t, LATERAL (
            SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = t.source AND pg_partition_root(t.source) IS NOT NULL OFFSET 0) i),
    joined (key, what, one, other) AS (
        SELECT k.oid, NULL, k.conrelid, k.confrelid FROM given g, LATERAL (
            SELECT k.* FROM pg_constraint k WHERE k.conrelid = g.oid AND k.contype = 'f'
            UNION ALL
            SELECT k.* FROM pg_depend q, LATERAL (SELECT * FROM pg_constraint k WHERE k.oid = q.objid AND k.confrelid = g.oid OFFSET 0) k
             WHERE g.relispartition AND q.refclassid = 'pg_class'::regclass AND q.refobjid = g.oid AND q.classid IS NOT DISTINCT FROM 'pg_constraint'::regclass OFFSET 0) k
        UNION ALL
        SELECT NULL, j.what, g.oid, j.other FROM given g, LATERAL (
            SELECT 'inheritance', i.inhparent FROM pg_inherits i WHERE NOT g.relispartition AND i.inhrelid = g.oid
            UNION ALL
            SELECT 'the owner of a sequence', q.refobjid FROM pg_depend q
             WHERE g.relkind = 'S' AND q.classid = 'pg_class'::regclass AND q.objid = g.oid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass AND q.deptype IN ('a', 'i')
            UNION ALL
            SELECT 'a materialized view', q.refobjid FROM pg_rewrite r, LATERAL (
                SELECT q.refobjid FROM pg_depend q WHERE q.classid = 'pg_rewrite'::regclass AND q.objid = r.oid AND q.refclassid IS NOT DISTINCT FROM 'pg_class'::regclass OFFSET 0) q
             WHERE g.relkind = 'm' AND r.ev_class = g.oid OFFSET 0) j (what, other)
        UNION ALL
        SELECT NULL, j.what, t.relation, j.other FROM through t, LATERAL (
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
         WHERE j.of_any_kind OR EXISTS (SELECT FROM pg_sequence s WHERE s.seqrelid = j.other OFFSET 0)),
    crossed AS (
        SELECT quorate.declared_key(j.key) AS key, j.what, j.one, a.shard, j.other, b.shard AS other_shard
          FROM joined j, LATERAL (SELECT * FROM quorate.joinable a WHERE a.oid = j.one OFFSET 0) a, LATERAL (SELECT * FROM quorate.joinable b WHERE b.oid = j.other OFFSET 0) b
         WHERE j.one <> j.other AND a.shard IS DISTINCT FROM b.shard),
    keys AS MATERIALIZED (
        SELECT k.key, (SELECT d.confrelid FROM pg_constraint d WHERE d.oid = k.key LIMIT 1) AS parent FROM (SELECT DISTINCT c.key FROM crossed c WHERE c.key IS NOT NULL OFFSET 0) k),
    shared AS MATERIALIZED (SELECT k.parent FROM (SELECT DISTINCT k.parent FROM keys k OFFSET 0) k WHERE quorate.is_shared(k.parent)), -- see parent_keys.sql
    staying AS MATERIALIZED (SELECT k.key FROM keys k WHERE CASE WHEN k.parent IN (SELECT s.parent FROM shared s) THEN true ELSE quorate.stays_in_shards(k.key) END)
    SELECT DISTINCT coalesce(c.what, (SELECT 'foreign key ' || k.conname FROM pg_constraint k WHERE k.oid = c.key LIMIT 1)), c.one::regclass, c.shard, c.other::regclass, c.other_shard
      FROM crossed c WHERE c.key IS NULL OR c.key NOT IN (SELECT s.key FROM staying s)
    UNION ALL
    -- An unlogged sequence writes no WAL, so nothing stops a transaction that only draws from it in another shard's region. That is
    -- how one is used that no column owns. So it joins its shard with all others.
    SELECT 'an unlogged sequence', g.oid::regclass, j.shard, NULL, s.name
      FROM given g, LATERAL (SELECT j.shard FROM quorate.joinable j WHERE j.oid = g.oid OFFSET 0) j, (SELECT s.name FROM quorate.live_shard s UNION ALL SELECT NULL) s
     WHERE g.relkind = 'S' AND g.relpersistence = 'u' AND j.shard IS DISTINCT FROM s.name AND NOT EXISTS (
           SELECT FROM pg_depend q WHERE q.classid = 'pg_class'::regclass AND q.objid = g.oid AND q.refobjsubid > 0 AND q.deptype IN ('a', 'i') OFFSET 0);
END $$;

-- describe_crossing says what is in the way, in a sentence for the refusals.
CREATE OR REPLACE FUNCTION quorate.describe_crossing(what text, one text, shard text, other text, other_shard text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN other IS NULL THEN format('two regions would hand out the values of unlogged sequence %s, unless you run ALTER SEQUENCE %1$s SET LOGGED', one)
        ELSE format('%s joins %s (shard %s) and %s (shard %s)', what, one, coalesce(shard, quorate.shard()), other, coalesce(other_shard, quorate.shard())) END
$$;

-- crossing lists all that keeps shards from having logs of their own. A view that is replaced must keep its columns' collations.
CREATE OR REPLACE VIEW quorate.crossing AS
    SELECT c.what COLLATE "C" AS what, c.one::text AS one, c.shard, c.other::text AS other, c.other_shard FROM quorate.crossings(quorate.all_relations()) c;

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
            IF crossed.other IS NULL THEN
                RAISE EXCEPTION USING ERRCODE = '0A000', HINT = 'Make the sequence logged, or let a column own it.',
                    MESSAGE = format('cannot execute %s: beside shard %s, two regions would hand out the values of unlogged sequence %s', tag, crossed.name, crossed.one);
            END IF;
            RAISE EXCEPTION USING ERRCODE = '0A000',
                MESSAGE = format('cannot execute %s: %s would join %s and %s, which are in two shards', tag, crossed.what, crossed.one, crossed.other),
                DETAIL = (SELECT string_agg(DISTINCT quorate.describe_crossing(c.what, c.one::text, c.shard, c.other::text, c.other_shard), E'\n')
                            FROM quorate.crossings(relations) c JOIN quorate.shard s ON s.apart AND s.name IN (c.shard, c.other_shard)),
                HINT = format('Keep both in one shard, or fold shard %s.', crossed.name);
        END IF;
        PERFORM quorate.enter(crossed.name, tag);
    END LOOP;
END $$;
