-- This file refuses extensions that are known not to work.

-- refuse_unworkable_extensions fails if the transaction has created an extension that is known not to work.
-- TimescaleDB creates the chunks of a hypertable without an event trigger, so other regions would get
-- their rows in tables that are no part of it. Package preflight has the same list.
CREATE OR REPLACE FUNCTION quorate.refuse_unworkable_extensions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- CASCADE may have created it.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'timescaledb' AND quorate.row_age(e.xmin) <= 0) THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot replicate extension timescaledb: it creates tables without an event trigger',
            HINT = 'Use partitioned tables instead of hypertables, for example with pg_partman.';
    END IF;
END $$;
