-- This file decides which logical messages of an application go into the log.

-- keep_messages runs before an application's transactional message. If the message belongs in a
-- log, it writes a signed mark, and capture keeps the messages that follow the mark. So the WAL
-- itself says what is kept: a commit that is decoded again gives the same entry, whatever the
-- region's role is by then.
--
-- Where the region takes no writes a message stays local, as a heartbeat on a follower must. But a
-- gateway's session, which has quorate.unmutes or quorate.awaits, is refused.
--
-- Beside shards the messages go where the transaction's rows go. The mark only names the log for
-- the case that it writes none, and capture holds the messages in memory until the first row.
-- quorate.messages counts their bytes; beyond held_max the transaction enters that log.
CREATE OR REPLACE FUNCTION quorate.keep_messages(bytes bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    held_max CONSTANT bigint := 16 << 20;
    command  CONSTANT text := 'pg_logical_emit_message';
    noted    CONSTANT text := nullif(current_setting('quorate.messages', true), '');
    gateway  CONSTANT boolean := current_setting('quorate.unmutes', true) IS NOT NULL OR coalesce(current_setting('quorate.awaits', true) = 'on', false);
    wanted   CONSTANT text := coalesce(nullif(current_setting('quorate.wrote', true), ''), current_setting('quorate.shard', true));
    log      text;
    decided  boolean := true;
    held     bigint;
    own      text;
BEGIN
    IF noted = 'decided' OR quorate.is_replay() THEN
        RETURN;
    END IF;
    IF NOT EXISTS (SELECT FROM quorate.shard) THEN
        IF NOT gateway AND NOT quorate.is_open() THEN
            RETURN;
        END IF;
        PERFORM quorate.pass(command, 0);
        log := quorate.shard();
    ELSE
        held := coalesce(noted::bigint, 0) + greatest(bytes, 0) + 32;
        IF noted IS NOT NULL AND held <= held_max THEN
            PERFORM set_config('quorate.messages', held::text, true);
            RETURN;
        END IF;
        -- The gateway may have placed the session by other means than its option.
        FOR own IN SELECT s.name FROM (SELECT name, number FROM quorate.shard WHERE apart UNION ALL SELECT quorate.shard(), 0) s
                    WHERE gateway OR s.number = 0 OR s.name = wanted ORDER BY (s.name = wanted) IS NOT TRUE, s.number LOOP
            log := quorate.gate(own);
            EXIT WHEN log IS NOT NULL;
        END LOOP;
        decided := held > held_max OR log IS NULL AND gateway
            OR coalesce(pg_current_xact_id_if_assigned()::text::bigint < (SELECT o.horizon FROM quorate.opening o WHERE o.shard = log), false);
        IF decided THEN
            PERFORM quorate.enter(coalesce(log, quorate.shard()), command); -- which refuses in the last two cases
            log := current_setting('quorate.wrote');
        END IF;
    END IF;
    IF quorate.lost_features() ? 'messages' AND log IS NOT NULL THEN PERFORM quorate.require('messages'); END IF;
    PERFORM set_config('quorate.messages', CASE WHEN decided THEN 'decided' ELSE held::text END, true),
            quorate.send('quorate.ddl.messages', jsonb_build_object('decided', decided,
                'schema', CASE WHEN log IS NOT NULL THEN coalesce((SELECT s.schemas[1] FROM quorate.shard s WHERE s.name = log), '') END)::text);
END $$;

-- check_loose_message runs before a message that is not transactional, which is in no log. A role that uses the
-- cluster's replication slots would wait for it in vain. Other roles may write for a slot of this region.
CREATE OR REPLACE FUNCTION quorate.check_loose_message() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    problem CONSTANT text := 'the replication slots of the cluster do not carry messages that are not transactional';
    remedy  CONSTANT text := 'Pass true as the first argument of pg_logical_emit_message.';
BEGIN
    IF current_setting('quorate.slot_shard', true) <> '' THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = problem, HINT = remedy;
    ELSIF EXISTS (SELECT FROM quorate.slot_state s WHERE s.state->'slots' <> '[]') AND quorate.is_open() THEN
        PERFORM quorate.tell_client(true, problem, remedy);
    END IF;
END $$;
