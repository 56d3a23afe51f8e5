-- No event trigger fires for a write to a catalog, and no log has it. Libraries for migrations remove a label
-- from an enum in this way, because PostgreSQL has no command for it. So pg_enum has a trigger that refuses
-- such writes. The server's own commands fire none.

-- refuse_enum_write fires after the statement, because quorate.renumber must not be interrupted.
CREATE OR REPLACE FUNCTION quorate.refuse_enum_write() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF context ~ ' quorate\.(renumber|release_labels)\(' OR quorate.is_bookkeeping() THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s on catalog pg_enum', TG_OP),
        HINT = 'Use ALTER TYPE to add or rename a label. To remove one, create a type without it, change the columns to that type, and drop the old type.';
END $$;

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'pg_catalog.pg_enum'::pg_catalog.regclass AND t.tgname = 'quorate_refuse') THEN
        PERFORM quorate.add_trigger('pg_catalog.pg_enum'::pg_catalog.regclass, 'quorate_refuse', 'quorate.refuse_enum_write()'::pg_catalog.regprocedure, 28, 'A'); -- AFTER INSERT OR UPDATE OR DELETE
        UPDATE pg_catalog.pg_class c SET relhastriggers = true WHERE c.oid = 'pg_catalog.pg_enum'::pg_catalog.regclass;
    END IF;
END $$;
