-- A concurrent build that fails leaves an invalid index. No event trigger fires for the failure nor,
-- before PostgreSQL 17, for the REINDEX that repairs the index. All regions get such an index: see
-- unfinished.sql. If the probe table_changes fails, the index exists in one region, which records its build in
-- quorate.index_build, and sends it with the roles when it has become valid.

-- index_starts records the beginning of a concurrent build; the build's first
-- transaction commits the record.
CREATE OR REPLACE FUNCTION quorate.index_starts(tag text) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    context text;
BEGIN
    -- Only a client's own command can be concurrent. The first five lines lead here from the event trigger.
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF tag <> 'CREATE INDEX' OR split_part(context, E'\n', 6) <> '' OR quorate.is_replay() OR quorate.is_bookkeeping() THEN
        RETURN;
    END IF;
    PERFORM set_config('quorate.index_build', '', false); -- of one that failed
    IF strpos(lower(current_query() COLLATE "C"), 'concurrently') > 0 AND quorate.says(current_query(), '\mindex\s+concurrently\M') THEN
        PERFORM quorate.refuse_concurrent_build(current_query());
        IF quorate.sends_unfinished() THEN
            PERFORM quorate.await_first_commit();
        ELSE
            INSERT INTO quorate.index_build (xid) VALUES (pg_current_xact_id()) ON CONFLICT DO NOTHING;
        END IF;
        PERFORM set_config('quorate.index_build', pg_current_xact_id()::text, false), quorate.note_build();
        PERFORM set_config('quorate.index_horizon', pg_snapshot_xmin(quorate.own_snapshot())::text, false); -- see quorate.was_overtaken
    END IF;
END $$;

-- lock_again locks the table of a concurrent build against renaming. PostgreSQL has released the table before
-- the event trigger, so a command that has waited for it goes first. A stronger lock would deadlock with a second build.
-- LOCK refuses materialized views, whereas PREPARE locks any relation and runs nothing.
CREATE OR REPLACE FUNCTION quorate.lock_again(relation regclass) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    name text;
BEGIN
    FOR attempt IN 1..10 LOOP
        name := relation::text;
        IF name = relation::oid::text THEN
            RAISE serialization_failure USING MESSAGE = format('could not serialize access: the table with OID %s was dropped', name);
        END IF;
        BEGIN
            EXECUTE format('PREPARE quorate_%1$s AS SELECT FROM ONLY %2$s; DEALLOCATE quorate_%1$s', pg_current_xact_id(), name);
            IF to_regclass(name) = relation THEN
                RETURN;
            END IF;
        EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
            NULL; -- it was renamed or dropped meanwhile
        END;
    END LOOP;
    RAISE serialization_failure USING MESSAGE = format('could not serialize access: table %s was renamed again and again', relation),
        HINT = 'Drop the invalid index, and repeat the command.';
END $$;

