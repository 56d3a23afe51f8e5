-- This file runs a command of the log with the role and the settings of its client.

-- replay runs a command of the log as the leader's session ran it: as the same role and
-- under the same settings. It returns false if this region has no such role. The leader
-- has already checked what the role may do, so replay lends it any missing right, in
-- this transaction and for this command only. check_function_bodies is off for the same
-- reason: a body may name objects that only the leader's session had.
CREATE OR REPLACE FUNCTION quorate.replay(role text, superuser boolean, settings jsonb, statement text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    path     text := coalesce(settings->>'search_path', '"$user", public');
    silenced jsonb := quorate.silence_event_triggers();
    runner   CONSTANT oid := 'quorate.run(text,text)'::regprocedure;
    our_own  oid;
    runs_as  oid;
    is_super boolean;
    changed  jsonb := '{}';
    item     record;
    marks    jsonb;
    borrowed pg_type[];
BEGIN
    SELECT r.oid, r.rolsuper INTO runs_as, is_super FROM pg_roles r WHERE r.rolname = role;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    IF superuser AND NOT is_super THEN
        UPDATE pg_authid SET rolsuper = true WHERE oid = runs_as;
    END IF;
    FOR item IN SELECT s.key, s.value, current_setting(s.key, true) AS before FROM jsonb_each_text(settings || '{"check_function_bodies": "off"}') s
                 WHERE s.key NOT IN ('search_path', 'quorate.sequences', 'quorate.clock') AND (s.value = current_setting(s.key, true)) IS NOT TRUE LOOP
        BEGIN
            PERFORM set_config(item.key, item.value, true);
            changed := changed || jsonb_build_object(item.key, coalesce(item.before, ''));
        EXCEPTION WHEN OTHERS THEN
            -- The command runs without settings that this version lacks, and without
            -- locales, tablespaces and access methods that this server lacks. But without its time zone a
            -- change of type would convert rows to other times.
            IF item.key = 'TimeZone' AND EXISTS (SELECT FROM quorate.subcommands(statement) s WHERE s.subcommand ~ '^alter .* type .*(?:time|date)') THEN
                RAISE;
            END IF;
            RAISE LOG 'replay continues without % = %: %', item.key, item.value, SQLERRM;
        END;
    END LOOP;

    IF settings ? 'quorate.sequences' THEN
        marks := quorate.suspend_marks((settings->>'quorate.sequences')::jsonb);
    END IF;
    IF settings ? 'quorate.clock' THEN
        borrowed := quorate.borrow_clock(settings->>'quorate.clock');
    END IF;
    IF superuser OR is_super THEN
        SELECT p.proowner INTO our_own FROM pg_proc p WHERE p.oid = runner;
        IF runs_as = our_own THEN -- An update that changes nothing would hold up the replay of other logs.
            PERFORM quorate.run(path, statement);
        ELSE
            UPDATE pg_proc SET proowner = runs_as WHERE oid = runner;
            PERFORM quorate.run(path, statement);
            UPDATE pg_proc SET proowner = our_own WHERE oid = runner;
        END IF;
    ELSE
        PERFORM quorate.run_with_loans(runs_as, path, statement, NULL);
        PERFORM quorate.end_confinement();
    END IF;
    IF borrowed IS NOT NULL THEN
        PERFORM quorate.return_clock(borrowed);
    END IF;
    IF marks <> '[]' THEN
        PERFORM quorate.resume_marks(marks);
    END IF;

    PERFORM set_config(c.key, c.value, true) FROM jsonb_each_text(changed) c;
    IF superuser AND NOT is_super THEN
        UPDATE pg_authid SET rolsuper = false WHERE oid = runs_as;
    END IF;
    IF marks IS NOT NULL THEN
        PERFORM quorate.follow_sequences((settings->>'quorate.sequences')::jsonb);
    END IF;
    PERFORM quorate.wake_event_triggers(silenced);
    RETURN true;
END $$;

-- replay_own is replay for the log of a shard beside main. The role that ran the command may
-- not exist here, or no longer, because roles are in main's log. The command does not need
-- it: an index belongs to the owner of its table. owned names the table if the command may
-- run code of that owner.
CREATE OR REPLACE FUNCTION quorate.replay_own(owned text, settings jsonb, statement text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    role oid := coalesce((SELECT c.relowner FROM pg_class c WHERE c.oid = to_regclass(nullif(owned, ''))),
                         (SELECT p.proowner FROM pg_proc p WHERE p.oid = 'quorate.run(text,text)'::regprocedure));
BEGIN
    IF EXISTS (SELECT FROM pg_tablespace t WHERE t.spcname = settings->>'default_tablespace' AND NOT has_tablespace_privilege(role, t.oid, 'CREATE')) THEN
        settings := settings || '{"default_tablespace": ""}';
    END IF;
    RETURN quorate.replay(pg_get_userbyid(role), false, settings, statement);
END $$;

-- run runs the command of a superuser, who owns this function meanwhile and therefore
-- what the command creates. Those of ordinary roles are confined.
CREATE OR REPLACE FUNCTION quorate.run(path text, statement text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('search_path', path, true);
    EXECUTE statement;
END $$;

-- run_with_loans runs a statement confined to the role's rights, and lends the role each
-- right that it misses when the server refuses the statement: the leader has already
-- checked what the role may do. It does not lend if code that the statement calls raised
-- the refusal, because such code could then obtain any right by asking for it.
CREATE OR REPLACE FUNCTION quorate.run_with_loans(role oid, path text, statement text, rows bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    lacks   text[];
    context text;
    loan    text;
    repay   text[] := '{}';
    here    text := 'PL/pgSQL function quorate_fence.run_task(jsonb) line ';
    quoted  text := 'SQL statement "' || statement || E'"\n';
BEGIN
    FOR attempt IN 1..10 LOOP
        BEGIN
            PERFORM quorate.confine(role, path, statement, rows);
            EXIT;
        EXCEPTION WHEN insufficient_privilege THEN
            GET STACKED DIAGNOSTICS context = PG_EXCEPTION_CONTEXT;
            lacks := coalesce(regexp_match(SQLERRM, '^permission denied for (schema|database|table|function) (.*)$'),
                              regexp_match(SQLERRM, '^query would be affected by (row-level security) policy for table "(.*)"$'));
            IF starts_with(context, quoted) THEN
                context := substr(context, length(quoted) + 1);
            END IF;
            context := replace(context, '"', ''); -- of quote_all_identifiers
            -- The statement's code may call run_task too, which then has two lines.
            IF attempt = 10 OR lacks IS NULL OR NOT starts_with(context, here) OR strpos(substr(context, 2), here) > 0 THEN
                RAISE;
            END IF;
        END;
        repay := quorate.lend(role, lacks[1], lacks[2]) || repay;
    END LOOP;
    FOREACH loan IN ARRAY repay LOOP
        EXECUTE loan;
    END LOOP;
END $$;

-- acl_constant returns an ACL as an expression. The literal '{}' has no dimension, and the server fails
-- on such an ACL whenever it checks a right. The default ACL of a column is empty, and has one.
CREATE OR REPLACE FUNCTION quorate.acl_constant(acl aclitem[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN cardinality(acl) = 0 THEN 'acldefault(''c'', 0)' ELSE quote_nullable(acl) END
$$;

-- lend gives a role a right that it misses, and returns the statements that take it
-- back. Objects are named without their schema, as in the server's messages, so there
-- may be several. Of tables it lends only the role's own.
CREATE OR REPLACE FUNCTION quorate.lend(role oid, kind text, object text) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    repay text[];
BEGIN
    CASE kind
    WHEN 'schema' THEN
        SELECT array_agg(format('UPDATE pg_namespace SET nspacl = %s WHERE oid = %s', quorate.acl_constant(n.nspacl), n.oid)) INTO repay FROM pg_namespace n WHERE n.nspname = object;
        UPDATE pg_namespace n SET nspacl = coalesce(n.nspacl, acldefault('n', n.nspowner))
            || ARRAY[makeaclitem(role, n.nspowner, 'CREATE', false), makeaclitem(role, n.nspowner, 'USAGE', false)] WHERE n.nspname = object;
    WHEN 'database' THEN
        SELECT array_agg(format('UPDATE pg_database SET datacl = %s WHERE oid = %s', quorate.acl_constant(d.datacl), d.oid)) INTO repay FROM pg_database d WHERE d.datname = current_database();
        UPDATE pg_database d SET datacl = coalesce(d.datacl, acldefault('d', d.datdba)) || makeaclitem(role, d.datdba, 'CREATE', false)
         WHERE d.datname = current_database();
    WHEN 'function' THEN
        SELECT array_agg(format('UPDATE pg_proc SET proacl = %s WHERE oid = %s', quorate.acl_constant(p.proacl), p.oid)) INTO repay
          FROM pg_proc p JOIN pg_roles r ON r.oid = p.proowner WHERE p.proname = object AND NOT r.rolsuper;
        UPDATE pg_proc p SET proacl = coalesce(p.proacl, acldefault('f', p.proowner)) || makeaclitem(role, p.proowner, 'EXECUTE', false)
          FROM pg_roles r WHERE r.oid = p.proowner AND p.proname = object AND NOT r.rolsuper;
    ELSE
        SELECT array_agg(format('UPDATE pg_class SET relacl = %s, relforcerowsecurity = %L WHERE oid = %s', quorate.acl_constant(c.relacl), c.relforcerowsecurity, c.oid)) INTO repay
          FROM pg_class c WHERE c.relname = object AND c.relowner = role AND c.relkind IN ('r', 'p', 'm');
        UPDATE pg_class c SET relacl = NULL, relforcerowsecurity = false WHERE c.relname = object AND c.relowner = role AND c.relkind IN ('r', 'p', 'm');
    END CASE;
    RETURN coalesce(repay, '{}');
END $$;

-- silence_event_triggers keeps the application's event triggers from firing until
-- wake_event_triggers, in this transaction only: the log already holds what they did on
-- the leader. session_replication_role = replica would still fire those that are ENABLE
-- ALWAYS or ENABLE REPLICA.
CREATE OR REPLACE FUNCTION quorate.silence_event_triggers() RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    loud jsonb := (SELECT jsonb_object_agg(e.oid, e.evtenabled) FROM pg_event_trigger e
                    WHERE e.evtenabled IN ('A', 'R') AND e.evtname <> '~quorate_number_types'
                      AND (SELECT p.pronamespace FROM pg_proc p WHERE p.oid = e.evtfoid) <> 'quorate_fence'::regnamespace);
BEGIN
    IF loud IS NOT NULL THEN
        UPDATE pg_event_trigger SET evtenabled = 'D' WHERE loud ? oid::text;
    END IF;
    RETURN loud;
END $$;

CREATE OR REPLACE FUNCTION quorate.wake_event_triggers(silenced jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF silenced IS NOT NULL THEN
        UPDATE pg_event_trigger SET evtenabled = (silenced->>oid::text)::"char" WHERE silenced ? oid::text;
    END IF;
END $$;
