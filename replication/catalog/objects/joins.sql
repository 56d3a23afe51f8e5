-- Schemas of main can join a shard that keeps its log. On their way they have a row in quorate.joining, and their tables have a fence
-- that lets nobody pass. Main's leader closes them before it proposes the join, and every region opens them when the shard's leader has
-- admitted them. Nothing here looks at the shard's other tables.

CREATE OR REPLACE FUNCTION quorate_fence.closed() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_catalog.to_regclass('quorate.open') IS NULL THEN
        RETURN NULL; -- restored outside a cluster
    ELSIF NOT quorate.is_replay() THEN
        RAISE EXCEPTION USING ERRCODE = '25006', HINT = 'Try again shortly, in a session of that shard.',
            MESSAGE = pg_catalog.format('cannot execute %s: schema %I is joining another shard', TG_OP, TG_TABLE_SCHEMA);
    END IF;
    RETURN NULL;
END $$;

-- built_upon returns the relations that a constraint, a default, a query or inheritance ties to some others. A domain's default
-- could reach any table.
CREATE OR REPLACE FUNCTION quorate.built_upon(relations oid[]) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT CASE WHEN bool_or(q.classid = 'pg_type'::regclass AND q.deptype = 'n') THEN quorate.all_relations() ELSE array_agg(DISTINCT m) END
              FROM unnest(relations) r (oid), LATERAL (SELECT * FROM pg_depend q WHERE q.refclassid = 'pg_class'::regclass AND q.refobjid = r.oid OFFSET 0) q,
                   unnest(quorate.family(CASE q.classid
                       WHEN 'pg_class'::regclass THEN q.objid
                       WHEN 'pg_constraint'::regclass THEN (SELECT k.conrelid FROM pg_constraint k WHERE k.oid = q.objid LIMIT 1)
                       WHEN 'pg_attrdef'::regclass THEN (SELECT d.adrelid FROM pg_attrdef d WHERE d.oid = q.objid LIMIT 1)
                       WHEN 'pg_rewrite'::regclass THEN (SELECT w.ev_class FROM pg_rewrite w WHERE w.oid = q.objid LIMIT 1) END)) m);
END $$;

