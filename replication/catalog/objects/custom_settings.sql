-- Every region computes index entries, generated columns and partition keys itself, in replay
-- and again when it is seeded. PostgreSQL trusts a function that is marked IMMUTABLE, also if it
-- reads a custom setting such as app.key. No other region has the writer's value, and a copy
-- could not tell which value each row was written with. So such a use is refused.

-- named_in returns the application's functions that a source text may call. It goes by names
-- alone, so it includes all overloads in all schemas. A view yields its rule, and a domain
-- itself, because a cast to it runs its checks. The casts keep the planner from reading all of the application's objects by their oids.
CREATE OR REPLACE FUNCTION quorate.named_in(source text) RETURNS TABLE (class oid, object oid)
LANGUAGE plpgsql STABLE ROWS 3 SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET plan_cache_mode = force_generic_plan AS $named$
BEGIN
    RETURN QUERY
    SELECT n.class, n.object
      FROM (SELECT coalesce(replace(w[1], '""', '"'), lower(w[2] COLLATE "C"))::name AS word, bool_or(w[3] IS NOT NULL) AS called
              FROM regexp_matches(source, '(?:"((?:[^"\n]|"")+)"|((?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*))(\s*(?:\(|/\*|--))?', 'g') w GROUP BY 1) w, LATERAL (
            SELECT 'pg_proc'::regclass::oid, p.oid FROM pg_proc p WHERE w.called AND p.proname = w.word AND p.oid::bigint >= 16384
            UNION ALL
            SELECT 'pg_rewrite'::regclass::oid, unnest(ARRAY(SELECT r.oid FROM pg_rewrite r WHERE r.ev_class = c.oid))
              FROM pg_class c WHERE c.relname = w.word AND c.relkind = 'v' AND c.oid::bigint >= 16384
            UNION ALL
            SELECT 'pg_type'::regclass::oid, t.oid FROM pg_type t WHERE t.typname = w.word AND t.typtype = 'd' AND t.oid::bigint >= 16384 OFFSET 0) n (class, object)
    UNION ALL
    SELECT 'pg_operator'::regclass::oid, o.oid FROM pg_operator o WHERE o.oid >= 16384 AND strpos(source, o.oprname) > 0
       AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = 'pg_operator'::regclass AND e.objid = o.oid AND e.deptype = 'e' OFFSET 0);
END $named$;

-- source_of returns the text of a function or of the rule of a view, with the defaults of
-- arguments. It returns null for compiled code and for members of extensions, whose
-- declarations are trusted. A transaction that keeps its snapshot can see two versions of a row, and then both count.
CREATE OR REPLACE FUNCTION quorate.source_of(class oid, object oid) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_depend e WHERE e.classid = class AND e.objid = object AND e.deptype = 'e') THEN
        RETURN NULL;
    END IF;
    CASE class
    WHEN 'pg_rewrite'::regclass THEN
        RETURN (SELECT pg_get_viewdef(r.ev_class) FROM pg_rewrite r WHERE r.oid = object LIMIT 1);
    WHEN 'pg_type'::regclass THEN
        RETURN (SELECT concat_ws(' ', t.typbasetype::regtype, (SELECT string_agg(pg_get_constraintdef(k.oid), ' ') FROM pg_constraint k WHERE k.contypid = t.oid))
                  FROM pg_type t WHERE t.oid = object AND t.typtype = 'd' LIMIT 1);
    WHEN 'pg_operator'::regclass THEN
        RETURN (SELECT o.oprcode::regproc || '()' FROM pg_operator o WHERE o.oid = object LIMIT 1);
    ELSE
        RETURN (SELECT string_agg(concat_ws(E'\n', pg_get_expr(p.proargdefaults, 0), coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)), E'\n')
                  FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = object AND l.lanname NOT IN ('internal', 'c'));
    END CASE;
END $$;

