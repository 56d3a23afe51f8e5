-- The pages that a transaction has written are read from pg_largeobject, and replay creates an object
-- by writing its rows. In a database with Quorate the built-in functions are called quorate_NAME.
CREATE ROLE quorate_probe;
DO $$
DECLARE
    put    CONSTANT text := format('SELECT %s($1, $2, $3)', (SELECT oid::regproc FROM pg_proc WHERE proname IN ('lo_put', 'quorate_lo_put') AND oid < 16320));
    page   CONSTANT integer := current_setting('block_size')::integer / 4;
    object CONSTANT oid := pg_nextoid('pg_largeobject_metadata', 'oid', 'pg_largeobject_metadata_oid_index');
BEGIN
    INSERT INTO pg_largeobject_metadata (oid, lomowner, lomacl) VALUES (object, 'quorate_probe'::regrole, NULL);
    INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
    SELECT oid, 'pg_largeobject'::regclass, object, 0, 'pg_authid'::regclass, 'quorate_probe'::regrole, 'o' FROM pg_database WHERE datname = current_database();
    BEGIN -- a subtransaction
        EXECUTE put USING object, 3::bigint * page - 1, '\x0102'::bytea;
    EXCEPTION WHEN undefined_object THEN
        RAISE 'a row in pg_largeobject_metadata does not make a large object';
    END;
    PERFORM pg_temp.expect(string_agg(pageno || ':' || length(data), ' ' ORDER BY pageno) = format('2:%s 3:1', page), 'the pages of a large object are not a quarter of a block long'),
            pg_temp.expect(bool_and(pg_xact_status((top + ((xmin::text::bigint - top) & 4294967295))::text::xid8) = 'in progress'),
                'the xmin of a page does not name a transaction in progress')
       FROM pg_largeobject, (SELECT pg_current_xact_id()::text::bigint) x (top) WHERE loid = object;
    DROP OWNED BY quorate_probe;
    PERFORM pg_temp.expect(NOT EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = object), 'a row in pg_shdepend does not make a role the owner of a large object');
END $$;
