-- Objects of PostgreSQL itself are told from those of users by their OIDs, and a few are named by theirs.
CREATE TEMP TABLE mine ();
SELECT pg_temp.expect('pg_temp.mine'::regclass::oid >= 16384, 'a new table has an OID below 16384');
SELECT pg_temp.expect('pg_class'::regclass::oid < 10000 AND 'int4'::regtype::oid < 10000 AND 'pg_authid'::regtype::oid < 16384 AND 'pg_roles'::regclass::oid BETWEEN 10000 AND 16383,
    'the OIDs of built-in objects are not below 10000, or those that initdb makes not between 10000 and 16383');
SELECT pg_temp.expect((SELECT relowner FROM pg_class WHERE oid = 'pg_class'::regclass) = 10, 'the bootstrap superuser does not have OID 10');
SELECT pg_temp.expect('pg_catalog'::regnamespace::oid = 11, 'schema pg_catalog does not have OID 11');
SELECT pg_temp.expect((SELECT reltablespace FROM pg_class WHERE oid = 'pg_authid'::regclass) = 1664, 'the tablespace of shared catalogs does not have OID 1664');
