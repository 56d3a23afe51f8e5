-- The text of a stored default shows whether another region could compute another value.
CREATE TEMP TABLE t (a float8 DEFAULT random(), b timestamptz DEFAULT CURRENT_TIMESTAMP, c name DEFAULT CURRENT_USER, d date DEFAULT CURRENT_DATE);
SELECT pg_temp.expect(adbin::text ~ '\{(SQLVALUEFUNCTION|NEXTVALUEEXPR)\M' OR EXISTS (
           SELECT FROM regexp_matches(adbin::text, ':(?:funcid|opfuncid) (\d+)', 'g') f JOIN pg_proc p ON p.oid = f[1]::oid WHERE p.provolatile <> 'i'),
       format('the stored default %s looks like a constant', pg_get_expr(adbin, adrelid)))
  FROM pg_attrdef WHERE adrelid = 'pg_temp.t'::regclass;
