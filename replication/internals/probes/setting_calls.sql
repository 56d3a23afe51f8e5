-- A gateway finds the stored expressions that use settings or locks by the OIDs of functions, and
-- notices by xmin that a routine has changed.
CREATE TEMP TABLE t (a text DEFAULT current_setting('a.a'), b text DEFAULT current_setting('a.b', true), c text DEFAULT set_config('a.c', '', true));
SELECT pg_temp.expect(adbin::text ~ ':funcid (2077|2078|3294) ', format('the stored expression %s does not show the OID of its function', pg_get_expr(adbin, adrelid)))
  FROM pg_attrdef WHERE adrelid = 'pg_temp.t'::regclass;
SELECT pg_temp.expect(bool_and(oid::text ~ '^288[0-36-9]$'), 'the functions that take advisory locks for a session have other OIDs')
  FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND proname ~ '^pg_(try_)?advisory_lock';
CREATE FUNCTION pg_temp.changed() RETURNS integer LANGUAGE sql AS 'SELECT 1';
SAVEPOINT later;
CREATE OR REPLACE FUNCTION pg_temp.changed() RETURNS integer LANGUAGE sql AS 'SELECT 2';
SELECT pg_temp.expect(xmin <> pg_current_xact_id()::xid, 'a routine that is replaced keeps its xmin') FROM pg_proc WHERE oid = 'pg_temp.changed()'::regprocedure;