-- settings_read follows the calls of a function, operator or rule, and returns the custom
-- settings that are read on the way and that no SET clause on the way fixes. setting is null if
-- its name is computed. through says whether the way passes one of the changed objects.
CREATE OR REPLACE FUNCTION quorate.settings_read(class oid, object oid, changed oid[])
RETURNS TABLE (reader text, setting text, through boolean)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH RECURSIVE reached (class, object, fixed, through) AS (
        SELECT class, object, '{}'::text[] COLLATE "C", object = ANY (changed)
        UNION
        SELECT n.class, n.object,
               ARRAY(SELECT unnest(r.fixed) UNION SELECT lower(split_part(c, '=', 1) COLLATE "C") FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = r.object ORDER BY 1),
               r.through OR n.object = ANY (changed)
          FROM reached r, quorate.named_in(quorate.source_of(r.class, r.object)) n)
    SELECT pg_describe_object(r.class, r.object, 0), s.name, r.through
      FROM reached r, regexp_matches(quorate.source_of(r.class, r.object) COLLATE "C",
               $re$\mcurrent_setting"?\s*(?:\(\s*'+([^']*)'+(?:::text)?\s*[,)]|\(|/\*|--)|\mshow\s+"?((?:\w|[^\x01-\x7F])+"?\."?(?:[\w.]|[^\x01-\x7F])+)$re$, 'gi') m,
           LATERAL (SELECT lower(replace(coalesce(m[1], m[2]), '"', '') COLLATE "C")) s (name)
     WHERE s.name IS NULL OR strpos(s.name, '.') > 0 AND s.name <> ALL (r.fixed)
       AND NOT EXISTS (SELECT FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = r.object AND lower(split_part(c, '=', 1) COLLATE "C") = s.name)
$$;

-- may_read_settings reports whether settings_read could find something behind one of some objects. It gives up after a few
-- calls, because then it is cheaper to begin at the indexes.
CREATE OR REPLACE FUNCTION quorate.may_read_settings(objects bigint[]) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    visited integer := 0;
    source  text;
BEGIN
    WHILE visited < cardinality(objects) LOOP
        visited := visited + 1;
        IF visited > 8 THEN
            RETURN true;
        ELSIF quorate.class_of(objects[visited]) = 'pg_rewrite'::regclass THEN -- to print a view would lock its tables
            IF EXISTS (SELECT FROM pg_rewrite r WHERE r.oid = quorate.id_of(objects[visited]) AND r.ev_action::text ~ format(
                    ':funcid (?:%s|%s) ', 'current_setting(text)'::regprocedure::oid, 'current_setting(text, boolean)'::regprocedure::oid)) THEN
                RETURN true;
            END IF;
            objects := objects || ARRAY(
                SELECT DISTINCT n.object FROM pg_depend d, LATERAL (
                    SELECT quorate.object_number(d.refclassid, d.refobjid) WHERE d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)
                    UNION ALL
                    SELECT quorate.object_number(t.tableoid, t.oid) FROM pg_type t
                     WHERE d.refclassid = 'pg_type'::regclass AND t.typtype = 'd' AND t.oid = ANY (ARRAY[d.refobjid, (SELECT a.typelem FROM pg_type a WHERE a.oid = d.refobjid LIMIT 1)])
                    UNION ALL
                    SELECT quorate.object_number(r.tableoid, r.oid) FROM pg_rewrite r WHERE d.refclassid = 'pg_class'::regclass AND r.ev_class = d.refobjid OFFSET 0) n (object)
                 WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = quorate.id_of(objects[visited]) AND d.deptype = 'n' AND n.object <> ALL (objects));
            CONTINUE;
        END IF;
        source := quorate.source_of(quorate.class_of(objects[visited]), quorate.id_of(objects[visited]));
        IF source ~* 'current_setting|show\s' COLLATE "C" THEN
            RETURN true;
        END IF;
        objects := objects || ARRAY(SELECT quorate.object_number(n.class, n.object) FROM quorate.named_in(source) n
                                     WHERE quorate.object_number(n.class, n.object) <> ALL (objects));
    END LOOP;
    RETURN false;
END $$;

