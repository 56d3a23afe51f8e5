-- Both forms of pg_logical_emit_message give their name to a wrapper with a fixed OID.
SELECT pg_temp.expect(NOT EXISTS (SELECT FROM pg_proc WHERE oid IN (16361, 16362) AND proname <> 'pg_logical_emit_message'), 'another function has OID 16361 or 16362');
SELECT pg_temp.expect(array_agg(oidvectortypes(proargtypes) ORDER BY oidvectortypes(proargtypes) COLLATE "C") = ARRAY['boolean, text, bytea' || flush, 'boolean, text, text' || flush],
    'pg_logical_emit_message has other arguments than its wrappers')
  FROM (SELECT CASE WHEN current_setting('server_version_num')::integer >= 170000 THEN ', boolean' ELSE '' END) v (flush)
  LEFT JOIN pg_proc ON proname IN ('pg_logical_emit_message', 'quorate_pg_logical_emit_message') AND oid < 16320 GROUP BY flush;
DO $$
BEGIN
    EXECUTE format('ALTER FUNCTION %s RENAME TO quorate_probe', (SELECT min(oid)::regprocedure FROM pg_proc
        WHERE proname IN ('pg_logical_emit_message', 'quorate_pg_logical_emit_message') AND oid < 16320));
    -- Nobody decodes the message, because its transaction is rolled back.
    PERFORM pg_temp.expect(pg_temp.outcome('SELECT pg_catalog.quorate_probe(true, ''quorate.local.probe'', '''')') = 'ok', 'pg_logical_emit_message does not work under another name');
END $$;
