-- DROP OWNED and REASSIGN OWNED find the objects of the whole server only by dbid 0 in pg_shdepend.
CREATE ROLE quorate_probe;
GRANT SET ON PARAMETER quorate_probe.shared TO quorate_probe;
UPDATE pg_shdepend SET dbid = 4294967295 WHERE dbid = 0 AND refclassid = 'pg_authid'::regclass AND refobjid = 'quorate_probe'::regrole;
DROP OWNED BY quorate_probe;
SELECT pg_temp.expect(has_parameter_privilege('quorate_probe', 'quorate_probe.shared', 'SET'), 'DROP OWNED finds a shared object that is hidden in pg_shdepend');
