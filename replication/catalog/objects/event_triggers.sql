-- The event triggers of a command leave notes for each other in settings. Another command may run
-- between them, from a function or from an event trigger of the application. So each command begins
-- without notes, and those of the commands around it wait in quorate.outer_notes, the innermost last.

-- note_names lists these settings.
CREATE OR REPLACE FUNCTION quorate.note_names() RETURNS text[] LANGUAGE sql IMMUTABLE
RETURN '{quorate.began,quorate.dropped,quorate.dropped_keys,quorate.dropped_names,quorate.dropped_owned,quorate.dropped_publication,quorate.rewritten,quorate.former_types,quorate.residents,quorate.captured}'::pg_catalog.text[];

-- set_notes_aside runs before a command. If there are no notes at any depth, there is nothing to keep.
CREATE OR REPLACE FUNCTION quorate.set_notes_aside() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    aside CONSTANT jsonb := nullif(current_setting('quorate.outer_notes', true), '');
    notes jsonb;
BEGIN
    SELECT jsonb_object_agg(n, current_setting(n, true)) INTO notes FROM unnest(quorate.note_names()) n WHERE current_setting(n, true) <> '';
    IF notes IS NOT NULL OR aside IS NOT NULL THEN
        PERFORM set_config('quorate.outer_notes', (coalesce(aside, '[]') || jsonb_build_array(coalesce(notes, '{}')))::text, true);
        PERFORM set_config(n, '', true) FROM jsonb_object_keys(notes) n;
    END IF;
END $$;

-- take_notes_back runs after a command. An error rolls the settings back instead.
CREATE OR REPLACE FUNCTION quorate.take_notes_back() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    aside CONSTANT jsonb := nullif(current_setting('quorate.outer_notes', true), '');
BEGIN
    PERFORM set_config(n, coalesce(aside->(-1)->>n, ''), true) FROM unnest(quorate.note_names()) n WHERE aside IS NOT NULL OR current_setting(n, true) <> '';
    IF aside IS NOT NULL THEN
        PERFORM set_config('quorate.outer_notes', coalesce(nullif(aside - (-1), '[]')::text, ''), true);
    END IF;
END $$;

