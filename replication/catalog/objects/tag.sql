-- A gateway gives a session the start-up setting quorate.tag. Each transaction of that session puts the
-- tag into its entry, so that the log says what became of a request whose answer was lost. See decision 0153.

-- opening_time says when each row of quorate.opening was written. A crash empties it, and ends all sessions.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.opening_time (shard text PRIMARY KEY, opened timestamptz NOT NULL);
REVOKE ALL ON quorate.opening_time FROM PUBLIC;
SELECT quorate.guard_by('quorate.opening_time', 'quorate.admit_ours()');

-- send_tag adds the session's tag to the transaction, or fails. The result is empty.
--
-- While another region leads, a gateway may find that a request is not in the log, and send it there. The
-- request may still run here, and have written nothing yet. So what began before this region's opening
-- must not write after it. An opening that lies in the future shows that the clock was set back.
CREATE OR REPLACE FUNCTION quorate.send_tag() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reached integer;
    stale   text;
BEGIN
    SELECT l.level, (SELECT o.shard FROM quorate.opening_time o
                      WHERE o.opened > least(statement_timestamp(), transaction_timestamp()) AND o.opened <= clock_timestamp()
                        AND o.shard = coalesce(nullif(current_setting('quorate.wrote', true), ''), quorate.shard()))
      INTO reached, stale FROM quorate.level l;
    IF reached < 10 THEN
        PERFORM quorate.require_level(10, 'the writes of a session with quorate.tag');
    ELSIF stale IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '25006', HINT = 'Start a new transaction.',
            MESSAGE = format('cannot write: this transaction began before this region took writes of shard %s', stale);
    END IF;
    PERFORM quorate.send('quorate.tag', '{"session": ' || to_json(current_setting('quorate.tag')) || '}');
    RETURN '';
END $$;
GRANT EXECUTE ON FUNCTION quorate.send_tag() TO PUBLIC;
