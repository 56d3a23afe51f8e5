-- Two functions say which tables are published, and the text of a row filter shows its columns.
CREATE SCHEMA quorate_probe;
CREATE TABLE quorate_probe.t (unread integer, filtered integer);
CREATE PUBLICATION quorate_probe FOR TABLE quorate_probe.t WHERE (filtered > 0);
SELECT pg_temp.expect(pg_relation_is_publishable('quorate_probe.t'::regclass) AND NOT pg_relation_is_publishable('pg_class'::regclass), 'pg_relation_is_publishable does not tell tables from catalogs');
SELECT pg_temp.expect(array_agg(relid) = ARRAY['quorate_probe.t'::regclass::oid], 'pg_get_publication_tables does not list the tables of a publication')
  FROM pg_get_publication_tables('quorate_probe'::text);
SELECT pg_temp.expect(bool_and(strpos(prqual::text, ':varattno 2 ') > 0 AND strpos(prqual::text, ':varattno 1 ') = 0), 'a stored row filter does not show the numbers of its columns')
  FROM pg_publication_rel WHERE prrelid = 'quorate_probe.t'::regclass;
