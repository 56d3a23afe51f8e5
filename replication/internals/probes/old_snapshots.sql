-- A query with an old snapshot can find out that a table has changed since. A cursor keeps such a snapshot here.
CREATE TEMP TABLE earlier (a integer, b integer);
DO $$
DECLARE
    relation CONSTANT oid := 'pg_temp.earlier'::regclass;
    outdated CURSOR FOR
        SELECT a.attname, a.xmax,
               (pg_identify_object_as_address('pg_class'::regclass, a.attrelid, 0)).object_names AS present_name,
               (pg_identify_object_as_address('pg_class'::regclass, a.attrelid, 3)).object_names AS third,
               (pg_identify_object_as_address('pg_class'::regclass, a.attrelid, 4)).object_names AS fourth
          FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = 2;
    seen record;
BEGIN
    OPEN outdated;
    ALTER TABLE pg_temp.earlier RENAME b TO renamed;
    ALTER TABLE pg_temp.earlier ADD c integer;
    ALTER TABLE pg_temp.earlier DROP c;
    ALTER TABLE pg_temp.earlier RENAME TO later;
    FETCH outdated INTO seen;
    CLOSE outdated;
    PERFORM pg_temp.expect(seen.attname = 'b' AND seen.xmax = pg_current_xact_id()::xid, 'a replaced row of a catalog does not have its replacer in xmax');
    PERFORM pg_temp.expect(seen.present_name[2] = 'later', 'pg_identify_object_as_address does not give the present name');
    PERFORM pg_temp.expect(seen.third IS NOT NULL AND seen.fourth IS NULL, 'pg_identify_object_as_address does not tell a dropped column from none');
END $$;
