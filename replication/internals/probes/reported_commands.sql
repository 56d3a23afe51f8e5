-- Schema changes fire event triggers. EXPLAIN ANALYZE and CLUSTER need not, and are found in the catalogs.
CREATE TEMP TABLE events (tag text);
CREATE FUNCTION pg_temp.note() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO pg_temp.events VALUES (TG_TAG); END $$;
CREATE EVENT TRIGGER quorate_probe ON ddl_command_end EXECUTE FUNCTION pg_temp.note();
CREATE TEMP TABLE t (i integer);
CREATE INDEX ordered ON pg_temp.t (i);
SELECT 1 AS i INTO TEMP selected;
ALTER TABLE pg_temp.t ADD j integer;
COMMENT ON TABLE pg_temp.t IS 'reported';
GRANT SELECT ON pg_temp.t TO PUBLIC;
DROP TABLE pg_temp.selected;
SELECT pg_temp.expect(array_agg(tag) @> '{CREATE TABLE,CREATE INDEX,SELECT INTO,ALTER TABLE,COMMENT,GRANT,DROP TABLE}', 'a common schema change fires no event trigger') FROM pg_temp.events;

EXPLAIN ANALYZE CREATE TEMP TABLE explained AS SELECT 1 AS i;
SELECT pg_temp.expect(EXISTS (SELECT FROM pg_temp.events WHERE tag = 'CREATE TABLE AS')
    OR EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('pg_temp.explained') AND NOT (relhastriggers OR relhasindex) AND age(xmin) <= 0),
    'a table that EXPLAIN ANALYZE creates is neither reported nor found in pg_class');
SAVEPOINT later;
CLUSTER pg_temp.t USING ordered;
SELECT pg_temp.expect(indisclustered AND age(xmin) < 0, 'CLUSTER does not write a new version of the index''s row in pg_index')
  FROM pg_index WHERE indexrelid = 'pg_temp.ordered'::regclass;
