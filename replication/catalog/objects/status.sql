-- A server knows the status and the commit time of its own transactions only. Under the id of another region's transaction it has
-- one of replay, or one that only used the id up. So the wrappers of builtins.sql answer for ids that this server has assigned
-- since it took the writes from another region, and refuse the others.

-- require_own_id refuses an id unless it is such a one. Beside shards it must be newer than each term that this region has now.
CREATE OR REPLACE FUNCTION quorate.require_own_id(id bigint, asker text) RETURNS void
LANGUAGE plpgsql STRICT PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    since bigint;
BEGIN
    IF id < 3 THEN -- these stand for no transaction, or for one that all snapshots show
        RETURN;
    END IF;
    SELECT max(coalesce(o.horizon, 0)) INTO since
      FROM (SELECT quorate.gate(s.name) FROM quorate.shard s UNION SELECT quorate.shard() WHERE quorate.is_open()) led (log)
      LEFT JOIN quorate.opening o ON o.shard = led.log WHERE led.log IS NOT NULL;
    IF id >= since THEN
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM quorate.identity) THEN
        RETURN; -- the database is only prepared, so all ids are its server's
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('%s cannot answer for transaction %s in this region', asker, id),
        DETAIL = CASE WHEN since IS NULL THEN 'This region takes no writes' ELSE 'The id is older than this region''s leadership' END || ', so another server may have assigned the id.',
        HINT = 'Ask quorate.outcome whether a transaction has committed, and store the time of a change in its row.';
END $$;

-- whole_id adds to an id of 32 bits the epoch that brings it nearest to the server's counter.
CREATE OR REPLACE FUNCTION quorate.whole_id(id xid) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    short CONSTANT bigint := id::text::bigint;
    next  CONSTANT bigint := pg_snapshot_xmax(quorate.own_snapshot())::text::bigint;
BEGIN
    RETURN CASE WHEN short < 3 THEN short ELSE next + ((short - next + 2147483648) & 4294967295) - 2147483648 END;
END $$;
