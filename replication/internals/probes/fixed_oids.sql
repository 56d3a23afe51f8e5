-- Objects of PostgreSQL itself are told from those of users by their OIDs.
CREATE TEMP TABLE mine ();
DO $$
BEGIN
    IF 'pg_temp.mine'::regclass::oid < 16384 THEN
        RAISE 'a new table has an OID below 16384';
    END IF;
END $$;
