-- A transaction draws only from sequences of the log in which it writes. The leader of another log
-- hands out the same values, and its marks know nothing of this transaction. nextval fires no
-- trigger, but it keeps a lock until the transaction ends, so a deferred trigger looks at the locks
-- before COMMIT, unless the session's statistics acquit the transaction. Transactions that write no
-- table are the sidecar's business: see catalog.EndDraws.
--
-- The functions that each transaction runs have no search_path of their own, and name every schema: see make_fence.

-- commit_check exists for that trigger; no row stays in it.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.commit_check (log name NOT NULL);

-- watch_draws has check_draws run before the transaction commits. Its row also shows whether this is a subtransaction,
-- which spares quorate.final_log a row of its own. After SET CONSTRAINTS ALL IMMEDIATE the trigger fires at once, and queues itself again.
CREATE OR REPLACE FUNCTION quorate.watch_draws(log text) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    queued pg_catalog.tid;
    writer pg_catalog.xid;
    noted  pg_catalog.text; -- an assignment costs less than PERFORM
BEGIN
    INSERT INTO quorate.commit_check VALUES (log) RETURNING ctid, xmin INTO queued, writer;
    DELETE FROM quorate.commit_check c WHERE c.ctid OPERATOR(pg_catalog.=) queued;
    noted := CASE WHEN writer OPERATOR(pg_catalog.=) pg_catalog.pg_current_xact_id()::pg_catalog.xid THEN pg_catalog.set_config('quorate.final_log', log, true) END;
END $$;

-- own_sequences lists Quorate's sequences, the highest OID first. It is declared immutable, so that a plan holds its result.
-- A sequence that the result lacks costs only time.
CREATE OR REPLACE FUNCTION quorate.own_sequences() RETURNS oid[]
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT c.oid FROM pg_depend d, LATERAL (SELECT c.oid FROM pg_class c WHERE c.oid = d.objid AND c.relkind = 'S' OFFSET 0) c
                  WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = 'quorate'::regnamespace AND d.classid = 'pg_class'::regclass ORDER BY 1 DESC)
$$;

-- make_present_shard_of creates a function that names the shard of a schema, or '' for main, as quorate.shard_of does. It has quorate.shard in its text, because
-- a transaction that keeps its snapshot sees that table as it was, and functions as they are.
CREATE OR REPLACE FUNCTION quorate.make_present_shard_of() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $make$
BEGIN
    -- One snapshot shows both the table and the function, so only a transaction that has changed the table replaces the function.
    PERFORM quorate.ensure_function('quorate.present_shard_of(text)',
            format('CREATE OR REPLACE FUNCTION quorate.present_shard_of(schema text) RETURNS text LANGUAGE sql STABLE AS $map$%s$map$', due.body))
       FROM (SELECT format($$SELECT coalesce(%L::pg_catalog.jsonb OPERATOR(pg_catalog.->>) schema, '')$$,
                           replace((coalesce(jsonb_object_agg(n.name, s.name), '{}') -- No name ends the quotation.
                               || (SELECT coalesce(jsonb_object_agg(j.schema, j.shard || ' (joining)'), '{}') FROM quorate.joining j))::text, '$', E'\\u0024'))
               FROM quorate.shard s, unnest(s.schemas) n (name)) due (body)
      WHERE NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = to_regprocedure('quorate.present_shard_of(text)') AND p.prosrc = due.body);
END $make$;
SELECT quorate.make_present_shard_of(); -- protect calls it, also before the installation is complete

-- sequence_changed holds the newest id of a transaction that has created or altered a sequence beside shards, or placed a shard.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.sequence_changed;

CREATE OR REPLACE FUNCTION quorate.note_sequence_change() RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS
$$ SELECT quorate.setval('quorate.sequence_changed', greatest(pg_current_xact_id()::text::bigint, pg_sequence_last_value('quorate.sequence_changed'))) $$;

