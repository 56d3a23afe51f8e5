-- What ALTER TABLE or a script has done shows in the xmin of columns, in the reasons for a rewrite,
-- and in the transaction's counters.
CREATE SCHEMA quorate_probe;
CREATE TABLE quorate_probe.t (kept integer, retyped integer);
CREATE TEMP TABLE reasons (reason integer);
CREATE FUNCTION pg_temp.note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO pg_temp.reasons VALUES (pg_event_trigger_table_rewrite_reason()); END';
CREATE EVENT TRIGGER quorate_probe ON table_rewrite EXECUTE FUNCTION pg_temp.note();

SAVEPOINT later;
ALTER TABLE quorate_probe.t ADD added integer DEFAULT 1, ALTER retyped TYPE bigint;
SELECT pg_temp.expect(array_agg(attname::text) @> '{retyped,added}', 'a column that ALTER TABLE adds or changes does not get a new xmin')
  FROM pg_attribute WHERE attrelid = 'quorate_probe.t'::regclass AND attnum > 0 AND age(xmin) < 0;
SELECT pg_temp.expect(bit_or(reason) & 5 = 4, 'the reason for a rewrite does not have bit 4 for a column''s new type') FROM pg_temp.reasons;
DELETE FROM pg_temp.reasons;
ALTER TABLE quorate_probe.t ADD counted integer GENERATED ALWAYS AS IDENTITY;
SELECT pg_temp.expect(bit_or(reason) & 2 = 2, 'the reason for a rewrite does not have bit 2 for a new identity column') FROM pg_temp.reasons;
DELETE FROM pg_temp.reasons;
ALTER TABLE quorate_probe.t SET UNLOGGED;
SELECT pg_temp.expect(bit_or(reason) & 1 = 1, 'the reason for a rewrite does not have bit 1 for SET UNLOGGED') FROM pg_temp.reasons;

SELECT pg_temp.expect(pg_stat_get_xact_tuples_inserted(t) > 0 AND pg_stat_get_xact_tuples_updated(t) = 0 AND pg_stat_get_xact_tuples_deleted(t) > 0,
    'the rows that a transaction has written are not counted') FROM CAST('pg_temp.reasons' AS regclass) t;
