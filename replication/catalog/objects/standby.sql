-- A follower's server is not in recovery, and writes a WAL of its own. A program that compares its position with the leader's
-- would take it for fresh. So on listen.postgres_read the wrappers of builtins.sql answer as a standby that streams no WAL.
-- These functions read only what the sidecar has published, because a reader of the fence may have to wait, and would keep it from closing.

-- followed_shard returns the shard of a gateway's session if that session is to see a standby, and otherwise null. The consumer of
-- a replication slot of this region needs this server's positions. A superuser counts as one while the database has such a slot.
CREATE OR REPLACE FUNCTION quorate.followed_shard() RETURNS text
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own text;
BEGIN
    IF current_setting('quorate.awaits', true) = 'on' THEN
        RETURN NULL;
    END IF;
    own := coalesce((SELECT s.name FROM quorate.shard s WHERE s.name = current_setting('quorate.shard', true)), quorate.shard());
    IF EXISTS (SELECT FROM quorate.published p WHERE p.shard = own AND p.state->>'leader' = p.state->>'region')
       OR (SELECT CASE WHEN NOT r.rolsuper THEN r.rolreplication
                       ELSE EXISTS (SELECT FROM pg_replication_slots s WHERE s.database = current_database() AND s.slot_name !~ '/* ownname.Slot */') END
             FROM pg_roles r WHERE r.rolname = session_user) THEN
        RETURN NULL;
    END IF;
    RETURN own;
END $$;

-- refuse_position has the code that a standby gives for pg_current_wal_lsn.
CREATE OR REPLACE FUNCTION quorate.refuse_position(asker text) RETURNS void
LANGUAGE plpgsql PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s cannot be executed in a region that does not lead', asker),
        DETAIL = 'Each region writes its own WAL, so the positions of two regions cannot be compared.',
        HINT = 'Wait for a commit with quorate.read_after, and read the lag in quorate.status. A direct connection gets this server''s own position.';
END $$;

-- replayed_until returns the time at which the leader committed the last applied transaction that quorate.log has. Monitors take
-- null for no lag, so a region that is behind does not answer with that.
CREATE OR REPLACE FUNCTION quorate.replayed_until(shard text) RETURNS timestamptz
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    until CONSTANT timestamptz := (SELECT c.first_time + coalesce(c.times[cardinality(c.times)], 0) * interval '1 microsecond' FROM quorate.log_columns c
                                    WHERE c.shard = replayed_until.shard AND c.region IS NOT NULL
                                      AND c.last_slot <= quorate.applied_slot(replayed_until.shard) ORDER BY c.last_slot DESC LIMIT 1);
BEGIN
    IF until IS NULL AND EXISTS (SELECT FROM quorate.status s WHERE s.shard = replayed_until.shard AND s.lag_seconds > 0) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'this region is behind, and does not know the time of the last transaction that it has applied',
            HINT = 'Read lag_seconds in quorate.status.';
    END IF;
    RETURN until;
END $$;
