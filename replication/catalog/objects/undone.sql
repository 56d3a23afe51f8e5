-- After a schema change was rolled back to a savepoint, logical decoding may see a later change of the same transaction
-- too early, and describe earlier rows by the later names. Followers stop at a name that they do not know yet. But a name
-- that passes from one object to another would fit, so that is refused.
-- See docs/decisions/schema-changes.md#a-fault-of-the-decoder-after-rollback-to.

-- A session's currval of commands_begun has the id of its transaction, and below that the number of schema changes which
-- that transaction has begun. No rollback changes it.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.commands_begun MINVALUE 0;

-- count_begun returns how many schema changes the transaction has begun, including those that were rolled back.
CREATE OR REPLACE FUNCTION quorate.count_begun() RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    own CONSTANT bigint := pg_current_xact_id()::xid::text;
BEGIN
    RETURN CASE WHEN currval('quorate.commands_begun') >> 30 = own THEN currval('quorate.commands_begun') - (own << 30) ELSE 0 END;
EXCEPTION WHEN object_not_in_prerequisite_state THEN -- the session's first
    RETURN 0;
END $$;

-- note_begun counts a schema change or a TRUNCATE there, and in a setting that a rollback takes back.
CREATE OR REPLACE FUNCTION quorate.note_begun() RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    noted CONSTANT bigint := quorate.setval('quorate.commands_begun', (pg_current_xact_id()::xid::text::bigint << 30) + quorate.count_begun() + 1);
BEGIN
    RETURN set_config('quorate.commands_kept', (coalesce(nullif(current_setting('quorate.commands_kept', true), '')::bigint, 0) + 1)::text, true);
END $$;

-- refuse_passed_name runs after a renaming that changes the text of the values of some types, and the schema of some tables.
-- An advisory lock notes an earlier renaming, because RESET ALL would clear a setting. The transaction has written to a table
-- if it has a writer's lock on it, or that of CREATE TABLE AS.
CREATE OR REPLACE FUNCTION quorate.refuse_passed_name(tag text, types oid[], tables oid[], may_take_dropped_name boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    renamed CONSTANT oid := 'quorate.commands_begun'::regclass;
    written regclass;
BEGIN
    IF quorate.count_begun()::text IS DISTINCT FROM current_setting('quorate.commands_kept', true) THEN
        WITH own AS MATERIALIZED (SELECT * FROM pg_lock_status() l WHERE l.pid = pg_backend_pid())
        SELECT l.relation INTO written FROM own l
         WHERE (may_take_dropped_name AND current_setting('quorate.has_dropped', true) = 'on' OR EXISTS (SELECT FROM own a WHERE a.locktype = 'advisory' AND a.classid = renamed))
           AND l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock') AND l.relation = ANY (tables || ARRAY(SELECT quorate.tables_with(types))) LIMIT 1;
    END IF;
    PERFORM pg_try_advisory_xact_lock_shared(renamed::integer, 0);
    IF written IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('%s cannot be replicated in a transaction that has rolled back a schema change or a TRUNCATE, and has written to %s', tag, written),
            DETAIL = 'PostgreSQL may decode those rows with the names that this command gives.',
            HINT = 'Commit the rows first, and rename in a transaction of its own.';
    END IF;
END $$;