-- computed_uses lists the dependencies of indexes, partition keys and generated columns on functions, operators and types. If
-- relations is not null, it looks only at these, and at the indexes of those that are tables.
CREATE OR REPLACE FUNCTION quorate.computed_uses(relations oid[]) RETURNS TABLE (refclassid oid, refobjid oid, classid oid, objid oid, writer xid)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    users bigint[];
BEGIN
    IF relations IS NULL THEN
        users := ARRAY(SELECT DISTINCT quorate.object_number(d.classid, d.objid) FROM pg_depend d
                        WHERE (d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OR d.refclassid = 'pg_type'::regclass AND d.objsubid = 0)
                          AND d.classid IN ('pg_class'::regclass, 'pg_attrdef'::regclass));
    ELSE
        users := ARRAY(SELECT u.object FROM unnest(relations) r, LATERAL (
                           SELECT quorate.object_number('pg_class'::regclass, r)
                           UNION ALL SELECT quorate.object_number('pg_class'::regclass, i.indexrelid) FROM pg_index i WHERE i.indrelid = r
                           UNION ALL SELECT quorate.object_number('pg_attrdef'::regclass, e.oid) FROM pg_attrdef e WHERE e.adrelid = r OFFSET 0) u (object));
    END IF;
    RETURN QUERY
    SELECT d.refclassid, d.refobjid, d.classid, d.objid, d.xmin
      FROM unnest(users) u, LATERAL (SELECT d.*, d.xmin FROM pg_depend d WHERE d.classid = quorate.class_of(u) AND d.objid = quorate.id_of(u) OFFSET 0) d
     WHERE (d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OR d.refclassid = 'pg_type'::regclass AND d.objsubid = 0)
       AND CASE d.classid WHEN 'pg_class'::regclass THEN (SELECT c.relpersistence <> 't' AND c.relnamespace <> 'quorate'::regnamespace FROM pg_class c WHERE c.oid = d.objid LIMIT 1)
           ELSE (SELECT (SELECT a.attgenerated <> '' FROM pg_attribute a WHERE a.attrelid = e.adrelid AND a.attnum = e.adnum LIMIT 1)
                        AND (SELECT c.relpersistence <> 't' FROM pg_class c WHERE c.oid = e.adrelid LIMIT 1) FROM pg_attrdef e WHERE e.oid = d.objid) END;
END $$;

-- refuse_custom_settings refuses the command that has just ended if it made an index, a generated
-- column or a partition key depend on a custom setting: by creating one, or by changing a function
-- that one calls. What was there before does not keep other commands from running.
CREATE OR REPLACE FUNCTION quorate.refuse_custom_settings(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    called    bigint[]; -- what the command has changed that an expression can call
    changed   oid[] := '{}';
    relations oid[];
    built     oid[];
    used      record;
    culprit   record;
BEGIN
    called := ARRAY(SELECT quorate.object_number(c.classid, c.objid) FROM pg_event_trigger_ddl_commands() c
                     WHERE c.classid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OR tag = 'ALTER DOMAIN'
                    UNION ALL
                    SELECT quorate.object_number('pg_rewrite'::regclass, unnest(ARRAY(SELECT r.oid FROM pg_rewrite r WHERE r.ev_class = c.objid)))
                      FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'view');
    IF quorate.may_read_settings(called) THEN -- any table of the database may call it
        changed := ARRAY(SELECT quorate.id_of(c) FROM unnest(called) c);
    ELSE
        relations := ARRAY(SELECT unnest(quorate.family(c.objid)) FROM pg_event_trigger_ddl_commands() c WHERE c.object_type IN ('table', 'foreign table', 'index'));
        IF relations = '{}' THEN
            RETURN;
        END IF;
    END IF;
    built := ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE tag = 'CREATE INDEX'); -- CONCURRENTLY: in an earlier transaction
    FOR used IN
        SELECT DISTINCT ON (d.refclassid, d.refobjid) d.refclassid, d.refobjid, d.classid, d.objid,
               quorate.is_own(d.writer) OR d.objid = ANY (built) AS new
          FROM quorate.computed_uses(relations) d ORDER BY d.refclassid, d.refobjid, new DESC
    LOOP
        CONTINUE WHEN changed = '{}' AND NOT used.new;
        SELECT * INTO culprit FROM quorate.settings_read(used.refclassid, used.refobjid, changed) s WHERE used.new OR s.through LIMIT 1;
        IF FOUND THEN
            RAISE EXCEPTION USING ERRCODE = '0A000',
                MESSAGE = format('cannot replicate %s: %s would depend on %s', tag, pg_describe_object(used.classid, used.objid, 0),
                                 coalesce('the setting ' || culprit.setting, 'a setting whose name is computed')),
                DETAIL = format('The %s reads it. Other regions compute the value without the settings of the session that wrote the row.', culprit.reader),
                HINT = 'Pass the value as an argument, fix it with a SET clause of the function, or let a trigger fill an ordinary column.';
        END IF;
    END LOOP;
