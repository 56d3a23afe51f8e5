-- A published table without a key gets its replica identity by a write to pg_class.
CREATE SCHEMA quorate_probe;
CREATE TABLE quorate_probe.keyless (i integer);
CREATE PUBLICATION quorate_probe FOR TABLE quorate_probe.keyless;
INSERT INTO quorate_probe.keyless VALUES (1);
UPDATE pg_class SET relreplident = 'f' WHERE oid = 'quorate_probe.keyless'::regclass;
SELECT pg_temp.expect(pg_temp.outcome('UPDATE quorate_probe.keyless SET i = 2') = 'ok', 'a replica identity that is written to pg_class has no effect');
