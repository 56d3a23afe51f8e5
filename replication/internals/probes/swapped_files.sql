-- A table appears empty while pg_class gives it the file of an empty table.
CREATE SCHEMA quorate_probe;
CREATE TABLE quorate_probe.full (i integer);
CREATE TABLE quorate_probe.empty ();
INSERT INTO quorate_probe.full VALUES (0);
DO $$
DECLARE
    file CONSTANT oid := (SELECT relfilenode FROM pg_class WHERE oid = 'quorate_probe.full'::regclass);
BEGIN
    UPDATE pg_class SET relfilenode = (SELECT relfilenode FROM pg_class WHERE oid = 'quorate_probe.empty'::regclass) WHERE oid = 'quorate_probe.full'::regclass;
    PERFORM pg_temp.expect(pg_temp.outcome('ALTER TABLE quorate_probe.full ADD CHECK (i > 0)') = 'ok', 'a table with the file of an empty one does not appear empty');
    CREATE INDEX late ON quorate_probe.full ((1 / i)); -- which the row would make fail
    UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = 'quorate_probe.late'::regclass;
    UPDATE pg_class SET relfilenode = file WHERE oid = 'quorate_probe.full'::regclass;
END $$;
DROP TABLE quorate_probe.empty;
SELECT pg_temp.expect(count(*) = 1, 'a table does not get its rows back with its file') FROM quorate_probe.full;
SELECT pg_temp.expect(pg_temp.outcome('REINDEX INDEX quorate_probe.late') <> 'ok', 'REINDEX does not read the rows for an index that was made without them');
