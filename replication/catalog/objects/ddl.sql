-- is_replay reports whether the session replays the log.
CREATE OR REPLACE FUNCTION quorate.is_replay() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN pg_replication_origin_session_is_setup(); END $$;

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
        HINT = 'A subscription would be active in every region, which Quorate does not support.';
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
        HINT = 'quorate uninstall removes it. To leave it out of a dump, use pg_dump -N quorate -N quorate_fence.';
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
            OR d.refclassid = 'pg_type'::regclass AND (SELECT t.typnamespace FROM pg_type t WHERE t.oid = d.refobjid) = pg_my_temp_schema())
       AND NOT coalesce(c.schema_name = 'pg_temp', c.object_identity ~ '\mpg_temp\.') LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s of %s: it depends on temporary %s', tag, lasting, leans),
            HINT = 'Create it in schema pg_temp too, or make the object that it depends on permanent.';
    END IF;
END $$;

-- ddl_start refuses, before the command takes locks and works, what certainly does not
-- concern temporary objects; ddl_end refuses the rest, when the objects are known.
--
-- It also sends roles and settings that have changed, because the command may need them.
-- Both checks are left out if nobody has written anything since the previous command of
-- this transaction ended, nor committed while it ran.
CREATE OR REPLACE FUNCTION quorate.ddl_start(tag text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    opened  boolean;
    beside  boolean;
    changed boolean;
    context text;
BEGIN
    IF tag = 'REINDEX' OR coalesce(current_setting('quorate.bookkeeping', true), '') = 'on' AND quorate.is_bookkeeping() THEN
        RETURN; -- REINDEX fires events since PostgreSQL 17; each region reindexes by itself
    END IF;
    IF tag <> 'ALTER TABLE' AND tag ~ '^(DROP|ALTER) ' AND current_query() ~* '\m(drop|alter)\M.*\mquorate(_fence)?\M' THEN
        -- Check before the command, which removes the objects that a check after it
        -- would need. What the client sent itself means nothing in strings and comments.
        GET DIAGNOSTICS context = PG_CONTEXT;
        IF split_part(context, E'\n', 4) <> '' OR regexp_replace(current_query(), $re$'[^']*'|--[^\n]*$re$, '', 'g') ~* '\m(drop|alter)\M[^;]*\mquorate(_fence)?\M' THEN
            PERFORM quorate.refuse_ours();
        END IF;
    END IF;
    IF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        -- Count them, because scripts of extensions use ALTER EXTENSION too.
        PERFORM set_config('quorate.in_extension', (coalesce(nullif(current_setting('quorate.in_extension', true), ''), '0')::integer + 1)::text, true),
                -- Beside shards each of its commands is examined, see refuse_reach.
                set_config('quorate.in_script', CASE WHEN EXISTS (SELECT FROM quorate.shard) THEN '' ELSE 'on' END, true);
    ELSIF tag = 'REFRESH MATERIALIZED VIEW' THEN
        PERFORM set_config('quorate.in_refresh', 'on', true);
    ELSIF tag = 'CREATE SUBSCRIPTION' THEN
        -- The command makes a slot on the other server. A refusal after it would leave
        -- the slot there, and it would keep the WAL of that server until its disk is full.
        PERFORM quorate.refuse_ddl(tag), quorate.refuse_subscription(tag);
    END IF;
    IF current_setting('quorate.quiet', true) IS DISTINCT FROM pg_current_wal_insert_lsn()::text THEN
        opened := quorate.is_open();
        IF opened THEN
            SELECT s.beside, NOT s.beside AND (SELECT l.changed FROM quorate.globals_look l) INTO beside, changed
              FROM (SELECT EXISTS (SELECT FROM quorate.shard) AS beside) s;
        END IF;
        -- Compare the query string last: it can be long, and this runs for each command
        -- in it.
        IF pg_my_temp_schema() = 0 AND NOT opened AND current_query() !~* '\m(temp|temporary|pg_temp)\M' THEN
            PERFORM quorate.refuse_early(tag);
        END IF;
        IF tag <> 'DROP INDEX' THEN -- with CONCURRENTLY it must be the first to write
            -- Beside shards ddl_end_capture sends them, if this is about main. But afterwards nothing
            -- says what REASSIGN OWNED had done before, or what a repaired index was called, and
            -- DROP OWNED need not have dropped anything.
            IF changed OR beside AND (tag = 'DROP OWNED' OR coalesce(nullif(current_setting('quorate.wrote', true), ''), quorate.shard()) = quorate.shard()
                  AND (quorate.gave_away() OR EXISTS (SELECT FROM quorate.index_build))) THEN
                PERFORM quorate.send_globals();
            END IF;
            -- Where a client pretends a script this runs after the command, whose table would count.
            IF opened AND (tag LIKE '% EXTENSION' OR current_setting('quorate.in_script', true) IS DISTINCT FROM 'on') THEN
                PERFORM quorate.send_relations(false);
            END IF;
            PERFORM set_config('quorate.checked', pg_current_snapshot()::text, true);
        END IF;
    END IF;
    IF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW') THEN
        PERFORM quorate.count_queries(1);
    END IF;
    IF tag IN ('CREATE INDEX', 'DROP INDEX') THEN
        PERFORM quorate.index_starts(tag);
    ELSIF tag LIKE 'ALTER %' AND beside IS DISTINCT FROM false THEN
        IF EXISTS (SELECT FROM quorate.shard) THEN
            PERFORM set_config('quorate.residents', quorate.residents()::text, true); -- see quorate.reached
        END IF;
    END IF;
END $$;

-- ddl_drop records for ddl_end whether the command dropped permanent objects ('l'),
-- temporary ones ('t') or Quorate's own ('q').
CREATE OR REPLACE FUNCTION quorate.ddl_drop() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    kinds   text;
    names   text; -- of the permanent objects
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF strpos(context, E'\nPL/pgSQL function quorate.protect(oid) line ') > 0 THEN
        RETURN;
    END IF;
    SELECT string_agg(DISTINCT CASE
               WHEN d.temporary THEN 't'
               WHEN d.schema_name IN ('quorate', 'quorate_fence')
                 OR d.object_type IN ('schema', 'publication', 'event trigger') AND d.object_name LIKE 'quorate%' THEN 'q'
               ELSE 'l' END, ''),
           string_agg(d.object_identity, ', ') FILTER (WHERE NOT d.temporary)
      INTO kinds, names
      -- A rule, trigger or policy has no schema, and counts as lasting on any table.
      FROM (SELECT o.*, o.is_temporary OR o.schema_name IS NULL AND o.object_identity ~ '\mpg_temp\.' AS temporary
              FROM pg_event_trigger_dropped_objects() o WHERE o.original) d;
    IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() d
                WHERE d.original AND d.object_type = 'trigger' AND d.address_names[3] = 'quorate_fence')
       AND NOT quorate.is_bookkeeping() AND NOT quorate.is_replay() THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot drop the fence of a table of a Quorate database',
            HINT = 'quorate uninstall removes everything that Quorate installed.';
    END IF;
    PERFORM set_config('quorate.dropped', coalesce(current_setting('quorate.dropped', true), '') || coalesce(kinds, ''), true),
            set_config('quorate.dropped_names', names, true);
    PERFORM quorate.forget_dropped();
