-- pg_stat_get_last_analyze_time says when ANALYZE has last run on a table.
CREATE TEMP TABLE analyzed (i integer);
SET LOCAL stats_fetch_consistency = none;
ANALYZE pg_temp.analyzed;
SELECT pg_temp.expect(pg_stat_get_last_analyze_time('pg_temp.analyzed'::regclass) IS NOT NULL, 'pg_stat_get_last_analyze_time does not notice ANALYZE');
