-- Followers begin a long CREATE INDEX, or the rewrite of a table, when the leader does. For that the leader sends the
-- command before it works, as a guess. A follower runs a guess in the open transaction that applies the pieces of the
-- leader's. It keeps the work if the very same command follows in the log, and rolls it back otherwise.

-- may_take_long reports whether building an index of a table, or rewriting it, is worth a guess. A function of the
-- application may be slow for few rows. A wrong answer only costs time.
CREATE OR REPLACE FUNCTION quorate.may_take_long(bytes numeric, statement text, rewritten oid) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN bytes >= 8 << 20 OR bytes > 0 AND (
        EXISTS (SELECT FROM regexp_matches(statement, '(?:"([^"]+)"|((?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*))\s*\(', 'g') f,
                            LATERAL (SELECT FROM pg_proc p WHERE p.proname = coalesce(f[1], lower(f[2] COLLATE "C"))::name AND p.oid >= 16384 LIMIT 1) called)
        OR EXISTS (SELECT FROM pg_index i, LATERAL (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid
                                                       AND d.refclassid = 'pg_proc'::regclass AND d.refobjid >= 16384 LIMIT 1) called
                    WHERE i.indrelid = rewritten));
END $$;

-- coming_statement returns the text of a client's command that has not ended, or null. The command's end looks for it again.
CREATE OR REPLACE FUNCTION quorate.coming_statement(tag text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    query     CONSTANT text := current_query();
    place     text;
    statement text := quorate.lone_statement(tag, query);
BEGIN
    IF statement IS NOT NULL THEN
        RETURN statement;
    END IF;
    place := coalesce(current_setting('quorate.place', true), '');
    statement := quorate.next_in_batch(tag, query);
    PERFORM set_config('quorate.place', place, false);
    RETURN statement;
END $$;

-- lock_for_index takes the lock with which a plain CREATE INDEX begins, and returns the table if the build may take long.
-- A follower that began while the leader still waits would stand in the way of the commits that it waits for.
CREATE OR REPLACE FUNCTION quorate.lock_for_index(caller jsonb, statement text) RETURNS regclass
LANGUAGE plpgsql AS $$
DECLARE
    target   CONSTANT record := quorate.target('CREATE INDEX', statement);
    relation regclass;
    kind     "char";
BEGIN
    IF target.name IS NULL OR target.online OR strpos(lower(statement COLLATE "C"), 'u&"') > 0 THEN
        RETURN NULL;
    END IF;
    relation := quorate.named_relation(target.name, quorate.path_of(caller));
    SELECT c.relkind INTO kind FROM pg_class c WHERE c.oid = relation AND c.relpersistence = 'p' AND c.relnamespace <> 'quorate'::regnamespace
       AND c.oid >= 16384 AND pg_has_role(caller->>'role', c.relowner, 'USAGE');
    IF kind = 'r' THEN
        IF quorate.may_take_long(pg_relation_size(relation), statement, NULL) THEN
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
            RETURN relation;
        END IF;
    ELSIF kind = 'p' AND NOT quorate.says(statement, '\mon\s+only\M') THEN
        EXECUTE format('LOCK TABLE %s IN SHARE MODE', relation);
        IF quorate.may_take_long((SELECT sum(pg_relation_size(t.relid)) FROM pg_partition_tree(relation) t), statement, NULL) THEN
            RETURN relation;
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- guess runs before CREATE INDEX, and before ALTER TABLE rewrites a table. Followers run a guess as the role that it
-- names. So this is an event trigger, which no client can call, and the trigger before it has just noted the caller.
-- It serves only a client's own command, whose context has one line.
--
-- It makes none for a rewrite whose rows have to travel, so no follower calls a volatile function or draws from a sequence.
-- The server sends a running transaction only when that fills the memory of decoding, hence the padding. Its last part
-- completes the page of the WAL that has the one before, because an idle server writes only whole pages.
CREATE OR REPLACE FUNCTION quorate_fence.guess() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off AS $$ -- see ddl_end_capture
DECLARE
    context   text;
    caller    jsonb;
    statement text;
    relation  regclass;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF strpos(context, E'\n') > 0 OR to_regclass('quorate.open') IS NULL OR quorate.is_replay()
       OR coalesce(current_setting('quorate.in_extension', true), '') NOT IN ('', '0') THEN
        RETURN;
    END IF;
    caller := current_setting('quorate.caller');
    statement := quorate.coming_statement(TG_TAG);
    -- What a backslash means depends on a setting of the client that the event triggers hide.
    IF statement IS NULL OR strpos(statement, '\') > 0 OR quorate.is_bookkeeping() OR NOT quorate.is_open() OR EXISTS (SELECT FROM quorate.shard s WHERE s.apart) THEN
        RETURN;
    ELSIF TG_TAG = 'CREATE INDEX' THEN
        relation := quorate.lock_for_index(caller, statement);
    ELSE
        relation := pg_event_trigger_table_rewrite_oid();
        PERFORM FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND c.relpersistence = 'p';
        IF NOT FOUND OR NOT quorate.may_take_long(pg_relation_size(relation), statement, relation)
           OR (quorate.rewrite_results(format('%s %s,', relation::oid, pg_event_trigger_table_rewrite_reason()), statement, quorate.path_of(caller))).sent IS NOT NULL THEN
            RETURN;
        END IF;
    END IF;
    IF relation IS NULL THEN
        RETURN;
    ELSIF quorate.lost_features() <> '{}' OR quorate.script_runs() THEN -- whose role may be a superuser
        RETURN;
    ELSIF EXISTS (SELECT FROM quorate.live_shard) THEN
        PERFORM quorate.enter(quorate.shard(), TG_TAG);
    END IF;
    PERFORM quorate.send('quorate.ddl.guess', json_build_object('version', 1, 'role', caller->>'role',
        'superuser', (SELECT a.rolsuper FROM pg_authid a WHERE a.rolname = (caller->>'role')::name), 'tag', TG_TAG, 'statement', statement,
        'settings', quorate.sent_settings(caller, statement), 'indexed', CASE TG_TAG WHEN 'CREATE INDEX' THEN relation::text END)::text);
    PERFORM pg_logical_emit_message(true, 'quorate.local.padding', repeat(' ', 64 << 10)) FROM generate_series(0, 16);
END $$;

-- has_guessed_names reports whether the objects that a follower has made for a guess have the names that the leader has
-- told. indexed is the table of CREATE INDEX, and before are the indexes that it had.
CREATE OR REPLACE FUNCTION quorate.has_guessed_names(told jsonb, indexed text, before oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT EXISTS (SELECT FROM jsonb_to_recordset(told) t (type text, identity text, definition text) WHERE NOT CASE t.type
        WHEN 'index' THEN EXISTS (SELECT FROM pg_index i WHERE i.indexrelid = to_regclass(t.identity) AND i.indrelid = to_regclass(indexed) AND i.indexrelid <> ALL (before))
        WHEN 'constraint' THEN EXISTS (SELECT FROM pg_constraint k WHERE k.conname = t.identity::name
                                          AND CASE WHEN quorate.row_age(k.xmin) <= 0 THEN pg_get_constraintdef(k.oid) = t.definition END)
        ELSE false END);
END $$;
