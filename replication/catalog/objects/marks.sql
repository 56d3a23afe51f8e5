-- A region that does not lead remembers how far each sequence must be when it begins to lead. So a
-- promotion reads no table of the application.

-- last_mark holds the mark to which each sequence was last set here. A client's setval may set it
-- back where the region does not lead, and neither an error nor the end of the session undoes that.
CREATE TABLE IF NOT EXISTS quorate.last_mark (
    sequence oid PRIMARY KEY,
    file     oid NOT NULL, -- RESTART and new limits give the sequence another one
    value    bigint NOT NULL
);
SELECT quorate.guard_by('quorate.last_mark', 'quorate.admit_ours()');

-- unmarked holds the farthest value that replay has stored in the column of a sequence, until a mark
-- covers it. The log may have a transaction before the mark for its values, or without that mark.
CREATE TABLE IF NOT EXISTS quorate.unmarked (
    sequence oid PRIMARY KEY,
    file     oid NOT NULL,
    value    bigint NOT NULL
);
SELECT quorate.guard_by('quorate.unmarked', 'quorate.admit_ours()');

-- raise_sequence makes a sequence go on behind a value, and never sets it back. No other session may
-- draw from the sequence meanwhile.
CREATE OR REPLACE FUNCTION quorate.raise_sequence(sequence regclass, value bigint) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    present bigint;
    called  boolean;
    step    bigint := (SELECT q.seqincrement FROM pg_sequence q WHERE q.seqrelid = sequence AND value BETWEEN q.seqmin AND q.seqmax);
BEGIN
    IF step IS NULL THEN
        RETURN;
    END IF;
    EXECUTE format('SELECT last_value, is_called FROM %s', sequence) INTO present, called;
    IF (value::numeric - present) * step > 0 OR value = present AND NOT called THEN
        PERFORM quorate.setval(sequence, value, true);
    END IF;
END $$;

-- note_marks follows setting sequences to their marks. A mark may have been sampled before a transaction
-- that precedes it in the log, so it does not undo a stored value that it leaves uncovered.
CREATE OR REPLACE FUNCTION quorate.note_marks(sequences oid[], marks bigint[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- With OFFSET each sequence is looked up by itself, whatever the statistics of these tables are.
    INSERT INTO quorate.last_mark SELECT DISTINCT ON (m.sequence) m.sequence, c.relfilenode, m.value
      FROM unnest(sequences, marks) m (sequence, value), LATERAL (SELECT c.relfilenode FROM pg_class c WHERE c.oid = m.sequence OFFSET 0) c
        ON CONFLICT (sequence) DO UPDATE SET file = excluded.file, value = excluded.value;
    DELETE FROM quorate.unmarked u WHERE u.sequence = ANY (sequences) AND EXISTS (
        SELECT FROM quorate.last_mark m, pg_sequence q
         WHERE m.sequence = u.sequence AND q.seqrelid = u.sequence AND (m.file <> u.file OR (m.value::numeric - u.value) * q.seqincrement >= 0) OFFSET 0);
    SELECT count(quorate.raise_sequence(u.sequence, u.value)) FROM quorate.unmarked u WHERE u.sequence = ANY (sequences);
$$;

-- note_stored takes the farthest values that replay has stored in columns of sequences, each with one
-- of the tables that have the column. It leaves alone a sequence that another log orders, because
-- this region may be handing out its values. It also ignores a value that is millions of steps ahead
-- and would use up most of what is left: a user has chosen that one, and may delete it again.
CREATE OR REPLACE FUNCTION quorate.note_stored(sequences oid[], tables oid[], stored bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item    record;
    present numeric;
BEGIN
    FOR i IN 1 .. cardinality(sequences) LOOP
        SELECT c.relfilenode AS file, q.seqincrement AS step, q.seqstart AS start, CASE WHEN q.seqincrement > 0 THEN q.seqmax ELSE q.seqmin END AS last
          INTO item FROM pg_class c JOIN pg_sequence q ON q.seqrelid = c.oid
         WHERE c.oid = sequences[i] AND NOT EXISTS (
               SELECT FROM quorate.last_mark m WHERE m.sequence = sequences[i] AND m.file = c.relfilenode AND (m.value::numeric - stored[i]) * q.seqincrement >= 0);
        CONTINUE WHEN NOT FOUND;
        CONTINUE WHEN EXISTS (SELECT FROM quorate.shard s WHERE s.apart) AND quorate.log_of(quorate.shard_of(sequences[i])) <> quorate.log_of(quorate.shard_of(tables[i]));
        present := coalesce(pg_sequence_last_value(sequences[i]), item.start);
        CONTINUE WHEN (stored[i] - present) / item.step > greatest((item.last - present) / item.step / 2, 4e6);
        INSERT INTO quorate.unmarked AS u VALUES (sequences[i], item.file, stored[i])
            ON CONFLICT (sequence) DO UPDATE SET file = excluded.file, value = excluded.value
            WHERE u.file <> excluded.file OR (excluded.value::numeric - u.value) * item.step > 0;
        PERFORM quorate.raise_sequence(sequences[i], stored[i]); -- for a copy that is taken of this database
    END LOOP;
END $$;

-- is_selected reports whether a sequence is in one of schemas, or in any if that is empty, but not in
-- other_schemas. One that was dropped is always selected.
CREATE OR REPLACE FUNCTION quorate.is_selected(sequence oid, schemas text[], other_schemas text[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN schemas = '{}' AND other_schemas = '{}' OR NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.oid = sequence AND (n.nspname = ANY (other_schemas) OR cardinality(schemas) > 0 AND n.nspname <> ALL (schemas)));
END $$;

-- restore_marks moves sequences that are behind what is remembered of them, before the region hands
-- out their values. It forgets the marks: from then on clients may set the sequences back.
CREATE OR REPLACE FUNCTION quorate.restore_marks(sequences oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    mark record;
BEGIN
    FOR mark IN DELETE FROM quorate.last_mark m WHERE m.sequence = ANY (sequences) RETURNING m.* LOOP
        PERFORM quorate.setval(mark.sequence::regclass, mark.value) FROM pg_class c JOIN pg_sequence q ON q.seqrelid = c.oid
          WHERE c.oid = mark.sequence AND CASE WHEN c.relfilenode = mark.file AND mark.value BETWEEN q.seqmin AND q.seqmax
                THEN coalesce((mark.value::numeric - pg_sequence_last_value(q.seqrelid)) * q.seqincrement > 0, true) END;
    END LOOP;
    PERFORM quorate.raise_sequence(u.sequence, u.value) FROM quorate.unmarked u
      WHERE u.sequence = ANY (sequences) AND u.file = (SELECT c.relfilenode FROM pg_class c WHERE c.oid = u.sequence);
END $$;
