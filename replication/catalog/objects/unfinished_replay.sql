-- These functions give a table the state that unfinished.sql has sent, in a follower or after the load of an image.
-- A state says what is, not what has changed, so it does no harm if it arrives twice.

-- no_rows lends its empty file to a table that gets an invalid index.
CREATE TABLE IF NOT EXISTS quorate.no_rows ();

-- make_idle_index creates an index that is invalid and that no write maintains. It reads no row: the rows may be what
-- the leader's build has failed on. The server inlines functions in SQL when it reads the definition, unless they have
-- a setting, and would look for their names in pg_catalog alone.
CREATE OR REPLACE FUNCTION quorate.make_idle_index(relation regclass, wanted jsonb) RETURNS regclass
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET default_tablespace = '' AS $$
DECLARE
    was    pg_class;
    called oid[];
    made   regclass;
BEGIN
    SELECT * INTO was FROM pg_class c WHERE c.oid = relation;
    PERFORM set_config('default_tablespace', s.spcname, true) FROM pg_tablespace s
      WHERE s.spcname = wanted->>'tablespace' AND has_tablespace_privilege(was.relowner, s.oid, 'CREATE');
    WITH given AS (
        UPDATE pg_proc p SET proconfig = ARRAY[format('search_path=pg_catalog, %s, %s, public, pg_temp', p.pronamespace::regnamespace, was.relnamespace::regnamespace)]
         WHERE p.oid = ANY (ARRAY(SELECT to_regprocedure(f)::oid FROM jsonb_array_elements_text(wanted->'functions') f)) AND p.proconfig IS NULL RETURNING p.oid)
    SELECT array_agg(g.oid) INTO called FROM given g;
    UPDATE pg_class c SET relfilenode = e.relfilenode, reltablespace = e.reltablespace, relam = e.relam
      FROM pg_class e WHERE c.oid = relation AND e.oid = 'quorate.no_rows'::regclass;
    PERFORM quorate.run_as_owner(relation, format('CREATE %sINDEX %I ON %s USING %s', CASE WHEN (wanted->'unique')::boolean THEN 'UNIQUE ' END,
                                                  wanted->>'name', relation, wanted->>'using'));
    made := format('%s.%I', was.relnamespace::regnamespace, wanted->>'name');
    UPDATE pg_index i SET indisvalid = false, indisready = false WHERE i.indexrelid = made;
    UPDATE pg_class c SET relfilenode = was.relfilenode, reltablespace = was.reltablespace, relam = was.relam, relhasindex = true,
                          relpages = was.relpages, reltuples = was.reltuples, relallvisible = was.relallvisible WHERE c.oid = relation;
    UPDATE pg_proc p SET proconfig = NULL WHERE p.oid = ANY (called);
    INSERT INTO pg_description SELECT made, 'pg_class'::regclass, 0, wanted->>'comment' WHERE wanted->>'comment' IS NOT NULL;
    RETURN made;
END $$;

