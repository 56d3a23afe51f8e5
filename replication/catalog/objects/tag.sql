-- A gateway gives a session the start-up setting quorate.tag. Each transaction of that session puts the
-- tag into its entry, so that the log says what became of a request whose answer was lost.

-- opening_time says when each row of quorate.opening was written. A crash empties it, and ends all sessions.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.opening_time (shard text PRIMARY KEY, opened timestamptz NOT NULL);
SELECT quorate.guard_by('quorate.opening_time', 'quorate.admit_ours()');

-- send_tag adds the session's tag to the transaction, or fails. The result is empty.
--
-- While another region leads, a gateway may find that a request is not in the log, and send it there. The
-- request may still run here, and have written nothing yet. So what began before this region's opening
-- must not write after it. An opening that lies in the future shows that the clock was set back.
CREATE OR REPLACE FUNCTION quorate.send_tag() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    stale text;
BEGIN
    SELECT o.shard INTO stale FROM quorate.opening_time o
     WHERE o.opened > least(statement_timestamp(), transaction_timestamp()) AND o.opened <= clock_timestamp()
       AND o.shard = coalesce(nullif(current_setting('quorate.wrote', true), ''), quorate.shard());
    IF stale IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '25006', HINT = 'Start a new transaction.',
            MESSAGE = format('cannot write: this transaction began before this region took writes of shard %s', stale);
    END IF;
    RETURN left(quorate_pg_logical_emit_message(true, 'quorate.local.tag', current_setting('quorate.tag'))::text, 0);
END $$;

-- quick_tag is send_tag without a query, for the short cut of the fence. It leaves to send_tag whatever
-- may have begun before the opening. It has no search_path of its own, and goes past the wrapper of
-- pg_logical_emit_message, which has one: at the end of each such function PostgreSQL 15 visits all its settings.
CREATE OR REPLACE FUNCTION quorate.quick_tag() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    RETURN CASE WHEN pg_catalog.to_timestamp(
                pg_catalog.pg_sequence_last_value('quorate.tags_from'::pg_catalog.regclass)::pg_catalog.float8 OPERATOR(pg_catalog./) 1e6::pg_catalog.float8)
            OPERATOR(pg_catalog.<) least(pg_catalog.statement_timestamp(), pg_catalog.transaction_timestamp())
        THEN CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text, pg_catalog.current_setting('quorate.tag'))
            IS NOT NULL THEN ''::pg_catalog.text END
        ELSE quorate.send_tag() END;
END $$;

-- may_tag tells whether the fence may emit the tag itself. The request must have begun after the opening, and every role must have
-- the privilege. Once a session's request has begun after the opening, so have all its later ones. So the function is declared
-- immutable, and the caller's plan holds the result until the fence closes.
--
-- Closing resets quorate.tags_from, which invalidates each plan that has it as a constant: that is what the argument is for. A session
-- learns of this at the latest when it locks quorate.opened, so the caller must do that in an earlier expression. A change of the
-- privilege invalidates the plan too: see align_wrapped.
CREATE OR REPLACE FUNCTION quorate.may_tag(opening regclass) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (opening = 'quorate.tags_from'::regclass
        AND to_timestamp(pg_sequence_last_value('quorate.tags_from')::float8 / 1e6::float8) < least(statement_timestamp(), transaction_timestamp())
        AND has_function_privilege('public', coalesce(to_regprocedure('quorate_pg_logical_emit_message(boolean, text, text)'),
                to_regprocedure('quorate_pg_logical_emit_message(boolean, text, text, boolean)')), 'EXECUTE')) IS TRUE;
END $$;
