-- Flags in the catalogs switch the constraints of a table, a partition and a domain off and on.
CREATE DOMAIN pg_temp.positive AS integer CHECK (VALUE > 0);
CREATE DOMAIN pg_temp.present AS integer NOT NULL;
CREATE TEMP TABLE parent (i integer, p pg_temp.positive DEFAULT 1, n pg_temp.present DEFAULT 1, j integer) PARTITION BY LIST (i);
CREATE TEMP TABLE part PARTITION OF pg_temp.parent (CHECK (j > 0)) FOR VALUES IN (1);
CREATE FUNCTION pg_temp.accepted() RETURNS bigint LANGUAGE sql AS $$
    SELECT count(*) FROM unnest(ARRAY['(2, 1, 1, 1)', '(1, 0, 1, 1)', '(1, 1, NULL, 1)', '(1, 1, 1, 0)']) v WHERE pg_temp.outcome('INSERT INTO pg_temp.part VALUES ' || v) = 'ok'
$$;
SELECT pg_temp.accepted(); -- the session has cached the constraints
UPDATE pg_class SET relchecks = 0, relispartition = false WHERE oid = 'pg_temp.part'::regclass;
UPDATE pg_constraint SET contype = '-' WHERE contypid = 'pg_temp.positive'::regtype AND contype = 'c';
UPDATE pg_type SET typnotnull = false WHERE oid = 'pg_temp.present'::regtype;
SELECT pg_temp.expect(pg_temp.accepted() = 4, 'a constraint is enforced although the catalogs say that there is none');
UPDATE pg_class SET relchecks = 1, relispartition = true WHERE oid = 'pg_temp.part'::regclass;
UPDATE pg_constraint SET contype = 'c' WHERE contypid = 'pg_temp.positive'::regtype AND contype = '-';
UPDATE pg_type SET typnotnull = true WHERE oid = 'pg_temp.present'::regtype;
SELECT pg_temp.expect(pg_temp.accepted() = 0, 'a constraint is not enforced again when the catalogs are restored');