-- was_overtaken reports whether something that the command of a concurrent build names may have been
-- altered since the build began. Its locks keep these names until the command is in the log.
-- A command that drops or rebuilds the index waits for this transaction. The longer deadlock_timeout
-- makes that command fail, and not the finished build.
CREATE OR REPLACE FUNCTION quorate.was_overtaken(index oid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    relation CONSTANT oid := (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = index);
    horizon  CONSTANT xid := nullif(current_setting('quorate.index_horizon', true), '')::xid8::xid; -- null if the build began before an upgrade
    writers  xid[];
    writer   xid;
    used     record;
BEGIN
    PERFORM set_config('deadlock_timeout', least(3 * s.setting::bigint, 2147483647)::text, true) FROM pg_settings s WHERE s.name = 'deadlock_timeout';
    PERFORM quorate.lock_again(relation);
    IF horizon IS NULL OR current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN true; -- an older snapshot does not show the catalogs as they are
    END IF;
    writers := ARRAY(SELECT c.xmin FROM pg_class c WHERE c.oid = relation UNION ALL SELECT a.xmin FROM pg_attribute a WHERE a.attrelid = relation);
    FOR used IN SELECT d.refclassid::regclass AS catalog, d.refobjid AS id FROM pg_depend d
                 WHERE d.classid = 'pg_class'::regclass AND d.objid IN (index, relation) AND d.refclassid <> 'pg_class'::regclass LOOP
        EXECUTE format('SELECT o.xmin FROM %s o WHERE o.oid = $1 FOR KEY SHARE', used.catalog) INTO writer USING used.id;
        writers := writers || writer;
    END LOOP;
    RETURN EXISTS (SELECT FROM unnest(writers || ARRAY(SELECT n.xmin FROM pg_namespace n WHERE n.nspname !~ '^pg_')) w WHERE quorate.row_age(w) <= age(horizon));
END $$;

-- as_built returns the command of a build that was overtaken, with the present names. Another role
-- may own the table by now.
CREATE OR REPLACE FUNCTION quorate.as_built(INOUT caller jsonb, INOUT statement text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET extra_float_digits = 3 AS $$
DECLARE
    built record;
BEGIN
    SELECT pg_get_indexdef(c.oid) AS definition, coalesce(' WHERE ' || pg_get_expr(i.indpred, i.indrelid), '') AS predicate, s.spcname, t.relowner INTO built
      FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON c.oid = d.objid AND c.relkind = 'i' JOIN pg_index i ON i.indexrelid = c.oid JOIN pg_class t ON t.oid = i.indrelid
      JOIN pg_tablespace s ON s.oid = coalesce(nullif(c.reltablespace, 0), (SELECT b.dattablespace FROM pg_database b WHERE b.datname = current_database()));
    IF NOT FOUND THEN
        RETURN;
    END IF;
    statement := CASE WHEN NOT quorate.says(statement, '\mtablespace\M') THEN built.definition
                      ELSE format('%s TABLESPACE %I%s', left(built.definition, length(built.definition) - length(built.predicate)), built.spcname, built.predicate) END;
    caller := caller || '{"standard_conforming_strings": "on"}';
    IF NOT pg_has_role(caller->>'role', built.relowner, 'USAGE') THEN
        caller := caller || jsonb_build_object('role', pg_get_userbyid(built.relowner));
    END IF;
END $$;

-- index_ends deletes the record of a build that succeeded, because its command is
-- replicated. If other builds are recorded, it also records the new index, so that this
-- one is not taken for a repaired index.
CREATE OR REPLACE FUNCTION quorate.index_ends(tag text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    context text;
BEGIN
    IF current_setting('quorate.ahead', true) = 'on' THEN
        RAISE EXCEPTION USING ERRCODE = 'P0Q09', MESSAGE = 'the index is built, and stays invalid until the leader''s command arrives'; -- see package ahead
    END IF;
    IF tag <> 'CREATE INDEX' OR quorate.is_replay() OR quorate.is_bookkeeping() THEN
        RETURN;
    END IF;
    GET DIAGNOSTICS context = PG_CONTEXT; -- which has three lines for a client's own command
    IF coalesce(current_setting('quorate.index_build', true), '') <> '' AND split_part(context, E'\n', 4) = '' THEN
        PERFORM set_config('quorate.overtaken', quorate.was_overtaken(c.objid)::text, true) FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'index';
        PERFORM quorate.hold_build();
        DELETE FROM quorate.index_build b WHERE b.xid = current_setting('quorate.index_build')::xid8;
        DELETE FROM quorate.unfinished u USING pg_event_trigger_ddl_commands() c WHERE c.object_type = 'index' AND u.object = c.objid;
        PERFORM set_config('quorate.index_build', '', false);
    END IF;
    IF EXISTS (SELECT FROM quorate.index_build) THEN
        INSERT INTO quorate.index_build AS b (xid, sent)
        SELECT pg_current_xact_id(), array_agg(c.objid) FROM pg_event_trigger_ddl_commands() c HAVING count(*) > 0
        ON CONFLICT (xid) DO UPDATE SET sent = b.sent || excluded.sent;
    END IF;
END $$;

-- refuse_invalid_partition_index refuses a command that would attach an invalid index to a partitioned one, which no dump could restore.
CREATE OR REPLACE FUNCTION quorate.refuse_invalid_partition_index(tag text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    made    regclass;
    invalid regclass;
BEGIN
    SELECT c.objid, t.relation INTO made, invalid
      FROM pg_event_trigger_ddl_commands() c, unnest(CASE WHEN pg_partition_root(c.objid) IS NULL THEN ARRAY[c.objid] ELSE quorate.family(c.objid) END) t (relation)
     WHERE c.object_type = 'index' AND (SELECT r.relkind FROM pg_class r WHERE r.oid = t.relation LIMIT 1) = 'i'
       AND NOT (SELECT i.indisvalid FROM pg_index i WHERE i.indexrelid = t.relation) LIMIT 1;
    IF made <> invalid THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s of %s: index %s of a partition is invalid', tag, made, invalid),
            HINT = format('REINDEX INDEX %s repairs it, DROP INDEX removes it.', invalid);
    END IF;
END $$;

-- unfinished_indexes lists the invalid indexes that recorded builds have created, and that no other
-- region has. An index keeps its dependency on the table when it is renamed or altered.
CREATE OR REPLACE FUNCTION quorate.unfinished_indexes() RETURNS TABLE (xid xid8, index oid, relation oid)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT b.xid, i.indexrelid, i.indrelid FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid, quorate.index_build b
     WHERE NOT i.indisvalid AND c.relkind = 'i' AND NOT EXISTS (SELECT FROM quorate.index_build s WHERE i.indexrelid = ANY (s.sent))
       AND b.xid::xid = ANY (ARRAY(SELECT d.xmin FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid AND d.refclassid = 'pg_class'::regclass));
END $$;

-- lost_builds lists the indexes of builds that the log lacks, once note_unfinished has run.
CREATE OR REPLACE FUNCTION quorate.lost_builds() RETURNS TABLE (xid xid8, index oid, relation oid)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.index_build) OR EXISTS (SELECT FROM quorate.unfinished u WHERE u.state = 'building') THEN
        RETURN QUERY
        SELECT b.* FROM quorate.unfinished_indexes() b WHERE NOT EXISTS (SELECT FROM quorate.unfinished u WHERE u.object = b.index)
        UNION -- REINDEX may have made such an index valid, or replaced it
        SELECT NULL, x.object, u.relation FROM quorate.unfinished u, quorate.indexes_of(u.relation) x
         WHERE u.state = 'building' AND (x.object = u.object OR x.name = u.name);
    END IF;
END $$;

-- note_unfinished notes these builds in a region that follows again. It returns the process ids of the clients whose build
-- has outlasted the term. The sidecar ends them, and then calls hide_unfinished in the same transaction.
CREATE OR REPLACE FUNCTION quorate.note_unfinished() RETURNS SETOF integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO quorate.unfinished (relation, object, name, state) SELECT u.relation, u.object, u.name, 'building' FROM quorate.unsent_changes() u WHERE u.logged IS NULL;
    RETURN QUERY SELECT DISTINCT c.pid FROM quorate.lost_builds() b, quorate.concurrent_clients(b.relation) c (pid);
END $$;

-- hide_unfinished turns these indexes into hidden ones that are out of use, and returns their names. It waits for no reader.
CREATE OR REPLACE FUNCTION quorate.hide_unfinished() RETURNS SETOF text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM quorate.lost_builds() LOOP
        LOCK TABLE quorate.running_build IN SHARE UPDATE EXCLUSIVE MODE; -- as in quorate.retire_hidden
        UPDATE pg_index i SET indisvalid = false, indisready = false, indislive = false WHERE i.indexrelid = item.index AND (NOT i.indisvalid OR item.xid IS NULL);
        CONTINUE WHEN NOT FOUND;
        RETURN NEXT item.index::regclass::text;
        UPDATE pg_class c SET relname = 'quorate_ahead_' || replace(gen_random_uuid()::text, '-', '') WHERE c.oid = item.index;
        UPDATE pg_class c SET relhasindex = true WHERE c.oid = item.relation; -- makes sessions list the indexes again
        DELETE FROM quorate.index_build b WHERE b.xid = item.xid;
    END LOOP;
    DELETE FROM quorate.unfinished u WHERE u.state = 'building';
END $$;

-- failed_build returns the oldest build that did not succeed.
CREATE OR REPLACE FUNCTION quorate.failed_build() RETURNS xid8
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS
$$ SELECT b.xid FROM quorate.index_build b WHERE b.xid < pg_snapshot_xmin(quorate.own_snapshot()) ORDER BY b.xid LIMIT 1 $$;

-- mended_indexes lists, with their definitions, the indexes that are valid and were
-- written since the beginning of a build that did not succeed. Other regions already
-- have many of them. Indexes of a shard with a log of its own wait until it is folded.
CREATE OR REPLACE FUNCTION quorate.mended_indexes() RETURNS TABLE (index oid, content jsonb)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
    SELECT i.indexrelid, jsonb_build_object('schema', n.nspname, 'name', c.relname, 'definition', pg_get_indexdef(i.indexrelid),
                                            'comment', obj_description(c.oid, 'pg_class'))
      FROM quorate.failed_build() b JOIN pg_class c ON c.relkind = 'i' AND quorate.row_age(c.xmin) <= age(b::xid) AND c.relpersistence = 'p'
      JOIN pg_index i ON i.indexrelid = c.oid AND i.indisvalid AND i.indislive
      JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname NOT IN ('pg_toast', 'quorate') AND c.relname !~ '^quorate_ahead_[0-9a-f]{32}$'
       AND NOT EXISTS (SELECT FROM quorate.shard s WHERE s.apart AND n.nspname = ANY (s.schemas))
       AND NOT EXISTS (SELECT FROM quorate.index_build s WHERE c.oid = ANY (s.sent))
       AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conindid = c.oid)
       AND NOT EXISTS (SELECT FROM pg_depend d, quorate.settings_read(d.refclassid, d.refobjid, '{}') -- it was refused
                        WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))
$$;

-- keep_indexes records which indexes were sent, and deletes all records of builds when
-- no index is invalid any more, and none waits.
CREATE OR REPLACE FUNCTION quorate.keep_indexes() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failed xid8 := quorate.failed_build();
BEGIN
    IF EXISTS (SELECT FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE (NOT i.indisvalid OR EXISTS (SELECT FROM quorate.shard s WHERE s.apart AND n.nspname = ANY (s.schemas)))
                  AND c.relkind = 'i' AND quorate.row_age(c.xmin) <= age(failed::xid)) THEN
        UPDATE quorate.index_build b SET sent = b.sent || ARRAY(SELECT m.index FROM quorate.mended_indexes() m)
         WHERE b.xid = failed AND EXISTS (SELECT FROM quorate.mended_indexes());
    ELSE
        DELETE FROM quorate.index_build b WHERE b.xid < pg_snapshot_xmin(quorate.own_snapshot());
    END IF;
END $$;

-- drop_invalid_index drops an index that an interrupted REINDEX CONCURRENTLY has left in this
-- region alone. Any other invalid index is one that other regions have too, and a later command
-- may need it. Writers and replay do not wait long for readers.
CREATE OR REPLACE FUNCTION quorate.drop_invalid_index(index regclass) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET lock_timeout = '2s' AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
                    WHERE c.oid = index AND c.relkind = 'i' AND NOT i.indisvalid AND quorate.is_left_by_reindex(c.relname)) THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = format('%s was not left by an interrupted REINDEX CONCURRENTLY', index),
            HINT = 'DROP INDEX on the leader drops an index in all regions.';
    END IF;
    -- The region that takes the table's writes will send that the index is gone.
    IF EXISTS (SELECT FROM quorate.unfinished u WHERE u.object = index) AND quorate.gate(quorate.shard_of(index)) IS NULL THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = format('%s was left on the leader, and exists in all regions', index),
            HINT = 'DROP INDEX on the leader drops an index in all regions.';
    END IF;
    EXECUTE format('DROP INDEX %s', index);
