-- PostgreSQL computes some values from a row (generated columns, expressions of
-- indexes), and each region computes them again. The result can depend on the settings
-- of the session that writes: in functions that are wrongly declared IMMUTABLE, and in
-- some of PostgreSQL's own that turn a value into text. Replay has its own settings, so
-- sessions that write to such tables announce theirs.

-- computes reports whether a table is one of these. It trusts the declarations of C
-- functions in extensions.
CREATE OR REPLACE FUNCTION quorate.computes(relation oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM (
            SELECT d.adbin::text FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
             WHERE d.adrelid = relation AND a.attgenerated <> ''
            UNION ALL SELECT concat(i.indexprs::text, i.indpred::text) FROM pg_index i
             WHERE i.indrelid = relation AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)) e (expression)
         WHERE e.expression ~ '\{COERCEVIAIO\M' AND e.expression ~ 'type (17|60[0-4]|628|70[01]|718)\M' -- bytea, float4, float8, geometry
            OR EXISTS (SELECT FROM regexp_matches(e.expression, ':(?:funcid|opfuncid) (\d+)', 'g') f
                         JOIN pg_proc p ON p.oid = f[1]::oid JOIN pg_language l ON l.oid = p.prolang
                        WHERE l.lanname NOT IN ('internal', 'c')))
$$;

-- attend makes the fence of a table and its descendants request the writers' settings,
-- if the table is one of these. The fence's trigger then has an argument.
CREATE OR REPLACE FUNCTION quorate.attend(relation oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changed oid;
BEGIN
    FOR changed IN
        UPDATE pg_trigger t SET tgnargs = 1, tgargs = 'session\000'
         WHERE t.tgrelid = ANY (quorate.family(relation)) AND t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tgargs <> 'session\000' AND quorate.computes(t.tgrelid)
        RETURNING t.tgrelid
    LOOP
        -- This makes sessions reload the trigger.
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = changed;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION quorate.attend_all() RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(quorate.attend(s.tgrelid)) FROM (
        SELECT t.tgrelid FROM pg_trigger t
         WHERE t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tgargs <> 'session\000'
           AND (EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.tgrelid AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL))
             OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = t.tgrelid AND a.attgenerated <> '')) OFFSET 0) s
     WHERE quorate.computes(s.tgrelid)
$$;

-- tell_session puts the session's settings into its transaction, as far as they differ
-- from those that it last announced. Replay begins each transaction with
-- sqltext.TextFormSettings. The function has a search_path of its own; package replay says
-- why. Any role can call it in any region, and a statement may change no row. So the settings
-- alone must make no entry, which a region that does not lead main would take for a divergent commit.
CREATE OR REPLACE FUNCTION quorate.tell_session() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    settings text := jsonb_build_object(
        'TimeZone', current_setting('TimeZone'), 'DateStyle', current_setting('DateStyle'), 'IntervalStyle', current_setting('IntervalStyle'),
        'extra_float_digits', current_setting('extra_float_digits'), 'bytea_output', current_setting('bytea_output'),
        'lc_time', current_setting('lc_time'), 'lc_numeric', current_setting('lc_numeric'),
        'default_text_search_config', current_setting('default_text_search_config'));
BEGIN
    IF settings = current_setting('quorate.told', true) OR quorate.is_replay() THEN
        RETURN;
    END IF;
    PERFORM quorate_pg_logical_emit_message(true, 'quorate.local.session', ''); -- see entry.OnlyWithRowsPrefix
    PERFORM set_config('quorate.told', settings, true), quorate.send('quorate.ddl.session', settings);
END $$;
