-- A follower uses up transaction ids as the leader assigns them, so its server's snapshot shows the leader's transactions as ended,
-- whether it has their rows or not. Clients therefore get another one: the last snapshot that the leader has sent through the log,
-- and the commits that replay has applied since. Both are rows, so they are exactly as old as the other rows that a statement sees.
-- Nothing is sent or stored until a client of the database has asked for a snapshot.

-- leader_snapshot has one row from then on.
CREATE TABLE IF NOT EXISTS quorate.leader_snapshot (
    one      boolean PRIMARY KEY DEFAULT true CHECK (one),
    ended    int8multirange NOT NULL, -- the ids of the transactions that have ended
    slot     bigint NOT NULL,         -- later_commits counts from here
    newest   bigint NOT NULL,         -- the highest id of a commit that replay has noted before that slot
    own      boolean NOT NULL,        -- this region has led since it last applied a snapshot
    complete boolean NOT NULL,        -- the first snapshot lacks the commits that were in the log, but waited for a majority
    taken    timestamptz NOT NULL DEFAULT pg_catalog.now()
);

-- later_commits has a row for each batch of replay. To update one row instead would slow down beside a long reader.
CREATE TABLE IF NOT EXISTS quorate.later_commits (slot bigint PRIMARY KEY, ids int8multirange NOT NULL);

-- want_snapshot tells the sidecar, which asks the leader. The message is in no log, and outlasts a rollback.
CREATE OR REPLACE FUNCTION quorate.want_snapshot() RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate_pg_logical_emit_message(false, 'quorate.local.snapshot', '');
END $$;

-- id_ranges returns a set of transaction ids.
CREATE OR REPLACE FUNCTION quorate.id_ranges(ids bigint[]) RETURNS int8multirange
LANGUAGE sql IMMUTABLE AS $$ SELECT coalesce(pg_catalog.range_agg(pg_catalog.int8range(id, id, '[]')), '{}') FROM pg_catalog.unnest(ids) id $$;

-- oldest_open returns the lowest id that is not known to have ended.
CREATE OR REPLACE FUNCTION quorate.oldest_open(ended int8multirange) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$ SELECT pg_catalog.lower(unseen) FROM pg_catalog.multirange_minus('{[0,)}', ended) unseen $$;

-- send_snapshot puts this server's snapshot into the log, if it takes the writes. Each commit that the snapshot shows is before
-- this one in the WAL, and so in the log. Beside a shard, two leaders assign the same ids, so no snapshot fits.
CREATE OR REPLACE FUNCTION quorate.send_snapshot() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    shown int8multirange;
BEGIN
    IF EXISTS (SELECT FROM quorate.shard s WHERE s.apart) OR NOT quorate.is_open() THEN
        RETURN;
    END IF;
    SELECT int8multirange(int8range(0, pg_snapshot_xmax(s)::text::bigint)) - quorate.id_ranges(ARRAY(SELECT x::text::bigint FROM pg_snapshot_xip(s) x))
      INTO shown FROM quorate.own_snapshot() s;
    PERFORM quorate.send('quorate.snapshot', jsonb_build_object('ended', shown)::text), quorate_pg_logical_emit_message(true, 'quorate.local.unawaited', '');
    -- If this region follows next, that serves until the new leader has sent one.
    INSERT INTO quorate.leader_snapshot (ended, slot, newest, own, complete) VALUES (shown, 0, 0, true, true)
    ON CONFLICT (one) DO UPDATE SET (ended, own, complete, taken) = (excluded.ended, true, true, excluded.taken);
END $$;

