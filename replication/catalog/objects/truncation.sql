-- A superuser's script that empties all tables of the database finds Quorate's too, and the region would lose its identity.
-- So each of them has a trigger that refuses TRUNCATE, except from the sidecar and from the functions that move a fence.
CREATE OR REPLACE FUNCTION quorate.refuse_truncation() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF context ~ ' quorate\.(empty_fence|move_gate)\(' OR current_setting('application_name') ~ '^quorate( |$)' THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot truncate table %s, which Quorate installed', TG_RELID::regclass),
        HINT = 'Leave out the tables of schema quorate.';
END $$;

-- guard_tables gives that trigger to the tables that lack it. It only reads if there is none.
CREATE OR REPLACE FUNCTION quorate.guard_tables() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation oid;
BEGIN
    FOR relation IN SELECT o.objid FROM quorate.own_objects o
                     WHERE o.classid = 'pg_class'::regclass AND (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = o.objid)
                       AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = o.objid AND t.tgname = 'quorate_keep') LOOP
        PERFORM quorate.add_trigger(relation, 'quorate_keep', 'quorate.refuse_truncation()'::regprocedure, 34, 'A'); -- BEFORE TRUNCATE
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation;
    END LOOP;
END $$;
