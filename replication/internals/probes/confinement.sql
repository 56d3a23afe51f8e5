-- Summarizing a BRIN index evaluates its expression once a row, as a security-restricted operation,
-- and a volatile function that the expression calls may write.
CREATE ROLE quorate_probe;
CREATE SCHEMA quorate_probe;
CREATE TABLE quorate_probe.confinement (id integer NOT NULL) WITH (autovacuum_enabled = off);
INSERT INTO quorate_probe.confinement VALUES (1);
CREATE TEMP TABLE runs (role name, refusals text[]);
GRANT INSERT ON pg_temp.runs TO quorate_probe;
GRANT EXECUTE ON FUNCTION pg_temp.outcome(text) TO quorate_probe;
CREATE FUNCTION quorate_probe.run_confined() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO pg_temp.runs VALUES (current_user, ARRAY[pg_temp.outcome('SET LOCAL ROLE NONE'), pg_temp.outcome('DECLARE held CURSOR WITH HOLD FOR SELECT 1'),
        pg_temp.outcome('CREATE TEMP TABLE left_behind ()')]);
END $$;
CREATE FUNCTION quorate_probe.confined(id integer) RETURNS integer LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('quorate.probed', true) = 'on' THEN
        PERFORM quorate_probe.run_confined();
    END IF;
    RETURN 0;
END $$;
CREATE INDEX runs ON quorate_probe.confinement USING brin (quorate_probe.confined(id));

UPDATE pg_proc SET proowner = 'quorate_probe'::regrole WHERE oid = 'quorate_probe.run_confined()'::regprocedure;
SET LOCAL quorate.probed = on;
SELECT brin_desummarize_range('quorate_probe.runs', 0);
SELECT pg_temp.expect(brin_summarize_range('quorate_probe.runs', 0) = 1, 'brin_summarize_range does not summarize a range again');
SELECT pg_temp.expect(count(*) = 1, 'summarizing does not evaluate the expression of an index once'),
       pg_temp.expect(bool_and(role = 'quorate_probe' AND refusals = '{42501,42501,42501}'), 'summarizing is not a security-restricted operation') FROM pg_temp.runs;

-- A row that SQL inserts into pg_proc is a function of the role that it names.
CREATE TEMP TABLE copied AS SELECT * FROM pg_proc WHERE oid = 'quorate_probe.run_confined()'::regprocedure;
UPDATE pg_temp.copied SET oid = pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index'), proname = 'run_copy';
INSERT INTO pg_proc TABLE pg_temp.copied;
SELECT quorate_probe.run_copy();
SELECT pg_temp.expect(count(*) = 2, 'a copy of a row of pg_proc does not run as its owner') FROM pg_temp.runs WHERE role = 'quorate_probe';
