-- A schema whose name begins with pg_ can be created, and can hide a function of pg_catalog.
SET LOCAL allow_system_table_mods = on;
SELECT pg_temp.expect(pg_temp.outcome('CREATE SCHEMA pg_quorate_probe') = 'ok', 'allow_system_table_mods does not permit a schema whose name begins with pg_');
CREATE FUNCTION pg_quorate_probe.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE sql RETURN '0/1'::pg_lsn;
SET LOCAL search_path = pg_quorate_probe, pg_catalog;
SELECT pg_temp.expect(pg_current_wal_lsn() = '0/1', 'a schema before pg_catalog does not hide its functions');
