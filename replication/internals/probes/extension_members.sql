-- A row in pg_depend makes an event trigger or a publication a member of an extension, which no dump
-- contains and no restore can drop.
CREATE FUNCTION pg_temp.nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER quorate_probe ON table_rewrite EXECUTE FUNCTION pg_temp.nothing();
CREATE PUBLICATION quorate_probe;
INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
SELECT o.tableoid, o.oid, 0, 'pg_extension'::regclass, x.oid, 0, 'e'
  FROM (SELECT tableoid, oid FROM pg_event_trigger WHERE evtname = 'quorate_probe' UNION ALL SELECT tableoid, oid FROM pg_publication WHERE pubname = 'quorate_probe') o,
       pg_extension x WHERE x.extname = 'plpgsql';
SELECT pg_temp.expect(pg_temp.outcome('DROP EVENT TRIGGER quorate_probe') = '2BP01' AND pg_temp.outcome('DROP PUBLICATION quorate_probe') = '2BP01',
    'a row in pg_depend does not make an object a member of an extension');
DELETE FROM pg_depend d USING pg_event_trigger e WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e' AND e.evtname = 'quorate_probe';
SELECT pg_temp.expect(pg_temp.outcome('DROP EVENT TRIGGER quorate_probe') = 'ok', 'an object stays a member of an extension without its row in pg_depend');
