-- Replay reads from an error which right a role lacks, and lends it by a write to a catalog.
CREATE ROLE quorate_probe;
CREATE SCHEMA quorate_probe;
REVOKE ALL ON SCHEMA quorate_probe FROM PUBLIC; -- whatever the default privileges say
CREATE TEMP TABLE closed ();
REVOKE ALL ON pg_temp.closed FROM PUBLIC;
CREATE TEMP TABLE secured ();
ALTER TABLE pg_temp.secured ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY, OWNER TO quorate_probe;
CREATE FUNCTION pg_temp.reserved() RETURNS void LANGUAGE plpgsql AS 'BEGIN END';
REVOKE ALL ON FUNCTION pg_temp.reserved() FROM PUBLIC;
CREATE FUNCTION quorate_probe.run(statement text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET row_security = off AS $$ BEGIN EXECUTE statement; END $$;
ALTER FUNCTION quorate_probe.run(text) OWNER TO quorate_probe;

-- lacks returns the kind and name of what a statement is refused for, or 'nothing'.
CREATE FUNCTION pg_temp.lacks(statement text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    here    CONSTANT text := 'PL/pgSQL function quorate_probe.run(text) line ';
    context text;
BEGIN
    PERFORM quorate_probe.run(statement);
    RETURN 'nothing';
EXCEPTION WHEN insufficient_privilege THEN
    GET STACKED DIAGNOSTICS context = PG_EXCEPTION_CONTEXT;
    PERFORM pg_temp.expect(starts_with(context, here) OR starts_with(context, 'SQL statement "' || statement || E'"\n' || here),
        'the context of a refusal does not begin with the statement or the function that ran it');
    RETURN array_to_string(coalesce(regexp_match(SQLERRM, '^permission denied for (schema|database|table|function) (.*)$'),
                                    regexp_match(SQLERRM, '^query would be affected by (row-level security) policy for table "(.*)"$')), ' ');
END $$;

SELECT pg_temp.expect(pg_temp.lacks(c.statement) = c.lacks, format('a refusal does not name %s in the expected words', c.lacks)) FROM (VALUES
    ('CREATE DOMAIN quorate_probe.d AS integer', 'schema quorate_probe'), ('TABLE pg_temp.closed', 'table closed'),
    ('SELECT pg_temp.reserved()', 'function reserved'), ('TABLE pg_temp.secured', 'row-level security secured')) c (statement, lacks);
-- The row of the database is shared with other sessions, so the probe lends no right on it.
SELECT pg_temp.expect(pg_temp.lacks('CREATE SCHEMA quorate_probe_own') = 'database ' || current_database(), 'a refusal does not name the database in the expected words')
 WHERE NOT has_database_privilege('quorate_probe', current_database(), 'CREATE');

UPDATE pg_namespace SET nspacl = nspacl || makeaclitem('quorate_probe'::regrole, nspowner, 'CREATE', false) WHERE nspname = 'quorate_probe';
UPDATE pg_proc SET proacl = proacl || makeaclitem('quorate_probe'::regrole, proowner, 'EXECUTE', false) WHERE oid = 'pg_temp.reserved()'::regprocedure;
UPDATE pg_class SET relacl = NULL, relforcerowsecurity = false WHERE oid = 'pg_temp.secured'::regclass;
SELECT pg_temp.expect(pg_temp.lacks(statement) = 'nothing', 'a right that is written to a catalog has no effect')
  FROM unnest(ARRAY['CREATE DOMAIN quorate_probe.d AS integer', 'SELECT pg_temp.reserved()', 'TABLE pg_temp.secured']) statement;
