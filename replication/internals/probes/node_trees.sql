-- The text of a stored expression shows which functions, operators, types and conversions it uses.
CREATE DOMAIN pg_temp.own AS integer;
CREATE FUNCTION pg_temp.own(integer, integer) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT true';
CREATE TEMP TABLE t (i integer, f float8, b bytea, p point, CONSTRAINT calls CHECK (pg_temp.own(i, i)), CONSTRAINT adds CHECK (i + 1 IS NULL),
    CONSTRAINT casts CHECK (i::pg_temp.own IS NULL), CONSTRAINT prints_float CHECK (f::text IS NULL), CONSTRAINT prints_bytes CHECK (b::text IS NULL), CONSTRAINT prints_point CHECK (p::text IS NULL));
SELECT pg_temp.expect((SELECT conbin::text FROM pg_constraint WHERE conrelid = 'pg_temp.t'::regclass AND conname = c.name) ~ c.pattern,
       format('a stored expression that %s does not match %L', replace(c.name, '_', ' '), c.pattern)) FROM (VALUES
    ('calls', format(':funcid %s ', 'pg_temp.own(integer, integer)'::regprocedure::oid)),
    ('adds', format(':opno %s\M', '+(integer, integer)'::regoperator::oid)),
    ('adds', format(':opfuncid %s\M', 'int4pl'::regproc::oid)),
    ('casts', format(':resulttype %s\M', 'pg_temp.own'::regtype::oid)),
    ('prints_float', '\{COERCEVIAIO\M'), ('prints_float', 'type 701\M'), ('prints_bytes', 'type 17\M'), ('prints_point', 'type 600\M')) c (name, pattern);
