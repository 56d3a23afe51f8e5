-- This file has what runs before a schema change, and signs and sends messages.

-- is_bookkeeping reports whether the sidecar itself makes the change. The sidecar's
-- role is a superuser or can become one. Like everything that runs for each command
-- this function is in PL/pgSQL, because the server plans a function in SQL again at
-- each call.
CREATE OR REPLACE FUNCTION quorate.is_bookkeeping() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(current_setting('quorate.bookkeeping', true), '') <> 'on' THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM pg_roles r WHERE r.rolsuper AND pg_has_role(session_user, r.oid, 'MEMBER'));
END $$;

CREATE OR REPLACE FUNCTION quorate.is_open() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' AND pg_sequence_last_value('quorate.opened'::regclass) = quorate.started() THEN
        RETURN true; -- see make_fence
    END IF;
    RETURN EXISTS (SELECT FROM quorate.open o JOIN quorate.identity i ON o.shard = i.shard WHERE o.postmaster_start = pg_postmaster_start_time());
END $$;

-- refuse_ddl refuses DDL, or another command, if the shard is not open.
CREATE OR REPLACE FUNCTION quorate.refuse_ddl(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.is_open() THEN
        PERFORM quorate.refuse(quorate.shard(), tag);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_subscription(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s', tag),
        DETAIL = 'Its worker would write in every region, and tell the publisher of commits that no majority has.',
        HINT = 'To bring data in from another server, see docs/guides/moving-in.md.';
END $$;

-- refuse_early refuses DDL before it has done anything. Where another shard is led, this is
-- left to refuse_reach, which can see whether a command is about that shard: then the leader
-- of main would refuse it too. A transaction that has entered one shard does not look at the
-- gates of the others, which could not be closed until it ends.
CREATE OR REPLACE FUNCTION quorate.refuse_early(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(current_setting('quorate.wrote', true), '') = '' AND NOT EXISTS (SELECT FROM quorate.shard s WHERE s.apart AND quorate.gate(s.name) IS NOT NULL) THEN
        PERFORM quorate.refuse_ddl(tag);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_ours() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot change what Quorate installed',
        HINT = 'quorate uninstall removes it. If this is the restore of a dump that an earlier version left it in, see docs/guides/backups.md.';
END $$;

-- aims_at_ours reports whether a DROP or ALTER in a query string has one of Quorate's objects as its target. Such a command may
-- remove what would examine its result. So a name counts where the grammar has a schema, a publication, a trigger or their owner.
-- All other commands run, and ddl_end decides by what they did.
CREATE OR REPLACE FUNCTION quorate.aims_at_ours(query text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    ours      CONSTANT text := 'quorate(?:_fence)?';
    in_list   CONSTANT text := '(?:if exists )?(?:\S+ , )*';
    statement text;
    words     text;
BEGIN
    FOR statement IN SELECT s.bare FROM quorate.split(query) s WHERE s.bare ~* '^\s*(?:drop|alter)\M.*quorate' COLLATE "C" LOOP
        words := regexp_replace(array_to_string(quorate.tokens_of(regexp_replace(statement COLLATE "C", '\mu&"', '"', 'gi')), ' '), '"(' || ours || ')"|"[^"]*"', '"\1"', 'g');
        words := lower(regexp_replace(regexp_replace(words, '"(' || ours || ')"', '\1', 'g'), '\s*[.]\s*', '.', 'g') COLLATE "C") || ' ';
        CONTINUE WHEN words ~ '^alter (?:table|role|user|database) ';
        -- Expressions and settings change nothing that they name, and a sequence is owned by a column.
        words := regexp_replace(words, ' (?:(?:using|check|where) \(|set default ).*| (?:set|reset|owned by) \S+[.]\S+', ' ', 'g');
        IF words ~ ('[ .]' || ours || '[.]')
           OR words ~ ('(?:^[a-z]+| in| set| add| drop) schema ' || in_list || ours || ' ')
           OR words ~ ('(?:^[a-z]+| add| drop) publication ' || in_list || 'quorate ') AND words !~ '^alter subscription '
           OR words ~ '^[a-z]+ trigger (?:if exists |.* rename to )?quorate_fence '
           OR EXISTS (SELECT FROM pg_namespace n, pg_get_userbyid(n.nspowner) owner
                       WHERE n.nspname IN ('quorate', 'quorate_fence') AND words ~ '^drop owned ' AND owner::text = ANY (string_to_array(words, ' '))) THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

-- refuse_on_temporary refuses permanent objects that depend on a temporary one: they
-- disappear with it when the session ends, and no other region has it.
CREATE OR REPLACE FUNCTION quorate.refuse_on_temporary(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lasting text;
    leans   text;
BEGIN
    SELECT c.object_identity, pg_describe_object(d.refclassid, d.refobjid, 0) INTO lasting, leans
      FROM pg_event_trigger_ddl_commands() c,
           -- Defaults, constraints and the queries of views have dependencies of their own.
           LATERAL (SELECT c.classid, c.objid UNION ALL
                    SELECT p.classid, p.objid FROM pg_depend p WHERE p.refclassid = c.classid AND p.refobjid = c.objid AND p.deptype IN ('a', 'i')
                       AND p.classid IN ('pg_attrdef'::regclass, 'pg_constraint'::regclass, 'pg_rewrite'::regclass)) o
      JOIN pg_depend d ON d.classid = o.classid AND d.objid = o.objid
     WHERE (EXISTS (SELECT FROM pg_depend n WHERE n.classid = d.refclassid AND n.objid = d.refobjid
                       AND n.refclassid = 'pg_namespace'::regclass AND n.refobjid = pg_my_temp_schema())
            -- The row type of a table depends on that alone.
            OR d.refclassid = 'pg_type'::regclass AND (SELECT t.typnamespace FROM pg_type t WHERE t.oid = d.refobjid LIMIT 1) = pg_my_temp_schema())
       AND NOT coalesce(c.schema_name = 'pg_temp', c.object_identity ~ '\mpg_temp\.') LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s of %s: it depends on temporary %s', tag, lasting, leans),
            HINT = 'Create it in schema pg_temp too, or make the object that it depends on permanent.';
    END IF;
END $$;

-- only_temporary reports whether the CREATE TABLE that begins is certain to make a temporary table, and to touch nothing else.
-- Such a command needs no capture. context says from what it was called, and is null for a client's own command.
--
-- It must be alone in its string, because this_statement counts the others. The words that it may not have bring in other
-- relations, or expressions that the server evaluates. Beside shards its defaults may draw from their sequences.
CREATE OR REPLACE FUNCTION quorate.only_temporary(context text) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    command CONSTANT text := lower(CASE WHEN context IS NULL THEN rtrim(current_query(), E'; \t\n\r\f')
        WHEN starts_with(context, 'SQL statement "') THEN substr(context, length('SQL statement "') + 1) END COLLATE "C");
BEGIN
    IF (command COLLATE "C" ~ '^[ \t\n\r]*create[ \t\n\r]+(?:local[ \t\n\r]+)?temp(?:orary)?[ \t\n\r]+table[ \t\n\r]') IS NOT TRUE
       OR command LIKE ANY ('{%;%,%like%,%inherits%,%partition%,%generated%,%exclude%}')
       OR concat(current_setting('quorate.in_extension', true), current_setting('quorate.in_refresh', true)) NOT IN ('', '0') THEN
        RETURN false;
    END IF;
    RETURN NOT EXISTS (SELECT FROM quorate.live_shard);
END $$;

-- ddl_start refuses, before the command takes locks and works, what certainly does not
-- concern temporary objects; ddl_end refuses the rest, when the objects are known.
--
-- It also sends roles and settings that have changed, because the command may need them.
-- Both checks are left out if nobody has written anything since the previous command of
-- this transaction ended, nor committed while it ran. Replay needs neither: the leader has done both.
CREATE OR REPLACE FUNCTION quorate.ddl_start(tag text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_indexonlyscan = off SET jit = off AS $$ -- as in quorate_fence.ddl_end_capture
DECLARE
    opened  boolean;
    beside  boolean;
    changed boolean;
    context text;
    query   CONSTANT text := current_query();
BEGIN
    IF tag = 'REINDEX' OR coalesce(current_setting('quorate.bookkeeping', true), '') = 'on' AND quorate.is_bookkeeping() THEN
        RETURN; -- REINDEX fires events since PostgreSQL 17; each region reindexes by itself
    END IF;
    IF tag <> 'ALTER TABLE' AND split_part(tag, ' ', 1) IN ('DROP', 'ALTER')
       AND (tag = 'ALTER SCHEMA' OR strpos(lower(query COLLATE "C"), 'quorate') > 0 AND query ~* '\m(drop|alter)\M.*\mquorate(_fence)?\M' COLLATE "C") THEN
        -- Check before the command, which removes the objects that a check after it
        -- would need. The first three lines of the context lead here from the event trigger.
        context := quorate.english_context(3);
        IF quorate.aims_at_ours(quorate.running_query(tag, context)) THEN
            PERFORM quorate.refuse_ours();
        END IF;
    END IF;
    IF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        -- Count them, because scripts of extensions use ALTER EXTENSION too.
        PERFORM set_config('quorate.in_extension', (greatest(nullif(current_setting('quorate.in_extension', true), '')::integer, 0) + 1)::text, true),
                -- Beside shards each of its commands is examined, see refuse_reach.
                set_config('quorate.in_script', CASE WHEN EXISTS (SELECT FROM quorate.live_shard) THEN '' ELSE 'on' END, true);
    ELSIF tag = 'REFRESH MATERIALIZED VIEW' THEN
        PERFORM set_config('quorate.in_refresh', 'on', true);
    ELSIF tag = 'CREATE SUBSCRIPTION' THEN
        -- The command makes a slot on the other server. A refusal after it would leave
        -- the slot there, and it would keep the WAL of that server until its disk is full.
        PERFORM quorate.refuse_ddl(tag), quorate.refuse_subscription(tag);
    END IF;
    IF quorate.is_replay() THEN
        RETURN;
    END IF;
    IF tag = 'CREATE TABLE' THEN
        GET DIAGNOSTICS context = PG_CONTEXT;
        IF strpos(lower(context || query COLLATE "C"), 'temp') > 0 AND quorate.only_temporary(quorate.english_context(3)) THEN
            context := concat(quorate.note_begun(), set_config('quorate.captured', 'on', true));
            RETURN;
        END IF;
    END IF;
    IF current_setting('quorate.quiet', true) IS DISTINCT FROM quorate.wal_insert_lsn()::text THEN
        opened := quorate.is_open();
        IF opened THEN
            SELECT s.beside, NOT s.beside AND (SELECT l.changed FROM quorate.globals_look l) INTO beside, changed
              FROM (SELECT EXISTS (SELECT FROM quorate.live_shard) AS beside) s;
        END IF;
        -- Compare the query string last: it can be long, and this runs for each command
        -- in it.
        IF pg_my_temp_schema() = 0 AND NOT opened AND query !~* '\m(temp|temporary|pg_temp)\M' COLLATE "C" THEN
            PERFORM quorate.refuse_early(tag);
        END IF;
        IF tag <> 'DROP INDEX' THEN -- with CONCURRENTLY it must be the first to write
            -- Beside shards ddl_end_capture sends them, if this is about main. But afterwards nothing
            -- says what REASSIGN OWNED had done before, or what a repaired index was called, and
            -- DROP OWNED need not have dropped anything.
            IF beside THEN
                changed := tag = 'DROP OWNED' OR coalesce(nullif(current_setting('quorate.wrote', true), ''), quorate.shard()) = quorate.shard()
                    AND (quorate.gave_away() OR EXISTS (SELECT FROM quorate.index_build));
            END IF;
            IF changed THEN
                PERFORM quorate.send_globals();
            END IF;
            -- Where a client pretends a script this runs after the command, whose table would count.
            IF opened AND (tag LIKE '% EXTENSION' OR current_setting('quorate.in_script', true) IS DISTINCT FROM 'on') THEN
                PERFORM quorate.send_relations(false, false);
            END IF;
            PERFORM set_config('quorate.checked', quorate.own_snapshot()::text, true);
        END IF;
    END IF;
    IF tag = 'CREATE TABLE' THEN
        IF quorate.mentions(context, 'like') OR quorate.mentions(query, 'like') THEN -- to settle in vain does no harm
            PERFORM quorate.settle_before(tag);
        END IF;
    ELSIF tag IN ('CREATE INDEX', 'COMMENT', 'REFRESH MATERIALIZED VIEW', 'ALTER TABLE', 'ALTER INDEX', 'ALTER MATERIALIZED VIEW') THEN
        PERFORM quorate.settle_before(tag);
    END IF;
    IF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW') THEN
        PERFORM quorate.count_queries(1);
    END IF;
    IF tag = 'CREATE INDEX' THEN
        PERFORM quorate.index_starts(tag);
    ELSIF tag LIKE 'ALTER %' AND beside IS DISTINCT FROM false THEN
        IF EXISTS (SELECT FROM quorate.live_shard) THEN
            context := quorate.english_context(3);
            IF coalesce(quorate.running_text(tag, context) ~* '\mset\s*(schema\M|/\*|--)' COLLATE "C", true) THEN
                PERFORM set_config('quorate.residents', coalesce(quorate.residents(), '{}')::text, true); -- see quorate.reached
            END IF;
        END IF;
    END IF;
    -- A concurrent command on an index must be the first to write. A concurrent refresh takes back the settings of its own commands.
    IF (tag NOT IN ('CREATE INDEX', 'DROP INDEX') OR pg_current_xact_id_if_assigned() IS NOT NULL OR NOT quorate.mentions(query, 'concurrently')
        OR NOT quorate.says(query, '\mindex\s+concurrently\M'))
       AND (tag = 'REFRESH MATERIALIZED VIEW' OR current_setting('quorate.in_refresh', true) IS DISTINCT FROM 'on') THEN
        context := quorate.note_begun();
    END IF;
    PERFORM quorate.begin_footprint();
END $$;

-- ddl_drop records for ddl_end whether the command dropped permanent objects ('l'),
-- temporary ones ('t') or Quorate's own ('q'), and whether a permanent function was among them ('f').
CREATE OR REPLACE FUNCTION quorate.ddl_drop() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lc_messages = 'C'
SET enable_seqscan = off SET enable_indexonlyscan = off SET jit = off AS $$ -- as in quorate_fence.ddl_end_capture
DECLARE
    kinds   text;
    names   text; -- of the permanent objects
BEGIN
    SELECT string_agg(DISTINCT CASE
               WHEN d.temporary THEN 't'
               WHEN d.schema_name IN ('quorate', 'quorate_fence')
                 OR (d.object_type, d.object_name) IN (('schema', 'quorate'), ('schema', 'quorate_fence'), ('publication', 'quorate')) THEN 'q'
               ELSE 'l' END, ''),
           string_agg(d.object_identity, ', ') FILTER (WHERE NOT d.temporary)
      INTO kinds, names
      -- A rule, trigger or policy has no schema, and counts as lasting on any table. What REINDEX CONCURRENTLY
      -- has left in pg_toast exists in this region alone, like a temporary object.
      FROM (SELECT o.*, o.is_temporary OR coalesce(o.schema_name = 'pg_toast', o.object_identity ~ '\mpg_temp\.') AS temporary
              FROM pg_event_trigger_dropped_objects() o WHERE o.original) d;
    IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() d
                WHERE d.original AND d.object_type = 'trigger' AND d.address_names[3] = 'quorate_fence')
       AND NOT quorate.is_bookkeeping() AND NOT quorate.is_replay() THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot drop the fence of a table of a Quorate database',
            HINT = 'quorate uninstall removes everything that Quorate installed.';
    END IF;
    PERFORM set_config('quorate.dropped', concat(current_setting('quorate.dropped', true), kinds,
                (SELECT 'f' FROM pg_event_trigger_dropped_objects() d WHERE d.classid = 'pg_proc'::regclass AND NOT d.is_temporary LIMIT 1)), true),
            set_config('quorate.dropped_names', names, true), CASE WHEN names IS NOT NULL THEN set_config('quorate.has_dropped', 'on', true) END;
    PERFORM quorate.forget_dropped(), quorate.note_dropped_keys(), quorate.refuse_dropped_hashed();
    -- CASCADE may take a key's column, and no event reports that table as altered.
    PERFORM quorate.identify(array_agg(d.objid)) FROM pg_event_trigger_dropped_objects() d WHERE d.objsubid > 0 AND NOT d.original HAVING count(*) > 0;
    PERFORM quorate.fit_reports(d.objid) FROM (SELECT DISTINCT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.objsubid > 0) d;
    IF quorate.is_replay() THEN
        PERFORM quorate.remember_dropped();
    ELSE
        PERFORM quorate.await_holders(array_agg(d.objid)) FROM pg_event_trigger_dropped_objects() d WHERE d.objsubid > 0 HAVING count(*) > 0;
        IF names IS NOT NULL AND NOT quorate.is_bookkeeping() THEN
            PERFORM quorate.note_freed();
        END IF;
    END IF;
    IF EXISTS (SELECT FROM quorate.unfinished) AND NOT quorate.is_bookkeeping() THEN -- the log has this command
        PERFORM quorate.forget_unfinished(ARRAY(SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.classid = 'pg_class'::regclass AND d.objsubid = 0));
    END IF;
    PERFORM set_config('quorate.dropped_publication', 'on', true) FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'publication'; -- see send_facts
END $$;

-- note_rewrite records for ddl_end which tables the command rewrites, and why. A transaction
-- that keeps its snapshot can see two versions of a row of the catalogs: the one that
-- another transaction has replaced since, and its own. It sees no row of a newer table yet.
CREATE OR REPLACE FUNCTION quorate.note_rewrite(relation oid, reason integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relpersistence = 't') THEN
        PERFORM set_config('quorate.rewritten', format('%s%s %s,', current_setting('quorate.rewritten', true), relation, reason), true);
    END IF;
END $$;

-- send adds a message of Quorate to the transaction. prefix is quorate.tag or quorate.ddl, or begins
-- with quorate.ddl. (entry.CommandPrefix); content is a JSON object. The message is
-- authenticated with a key that only this database has, because any user can send
-- messages.
--
-- It may run for each row of a load. So it has no settings of its own, and goes past the wrapper of pg_logical_emit_message, whose
-- padding it repeats. The key must stay in expressions without a query, and out of PERFORM: every role may turn on debug_print_plan,
-- and only the plan of a query has the values of variables. The condition on ctid spares a session with enable_seqscan off
-- a plan that seems so costly that it is compiled.
CREATE OR REPLACE FUNCTION quorate.send(prefix text, content text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    signer   CONSTANT pg_catalog.text := pg_catalog.pg_current_xact_id()::pg_catalog.text; -- before the key is read: see quorate.former_key
    key      pg_catalog.bytea;
    replacer pg_catalog.xid;
    written  pg_catalog.pg_lsn;
BEGIN
    IF pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) '' AND prefix OPERATOR(pg_catalog.<>) 'quorate.tag'
       AND pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) signer THEN
        -- The transaction may commit without an announcement. The gateway must not take its entry for that of a later one.
        PERFORM quorate.tell_gateway(/* sqlnotice.TagSent */, signer);
        PERFORM quorate.send_tag();
    END IF;
    SELECT i.ddl_key, i.xmax INTO key, replacer FROM quorate.identity i WHERE i.ctid OPERATOR(pg_catalog.>=) '(0,0)'::pg_catalog.tid;
    IF replacer OPERATOR(pg_catalog.<>) '0'::pg_catalog.xid THEN
        PERFORM quorate.refuse_replaced_key(signer::bigint, replacer::pg_catalog.text::bigint)
          WHERE pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.<>) 'read committed';
    END IF;
    written := CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, prefix, '{"mac": "'::pg_catalog.text OPERATOR(pg_catalog.||) pg_catalog.encode(
            pg_catalog.sha256(pg_catalog.byteacat(key, pg_catalog.sha256(pg_catalog.byteacat(key, pg_catalog.convert_to(content, 'UTF8'))))), 'hex')
            OPERATOR(pg_catalog.||) '", '::pg_catalog.text OPERATOR(pg_catalog.||) pg_catalog.substr(content, 2)) IS NOT NULL
        THEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.padding'::pg_catalog.text, ''::pg_catalog.text) END;
END $$;

-- with_session_user names the role that has logged in where a command says SESSION_USER
-- for a role, because another region runs the command in a session of the sidecar. It
-- leaves expressions alone.
CREATE OR REPLACE FUNCTION quorate.with_session_user(tag text, statement text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    for_role CONSTANT text := '\m(?:authorization|granted\s+by|for(?:\s+(?:role|user))?|(?<!\msimilar\s)to'
        || CASE WHEN tag IN ('REVOKE', 'ALTER DEFAULT PRIVILEGES') THEN '|from' WHEN tag = 'DROP OWNED' THEN '|by' ELSE '' END
        || ')\s+(?:(?:"[^"]*"|(?:[\w$]|[^\x01-\x7F])+)\s*,\s*)*session_user$';
    spot     integer := 0;
BEGIN
    LOOP
        spot := regexp_instr(statement COLLATE "C", '\msession_user(?![\w$]|[^\x01-\x7F])', spot + 1, 1, 0, 'i');
        EXIT WHEN spot = 0;
        -- A text that is cut within a comment or quotes is bare only up to their beginning.
        IF (SELECT s.bare FROM quorate.split(left(statement, spot - 1) || 'session_user') WITH ORDINALITY s
             ORDER BY s.ordinality DESC LIMIT 1) ~* for_role COLLATE "C" THEN
            statement := overlay(statement PLACING quote_ident(session_user) FROM spot FOR length('session_user'));
        END IF;
    END LOOP;
    RETURN statement;
END $$;

-- sent_settings returns the settings that a command ran with: all that change how the
-- server reads its text, how it converts values to text and back, or what the command
-- creates. They include the clock and an application's own settings, where replay needs these.
CREATE OR REPLACE FUNCTION quorate.sent_settings(caller jsonb, statement text) RETURNS json
LANGUAGE plpgsql STABLE AS $$
DECLARE
    clock    jsonb;
    settings json := json_object(ARRAY[
        'search_path', caller->>'search_path',
        'standard_conforming_strings', caller->>'standard_conforming_strings',
        'DateStyle', current_setting('DateStyle'),
        'IntervalStyle', current_setting('IntervalStyle'),
        'TimeZone', current_setting('TimeZone'),
        'timezone_abbreviations', current_setting('timezone_abbreviations'),
        'backslash_quote', current_setting('backslash_quote'),
        'array_nulls', current_setting('array_nulls'),
        'bytea_output', current_setting('bytea_output'),
        'extra_float_digits', current_setting('extra_float_digits'),
        'lc_monetary', current_setting('lc_monetary'),
        'lc_numeric', current_setting('lc_numeric'),
        'lc_time', current_setting('lc_time'),
        'quote_all_identifiers', current_setting('quote_all_identifiers'),
        'xmlbinary', current_setting('xmlbinary'),
        'xmloption', current_setting('xmloption'),
        'default_text_search_config', current_setting('default_text_search_config'),
        'check_function_bodies', current_setting('check_function_bodies'),
        'transform_null_equals', current_setting('transform_null_equals'),
        'default_tablespace', current_setting('default_tablespace'),
        'default_table_access_method', current_setting('default_table_access_method'),
        'default_toast_compression', current_setting('default_toast_compression')]);
BEGIN
    IF strpos(statement, '(') > 0 AND strpos(lower(statement COLLATE "C"), 'alter') > 0 AND statement ~* '\malter\M.*\m(?:using|default|check)\M.*\(' COLLATE "C" THEN
        settings := settings::jsonb || quorate.evaluated_settings(statement);
    END IF;
    clock := quorate.clock_of(statement);
    RETURN CASE WHEN clock IS NULL THEN settings ELSE (settings::jsonb || clock)::json END;
END $$;

-- send_ddl writes a command to the log. objects and effects are parts of the message, the
-- former a list without brackets. The message is built as text, because jsonb takes
-- several times as long.
CREATE OR REPLACE FUNCTION quorate.send_ddl(tag text, caller jsonb, statement text, objects text, effects jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    beside    boolean;
    superuser text;
    building  boolean;
BEGIN
    SELECT EXISTS (SELECT FROM quorate.live_shard), (SELECT a.rolsuper::text FROM pg_authid a WHERE a.rolname = caller->>'role'),
           EXISTS (SELECT FROM quorate.running_build b WHERE b.index IS NOT NULL) INTO beside, superuser, building;
    IF current_setting('quorate.outer_notes', true) <> '' THEN
        PERFORM quorate.refuse_within_rewrite(tag, statement), quorate.refuse_if_restricted(tag);
    END IF;
    IF building THEN
        effects := effects || quorate.build_effects(tag, objects);
    END IF;
    IF beside AND NOT effects ? 'schema' THEN
        PERFORM quorate.enter(quorate.shard(), tag); -- DROP OWNED need not have dropped anything
    END IF;
    PERFORM quorate.announce(); -- which sends the session's tag, so that send need not
    PERFORM quorate.send('quorate.ddl', format('{"version": 1, "role": %s, "superuser": %s, "tag": "%s", "statement": %s, "settings": %s, "objects": [%s]%s}',
        caller->'role', superuser, tag, to_json(statement), quorate.sent_settings(caller, statement), objects,
        CASE WHEN effects <> '{}' THEN ', ' || substr(effects::text, 2, length(effects::text) - 2) END));
END $$;