-- snapshot_may_hide_draws is for a transaction that keeps its snapshot, which may lack a newer sequence or its cache. Of two changes at
-- the same moment, sequence_changed may keep the older. But unless the snapshot was imported, the session cannot have cached such a
-- sequence's row of pg_sequence, so nextval has searched that catalog's index, which the statistics count.
CREATE OR REPLACE FUNCTION quorate.snapshot_may_hide_draws() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(pg_sequence_last_value('quorate.sequence_changed'), 0) >= pg_snapshot_xmin(quorate.own_snapshot())::text::bigint
        OR pg_stat_get_xact_numscans('pg_sequence_seqrelid_index'::regclass) > 0 OR current_setting('ignore_system_indexes') = 'on';
END $$;

-- draws_only_from is true if the running transaction has certainly drawn only from sequences of a log, and keeps their
-- gates open. False means that it is not known. It spares check_draws a copy of the lock table, during which no session
-- can take a lock.
--
-- nextval and setval fetch the sequence's page, and the session counts that for the statistics. Neither ROLLBACK TO nor
-- DISCARD SEQUENCES resets the count, and the session publishes it only between transactions. The counts may include
-- reads and earlier transactions, which only adds suspects. A cached value needs no page, so a sequence with a cache is
-- always a suspect.
--
-- A page of pg_sequence lists about ninety sequences. The counts of four pages cost as much as the lock table of an idle
-- server, which grows with the running writers. So a further page is read for every two transactions that have begun
-- since the oldest running one.
CREATE OR REPLACE FUNCTION quorate.draws_only_from(log text) RETURNS boolean
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    bytes    CONSTANT bigint := pg_catalog.pg_relation_size('pg_catalog.pg_sequence'::pg_catalog.regclass, 'main');
    suspects pg_catalog.oid[];
    suspect  pg_catalog.oid;
    cleared  pg_catalog.text; -- the folded shard of an earlier suspect
    shard    pg_catalog.text;
BEGIN
    IF bytes OPERATOR(pg_catalog.>) 32768 THEN
        IF (bytes OPERATOR(pg_catalog./) 8192) OPERATOR(pg_catalog.>) least(32, 4 OPERATOR(pg_catalog.+) ((pg_catalog.pg_current_xact_id()::pg_catalog.text::bigint
              OPERATOR(pg_catalog.-) pg_catalog.pg_snapshot_xmin(quorate.own_snapshot())::pg_catalog.text::bigint) OPERATOR(pg_catalog./) 2)) THEN
            RETURN false;
        END IF;
    END IF;
    suspects := ARRAY(SELECT q.seqrelid FROM pg_catalog.pg_sequence q
                       WHERE CASE WHEN q.seqrelid OPERATOR(pg_catalog.<=) (quorate.own_sequences())[1] -- which spares newer ones the search
                                   AND q.seqrelid OPERATOR(pg_catalog.=) ANY (quorate.own_sequences()) THEN false
                             ELSE q.seqcache OPERATOR(pg_catalog.>) 1 OR pg_catalog.pg_stat_get_xact_blocks_fetched(q.seqrelid) OPERATOR(pg_catalog.>) 0 END);
    IF pg_catalog.current_setting('track_counts') OPERATOR(pg_catalog.<>) 'on' OR pg_catalog.cardinality(suspects) OPERATOR(pg_catalog.>) 40
       OR pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.<>) 'read committed' AND quorate.snapshot_may_hide_draws() THEN
        RETURN false;
    END IF;
    FOREACH suspect IN ARRAY suspects LOOP
        -- Each transaction prepares the expressions that it reaches, so the usual cases come first.
        shard := quorate.present_shard_of((pg_catalog.pg_identify_object_as_address('pg_catalog.pg_class'::pg_catalog.regclass, suspect, 0)).object_names[1]);
        CONTINUE WHEN shard OPERATOR(pg_catalog.=) log; -- the transaction has entered by that gate
        IF shard OPERATOR(pg_catalog.=) '' THEN
            IF (log OPERATOR(pg_catalog.=) 'main' AND pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started()) IS NOT TRUE THEN
                RETURN false;
            END IF;
        ELSIF (shard OPERATOR(pg_catalog.=) cleared) IS NOT TRUE THEN
            -- A mere suspicion must not keep a gate of another log from closing, so only those of this log are read.
            IF (CASE WHEN log OPERATOR(pg_catalog.=) 'main' AND quorate.log_of(shard) OPERATOR(pg_catalog.=) log THEN quorate.gate(shard) OPERATOR(pg_catalog.=) log END) IS NOT TRUE THEN
                RETURN false;
            END IF;
            cleared := shard;
        END IF;
    END LOOP;
    RETURN true;
