-- The guard of a database beside the replicated one. Its functions are in pg_catalog and its
-- event triggers are members of the extension plpgsql, so no dump contains them. They do
-- nothing on a server that Quorate has left, or whose replicated database is gone, nor in a scratch
-- database.
CREATE EXTENSION IF NOT EXISTS plpgsql;

CREATE OR REPLACE FUNCTION pg_catalog.quorate_guard() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.replicated FROM CURRENT SET quorate.guard FROM CURRENT SET quorate.scratch FROM CURRENT AS $$
DECLARE
    replicated text := current_setting('quorate.replicated');
    kind text;
    made regclass;
BEGIN
    IF current_database() = replicated OR current_database() ~ current_setting('quorate.scratch')
       OR NOT EXISTS (SELECT FROM pg_database d, pg_replication_origin o WHERE d.datname = replicated AND o.roname ~ '^quorate_[0-9a-f]{16}(_|$)') THEN
        RETURN;
    END IF;
    IF TG_EVENT = 'table_rewrite' THEN
        -- 1: SET LOGGED or SET UNLOGGED
        SELECT 'table', c.oid INTO kind, made FROM pg_class c
         WHERE c.oid = pg_event_trigger_table_rewrite_oid() AND c.relpersistence = 'u' AND pg_event_trigger_table_rewrite_reason() & 1 = 1;
    ELSE
        SELECT d.object_type, c.oid INTO kind, made FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON c.oid = d.objid AND d.classid = 'pg_class'::regclass
         WHERE c.relpersistence = 'p' AND (c.relkind IN ('r', 'p', 'm') OR c.relkind = 'S' AND current_setting('quorate.sidecar', true) IS DISTINCT FROM 'on') -- which probes here
         ORDER BY c.relkind = 'S' LIMIT 1;
    END IF;
    IF made IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('%s %s would not be replicated: database %I is local to this server', kind, made, current_database()),
            HINT = format('Create it in a replicated database, such as %I. Temporary and unlogged tables and sequences are allowed here. For a test database, choose a name that postgres.scratch_databases matches. For paxosctl database replicate, see docs/guides/databases.md.', replicated);
    END IF;
END $$;

-- quorate_guard_writes closes a table that the guard found.
CREATE OR REPLACE FUNCTION pg_catalog.quorate_guard_writes() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.replicated FROM CURRENT SET quorate.scratch FROM CURRENT AS $$
DECLARE
    replicated text := current_setting('quorate.replicated');
BEGIN
    IF current_database() <> replicated AND current_database() !~ current_setting('quorate.scratch')
       AND EXISTS (SELECT FROM pg_database d, pg_replication_origin o WHERE d.datname = replicated AND o.roname ~ '^quorate_[0-9a-f]{16}(_|$)') THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('table %s is closed to writes: database %I is local to this server', TG_RELID::regclass, current_database()),
            HINT = 'Replicate the database with paxosctl database replicate, or move its tables with pg_dump: see docs/guides/databases.md.';
    END IF;
    RETURN NULL;
END $$;

-- A dump would have the default privileges of the database for these two.
DELETE FROM pg_shdepend s USING pg_proc p, pg_database d
 WHERE s.classid = 'pg_proc'::regclass AND s.objid = p.oid AND s.dbid = d.oid AND s.deptype = 'a' AND d.datname = current_database()
   AND p.proname IN ('quorate_guard', 'quorate_guard_writes') AND p.pronamespace = 'pg_catalog'::regnamespace;
UPDATE pg_proc SET proacl = NULL WHERE proname IN ('quorate_guard', 'quorate_guard_writes') AND pronamespace = 'pg_catalog'::regnamespace AND proacl IS NOT NULL;

-- No trigger sees a large object, so the functions that write one give their names to wrappers, under the OIDs that these have in
-- objects/builtins.sql. A function whose privileges an operator has changed stays as it is, because a dump has those under its name.
DO $$
DECLARE
    f record;
BEGIN
    FOR f IN SELECT w.oid AS wrapper, w.name, p.oid, pg_get_function_arguments(p.oid) AS arguments, pg_get_function_result(p.oid) AS result,
                    (SELECT string_agg('$' || n, ', ') FROM generate_series(1, p.pronargs) n) AS passed
               FROM (VALUES (16350::oid, 'lo_creat'), (16351, 'lo_create'), (16352, 'lo_from_bytea'), (16356, 'lowrite'), (16357, 'lo_put'),
                            (16358, 'lo_truncate'), (16359, 'lo_truncate64')) w (oid, name)
               JOIN pg_proc p ON p.proname = w.name::name AND p.pronamespace = 'pg_catalog'::regnamespace
              WHERE p.oid < 16320 AND p.proacl IS NULL OR p.oid = w.oid AND p.prosrc ^@ '-- guard' LOOP
        IF f.oid <> f.wrapper THEN
            UPDATE pg_proc SET proname = 'quorate_' || f.name WHERE oid = f.oid;
        END IF;
        EXECUTE format($create$CREATE OR REPLACE FUNCTION pg_catalog.%1$I(%2$s) RETURNS %3$s LANGUAGE plpgsql STRICT
            SET search_path = pg_catalog, pg_temp SET quorate.replicated FROM CURRENT SET quorate.scratch FROM CURRENT AS $body$-- guard
BEGIN
    IF current_database() <> current_setting('quorate.replicated') AND current_database() !~ current_setting('quorate.scratch')
       AND current_setting('quorate.sidecar', true) IS DISTINCT FROM 'on'
       AND EXISTS (SELECT FROM pg_database d, pg_replication_origin o WHERE d.datname = current_setting('quorate.replicated') AND o.roname ~ '^quorate_[0-9a-f]{16}(_|$)') THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('a large object would not be replicated: database %%I is local to this server', current_database()),
            HINT = format('Write it in a replicated database, such as %%I.', current_setting('quorate.replicated'));
    END IF;
    %4$s quorate_%1$s(%5$s);
END$body$ $create$, f.name, f.arguments, f.result, CASE f.result WHEN 'void' THEN 'PERFORM' ELSE 'RETURN' END, f.passed);
        IF f.oid <> f.wrapper THEN
            f.oid := format('pg_catalog.%I(%s)', f.name, f.arguments)::regprocedure;
            UPDATE pg_proc SET oid = f.wrapper, proowner = 10, proacl = NULL WHERE oid = f.oid;
            UPDATE pg_depend SET objid = f.wrapper WHERE classid = 'pg_proc'::regclass AND objid = f.oid;
            DELETE FROM pg_shdepend WHERE classid = 'pg_proc'::regclass AND objid = f.oid AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
        END IF;
    END LOOP;
END $$;

DELETE FROM pg_depend d USING pg_event_trigger e
 WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e' AND e.evtname IN ('quorate_guard', 'quorate_guard_rewrite');
DROP EVENT TRIGGER IF EXISTS quorate_guard, quorate_guard_rewrite;
CREATE EVENT TRIGGER quorate_guard ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE SCHEMA', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW', 'CREATE SEQUENCE', 'ALTER SEQUENCE')
    EXECUTE FUNCTION pg_catalog.quorate_guard();
CREATE EVENT TRIGGER quorate_guard_rewrite ON table_rewrite EXECUTE FUNCTION pg_catalog.quorate_guard();
ALTER EVENT TRIGGER quorate_guard ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_guard_rewrite ENABLE ALWAYS;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER quorate_guard;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER quorate_guard_rewrite;
