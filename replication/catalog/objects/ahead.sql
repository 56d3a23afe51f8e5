-- Followers build an index while the leader does: see package ahead. The first half of this file
-- runs on the leader, the second half on followers.

-- running_build has the concurrent builds of this region's clients.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.running_build (
    token    text PRIMARY KEY DEFAULT replace(gen_random_uuid()::text, '-', ''),
    pid      integer NOT NULL,
    started  timestamptz NOT NULL, -- the statement
    xid      xid NOT NULL DEFAULT pg_current_xact_id()::xid, -- that creates the index
    settings jsonb NOT NULL,
    index    oid, -- null until the build is announced
    told     jsonb -- what was announced
);
SELECT quorate.guard_by('quorate.running_build', 'quorate.admit_ours()');

-- index_shape describes an index without its name, in the same words in every session.
CREATE OR REPLACE FUNCTION quorate.index_shape(index oid) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC' SET extra_float_digits = 3 SET bytea_output = 'hex' AS $$
    SELECT jsonb_build_object('table', t.name, 'unique', i.indisunique, 'tablespace', coalesce(s.spcname, ''),
               'using', substr(pg_get_indexdef(c.oid), 1 + length(format('CREATE %sINDEX %I ON %s USING ', CASE WHEN i.indisunique THEN 'UNIQUE ' END, c.relname, t.name))))
      FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid LEFT JOIN pg_tablespace s ON s.oid = c.reltablespace,
           LATERAL (SELECT format('%s.%I', r.relnamespace::regnamespace, r.relname) FROM pg_class r WHERE r.oid = i.indrelid) t (name)
     WHERE i.indexrelid = index
$$;

-- note_build records a concurrent build in its first transaction. A limit of memory or workers
-- travels only if it is the client's: that of a server is chosen for its machine.
CREATE OR REPLACE FUNCTION quorate.note_build() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO quorate.running_build (pid, started, settings)
    SELECT pg_backend_pid(), statement_timestamp(),
           quorate.sent_settings(jsonb_build_object('search_path', current_setting('quorate.build_path', true), 'standard_conforming_strings', 'on'), '')::jsonb
           || (SELECT coalesce(jsonb_object_agg(s.name, s.setting), '{}') FROM pg_settings s
                WHERE s.name IN ('maintenance_work_mem', 'max_parallel_maintenance_workers') AND s.source IN ('session', 'client', 'user', 'database', 'database user'));
END $$;

-- running_builds lists the recorded builds whose statement has not ended.
CREATE OR REPLACE FUNCTION quorate.running_builds() RETURNS SETOF quorate.running_build
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN QUERY SELECT b.* FROM quorate.running_build b, pg_stat_get_activity(b.pid) a WHERE a.state = 'active' AND a.query_start = b.started;
END $$;

-- announce_builds sends the list of the builds that have run for some time, whenever it changes.
-- For each new one it takes the advisory lock for which hold_build waits, and returns a row.
-- pg_stat_progress_create_index does not serve here: it forgets a build when a subtransaction is rolled back.
CREATE OR REPLACE FUNCTION quorate.announce_builds(older interval) RETURNS TABLE (token text, index oid)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '500ms' AS $$
DECLARE
    changed boolean;
    build   record;
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.running_build) THEN
        RETURN;
    END IF;
    WITH ended AS (DELETE FROM quorate.running_build b WHERE b.token NOT IN (SELECT r.token FROM quorate.running_builds() r) RETURNING b.index)
    SELECT count(e.index) > 0 INTO changed FROM ended e;
    IF quorate.gate(quorate.shard()) IS NULL THEN
        RETURN;
    END IF;
    FOR build IN
        UPDATE quorate.running_build b SET index = c.oid, told = jsonb_build_object('token', b.token, 'name', c.relname, 'shape', quorate.index_shape(c.oid), 'settings', b.settings,
                   'computed', i.indexprs IS NOT NULL OR i.indpred IS NOT NULL,
                   'constants', ARRAY(SELECT DISTINCT f[1]::oid::regtype::text FROM regexp_matches(concat(i.indexprs::text, i.indpred::text), ':consttype (\d+)', 'g') f WHERE f[1]::oid >= 16384))
          FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_class t ON t.oid = i.indrelid
         WHERE NOT i.indisvalid AND c.xmin = b.xid AND b.index IS NULL AND b.started <= clock_timestamp() - older AND t.relkind = 'r' AND t.relpersistence = 'p'
        RETURNING b.token, b.index
    LOOP
        changed := true;
        IF pg_try_advisory_lock('quorate.running_build'::regclass::oid::integer, build.index::integer) THEN
            RETURN QUERY SELECT build.token, build.index;
        END IF;
    END LOOP;
    IF changed THEN
        PERFORM quorate.send('quorate.ddl.builds', jsonb_build_object('builds', (SELECT coalesce(jsonb_agg(b.told), '[]') FROM quorate.running_build b WHERE b.index IS NOT NULL))::text);
    END IF;