-- try_join gives schemas their rows, and says what is in the way. needs_fold is true if a partitioned table would span shards, whose
-- other partitions then need triggers too.
CREATE OR REPLACE FUNCTION quorate.try_join(shard text, schemas text[], OUT needs_fold boolean, OUT crossings text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    relations CONSTANT oid[] := quorate.relations_in(schemas);
BEGIN
    needs_fold := NOT ARRAY(SELECT t.relid::oid FROM (SELECT DISTINCT pg_partition_root(r) FROM unnest(relations) r) p (root), pg_partition_tree(p.root) t) <@ relations;
    INSERT INTO quorate.joining SELECT unnest(schemas), shard ON CONFLICT (schema) DO UPDATE SET shard = excluded.shard;
    SELECT coalesce(string_agg(DISTINCT quorate.describe_crossing(c.what, c.one::text, c.shard, c.other::text, c.other_shard), E'\n'), '') INTO crossings
      FROM quorate.crossings(ARRAY(SELECT DISTINCT unnest(relations || quorate.built_upon(relations)))) c WHERE try_join.shard IN (c.shard, c.other_shard);
END $$;

-- close_schemas closes the tables of schemas that have such rows, and reports whether they have keys to main. It waits for their writers,
-- and for those of a parent that gets its triggers: one of these may have deleted a row that the shard's leader still has.
CREATE OR REPLACE FUNCTION quorate.close_schemas(shard text, schemas text[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    ours      CONSTANT quorate.shard := (SELECT s FROM quorate.shard s WHERE s.name = close_schemas.shard);
    relations CONSTANT oid[] := quorate.relations_in(schemas);
    fence     record;
BEGIN
    FOR fence IN SELECT t.oid, t.tgrelid FROM pg_trigger t
                  WHERE t.tgrelid = ANY (relations) AND t.tgname = 'quorate_fence' AND t.tgfoid <> 'quorate_fence.closed()'::regprocedure ORDER BY t.tgrelid LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', fence.tgrelid::regclass);
        PERFORM quorate.change_fence(fence.oid, 'quorate_fence.closed()'::regprocedure);
    END LOOP;
    IF EXISTS (SELECT FROM unnest(relations) r WHERE quorate.kept_columns(r, ours) IS NOT NULL) THEN -- a parent joins its children
        PERFORM quorate.place_keys(shard);
    END IF;
    PERFORM quorate.make_present_shard_of(), quorate.note_sequence_change();
    RETURN quorate.fit_keys(ours, relations, true) <> '{}';
END $$;

-- join_shard records joins of main's log, with a slot for each schema. It does nothing if the shard was placed again since.
CREATE OR REPLACE FUNCTION quorate.join_shard(shard text, decided bigint, schemas text[], slots bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    added text[];
BEGIN
    WITH noted AS (
        INSERT INTO quorate.joining SELECT n.schema, s.name, n.slot FROM unnest(schemas, slots) n (schema, slot), quorate.shard s
         WHERE s.name = join_shard.shard AND s.decided = join_shard.decided AND n.schema <> ALL (s.schemas)
            ON CONFLICT ON CONSTRAINT joining_pkey DO UPDATE SET shard = excluded.shard, slot = excluded.slot RETURNING schema)
    SELECT array_agg(n.schema) INTO added FROM noted n;
    IF added IS NOT NULL THEN -- At the end, because messages name the shard's log by its first schema.
        UPDATE quorate.shard s SET schemas = s.schemas || added WHERE s.name = join_shard.shard;
        PERFORM quorate.close_schemas(shard, added);
    END IF;
END $$;

-- open_closed gives the tables whose schemas have lost these rows the fence of their shard.
CREATE OR REPLACE FUNCTION quorate.open_closed() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    fence record;
BEGIN
    FOR fence IN SELECT t.oid, t.tgrelid, (SELECT s.fence FROM quorate.shard s WHERE n.schema = ANY (s.schemas) LIMIT 1) AS due
                   FROM pg_depend d, LATERAL (SELECT t.oid, t.tgrelid FROM pg_trigger t WHERE t.oid = d.objid OFFSET 0) t,
                        LATERAL (SELECT (pg_identify_object_as_address('pg_class'::regclass, t.tgrelid, 0)).object_names[1]) n (schema)
                  WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = 'quorate_fence.closed()'::regprocedure AND d.classid IS NOT DISTINCT FROM 'pg_trigger'::regclass
                    AND NOT EXISTS (SELECT FROM quorate.joining j WHERE j.schema = n.schema COLLATE "default") ORDER BY t.tgrelid LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', fence.tgrelid::regclass);
        PERFORM quorate.change_fence(fence.oid, coalesce(fence.due, 'quorate_fence.fence()'::regprocedure));
    END LOOP;
    PERFORM quorate.make_present_shard_of();
END $$;

-- admit_schemas opens those that have joined a shard up to a slot of main's log.
CREATE OR REPLACE FUNCTION quorate.admit_schemas(shard text, through bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM quorate.joining j WHERE j.shard = admit_schemas.shard AND j.slot <= through;
    PERFORM quorate.open_closed(), quorate.note_sequence_change();
END $$;

-- cancel_joins opens the schemas that this region has closed in vain. logged are those whose join has taken effect. It only reads if there are none.
CREATE OR REPLACE FUNCTION quorate.cancel_joins(logged text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    shards CONSTANT text[] := ARRAY(SELECT DISTINCT j.shard FROM quorate.joining j WHERE j.slot IS NULL AND j.schema <> ALL (logged));
BEGIN
    IF shards <> '{}' THEN
        DELETE FROM quorate.joining j WHERE j.slot IS NULL AND j.schema <> ALL (logged);
        PERFORM quorate.open_closed(), quorate.note_sequence_change();
        PERFORM quorate.place_keys(s) FROM unnest(shards) s;
    END IF;
END $$;

-- await_joins lets a schema change wait until it is known which log orders each schema. For main's log that is when no join is being
-- proposed, and for the log of a shard when that has admitted all its schemas. The lock makes the next join wait for the transaction.
CREATE OR REPLACE FUNCTION quorate.await_joins(tag text, shard text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    deadline CONSTANT timestamptz := clock_timestamp() + interval '10 s';
BEGIN
    IF shard IS NULL THEN
        PERFORM pg_advisory_xact_lock_shared(1903521651, 0);
    END IF;
    IF quorate.keeps_snapshot() THEN
        IF EXISTS (SELECT FROM pg_namespace n LEFT JOIN (SELECT s.name, unnest(s.schemas) FROM quorate.shard s) s (name, schema) ON s.schema = n.nspname::text
                    WHERE quorate.present_shard_of(n.nspname::text) <> coalesce(s.name, '')) THEN
            RAISE serialization_failure USING MESSAGE = format('cannot execute %s: a schema has changed shards since this transaction took its snapshot', tag),
                HINT = 'The transaction might succeed if retried.';
        END IF;
        RETURN;
    END IF;
    WHILE EXISTS (SELECT FROM quorate.joining j WHERE CASE WHEN j.slot IS NOT NULL THEN j.shard END IS NOT DISTINCT FROM await_joins.shard) LOOP
        IF clock_timestamp() > deadline THEN
            RAISE serialization_failure USING MESSAGE = format('cannot execute %s: a schema has been joining a shard for 10 s', tag),
                HINT = 'See "paxosctl status", and repeat the transaction.';
        END IF;
        PERFORM pg_sleep(0.01);
    END LOOP;
END $$;
