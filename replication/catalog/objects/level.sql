-- This file raises the log level, and says whether that is the newest.

-- at_newest_level reports whether every region can read all that this release writes. It is the only question that may be asked
-- of the log level: see catalog.LevelMin.
CREATE OR REPLACE FUNCTION quorate.at_newest_level() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT l.level < /* catalog.LevelMax */ FROM quorate.level l
$$;

-- require_binary gives the schema its newest version at the newest level. The last release then refuses the database, whose
-- log it could not read.
CREATE OR REPLACE FUNCTION quorate.require_binary() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO quorate.version (version, objects)
    SELECT /* catalog.VersionMax */, v.objects FROM quorate.version v WHERE quorate.at_newest_level() ORDER BY v.version DESC LIMIT 1
    ON CONFLICT DO NOTHING
$$;
SELECT quorate.require_binary();

-- raise_level raises the log level here and, by a message, in every region that replays this transaction. An old log may have
-- levels that the database has passed.
CREATE OR REPLACE FUNCTION quorate.raise_level(raised integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE quorate.level SET level = raised WHERE level < raised;
    IF NOT FOUND THEN
        RETURN;
    ELSIF NOT quorate.is_replay() THEN
        PERFORM quorate.send('quorate.ddl.level', jsonb_build_object('level', raised)::text);
    END IF;
    PERFORM quorate.require_binary(), quorate.wrap_at_level(), quorate.hide_from_dumps();
END $$;
