-- The attributes and settings of roles are written as they are stored. A command that changes them
-- writes a new version of a row, by which the leader notices it.
CREATE ROLE quorate_probe VALID UNTIL '2001-01-01';
CREATE FUNCTION pg_temp.mark() RETURNS bigint LANGUAGE sql AS $$
    SELECT bit_xor(m) FROM (SELECT hashtidextended(ctid, xmin::text::bigint) FROM pg_authid WHERE rolname = 'quorate_probe'
        UNION ALL SELECT hashtidextended(ctid, -xmin::text::bigint) FROM pg_db_role_setting WHERE setrole = 'quorate_probe'::regrole) s (m)
$$;
DO $$
DECLARE
    command text;
    before  bigint;
BEGIN
    FOREACH command IN ARRAY ARRAY['ALTER ROLE quorate_probe CONNECTION LIMIT 1', 'ALTER ROLE quorate_probe SET work_mem = 64', 'ALTER ROLE quorate_probe SET work_mem = 65',
                                   'ALTER ROLE quorate_probe RESET ALL'] LOOP
        before := pg_temp.mark();
        EXECUTE command;
        PERFORM pg_temp.expect(pg_temp.mark() <> before, 'a change of a role leaves the position and xmin of its rows as they were');
    END LOOP;
END $$;

UPDATE pg_authid SET rolsuper = false, rolinherit = true, rolcreaterole = true, rolcreatedb = false, rolcanlogin = false, rolreplication = false,
    rolbypassrls = false, rolconnlimit = 2, rolvaliduntil = NULL, rolpassword = NULL WHERE rolname = 'quorate_probe';
CREATE FUNCTION pg_temp.run(statement text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN EXECUTE statement; END';
ALTER FUNCTION pg_temp.run(text) OWNER TO quorate_probe;
SELECT pg_temp.expect(pg_temp.outcome($$SELECT pg_temp.run('CREATE ROLE quorate_probe_made')$$) = 'ok', 'an attribute that is written to pg_authid has no effect');

INSERT INTO pg_db_role_setting (setrole, setdatabase, setconfig) VALUES ('quorate_probe'::regrole, 0, '{work_mem=64,jit=off}');
ALTER ROLE quorate_probe RESET jit;
SELECT pg_temp.expect((SELECT setconfig FROM pg_db_role_setting WHERE setrole = 'quorate_probe'::regrole) = '{work_mem=64}', 'the server does not read a row that is written to pg_db_role_setting');
