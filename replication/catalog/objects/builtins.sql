-- Neither triggers nor event triggers see the built-in functions that write large objects,
-- logical messages and replication origins. PostgreSQL finds a built-in function by its oid, whatever the catalog says
-- of it, while clients look it up by name. So each gives its name to a wrapper, which runs as
-- the caller and calls it as quorate_NAME. A dump contains neither.

-- Clients of the fast path keep the oid of a function, also when their session moves, so a
-- wrapper has the same in every region: 16350 plus its number. initdb stays far below that, and
-- other objects begin at 16384. In a body, ORIGINAL stands for the call of the built-in function.
CREATE OR REPLACE FUNCTION quorate.wrappers() RETURNS TABLE (wrapper oid, name text, arguments text, body text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $list$
    WITH shared AS (SELECT
        'result := ORIGINAL; PERFORM quorate.large_object_created(result); RETURN result;' AS creates,
        'result := ORIGINAL; PERFORM quorate.large_object_truncated(quorate.large_object_of($1), $2); RETURN result;' AS truncates,
        'IF $1 AND NOT starts_with($2, ''quorate.'') AND $2 <> ''traceparent'' THEN PERFORM quorate.keep_messages(octet_length($2) + octet_length($3)); '
            'ELSIF NOT $1 THEN PERFORM quorate.check_loose_message(); '
            'ELSIF $2 <> ''traceparent'' AND split_part($2, ''.'', 2) NOT IN (''ddl'', ''generated'', ''local'', ''tag'') THEN '
            'RAISE reserved_name USING MESSAGE = format(''the prefix "%s" is reserved: Quorate would not replicate this message'', $2), '
            'HINT = ''Choose a prefix that does not begin with "quorate.".''; END IF; result := ORIGINAL; '
            -- Decoding gives a message the position of the next record. So it may send a row of another subtransaction first, or
            -- discard the message with that row. The padding takes the message's place in both cases.
            'IF $1 AND NOT starts_with($2, ''quorate.local'') THEN PERFORM quorate_pg_logical_emit_message(true, ''quorate.local.padding'', substr($3, 1, 0)); END IF; '
            'RETURN result;' AS emits,
        CASE WHEN current_setting('server_version_num')::integer >= 170000 THEN ', boolean' ELSE '' END AS flush)
    SELECT (16350 + w.number)::oid, w.name, w.arguments, CASE WHEN w.writes THEN format('PERFORM quorate.enter_large_objects(%L); ', w.name) ELSE '' END || w.body
      FROM shared, LATERAL (VALUES
        (0, 'lo_creat', 'integer', true, creates),
        (1, 'lo_create', 'oid', true, creates),
        (2, 'lo_from_bytea', 'oid, bytea', true, creates),
        (3, 'lo_import', 'text', true, creates),
        (4, 'lo_import', 'text, oid', true, creates),
        (5, 'lo_open', 'oid, integer', false, 'result := ORIGINAL; IF $2 & 131072 <> 0 THEN PERFORM quorate.large_object_opened(result, $1); END IF; RETURN result;'), -- INV_WRITE
        (6, 'lowrite', 'integer, bytea', true, 'result := ORIGINAL; PERFORM quorate.large_object_written(quorate.large_object_of($1), lo_tell64($1) - result, result); RETURN result;'),
        (7, 'lo_put', 'oid, bigint, bytea', true, 'PERFORM ORIGINAL; PERFORM quorate.large_object_written($1, $2, octet_length($3));'),
        (8, 'lo_truncate', 'integer, integer', true, truncates),
        (9, 'lo_truncate64', 'integer, bigint', true, truncates),
        (10, 'lo_unlink', 'oid', false, 'PERFORM quorate.large_object_goes($1); result := ORIGINAL; PERFORM quorate.large_object_unlinked($1); RETURN result;'),
        (11, 'pg_logical_emit_message', 'boolean, text, text' || flush, false, emits),
        (12, 'pg_logical_emit_message', 'boolean, text, bytea' || flush, false, emits)) w (number, name, arguments, writes, body)
    UNION ALL
    SELECT (16350 + o.number)::oid, o.name, o.arguments, format('IF quorate.is_sidecar() THEN %1$s ORIGINAL; ELSE %1$s %2$s; END IF;', o.verb, o.call)
      FROM (VALUES
        (13, 'pg_replication_origin_create', 'text', 'RETURN', 'quorate.origin_create($1)'),
        (14, 'pg_replication_origin_drop', 'text', 'PERFORM', 'quorate.origin_drop($1)'),
        (15, 'pg_replication_origin_oid', 'text', 'RETURN', 'quorate.origin_oid($1)'),
        (16, 'pg_replication_origin_advance', 'text, pg_lsn', 'PERFORM', 'quorate.origin_advance($1, $2)'),
        (17, 'pg_replication_origin_progress', 'text, boolean', 'RETURN', 'quorate.origin_progress($1, $2)'),
        (18, 'pg_replication_origin_session_setup', 'text', 'PERFORM', 'quorate.origin_session_setup($1)'),
        (19, 'pg_replication_origin_session_reset', '', 'PERFORM', 'quorate.origin_xact_reset(), ORIGINAL'),
        (20, 'pg_replication_origin_session_progress', 'boolean', 'RETURN', 'quorate.reported_position(quorate.session_origin(), $1)'),
        (21, 'pg_replication_origin_xact_setup', 'pg_lsn, timestamptz', 'PERFORM', 'quorate.origin_xact_setup($1)'),
        (22, 'pg_replication_origin_xact_reset', '', 'PERFORM', 'quorate.origin_xact_reset()'),
        (23, 'pg_show_replication_origin_status', '', 'RETURN QUERY SELECT * FROM', 'quorate.origin_status()')) o (number, name, arguments, verb, call)
$list$;

-- callers_of returns the commands that define again what has stored a call of these functions
-- by oid: defaults, views, rules and SQL bodies. The commands name the functions.
CREATE OR REPLACE FUNCTION quorate.callers_of(functions oid[]) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH call AS (SELECT ':funcid (' || array_to_string(functions, '|') || ') ' AS pattern)
    SELECT ARRAY(
        SELECT format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', d.adrelid::regclass, a.attname, pg_get_expr(d.adbin, d.adrelid))
          FROM call, pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum JOIN pg_class c ON c.oid = d.adrelid
         WHERE d.adbin::text ~ pattern AND c.relpersistence <> 't'
        UNION ALL
        -- From PostgreSQL 16 on, CREATE RULE would leave a view with another text in dumps than CREATE VIEW does.
        SELECT CASE WHEN r.ev_type = '1' THEN format('CREATE OR REPLACE VIEW %s %s AS %s', c.oid::regclass, 'WITH (' || array_to_string(c.reloptions, ', ') || ')', pg_get_viewdef(c.oid))
                    ELSE regexp_replace(pg_get_ruledef(r.oid), '^CREATE', 'CREATE OR REPLACE') END
          FROM call, pg_rewrite r JOIN pg_class c ON c.oid = r.ev_class
         WHERE (r.oid >= 16384 OR c.oid = 'pg_replication_origin_status'::regclass) AND c.relkind <> 'm' AND c.relpersistence <> 't' AND r.ev_action::text ~ pattern
        UNION ALL
        SELECT pg_get_functiondef(p.oid) FROM call, pg_proc p WHERE p.oid >= 16384 AND p.prosqlbody::text ~ pattern)
$$;

-- move_privileges makes the privileges of one function those of another. A dump has them under
-- the name that clients use.
CREATE OR REPLACE FUNCTION quorate.move_privileges(source oid, target oid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_proc SET proacl = (SELECT s.proacl FROM pg_proc s WHERE s.oid = source) WHERE oid = target;
    DELETE FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass AND objoid = target;
    UPDATE pg_init_privs SET objoid = target WHERE classoid = 'pg_proc'::regclass AND objoid = source;
    UPDATE pg_shdepend SET objid = target WHERE classid = 'pg_proc'::regclass AND objid = source AND deptype = 'a'
       AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
$$;

-- align_wrapped runs after commands that may concern wrapped functions. Each gets the privileges
-- of its wrapper, as its initial ones, which no dump contains.
--
-- The trigger function of the extension lo unlinks large objects in C, past the wrapper. So it is
-- replaced by one that does the same in PL/pgSQL. The worker of a subscription of pglogical writes past the fence,
-- and keeps its position in C. So the function that creates one is replaced by a refusal.
CREATE OR REPLACE FUNCTION quorate.align_wrapped() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f record;
BEGIN
    FOR f IN SELECT o.oid, w.proacl FROM pg_proc w JOIN pg_proc o ON o.proname = ('quorate_' || w.proname)::name AND o.proargtypes = w.proargtypes AND o.pronamespace = w.pronamespace
              WHERE w.oid BETWEEN 16350 AND 16383
                AND w.proacl::text IS DISTINCT FROM (SELECT i.initprivs::text FROM pg_init_privs i WHERE i.classoid = 'pg_proc'::regclass AND i.objoid = o.oid) LOOP
        UPDATE pg_proc SET proacl = f.proacl WHERE oid = f.oid;
        DELETE FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass AND objoid = f.oid;
        INSERT INTO pg_init_privs SELECT f.oid, 'pg_proc'::regclass, 0, 'i', f.proacl WHERE f.proacl IS NOT NULL;
        UPDATE pg_proc SET proacl = proacl WHERE oid = to_regproc('quorate.may_tag'); -- makes all sessions forget its answer
    END LOOP;
    IF EXISTS (SELECT FROM pg_proc WHERE proname = 'create_subscription' AND prosrc = 'pglogical_create_subscription') THEN
        UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'plpgsql'), probin = NULL,
               prosrc = E'-- by Quorate\nBEGIN PERFORM quorate.refuse_subscription(''a subscription of pglogical''); RETURN NULL; END'
         WHERE proname = 'create_subscription' AND prosrc = 'pglogical_create_subscription';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_proc WHERE proname = 'lo_manage' AND probin IN ('$libdir/lo', 'lo')) THEN
        RETURN;
    END IF;
    UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'plpgsql'), probin = NULL, prosrc = $manage$-- by Quorate
