-- This file refuses a script's TRUNCATE of Quorate's own tables.

-- A superuser's script that empties all tables of the database finds Quorate's too, and the region would lose its identity.
-- So each of them has a trigger that refuses TRUNCATE, except from the sidecar and from the functions that move a fence.
CREATE OR REPLACE FUNCTION quorate.refuse_truncation() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF context ~ ' quorate\.(empty_fence|move_gate)\(' OR quorate.is_sidecar() OR current_setting('application_name') ~ '^quorate( |$)' THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot truncate table %s, which Quorate installed', TG_RELID::regclass),
        HINT = 'Leave out the tables of schema quorate.';
END $$;

-- Other scripts empty tables with DELETE. Only the sidecar and Quorate's functions may run that. The first line of the context is
-- this function's own. It names a function in SQL without its schema.
CREATE OR REPLACE FUNCTION quorate.refuse_deletion() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    IF quorate.is_sidecar() OR current_setting('application_name') ~ '^quorate( |$)' THEN
        RETURN NULL;
    END IF;
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF context ~ E'\nPL/pgSQL function "?quorate(?:_fence)?"?[.]' THEN
        RETURN NULL;
    ELSIF EXISTS (SELECT FROM regexp_matches(context, 'SQL function "([a-z_]+)"', 'g') m
                    JOIN pg_proc p ON p.proname = m[1]::name AND p.pronamespace = 'quorate'::regnamespace) THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot delete from table %s, which Quorate installed', TG_RELID::regclass),
        HINT = 'Leave out the tables of schema quorate.';
END $$;

-- guard_tables gives these triggers to the tables that lack them. It only reads if there is none. DELETE is refused for the logged
-- tables and for those of the fence. The others can be empty after any crash, and commits that delete from them would pay for a trigger.
CREATE OR REPLACE FUNCTION quorate.guard_tables() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    guard record;
BEGIN
    FOR guard IN SELECT c.oid AS relation, g.* FROM quorate.own_objects o,
                        LATERAL (SELECT * FROM pg_class c WHERE c.oid = o.objid AND c.relkind = 'r' OFFSET 0) c, LATERAL (VALUES
                            ('quorate_keep'::name, 'quorate.refuse_truncation()'::regprocedure, 34, true), -- BEFORE TRUNCATE
                            ('quorate_keep_rows', 'quorate.refuse_deletion()', 10, c.relpersistence = 'p' OR c.relname ~ '^(?:open|gate_[0-9]+)$') -- BEFORE DELETE
                        ) g (name, function, type, applies)
                  WHERE o.classid = 'pg_class'::regclass AND g.applies
                    AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgname = g.name OFFSET 0) LOOP
        PERFORM quorate.add_trigger(guard.relation, guard.name, guard.function, guard.type, 'A');
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = guard.relation;
    END LOOP;
END $$;