-- replay_snapshot applies that message. It wants another one while a commit is newer than a transaction that may have been rolled back.
CREATE OR REPLACE FUNCTION quorate.replay_snapshot(message jsonb, at bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    was   quorate.leader_snapshot;
    kept  quorate.leader_snapshot;
    later int8multirange;
BEGIN
    SELECT * INTO was FROM quorate.leader_snapshot;
    WITH merged AS (DELETE FROM quorate.later_commits c WHERE c.slot >= coalesce(was.slot, 0) RETURNING c.ids)
    SELECT coalesce(range_agg(m.ids), '{}') INTO later FROM merged m;
    -- This region's own last snapshot may never have reached the log.
    INSERT INTO quorate.leader_snapshot (ended, slot, newest, own, complete)
    VALUES ((message->>'ended')::int8multirange + later + CASE WHEN NOT was.own THEN was.ended ELSE '{}' END, at,
            greatest(was.newest, upper(later) - 1, 0), false, was.one IS NOT NULL)
    ON CONFLICT (one) DO UPDATE SET (ended, slot, newest, own, complete, taken) = (excluded.ended, excluded.slot, excluded.newest, false, true, excluded.taken)
    RETURNING * INTO kept;
    IF NOT kept.complete OR quorate.oldest_open(kept.ended) < kept.newest THEN
        PERFORM quorate.want_snapshot();
    END IF;
END $$;

-- note_commits takes the ids of the commits in a batch of replay, and reports whether the next batch is to do so too. Earlier versions
-- could log an id that no server reaches.
CREATE OR REPLACE FUNCTION quorate.note_commits(log text, ids numeric[], at bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.leader_snapshot) OR log <> quorate.shard() THEN
        RETURN false;
    ELSIF EXISTS (SELECT FROM quorate.shard s WHERE s.apart) THEN
        DELETE FROM quorate.leader_snapshot;
        DELETE FROM quorate.later_commits;
        RETURN false;
    END IF;
    INSERT INTO quorate.later_commits AS c VALUES (at, quorate.id_ranges(ARRAY(SELECT id::bigint FROM unnest(ids) id WHERE id < 9e18)))
    ON CONFLICT (slot) DO UPDATE SET ids = c.ids + excluded.ids;
    PERFORM quorate.want_snapshot();
    RETURN true;
END $$;

-- follower_snapshot returns the snapshot for a client, or null if the server's own is right. An id that the leader has not yet
-- reported as rolled back counts as running. As a stable function, it sees the rows that the client's statement sees.
CREATE OR REPLACE FUNCTION quorate.follower_snapshot(asker text) RETURNS pg_snapshot
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    running_max CONSTANT bigint := 1000000; -- the most ids that a snapshot spans beyond the leader's last one
    sent        quorate.leader_snapshot;
    ended       int8multirange;
    next        bigint;
BEGIN
    IF EXISTS (SELECT FROM quorate.shard s WHERE s.apart) THEN
        -- A session on listen.postgres_read belongs to no shard.
        IF (SELECT CASE WHEN current_setting('quorate.unmutes', true) IS NOT NULL AND current_setting('quorate.awaits', true) IS DISTINCT FROM 'on'
                        THEN bool_and(g.log IS NOT NULL) ELSE bool_or(g.log IS NOT NULL) END
              FROM (SELECT quorate.gate(s.name) FROM quorate.shard s WHERE s.apart UNION ALL SELECT quorate.gate(quorate.shard())) g (log)) THEN
            RETURN NULL;
        END IF;
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('%s cannot answer beside shards, except in a session of a shard''s leader', asker),
            DETAIL = 'The leaders of two shards assign the same ids to different transactions.',
            HINT = 'Connect to listen.postgres, in the shard whose rows you read.';
    END IF;
    SELECT * INTO sent FROM quorate.leader_snapshot;
    -- A reader of quorate.open is in the way of the fence, so a follower does not look there.
    IF sent.own IS NOT FALSE THEN
        IF sent.own IS NULL THEN
            IF NOT EXISTS (SELECT FROM quorate.identity) THEN
                RETURN NULL; -- the database is only prepared, and follows nobody
            END IF;
            PERFORM quorate.want_snapshot();
        END IF;
        IF EXISTS (SELECT FROM quorate.open o WHERE o.postmaster_start = pg_postmaster_start_time()) THEN
            RETURN NULL;
        END IF;
    END IF;
    IF sent.complete IS NOT TRUE THEN
        PERFORM quorate.want_snapshot(), pg_sleep(1);
        RAISE serialization_failure USING MESSAGE = format('%s cannot answer until this region has a snapshot of the leader', asker),
            DETAIL = 'The leader sends snapshots from the first such call in a database on.', HINT = 'Repeat the transaction.';
    ELSIF sent.taken < statement_timestamp() - interval '1 second' THEN
        PERFORM quorate.want_snapshot(); -- a transaction that wrote nothing may have ended since
    END IF;
    SELECT (sent.ended + coalesce(range_agg(c.ids), '{}')) * int8multirange(int8range(0, upper(sent.ended) + running_max))
      INTO ended FROM quorate.later_commits c WHERE c.slot >= sent.slot;
    next := upper(ended);
    RETURN format('%s:%s:%s', quorate.oldest_open(ended), next,
                  (SELECT string_agg(id::text, ',' ORDER BY id) FROM unnest(int8multirange(int8range(0, next)) - ended) run, generate_series(lower(run), upper(run) - 1) id))::pg_snapshot;
END $$;