DECLARE
    was pg_catalog.oid;
    stays pg_catalog.oid;
BEGIN
    EXECUTE pg_catalog.format('SELECT ($1).%1$I::pg_catalog.oid, ($2).%1$I::pg_catalog.oid', TG_ARGV[0]) INTO was, stays USING OLD, NEW;
    IF (was OPERATOR(pg_catalog.=) stays) IS NOT TRUE THEN
        PERFORM pg_catalog.lo_unlink(was);
    END IF;
    RETURN CASE WHEN TG_OP OPERATOR(pg_catalog.=) 'DELETE' THEN OLD ELSE NEW END;
END$manage$ WHERE proname = 'lo_manage' AND probin IN ('$libdir/lo', 'lo');
END $$;

-- bypass_wrappers makes the functions of position.sql call the built-in ones by the names that these have now.
CREATE OR REPLACE FUNCTION quorate.bypass_wrappers() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    prefix CONSTANT text := CASE WHEN to_regproc('quorate_pg_replication_origin_xact_setup') IS NULL THEN 'pg_catalog.pg_' ELSE 'pg_catalog.quorate_pg_' END;
    stale  CONSTANT oid[] := ARRAY(SELECT p.oid FROM pg_proc p
                                    WHERE p.oid IN (to_regproc('quorate.set_progress'), to_regproc('quorate.own_progress')) AND strpos(p.prosrc, prefix) = 0);