-- refuse_if_restricted refuses a command within a security-restricted operation, such as the query of a materialized view. The
-- server queues no deferred trigger there, so COMMIT could not check the command. Nor does it allow UNLISTEN.
CREATE OR REPLACE FUNCTION quorate.refuse_if_restricted(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UNLISTEN quorate_nothing;
    RAISE SQLSTATE 'QR001'; -- which takes it back
EXCEPTION WHEN SQLSTATE 'QR001' THEN
WHEN insufficient_privilege THEN
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s within a security-restricted operation, such as the query of a materialized view', tag),
        HINT = 'Run the command before that one, and take it out of the function.';
END $$;

-- refuse_within_rewrite refuses a command that names a table which a command around it is rewriting, or a parent of that
-- table. It would precede the outer command in the log, although it has found the table half changed.
CREATE OR REPLACE FUNCTION quorate.refuse_within_rewrite(tag text, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    between_words CONSTANT text := '[\x01-\x23\x25-\x2F\x3A-\x5E\x60\x7B-\x7F]+';
    named         regclass;
BEGIN
    WITH RECURSIVE rewritten (relation) AS (
        SELECT m[1]::oid FROM jsonb_array_elements(current_setting('quorate.outer_notes')::jsonb) notes,
               regexp_matches(notes->>'quorate.rewritten', '(\d+) \d+', 'g') m WHERE notes->>'quorate.captured' IS DISTINCT FROM 'on'
        UNION SELECT h.inhparent FROM rewritten r JOIN pg_inherits h ON h.inhrelid = r.relation)
    SELECT c.oid INTO named FROM rewritten r JOIN pg_class c ON c.oid = r.relation
     WHERE strpos(quorate.bare(statement), format('"%s"', replace(c.relname, '"', '""'))) > 0
        OR c.relname::text = ANY (regexp_split_to_array(lower(quorate.bare(statement) COLLATE "C"), between_words))
     LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s within a command that is rewriting table %s, which it names', tag, named),
            HINT = 'Run it in an event trigger on ddl_command_end instead of table_rewrite.';
    END IF;
END $$;

-- These are the functions that the event triggers call. They run as the caller, because
-- replay needs the caller's role, search_path and settings, and do nothing outside a
-- cluster. If a client has standard_conforming_strings off, the functions that they
-- call would misread strings.
CREATE OR REPLACE FUNCTION quorate_fence.ddl_start() RETURNS event_trigger LANGUAGE plpgsql SET standard_conforming_strings = on AS $$
DECLARE
    texts text;
BEGIN
    IF (pg_catalog.current_setting('quorate.in_script', true) OPERATOR(pg_catalog.=) 'on') IS TRUE -- see ddl_end
       AND TG_TAG OPERATOR(pg_catalog.~) '^(CREATE (?!EXTENSION|INDEX)|ALTER (?!EXTENSION|TABLE|DOMAIN|SCHEMA)|COMMENT|GRANT|REVOKE)' THEN
        RETURN;
    END IF;
    IF pg_catalog.to_regclass('quorate.open') IS NULL OR TG_TAG OPERATOR(pg_catalog.=) 'REINDEX' THEN -- see ddl_end_capture
        RETURN;
    END IF;
    PERFORM quorate.set_notes_aside();
    IF quorate.lost_features() OPERATOR(pg_catalog.<>) '{}' THEN PERFORM quorate.require_before_ddl(TG_TAG, current_user::text); END IF;
    IF TG_TAG OPERATOR(pg_catalog.=) ANY ('{CREATE INDEX,DROP INDEX,COMMENT,REFRESH MATERIALIZED VIEW}') AND quorate.may_be_own(TG_TAG) THEN
        PERFORM quorate.begin_own(TG_TAG, pg_catalog.to_regclass(t.name), t.online) FROM quorate.target(TG_TAG, pg_catalog.current_query()) t;
    END IF;
    IF TG_TAG OPERATOR(pg_catalog.=) 'CREATE INDEX' THEN
        texts := pg_catalog.set_config('quorate.build_path', pg_catalog.current_setting('search_path'), true); -- see quorate.note_build
    END IF;
    PERFORM quorate.ddl_start(TG_TAG);
    IF TG_TAG OPERATOR(pg_catalog.<>) 'ALTER TABLE' THEN
        IF TG_TAG OPERATOR(pg_catalog.=) 'CREATE INDEX' THEN
            texts := pg_catalog.set_config('quorate.caller', pg_catalog.jsonb_build_object('role', current_user::text,
                'search_path', pg_catalog.current_setting('search_path'), 'standard_conforming_strings', 'on')::text, true); -- see quorate_fence.guess
        ELSIF TG_TAG OPERATOR(pg_catalog.~~) '% EXTENSION' THEN
            -- See quorate.beside_script, which has to look at each command.
            PERFORM pg_catalog.set_config('quorate.in_script', '', true) FROM pg_catalog.pg_event_trigger e
              WHERE e.evtname OPERATOR(pg_catalog.!~) '^[!~]quorate' AND e.evtenabled OPERATOR(pg_catalog.<>) 'D';
        END IF;
        RETURN;
    END IF;
    GET DIAGNOSTICS texts = PG_CONTEXT;
    texts := pg_catalog.lower(pg_catalog.concat(texts, ' ', pg_catalog.current_query()) COLLATE pg_catalog."C");
    IF texts OPERATOR(pg_catalog.~~) ANY ('{%type%,%detach%}'::pg_catalog.text[]) AND NOT quorate.is_replay() THEN
        PERFORM quorate.before_alter(pg_catalog.current_setting('search_path'));
    END IF;
    IF NOT pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'TRUNCATE') THEN -- which only a superuser has; pg_roles may be closed to the role
        IF texts OPERATOR(pg_catalog.~~) '%trigger%' AND texts OPERATOR(pg_catalog.~*) '\mtrigger(\s+all\M|\s*(/\*|--|"?quorate_|u&))' COLLATE pg_catalog."C" THEN
            texts := quorate.english_context(1);
            texts := quorate.bare(quorate.running_query(TG_TAG, texts));
            -- A command may name one of our triggers if the leader's client has called loosen itself. Replay must not fail on that.
            PERFORM quorate.loosen(pg_catalog.to_regclass(f[1])) FROM pg_catalog.regexp_matches(texts COLLATE pg_catalog."C", pg_catalog.concat(
                '\malter\s+table\s+(?:if\s+exists\s+)?(?:only\s+)?((?:(?:"(?:[^"]|"")+"|(?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*)\.)?(?:"(?:[^"]|"")+"|(?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*))[\s*][^;]*\mtrigger',
                CASE WHEN quorate.is_replay() THEN '(?:\s+all\M|\s*"?quorate_|\s+u&)' ELSE '\s+all\M' END), 'gi') f;
        END IF;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate_fence.ddl_drop() RETURNS event_trigger LANGUAGE plpgsql AS $$
DECLARE
    strings CONSTANT text := pg_catalog.current_setting('standard_conforming_strings');
BEGIN
    IF pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
        PERFORM pg_catalog.set_config('standard_conforming_strings', 'on', true) WHERE strings OPERATOR(pg_catalog.<>) 'on';
        IF TG_TAG OPERATOR(pg_catalog.=) 'DROP TRIGGER' AND NOT pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'TRUNCATE') THEN
            PERFORM quorate.keep_fence(TG_EVENT);
        END IF;
        IF NOT quorate.drop_own(TG_TAG) THEN
            PERFORM quorate.refuse_drop(TG_TAG);
        END IF;
        PERFORM quorate.ddl_drop();
        IF TG_TAG OPERATOR(pg_catalog.=) 'DROP OWNED' THEN
            PERFORM quorate.note_dropped_owned();
        END IF;
        -- The command has done its work. If a trigger of the application fires next, what that does must follow
        -- the command in the log. So ddl_end_capture runs now: see "!quorate_ddl_drop_capture".
        -- Most commands in the script of an extension set no notes aside, so their mark would count for the script.
        PERFORM pg_catalog.set_config('quorate.caller', CASE WHEN NOT quorate.is_replay()
            AND coalesce(pg_catalog.current_setting('quorate.in_script', true), '') OPERATOR(pg_catalog.<>) 'on' AND EXISTS (
                SELECT FROM pg_catalog.pg_event_trigger e WHERE e.evtevent OPERATOR(pg_catalog.=) 'sql_drop'
                   AND e.evtenabled OPERATOR(pg_catalog.<>) 'D' AND e.evtname OPERATOR(pg_catalog.!~) '^[!~]quorate')
            THEN pg_catalog.jsonb_build_object('role', current_user::text, 'search_path', pg_catalog.current_setting('search_path'),
                'standard_conforming_strings', strings)::text ELSE '' END, true);
        PERFORM pg_catalog.set_config('standard_conforming_strings', strings, true) WHERE strings OPERATOR(pg_catalog.<>) 'on';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate_fence.table_rewrite() RETURNS event_trigger LANGUAGE plpgsql SET standard_conforming_strings = on AS $$
