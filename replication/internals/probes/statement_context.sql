-- An event trigger finds the text of its command in PG_CONTEXT, or in current_query().
CREATE SCHEMA quorate_probe;
CREATE TEMP TABLE events (n integer GENERATED ALWAYS AS IDENTITY, object text, own text, outside text, query text);
CREATE FUNCTION quorate_probe.ddl_end() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    whole text;
    rest  text;
BEGIN
    GET DIAGNOSTICS whole = PG_CONTEXT;
    rest := substr(whole, strpos(whole, E'\nPL/pgSQL function quorate_probe.capture() line ') + 1);
    INSERT INTO pg_temp.events (object, own, outside, query)
    SELECT c.object_identity, whole, substr(rest, strpos(rest, E'\n') + 1), current_query() FROM pg_event_trigger_ddl_commands() c;
END $$;
CREATE FUNCTION quorate_probe.capture() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate_probe.ddl_end();
END $$;
CREATE FUNCTION pg_temp.long_command() RETURNS text LANGUAGE sql
RETURN E'CREATE DOMAIN quorate_probe.c AS text\n DEFAULT ''"quoted"\n''''\\' || repeat('long ', 2000) || '''';
CREATE FUNCTION quorate_probe.in_sql() RETURNS void LANGUAGE sql AS 'SELECT 1; CREATE DOMAIN quorate_probe.d AS integer';
CREATE EVENT TRIGGER quorate_probe ON ddl_command_end EXECUTE FUNCTION quorate_probe.capture();

CREATE DOMAIN quorate_probe.a AS integer;
CREATE DOMAIN quorate_probe.b AS integer;
DO $$ BEGIN EXECUTE pg_temp.long_command(); END $$;
SELECT quorate_probe.in_sql();

SELECT pg_temp.expect(string_agg(right(object, 1), '' ORDER BY n) = 'abcd', 'the commands of a query string do not fire their events once each, in their order') FROM pg_temp.events;
SELECT pg_temp.expect(split_part(own, E'\n', 4) = '', 'PG_CONTEXT of a client''s command has more than the three lines of the event trigger'),
       pg_temp.expect(starts_with(query, '-- An event trigger finds') AND strpos(right(query, 40), 'the end of the query string') > 0, 'current_query() is not the whole query string')
  FROM pg_temp.events WHERE n = 1;
SELECT pg_temp.expect(split_part(own, E'\n', 4) <> '' AND starts_with(outside, 'SQL statement "' || pg_temp.long_command() || E'"\nPL/pgSQL '),
    'PG_CONTEXT does not quote the whole command that EXECUTE runs') FROM pg_temp.events WHERE n = 3;
SELECT pg_temp.expect(split_part(own, E'\n', 4) <> '' AND regexp_match(outside, '^SQL function "([^\n]*)" statement (\d+)') = '{in_sql,2}',
    'PG_CONTEXT does not say which statement of a function in SQL runs') FROM pg_temp.events WHERE n = 4;
-- The probe looks for this line at the end of the query string