BEGIN
    IF stale <> '{}' THEN
        UPDATE pg_proc SET prosrc = regexp_replace(prosrc, 'pg_catalog[.](?:quorate_)?pg_', prefix) WHERE oid = ANY (stale);
    END IF;
END $$;

-- wrap_builtins puts the wrappers in place, unless they are there. Those of origins run as their owner: the privilege to call
-- the wrapper is all that a client needs.
CREATE OR REPLACE FUNCTION quorate.wrap_builtins() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $make$
DECLARE
    originals oid[];
    callers   text[];
    command   text;
    f         record;
    made      oid;
BEGIN
    originals := ARRAY(SELECT p.oid FROM quorate.wrappers() w JOIN pg_proc p ON p.oid = to_regprocedure(format('pg_catalog.%I(%s)', w.name, w.arguments)) WHERE p.oid < 16350);
    IF originals <> '{}' THEN
        callers := quorate.callers_of(originals);
        FOR f IN SELECT w.*, p.oid, p.pronargs, pg_get_function_result(p.oid) AS result, pg_get_function_arguments(p.oid) AS declared
                   FROM quorate.wrappers() w JOIN pg_proc p ON p.oid = to_regprocedure(format('pg_catalog.%I(%s)', w.name, w.arguments)) WHERE p.oid = ANY (originals) LOOP
            EXECUTE format('ALTER FUNCTION pg_catalog.%I(%s) RENAME TO %I', f.name, f.arguments, 'quorate_' || f.name);
            EXECUTE format('CREATE FUNCTION pg_catalog.%I(%s) RETURNS %s LANGUAGE plpgsql %s SET search_path = pg_catalog, pg_temp AS %L', f.name, f.declared, f.result,
                CASE WHEN f.name LIKE '%origin%' THEN 'STRICT SECURITY DEFINER' ELSE 'STRICT' END,
                format('%s BEGIN %s END', CASE WHEN f.body ~ 'result :=' THEN format('DECLARE result %s;', f.result) END, replace(f.body, 'ORIGINAL',
                    format('%I(%s)', 'quorate_' || f.name, (SELECT string_agg('$' || n, ', ') FROM generate_series(1, f.pronargs) n)))));
            made := to_regprocedure(format('pg_catalog.%I(%s)', f.name, f.arguments));
            UPDATE pg_proc SET oid = f.wrapper, proowner = 10 WHERE oid = made;
            UPDATE pg_depend SET objid = f.wrapper WHERE classid = 'pg_proc'::regclass AND objid = made;
            DELETE FROM pg_shdepend WHERE classid = 'pg_proc'::regclass AND objid = made AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
            PERFORM quorate.move_privileges(f.oid, f.wrapper);
        END LOOP;
        FOREACH command IN ARRAY callers LOOP
            EXECUTE command;
        END LOOP;
        -- No plan depends on a built-in function. This makes all sessions forget theirs.
        UPDATE pg_namespace SET nspname = nspname WHERE nspname = 'pg_catalog';
    END IF;
    PERFORM quorate.align_wrapped(), quorate.bypass_wrappers();
