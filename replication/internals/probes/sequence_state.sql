-- pg_sequence_last_value reads a sequence under the lock that nextval takes too, and log_cnt says how
-- many values nextval hands out before it writes the next WAL record.
CREATE SCHEMA quorate_probe;
CREATE SEQUENCE quorate_probe.read;
CREATE SEQUENCE quorate_probe.drawn;
SELECT pg_temp.expect(pg_sequence_last_value('quorate_probe.read') IS NULL, 'pg_sequence_last_value is not null before the first value');
SELECT nextval('quorate_probe.drawn');
SELECT pg_temp.expect(count(DISTINCT relation) = 2, 'pg_sequence_last_value or nextval keeps no RowExclusiveLock that pg_lock_status shows')
  FROM pg_lock_status() WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND relation IN ('quorate_probe.read'::regclass, 'quorate_probe.drawn'::regclass);
SELECT setval('quorate_probe.read', 7);
SELECT pg_temp.expect(pg_sequence_last_value('quorate_probe.read') = 7, 'pg_sequence_last_value does not return the value that was set');

DO $$
DECLARE
    unlogged bigint := (SELECT log_cnt FROM quorate_probe.drawn);
    before   bigint;
    written  pg_lsn;
BEGIN
    IF current_setting('wal_level') = 'minimal' THEN
        RETURN; -- a new sequence writes no WAL, and Quorate does not run on such a server
    END IF;
    -- A checkpoint makes the next call write a record early, and log_cnt begins again.
    FOR attempt IN 1..1000 LOOP
        PERFORM pg_temp.expect(unlogged BETWEEN 0 AND 63, 'a WAL record of a sequence covers more than 64 values');
        before := unlogged;
        written := pg_current_wal_insert_lsn();
        PERFORM nextval('quorate_probe.drawn');
        unlogged := (SELECT log_cnt FROM quorate_probe.drawn);
        PERFORM pg_temp.expect(unlogged = before - 1 OR pg_current_wal_insert_lsn() > written, 'nextval neither counts log_cnt down nor writes a WAL record');
        IF before = 0 THEN
            RETURN;
        END IF;
    END LOOP;
    RAISE 'nextval does not use up log_cnt';
END $$;