END $$;

-- index_parents returns, for the partitions whose indexes this transaction has attached and that have several on the same
-- columns, the parent of each of these indexes. Among equal ones the server takes the lowest OID, and REINDEX CONCURRENTLY or
-- the repair of an invalid index gives them another order in each region.
CREATE OR REPLACE FUNCTION quorate.index_parents() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(o.indexrelid::regclass::text, (SELECT h.inhparent::regclass::text FROM pg_inherits h WHERE h.inhrelid = o.indexrelid))
      FROM unnest(quorate.attached_indexes()) a, LATERAL (SELECT * FROM pg_index i WHERE i.indexrelid = a OFFSET 0) i,
           LATERAL (SELECT * FROM pg_index o WHERE o.indrelid = i.indrelid AND o.indkey = i.indkey AND o.indisvalid OFFSET 0) o
     WHERE EXISTS (SELECT FROM pg_index e WHERE e.indrelid = i.indrelid AND e.indkey = i.indkey AND e.indisvalid AND e.indexrelid <> i.indexrelid OFFSET 0)
$$;

-- take_index_parents attaches the listed indexes as the leader has, after replay has run the command. It changes nothing
-- if this region lacks one of them, or if a constraint would have to follow.
CREATE OR REPLACE FUNCTION quorate.take_index_parents(listed jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    indexes oid[];
    parents oid[];
    former  oid[];
BEGIN
    SELECT array_agg(w.index), array_agg(w.parent), array_agg(h.inhparent) INTO indexes, parents, former
      FROM (SELECT to_regclass(l.key)::oid, to_regclass(l.value)::oid FROM jsonb_each_text(listed) l) w (index, parent)
      LEFT JOIN LATERAL (SELECT h.inhparent FROM pg_inherits h WHERE h.inhrelid = w.index OFFSET 0) h ON true
     WHERE h.inhparent IS DISTINCT FROM w.parent;
    IF indexes IS NULL OR array_position(indexes, NULL) IS NOT NULL OR EXISTS (SELECT FROM pg_constraint k WHERE k.conindid = ANY (parents || former))
       OR ARRAY(SELECT unnest(parents) ORDER BY 1) <> ARRAY(SELECT unnest(former) ORDER BY 1) THEN
        RETURN;
    END IF;
    DELETE FROM pg_inherits h WHERE h.inhrelid = ANY (indexes);
    DELETE FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = ANY (indexes) AND d.deptype IN ('P', 'S');
    INSERT INTO pg_inherits (inhrelid, inhparent, inhseqno, inhdetachpending)
    SELECT w.index, w.parent, 1, false FROM unnest(indexes, parents) w (index, parent) WHERE w.parent IS NOT NULL;
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    SELECT 'pg_class'::regclass, w.index, 0, 'pg_class'::regclass, r.object, 0, r.kind
      FROM unnest(indexes, parents) w (index, parent) JOIN pg_index i ON i.indexrelid = w.index,
           LATERAL (VALUES (w.parent, 'P'::"char"), (i.indrelid, 'S')) r (object, kind) WHERE w.parent IS NOT NULL;
    UPDATE pg_class c SET relispartition = w.parent IS NOT NULL FROM unnest(indexes, parents) w (index, parent) WHERE c.oid = w.index;
END $$;

-- drop_here drops an index in this region alone, and no event trigger learns of it.
CREATE OR REPLACE FUNCTION quorate.drop_here(index regclass) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET session_replication_role = replica AS $$
DECLARE
    silenced CONSTANT jsonb := quorate.silence_event_triggers();
BEGIN
    EXECUTE format('DROP INDEX %s', index);
    PERFORM quorate.wake_event_triggers(silenced);
END $$;

-- drop_interrupted frees the name of an index that the leader has created. A former leader may have
-- an invalid index of that name, from a build that was interrupted and is now repeated.
CREATE OR REPLACE FUNCTION quorate.drop_interrupted(name text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.drop_here(c.oid) FROM pg_class c WHERE c.oid = to_regclass(name) AND c.relkind = 'i' AND NOT c.relispartition
        AND NOT (SELECT i.indisvalid FROM pg_index i WHERE i.indexrelid = c.oid);
END $$;