END $make$;

-- unwrap_builtins removes the wrappers, also those of earlier versions, which refused.
CREATE OR REPLACE FUNCTION quorate.unwrap_builtins() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wrappers oid[] := ARRAY(SELECT to_regprocedure(format('pg_catalog.%I(%s)', w.name, w.arguments)) FROM quorate.wrappers() w
                             WHERE to_regprocedure(format('pg_catalog.%I(%s)', 'quorate_' || w.name, w.arguments)) IS NOT NULL);
    callers  text[] := CASE WHEN wrappers <> '{}' THEN quorate.callers_of(wrappers) ELSE '{}' END;
    command  text;
    f        record;
BEGIN
    FOR f IN SELECT w.oid, w.proname, o.oid AS original FROM pg_proc w
               JOIN pg_proc o ON o.proname = ('quorate_' || w.proname)::name AND o.proargtypes = w.proargtypes AND o.pronamespace = w.pronamespace WHERE w.oid = ANY (wrappers) LOOP
        IF f.oid < 16384 THEN
            PERFORM quorate.move_privileges(f.oid, f.original);
        END IF;
        UPDATE pg_proc SET proname = 'quorate_wrapper_' || f.proname WHERE oid = f.oid;
        UPDATE pg_proc SET proname = f.proname WHERE oid = f.original;
    END LOOP;
    FOREACH command IN ARRAY callers || ARRAY(SELECT format('DROP FUNCTION %s', w::regprocedure) FROM unnest(wrappers) w) LOOP
        EXECUTE command;
    END LOOP;
    PERFORM quorate.bypass_wrappers();
    UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'c'), probin = '$libdir/lo', prosrc = 'lo_manage'
     WHERE proname = 'lo_manage' AND starts_with(prosrc, '-- by Quorate');
    UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'c'), probin = '$libdir/pglogical', prosrc = 'pglogical_create_subscription'
     WHERE proname = 'create_subscription' AND starts_with(prosrc, '-- by Quorate');
END $$;

-- wrap_at_level adds the wrappers that a raised log level allows, in this region alone.
CREATE OR REPLACE FUNCTION quorate.wrap_at_level() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET session_replication_role = replica AS $$
DECLARE
    silenced CONSTANT jsonb := quorate.silence_event_triggers();
BEGIN
    PERFORM quorate.wrap_builtins(), quorate.wake_event_triggers(silenced);
END $$;

-- Uninstall looks for this name, which the schema of every release has.
CREATE OR REPLACE FUNCTION quorate.allow_large_objects() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT quorate.unwrap_builtins() $$;

-- Also in a database that is about to be loaded: its defaults and views are to call the wrappers.
SELECT quorate.unwrap_builtins();
SELECT quorate.wrap_builtins();
