-- This file records that a region has rebuilt its indexes for a new version of a collation.

-- refresh_collation records, in this region alone, that its indexes were built with the present
-- version of a collation. That comes from the machine's libraries, so replay leaves out ALTER
-- COLLATION … REFRESH VERSION of the leader, and a follower refuses the command to clients.
CREATE OR REPLACE FUNCTION quorate.refresh_collation(name regcollation) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on AS $$
BEGIN
    EXECUTE format('ALTER COLLATION %s REFRESH VERSION', name);
END $$;
