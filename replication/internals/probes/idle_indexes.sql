-- A unique index is not enforced while pg_index says that it is neither valid nor ready.
CREATE TEMP TABLE keyed (i integer);
CREATE UNIQUE INDEX idle ON pg_temp.keyed (i);
INSERT INTO pg_temp.keyed VALUES (1);
UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = 'pg_temp.idle'::regclass;
SELECT pg_temp.expect(pg_temp.outcome('INSERT INTO pg_temp.keyed VALUES (1)') = 'ok', 'an index that is not ready is enforced');
DROP INDEX pg_temp.idle;
