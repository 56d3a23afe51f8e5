-- A copy reads a table through a function that is written to pg_proc, and belongs to the table's owner.
-- A load marks functions SECURITY DEFINER in the same way.
CREATE ROLE quorate_probe;
CREATE SCHEMA quorate_probe;
INSERT INTO pg_proc SELECT written.* FROM pg_proc version, jsonb_populate_record(version, jsonb_build_object(
    'oid', pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index'), 'proname', 'rows', 'pronamespace', 'quorate_probe'::regnamespace::oid,
    'proowner', 'quorate_probe'::regrole::oid, 'prolang', (SELECT l.oid FROM pg_language l WHERE l.lanname = 'sql'),
    'prosrc', 'SELECT current_user, true UNION ALL SELECT current_user, false', 'prosecdef', true, 'provolatile', 's', 'proparallel', 'u',
    'proretset', true, 'prorows', 1000, 'prorettype', 'record'::regtype::oid,
    'proallargtypes', ARRAY['name'::regtype, 'bool'::regtype]::oid[], 'proargmodes', ARRAY['o', 'o'])) written
 WHERE version.oid = 'version()'::regprocedure;
SELECT pg_temp.expect(count(*) = 2 AND bool_and((r).column1 = 'quorate_probe'), 'a function that is written to pg_proc does not return its rows as its owner')
  FROM (SELECT quorate_probe.rows() AS r OFFSET 0) owned;
UPDATE pg_proc SET prosecdef = false WHERE oid = 'quorate_probe.rows()'::regprocedure;
SELECT pg_temp.expect(bool_and(column1 = current_user), 'a write to prosecdef has no effect') FROM quorate_probe.rows();