BEGIN
    IF pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
        PERFORM quorate.note_rewrite(pg_catalog.pg_event_trigger_table_rewrite_oid(), pg_catalog.pg_event_trigger_table_rewrite_reason());
        PERFORM pg_catalog.set_config('quorate.caller', pg_catalog.jsonb_build_object('role', current_user::text,
            'search_path', pg_catalog.current_setting('search_path'), 'standard_conforming_strings', 'on')::text, true); -- see quorate_fence.guess
        IF TG_TAG OPERATOR(pg_catalog.=) 'ALTER TABLE' THEN
            PERFORM quorate.weigh_rewrite();
        END IF;
    END IF;
END $$;

-- ddl_end runs as its caller, and only records who runs the command, and the settings
-- that ddl_end_capture has for itself. Right after it ddl_end_capture does the rest as
-- its owner; no user can call either of them, or run code in between. It is STABLE for keep_former_rows,
-- so its own queries see the catalogs as they were before the command.
--
-- The script of an extension has hundreds of commands, which run again in each region that
-- creates the extension. Most of them need nothing here before the script has ended; then
-- ddl_end_capture attends to what they made. An empty quorate.caller means that. Each
-- statement here counts: after CREATE OPERATOR the server prepares all of them again. Any
-- client can set quorate.in_script, so the server is asked whether there is a script, and if
-- not, what ddl_start left out is done now.
CREATE OR REPLACE FUNCTION quorate_fence.ddl_end() RETURNS event_trigger LANGUAGE plpgsql STABLE AS $$
DECLARE
    caller text;
