-- A transaction may store a regclass, or a value of a similar type, and commit after another one has dropped the object. The log
-- then has a name that no longer exists. So replay remembers what it has dropped, and package typinput gives such a value the
-- number that the object had here. See decision 0223.

DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.dropped_objects') IS NULL THEN -- CREATE INDEX would wait for replay
        -- A row is one command. A key of numbers is a type and the text of one of its values, as in "regclass public.orders".
        CREATE UNLOGGED TABLE quorate.dropped_objects (at timestamptz NOT NULL, numbers jsonb NOT NULL);
        CREATE INDEX ON quorate.dropped_objects (at);
    END IF;
END $$;

-- unquoted removes the quotes that quote_all_identifiers may have added to a name.
CREATE OR REPLACE FUNCTION quorate.unquoted(name text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$ SELECT pg_catalog.regexp_replace(name, '"([a-z_][a-z0-9_]*)"', E'\\1', 'g') $$;

-- remember_dropped records what a command of main's log has dropped, and forgets some of what was dropped more than a day ago.
-- Another log may have given the name again, and a row of main may mean that object.
CREATE OR REPLACE FUNCTION quorate.remember_dropped() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    IF nullif(current_setting('quorate.wrote', true), '') <> quorate.shard() THEN
        RETURN;
    END IF;
    -- The text of a value leaves out the schema pg_catalog, also in the types of arguments.
    INSERT INTO quorate.dropped_objects
    SELECT now(), jsonb_object_agg(n.type || ' ' || regexp_replace(quorate.unquoted(d.object_identity), '(^|[(,])pg_catalog[.]', E'\\1', 'g'), d.objid)
      FROM pg_event_trigger_dropped_objects() d JOIN (VALUES
            ('pg_class'::regclass, 'regclass'), ('pg_type', 'regtype'), ('pg_proc', 'regprocedure'), ('pg_operator', 'regoperator'), ('pg_collation', 'regcollation'),
            ('pg_ts_config', 'regconfig'), ('pg_ts_dict', 'regdictionary'), ('pg_namespace', 'regnamespace')) n (catalog, type) ON n.catalog = d.classid
     WHERE d.objsubid = 0 AND d.object_identity IS NOT NULL HAVING count(*) > 0;
    DELETE FROM quorate.dropped_objects o WHERE o.ctid = ANY (ARRAY(
        SELECT f.ctid FROM quorate.dropped_objects f WHERE f.at < now() - interval '1 day' LIMIT 100 FOR UPDATE SKIP LOCKED));
END $$;

-- dropped_number returns the number that the object of a value had, or null if replay has not dropped it. It is null for the rows of
-- another log than main's too, because these may name a new object of that name which this region has not got yet.
CREATE OR REPLACE FUNCTION quorate.dropped_number(type text, value text) RETURNS oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key CONSTANT text := type || ' ' || quorate.unquoted(value);
BEGIN
    IF nullif(current_setting('quorate.wrote', true), '') <> quorate.shard() THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT o.numbers->>key FROM quorate.dropped_objects o WHERE o.numbers ? key ORDER BY o.at DESC, o.ctid DESC LIMIT 1);
END $$;
