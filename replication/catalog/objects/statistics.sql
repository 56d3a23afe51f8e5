-- This file lets followers analyze the tables that the leader has analyzed.

-- No event trigger sees ANALYZE, but the server counts it. The region that leads a table's log
-- sends the table's name, replay queues it, and each region analyzes it beside replay: see
-- package statistics. Both tables are unlogged, like the counters that they go with.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.analyzed (
    relation oid PRIMARY KEY,
    at       timestamptz NOT NULL -- of its last ANALYZE that needs no message any more
);
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.analyze_queue (relation oid NOT NULL); -- without a key, for which replay could wait

CREATE OR REPLACE FUNCTION quorate.note_analyzed(relations oid[], times timestamptz[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO quorate.analyzed SELECT * FROM unnest(relations, times) n (relation, at) WHERE n.at IS NOT NULL
    ON CONFLICT (relation) DO UPDATE SET at = excluded.at;
    DELETE FROM quorate.analyzed a WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = a.relation);
$$;

-- send_analyzed sends the tables of one log that were analyzed here, and reports whether there
-- were any. It leaves out those whose lock is still held: the transaction of the ANALYZE may have
-- rows to commit, which must be in the log first.
CREATE OR REPLACE FUNCTION quorate.send_analyzed() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    due   record;
    ready record;
BEGIN
    FOR due IN
        SELECT quorate.log_of(quorate.shard_of(t.oid)) AS log, array_agg(t.oid) AS relations, array_agg(t.at) AS times, max(t.at) AS last
          FROM (SELECT c.oid, pg_stat_get_last_analyze_time(c.oid) AS at FROM pg_class c
                 WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence = 'p' AND c.relnamespace <> 'quorate'::regnamespace OFFSET 0) t
         WHERE t.at IS NOT NULL AND NOT EXISTS (SELECT FROM quorate.analyzed a WHERE a.relation = t.oid AND a.at = t.at) GROUP BY 1
    LOOP
        IF quorate.gate(due.log) IS NULL THEN
            IF due.last < now() - interval '1 min' THEN -- else the fence may open again
                PERFORM quorate.note_analyzed(due.relations, due.times);
                RETURN true;
            END IF;
            CONTINUE;
        END IF;
        SELECT array_agg(d.relation) AS relations, array_agg(d.at) AS times, jsonb_agg(d.relation::regclass::text) AS names INTO ready
          FROM unnest(due.relations, due.times) d (relation, at)
         WHERE d.relation NOT IN (SELECT l.relation FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
                                   WHERE l.locktype = 'relation' AND l.mode = 'ShareUpdateExclusiveLock' AND l.granted
                                     AND a.datname = current_database() AND a.backend_type <> 'autovacuum worker');
        CONTINUE WHEN ready.names IS NULL;
        PERFORM quorate.send('quorate.ddl.analyze', jsonb_build_object('tables', ready.names,
                    'schema', (SELECT s.schemas[1] FROM quorate.shard s WHERE s.name = due.log))::text),
                quorate.note_analyzed(ready.relations, ready.times);
        RETURN true;
    END LOOP;
    RETURN false;
END $$;

-- replay_analyze queues the tables of such a message. One may have been dropped meanwhile.
CREATE OR REPLACE FUNCTION quorate.replay_analyze(message jsonb) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO quorate.analyze_queue SELECT r FROM jsonb_array_elements_text(message->'tables') t, to_regclass(t) r WHERE r IS NOT NULL
$$;
