-- Each built-in function that writes large objects gives its name to a wrapper with a fixed OID. In
-- a database with Quorate the built-in functions are called quorate_NAME already, and may lie in another schema.
SELECT pg_temp.expect(NOT EXISTS (SELECT FROM pg_proc w WHERE w.oid BETWEEN 16320 AND 16383 AND w.oid NOT IN (16361, 16362)
    AND NOT EXISTS (SELECT FROM pg_proc o WHERE o.proname = ('quorate_' || w.proname)::name AND o.oid < 16320)), 'another function has an OID from 16320 to 16383');

-- A function that Quorate does not know may only read. One that writes says so in a read-only transaction.
SAVEPOINT unknown;
SET LOCAL transaction_read_only = on;
SELECT pg_temp.expect(pg_temp.outcome(format('SELECT pg_catalog.%I(%s)', p.proname,
           (SELECT string_agg(format('''0''::%s', a::regtype), ', ' ORDER BY n) FROM unnest(p.proargtypes::oid[]) WITH ORDINALITY u (a, n)))) <> '25006',
       format('function %s writes large objects and has no wrapper', p.oid::regprocedure))
  FROM pg_proc p WHERE p.proname >= 'lo' AND p.proname < 'lp' AND p.proname ~ '^lo(_|read|write)' AND p.oid < 16320
   AND p.proname NOT IN ('lo_close', 'lo_export', 'lo_get', 'lo_lseek', 'lo_lseek64', 'lo_tell', 'lo_tell64', 'loread')
   AND p.oid::regprocedure::text NOT IN ('lo_creat(integer)', 'lo_create(oid)', 'lo_from_bytea(oid,bytea)', 'lo_import(text)', 'lo_import(text,oid)', 'lo_open(oid,integer)',
       'lowrite(integer,bytea)', 'lo_put(oid,bigint,bytea)', 'lo_truncate(integer,integer)', 'lo_truncate64(integer,bigint)', 'lo_unlink(oid)');
ROLLBACK TO unknown;

DO $$
DECLARE
    original CONSTANT regprocedure := (SELECT oid FROM pg_proc WHERE proname IN ('lo_create', 'quorate_lo_create') AND oid < 16320);
    wrapper  CONSTANT oid := (SELECT max(n) FROM generate_series(16320, 16383) n WHERE NOT EXISTS (SELECT FROM pg_proc WHERE oid = n::oid));
    made     oid;
BEGIN
    UPDATE pg_proc SET proname = 'quorate_probe_wrapper' WHERE proname = 'lo_create' AND pronamespace = 11 AND oid <> original;
    UPDATE pg_proc SET pronamespace = 11 WHERE oid = original AND pronamespace <> 11;
    EXECUTE format('ALTER FUNCTION %s RENAME TO quorate_probe', original);
    CREATE FUNCTION pg_catalog.lo_create(oid) RETURNS oid LANGUAGE plpgsql AS 'BEGIN RETURN set_config(''quorate.probed'', quorate_probe($1)::text, true); END';
    made := to_regprocedure('pg_catalog.lo_create(oid)');
    UPDATE pg_proc SET oid = wrapper, proowner = 10 WHERE oid = made;
    UPDATE pg_depend SET objid = wrapper WHERE classid = 'pg_proc'::regclass AND objid = made;
    PERFORM pg_temp.expect(to_regprocedure('pg_catalog.lo_create(oid)') = wrapper, 'the OID of a function cannot be changed');
    made := lo_create(0);
    PERFORM pg_temp.expect(current_setting('quorate.probed', true) = made::text AND EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = made),
        'a call of lo_create does not reach the built-in function through its wrapper');
END $$;
