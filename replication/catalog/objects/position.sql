-- This file records how far replay is in the log of each further shard.

-- move_position moves the position of replay in the log of a shard beside main, within the
-- transaction that applies the slots up to there, and returns that transaction's id. If it
-- has written nothing, it need not write a commit record for this alone: unless forced, the
-- position stays, and null is returned.
CREATE OR REPLACE FUNCTION quorate.move_position(name text, was bigint, slot bigint, forced boolean) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT forced AND pg_current_xact_id_if_assigned() IS NULL THEN
        RETURN NULL;
    END IF;
    UPDATE quorate.position p SET slot = move_position.slot WHERE p.name = move_position.name AND p.slot = was;
    IF NOT FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '40000', MESSAGE = format('position %s is not slot %s: another session has moved it', name, was);
    END IF;
    RETURN pg_current_xact_id()::text;
END $$;

-- The position in main's log is a replication origin. From PostgreSQL 16 on, a transaction that has
-- set its position also moves the origin when it is rolled back, as by a fast shutdown just before
-- its COMMIT. So replay first notes which transaction moves the origin, from where and to where.
-- Sequences hold that note, because it must outlast the rollback, and a crash after it.
CREATE SEQUENCE IF NOT EXISTS quorate.move_to MINVALUE 0 OWNED BY quorate.identity.incarnation;
CREATE SEQUENCE IF NOT EXISTS quorate.move_from MINVALUE 0 OWNED BY quorate.identity.incarnation;
CREATE SEQUENCE IF NOT EXISTS quorate.move_by MINVALUE 0 OWNED BY quorate.identity.incarnation;

-- note_move notes that this transaction is about to move the session's origin to a slot, and returns
-- the transaction's id. Like move_position it returns null if there is nothing to commit.
CREATE OR REPLACE FUNCTION quorate.note_move(slot pg_lsn, forced boolean) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    noted bigint; -- an assignment costs less than PERFORM
BEGIN
    IF NOT forced AND pg_current_xact_id_if_assigned() IS NULL THEN
        RETURN NULL;
    END IF;
    -- move_to comes first: a note that is half written names a slot which the origin has not reached.
    noted := quorate.setval('quorate.move_to', (slot - '0/0')::bigint);
    noted := quorate.setval('quorate.move_from', coalesce(quorate.own_progress(false) - '0/0', 0)::bigint);
    RETURN quorate.setval('quorate.move_by', pg_current_xact_id()::text::bigint);
END $$;

-- committed_progress takes the progress of main's origin, as read before the call, and returns it
-- without a move whose transaction has not committed. The status of a transaction is unknown only
-- when it is very old; replay takes back a move that was rolled back as soon as it connects.
CREATE OR REPLACE FUNCTION quorate.committed_progress(progress pg_lsn) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    before bigint := pg_sequence_last_value('quorate.move_from');
    mover  bigint := pg_sequence_last_value('quorate.move_by');
    noted  bigint := pg_sequence_last_value('quorate.move_to'); -- last, because it is written first
BEGIN
    IF progress - '0/0' = noted THEN
        IF quorate.xact_status(mover::text::xid8) <> 'committed' THEN
            RETURN '0/0'::pg_lsn + before;
        END IF;
    END IF;
    RETURN progress;
END $$;
