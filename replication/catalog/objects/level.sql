-- require_level refuses a command if some region cannot read its log entry yet. Level 1
-- is the first version of the log, whose readers ignore messages that they do not know.
CREATE OR REPLACE FUNCTION quorate.require_level(needed integer, what text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (SELECT l.level FROM quorate.level l) < needed THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('cannot replicate %s while regions run versions of Quorate that cannot read it', what),
            HINT = 'Upgrade the sidecars of all regions, then try again.';
    END IF;
END $$;

-- require_binary gives the schema version 10 at log level 6, 11 at 7, and so on. Binaries look
-- at the version, not at the level, before they use a database.
CREATE OR REPLACE FUNCTION quorate.require_binary() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO quorate.version (version, objects)
    SELECT m.version, (SELECT v.objects FROM quorate.version v ORDER BY v.version DESC LIMIT 1)
      FROM (VALUES (10, /* catalog.LevelSameServer */), (11, /* catalog.LevelRecords */), (12, /* catalog.LevelChangedRoles */),
                   (13, /* catalog.LevelGateways */), (14, /* catalog.LevelTags */), (15, /* catalog.LevelUnfinished */),
                   (16, /* catalog.LevelPieces */), (17, /* catalog.LevelDatabaseSlots */), (18, /* catalog.LevelValues */),
                   (19, /* catalog.LevelAdmission */)) m (version, level)
      JOIN quorate.level l ON l.level >= m.level
    ON CONFLICT DO NOTHING
$$;
SELECT quorate.require_binary();

-- raise_level raises the log level here and, by a message, in every region that replays
-- this transaction.
CREATE OR REPLACE FUNCTION quorate.raise_level(raised integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former CONSTANT integer := (SELECT l.level FROM quorate.level l);
BEGIN
    UPDATE quorate.level SET level = raised WHERE level < raised;
    IF FOUND AND NOT quorate.is_replay() THEN
        PERFORM quorate.send('quorate.ddl.level', jsonb_build_object('level', raised)::text);
    END IF;
    IF /* catalog.LevelAllGenerated */ BETWEEN former + 1 AND raised THEN
        PERFORM quorate.report_at_level();
    END IF;
    PERFORM quorate.require_binary(), quorate.watch_types(), quorate.watch_drops(), quorate.watch_long_commands(), quorate.guard_enums(), quorate.wrap_at_level(), quorate.hide_from_dumps();
END $$;