-- take_valid_index builds an index that has become valid. here is the invalid one of that name, or null. REINDEX would
-- lock that one, and so keep queries on the table from being planned, for as long as it takes. They do not see a new one.
CREATE OR REPLACE FUNCTION quorate.take_valid_index(relation regclass, here regclass, wanted jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE pg_class c SET relname = 'quorate_replaced_' || c.oid WHERE c.oid = here AND NOT c.relispartition;
    IF here IS NOT NULL AND NOT FOUND THEN
        PERFORM quorate.run_as_owner(relation, format('REINDEX INDEX %s', here));
        RETURN;
    END IF;
    PERFORM quorate.run_as_owner(relation, format('REINDEX INDEX %s', quorate.make_idle_index(relation, wanted)));
    IF here IS NOT NULL THEN
        PERFORM quorate.drop_here(here);
    END IF;
END $$;

-- take_invalid_index gives an index the state ready, idle or dead, but none in which writes have to maintain an index
-- that has missed some. Writes stop maintaining it only under a lock, because a running query may still use it.
--
-- An access method checks some definitions only when it builds, so the leader's build may have failed on a definition
-- that fails without rows too. This region then does without the index: the command that drops it says IF EXISTS.
CREATE OR REPLACE FUNCTION quorate.take_invalid_index(relation regclass, here regclass, wanted jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    index regclass := here;
    ready CONSTANT boolean := wanted->>'state' = 'ready';
BEGIN
    IF index IS NULL THEN
        BEGIN
            index := quorate.make_idle_index(relation, wanted);
        EXCEPTION WHEN lock_not_available OR transaction_rollback OR insufficient_resources OR operator_intervention OR system_error THEN
            RAISE; -- the next attempt may succeed
        WHEN OTHERS THEN
            RAISE LOG 'table % does without the invalid index %: %', relation, wanted->>'name', SQLERRM;
            RETURN;
        END;
    END IF;
    IF NOT ready AND EXISTS (SELECT FROM pg_index i JOIN pg_class t ON t.oid = i.indrelid AND t.relkind = 'r' WHERE i.indexrelid = index AND i.indisready) THEN
        EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE', relation);
    END IF;
    UPDATE pg_index i SET indisvalid = false, indisready = i.indisready AND ready, indislive = wanted->>'state' <> 'dead', indisclustered = false, indisreplident = false
     WHERE i.indexrelid = index AND (i.indisvalid OR i.indisready AND NOT ready OR i.indislive <> (wanted->>'state' <> 'dead'));
    IF FOUND THEN
        UPDATE pg_class c SET relhasindex = true WHERE c.oid = relation; -- makes sessions list the indexes again
    END IF;
END $$;

-- take_detaching marks a partition as being detached, and gives it the CHECK that the command leaves. Its bounds imply that.
CREATE OR REPLACE FUNCTION quorate.take_detaching(parent regclass, wanted jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    partition CONSTANT regclass := to_regclass(wanted->>'partition');
    item      record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = partition AND h.inhparent = parent AND NOT h.inhdetachpending) THEN
        RETURN;
    END IF;
    FOR item IN SELECT * FROM jsonb_to_recordset(wanted->'checks') w (name name, definition text)
                 WHERE NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = partition AND k.conname = w.name) LOOP
        BEGIN
            PERFORM quorate.run_as_owner(partition, format('ALTER TABLE %s ADD CONSTRAINT %I %s NOT VALID', partition, item.name, item.definition));
            PERFORM quorate.replay_validated(jsonb_agg(jsonb_build_object('table', f::regclass::text, 'name', item.name, 'kind', 'c')))
               FROM unnest(quorate.family(partition::oid)) f;
        EXCEPTION WHEN insufficient_privilege THEN
            NULL; -- one of its own partitions has another owner: the command that completes the detaching adds the CHECK
        END;
    END LOOP;
    UPDATE pg_inherits h SET inhdetachpending = true WHERE h.inhrelid = partition;
    UPDATE pg_class c SET relhassubclass = c.relhassubclass WHERE c.oid IN (parent, partition); -- makes sessions list the partitions again
END $$;

-- end_detaching precedes the plain DETACH PARTITION that stands for the end of a concurrent one, which refuses a marked
-- partition. FINALIZE would wait for all older snapshots of this region.
CREATE OR REPLACE FUNCTION quorate.end_detaching(name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    partition CONSTANT regclass := to_regclass(name);
    parent    CONSTANT regclass := (SELECT h.inhparent FROM pg_inherits h WHERE h.inhrelid = partition AND h.inhdetachpending);
BEGIN
    IF parent IS NOT NULL THEN
        EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE', parent);
        UPDATE pg_inherits h SET inhdetachpending = false WHERE h.inhrelid = partition;
        UPDATE pg_class c SET relhassubclass = c.relhassubclass WHERE c.oid IN (parent, partition);
        PERFORM quorate.forget_unfinished(ARRAY[partition::oid]);
    END IF;
END $$;

-- take_table_state applies a message of quorate.table_state. The settings are those with which it was written.
CREATE OR REPLACE FUNCTION quorate.take_table_state(message jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC' SET lc_monetary = 'C' AS $$
DECLARE
    target CONSTANT regclass := to_regclass(format('%I.%I', message->>'schema', message->>'name'));
    silenced jsonb;
    wanted   jsonb;
    here     record;
BEGIN
    IF message->'version' IS DISTINCT FROM '1' OR target IS NULL THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = format('cannot apply version %s of the state of table %I.%I: the version or the table is not known',
            message->'version', message->>'schema', message->>'name');
    END IF;
    PERFORM quorate.require('table_changes');
    LOCK TABLE quorate.running_build IN SHARE UPDATE EXCLUSIVE MODE; -- as in quorate.retire_hidden
    IF (SELECT c.relkind <> 'm' FROM pg_class c WHERE c.oid = target) THEN -- LOCK refuses a materialized view
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', target);
    END IF;
    silenced := quorate.silence_event_triggers();
    FOR wanted IN SELECT jsonb_array_elements(message->'indexes') LOOP
        SELECT x.object, x.state INTO here FROM quorate.indexes_of(target) x WHERE x.name = (wanted->>'name')::name;
        IF NOT FOUND THEN -- an interrupted command of this region alone may have left the name to an index of another table
            PERFORM quorate.drop_interrupted(format('%I.%I', message->>'schema', wanted->>'name'));
        END IF;
        IF wanted->>'state' <> 'valid' THEN
            PERFORM quorate.take_invalid_index(target, here.object, wanted);
        ELSIF here.state IS DISTINCT FROM 'valid' THEN
            PERFORM quorate.take_valid_index(target, here.object, wanted);
        END IF;
    END LOOP;
    IF (message->'whole')::boolean THEN
        PERFORM quorate.drop_here(x.object) FROM quorate.indexes_of(target) x JOIN pg_class c ON c.oid = x.object AND NOT c.relispartition
          WHERE x.state <> 'valid' AND NOT message->'indexes' @> jsonb_build_array(jsonb_build_object('name', x.name));
    END IF;
    PERFORM quorate.take_detaching(target, d) FROM jsonb_array_elements(message->'detaching') d;
    PERFORM quorate.wake_event_triggers(silenced);
    -- What only this region has gets no record, so that it is sent if the region takes over.
    PERFORM quorate.forget_unfinished(ARRAY(SELECT u.object FROM quorate.unfinished u WHERE u.relation = target
        AND ((message->'whole')::boolean OR u.name IS NULL OR message->'indexes' @> jsonb_build_array(jsonb_build_object('name', u.name)))));
    INSERT INTO quorate.unfinished (relation, object, name, state) SELECT target, n.object, n.name, n.state FROM quorate.unfinished_of(target) n
     WHERE n.name IS NULL OR message->'indexes' @> jsonb_build_array(jsonb_build_object('name', n.name));
END $$;

-- unsent_changes lists the indexes that commands in this region have changed without the log, in the tables that it
-- follows: it led, and failed before it had sent them. logged is the state that the log has, or null if it lacks the index.
--
-- An index without a record is valid in the log, unless REINDEX CONCURRENTLY has left it, or it is older than the last rise of the log level.
-- State idle without a record is replay's own doing. An index that a later command has put to use stays.
CREATE OR REPLACE FUNCTION quorate.unsent_changes() RETURNS TABLE (relation oid, object oid, name name, logged text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    since CONSTANT xid := (SELECT l.xmin FROM quorate.level l);
    item  record;
BEGIN
    FOR relation IN SELECT quorate.tables_to_settle(true) LOOP
        CONTINUE WHEN quorate.gate(quorate.shard_of(relation)) IS NOT NULL OR quorate.is_in_concurrent_command(relation);
        FOR item IN
            SELECT x.*, quorate.row_age(i.xmin) < quorate.row_age(since) AS recent, r.state AS recorded FROM quorate.indexes_of(relation) x
              JOIN pg_index i ON i.indexrelid = x.object JOIN pg_class c ON c.oid = x.object
              LEFT JOIN LATERAL ( -- REINDEX CONCURRENTLY gives the name, and with it the record, to the new index
                  SELECT u.state FROM quorate.unfinished u, quorate.indexes_of(u.relation) o
                   WHERE u.relation = unsent_changes.relation AND o.object = u.object
                     AND CASE WHEN o.name <> u.name AND quorate.is_left_by_reindex(o.name) THEN x.name = u.name ELSE x.object = u.object END LIMIT 1) r ON true
             WHERE NOT (c.relispartition OR i.indisreplident OR i.indisclustered) AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conindid = x.object)
        LOOP
            object := item.object;
            name := item.name;
            IF item.recorded IS NOT NULL THEN
                logged := item.recorded;
                CONTINUE WHEN logged IN (item.state, 'building');
            ELSIF quorate.is_left_by_reindex(name) THEN
                logged := NULL;
                CONTINUE WHEN item.state = 'valid' AND NOT item.recent;
            ELSE
                logged := 'valid';
                CONTINUE WHEN item.state IN ('valid', 'idle') OR NOT item.recent OR EXISTS (SELECT FROM quorate.index_build);
            END IF;
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

-- logged_states returns the messages that give these indexes the log's state again.
CREATE OR REPLACE FUNCTION quorate.logged_states() RETURNS SETOF jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT jsonb_set(message, '{indexes,0,state}', to_jsonb(u.logged))
      FROM quorate.unsent_changes() u, quorate.table_state(u.relation, ARRAY[u.object], false) message
     WHERE u.logged IS NOT NULL AND message->'indexes' <> '[]';
END $$;
