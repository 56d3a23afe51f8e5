-- Flags in pg_class switch the triggers and rules of a table off and on, also those that always fire.
CREATE TEMP TABLE written (i integer);
CREATE TEMP TABLE effects (i integer);
CREATE FUNCTION pg_temp.effect() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO pg_temp.effects VALUES (NEW.i); RETURN NEW; END';
CREATE TRIGGER effect BEFORE INSERT ON pg_temp.written FOR EACH ROW EXECUTE FUNCTION pg_temp.effect();
CREATE RULE effect AS ON INSERT TO pg_temp.written DO ALSO INSERT INTO pg_temp.effects VALUES (NEW.i);
ALTER TABLE pg_temp.written ENABLE ALWAYS TRIGGER effect, ENABLE ALWAYS RULE effect;
INSERT INTO pg_temp.written VALUES (1);
UPDATE pg_class SET relhastriggers = false, relhasrules = false WHERE oid = 'pg_temp.written'::regclass;
INSERT INTO pg_temp.written VALUES (2);
UPDATE pg_class SET relhastriggers = true, relhasrules = true WHERE oid = 'pg_temp.written'::regclass;
INSERT INTO pg_temp.written VALUES (3);
SELECT pg_temp.expect(array_agg(i ORDER BY i) = '{1,1,3,3}', 'triggers and rules do not follow relhastriggers and relhasrules') FROM pg_temp.effects;
