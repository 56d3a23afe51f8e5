-- Replay runs a command as a role, as a superuser if need be, and without the application's event
-- triggers. It arranges all three by writes to catalogs.
CREATE ROLE quorate_probe;
CREATE SCHEMA quorate_probe;
CREATE FUNCTION pg_temp.run(statement text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN EXECUTE statement; END';
CREATE FUNCTION pg_temp.refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE 'QP001'; END $$;
CREATE EVENT TRIGGER quorate_probe ON ddl_command_start EXECUTE FUNCTION pg_temp.refuse();
ALTER EVENT TRIGGER quorate_probe ENABLE ALWAYS;
SELECT pg_temp.run('SELECT 1'), pg_temp.outcome('DROP DOMAIN IF EXISTS quorate_probe.made'); -- the session has cached both

UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtname = 'quorate_probe';
UPDATE pg_proc SET proowner = 'quorate_probe'::regrole WHERE oid = 'pg_temp.run(text)'::regprocedure;
UPDATE pg_authid SET rolsuper = true WHERE rolname = 'quorate_probe';
SELECT pg_temp.expect(pg_temp.outcome($$SELECT pg_temp.run('CREATE DOMAIN quorate_probe.made AS integer')$$) = 'ok', 'a write to rolsuper or evtenabled has no effect');
SELECT pg_temp.expect(typowner = 'quorate_probe'::regrole, 'a function does not run as the owner that is written to pg_proc') FROM pg_type WHERE oid = 'quorate_probe.made'::regtype;

UPDATE pg_authid SET rolsuper = false WHERE rolname = 'quorate_probe';
SELECT pg_temp.expect(pg_temp.outcome($$SELECT pg_temp.run('SET LOCAL allow_system_table_mods = on')$$) = '42501', 'a role stays a superuser when rolsuper is restored');
UPDATE pg_event_trigger SET evtenabled = 'A' WHERE evtname = 'quorate_probe';
SELECT pg_temp.expect(pg_temp.outcome('DROP DOMAIN quorate_probe.made') = 'QP001', 'an event trigger stays disabled when evtenabled is restored');
