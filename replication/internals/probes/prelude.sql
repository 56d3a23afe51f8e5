-- This runs before each script, in its transaction. In all scripts quorate_probe stands for a name
-- that is drawn at random.

-- No script may depend on how an operator has set these.
SELECT set_config(s.name, s.value, true) FROM (VALUES
    ('session_replication_role', 'origin'), ('event_triggers', 'on'), ('exit_on_error', 'off'), ('row_security', 'on'),
    ('check_function_bodies', 'off'), ('plpgsql.extra_errors', 'none'), ('plpgsql.extra_warnings', 'none'), ('quote_all_identifiers', 'off'),
    ('DateStyle', 'ISO, YMD'), ('IntervalStyle', 'postgres'), ('TimeZone', 'UTC'), ('extra_float_digits', '1'),
    ('array_nulls', 'on'), ('transform_null_equals', 'off'), ('track_counts', 'on'), ('constraint_exclusion', 'off'),
    ('max_parallel_workers_per_gather', '0'), ('max_parallel_maintenance_workers', '0'), ('restrict_nonsystem_relation_kind', '')) s (name, value)
 WHERE s.name LIKE '%.%' OR current_setting(s.name, true) IS NOT NULL;

-- An operator may have taken these from the maintenance database.
CREATE EXTENSION IF NOT EXISTS plpgsql;
DO $$
BEGIN
    IF NOT has_schema_privilege('public', 'pg_catalog', 'USAGE') THEN
        GRANT USAGE ON SCHEMA pg_catalog TO PUBLIC;
    END IF;
END $$;

-- expect fails the probe with a sentence, unless an assumption holds.
CREATE FUNCTION pg_temp.expect(holds boolean, otherwise text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF holds IS NOT TRUE THEN
        RAISE '%', otherwise;
    END IF;
END $$;

-- outcome runs a statement, and returns 'ok' or the SQLSTATE of its error. It passes on the errors
-- that are no verdict: see givesNoVerdict.
CREATE FUNCTION pg_temp.outcome(statement text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE statement;
    RETURN 'ok';
EXCEPTION WHEN OTHERS THEN
    IF SQLSTATE ~ '^(40|53|57|55P03|58030)' THEN
        RAISE;
    END IF;
    RETURN SQLSTATE;
END $$;
