-- Loading a schema replaces current_setting for the script of pg_cron, gives functions a search path
-- and extensions an owner, and reserves OIDs of types by shells.
CREATE ROLE quorate_probe;
CREATE SCHEMA quorate_probe;
CREATE FUNCTION quorate_probe.path() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN current_setting('search_path'); END $$;
UPDATE pg_proc SET proconfig = proconfig || 'search_path=quorate_probe'::text WHERE oid = 'quorate_probe.path()'::regprocedure;
SELECT pg_temp.expect(quorate_probe.path() = 'quorate_probe', 'a setting that is written to proconfig has no effect');

ALTER FUNCTION pg_catalog.current_setting(text) RENAME TO quorate_probe;
CREATE FUNCTION pg_catalog.current_setting(name text) RETURNS text LANGUAGE sql STABLE AS $$ SELECT 'replaced ' || pg_catalog.quorate_probe(name) $$;
SELECT pg_temp.expect(pg_catalog.current_setting('TimeZone') = 'replaced UTC', 'current_setting cannot be replaced');
DROP FUNCTION pg_catalog.current_setting(text);
ALTER FUNCTION pg_catalog.quorate_probe(text) RENAME TO current_setting;

INSERT INTO pg_type SELECT shell.* FROM pg_type void, jsonb_populate_record(void, jsonb_build_object('oid', pg_nextoid('pg_type', 'oid', 'pg_type_oid_index'),
    'typname', 'reserved', 'typisdefined', false, 'typnamespace', 'quorate_probe'::regnamespace::oid)) shell WHERE void.oid = 'void'::regtype;
SELECT pg_temp.expect(pg_temp.outcome('CREATE TABLE quorate_probe.t (c quorate_probe.reserved)') = '42704', 'a row that is written to pg_type is not taken for a shell');

INSERT INTO pg_extension SELECT pg_nextoid('pg_extension', 'oid', 'pg_extension_oid_index'), 'quorate_probe', 10, 'pg_catalog'::regnamespace, false, '';
UPDATE pg_extension SET extowner = 'quorate_probe'::regrole WHERE extname = 'quorate_probe';
INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
SELECT d.oid, 'pg_extension'::regclass, e.oid, 0, 'pg_authid'::regclass, e.extowner, 'o' FROM pg_extension e, pg_database d WHERE e.extname = 'quorate_probe' AND d.datname = current_database();
SELECT pg_temp.expect(pg_temp.outcome('DROP ROLE quorate_probe') = '2BP01', 'a row in pg_shdepend does not make a role the owner of an extension');
