-- backtrace_functions notes that a transaction has passed the fence: only superusers may set it, it
-- takes a name that is no function, and it is restored with a savepoint.
CREATE ROLE quorate_probe;
CREATE FUNCTION pg_temp.run(statement text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN EXECUTE statement; END';
ALTER FUNCTION pg_temp.run(text) OWNER TO quorate_probe;
-- An operator may have granted the right to set it to everyone.
SELECT pg_temp.expect(pg_temp.outcome($$SELECT pg_temp.run('SET LOCAL backtrace_functions = quorate_passed')$$) = '42501', 'an ordinary role can set backtrace_functions')
 WHERE NOT has_parameter_privilege('quorate_probe', 'backtrace_functions', 'SET');
SET LOCAL backtrace_functions = '';
SAVEPOINT passing;
SELECT set_config('backtrace_functions', 'quorate_passed', true);
SELECT pg_temp.expect(current_setting('backtrace_functions') = 'quorate_passed', 'backtrace_functions does not keep a name that is no function');
ROLLBACK TO passing;
SELECT pg_temp.expect(current_setting('backtrace_functions') = '', 'backtrace_functions is not restored with a savepoint');
