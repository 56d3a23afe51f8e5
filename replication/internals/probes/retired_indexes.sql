-- An index that is not live is not enforced, and REINDEX, which like TRUNCATE makes other indexes valid, passes over it.
CREATE TEMP TABLE retiring (i integer);
CREATE UNIQUE INDEX retired ON pg_temp.retiring (i);
UPDATE pg_index SET indisvalid = false, indisready = false, indislive = false WHERE indexrelid = 'pg_temp.retired'::regclass;
UPDATE pg_class SET relhasindex = true WHERE oid = 'pg_temp.retiring'::regclass;
REINDEX TABLE pg_temp.retiring;
SELECT pg_temp.expect(pg_temp.outcome('INSERT INTO pg_temp.retiring VALUES (1), (1)') = 'ok', 'an index that is not live is enforced');
DROP INDEX pg_temp.retired;