END $$;

-- release_build ends the hold of a build.
CREATE OR REPLACE FUNCTION quorate.release_build(index oid) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT pg_advisory_unlock('quorate.running_build'::regclass::oid::integer, index::integer) $$;

-- hold_build keeps an announced build from committing until the sidecar releases it, or is gone.
-- The command has given up its lock on the table, and takes it again so that no other build or
-- schema change begins meanwhile. The hold lasts no longer than the build did, and never makes the command fail.
CREATE OR REPLACE FUNCTION quorate.hold_build() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    build record;
    until timestamptz;
BEGIN
    SELECT b.index, i.indrelid::regclass AS relation INTO build FROM quorate.running_build b JOIN pg_index i ON i.indexrelid = b.index
     WHERE b.pid = pg_backend_pid() AND b.started = statement_timestamp();
    IF NOT FOUND THEN
        RETURN;
    END IF;
    SELECT least(clock_timestamp() + (clock_timestamp() - statement_timestamp()), statement_timestamp() + 0.9 * min(s.setting::integer) * interval '1 ms' - interval '1 s')
      INTO until FROM pg_settings s WHERE s.name IN ('statement_timeout', 'transaction_timeout') AND s.setting <> '0';
    BEGIN
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE NOWAIT', build.relation);
        WHILE clock_timestamp() < until AND NOT pg_try_advisory_xact_lock_shared('quorate.running_build'::regclass::oid::integer, build.index::integer) LOOP
            PERFORM pg_sleep(0.05);
        END LOOP;
    EXCEPTION WHEN lock_not_available OR query_canceled THEN
        NULL; -- the index is built
    END;
END $$;

-- build_effects returns what the message of a command says about announced builds: which of them
-- still run, and which one the command itself is. A follower ends all others before the command,
-- which could otherwise meet an index that the leader no longer has.
CREATE OR REPLACE FUNCTION quorate.build_effects(tag text, objects text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'building', (SELECT jsonb_agg(b.token) FROM quorate.running_builds() b WHERE b.index IS NOT NULL),
        'built', (SELECT jsonb_build_object('token', b.token, 'name', c.relname, 'shape', quorate.index_shape(c.oid))
                    FROM quorate.running_build b JOIN pg_class c ON c.oid = b.index
                   WHERE tag = 'CREATE INDEX' AND b.pid = pg_backend_pid() AND b.started = statement_timestamp()
                     AND strpos(objects, to_json(format('%s.%I', c.relnamespace::regnamespace, c.relname))::text) > 0 LIMIT 1))); -- an event trigger may create other indexes
END $$;

-- hidden_indexes lists the indexes of builds ahead, except for those of some tokens.
CREATE OR REPLACE FUNCTION quorate.hidden_indexes(kept text[]) RETURNS SETOF pg_index
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT i.* FROM pg_class c JOIN pg_index i ON i.indexrelid = c.oid
     WHERE c.relname ~ '^quorate_ahead_[0-9a-f]{32}$' AND right(c.relname, 32) <> ALL (coalesce(kept, '{}'))
$$;

