-- Neither triggers nor event triggers see the built-in functions that write large objects, logical messages and replication
-- origins, nor setval. And inet_client_addr describes the sidecar's connection, pg_xact_status another transaction, and pg_is_in_recovery a primary.
-- PostgreSQL finds a built-in function by its oid, whatever the
-- catalog says of it, while clients look it up by name. So each gives its name to a wrapper, which runs as the caller and calls
-- it as quorate_NAME. A dump contains neither.

-- Clients of the fast path keep the oid of a function, also when their session moves, so a wrapper has the same in every
-- region: 16350 plus its number, which may be from -30 to 33. initdb stays far below that, and other objects begin at 16384.
--
-- In a body, ORIGINAL stands for the call of the built-in function. The wrappers of large objects have SQL bodies, which store
-- its oid, so that no role needs to know it by name: see hide_originals. The others are in PL/pgSQL.
--
-- A wrapper that the last release lacks must wait for the newest log level, because that release would not remove it: see wrap_at_level.
CREATE OR REPLACE FUNCTION quorate.wrappers() RETURNS TABLE (wrapper oid, name text, arguments text, body text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $list$
    WITH shared AS (SELECT
        'SELECT made FROM ORIGINAL made, quorate.large_object_created(made);' AS creates,
        'SELECT ORIGINAL; SELECT quorate.large_object_truncated(quorate.large_object_of($1), $2); SELECT 0;' AS truncates,
        'IF $1 AND NOT starts_with($2, ''quorate.'') AND $2 <> ''traceparent'' THEN PERFORM quorate.keep_messages(octet_length($2) + octet_length($3)); '
            'ELSIF NOT $1 THEN PERFORM quorate.check_loose_message(); '
            'ELSIF $2 <> ''traceparent'' AND split_part($2, ''.'', 2) NOT IN (''ddl'', ''generated'', ''local'', ''tag'') THEN '
            'RAISE reserved_name USING MESSAGE = format(''the prefix "%s" is reserved: Quorate would not replicate this message'', $2), '
            'HINT = ''Choose a prefix that does not begin with "quorate.".''; END IF; result := ORIGINAL; '
            -- Decoding gives a message the position of the next record. So it may send a row of another subtransaction first, or
            -- discard the message with that row. The padding takes the message's place in both cases.
            'IF $1 AND NOT starts_with($2, ''quorate.local'') THEN PERFORM quorate_pg_logical_emit_message(true, ''quorate.local.padding'', substr($3, 1, 0)); END IF; '
            'RETURN result;' AS emits,
        'IF quorate.is_sidecar() THEN RETURN ORIGINAL; END IF; PERFORM quorate.enter_sequence($1); result := ORIGINAL; PERFORM quorate.send_sequence($1); RETURN result;' AS sets,
        CASE WHEN current_setting('server_version_num')::integer >= 170000 THEN ', boolean' ELSE '' END AS flush)
    SELECT (16350 + l.number)::oid, l.name, l.arguments,
           concat('BEGIN ATOMIC ', CASE WHEN l.writes THEN format('SELECT quorate.enter_large_objects(%L); ', l.name) END, l.body, ' END')
      FROM shared, LATERAL (VALUES
        (0, 'lo_creat', 'integer', true, creates),
        (1, 'lo_create', 'oid', true, creates),
        (2, 'lo_from_bytea', 'oid, bytea', true, creates),
        (3, 'lo_import', 'text', true, creates),
        (4, 'lo_import', 'text, oid', true, creates),
        (5, 'lo_open', 'oid, integer', false, 'SELECT descriptor FROM ORIGINAL descriptor, '
            'LATERAL (SELECT CASE WHEN $2 & 131072 <> 0 THEN quorate.large_object_opened(descriptor, $1) END OFFSET 0) noted;'), -- INV_WRITE
        (6, 'lowrite', 'integer, bytea', true, 'SELECT bytes FROM ORIGINAL bytes, quorate.large_object_written(quorate.large_object_of($1), lo_tell64($1) - bytes, bytes);'),
        (7, 'lo_put', 'oid, bigint, bytea', true, 'SELECT ORIGINAL; SELECT quorate.large_object_written($1, $2, octet_length($3));'),
        (8, 'lo_truncate', 'integer, integer', true, truncates),
        (9, 'lo_truncate64', 'integer, bigint', true, truncates),
        (10, 'lo_unlink', 'oid', false, 'SELECT quorate.large_object_goes($1); SELECT ORIGINAL; SELECT quorate.large_object_unlinked($1); SELECT 1;')
      ) l (number, name, arguments, writes, body)
    UNION ALL
    SELECT (16350 + w.number)::oid, w.name, w.arguments, w.body
      FROM shared, LATERAL (VALUES
        (11, 'pg_logical_emit_message', 'boolean, text, text' || flush, emits),
        (12, 'pg_logical_emit_message', 'boolean, text, bytea' || flush, emits),
        (24, 'inet_client_addr', '',
            'IF current_setting(''quorate.unmutes'', true) IS NULL THEN RETURN ORIGINAL; END IF; RETURN quorate.gateway_client_addr();'),
        (25, 'setval', 'regclass, bigint', sets),
        (26, 'setval', 'regclass, bigint, boolean', sets)
      ) w (number, name, arguments, body)
    UNION ALL
    SELECT (16350 + c.number)::oid, c.name, '',
           format('IF quorate.is_sidecar() THEN RETURN ORIGINAL; END IF; RETURN coalesce(quorate.follower_snapshot(%L)::text::%s, ORIGINAL);', c.name, c.result)
      FROM (VALUES (31, 'pg_current_snapshot', 'pg_snapshot'), (32, 'txid_current_snapshot', 'txid_snapshot')) c (number, name, result)
    UNION ALL
    SELECT (16350 + s.number)::oid, s.name, s.arguments, format('IF NOT quorate.is_sidecar() THEN PERFORM quorate.require_own_id(%s, %L); END IF; %s', s.id, s.name, s.answer)
      FROM (VALUES
        (27, 'pg_xact_status', 'xid8', 'least($1::text::numeric, 9e18)::bigint', 'RETURN ORIGINAL;'),
        (28, 'txid_status', 'bigint', '$1', 'RETURN ORIGINAL;'),
        (29, 'pg_xact_commit_timestamp', 'xid', 'quorate.whole_id($1)', 'RETURN ORIGINAL;'),
        (30, 'pg_xact_commit_timestamp_origin', 'xid', 'quorate.whole_id($1)', 'SELECT * INTO "timestamp", roident FROM ORIGINAL;')
      ) s (number, name, arguments, id, answer)
    UNION ALL
    SELECT (16350 + r.number)::oid, r.name, '', format('IF current_setting(''quorate.unmutes'', true) IS NOT NULL THEN '
               'IF quorate.followed_shard() IS NOT NULL THEN %s END IF; END IF; RETURN ORIGINAL;', replace(r.answer, 'REFUSE', format('PERFORM quorate.refuse_position(%L)', r.name)))
      FROM (VALUES
        (-1, 'pg_is_in_recovery', 'RETURN true;'),
        (-2, 'pg_current_wal_lsn', 'REFUSE;'),
        (-3, 'pg_current_wal_insert_lsn', 'REFUSE;'),
        (-4, 'pg_current_wal_flush_lsn', 'REFUSE;'),
        (-5, 'pg_last_wal_receive_lsn', 'RETURN NULL;'),
        -- A monitor then judges the lag by the next function. Other programs may take null for the position 0.
        (-6, 'pg_last_wal_replay_lsn', 'IF pg_has_role(''pg_monitor'', ''USAGE'') THEN RETURN NULL; END IF; REFUSE;'),
        (-7, 'pg_last_xact_replay_timestamp', 'RETURN quorate.replayed_until(quorate.followed_shard());'),
        (-8, 'pg_is_wal_replay_paused', 'RETURN false;'),
        (-9, 'pg_get_wal_replay_pause_state', 'RETURN ''not paused'';')
      ) r (number, name, answer)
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

-- wrapped_builtins lists the wrappers that are in place, each with its built-in function.
CREATE OR REPLACE VIEW quorate.wrapped_builtins AS
    SELECT w.oid AS wrapper, o.oid AS original, w.proname AS name
      FROM pg_catalog.pg_proc w JOIN pg_catalog.pg_proc o ON o.proname = ('quorate_' || w.proname)::name AND o.proargtypes = w.proargtypes AND o.oid < 16320
     WHERE w.oid BETWEEN 16320 AND 16383;

-- rebind_calls makes each stored call of one of some functions a call of the one at the same place in another list. It
-- changes the stored expressions, because the commands that define them again would read whole tables, and a materialized view has
-- none. Quorate's own objects keep their calls of the built-in functions.
CREATE OR REPLACE FUNCTION quorate.rebind_calls(sources oid[], targets oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    pattern CONSTANT text := ':funcid (' || array_to_string(sources, '|') || ') ';
    ours    CONSTANT oid[] := ARRAY(SELECT n.oid FROM pg_namespace n WHERE n.nspname IN ('quorate', 'quorate_fence') AND sources[1] < 16320);
    place   record;
    object  oid;
    holder  regclass; -- the object's relation, if it has one
    lasting boolean;
    source  oid;
    target  oid;
BEGIN
    FOR place IN SELECT * FROM (VALUES
            ('pg_attrdef', 'adbin', 'adrelid', 'true'),
            ('pg_constraint', 'conbin', 'conrelid', 'true'),
            ('pg_policy', 'polqual', 'polrelid', 'true'),
            ('pg_policy', 'polwithcheck', 'polrelid', 'true'),
            ('pg_proc', 'proargdefaults', '0', 'true'),
            ('pg_proc', 'prosqlbody', '0', 'pronamespace <> ALL ($4)'),
            ('pg_rewrite', 'ev_action', 'ev_class', 'true'),
            ('pg_rewrite', 'ev_qual', 'ev_class', 'true'),
            ('pg_statistic_ext', 'stxexprs', 'stxrelid', 'true'),
            ('pg_trigger', 'tgqual', 'tgrelid', 'tgfoid NOT IN (SELECT p.oid FROM pg_proc p WHERE p.pronamespace = ANY ($4))'),
            ('pg_type', 'typdefaultbin', '0', 'true')) p (catalog, tree, relation, condition) LOOP
        FOR object, holder, lasting, source, target IN EXECUTE format($find$
                SELECT o.oid, c.oid, c.relpersistence <> 't', f.source, f.target
                  FROM (SELECT oid, %2$I::text AS tree, %3$s::oid AS relation FROM %1$I
                         WHERE (oid >= 16384 OR %3$s = 'pg_replication_origin_status'::regclass) AND %4$s OFFSET 0) o
                  JOIN unnest($2, $3) f (source, target) ON strpos(o.tree, format(':funcid %%s ', f.source)) > 0
                  LEFT JOIN pg_class c ON c.oid = o.relation
                 WHERE o.tree ~ $1 ORDER BY c.oid$find$, place.catalog, place.tree, place.relation, place.condition)
            USING pattern, sources, targets, ours LOOP
            -- No session may be using the old expression. Unlike LOCK, this locks any kind of relation, and no other.
            IF lasting THEN
                EXECUTE format('ALTER TABLE %s OWNER TO %s', holder, (SELECT c.relowner::regrole FROM pg_class c WHERE c.oid = holder));
            END IF;
            EXECUTE format('UPDATE %I SET %2$I = quorate.node_tree(replace(%2$I::text, $2, $3)) WHERE oid = $1', place.catalog, place.tree)
              USING object, format(':funcid %s ', source), format(':funcid %s ', target);
            UPDATE pg_class c SET relname = c.relname WHERE c.oid = holder; -- makes all sessions read it again
            DELETE FROM pg_depend d WHERE d.classid = place.catalog::regclass AND d.objid = object
               AND d.refclassid = 'pg_proc'::regclass AND d.refobjid IN (source, target);
            INSERT INTO pg_depend SELECT place.catalog::regclass, object, 0, 'pg_proc'::regclass, target, 0, 'n' WHERE target >= 16320;
        END LOOP;
    END LOOP;
    -- No plan depends on a built-in function. This makes all sessions forget theirs.
    UPDATE pg_namespace SET nspname = nspname WHERE nspname = 'pg_catalog';
END $$;

-- hide_originals moves the built-in functions that write large objects into a schema on which no role has USAGE, or back. A wrapper
-- runs as its caller, so each role that may call it may also execute the original, and would write past the log. But to name
-- a function, or to call it by the fast path, takes that privilege. The schema cannot be dropped, because these functions cannot.
CREATE OR REPLACE FUNCTION quorate.hide_originals(hide boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hideout oid := to_regnamespace('pg_quorate_builtins');
BEGIN
    IF hide AND hideout IS NULL THEN
        INSERT INTO pg_namespace (oid, nspname, nspowner) VALUES (pg_nextoid('pg_namespace', 'oid', 'pg_namespace_oid_index'), 'pg_quorate_builtins', 10)
            RETURNING oid INTO hideout;
        UPDATE pg_proc p SET pronamespace = hideout FROM quorate.wrapped_builtins b WHERE p.oid = b.original AND b.name ^@ 'lo';
        INSERT INTO pg_depend SELECT p.tableoid, p.oid, 0, 'pg_namespace'::regclass, hideout, 0, 'n' FROM pg_proc p WHERE p.pronamespace = hideout;
    ELSIF NOT hide AND hideout IS NOT NULL THEN
        UPDATE pg_proc SET pronamespace = 'pg_catalog'::regnamespace WHERE pronamespace = hideout AND oid < 16320;
        DELETE FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = hideout AND objid < 16320;
        DROP SCHEMA pg_quorate_builtins;
    END IF;
END $$;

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
    FOR f IN SELECT b.original AS oid, w.proacl FROM quorate.wrapped_builtins b JOIN pg_proc w ON w.oid = b.wrapper
              WHERE w.proacl::text IS DISTINCT FROM (SELECT i.initprivs::text FROM pg_init_privs i WHERE i.classoid = 'pg_proc'::regclass AND i.objoid = b.original) LOOP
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

-- bypass_wrappers makes the functions of originals.sql call the built-in ones by the names that these have now. It only reads if they do.
CREATE OR REPLACE FUNCTION quorate.bypass_wrappers() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f record;
BEGIN
    FOR f IN SELECT p.oid, due.body FROM pg_proc p, regexp_match(p.prosrc, '^SELECT pg_catalog[.](?:quorate_)?([a-z_]+)(.*)') called,
                    concat('SELECT pg_catalog.', coalesce((SELECT o.proname FROM pg_proc o WHERE o.proname = ('quorate_' || called[1])::name AND o.oid < 16320 LIMIT 1), called[1]),
                           called[2]) due (body)
              WHERE p.proname IN ('set_progress', 'own_progress', 'setval', 'own_snapshot', 'xact_status', 'wal_insert_lsn') AND p.pronamespace = 'quorate'::regnamespace AND p.prosrc <> due.body LOOP
        UPDATE pg_proc SET prosrc = f.body WHERE oid = f.oid;
    END LOOP;
END $$;

-- wrapper_definition returns the command that creates a wrapper. That has the volatility and the parallel safety of the built-in function,
-- unless only the wrapper writes tables. Those of origins run as their owner: the privilege to call the wrapper is all that a client needs.
CREATE OR REPLACE FUNCTION quorate.wrapper_definition(original oid, name text, body text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat_ws(' ', format('CREATE FUNCTION pg_catalog.%I(%s) RETURNS %s', name, pg_get_function_arguments(p.oid), result),
               CASE p.provolatile WHEN 'i' THEN 'IMMUTABLE' WHEN 's' THEN 'STABLE' END,
               CASE WHEN name ^@ 'pg_replication_origin_xact' THEN NULL WHEN p.proparallel = 's' THEN 'PARALLEL SAFE' WHEN p.proparallel = 'r' THEN 'PARALLEL RESTRICTED' END,
               CASE WHEN p.proisstrict THEN 'STRICT' END, CASE WHEN name LIKE '%origin%' THEN 'SECURITY DEFINER' END,
               CASE WHEN body ^@ 'BEGIN ATOMIC' THEN code
                    ELSE format('LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS %L',
                                format('%s BEGIN %s END', CASE WHEN body ~ 'result :=' THEN format('DECLARE result %s;', result) END, code)) END)
      FROM pg_proc p, pg_get_function_result(p.oid) result,
           replace(body, 'ORIGINAL', format('%I(%s)', 'quorate_' || name, (SELECT string_agg('$' || n, ', ') FROM generate_series(1, p.pronargs) n))) code
     WHERE p.oid = original
$$;

-- wrap_builtins puts the wrappers in place, unless they are there.
CREATE OR REPLACE FUNCTION quorate.wrap_builtins() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f       record;
    made    oid;
    changed boolean := false;
BEGIN
    FOR f IN SELECT w.*, p.oid FROM quorate.wrappers() w JOIN pg_proc p ON p.oid = to_regprocedure(format('pg_catalog.%I(%s)', w.name, w.arguments)) WHERE p.oid < 16320 LOOP
        EXECUTE format('ALTER FUNCTION pg_catalog.%I(%s) RENAME TO %I', f.name, f.arguments, 'quorate_' || f.name);
        EXECUTE quorate.wrapper_definition(f.oid, f.name, f.body);
        made := to_regprocedure(format('pg_catalog.%I(%s)', f.name, f.arguments));
        UPDATE pg_proc SET oid = f.wrapper, proowner = 10 WHERE oid = made;
        UPDATE pg_depend SET objid = f.wrapper WHERE classid = 'pg_proc'::regclass AND objid = made;
        DELETE FROM pg_shdepend WHERE classid = 'pg_proc'::regclass AND objid = made AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
        PERFORM quorate.move_privileges(f.oid, f.wrapper);
        changed := true;
    END LOOP;
    IF changed THEN
        PERFORM quorate.hide_originals(true);
        PERFORM quorate.rebind_calls(array_agg(b.original), array_agg(b.wrapper)) FROM quorate.wrapped_builtins b;
    END IF;
    PERFORM quorate.align_wrapped(), quorate.bypass_wrappers();
END $$;

-- unwrap_builtins removes the wrappers, also those of earlier versions, which refused and had any oid.
CREATE OR REPLACE FUNCTION quorate.unwrap_builtins() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    pairs quorate.wrapped_builtins[];
    f     record;
BEGIN
    PERFORM quorate.hide_originals(false);
    pairs := ARRAY(SELECT (w.oid, o.oid, w.proname)::quorate.wrapped_builtins FROM pg_proc o
                           JOIN pg_proc w ON w.proname = substr(o.proname, 9)::name AND w.proargtypes = o.proargtypes AND w.pronamespace = o.pronamespace
                          WHERE o.oid < 16320 AND starts_with(o.proname, 'quorate_'));
    PERFORM quorate.rebind_calls(array_agg(b.wrapper), array_agg(b.original)) FROM unnest(pairs) b HAVING count(*) > 0;
    FOR f IN SELECT * FROM unnest(pairs) LOOP
        IF f.wrapper < 16384 THEN
            PERFORM quorate.move_privileges(f.wrapper, f.original);
        END IF;
        EXECUTE format('DROP FUNCTION %s', f.wrapper::regprocedure);
        UPDATE pg_proc SET proname = f.name WHERE oid = f.original;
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

-- The wrappers may be those of another version. wrapping.sql creates the present ones.
SELECT quorate.unwrap_builtins();
