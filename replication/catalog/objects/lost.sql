-- A region refuses the statements of a feature that rests on something that its PostgreSQL does
-- not do: see docs/internals/postgresql.md. The names of the features are those of package internals.
--
-- Replay is refused too, because it would not give the leader's result. Only roles are exempt:
-- their loss keeps a region from sending changes, not from applying them. So is a feature whose
-- probe could not be tried yet, which the key untried_FEATURE says: a refused entry would cost the
-- region a new copy of the database, for a lock that is gone a moment later.

-- make_lost_features creates lost_features, which returns by the name of each lost feature why it
-- is lost. The result is a constant, so a caller's plan holds it and reads no table.
CREATE OR REPLACE FUNCTION quorate.make_lost_features(reasons jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION quorate.lost_features() RETURNS jsonb LANGUAGE sql STABLE RETURN %L::jsonb', reasons);
    PERFORM quorate.hide_new_objects();
END $$;

DO $$ BEGIN
    IF pg_catalog.to_regprocedure('quorate.lost_features()') IS NULL THEN
        CREATE FUNCTION quorate.lost_features() RETURNS jsonb LANGUAGE sql STABLE RETURN '{}'::jsonb;
    END IF;
END $$;

-- require refuses to go on if a feature is lost.
CREATE OR REPLACE FUNCTION quorate.require(feature text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.lost_features() ? feature AND NOT (quorate.lost_features() ? ('untried_' || feature) AND quorate.is_replay()) THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = quorate.lost_features()->>feature,
            DETAIL = format('This region has lost the feature %s.', feature),
            HINT = 'quorate check on this region''s machine says what to do. Other statements are not affected.';
    END IF;
END $$;

-- require_for_ddl refuses a command on permanent objects that needs a lost feature. role runs the
-- command. statement is its text, or null where that is not known.
CREATE OR REPLACE FUNCTION quorate.require_for_ddl(tag text, role text, statement text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.require('schema_changes');
    IF tag IN ('ALTER TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW', 'DROP INDEX',
               'ALTER DOMAIN', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM quorate.require('table_changes');
    END IF;
    IF tag IN ('CREATE TYPE', 'ALTER TYPE', 'CREATE DOMAIN', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN
        PERFORM quorate.require('types');
    END IF;
    IF tag = 'ALTER SCHEMA' THEN
        PERFORM quorate.require('schema_renames');
    END IF;
    IF tag IN ('CREATE PUBLICATION', 'ALTER PUBLICATION') THEN
        PERFORM quorate.require('publications');
    END IF;
    IF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = role AND r.rolsuper) THEN
        PERFORM quorate.require('owners_code');
    END IF;
    IF NOT quorate.is_replay() AND (tag = 'DROP OWNED'
       OR tag LIKE 'ALTER %' AND quorate.says(coalesce(statement, ''), '(?<!\m(?:rename|column|attribute|constraint)\s+)\mowner\s+to\M')) THEN
        PERFORM quorate.require('roles');
    END IF;
END $$;

-- require_before_ddl refuses before the command takes locks and works, if the command certainly
-- concerns no temporary object, or if it commits on its way. ddl_end refuses the rest, when the
-- objects are known.
CREATE OR REPLACE FUNCTION quorate.require_before_ddl(tag text, role text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    context text;
BEGIN
    IF tag = 'REINDEX' OR quorate.is_bookkeeping() OR quorate.is_replay() THEN
        RETURN;
    END IF;
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF pg_my_temp_schema() = 0 AND concat_ws(' ', context, current_query()) !~* '\m(temp|temporary|pg_temp)\M' COLLATE "C"
       OR tag IN ('CREATE EXTENSION', 'ALTER EXTENSION', 'DROP OWNED')
       OR tag IN ('CREATE INDEX', 'DROP INDEX', 'ALTER TABLE') AND current_query() ~* '\mconcurrently\M' COLLATE "C"
          AND quorate.says(current_query(), '\mconcurrently\M') THEN
        PERFORM quorate.require_for_ddl(tag, role, NULL);
    END IF;
END $$;
