-- ddl_end captures a command when it has run, in four steps: it classifies what the command
-- made, refuses what cannot be replicated, collects what other regions need in order to get
-- the same result, and emits that. The steps come first in this file, and ddl_end last.
--
-- They run with the search_path and the rights of quorate_fence.ddl_end_capture.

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

-- leave_command counts the end of a command that runs others. It returns false if the command is part
-- of the script of an extension, which runs again in each region that creates the extension.
CREATE OR REPLACE FUNCTION quorate.leave_command(tag text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF tag = 'REFRESH MATERIALIZED VIEW' THEN
        PERFORM set_config('quorate.in_refresh', '', true);
    ELSIF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM set_config('quorate.in_extension', (current_setting('quorate.in_extension')::integer - 1)::text, true);
    END IF;
    IF coalesce(current_setting('quorate.in_extension', true), '') NOT IN ('', '0') THEN
        RETURN false;
    END IF;
    PERFORM set_config('quorate.in_script', '', true);
    RETURN true;
END $$;

-- script_runs reports whether the server is running the script of an extension. No setting proves that, and the event
-- of a DROP does not say it. pg_extension_config_dump refuses to work outside a script before it looks for its table.
CREATE OR REPLACE FUNCTION quorate.script_runs() RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_extension_config_dump(0::oid, '');
    RETURN true;
EXCEPTION
    WHEN undefined_table THEN RETURN true;
    WHEN feature_not_supported THEN RETURN false;
END $$;

-- beside_script reports whether a command that an extension's script seems to run has to be captured after all: a client
-- has set quorate.in_extension, or the command comes from an event trigger of the application. Other regions run the
-- script without these triggers. So what one of them does before the script can precede it in the log, but what it does
-- in the middle has no place there, and is refused.
CREATE OR REPLACE FUNCTION quorate.beside_script(tag text, context text, dropped text) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    fired name;
BEGIN
    IF quorate.is_replay() THEN
        RETURN false;
    ELSIF NOT quorate.script_runs() THEN
        RETURN true;
    END IF;
    SELECT e.evtname INTO fired FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
     WHERE e.evtname !~ '^[!~]quorate' AND strpos(context, quote_ident(p.proname) || '() line ') > 0 LIMIT 1;
    IF FOUND AND (quorate.classify_ddl(dropped)).lasting THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s: event trigger %I runs it within a command on an extension', tag, fired),
            HINT = format('Run ALTER EVENT TRIGGER %I DISABLE first, and enable the trigger again afterwards.', fired);
    END IF;
    RETURN false;
END $$;

-- classify_ddl lists what the command created or changed, and reports whether any of that, or
-- of what it dropped, is permanent (lasting), temporary (temps) or Quorate's own (ours).
CREATE OR REPLACE FUNCTION quorate.classify_ddl(dropped text,
    OUT objects text, OUT lasting boolean, OUT temps boolean, OUT ours boolean, OUT tables oid[], OUT indexes oid[])
LANGUAGE plpgsql AS $$
BEGIN
    SELECT coalesce(string_agg(json_build_object('type', c.object_type, 'identity', c.object_identity)::text, ', '), ''),
           coalesce(bool_or(c.kind = 'l'), false), coalesce(bool_or(c.kind = 't'), false), coalesce(bool_or(c.kind = 'q'), false),
           array_agg(c.objid) FILTER (WHERE c.object_type = 'table'),
           array_agg(c.objid) FILTER (WHERE c.object_type = 'index')
      INTO objects, lasting, temps, ours, tables, indexes
      FROM (SELECT d.*, CASE
                WHEN d.schema_name = 'pg_temp' OR d.schema_name IS NULL AND d.object_identity ~ '\mpg_temp\.' THEN 't'
                WHEN lower(d.object_type COLLATE "C") = 'large object' THEN quorate.large_object_kind()
                WHEN d.schema_name IN ('quorate', 'quorate_fence') THEN 'q'
                ELSE 'l' END AS kind
              FROM pg_event_trigger_ddl_commands() d) c;
    IF dropped <> '' THEN
        lasting := lasting OR strpos(dropped, 'l') > 0;
        temps := temps OR strpos(dropped, 't') > 0;
        ours := ours OR strpos(dropped, 'q') > 0;
    END IF;
END $$;

-- fence_new_tables gives new tables their fence at once, on the leader and during replay, and
-- enables a fence that was disabled. mixed means that some tables may need none.
CREATE OR REPLACE FUNCTION quorate.fence_new_tables(tag text, tables oid[], mixed boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    made oid;
BEGIN
    FOREACH made IN ARRAY coalesce(tables, '{}') LOOP
        IF mixed THEN
            CONTINUE WHEN NOT EXISTS (SELECT FROM quorate.unfenced u WHERE u.relation = made);
        END IF;
        PERFORM quorate.protect(made);
    END LOOP;
    IF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN -- whose tables the server does not report
        PERFORM quorate.protect_all(), quorate.identify_all(), quorate.fit_all_reports(), quorate.mark_all_hashed();
    END IF;
END $$;

-- may_grant_on_ours reports whether a GRANT or REVOKE can have reached a relation of schema quorate. It needs that name, in its text
-- or in the search_path. Escapes can hide the name, and the text of a command in a function in SQL is not known.
CREATE OR REPLACE FUNCTION quorate.may_grant_on_ours(tag text, caller jsonb, context text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN context <> '' AND NOT starts_with(context, 'SQL statement "')
        OR concat_ws(' ', caller->>'role', caller->>'search_path', quorate.running_query(tag, context)) COLLATE "C" ~* 'quorate|u&';
END $$;

-- complete_tables completes the hidden triggers and replica identities of the command's tables. It
-- reports whether one has a virtual column (virtual), or an expression in an index, a column or its
-- partition key (derives).
CREATE OR REPLACE FUNCTION quorate.complete_tables(tag text, tables oid[], indexes oid[], temps boolean,
    OUT virtual boolean, OUT derives boolean)
LANGUAGE plpgsql AS $$
DECLARE
    tables_of_indexes oid[];
    relation oid;
    computed boolean;
    keyless  boolean;
    reports  boolean;
    in_tree  boolean;
BEGIN
    virtual := false;
    derives := false;
    IF indexes IS NOT NULL AND tag <> 'CREATE TABLE' THEN -- its indexes are on the table itself
        tables_of_indexes := ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (indexes));
    END IF;
    -- Process one table at a time: the server keeps the plan for a single oid, but
    -- makes a new one for each array.
    FOREACH relation IN ARRAY coalesce(tables, '{}') || tables_of_indexes LOOP
        SELECT coalesce(bool_or(a.attgenerated <> ''), false) OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)),
               coalesce(bool_or(a.attgenerated = 's'), false)
                   OR tag = 'ALTER TABLE' AND EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname IN ('quorate_generated', 'quorate_generated_all')),
               pg_partition_root(relation) IS NOT NULL,
               NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND i.indisprimary AND i.indimmediate),
               virtual OR coalesce(bool_or(a.attgenerated = 'v'), false)
          INTO computed, reports, in_tree, keyless, virtual FROM pg_attribute a WHERE a.attrelid = relation;
        derives := derives OR computed OR EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = relation AND p.partexprs IS NOT NULL);
        IF computed THEN
            PERFORM quorate.attend(relation);
        END IF;
        IF reports THEN
            PERFORM quorate.fit_reports(member) FROM unnest(quorate.family(relation)) member;
            PERFORM quorate.fit_reports(i.inhparent) FROM pg_inherits i WHERE i.inhrelid = relation AND NOT in_tree;
        END IF;
        IF in_tree AND (tag <> 'ALTER TABLE' OR quorate.partitioned_by_oid(relation) IS NOT NULL) AND tag <> 'CREATE INDEX' THEN
            PERFORM quorate.mark_hashed(relation);
        END IF;
        IF (computed OR keyless) AND NOT temps THEN
            PERFORM quorate.identify(quorate.family(relation));
        END IF;
    END LOOP;