END $$;

-- refuse_concurrent_build refuses such an index before CREATE INDEX CONCURRENTLY has committed
-- anything: afterwards an invalid index would stay, which REINDEX makes valid.
CREATE OR REPLACE FUNCTION quorate.refuse_concurrent_build(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    culprit record;
BEGIN
    SELECT s.* INTO culprit
      FROM quorate.split(statement) b,
           quorate.named_in(substring(b.bare COLLATE "C" FROM '(?i)^create\s+(?:unique\s+)?index\s+concurrently\M[^(]*(\(.*)$')) n
           LEFT JOIN pg_operator o ON n.class = 'pg_operator'::regclass AND o.oid = n.object
           JOIN pg_proc p ON p.oid = coalesce(o.oprcode, n.object) AND p.provolatile = 'i',
           quorate.settings_read(n.class, n.object, '{}') s LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('cannot replicate CREATE INDEX: the index would depend on %s', coalesce('the setting ' || culprit.setting, 'a setting whose name is computed')),
            DETAIL = format('The %s reads it. Other regions compute the value without the settings of the session that wrote the row.', culprit.reader),
            HINT = 'Pass the value as an argument, fix it with a SET clause of the function, or let a trigger fill an ordinary column.';
    END IF;
END $$;

-- evaluated_settings returns the session's values of the custom settings that a follower reads when it runs a command: in the
-- default of a new column, after USING, or in a new constraint. A setting may hold a secret, so one that a command only stores the
-- name of, as a function or a policy does, stays here. So do Quorate's internal settings, which would steer replay.
CREATE OR REPLACE FUNCTION quorate.evaluated_settings(statement text) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET jit = off AS $$
DECLARE
    evaluated CONSTANT text := CASE WHEN quorate.says(statement, '^\s*alter\s+domain\M.*\madd\M') THEN quorate.bare(statement) ELSE (
        SELECT string_agg(quorate.spelled(s.subcommand), ', ') FROM quorate.subcommands(statement) s
         WHERE s.subcommand ~ '^add |^alter \S+ (?:set data )?type ') END;
    settings  jsonb;
BEGIN
    IF evaluated IS NULL THEN
        RETURN '{}';
    END IF;
    settings := (SELECT coalesce(jsonb_strip_nulls(jsonb_object_agg(s.setting, current_setting(s.setting, true))), '{}')
                   FROM quorate.named_in(regexp_replace(evaluated, '(?<=[\x01-\x7F])(?<=[^\w\s"(),]) (?=[^\w\s"(),])(?=[\x01-\x7F])', '', 'g')) n, quorate.settings_read(n.class, n.object, '{}') s
                  WHERE s.setting NOT LIKE 'quorate.%' AND s.setting NOT IN (SELECT g.name FROM pg_settings g));
    IF lower(evaluated COLLATE "C") !~ '\mcurrent_setting\M' THEN
        RETURN settings;
    ELSIF statement COLLATE "C" ~* '\mcurrent_setting\s*\(\s*''quorate\.(?!(?:read|commit|shard)'')[a-z0-9_]+''(?!\s*,\s*true)' THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot replicate a command that reads an internal setting of Quorate, which other regions may lack',
            HINT = 'Pass true as the second argument of current_setting.';
    END IF;
    RETURN settings || (SELECT coalesce(jsonb_strip_nulls(jsonb_object_agg(f[1], current_setting(f[1], true))), '{}')
                          FROM regexp_matches(statement COLLATE "C", 'current_setting\s*\(\s*''([^''.]+\.[^'']+)''', 'gi') f
                         WHERE f[1] !~* '^quorate\.(?!(?:read|commit|shard)$)' COLLATE "C");
END $$;
