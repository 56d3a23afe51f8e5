-- A transaction may store a regclass, or a value of a similar type, and commit after another one has dropped the object. The log
-- then has a name that no longer exists. So replay remembers what it has dropped, and package typinput gives such a value the
-- number that the object had here.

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

-- forget_old_names deletes some of what was recorded more than a day ago.
CREATE OR REPLACE FUNCTION quorate.forget_old_names() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM quorate.dropped_objects o WHERE o.ctid = ANY (ARRAY(
        SELECT f.ctid FROM quorate.dropped_objects f WHERE f.at < now() - interval '1 day' LIMIT 100 FOR UPDATE SKIP LOCKED));
END $$;

-- remember_dropped records what a command of main's log has dropped.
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
      FROM pg_event_trigger_dropped_objects() d JOIN /* pgversion.ObjectTypes */ n ON n.catalog = d.classid AND NOT n.ambiguous
     WHERE d.objsubid = 0 AND d.object_identity IS NOT NULL HAVING count(*) > 0;
    PERFORM quorate.forget_old_names();
END $$;

-- dropped_number returns the number that the object of a value had, or null if replay has not dropped it. It is null for the rows of
-- another log than main's too, because these may name a new object of that name which this region has not got yet.
CREATE OR REPLACE FUNCTION quorate.dropped_number(type text, value text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key    CONSTANT text := type || ' ' || quorate.unquoted(value);
    number oid;
BEGIN
    IF nullif(current_setting('quorate.wrote', true), '') <> quorate.shard() THEN
        RETURN NULL;
    END IF;
    number := (SELECT o.numbers->>key FROM quorate.dropped_objects o WHERE o.numbers ? key ORDER BY o.at DESC, o.ctid DESC LIMIT 1);
    IF type = 'regrole' AND number IS NOT NULL THEN -- see remember_roles
        INSERT INTO quorate.dropped_objects SELECT now(), used FROM jsonb_build_object('used', key, 'as', number) used
         WHERE NOT EXISTS (SELECT FROM quorate.dropped_objects o WHERE o.at = now() AND o.numbers = used);
    END IF;
    RETURN number;
END $$;

-- remember_roles records the former names of the roles that a leader's state has just renamed or dropped. No trigger fires for these
-- commands, so they cannot wait for writers. changed is that of record_roles, which runs afterwards.
--
-- A state may follow the rows of the transaction that has created a role. So if a row has used a former name, and another role
-- has that name now, the row may have meant either, and replay has to stop.
CREATE OR REPLACE FUNCTION quorate.remember_roles(changed text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    recorded CONSTANT jsonb := quorate.recorded_roles();
    doubtful name;
BEGIN
    SELECT a.rolname INTO doubtful FROM quorate.dropped_objects o JOIN pg_authid a ON a.rolname = (parse_ident(substr(o.numbers->>'used', length('regrole ') + 1)))[1]::name
     WHERE o.numbers ? 'used' AND a.oid <> (o.numbers->>'as')::oid AND recorded->>a.oid::text IS DISTINCT FROM a.rolname::text AND o.at > now() - interval '1 day';
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = 'QR002', MESSAGE = format('a row names role %I, and may mean the former role of that name or the new one', doubtful);
    END IF;
    INSERT INTO quorate.dropped_objects
    SELECT now(), jsonb_object_agg('regrole ' || quorate.unquoted(quote_ident(r.value)), r.key) FROM jsonb_each_text(recorded) r
     WHERE (changed IS NULL OR r.value = ANY (changed)) AND pg_get_userbyid(r.key::oid) <> r.value HAVING count(r.key) > 0;
    IF FOUND THEN
        PERFORM quorate.forget_old_names();
    END IF;
END $$;
