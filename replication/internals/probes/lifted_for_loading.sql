-- While a copy is loaded, flags in the catalogs hide indexes, generated columns and NOT NULL.
CREATE TEMP TABLE loaded (i integer PRIMARY KEY, g integer GENERATED ALWAYS AS (i) STORED, n integer);
DO $$
BEGIN
    IF current_setting('server_version_num')::integer >= 180000 THEN
        EXECUTE 'ALTER TABLE pg_temp.loaded ADD NOT NULL n NOT VALID';
    END IF;
END $$;
INSERT INTO pg_temp.loaded (i, n) VALUES (1, 1);
UPDATE pg_class SET relhasindex = false WHERE oid = 'pg_temp.loaded'::regclass;
UPDATE pg_attribute SET attgenerated = '', attnotnull = false WHERE attrelid = 'pg_temp.loaded'::regclass AND attname IN ('g', 'n');
SELECT pg_temp.expect(pg_temp.outcome('INSERT INTO pg_temp.loaded VALUES (1, 7, NULL)') = 'ok', 'an index, a generated column or NOT NULL is in force although the catalogs say that there is none');
UPDATE pg_class SET relhasindex = true WHERE oid = 'pg_temp.loaded'::regclass;
UPDATE pg_attribute SET attgenerated = 's' WHERE attrelid = 'pg_temp.loaded'::regclass AND attname = 'g';
INSERT INTO pg_temp.loaded (i, n) VALUES (2, 1);
SELECT pg_temp.expect(sum(g) = 10, 'a generated column does not keep a loaded value, or is not computed again') FROM pg_temp.loaded;
SELECT pg_temp.expect(pg_temp.outcome('INSERT INTO pg_temp.loaded (i, n) VALUES (2, 1)') = '23505', 'an index is not in force again when pg_class is restored');
