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
         WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence = 'p' LIMIT 1;
    END IF;
    IF made IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('%s %s would not be replicated: database %I is local to this server', kind, made, current_database()),
            HINT = format('Create it in a replicated database, such as %I. Temporary and unlogged tables are allowed here. For a test database, choose a name that postgres.scratch_databases matches. For paxosctl database replicate, see docs/guides/databases.md.', replicated);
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

DELETE FROM pg_depend d USING pg_event_trigger e
 WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e' AND e.evtname IN ('quorate_guard', 'quorate_guard_rewrite');
DROP EVENT TRIGGER IF EXISTS quorate_guard, quorate_guard_rewrite;
CREATE EVENT TRIGGER quorate_guard ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE SCHEMA', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW')
    EXECUTE FUNCTION pg_catalog.quorate_guard();
CREATE EVENT TRIGGER quorate_guard_rewrite ON table_rewrite EXECUTE FUNCTION pg_catalog.quorate_guard();
ALTER EVENT TRIGGER quorate_guard ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_guard_rewrite ENABLE ALWAYS;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER quorate_guard;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER quorate_guard_rewrite;
