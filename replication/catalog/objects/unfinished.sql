-- A concurrent command commits on its way, and no event trigger fires if it is interrupted. It leaves an invalid
-- index, or a partition whose detaching is pending, and these decide what later commands do.
-- The region that takes a table's writes sends them, as the state of that table. unfinished_replay.sql has the
-- other side.

-- unfinished has a row for each of these objects that the log has, with the state in which this region last sent
-- or got it: valid, ready, idle or dead for an index, pending for a partition. The index of a CREATE INDEX CONCURRENTLY is
-- in state building until the log has it. Rows are never updated, and are deleted without waiting.
CREATE TABLE IF NOT EXISTS quorate.unfinished (
    id       uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    relation oid, -- the index's table, or the partition's parent
    object   oid,
    name     name, -- of an index: REINDEX CONCURRENTLY gives it to another one
    state    text NOT NULL
);
SELECT quorate.guard_by('quorate.unfinished', 'quorate.admit_ours()');

CREATE OR REPLACE FUNCTION quorate.forget_unfinished(objects oid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM quorate.unfinished u WHERE u.id IN (SELECT f.id FROM quorate.unfinished f WHERE f.object = ANY (objects) FOR UPDATE SKIP LOCKED)
$$;

-- indexes_of lists the indexes of a table that other regions can have, each in its state.
CREATE OR REPLACE FUNCTION quorate.indexes_of(relation oid) RETURNS TABLE (object oid, name name, state text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT c.oid, c.relname, CASE WHEN i.indisvalid THEN 'valid' WHEN i.indisready THEN 'ready' WHEN i.indislive THEN 'idle' ELSE 'dead' END
      FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE i.indrelid = relation AND c.relkind = 'i' AND c.relname !~ '^quorate_ahead_[0-9a-f]{32}$' AND n.nspname !~ '^(pg_|quorate$)'
       AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND EXISTS ( -- see refuse_on_temporary
               SELECT FROM pg_depend t JOIN pg_namespace m ON m.oid = t.refobjid
                WHERE t.classid = d.refclassid AND t.objid = d.refobjid AND t.refclassid = 'pg_namespace'::regclass AND m.nspname ~ '^pg_temp_' OFFSET 0));
END $$;

-- is_left_by_reindex reports whether an index has one of the names that REINDEX CONCURRENTLY uses on its way.
CREATE OR REPLACE FUNCTION quorate.is_left_by_reindex(name name) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN CASE pg_catalog.strpos(name::text, '_cc') WHEN 0 THEN false ELSE name OPERATOR(pg_catalog.~) '_cc(new|old)[0-9]*$' END;

-- unfinished_of lists what is unfinished about a table. What REINDEX CONCURRENTLY has left counts also after TRUNCATE
-- or VACUUM FULL has made it valid, because nothing else tells whether the log has it.
CREATE OR REPLACE FUNCTION quorate.unfinished_of(relation oid) RETURNS TABLE (object oid, name name, state text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT x.object, x.name, x.state FROM quorate.indexes_of(relation) x WHERE x.state <> 'valid' OR quorate.is_left_by_reindex(x.name)
       UNION ALL SELECT h.inhrelid, NULL, 'pending' FROM pg_inherits h JOIN pg_class c ON c.oid = h.inhparent AND c.relpersistence <> 't'
                  WHERE h.inhparent = relation AND h.inhdetachpending;
END $$;

-- log_is_behind reports whether the log has something else about a table.
CREATE OR REPLACE FUNCTION quorate.log_is_behind(of oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT concat_ws(' ', n.object, n.state, n.name) FROM quorate.unfinished_of(of) n ORDER BY 1)
        <> ARRAY(SELECT DISTINCT concat_ws(' ', u.object, u.state, u.name) FROM quorate.unfinished u WHERE u.relation = of ORDER BY 1);
END $$;

-- record_unfinished records that the log has a table as it is now.
CREATE OR REPLACE FUNCTION quorate.record_unfinished(of oid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT quorate.forget_unfinished(ARRAY(SELECT u.object FROM quorate.unfinished u WHERE u.relation = of));
    INSERT INTO quorate.unfinished (relation, object, name, state) SELECT of, n.object, n.name, n.state FROM quorate.unfinished_of(of) n
$$;

-- table_state returns the message about some indexes and partitions of a table. whole says that the table has no
-- other invalid index. A valid index is left out if a constraint has brought it into the log, or if it was refused.
-- The server prints an index with the name that other sessions see, which may not be that of the snapshot.
CREATE OR REPLACE FUNCTION quorate.table_state(relation oid, objects oid[], whole boolean) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC' SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
    SELECT jsonb_build_object('version', 1, 'schema', n.nspname, 'name', t.relname, 'whole', whole,
        'indexes', ARRAY(
            SELECT jsonb_build_object('name', x.name, 'state', x.state, 'unique', i.indisunique, 'tablespace', s.spcname, 'comment', obj_description(x.object, 'pg_class'),
                       'using', substring(pg_get_indexdef(x.object) FROM '^CREATE (?:UNIQUE )?INDEX (?:"[^"]*"|[^" ])+ ON (?:"[^"]*"|[^" ])+ USING (.*)$'),
                       'functions', ARRAY(SELECT DISTINCT f[1]::oid::regprocedure::text
                                            FROM regexp_matches(concat(i.indexprs::text, i.indpred::text), ':(?:funcid|opfuncid) (\d+)', 'g') f WHERE f[1]::oid >= 16384))
              FROM quorate.indexes_of(relation) x, LATERAL (SELECT * FROM pg_index i WHERE i.indexrelid = x.object OFFSET 0) i,
                   LATERAL (SELECT c.reltablespace FROM pg_class c WHERE c.oid = x.object OFFSET 0) c LEFT JOIN pg_tablespace s ON s.oid = c.reltablespace
             WHERE x.object = ANY (objects) AND (x.state <> 'valid'
                OR NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = relation AND k.conindid = x.object AND k.contype <> 'f')
                   AND NOT EXISTS (SELECT FROM pg_depend d, quorate.settings_read(d.refclassid, d.refobjid, '{}')
                                    WHERE d.classid = 'pg_class'::regclass AND d.objid = x.object AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OFFSET 0))
             ORDER BY x.object),
        'detaching', ARRAY(
            SELECT jsonb_build_object('partition', h.inhrelid::regclass::text, 'checks', ARRAY(
                       SELECT jsonb_build_object('name', k.conname, 'definition', pg_get_constraintdef(k.oid))
                         FROM pg_constraint k WHERE k.conrelid = h.inhrelid AND k.contype = 'c' AND k.convalidated AND k.coninhcount = 0 ORDER BY k.oid))
              FROM pg_inherits h WHERE h.inhparent = relation AND h.inhdetachpending AND h.inhrelid = ANY (objects)))
      FROM pg_class t, LATERAL (SELECT n.nspname FROM pg_namespace n WHERE n.oid = t.relnamespace OFFSET 0) n WHERE t.oid = relation
$$;

-- send_table_state sends all of a table's state. A transaction that keeps its snapshot may not see all indexes.
CREATE OR REPLACE FUNCTION quorate.send_table_state(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A concurrent command may add an index between the two statements. That one is left out: without a record, nothing would
    -- withdraw it if the command succeeds. In the other order it would get a record without being sent, and never arrive.
    PERFORM quorate.record_unfinished(relation);
    PERFORM quorate.send('quorate.ddl.unfinished', quorate.table_state(relation,
        ARRAY(SELECT x.object FROM quorate.indexes_of(relation) x WHERE x.state = 'valid' AND NOT quorate.is_left_by_reindex(x.name)
              UNION SELECT u.object FROM quorate.unfinished u WHERE u.relation = send_table_state.relation),
        current_setting('transaction_isolation') = 'read committed')::text);
END $$;

-- sends_unfinished reports whether this session is one that sends such states.
CREATE OR REPLACE FUNCTION quorate.sends_unfinished() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT quorate.is_replay() AND NOT quorate.lost_features() ? 'table_changes';
END $$;

-- await_first_commit has first_commit run when the first transaction of a concurrent command commits.
CREATE OR REPLACE FUNCTION quorate.await_first_commit() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    queued uuid;
BEGIN
    INSERT INTO quorate.unfinished (state) VALUES ('begun') RETURNING id INTO queued;
    DELETE FROM quorate.unfinished u WHERE u.id = queued;
END $$;

-- first_commit records the index that the transaction has begun, and sends the detaching that it has begun. The index
-- is sent only if its build fails, because followers build ahead meanwhile. No event has named the table yet, but the
-- transaction has locked it.
CREATE OR REPLACE FUNCTION quorate.first_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET enable_seqscan = off SET jit = off AS $$
DECLARE
    locked CONSTANT oid[] := ARRAY(SELECT DISTINCT l.relation FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation');
    begun  record;
    shard  text;
BEGIN
    INSERT INTO quorate.unfinished (relation, object, name, state)
    SELECT i.indrelid, x.object, x.name, 'building' FROM pg_index i, quorate.indexes_of(i.indrelid) x
     WHERE i.indrelid = ANY (locked) AND NOT i.indisvalid AND i.xmin = pg_current_xact_id()::xid AND x.object = i.indexrelid;
    FOR begun IN SELECT h.inhparent, h.inhrelid FROM pg_inherits h
                  WHERE h.inhparent = ANY (locked) AND h.inhdetachpending AND h.xmin = pg_current_xact_id()::xid
                    AND (SELECT c.relpersistence FROM pg_class c WHERE c.oid = h.inhparent) <> 't' LOOP
        IF EXISTS (SELECT FROM quorate.live_shard) THEN
            FOREACH shard IN ARRAY ARRAY[quorate.shard_of(begun.inhparent), quorate.shard_of(begun.inhrelid)] LOOP
                IF quorate.log_of(shard) <> quorate.shard() THEN
                    PERFORM quorate.refuse_apart('ALTER TABLE', begun.inhrelid::regclass::text, shard);
                END IF;
                PERFORM quorate.enter(shard, 'ALTER TABLE');
            END LOOP;
        END IF;
        PERFORM quorate.refuse_ddl('ALTER TABLE'), quorate.send_table_state(begun.inhparent);
    END LOOP;
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.unfinished'::pg_catalog.regclass AND tgname = 'first_commit') THEN
        CREATE CONSTRAINT TRIGGER first_commit AFTER INSERT ON quorate.unfinished INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.state = 'begun') EXECUTE FUNCTION quorate.first_commit();
        ALTER TABLE quorate.unfinished ENABLE ALWAYS TRIGGER first_commit;
    END IF;
END $$;

-- tables_to_settle lists the tables about which the log is behind. Unless thorough, it looks only at those with a record and
-- at the newest relations, so that its cost does not grow with their number. REINDEX CONCURRENTLY makes no record.
CREATE OR REPLACE FUNCTION quorate.tables_to_settle(thorough boolean) RETURNS SETOF oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_bitmapscan = off AS $$ -- which would read all, and sort
DECLARE
    counter CONSTANT oid := quorate.oid_counter();
BEGIN
    IF thorough THEN
        RETURN QUERY SELECT s.relation FROM (
            SELECT u.relation FROM quorate.unfinished u UNION SELECT i.indrelid FROM pg_index i WHERE NOT i.indisvalid
            UNION SELECT i.indrelid FROM pg_class c JOIN pg_index i ON i.indexrelid = c.oid WHERE quorate.is_left_by_reindex(c.relname)
            UNION SELECT h.inhparent FROM pg_inherits h WHERE h.inhdetachpending OFFSET 0) s WHERE quorate.log_is_behind(s.relation) ORDER BY 1;
    ELSE
        RETURN QUERY SELECT s.relation FROM (
            SELECT u.relation FROM quorate.unfinished u
            UNION SELECT n.indrelid FROM (
                (SELECT i.indrelid, i.indisvalid FROM pg_index i WHERE i.indexrelid <= (SELECT counter) ORDER BY i.indexrelid DESC LIMIT 64) UNION ALL
                (SELECT i.indrelid, i.indisvalid FROM pg_index i WHERE i.indexrelid > (SELECT counter) ORDER BY i.indexrelid DESC LIMIT 64)) n WHERE NOT n.indisvalid
            UNION SELECT (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = n.oid)
                    FROM ((SELECT c.oid, c.relname FROM pg_class c WHERE c.oid <= (SELECT counter) ORDER BY c.oid DESC LIMIT 32) UNION ALL
                          (SELECT c.oid, c.relname FROM pg_class c WHERE c.oid > (SELECT counter) ORDER BY c.oid DESC LIMIT 32)) n
                   WHERE quorate.is_left_by_reindex(n.relname) OFFSET 0) s
         WHERE quorate.log_is_behind(s.relation) ORDER BY 1;
    END IF;
END $$;

-- concurrent_clients returns the process ids of the other clients that may be running a concurrent command on a table.
-- They hold the lock of such commands, and not for VACUUM or ANALYZE. OFFSET 0 keeps the lexer from reading the
-- queries of all other sessions.
CREATE OR REPLACE FUNCTION quorate.concurrent_clients(relation oid) RETURNS SETOF integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN QUERY SELECT h.pid FROM (
        SELECT a.pid, a.query FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
         WHERE l.relation = concurrent_clients.relation AND l.mode = 'ShareUpdateExclusiveLock' AND l.granted AND a.datname = current_database()
           AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() OFFSET 0) h
      WHERE NOT quorate.says(h.query, '^\s*(/* pgversion.Maintenance */|analy[sz]e)\M');
END $$;

-- is_in_concurrent_command reports whether a table has such a client.
CREATE OR REPLACE FUNCTION quorate.is_in_concurrent_command(relation oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM quorate.concurrent_clients(relation));
END $$;

-- settle_table sends a table's state with this transaction. The result is done, also where that is another region's
-- business; running, while a concurrent command may still be at work; or later. any_log is that of send_relations.
--
-- The state must still hold at the commit. So it locks the table against schema changes, and the rows of the catalogs
-- against the phases of concurrent commands and against renamings. It takes no lock that stops writers or VACUUM.
CREATE OR REPLACE FUNCTION quorate.settle_table(relation oid, any_log boolean) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    shard CONSTANT text := quorate.shard_of(relation);
    log   CONSTANT text := quorate.log_of(shard);
BEGIN
    IF log <> coalesce(nullif(current_setting('quorate.wrote', true), ''), CASE WHEN any_log THEN log ELSE quorate.shard() END) THEN
        RETURN CASE WHEN quorate.gate(shard) IS NULL THEN 'done' ELSE 'later' END;
    ELSIF quorate.gate(shard) IS NULL THEN
        RETURN 'done';
    ELSIF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation) THEN
        PERFORM quorate.record_unfinished(relation);
        RETURN 'done';
    END IF;
    IF quorate.is_in_concurrent_command(relation) THEN
        RETURN 'running';
    ELSIF quorate.is_unreported(relation) OR NOT pg_try_advisory_xact_lock('quorate.unfinished'::regclass::oid::integer, relation::integer) THEN
        RETURN 'later';
    END IF;
    IF quorate.keeps_snapshot() THEN -- which may show a build that has ended; this fails then, without a wait for the table
        PERFORM FROM pg_index i WHERE i.indrelid = relation FOR SHARE NOWAIT;
    END IF;
    PERFORM quorate.lock_again(relation);
    PERFORM FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
      WHERE i.indrelid = relation FOR SHARE OF i NOWAIT FOR KEY SHARE OF c, n NOWAIT;
    PERFORM FROM pg_inherits h WHERE h.inhparent = relation AND h.inhdetachpending FOR SHARE NOWAIT;
    IF quorate.log_is_behind(relation) THEN
        IF EXISTS (SELECT FROM quorate.live_shard) THEN
            PERFORM quorate.enter(shard, 'CREATE INDEX');
        END IF;
        PERFORM quorate.send_table_state(relation);
        PERFORM quorate.attend(relation) WHERE current_setting('transaction_isolation') = 'read committed'; -- a failed build has not
    END IF;
    RETURN 'done';
EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure THEN
    RETURN 'later';
END $$;

-- send_unfinished is what the sidecar calls. It returns the different results of settle_table.
CREATE OR REPLACE FUNCTION quorate.send_unfinished(thorough boolean) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation oid;
    results  text[] := '{}';
BEGIN
    IF quorate.sends_unfinished() THEN
        FOR relation IN SELECT quorate.tables_to_settle(thorough) LOOP
            results := results || quorate.settle_table(relation, true);
            IF cardinality(array_positions(results, 'done')) = 100 AND pg_current_xact_id_if_assigned() IS NOT NULL THEN -- each takes locks
                RETURN ARRAY['later'];
            END IF;
        END LOOP;
    END IF;
    RETURN ARRAY(SELECT DISTINCT unnest(results));
END $$;

-- settle_before runs before a client's command, and sends the state of the tables that it may be about. The
-- others are left to the sidecar, because this transaction may keep its locks for long.
CREATE OR REPLACE FUNCTION quorate.settle_before(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation oid;
    context  text;
    words    text;
BEGIN
    IF NOT quorate.sends_unfinished() THEN
        RETURN;
    END IF;
    GET DIAGNOSTICS context = PG_CONTEXT; -- which quotes a command within a function
    -- What REINDEX CONCURRENTLY has left need not be among the newest relations, so a command that names it looks at all.
    FOR relation IN SELECT quorate.tables_to_settle(strpos(context || current_query(), '_ccnew') > 0
                                                 OR strpos(context || current_query(), '_ccold') > 0) LOOP
        words := coalesce(words, lower(replace(context || current_query(), '""', '"') COLLATE "C"));
        IF EXISTS (SELECT FROM pg_class c WHERE strpos(words, lower(c.relname::text COLLATE "C")) > 0 AND c.oid = ANY (ARRAY(
                SELECT relation UNION SELECT a.relid FROM pg_partition_ancestors(relation) a UNION SELECT x.object FROM quorate.indexes_of(relation) x))) THEN
            PERFORM quorate.settle_table(relation, false);
        END IF;
    END LOOP;
    IF tag = 'ALTER TABLE' AND split_part(context, E'\n', 6) = '' AND strpos(lower(current_query() COLLATE "C"), 'concurrently') > 0
       AND quorate.says(current_query(), '\mdetach\s+partition\M[^;]*\mconcurrently\M') THEN
        PERFORM quorate.await_first_commit();
    END IF;
END $$;

-- refuse_unsent refuses a command whose result depends on an invalid index that the log lacks: its command still
-- runs, or has failed since this one began. The index is the command's object, is copied, or has a name that the
-- server may have wanted for a new index. A build that has succeeded, and is about to commit, has written xmax.
CREATE OR REPLACE FUNCTION quorate.refuse_unsent(tag text, caller jsonb, statement text, tables oid[], indexes oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    involved oid[];
    relation oid;
    unsent   regclass;
BEGIN
    IF tag = 'CREATE TABLE' THEN
        involved := ARRAY(SELECT t.relation::oid FROM quorate.copied_tables(statement, quorate.path_of(caller)) t WHERE t.with_indexes);
    ELSIF tag = 'CREATE INDEX' THEN -- replay corrects the name of this index, but not those that it gets in partitions
        -- pg_partition_tree locks the partitions, which the command has not done if it says ON ONLY.
        involved := ARRAY(SELECT p.relid::oid FROM (
            SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (indexes) AND EXISTS (SELECT FROM pg_inherits h WHERE h.inhparent = i.indexrelid OFFSET 0) OFFSET 0) i,
            pg_partition_tree(i.indrelid) p WHERE p.level > 0);
    ELSIF tag = 'ALTER TABLE' AND tables IS NOT NULL THEN
        involved := ARRAY(SELECT quorate.family(tables));
    ELSE
        involved := ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (indexes) AND NOT i.indisvalid);
    END IF;
    IF tag = 'CREATE INDEX' OR tag = 'ALTER TABLE' AND tables IS NOT NULL THEN
        -- Only the tables count in which the transaction has made or attached an index. But a new index with a number
        -- in its name may have given way to that of another table.
        SELECT CASE WHEN bool_or(c.relname ~ '[0-9]$' AND quorate.row_age(i.xmin) <= 0) THEN involved ELSE coalesce(array_agg(DISTINCT i.indrelid), '{}') END INTO involved
          FROM pg_index i, LATERAL (SELECT c.relname, c.xmin FROM pg_class c WHERE c.oid = i.indexrelid OFFSET 0) c
         WHERE i.indrelid = ANY (involved) AND CASE WHEN age(c.xmin) <= 0 THEN quorate.is_own(c.xmin) END;
    END IF;
    FOREACH relation IN ARRAY involved LOOP
        SELECT c.oid INTO unsent FROM pg_index i, LATERAL (SELECT * FROM pg_class c WHERE c.oid = i.indexrelid OFFSET 0) c
         WHERE i.indrelid = relation AND NOT i.indisvalid AND c.relkind = 'i' AND c.relpersistence <> 't' AND c.relname !~ '^quorate_ahead_[0-9a-f]{32}$'
           AND CASE WHEN tag = 'CREATE TABLE' THEN true WHEN tag = 'CREATE INDEX' OR tables IS NOT NULL THEN i.xmax = '0' ELSE c.oid = ANY (indexes) END
           AND NOT EXISTS (SELECT FROM quorate.unfinished u WHERE u.object = c.oid AND u.state <> 'building') LIMIT 1;
        IF FOUND THEN
            RAISE serialization_failure USING MESSAGE = format('could not serialize access: %s depends on index %s, which a concurrent command has not finished', tag, unsent),
                HINT = 'The transaction might succeed if it is retried when that command has ended.';
        END IF;
    END LOOP;
END $$;

-- send_validity is for the snapshot that includes the commits ahead, which wait for the sidecar. It sends the indexes
-- that these make valid, as REINDEX does, or invalid, as DROP INDEX CONCURRENTLY does, and reports whether there were any.
-- So no commit that follows such a command reaches the log before it. Indexes under construction are left out.
--
-- All commits wait meanwhile, so it waits for no lock: those of the commits ahead protect their tables. It leaves a
-- table that is locked against readers to send_unfinished, because the server could not print a definition. Of such a
-- table it sends only a new mark of CLUSTER.
CREATE OR REPLACE FUNCTION quorate.send_validity(ahead xid8[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '50ms' SET jit = off AS $$
DECLARE
    locked  oid;
    wholly  boolean; -- against readers too
    changed oid[];
    sent    boolean := false;
BEGIN
    IF ahead = '{}' OR NOT quorate.sends_unfinished() THEN
        RETURN false;
    END IF;
    FOR locked, wholly IN
        WITH l AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted)
        SELECT r.relation, bool_or(r.mode = 'AccessExclusiveLock') FROM l x JOIN l r ON r.pid = x.pid
         WHERE x.transactionid = ANY (ahead::xid[]) AND x.mode = 'ExclusiveLock' AND r.relation >= '16384'
           AND r.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
         GROUP BY r.relation HAVING bool_or(r.mode IN ('ShareUpdateExclusiveLock', 'ShareLock')) -- CLUSTER takes the latter too, to build the indexes
    LOOP
        IF wholly THEN
            sent := quorate.send_mark_ahead(locked) OR sent;
            CONTINUE;
        END IF;
        changed := ARRAY(SELECT x.object FROM quorate.indexes_of(locked) x WHERE CASE x.state
            WHEN 'valid' THEN EXISTS (SELECT FROM quorate.unfinished u WHERE u.relation = locked AND (u.object = x.object OR u.name = x.name))
                           OR quorate.is_left_by_reindex(x.name) -- which has no record until it is sent
            ELSE NOT quorate.is_left_by_reindex(x.name) AND NOT EXISTS (SELECT FROM quorate.unfinished u WHERE u.object = x.object AND u.state IN (x.state, 'building'))
                 AND NOT EXISTS (SELECT FROM quorate.index_build) END); -- see indexes.sql
        CONTINUE WHEN changed = '{}';
        BEGIN
            CONTINUE WHEN quorate.log_of(quorate.shard_of(locked)) <> quorate.shard()
                       OR NOT pg_try_advisory_xact_lock('quorate.unfinished'::regclass::oid::integer, locked::integer);
            PERFORM quorate.send('quorate.ddl.unfinished', quorate.table_state(locked, changed, false)::text);
            PERFORM quorate.forget_unfinished(ARRAY(SELECT u.object FROM quorate.unfinished u, quorate.indexes_of(locked) x
                                                     WHERE u.relation = locked AND x.object = ANY (changed) AND (u.object = x.object OR u.name = x.name)));
            INSERT INTO quorate.unfinished (relation, object, name, state)
            SELECT locked, n.object, n.name, n.state FROM quorate.unfinished_of(locked) n WHERE n.object = ANY (changed);
            sent := true;
        EXCEPTION WHEN lock_not_available OR internal_error THEN
            NULL; -- the server's caches do not show the commits ahead; send_unfinished will
        END;
    END LOOP;
    RETURN sent;
END $$;

-- sent_states returns messages that give a dump what the log has about unfinished commands.
CREATE OR REPLACE FUNCTION quorate.sent_states() RETURNS SETOF jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT quorate.table_state(u.relation, array_agg(n.object), false) FROM quorate.unfinished u, quorate.unfinished_of(u.relation) n
     WHERE u.state <> 'building' AND n.object = u.object GROUP BY u.relation ORDER BY u.relation
$$;