-- prepare_build gives the session the settings of an announced build. It returns why the index
-- must not be built ahead, or null. The session is a superuser's, and PostgreSQL changes to the
-- table's owner only after it has read the definition. So no constant in that may have a type
-- whose input runs a user's code, and no name may resolve to another object than on the leader.
CREATE OR REPLACE FUNCTION quorate.prepare_build(build jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    path CONSTANT text := build->'settings'->>'search_path';
    item record;
BEGIN
    IF quorate.lost_features() ? 'table_changes' THEN
        RETURN 'this server has failed a probe';
    ELSIF EXISTS (SELECT FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
                   WHERE e.evtenabled IN ('A', 'R') AND p.pronamespace <> 'quorate_fence'::regnamespace AND e.evtname <> '~quorate_number_types') THEN
        RETURN 'an event trigger of the application is ENABLE ALWAYS or ENABLE REPLICA';
    ELSIF EXISTS (SELECT FROM pg_class t JOIN pg_namespace n ON n.oid = t.relnamespace JOIN quorate.shard s ON s.apart AND n.nspname = ANY (s.schemas)
                   WHERE t.oid = to_regclass(build->'shape'->>'table')) THEN
        RETURN 'its table has moved to a shard with a log of its own'; -- which this region may lead
    ELSIF (build->'computed')::boolean AND path ~* ',.*pg_catalog' COLLATE "C" THEN
        RETURN 'its search_path has other schemas before pg_catalog';
    ELSIF EXISTS (SELECT FROM jsonb_array_elements_text(build->'constants') n WHERE NOT EXISTS (
              SELECT FROM pg_type t JOIN pg_type e ON e.oid = coalesce(nullif(t.typelem, 0), t.oid) WHERE t.oid = to_regtype(n) AND t.typtype IN ('b', 'e') AND e.typtype IN ('b', 'e'))) THEN
        RETURN 'it has a constant of a composite type, a range or an array of a domain';
    END IF;
    FOR item IN SELECT s.key, s.value FROM jsonb_each_text((build->'settings') - 'search_path') s LOOP
        BEGIN
            PERFORM set_config(item.key, item.value, false);
        EXCEPTION WHEN OTHERS THEN
            RAISE LOG 'the index is built without % = %: %', item.key, item.value, SQLERRM; -- as in quorate.replay
        END;
    END LOOP;
    -- After deadlock_timeout autovacuum gives way. The build ends when the sidecar is gone.
    PERFORM set_config('default_tablespace', build->'shape'->>'tablespace', false), set_config('quorate.bookkeeping', 'on', false), set_config('quorate.ahead', 'on', false),
            set_config('session_replication_role', 'replica', false), set_config('synchronous_commit', 'local', false), set_config('deadlock_timeout', '100ms', false),
            set_config('lock_timeout', '0', false), set_config('client_connection_check_interval', '500ms', false),
            set_config('search_path', concat_ws(', ', 'pg_catalog', nullif(btrim(path), '')), false);
    RETURN NULL;
END $$;

-- adopt_index makes a complete build ahead the index of a command, in place of running that. It
-- returns false if the two differ. The build has not waited for old snapshots, and may lack rows
-- that they see: indcheckxmin keeps them from using the index.
CREATE OR REPLACE FUNCTION quorate.adopt_index(built jsonb) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on AS $$
DECLARE
    relation CONSTANT regclass := to_regclass(built->'shape'->>'table');
    hidden   regclass;
    wanted   text;
    silenced jsonb;
BEGIN
    IF relation IS NULL THEN
        RETURN false;
    END IF;
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', relation);
    SELECT i.indexrelid INTO hidden FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
     WHERE i.indrelid = relation AND c.relname = 'quorate_ahead_' || (built->>'token') AND i.indislive AND i.indisready AND NOT i.indisvalid;
    IF hidden IS NULL OR quorate.index_shape(hidden) <> built->'shape' THEN
        RETURN false;
    END IF;
    SELECT format('%s.%I', c.relnamespace::regnamespace, built->>'name') INTO wanted FROM pg_class c WHERE c.oid = relation;
    PERFORM quorate.drop_interrupted(wanted);
    IF to_regclass(wanted) IS NOT NULL THEN
        RETURN false;
    END IF;
    silenced := quorate.silence_event_triggers();
    EXECUTE format('ALTER INDEX %s RENAME TO %I', hidden, built->>'name');
    UPDATE pg_index i SET indisvalid = true, indcheckxmin = true WHERE i.indexrelid = hidden;
    UPDATE pg_class c SET relhasindex = true WHERE c.oid = relation; -- makes sessions plan again
    PERFORM quorate.complete_tables('CREATE INDEX', NULL, ARRAY[hidden::oid], false), quorate.wake_event_triggers(silenced);
    RETURN true;
END $$;

-- retire_hidden takes hidden indexes out of use for good, without waiting for a reader: nothing
-- opens an index that is not live, and no command makes it live again. The lock, which drop_hidden takes
-- too, keeps replay and the sidecar's tidying from writing the same rows of the catalogs at once.
CREATE OR REPLACE FUNCTION quorate.retire_hidden(kept text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item record;
BEGIN
    LOCK TABLE quorate.running_build IN SHARE UPDATE EXCLUSIVE MODE;
    FOR item IN SELECT h.indexrelid, h.indrelid FROM quorate.hidden_indexes(kept) h WHERE h.indislive LOOP
        UPDATE pg_index i SET indisvalid = false, indisready = false, indislive = false WHERE i.indexrelid = item.indexrelid;
        UPDATE pg_class c SET relhasindex = true WHERE c.oid = item.indrelid; -- makes sessions list the indexes again
    END LOOP;
END $$;

-- drop_hidden drops hidden indexes, which locks their tables.
CREATE OR REPLACE FUNCTION quorate.drop_hidden(kept text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE quorate.running_build IN SHARE UPDATE EXCLUSIVE MODE;
    PERFORM quorate.drop_here(h.indexrelid) FROM quorate.hidden_indexes(kept) h;
END $$;