END $$;

-- end_replayed_ddl gives what a replayed command made the properties that it has on the leader.
CREATE OR REPLACE FUNCTION quorate.end_replayed_ddl(tag text, tables oid[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF tag = 'ALTER TABLE' THEN
        PERFORM quorate.identified(tables, NULL, true);
    END IF;
    IF current_setting('quorate.made', true) <> '' THEN
        PERFORM quorate.take_names(tag);
    END IF;
END $$;

-- capture_query_result captures a command that fills a relation from a query: the log gets
-- the rows instead of the query.
CREATE OR REPLACE FUNCTION quorate.capture_query_result(tag text, caller jsonb, own_log text, context text, objects text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF own_log IS NULL THEN
        PERFORM quorate.refuse_ddl(tag);
    END IF;
    IF pg_my_temp_schema() <> 0 THEN
        PERFORM quorate.refuse_on_temporary(tag);
    END IF;
    IF to_regnamespace('pg_quorate_slots') IS NOT NULL THEN
        PERFORM quorate.refuse_on_stand_ins(tag);
    END IF;
    IF quorate.lost_features() <> '{}' THEN PERFORM quorate.require_for_ddl(tag, caller->>'role', NULL); END IF;
    PERFORM quorate.await_namesakes(tag, NULL);
    PERFORM quorate.send_result(tag, caller, c.objid, objects,
        tag = 'REFRESH MATERIALIZED VIEW' AND concat(context, ' ', current_query()) ~* '\mconcurrently\M' COLLATE "C"
        AND quorate.says(quorate.running_query(tag, context), '\mrefresh\s+materialized\s+view\s+concurrently\M'))
      FROM pg_event_trigger_ddl_commands() c;
    PERFORM quorate.record_values(tag, ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c));
END $$;

-- lasting_statement returns the text of the command, or null if no other region has to run it.
CREATE OR REPLACE FUNCTION quorate.lasting_statement(tag text, caller jsonb, context text, lasting boolean, temps boolean) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    text_of text;
BEGIN
    text_of := quorate.this_statement(tag, context); -- it counts statements, so call it for those too that are left out below
    IF tag IN ('GRANT', 'REVOKE') AND pg_my_temp_schema() <> 0 THEN
        text_of := quorate.lasting_grant(text_of, quorate.path_of(caller));
        IF text_of IS NULL THEN
            RETURN NULL;
        END IF;
        IF EXISTS (SELECT FROM quorate.live_shard) THEN
            PERFORM quorate.enter(quorate.shard(), tag), quorate.send_globals(); -- it may name a new role
        END IF;
    END IF;
    IF NOT lasting AND tag <> 'DROP OWNED' THEN -- which revokes privileges too
        IF temps OR tag LIKE 'CREATE %' OR tag LIKE 'DROP %' OR tag LIKE 'ALTER %' AND quorate.says(text_of, '\mif\s+exists\M') THEN
            RETURN NULL; -- only temporary objects, or IF EXISTS or IF NOT EXISTS left nothing to do
        END IF;
    END IF;
    RETURN text_of;
END $$;

-- refuse_toast refuses a command on a TOAST table or its index, whose name has an OID of this region.
CREATE OR REPLACE FUNCTION quorate.refuse_toast(tag text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s in schema pg_toast, whose tables have other names in each region', tag),
        HINT = 'Run the command on the table that the long values belong to, for example ALTER TABLE … SET (toast.autovacuum_enabled = off).';
END $$;

-- vet_ddl refuses a command that this region may not run, or that no other region could.
CREATE OR REPLACE FUNCTION quorate.vet_ddl(tag text, text_of text, own_log text, derives boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF own_log IS NULL AND NOT quorate.is_open() THEN
        PERFORM quorate.refuse_ddl(tag);
    ELSIF current_setting('quorate.wrote', true) <> '' THEN -- beside shards
        PERFORM quorate.vet_parents(tag, text_of);
    END IF;
    IF derives OR tag IN ('CREATE FUNCTION', 'ALTER FUNCTION', 'ALTER ROUTINE', 'CREATE PROCEDURE', 'ALTER PROCEDURE', 'CREATE OPERATOR', 'CREATE VIEW', 'ALTER VIEW', 'ALTER DOMAIN') THEN
        PERFORM quorate.refuse_custom_settings(tag);
    END IF;
    IF tag IN ('CREATE INDEX', 'ALTER INDEX') THEN
        PERFORM quorate.refuse_invalid_partition_index(tag);
    END IF;
    IF tag IN ('CREATE INDEX', 'CREATE TRIGGER', 'ALTER TABLE') THEN
        IF tag <> 'ALTER TABLE' OR NOT quorate.mentions(text_of, 'partition') OR NOT quorate.says(text_of, '\m(attach|detach)\s+partition\M') THEN
            PERFORM quorate.refuse_half_detached(tag);
        END IF;
    END IF;
    IF pg_my_temp_schema() <> 0 AND split_part(tag, ' ', 1) IN ('CREATE', 'ALTER') THEN
        PERFORM quorate.refuse_on_temporary(tag);
    END IF;
    IF to_regnamespace('pg_quorate_slots') IS NOT NULL THEN
        PERFORM quorate.refuse_on_stand_ins(tag);
    END IF;
    IF tag IN ('GRANT', 'REVOKE') THEN -- whose events name no objects
        IF quorate.says(text_of, '\mpg_toast"?\s*\.|\min\s+schema\M[^;]*\mpg_toast\M') THEN
            PERFORM quorate.refuse_toast(tag);
        END IF;
    ELSIF tag IN ('CREATE SUBSCRIPTION', 'ALTER SUBSCRIPTION') THEN
        PERFORM quorate.refuse_subscription(tag);
    ELSIF tag = 'CREATE EXTENSION' THEN
        PERFORM quorate.refuse_unworkable_extensions();
    END IF;
END $$;

-- exact_drop returns a DROP that names just the permanent objects that were dropped.
CREATE OR REPLACE FUNCTION quorate.exact_drop(tag text, text_of text, names text, temps boolean) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(names, '') = '' THEN
        RETURN NULL;
    ELSIF tag = 'DROP INDEX' THEN
        -- No command precedes one with CONCURRENTLY, so the log may never have had an index whose build has failed.
        text_of := format('DROP INDEX IF EXISTS %s%s', names, CASE WHEN quorate.says(text_of, '\mcascade\s*$') THEN ' CASCADE' END);
    ELSIF temps THEN
        text_of := format('%s %s CASCADE', tag, names); -- the permanent objects only
    END IF;
    RETURN text_of;
END $$;

-- refuse_beyond_definition refuses a table that is made LIKE a temporary one, and has something that quorate.definition leaves out.
CREATE OR REPLACE FUNCTION quorate.refuse_beyond_definition(relation oid) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    part CONSTANT text := CASE
        WHEN EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = relation) THEN 'a partition key'
        WHEN EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = relation) THEN 'a parent'
        WHEN EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = relation AND k.contype = 'f') THEN 'a foreign key'
        WHEN EXISTS (SELECT FROM pg_depend d JOIN pg_sequence s ON d.classid = 'pg_class'::regclass AND s.seqrelid = d.objid
                      WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = relation
                        AND (d.deptype = 'a' OR (s.seqstart, s.seqincrement, s.seqmin, s.seqcycle) <> (1, 1, 1, false)))
            THEN 'a serial column, or an identity column with options' END;
BEGIN
    IF part IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate CREATE TABLE: %s is LIKE a temporary table, and has %s', relation::regclass, part),
            HINT = 'List the columns in place of LIKE, or add the rest with ALTER TABLE afterwards.';
    END IF;
END $$;

-- portable_statement replaces what another region would read differently, or could not read,
-- by what it meant here. It returns null if nothing is left to do.
CREATE OR REPLACE FUNCTION quorate.portable_statement(tag text, caller jsonb, text_of text, tables oid[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    written CONSTANT text := text_of;
BEGIN
    IF tag = 'IMPORT FOREIGN SCHEMA' THEN
        SELECT string_agg(quorate.definition(c.objid), E';\n' ORDER BY c.objid) INTO text_of
          FROM (SELECT DISTINCT d.objid FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'foreign table') c;
    END IF;
    IF tag = 'CREATE TABLE' AND quorate.mentions(text_of, 'like') THEN
        PERFORM quorate.refuse_copies(text_of, quorate.path_of(caller));
        IF pg_my_temp_schema() <> 0 AND EXISTS (SELECT FROM quorate.copied_tables(text_of, quorate.path_of(caller)) t
                                                 WHERE (SELECT c.relpersistence FROM pg_class c WHERE c.oid = t.relation) = 't') THEN
            PERFORM quorate.refuse_beyond_definition(tables[1]);
            text_of := quorate.definition(tables[1]); -- LIKE a table that no other region has
        END IF;
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE FOREIGN TABLE', 'CREATE SCHEMA') AND quorate.mentions(text_of, 'values') THEN
        text_of := quorate.with_stored_bounds(tag, text_of, quorate.path_of(caller));
    END IF;
    IF tag IN ('CREATE FUNCTION', 'CREATE PROCEDURE', 'ALTER FUNCTION', 'ALTER PROCEDURE', 'ALTER ROUTINE') AND quorate.mentions(text_of, 'current') THEN
        IF quorate.says(text_of, '\mfrom\s+current\M') THEN
            SELECT coalesce(max(quorate.function_definition(p.oid)), text_of) INTO text_of
              FROM pg_event_trigger_ddl_commands() c JOIN pg_proc p ON p.oid = c.objid AND c.classid = 'pg_proc'::regclass AND p.prokind <> 'a';
        END IF;
    END IF;
    IF text_of <> written THEN
        PERFORM quorate.require_readable(tag, caller, CASE WHEN starts_with(text_of, written) THEN substr(text_of, length(written) + 1) ELSE text_of END);
    END IF;
    RETURN text_of;
END $$;

-- hold_rows makes sure that this transaction sees all rows that some tables have at its commit. Other regions replace all their rows by these.
CREATE OR REPLACE FUNCTION quorate.hold_rows(tag text, tables oid[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    relation regclass;
BEGIN
    FOREACH relation IN ARRAY coalesce(tables, '{}') LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = -1 AND quorate.is_own(a.xmin)); -- the table is new
        IF quorate.keeps_snapshot() THEN
            RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s: its script writes to %s, of which the snapshot may lack rows', tag, relation),
                HINT = 'Run the command in a transaction that is READ COMMITTED.';
        END IF;
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', relation);
    END LOOP;
END $$;

-- command_effects returns what a command did that running it again may not do: effects go into
-- its message, and the rows of refills follow it. text_of is null if nothing is left to do.
CREATE OR REPLACE FUNCTION quorate.command_effects(tag text, caller jsonb, tables oid[], rewritten text,
    INOUT text_of text, OUT effects jsonb, OUT refills oid[])
LANGUAGE plpgsql AS $$
DECLARE
    partition regclass;
BEGIN
    effects := '{}';
    IF tag = 'ALTER TABLE' THEN
        IF quorate.mentions(text_of, 'concurrently') OR quorate.mentions(text_of, 'finalize') THEN
            partition := quorate.detached_partition(text_of, quorate.path_of(caller));
            IF partition IS NOT NULL THEN
                text_of := quorate.detached(tables[1]::regclass, partition);
                PERFORM quorate.require_readable(tag, caller, text_of);
                effects := jsonb_build_object('detached', partition::text);
                PERFORM quorate.forget_unfinished(ARRAY[partition::oid]);
                RETURN;
            END IF;
        END IF;
        IF rewritten <> '' OR quorate.mentions(text_of, 'add') THEN
            SELECT * INTO effects, refills FROM quorate.row_effects(caller, text_of, rewritten);
        END IF;
        IF quorate.mentions(text_of, 'attach') AND quorate.partitioned_by_oid(tables[1]) IS NOT NULL THEN
            PERFORM quorate.admit_attached(tables[1], quorate.attached_partition(text_of, quorate.path_of(caller)));
        END IF;
        IF quorate.mentions(text_of, 'validate') AND quorate.says(text_of, '\mvalidate\s+constraint\M') THEN
            effects := effects || jsonb_strip_nulls(jsonb_build_object('validated', quorate.validated(tables)));
        END IF;
        IF pg_my_temp_schema() <> 0 AND quorate.mentions(text_of, 'pg_temp') THEN
            text_of := quorate.with_temporary_functions(caller, text_of);
        END IF;
        text_of := text_of || quorate.identified(tables, text_of, false);
    ELSIF tag IN ('ALTER TYPE', 'ALTER FOREIGN TABLE') THEN -- which reach typed tables, and children
        SELECT * INTO effects, refills FROM quorate.row_effects(caller, text_of, rewritten);
    ELSIF tag = 'DROP OWNED' THEN
        effects := jsonb_strip_nulls(jsonb_build_object('reached', quorate.dropped_or_revoked()));
    ELSIF tag = 'CREATE EXTENSION' THEN
        text_of := quorate.extensions();
        refills := quorate.scripted();
        effects := jsonb_strip_nulls(jsonb_build_object('fills', refills::bigint[]));
        -- The script has written its rows before its tables had their triggers.
        refills := (SELECT array_agg(r) FROM unnest(refills) r WHERE quorate.reported_columns(r) <> '{}' AND pg_relation_size(r) > 0);
        PERFORM quorate.hold_rows(tag, refills);
    ELSIF tag = 'ALTER EXTENSION' AND quorate.updates_extension(text_of) THEN
        SELECT format('ALTER EXTENSION %I UPDATE TO %L', e.extname, e.extversion) INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_extension e ON e.oid = c.objid WHERE c.object_type = 'extension';
        refills := quorate.scripted();
        PERFORM quorate.hold_rows(tag, refills);
        effects := jsonb_strip_nulls(jsonb_build_object('fills', refills::bigint[], 'empties', quorate.emptied_first(refills, true)));
    END IF;
END $$;

-- emit_ddl writes the command to the log, and after it the rows of refills.
CREATE OR REPLACE FUNCTION quorate.emit_ddl(tag text, caller jsonb, text_of text, objects text, tables oid[], virtual boolean, effects jsonb, refills oid[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    relation oid;
BEGIN
    IF quorate.mentions(text_of, 'session_user') AND tag ~ '^(?:GRANT|REVOKE|DROP OWNED|ALTER .*|CREATE (?:SCHEMA|POLICY|USER MAPPING))$' THEN
        text_of := quorate.with_session_user(tag, text_of);
    END IF;
    IF tag = 'CREATE INDEX' AND strpos(lower(text_of COLLATE "C"), 'concurrently') > 0 THEN
        text_of := quorate.without_concurrently(tag, text_of);
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE DOMAIN', 'ALTER DOMAIN')
       AND (quorate.mentions(text_of, 'check') OR quorate.mentions(text_of, 'references')
            OR current_setting('server_version_num')::integer >= 180000) THEN -- from 18 on NOT NULL has names, too
        SELECT objects || coalesce(string_agg(', ' || json_build_object('type', 'constraint', 'identity', k.name, 'definition', k.definition), ''), '') INTO objects
          FROM quorate.new_constraints() k;
    END IF;
    IF tag = 'ALTER EXTENSION' OR tag LIKE 'ALTER %' AND strpos(objects, '"sequence"') > 0 THEN
        effects := effects || jsonb_strip_nulls(jsonb_build_object('sequences', quorate.altered_sequences(tag)));
    END IF;
    IF tag IN ('CREATE TYPE', 'CREATE DOMAIN', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN
        effects := effects || jsonb_strip_nulls(jsonb_build_object('types', quorate.type_numbers(tag)));
    END IF;
    IF tag = 'ALTER TABLE' AND quorate.mentions(text_of, 'attach') OR tag = 'CREATE INDEX' THEN
        IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() d WHERE (SELECT c.relkind FROM pg_class c WHERE c.oid = d.objid) IN ('p', 'I')) THEN
            effects := effects || coalesce(nullif(jsonb_build_object('parents', quorate.index_parents()), '{"parents": null}'), '{}');
        END IF;
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE') AND (quorate.mentions(text_of, 'like') OR quorate.mentions(text_of, 'partition')) THEN -- Too many commands match, which only costs a look.
        effects := effects || jsonb_strip_nulls(jsonb_build_object('numbered', quorate.numbered_indexes(CASE tag WHEN 'CREATE TABLE' THEN tables END)));
    END IF;
    IF virtual THEN
        PERFORM quorate.note_virtual(tables);
    END IF;
    PERFORM quorate.send_ddl(tag, caller, text_of, objects, effects);
    FOREACH relation IN ARRAY coalesce(refills, '{}') LOOP
        PERFORM quorate.send_contents(relation), quorate.record_values(tag, ARRAY[relation]);
    END LOOP;
END $$;

-- ddl_end captures the command as a message within its transaction. caller has the role
-- and the settings under which the command ran. Only the event trigger may call this
-- function, because replay runs the message as the role that it names.
CREATE OR REPLACE FUNCTION quorate.ddl_end(tag text, caller jsonb) RETURNS void
LANGUAGE plpgsql AS $ddl_end$
DECLARE
    dropped   text := coalesce(current_setting('quorate.dropped', true), '');
    names     text := current_setting('quorate.dropped_names', true);
    rewritten text := coalesce(current_setting('quorate.rewritten', true), '');
    context   text;
    own_log   text;
    text_of   text;
    made      record;
    traits    record;
    collected record;
    described text[]; -- see check_old_snapshot
BEGIN
    IF coalesce(current_setting('quorate.bookkeeping', true), '') = 'on' AND quorate.is_bookkeeping() THEN
        RETURN;
    END IF;
    IF tag LIKE 'ALTER %' THEN
        PERFORM quorate.refit_reports();
    ELSIF tag IN ('CREATE INDEX', 'DROP INDEX', 'COMMENT', 'REFRESH MATERIALIZED VIEW') THEN
        own_log := quorate.own_log(tag);
    ELSIF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW') THEN
        PERFORM quorate.count_queries(-1);
        INSERT INTO quorate.reported SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'materialized view' ON CONFLICT DO NOTHING;
    END IF;
    -- The first three lines are those of this function and the event trigger.
    GET DIAGNOSTICS context = PG_CONTEXT;
    context := CASE split_part(context, E'\n', 4) WHEN '' THEN '' ELSE quorate.outer_context() END;
    -- The usual command has neither of these settings. Each statement here counts.
    IF concat(current_setting('quorate.in_extension', true), current_setting('quorate.in_refresh', true)) <> '' THEN
        IF NOT quorate.leave_command(tag) THEN
            IF NOT quorate.beside_script(tag, context, dropped) THEN
                RETURN;
            END IF;
        ELSIF current_setting('quorate.in_refresh', true) = 'on' AND NOT (quorate.classify_ddl(dropped)).lasting THEN
            RETURN; -- CONCURRENTLY makes a temporary table, which is in no list of commands
        END IF;
    END IF;

    made := quorate.classify_ddl(dropped);
    PERFORM quorate.fence_new_tables(tag, made.tables, made.temps OR made.ours);
    IF tag IN ('GRANT', 'REVOKE', 'DROP OWNED', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM quorate.align_wrapped();
        IF tag NOT IN ('GRANT', 'REVOKE') OR quorate.may_grant_on_ours(tag, caller, context) THEN
            PERFORM quorate.hide_privileges();
        END IF;
    END IF;
    traits := quorate.complete_tables(tag, made.tables, made.indexes, made.temps);
    IF quorate.is_replay() THEN
        IF quorate.lost_features() <> '{}' AND made.lasting THEN PERFORM quorate.require_for_ddl(tag, caller->>'role', NULL); END IF;
        PERFORM quorate.end_replayed_ddl(tag, made.tables);
        RETURN;
    END IF;

    IF made.ours THEN
        PERFORM quorate.refuse_ours();
    ELSIF strpos(made.objects, '"pg_toast') > 0 AND made.objects ~ '"pg_toast(?:_temp_\d+)?\.' THEN
        PERFORM quorate.refuse_toast(tag);
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE') THEN
        -- Most tables have only built-in types that are not made of others.
        IF EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = ANY (made.tables)
                      AND (a.atttypid >= 10000 OR a.atttypid = ANY ('{regproc,_regproc,regoper,_regoper,pg_proc,_pg_proc,pg_type,_pg_type}'::regtype[]))) THEN
            PERFORM quorate.refuse_ambiguous_types(tag, context);
        END IF;
    ELSIF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW', 'CREATE SCHEMA', 'ALTER TYPE') THEN
        PERFORM quorate.refuse_ambiguous_types(tag, context);
    END IF;
    IF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW') THEN
        IF made.lasting THEN
            PERFORM quorate.capture_query_result(tag, caller, own_log, context, made.objects), quorate.send_facts(tag),
                    quorate.note_footprint(tag, caller, NULL, NULL);
        END IF;
        RETURN;
    END IF;
    text_of := quorate.lasting_statement(tag, caller, context, made.lasting, made.temps);
    IF text_of IS NULL THEN
        RETURN;
    END IF;
    IF quorate.lost_features() <> '{}' THEN PERFORM quorate.require_for_ddl(tag, caller->>'role', text_of); END IF;
    PERFORM quorate.vet_ddl(tag, text_of, own_log, traits.derives);
    IF (CASE tag WHEN 'CREATE TABLE' THEN quorate.mentions(text_of, 'like')
                 ELSE made.indexes IS NOT NULL OR tag = 'ALTER TABLE' AND (quorate.mentions(text_of, 'attach') OR quorate.mentions(text_of, 'unique')
                                                                          OR quorate.mentions(text_of, 'primary') OR quorate.mentions(text_of, 'exclude')) END) THEN
        IF made.indexes IS NOT NULL OR quorate.says(text_of, '[(,]\s*like\M|\m(?:attach|unique|primary|exclude)\M') THEN
            PERFORM quorate.refuse_unsent(tag, caller, text_of, made.tables, made.indexes);
        END IF;
    END IF;
    IF own_log IS NOT NULL THEN
        PERFORM quorate.send_own(tag, caller, own_log, names, made.objects);
        RETURN;
    END IF;

    IF tag LIKE 'DROP %' AND tag <> 'DROP OWNED' THEN
        text_of := quorate.exact_drop(tag, text_of, names, made.temps);
    ELSIF tag LIKE 'ALTER %' AND (tag = 'ALTER PUBLICATION'
                                  OR quorate.mentions(text_of, 'rename') OR quorate.mentions(text_of, 'schema') OR quorate.mentions(text_of, 'attribute')) THEN
        -- classify_ddl goes by the schema. What has none, or has just left it, is Quorate's if it is hidden in plpgsql.
        PERFORM quorate.refuse_ours() FROM pg_event_trigger_ddl_commands() c WHERE c.objid >= 16384 AND EXISTS (
            SELECT FROM pg_depend d JOIN pg_extension x ON x.tableoid = d.refclassid AND x.oid = d.refobjid
             WHERE d.classid = c.classid AND d.objid = c.objid AND d.deptype IN ('e', 'i') AND x.extname = 'plpgsql' OFFSET 0);
        PERFORM quorate.await_writers(tag, text_of);
    END IF;
    IF tag IN ('ALTER TABLE', 'ALTER FOREIGN TABLE', 'CREATE VIEW') AND (quorate.mentions(text_of, 'add') OR quorate.mentions(text_of, 'replace')) THEN
        PERFORM quorate.await_widened();
    ELSIF tag = 'CREATE INDEX' AND current_setting('quorate.overtaken', true) = 'true' THEN
        PERFORM set_config('quorate.overtaken', '', true);
        SELECT b.caller, b.statement INTO caller, text_of FROM quorate.as_built(caller, text_of) b;
    ELSIF tag = 'CREATE INDEX' AND strpos(lower(text_of COLLATE "C"), 'concurrently') > 0 AND quorate.may_read_clock(text_of) THEN -- an earlier transaction has read it
        SELECT b.caller, b.statement INTO caller, text_of FROM quorate.as_built(caller, text_of) b;
    END IF;
    IF pg_relation_size('quorate.freed_name') > 0 THEN
        PERFORM quorate.await_namesakes(tag, text_of);
    END IF;
    PERFORM quorate.lock_role_names(text_of, caller->>'role');
    IF quorate.keeps_snapshot() THEN
        described := quorate.check_old_snapshot(tag, text_of, made.tables, rewritten);
    END IF;
    text_of := quorate.portable_statement(tag, caller, text_of, made.tables);
    collected := quorate.command_effects(tag, caller, made.tables, rewritten, text_of);
    IF collected.text_of IS NULL THEN
        IF tag IN ('ALTER EXTENSION', 'IMPORT FOREIGN SCHEMA') THEN
            RETURN; -- the extension was up to date, or the schema had no such tables
        END IF;
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate this %s: it cannot be rebuilt from the catalogs', tag),
            HINT = 'Run the command by itself, in a transaction that is READ COMMITTED.';
    END IF;
    PERFORM quorate.emit_ddl(tag, caller, collected.text_of, made.objects, made.tables, traits.virtual, collected.effects, collected.refills);
    PERFORM quorate.send_facts(tag), quorate.note_footprint(tag, caller, collected.text_of, described);
END $ddl_end$;