END $$;

-- note_rewrite records for ddl_end which tables the command rewrites, and why. A transaction
-- that keeps its snapshot can see two versions of a row of the catalogs: the one that
-- another transaction has replaced since, and its own.
CREATE OR REPLACE FUNCTION quorate.note_rewrite(relation oid, reason integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relpersistence <> 't') THEN
        PERFORM set_config('quorate.rewritten', format('%s%s %s,', current_setting('quorate.rewritten', true), relation, reason), true);
    END IF;
END $$;

-- send adds a message of Quorate to the transaction. prefix is quorate.ddl or begins
-- with quorate.ddl. (entry.CommandPrefix); content is a JSON object. The message is
-- authenticated with a key that only this database has, because any user can send
-- messages.
CREATE OR REPLACE FUNCTION quorate.send(prefix text, content text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key bytea := (SELECT i.ddl_key FROM quorate.identity i);
BEGIN
    PERFORM pg_logical_emit_message(true, prefix, '{"mac": "'
        || encode(sha256(key || sha256(key || convert_to(content, 'UTF8'))), 'hex') || '", ' || substr(content, 2));
END $$;
REVOKE ALL ON FUNCTION quorate.send(text, text) FROM PUBLIC;

-- with_session_user names the role that has logged in where a command says SESSION_USER
-- for a role, because another region runs the command in a session of the sidecar. It
-- leaves expressions alone.
CREATE OR REPLACE FUNCTION quorate.with_session_user(tag text, statement text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    before text := '(\m(?:authorization|granted\s+by|for(?:\s+(?:role|user))?|(?<!\msimilar\s)to'
        || CASE WHEN tag IN ('REVOKE', 'ALTER DEFAULT PRIVILEGES') THEN '|from' ELSE '' END || ')\s+(?:(?:"[^"]*"|[[:alnum:]_$]+)\s*,\s*)*)session_user\M';
    name   text := replace(quote_ident(session_user), '\', '\\');
BEGIN
    WHILE statement ~* before LOOP -- a list can name it again
        statement := regexp_replace(statement, before, '\1' || name, 'i');
    END LOOP;
    RETURN statement;
END $$;

-- sent_settings returns the settings that a command ran with: all that change how the
-- server reads its text, how it converts values to text and back, or what the command
-- creates. The server does not list an application's own settings: of these, there are
-- those that the statement reads, or a function that it may evaluate.
CREATE OR REPLACE FUNCTION quorate.sent_settings(caller jsonb, statement text) RETURNS json
LANGUAGE plpgsql STABLE AS $$
DECLARE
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
    IF statement ~* '\malter\M.*\m(?:using|default|check)\M.*\(|\mfor\s+values\M' THEN
        settings := settings::jsonb || quorate.settings_of_calls(statement);
    END IF;
    IF strpos(statement, 'current_setting') > 0 THEN
        RETURN settings::jsonb || (SELECT coalesce(jsonb_strip_nulls(jsonb_object_agg(f[1], current_setting(f[1], true))), '{}')
                                     FROM regexp_matches(statement, 'current_setting\s*\(\s*''([[:alpha:]_]\w*\.\w+)''', 'g') f);
    END IF;
    RETURN settings;
END $$;

-- send_ddl writes a command to the log. objects and effects are parts of the message, the
-- former a list without brackets. The message is built as text, because jsonb takes
-- several times as long.
CREATE OR REPLACE FUNCTION quorate.send_ddl(tag text, caller jsonb, statement text, objects text, effects jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    beside    boolean;
    superuser text;
BEGIN
    SELECT EXISTS (SELECT FROM quorate.shard), (SELECT a.rolsuper::text FROM pg_authid a WHERE a.rolname = caller->>'role') INTO beside, superuser;
    IF beside AND NOT effects ? 'schema' THEN
        PERFORM quorate.enter(quorate.shard(), tag); -- DROP OWNED need not have dropped anything
    END IF;
    PERFORM quorate.send('quorate.ddl', format('{"version": 1, "role": %s, "superuser": %s, "tag": "%s", "statement": %s, "settings": %s, "objects": [%s]%s}',
        caller->'role', superuser, tag, to_json(statement), quorate.sent_settings(caller, statement), objects,
        CASE WHEN effects <> '{}' THEN ', ' || substr(effects::text, 2, length(effects::text) - 2) END));
END $$;
REVOKE ALL ON FUNCTION quorate.send_ddl(text, jsonb, text, text, jsonb) FROM PUBLIC;

-- outer_context returns from what the command was called: PG_CONTEXT after the line of the
-- event trigger.
CREATE OR REPLACE FUNCTION quorate.outer_context() RETURNS text
LANGUAGE plpgsql SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    context := substr(context, strpos(context, E'\nPL/pgSQL function quorate_fence.ddl_end_capture() line ') + 1);
    RETURN substr(context, strpos(context, E'\n') + 1);
END $$;

-- ddl_end captures the command as a message within its transaction. caller has the role
-- and the settings under which the command ran. Only the event trigger may call this
-- function, because replay runs the message as the role that it names.
CREATE OR REPLACE FUNCTION quorate.ddl_end(tag text, caller jsonb) RETURNS void
LANGUAGE plpgsql AS $ddl_end$
DECLARE
    context  text;
    dropped  text := coalesce(current_setting('quorate.dropped', true), '');
    names    text := current_setting('quorate.dropped_names', true);
    rewritten text := coalesce(current_setting('quorate.rewritten', true), '');
    refills  oid[];
    effects  jsonb := '{}';
    objects  text;
    lasting  boolean;
    temps    boolean;
    ours     boolean;
    text_of  text;
    own_log  text;
    tables   oid[];
    indexes  oid[];
    tables_of_indexes oid[];
    relation oid;
    computed boolean;
    virtual  boolean := false;
    keyless  boolean;
    missing  boolean := false;
    derives  boolean := false; -- a table has an index on an expression, a generated column or a partition key
BEGIN
    IF coalesce(current_setting('quorate.bookkeeping', true), '') = 'on' AND quorate.is_bookkeeping() THEN
        RETURN;
    END IF;
    IF tag IN ('CREATE INDEX', 'DROP INDEX', 'COMMENT', 'REFRESH MATERIALIZED VIEW') THEN
        own_log := quorate.own_log(tag);
    ELSIF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW') THEN
        PERFORM quorate.count_queries(-1);
        INSERT INTO quorate.reported SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'materialized view' ON CONFLICT DO NOTHING;
    END IF;
    -- The first three lines are those of this function and the event trigger.
    GET DIAGNOSTICS context = PG_CONTEXT;
    context := CASE split_part(context, E'\n', 4) WHEN '' THEN '' ELSE quorate.outer_context() END;
    IF strpos(context, 'PL/pgSQL function quorate.protect(oid) line ') > 0 THEN
        RETURN;
    END IF;
    -- The usual command has left none of these notes. Each statement here counts.
    IF concat(dropped, names, rewritten, current_setting('quorate.in_extension', true), current_setting('quorate.in_refresh', true)) <> '' THEN
        PERFORM set_config('quorate.dropped', '', true), set_config('quorate.dropped_names', '', true), set_config('quorate.rewritten', '', true);
        IF tag = 'REFRESH MATERIALIZED VIEW' THEN
            PERFORM set_config('quorate.in_refresh', '', true);
        ELSIF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
            PERFORM set_config('quorate.in_extension', (current_setting('quorate.in_extension')::integer - 1)::text, true);
        END IF;
        IF coalesce(current_setting('quorate.in_extension', true), '') NOT IN ('', '0') THEN
            RETURN; -- the script of an extension, which runs again in each region that creates the extension
        END IF;
        PERFORM set_config('quorate.in_script', '', true);
        IF coalesce(current_setting('quorate.in_refresh', true), '') = 'on' THEN
            RETURN; -- CONCURRENTLY makes a temporary table, which is in no list of commands
        END IF;
    END IF;

    SELECT coalesce(string_agg(json_build_object('type', c.object_type, 'identity', c.object_identity)::text, ', '), ''),
           coalesce(bool_or(c.kind = 'l'), false), coalesce(bool_or(c.kind = 't'), false), coalesce(bool_or(c.kind = 'q'), false),
           array_agg(c.objid) FILTER (WHERE c.object_type = 'table'),
           array_agg(c.objid) FILTER (WHERE c.object_type = 'index')
      INTO objects, lasting, temps, ours, tables, indexes
      FROM (SELECT d.*, CASE
                WHEN d.schema_name = 'pg_temp' OR d.schema_name IS NULL AND d.object_identity ~ '\mpg_temp\.' THEN 't'
                WHEN lower(d.object_type) = 'large object' THEN 't' -- it is older than the installation, and no other region has it
                WHEN d.schema_name IN ('quorate', 'quorate_fence') THEN 'q'
                ELSE 'l' END AS kind
              FROM pg_event_trigger_ddl_commands() d) c;
    IF dropped <> '' THEN
        lasting := lasting OR dropped ~ 'l';
        temps := temps OR dropped ~ 't';
        ours := ours OR dropped ~ 'q';
    END IF;

    -- New tables get their fence at once, here and during replay; a fence that was
    -- disabled is enabled again.
    FOREACH relation IN ARRAY coalesce(tables, '{}') LOOP
        IF temps OR ours THEN
            CONTINUE WHEN relation NOT IN (SELECT u.relation FROM quorate.unfenced u);
        END IF;
        PERFORM quorate.protect(relation);
    END LOOP;
    IF tag IN ('CREATE SCHEMA', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM quorate.protect_all();
        IF tag <> 'CREATE SCHEMA' THEN
            PERFORM quorate.identify_all();
        END IF;
    END IF;
    IF indexes IS NOT NULL AND tag <> 'CREATE TABLE' THEN -- its indexes are on the table itself
        tables_of_indexes := ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (indexes));
    END IF;
    -- Process one table at a time: the server keeps the plan for a single oid, but
    -- makes a new one for each array.
    FOREACH relation IN ARRAY coalesce(tables, '{}') || tables_of_indexes LOOP
        -- missing_values has nothing to return unless this transaction has added a column
        -- here, or may have in a table that inherits from this one.
        SELECT coalesce(bool_or(a.attgenerated <> ''), false) OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)),
               missing OR coalesce(bool_or(a.atthasmissing AND a.xmin::text::bigint >= (pg_current_xact_id()::text::bigint & 4294967295)), false)
                       OR EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relhassubclass),
               NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND i.indisprimary AND i.indimmediate),
               virtual OR coalesce(bool_or(a.attgenerated = 'v'), false)
          INTO computed, missing, keyless, virtual FROM pg_attribute a WHERE a.attrelid = relation;
        derives := derives OR computed OR EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = relation AND p.partexprs IS NOT NULL);
        IF computed THEN
            PERFORM quorate.attend(relation);
        END IF;
        IF (computed OR keyless) AND NOT temps THEN
            PERFORM quorate.identify(quorate.family(relation));
        END IF;
    END LOOP;
    IF pg_replication_origin_session_is_setup() THEN
        IF tag = 'ALTER TABLE' THEN
            PERFORM quorate.identified(tables, current_query(), true);
        END IF;
        IF current_setting('quorate.made', true) <> '' THEN
            PERFORM quorate.take_names();
        END IF;
        RETURN;
    END IF;
    IF ours THEN
        PERFORM quorate.refuse_ours();
    END IF;
    IF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW') THEN
        -- Until all regions are upgraded, each runs the query of a view itself, as in
        -- the first version.
        IF tag IN ('CREATE TABLE AS', 'SELECT INTO') OR (SELECT l.level FROM quorate.level l) >= 2 THEN
            IF lasting THEN
                IF own_log IS NULL THEN
                    PERFORM quorate.refuse_ddl(tag);
                END IF;
                IF pg_my_temp_schema() <> 0 THEN
                    PERFORM quorate.refuse_on_temporary(tag);
                END IF;
                PERFORM quorate.send_result(tag, caller, c.objid, objects,
                    coalesce(substring(context FROM '^SQL statement "(.*)$'), current_query()) ~* '\mrefresh\s+materialized\s+view\s+concurrently\M')
                  FROM pg_event_trigger_ddl_commands() c;
            END IF;
            RETURN;
        END IF;
    END IF;
    text_of := quorate.this_statement(tag, context); -- it counts statements, so call it for those too that are left out below
    IF tag IN ('GRANT', 'REVOKE') AND pg_my_temp_schema() <> 0 THEN
        text_of := quorate.lasting_grant(text_of, caller->>'search_path');
        IF text_of IS NULL THEN
            RETURN;
        END IF;
        IF EXISTS (SELECT FROM quorate.shard) THEN
            PERFORM quorate.enter(quorate.shard(), tag), quorate.send_globals(); -- it may name a new role
        END IF;
    END IF;
    IF NOT lasting AND (temps OR tag LIKE 'CREATE %' OR tag LIKE 'DROP %' AND tag <> 'DROP OWNED'
                        OR tag LIKE 'ALTER %' AND text_of ~* '\mif\s+exists\M') THEN
        RETURN; -- only temporary objects, or IF EXISTS or IF NOT EXISTS left nothing to do
    END IF;
    IF own_log IS NULL AND NOT quorate.is_open() THEN
        PERFORM quorate.refuse_ddl(tag);
    END IF;
    IF derives OR tag IN ('CREATE FUNCTION', 'ALTER FUNCTION', 'ALTER ROUTINE', 'CREATE PROCEDURE', 'ALTER PROCEDURE', 'CREATE OPERATOR', 'CREATE VIEW', 'ALTER VIEW', 'ALTER DOMAIN') THEN
        PERFORM quorate.refuse_custom_settings(tag);
    END IF;
    IF tag IN ('CREATE INDEX', 'ALTER INDEX', 'COMMENT') AND quorate.about_invalid_index(tag) THEN
        RETURN;
    END IF;
    IF tag IN ('CREATE INDEX', 'CREATE TRIGGER') OR tag = 'ALTER TABLE' AND text_of !~* '\m(attach|detach)\s+partition\M' THEN
        PERFORM quorate.refuse_half_detached(tag);
    END IF;
    IF tag LIKE 'DROP %' THEN
        IF temps THEN
            text_of := format('%s %s CASCADE', tag, names); -- the permanent objects only
        ELSIF text_of ~* '\mif\s+exists\M.*,' AND tag = ANY ('{DROP TABLE,DROP VIEW,DROP MATERIALIZED VIEW,DROP SEQUENCE,DROP TYPE,DROP DOMAIN,DROP SCHEMA,DROP FUNCTION,DROP PROCEDURE,DROP ROUTINE,DROP AGGREGATE}') THEN
            text_of := format('%s IF EXISTS %s%s', tag, names, CASE WHEN text_of ~* '\mcascade\M' THEN ' CASCADE' ELSE '' END); -- see overlap.sql
        END IF;
    END IF;
    IF pg_my_temp_schema() <> 0 AND tag ~ '^(CREATE|ALTER) ' THEN
        PERFORM quorate.refuse_on_temporary(tag);
    END IF;
    IF own_log IS NULL THEN
        PERFORM quorate.lock_role_names(text_of, caller->>'role');
    END IF;
    IF own_log IS NOT NULL THEN
        PERFORM quorate.send_own(tag, caller, own_log, names, objects);
        RETURN;
    END IF;
    IF tag = 'IMPORT FOREIGN SCHEMA' THEN
        SELECT string_agg(quorate.definition(c.objid), E';\n' ORDER BY c.objid) INTO text_of
          FROM (SELECT DISTINCT d.objid FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'foreign table') c;
    END IF;
    IF tag IN ('CREATE SUBSCRIPTION', 'ALTER SUBSCRIPTION') THEN
        PERFORM quorate.refuse_subscription(tag);
    END IF;
    IF tag = 'CREATE TABLE' AND text_of ~* '\mlike\M' THEN
        PERFORM quorate.refuse_copies(text_of, caller->>'search_path');
    END IF;
    IF tag = 'CREATE TABLE' AND pg_my_temp_schema() <> 0 AND text_of ~* '\mlike\M' THEN
        IF EXISTS (SELECT FROM quorate.split(text_of) s, regexp_matches(s.bare, '\mlike\s+("[^"]+"|[[:alnum:]_$.]+)', 'gi') f
                     JOIN pg_class c ON c.oid = to_regclass(f[1]) AND c.relpersistence = 't') THEN
            text_of := quorate.definition(tables[1]); -- LIKE a table that no other region has
        END IF;
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE') AND text_of ~* '\mfor\s+values\M' THEN
        text_of := text_of || quorate.fixed_bounds(tables, text_of);
    END IF;
    IF quorate.has_time_word(text_of) THEN
        IF tag IN ('CREATE TABLE', 'ALTER TABLE') THEN
            text_of := text_of || quorate.fixed_defaults(tables) || quorate.fixed_checks(tables, '{}');
        ELSIF tag IN ('CREATE DOMAIN', 'ALTER DOMAIN') THEN
            text_of := text_of || quorate.fixed_checks('{}', ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_type'::regclass));
        ELSIF tag = 'CREATE VIEW' THEN
            SELECT text_of || format(E'\n; CREATE OR REPLACE VIEW %s%s AS %s', c.objid::regclass, quorate.options(c.objid), pg_get_viewdef(c.objid)) INTO text_of
              FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'view';
        ELSIF tag = 'CREATE INDEX' THEN
            SELECT coalesce(max(pg_get_indexdef(c.objid)), text_of) INTO text_of
              FROM pg_event_trigger_ddl_commands() c JOIN pg_class i ON i.oid = c.objid AND i.relkind = 'i';
        ELSIF tag IN ('CREATE FUNCTION', 'CREATE PROCEDURE') THEN
            -- The server reads a body in quotes at each call, but has read the defaults
            -- of arguments and a parsed body now.
            SELECT coalesce(max(pg_get_functiondef(p.oid)), text_of) INTO text_of
              FROM pg_event_trigger_ddl_commands() c JOIN pg_proc p ON p.oid = c.objid AND (p.pronargdefaults > 0 OR p.prosqlbody IS NOT NULL);
        ELSIF tag IN ('CREATE POLICY', 'ALTER POLICY') THEN
            SELECT text_of || coalesce(max(format(E'\n; ALTER POLICY %I ON %s', p.polname, p.polrelid::regclass)
                       || coalesce(format(' USING (%s)', pg_get_expr(p.polqual, p.polrelid)), '')
                       || coalesce(format(' WITH CHECK (%s)', pg_get_expr(p.polwithcheck, p.polrelid)), '')), '') INTO text_of
              FROM pg_event_trigger_ddl_commands() c JOIN pg_policy p ON p.oid = c.objid AND c.classid = 'pg_policy'::regclass;
        END IF;
    END IF;
    IF tag = 'ALTER TABLE' THEN
        IF text_of ~* '\m(concurrently|finalize)\M' THEN
            text_of := coalesce(quorate.detached(tables[1], text_of, caller->>'search_path'), text_of);
        END IF;
        IF rewritten <> '' THEN
            refills := quorate.refills(rewritten, text_of);
        END IF;
        IF missing OR refills IS NOT NULL THEN
            effects := jsonb_strip_nulls(jsonb_build_object('missing', quorate.missing_values(tables),
                'empties', CASE WHEN refills IS NOT NULL THEN quorate.emptied_first(refills, false) END));
        END IF;
        IF pg_my_temp_schema() <> 0 AND text_of ~* '\mpg_temp\M' THEN
            text_of := quorate.with_temporary_functions(text_of);
        END IF;
        text_of := text_of || quorate.identified(tables, text_of, false);
    END IF;
    IF tag IN ('GRANT', 'REVOKE') AND text_of ~* '\min\s+schema\M' THEN
        text_of := quorate.named_grant(text_of);
    ELSIF tag IN ('CREATE FUNCTION', 'CREATE PROCEDURE', 'ALTER FUNCTION', 'ALTER PROCEDURE', 'ALTER ROUTINE') AND text_of ~* '\mfrom\s+current\M' THEN
        SELECT coalesce(max(pg_get_functiondef(p.oid)), text_of) INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_proc p ON p.oid = c.objid AND c.classid = 'pg_proc'::regclass AND p.prokind <> 'a';
    END IF;
    IF tag = 'CREATE EXTENSION' THEN
        text_of := quorate.extensions();
        effects := jsonb_strip_nulls(jsonb_build_object('fills', quorate.scripted()::bigint[]));
    ELSIF tag = 'ALTER EXTENSION' AND text_of ~* '\mupdate\M' THEN
        SELECT format('ALTER EXTENSION %I UPDATE TO %L', e.extname, e.extversion) INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_extension e ON e.oid = c.objid WHERE c.object_type = 'extension';
        refills := quorate.scripted();
        effects := jsonb_strip_nulls(jsonb_build_object('fills', refills::bigint[], 'empties', quorate.emptied_first(refills, true)));
    END IF;
    IF text_of IS NULL THEN
        RETURN; -- the extension was up to date, or the schema had no such objects
    END IF;
    IF text_of ~* '\msession_user\M' AND tag ~ '^(?:GRANT|REVOKE|ALTER .*|CREATE (?:SCHEMA|POLICY|USER MAPPING))$' THEN
        text_of := quorate.with_session_user(tag, text_of);
    END IF;
    IF tag IN ('CREATE INDEX', 'DROP INDEX') THEN
        text_of := quorate.as_elsewhere(tag, text_of);
    END IF;
    IF tag = 'CREATE TABLE' AND (text_of ~* '\m(check|references)\M' OR current_setting('server_version_num')::integer >= 180000) THEN
        -- The server adds a number if another table has the usual name; from 18 on NOT NULL has names, too.
        SELECT objects || coalesce(string_agg(', ' || json_build_object('type', 'constraint', 'identity', k.conname, 'definition', pg_get_constraintdef(k.oid)), ''), '') INTO objects
          FROM pg_constraint k
         WHERE k.conrelid = ANY (tables) AND k.contype IN ('c', 'f', 'n') AND k.coninhcount = 0 AND k.conname ~ '[0-9]$';
    END IF;
    IF tag = 'ALTER EXTENSION' OR tag LIKE 'ALTER %' AND strpos(objects, '"sequence"') > 0 THEN
        effects := effects || jsonb_strip_nulls(jsonb_build_object('sequences', quorate.altered_sequences(tag)));
    END IF;
    IF virtual THEN
        PERFORM quorate.note_virtual(tables);
    END IF;
    PERFORM quorate.send_ddl(tag, caller, text_of, objects, effects);
    FOREACH relation IN ARRAY coalesce(refills, '{}') LOOP
        PERFORM quorate.send_contents(relation);
    END LOOP;
END $ddl_end$;
REVOKE ALL ON FUNCTION quorate.ddl_end(text, jsonb) FROM PUBLIC;