END $$;

-- has_drawn tells a session that has called nextval from one that has only read the sequence
-- through pg_sequences, which takes the same lock.
CREATE OR REPLACE FUNCTION quorate.has_drawn(sequence regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN currval(sequence) IS NOT NULL;
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    RETURN false;
END $$;

-- strayed holds the moment, in microseconds, at which the traces of a draw from another log's sequence were last removed.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.strayed;

CREATE OR REPLACE FUNCTION quorate.note_stray() RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT quorate.setval('quorate.strayed', (1e6 * extract(epoch FROM clock_timestamp()))::bigint) $$;

-- use_up skips the values that a sequence would hand out without a WAL record: a transaction that
-- only draws one of them commits without the sidecar. setval could undo what others do meanwhile.
CREATE OR REPLACE FUNCTION quorate.use_up(sequence regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unlogged bigint;
BEGIN
    PERFORM quorate.note_stray();
    FOR attempt IN 1..64 LOOP
        DISCARD SEQUENCES; -- what the session has cached
        EXECUTE format('SELECT s.log_cnt - q.seqcache FROM %s s, pg_sequence q WHERE q.seqrelid = $1', sequence) INTO unlogged USING sequence;
        EXIT WHEN unlogged < 0;
        PERFORM nextval(sequence);
    END LOOP;
EXCEPTION WHEN sequence_generator_limit_exceeded OR read_only_sql_transaction THEN
    RETURN;
END $$;

-- use_up_drawn does that to those of some sequences that have such values, and names them. It
-- leaves out one that is being altered, which discards these values anyway.
--
-- The lock of a SELECT does not keep out ALTER SEQUENCE, whose COMMIT empties the file that is being read. The
-- SELECT then fails or finds no row. The lock of pg_sequence_last_value does, so that comes first.
CREATE OR REPLACE FUNCTION quorate.use_up_drawn(sequences oid[]) RETURNS SETOF text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '20ms'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    candidate record;
    drawn     boolean;
    altered   oid[];
BEGIN
    FOR candidate IN SELECT o::regclass AS sequence, q.seqcache FROM unnest(sequences) o, -- With OFFSET each is looked up by itself.
                            LATERAL (SELECT q.seqcache FROM pg_sequence q WHERE q.seqrelid = o OFFSET 0) q,
                            LATERAL (SELECT FROM pg_class c WHERE c.oid = o AND c.relpersistence = 'p' OFFSET 0) c LOOP
        CONTINUE WHEN candidate.sequence = ANY (altered);
        BEGIN
            CONTINUE WHEN pg_sequence_last_value(candidate.sequence) IS NULL;
            EXECUTE format('SELECT s.is_called AND s.log_cnt >= $1 FROM %s s', candidate.sequence) INTO STRICT drawn USING candidate.seqcache;
            CONTINUE WHEN NOT drawn;
            PERFORM quorate.use_up(candidate.sequence);
            RETURN NEXT candidate.sequence::text;
        EXCEPTION WHEN lock_not_available THEN -- One wait is enough for a transaction that alters many.
            altered := ARRAY(SELECT unnest(array_agg(l.relation)) FROM pg_lock_status() l
                              WHERE l.granted AND l.mode IN ('ShareRowExclusiveLock', 'AccessExclusiveLock')
                                AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
                              GROUP BY l.virtualtransaction HAVING bool_or(l.relation = candidate.sequence)) || altered;
        WHEN undefined_table THEN
            NULL;
        WHEN internal_error THEN -- which is the server's answer for one that was dropped meanwhile
            IF pg_relation_filenode(candidate.sequence) IS NOT NULL THEN
                RAISE;
            END IF;
        END;
    END LOOP;
END $$;

-- empty_caches makes all sessions forget the values that they have cached of some sequences, which they do when a sequence gets
-- a new file. It changes this region alone, so it runs as bookkeeping. What is remembered of a sequence follows it to that file.
CREATE OR REPLACE FUNCTION quorate.empty_caches(sequences oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    cached record;
BEGIN
    FOR cached IN SELECT q.seqrelid::regclass AS sequence, q.seqcache, pg_relation_filenode(q.seqrelid) AS file FROM pg_sequence q WHERE q.seqrelid = ANY (sequences) LOOP
        EXECUTE format('ALTER SEQUENCE %s CACHE %s', cached.sequence, cached.seqcache);
        UPDATE quorate.last_mark m SET file = pg_relation_filenode(m.sequence) WHERE m.sequence = cached.sequence AND m.file = cached.file;
        UPDATE quorate.unmarked u SET file = pg_relation_filenode(u.sequence) WHERE u.sequence = cached.sequence AND u.file = cached.file;
    END LOOP;
END $$;

-- has_discarded is for a transaction that has the lock of a sequence which another region leads, but no currval. It has either
-- read the sequence, or has drawn from it and run DISCARD SEQUENCES. A draw leaves values that need no WAL record, until
-- use_up or a mark removes them. A cached or unlogged sequence shows nothing, so there only pg_sequences counts as reading.
CREATE OR REPLACE FUNCTION quorate.has_discarded(sequence regclass, logged boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    drawn boolean;
BEGIN
    IF NOT logged OR (pg_sequence_parameters(sequence)).cache_size > 1 THEN
        RETURN NOT EXISTS (SELECT FROM pg_lock_status() l WHERE l.pid = pg_backend_pid() AND l.relation = 'pg_sequences'::regclass);
    END IF;
    EXECUTE format('SELECT s.is_called AND s.log_cnt > 0 FROM %s s', sequence) INTO drawn;
    IF NOT drawn AND pg_sequence_last_value('quorate.strayed') >= 1e6 * extract(epoch FROM transaction_timestamp()) THEN
        RAISE serialization_failure USING HINT = 'The transaction might succeed if retried.',
            MESSAGE = format('cannot tell whether this transaction has drawn from sequence %s, or has only read it', sequence),
            DETAIL = 'Since it began, a session has drawn from a sequence that another region leads.';
    END IF;
    RETURN drawn;
END $$;

-- fired_early tells whether SET CONSTRAINTS has fired the trigger, and not COMMIT: then a row without
-- a log fires it at once too.
CREATE OR REPLACE FUNCTION quorate.fired_early() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    queued tid;
BEGIN
    PERFORM set_config('quorate.watching', '', true);
    INSERT INTO quorate.commit_check VALUES ('') RETURNING ctid INTO queued;
    DELETE FROM quorate.commit_check c WHERE c.ctid = queued;
    RETURN current_setting('quorate.watching', true) = 'probed';
END $$;

-- refuse_draws finds the transaction's sequences among its locks, and fails if it has drawn from one outside a log.
-- It asks the server's caches for their kinds and schemas, because the transaction's snapshot may be older than those.
CREATE OR REPLACE FUNCTION quorate.refuse_draws(log text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    drawn record;
BEGIN
    FOR drawn IN SELECT l.relation::regclass AS sequence, l.relpersistence IS DISTINCT FROM 'u' AS logged, coalesce(s.name, quorate.shard()) AS shard,
                        coalesce(s.name, '') <> quorate.present_shard_of(o.object_names[1]) AS moved
                   FROM (SELECT l.relation, c.relpersistence
                           FROM pg_lock_status() l LEFT JOIN LATERAL (SELECT c.relkind, c.relpersistence FROM pg_class c WHERE c.oid = l.relation OFFSET 0) c ON true
                          WHERE l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock' AND l.relation <> ALL (quorate.own_sequences())
                            AND (c.relkind IS NULL OR c.relkind = 'S' AND c.relpersistence <> 't') OFFSET 0) l
                  CROSS JOIN pg_identify_object_as_address('pg_class'::regclass, l.relation, 0) o
                   LEFT JOIN quorate.shard s ON o.object_names[1] = ANY (s.schemas)
                  WHERE o.type = 'sequence' AND o.object_names[1] <> 'quorate' LOOP
        -- currval and lastval take the lock too, but fetch no page.
        CONTINUE WHEN pg_stat_get_xact_blocks_fetched(drawn.sequence) = 0 AND current_setting('track_counts') = 'on' AND (pg_sequence_parameters(drawn.sequence)).cache_size = 1;
        -- Looking into the gate also keeps it open until the transaction has ended.
        CONTINUE WHEN NOT drawn.moved AND quorate.gate(drawn.shard) = log;
        CONTINUE WHEN NOT quorate.has_drawn(drawn.sequence)
            AND NOT ((drawn.moved OR quorate.gate(drawn.shard) IS NULL) AND quorate.has_discarded(drawn.sequence, drawn.logged));
        PERFORM quorate.use_up(drawn.sequence), pg_stat_force_next_flush();
        IF drawn.moved THEN
            PERFORM quorate.refuse_old_snapshot('the shard', drawn.sequence);
        END IF;
        IF quorate.log_of(drawn.shard) = log THEN -- a folded shard that is being handed over
            PERFORM quorate.refuse(drawn.shard, 'nextval()');
        END IF;
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('cannot use sequence %s of shard %s: this transaction has written in shard %s', drawn.sequence, drawn.shard, log),
            HINT = 'Two regions would hand out the same values. Give each shard a sequence in one of its own schemas, or use gen_random_uuid().';
    END LOOP;
END $$;

-- COMMIT fires the deferred triggers in the order in which they were queued, then runs the queries of cursors WITH HOLD, and then
-- fires the triggers that these have queued. So the application may draw after check_draws. Where it might, check_draws opens such a
-- cursor itself, whose query queues one more check. No row stays in last_check.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.last_check (log name NOT NULL, portal name NOT NULL);

-- deferring has a row once the application has had a deferrable trigger beside shards. Its size tells that under any snapshot.
CREATE TABLE IF NOT EXISTS quorate.deferring ();

-- note_deferring inserts that row.
CREATE OR REPLACE FUNCTION quorate.note_deferring() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.deferring) AND EXISTS (
            SELECT FROM pg_constraint k WHERE k.contype = 't' AND k.condeferrable AND k.connamespace <> 'quorate'::regnamespace) THEN
        INSERT INTO quorate.deferring DEFAULT VALUES;
    END IF;
END $$;

-- note_drawers follows a schema change beside shards, and notes what the short cuts of check_draws must know of it.
CREATE OR REPLACE FUNCTION quorate.note_drawers() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM CASE d.object_type WHEN 'trigger' THEN quorate.note_deferring() IS NULL ELSE quorate.note_sequence_change() IS NULL END
       FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'sequence' AND d.schema_name <> 'pg_temp'
         OR d.object_type = 'trigger' AND (SELECT t.tgdeferrable FROM pg_trigger t WHERE t.oid = d.objid LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION quorate.queue_last_check(log name, portal name) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    queued tid;
BEGIN
    SET CONSTRAINTS quorate.check_draws_again DEFERRED;
    INSERT INTO quorate.last_check VALUES (log, portal) RETURNING ctid INTO queued;
    DELETE FROM quorate.last_check c WHERE c.ctid = queued;
END $$;

-- open_last_check also makes the next write pass quorate.enter again.
CREATE OR REPLACE FUNCTION quorate.open_last_check(log name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('quorate.wrote', '', true), CASE WHEN current_setting('backtrace_functions') ^@ 'quorate_passed' THEN set_config('backtrace_functions', '', true) END;
    IF current_setting('transaction_read_only') = 'off' THEN -- otherwise nextval is refused
        EXECUTE format('DECLARE %1$I NO SCROLL CURSOR WITH HOLD FOR SELECT quorate.queue_last_check(%2$L, %1$L)', 'quorate ' || gen_random_uuid(), log);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.check_draws_again() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    portal refcursor := NEW.portal::text::refcursor;
BEGIN
    CLOSE portal;
    IF NOT quorate.draws_only_from(NEW.log) THEN
        PERFORM quorate.refuse_draws(NEW.log);
    END IF;
    RETURN NULL;
END $$;

-- check_draws is the trigger. If SET CONSTRAINTS fires it, it is queued again. It has the statistics flushed, so that the
-- next transaction does not answer for the pages of this one.
CREATE OR REPLACE FUNCTION quorate.check_draws() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
    -- This takes a new lock, and so has the session notice a newer present_shard_of.
    late    boolean := pg_catalog.pg_relation_size('quorate.deferring'::pg_catalog.regclass, 'main') OPERATOR(pg_catalog.>) 0;
    context pg_catalog.text;
BEGIN
    IF NEW.log OPERATOR(pg_catalog.=) '' THEN
        PERFORM pg_catalog.set_config('quorate.watching', 'probed', true);
        RETURN NULL;
    ELSIF NOT quorate.draws_only_from(NEW.log) THEN
        PERFORM quorate.refuse_draws(NEW.log);
    END IF;
    GET DIAGNOSTICS context = PG_CONTEXT; -- a second line is of a routine, which may have that command
    IF pg_catalog.strpos(context, E'\n') OPERATOR(pg_catalog.>) 0
       OR pg_catalog.strpos(pg_catalog.lower(pg_catalog.current_query() COLLATE pg_catalog."C"), 'constraints') OPERATOR(pg_catalog.>) 0 THEN
        IF pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' THEN
            late := true;
        ELSIF quorate.fired_early() THEN
            SET CONSTRAINTS quorate.check_draws DEFERRED;
            PERFORM quorate.watch_draws(NEW.log);
            RETURN NULL;
        END IF;
    END IF;
    PERFORM FROM pg_catalog.pg_cursor() c WHERE c.is_holdable;
    IF FOUND OR late THEN
        PERFORM quorate.open_last_check(NEW.log);
    END IF;
    FOUND := pg_catalog.pg_stat_force_next_flush() IS NULL; -- an assignment costs less than PERFORM
    RETURN NULL;
END $$;

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'quorate.commit_check'::pg_catalog.regclass AND t.tgname = 'check_draws') THEN
        CREATE CONSTRAINT TRIGGER check_draws AFTER INSERT ON quorate.commit_check INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quorate.check_draws();
        ALTER TABLE quorate.commit_check ENABLE ALWAYS TRIGGER check_draws;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'quorate.last_check'::pg_catalog.regclass AND t.tgname = 'check_draws_again') THEN
        CREATE CONSTRAINT TRIGGER check_draws_again AFTER INSERT ON quorate.last_check INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quorate.check_draws_again();
        ALTER TABLE quorate.last_check ENABLE ALWAYS TRIGGER check_draws_again;
    END IF;
END $$;
