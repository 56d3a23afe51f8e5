-- A materialized view takes rows while pg_class calls it a table.
CREATE SCHEMA quorate_probe;
CREATE MATERIALIZED VIEW quorate_probe.filled AS SELECT 1 AS i WITH NO DATA;
UPDATE pg_class SET relkind = 'r', relhasrules = false, relreplident = 'f' WHERE oid = 'quorate_probe.filled'::regclass;
SELECT pg_temp.expect(pg_temp.outcome('INSERT INTO quorate_probe.filled VALUES (7)') = 'ok',
    'a materialized view takes no rows although pg_class calls it a table');
UPDATE pg_class SET relkind = 'm', relispopulated = true, relhasrules = true, relreplident = 'd' WHERE oid = 'quorate_probe.filled'::regclass;
SELECT pg_temp.expect(sum(i) = 7, 'a materialized view does not show the rows that it has taken') FROM quorate_probe.filled;
