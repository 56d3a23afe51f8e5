-- The server reads a constant such as 'now' or 'today' when a command runs, and stores the time: in a default, a view, a
-- constraint or a partition's bound. A follower that ran the same text later would store another. So such a command
-- carries the leader's clock, and replay reads these words with it.

-- may_read_clock reports whether a constant of a statement may hold such a word: as it is, behind escapes, or divided
-- between two lines. The server does not read the quoted body of a routine, or a comment's text. A needless yes only costs time.
CREATE OR REPLACE FUNCTION quorate.may_read_clock(statement text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $clock$
DECLARE
    word    CONSTANT text := '(?<![a-z])(?:now|today|tomorrow|yesterday)(?![a-z])';
    hidden  CONSTANT text := $$\\[0-7xu]|u&'|[a-z]'(?:\s|--[^\n]*)*\n\s*'[a-z]$$;
    spelled CONSTANT text := lower(translate(statement, '"\', '') COLLATE "C"); -- arrays and records may quote any letter
    bare    text;
BEGIN
    IF spelled !~ word AND lower(statement COLLATE "C") !~ hidden THEN
        RETURN false;
    END IF;
    bare := lower(quorate.bare(statement) COLLATE "C");
    IF bare ~ '^\s*comment\M' OR bare ~ '^\s*create\s+(?:or\s+replace\s+)?(?:function|procedure)\M[^;]*$' AND bare !~ '\m(?:default|return|atomic)\M|=' THEN
        RETURN false;
    END IF;
    RETURN lower(statement COLLATE "C") ~ hidden OR regexp_count(spelled, word) > regexp_count(translate(bare, '"\', ''), word);
END $clock$;

-- clock_of returns the setting with the clock for a statement's message, or null if it needs none. The script of an extension
-- may have any constant.
CREATE OR REPLACE FUNCTION quorate.clock_of(statement text) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT starts_with(statement, 'CREATE EXTENSION ') AND NOT starts_with(statement, 'ALTER EXTENSION ')
       AND (strpos(statement, '''') + strpos(statement, '$') = 0 OR NOT quorate.may_read_clock(statement)) THEN
        RETURN NULL;
    END IF;
    RETURN jsonb_build_object('quorate.clock', now());
END $$;

-- with_clock replaces the words in the text of a date or a time. times has what now, today, tomorrow and yesterday stand for.
CREATE OR REPLACE FUNCTION quorate.with_clock(written text, times text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR place IN 1..4 LOOP
        written := regexp_replace(written COLLATE "C", format('(?<![a-z])%s(?![a-z])', ('{now,today,tomorrow,yesterday}'::text[])[place]), ' ' || times[place] || ' ', 'i');
    END LOOP;
    RETURN written;
END $$;

-- borrow_clock gives the types of dates and times other input functions, which only this transaction sees. Arrays, ranges,
-- records and domains call these too. clock is the start of the leader's transaction in its session's time zone, as JSON has it.
-- The result is what return_clock needs, which must be called before the commit.
--
-- CREATE FUNCTION would refuse an argument of type cstring. An input function in SQL must declare all three arguments.
CREATE OR REPLACE FUNCTION quorate.borrow_clock(clock text) RETURNS pg_type[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    types  CONSTANT pg_type[] := ARRAY(SELECT y FROM pg_type y WHERE y.oid = ANY ('{date,time,timetz,timestamp,timestamptz}'::regtype[]) ORDER BY y.oid);
    times  CONSTANT text[] := replace(clock, 'T', ' ') || ARRAY(SELECT to_char(left(clock, 10)::date + days, 'YYYY-MM-DD') FROM unnest('{0,1,-1}'::integer[]) days);
    type   pg_type;
    reader pg_proc;
BEGIN
    FOREACH type IN ARRAY types LOOP
        SELECT * INTO STRICT reader FROM pg_proc p WHERE p.oid = type.typinput;
        reader.prosrc := format('SELECT pg_catalog.%I(pg_catalog.textout(quorate.with_clock(pg_catalog.textin($1), %L))%s)',
                                reader.proname, times, CASE reader.pronargs WHEN 3 THEN ', $2, $3' END);
        reader.oid := pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index');
        reader.proname := 'quorate_clock_' || reader.oid;
        reader.prolang := (SELECT l.oid FROM pg_language l WHERE l.lanname = 'sql');
        reader.pronargs := 3;
        reader.proargtypes := array_to_string('{cstring,oid,int4}'::regtype[]::oid[], ' ')::oidvector;
        INSERT INTO pg_proc SELECT reader.*;
        UPDATE pg_type y SET typinput = reader.oid WHERE y.oid = type.oid;
    END LOOP;
    RETURN types;
END $$;

CREATE OR REPLACE FUNCTION quorate.return_clock(types pg_type[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    type   pg_type;
    reader oid;
BEGIN
    FOREACH type IN ARRAY types LOOP
        reader := (SELECT y.typinput FROM pg_type y WHERE y.oid = type.oid);
        UPDATE pg_type y SET typinput = type.typinput WHERE y.oid = type.oid;
        DELETE FROM pg_proc p WHERE p.oid = reader;
    END LOOP;
END $$;
