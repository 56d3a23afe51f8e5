-- The text of a stored expression names the function behind an operator. A trigger on UPDATE OF a generated column fires when that
-- is computed again, and only then. Its clause runs a window function, which no query can call with arguments.
CREATE TEMP TABLE reported (v integer, n integer, g integer GENERATED ALWAYS AS (v + 1) STORED);
SELECT pg_temp.expect(ARRAY(SELECT f[1]::oid::regproc::text FROM regexp_matches(adbin::text, ':(?:op)?funcid (\d+)', 'g') f) = '{int4pl}',
       'the text of a stored expression does not name its functions')
  FROM pg_attrdef WHERE adrelid = 'pg_temp.reported'::regclass;
CREATE FUNCTION pg_temp.report(stored integer) RETURNS boolean LANGUAGE plpgsql AS
$$ BEGIN RETURN set_config('quorate.probed', concat(current_setting('quorate.probed'), stored), true) IS NULL; END $$;
CREATE TRIGGER report AFTER INSERT OR UPDATE OF g ON pg_temp.reported FOR EACH ROW WHEN (pg_temp.report(NEW.g)) EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE pg_proc SET prokind = 'w' WHERE oid = 'pg_temp.report(integer)'::regprocedure;
SELECT set_config('quorate.probed', '', true);
INSERT INTO pg_temp.reported VALUES (1, 0);
UPDATE pg_temp.reported SET n = 1;
UPDATE pg_temp.reported SET v = 2;
SELECT pg_temp.expect(pg_temp.outcome('SELECT pg_temp.report(7)') = '42809', 'a query can call a window function without OVER');
SELECT pg_temp.report(7) OVER ();
SELECT pg_temp.expect(current_setting('quorate.probed') = '23', 'a trigger does not see exactly the generated values that the server computes');