BEGIN
    IF (pg_catalog.current_setting('quorate.in_script', true) OPERATOR(pg_catalog.=) 'on') IS TRUE
       AND TG_TAG OPERATOR(pg_catalog.~) '^(CREATE (?!EXTENSION|INDEX)|ALTER (?!EXTENSION|TABLE|DOMAIN|SCHEMA)|COMMENT|GRANT|REVOKE)' THEN
        IF NOT EXISTS (SELECT FROM pg_catalog.pg_event_trigger_ddl_commands() c WHERE NOT c.in_extension) THEN
            caller := pg_catalog.set_config('quorate.caller', '', true);
            RETURN;
        END IF;
        PERFORM quorate.set_notes_aside(), quorate.ddl_start(TG_TAG);
    END IF;
    IF TG_TAG OPERATOR(pg_catalog.~~) '% TRIGGER' THEN
        IF NOT pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'TRUNCATE') AND pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
            PERFORM quorate.keep_fence(TG_EVENT);
        END IF;
    ELSIF TG_TAG OPERATOR(pg_catalog.=) 'REFRESH MATERIALIZED VIEW' THEN
        IF pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
            PERFORM quorate.keep_former_rows() WHERE NOT quorate.is_replay();
        END IF;
    END IF;
    PERFORM pg_catalog.set_config('quorate.caller', pg_catalog.jsonb_build_object('role', current_user::text,
        'search_path', pg_catalog.current_setting('search_path'),
        'standard_conforming_strings', pg_catalog.current_setting('standard_conforming_strings'))::text, true);
END $$;

CREATE OR REPLACE FUNCTION quorate_fence.ddl_end_capture() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
-- The server would plan some of the queries again at each call, which takes longer than
-- they do. It overestimates those that recurse, and would compile them at each call.
SET plan_cache_mode = force_generic_plan SET jit = off
-- A plan from when the catalogs were small would read them whole at each command of a session that creates thousands
-- of tables. Without index-only scans, a query for all rows of a table still reads them in their order.
SET enable_seqscan = off SET enable_indexonlyscan = off AS $$
DECLARE
    caller jsonb;
    beside boolean;
BEGIN
    IF current_setting('quorate.caller', true) = '' OR to_regclass('quorate.open') IS NULL OR TG_TAG = 'REINDEX' THEN -- which is an event from 17 on, and local
        RETURN;
    END IF;
    IF current_setting('quorate.captured', true) = 'on' THEN
        PERFORM quorate.take_notes_back();
        RETURN;
    END IF;
    caller := current_setting('quorate.caller');
    IF TG_TAG = 'ALTER TABLE' THEN
        IF current_setting('quorate.loose', true) <> '' THEN
            PERFORM quorate.fasten();
        END IF;
    ELSIF TG_TAG = 'CREATE INDEX' THEN
        PERFORM quorate.index_ends(TG_TAG); -- before send_globals, which would send it as a repaired one
    END IF;
    beside := EXISTS (SELECT FROM quorate.live_shard);
    IF beside AND NOT quorate.enter_own(TG_TAG, caller->>'search_path') THEN
        PERFORM quorate.refuse_reach(TG_TAG);
    END IF;
    -- The server does not record what the bootstrap superuser owns, and each user owns
    -- the objects that he creates. Afterwards send_globals does not take ALTER … OWNER TO
    -- for REASSIGN OWNED.
    IF TG_TAG IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM quorate.forget_given(), quorate.note_owned(); -- for the whole script
    ELSIF TG_TAG NOT IN ('CREATE INDEX', 'CREATE TRIGGER', 'COMMENT', 'GRANT', 'REVOKE') -- which give nothing an owner
          AND (TG_TAG NOT IN ('CREATE TABLE', 'CREATE VIEW', 'CREATE SEQUENCE') OR caller->>'role' <> pg_get_userbyid(10)) THEN
        PERFORM quorate.note_owners();
    END IF;
    IF beside THEN
        IF current_setting('quorate.wrote', true) = quorate.shard() AND NOT quorate.has_sent(quorate.globals_mark()) THEN
            PERFORM quorate.send_globals();
        END IF;
    ELSIF TG_TAG = 'DROP INDEX' OR strpos(current_setting('quorate.dropped', true), 'f') > 0 THEN -- an event trigger goes with its function, unreported
        PERFORM quorate.send_globals();
    END IF;
    PERFORM quorate.ddl_end(TG_TAG, caller);
    IF beside THEN
        PERFORM quorate.place_parts(quorate.touched(TG_TAG)), quorate.note_drawers();
    END IF;
    IF current_setting('quorate.announced', true) <> pg_current_xact_id_if_assigned()::text THEN
        PERFORM quorate.announce();
    END IF;
    IF TG_TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'ALTER TABLE', 'ALTER TYPE') AND current_setting('quorate.awaits', true) = 'on' THEN
        PERFORM quorate.leave_wait(TG_TAG);
    END IF;
    -- The script of an extension may have created roles since the check.
    IF current_setting('quorate.checked', true) = quorate.own_snapshot()::text AND TG_TAG NOT IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM set_config('quorate.quiet', quorate.wal_insert_lsn()::text, true); -- see quorate.ddl_start
    END IF;
    IF TG_EVENT = 'sql_drop' THEN
        PERFORM set_config('quorate.captured', 'on', true);
    ELSE
        PERFORM quorate.take_notes_back();
    END IF;
