-- The session counts the page that nextval or setval fetches, and keeps the count until the transaction has ended.
CREATE SCHEMA quorate_probe;
CREATE SEQUENCE quorate_probe.counted;
CREATE FUNCTION pg_temp.fetched() RETURNS bigint LANGUAGE sql RETURN pg_stat_get_xact_blocks_fetched('quorate_probe.counted'::regclass);
CREATE TEMP TABLE counts AS SELECT 0 AS step, pg_temp.fetched() AS pages;
CREATE FUNCTION pg_temp.searched() RETURNS bigint LANGUAGE sql RETURN pg_stat_get_xact_numscans('pg_sequence_seqrelid_index'::regclass);
CREATE TEMP TABLE searches AS SELECT pg_temp.searched() AS earlier;
SELECT nextval('quorate_probe.counted');
SELECT pg_temp.expect(pg_temp.searched() > earlier OR current_setting('ignore_system_indexes') = 'on',
    'the first nextval of a sequence is not counted as a search of pg_sequence') FROM pg_temp.searches;
INSERT INTO pg_temp.counts VALUES (1, pg_temp.fetched());
SELECT setval('quorate_probe.counted', 7);
INSERT INTO pg_temp.counts VALUES (2, pg_temp.fetched());
SELECT pg_temp.expect(count(DISTINCT pages) = 3, 'nextval or setval is not counted as a fetched page') FROM pg_temp.counts;

SAVEPOINT drawing;
SELECT nextval('quorate_probe.counted') AS undone;
ROLLBACK TO drawing;
DISCARD SEQUENCES;
SELECT pg_stat_force_next_flush(), pg_stat_clear_snapshot();
SELECT pg_temp.expect(pg_temp.fetched() > max(pages), 'the count of fetched pages does not last until the end of the transaction') FROM pg_temp.counts;
SELECT pg_temp.expect(starts_with((pg_identify_object_as_address('pg_class'::regclass, 'quorate_probe.counted'::regclass, 0)).object_names[1], 'quorate_probe'),
    'pg_identify_object_as_address does not name the schema of a sequence');
