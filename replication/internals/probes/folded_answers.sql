-- A plan may hold the result of an immutable function. It is made again when a sequence that it has as a constant is reset, and
-- when the function's row in pg_proc is written.
CREATE SCHEMA quorate_probe;
CREATE UNLOGGED TABLE quorate_probe.open (counter bigint);
CREATE UNLOGGED SEQUENCE quorate_probe.opened OWNED BY quorate_probe.open.counter;
CREATE FUNCTION quorate_probe.answer(regclass) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN current_setting('quorate_probe.answer', true); END $$;
CREATE FUNCTION quorate_probe.ask() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN quorate_probe.answer('quorate_probe.opened'::regclass); END $$;
CREATE FUNCTION quorate_probe.changed(answer text, change text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate_probe.ask(), quorate_probe.ask();
    PERFORM set_config('quorate_probe.answer', answer, true);
    EXECUTE change;
    RETURN quorate_probe.ask() = answer;
END $$;
SELECT pg_temp.expect(quorate_probe.changed('after the reset', 'TRUNCATE quorate_probe.open RESTART IDENTITY'),
    'a plan outlasts the reset of a sequence that it names');
SELECT pg_temp.expect(quorate_probe.changed('after the write', $$UPDATE pg_proc SET proacl = proacl WHERE oid = 'quorate_probe.answer'::regproc$$),
    'a plan outlasts a write to the row of its function');
