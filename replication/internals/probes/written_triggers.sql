-- The fence is a trigger that is written to the catalogs, with marks of Quorate's own.
CREATE TEMP TABLE fenced (i integer);
CREATE TEMP TABLE guarded (i integer);
INSERT INTO pg_temp.fenced VALUES (1); -- the session has cached the table without triggers
CREATE FUNCTION pg_temp.fence() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_WHEN = 'BEFORE' AND TG_LEVEL = 'STATEMENT' THEN
        RAISE USING ERRCODE = CASE TG_ARGV[0] WHEN 'session' THEN 'QP002' ELSE 'QP001' END;
    END IF;
    RETURN NULL;
END $$;
CREATE FUNCTION pg_temp.add_trigger(relation regclass, type integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    made     oid := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
    function oid := 'pg_temp.fence()'::regprocedure;
BEGIN
    INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
                            tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs)
    VALUES (made, relation, 0, 'fence', function, type, 'A', true, 0, 0, 0, false, false, 0, '', '');
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    VALUES ('pg_trigger'::regclass, made, 0, 'pg_class'::regclass, relation, 0, 'a'),
           ('pg_trigger'::regclass, made, 0, 'pg_proc'::regclass, function, 0, 'n');
    UPDATE pg_class SET relhastriggers = true WHERE oid = relation;
END $$;
CREATE FUNCTION pg_temp.refuses_all(code text) RETURNS boolean LANGUAGE sql AS $$
    SELECT bool_and(pg_temp.outcome(format(w, 'pg_temp.fenced')) = code)
      FROM unnest(ARRAY['INSERT INTO %s VALUES (2)', 'UPDATE %s SET i = 2 WHERE false', 'DELETE FROM %s WHERE false', 'TRUNCATE %s']) w
$$;

SELECT pg_temp.add_trigger('pg_temp.fenced', 62), pg_temp.add_trigger('pg_temp.guarded', 7);
SELECT pg_temp.expect(pg_temp.refuses_all('QP001'), 'a trigger that is written to pg_trigger does not fire before each write');
INSERT INTO pg_temp.guarded VALUES (1);
SELECT pg_temp.expect(NOT EXISTS (SELECT FROM pg_temp.guarded), 'a trigger that is written to pg_trigger does not fire before each row');

SET LOCAL session_replication_role = replica;
UPDATE pg_trigger SET tgnargs = 1, tgargs = 'session\000', tginitdeferred = true WHERE tgrelid = 'pg_temp.fenced'::regclass;
UPDATE pg_class SET relhastriggers = true WHERE oid = 'pg_temp.fenced'::regclass;
SELECT pg_temp.expect(pg_temp.refuses_all('QP002'), 'a changed trigger is not read again when its table''s row is written, or does not always fire');
SET LOCAL session_replication_role = origin;
DROP TABLE pg_temp.fenced;
SELECT pg_temp.expect(count(*) = 1, 'a trigger that is written to pg_trigger is not dropped with its table') FROM pg_depend
 WHERE refclassid = 'pg_proc'::regclass AND refobjid = 'pg_temp.fence()'::regprocedure;
