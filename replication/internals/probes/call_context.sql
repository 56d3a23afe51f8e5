-- A trigger learns from PG_CONTEXT which function has caused it, and whether any has.
CREATE SCHEMA quorate_probe;
CREATE TEMP TABLE noted (context text);
CREATE FUNCTION quorate_probe.note() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    GET DIAGNOSTICS NEW.context = PG_CONTEXT;
    RETURN NEW;
END $$;
CREATE TRIGGER note BEFORE INSERT ON pg_temp.noted FOR EACH ROW EXECUTE FUNCTION quorate_probe.note();
CREATE FUNCTION quorate_probe.open_fence(shard text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO pg_temp.noted DEFAULT VALUES;
END $$;

SELECT quorate_probe.open_fence('main');
SELECT pg_temp.expect((SELECT context ~ ' quorate_probe\.open_fence\(' AND strpos(context, E'\n') > 0 FROM pg_temp.noted),
    'PG_CONTEXT does not name a calling function with its schema');
DELETE FROM pg_temp.noted;
INSERT INTO pg_temp.noted DEFAULT VALUES;
SELECT pg_temp.expect((SELECT strpos(context, E'\n') = 0 FROM pg_temp.noted), 'PG_CONTEXT of a trigger that a client has fired is not one line');
