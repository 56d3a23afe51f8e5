-- pg_get_function_sqlbody returns the text of a parsed body.
CREATE FUNCTION pg_temp.parsed() RETURNS text LANGUAGE sql RETURN current_setting('a.b');
SELECT pg_temp.expect(pg_get_function_sqlbody('pg_temp.parsed()'::regprocedure) ~ 'current_setting\(''a\.b''', 'pg_get_function_sqlbody does not return the body of a function');
