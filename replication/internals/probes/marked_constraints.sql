-- VALIDATE CONSTRAINT reads no row if pg_constraint says that the constraint is valid.
CREATE TEMP TABLE unchecked (i integer);
INSERT INTO pg_temp.unchecked VALUES (0);
ALTER TABLE pg_temp.unchecked ADD CONSTRAINT positive CHECK (i > 0) NOT VALID;
UPDATE pg_constraint SET convalidated = true WHERE conrelid = 'pg_temp.unchecked'::regclass;
SELECT pg_temp.expect(pg_temp.outcome('ALTER TABLE pg_temp.unchecked VALIDATE CONSTRAINT positive') = 'ok', 'a constraint that is marked valid is validated again');