END $$;

-- quorate_number_types gives new types the OIDs that they have in every region.
CREATE OR REPLACE FUNCTION pg_catalog.quorate_number_types() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
BEGIN
    IF to_regclass('quorate.open') IS NOT NULL THEN
        PERFORM quorate.number_types(TG_TAG);
    END IF;
END $$;

-- The triggers of one event fire in the order of their names. An application's event triggers may run commands themselves;
-- ours fire first, so that the log has the outer command before those. Those that guess or capture follow those that note the caller.
CREATE EVENT TRIGGER "!quorate_ddl_start" ON ddl_command_start EXECUTE FUNCTION quorate_fence.ddl_start();
CREATE EVENT TRIGGER "!quorate_ddl_start_guess" ON ddl_command_start WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION quorate_fence.guess();
CREATE EVENT TRIGGER "!quorate_ddl_drop" ON sql_drop EXECUTE FUNCTION quorate_fence.ddl_drop();
CREATE EVENT TRIGGER "!quorate_ddl_drop_capture" ON sql_drop EXECUTE FUNCTION quorate_fence.ddl_end_capture();
CREATE EVENT TRIGGER "!quorate_table_rewrite" ON table_rewrite EXECUTE FUNCTION quorate_fence.table_rewrite();
CREATE EVENT TRIGGER "!quorate_table_rewrite_guess" ON table_rewrite WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION quorate_fence.guess();
CREATE EVENT TRIGGER "!quorate_ddl_end" ON ddl_command_end EXECUTE FUNCTION quorate_fence.ddl_end();
CREATE EVENT TRIGGER "!quorate_ddl_end_capture" ON ddl_command_end EXECUTE FUNCTION quorate_fence.ddl_end_capture();
-- This one fires after the application's, because pg_event_trigger_ddl_commands() omits a type whose OID has changed.
CREATE EVENT TRIGGER "~quorate_number_types" ON ddl_command_end WHEN TAG IN ('CREATE TYPE', 'CREATE DOMAIN', 'ALTER TYPE') EXECUTE FUNCTION quorate_number_types();

DO $$
DECLARE
    ours pg_catalog.name;
BEGIN
    FOR ours IN SELECT e.evtname FROM pg_catalog.pg_event_trigger e WHERE e.evtname ~ '^[!~]quorate' LOOP
        EXECUTE pg_catalog.format('ALTER EVENT TRIGGER %I ENABLE ALWAYS', ours);
    END LOOP;
END $$;

-- Members of an extension can be dropped only with it, and no dump contains them. Otherwise pg_restore --clean would remove the
-- event triggers, and DDL would no longer be replicated. The extension is the one that their functions need.
INSERT INTO pg_catalog.pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
SELECT e.tableoid, e.oid, 0, x.tableoid, x.oid, 0, 'e'
  FROM pg_catalog.pg_event_trigger e, pg_catalog.pg_extension x WHERE e.evtname ~ '^[!~]quorate' AND x.extname = 'plpgsql';
