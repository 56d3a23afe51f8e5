-- This file has the view of recent commits.

-- log_columns holds the shared log as the sidecar appends it, once a second. A row has all
-- transactions of that second that one region committed to the same tables, one element of
-- the arrays for each. Numbers are distances from those of its first transaction, in 32 bits;
-- times, rows, bytes and traces are null if all their elements would be 0 or null.
-- Rows without a region are an opening, or a gap: entries before it were not recorded. In the
-- others, opening names the region and incarnation that committed; earlier versions left it null.
-- The views below also read log_batch, which release 0.1 has filled.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.log_columns (
    shard             text NOT NULL,
    first_slot        bigint NOT NULL,
    last_slot         bigint NOT NULL,
    written           timestamptz NOT NULL DEFAULT now(), -- the same for all that was appended at once
    opening           text,
    region            text,
    tables            text[],
    first_transaction bigint,
    first_time        timestamptz,
    first_rows        bigint,
    first_bytes       bigint,
    slots             integer[],
    transactions      integer[],
    times             integer[], -- microseconds
    rows              integer[],
    bytes             integer[],
    traces            text[]
);
CREATE INDEX IF NOT EXISTS log_columns_last ON quorate.log_columns (shard, last_slot);
CREATE INDEX IF NOT EXISTS log_columns_written ON quorate.log_columns (written);
-- Compression would cost more than all the rest, and gain little.
ALTER TABLE quorate.log_columns ALTER slots SET STORAGE EXTERNAL, ALTER transactions SET STORAGE EXTERNAL, ALTER times SET STORAGE EXTERNAL,
    ALTER rows SET STORAGE EXTERNAL, ALTER bytes SET STORAGE EXTERNAL, ALTER traces SET STORAGE EXTERNAL;
SELECT quorate.guard_by('quorate.log_columns', 'quorate.admit_ours()');

-- readable_among returns those tables of a transaction whose changes the caller may know of. As in pg_stats, that needs the right
-- to read all rows. A table that is gone has no privileges left, so only the roles that monitor the server see it.
-- The log has names without quotes, so any dot may be the one after the schema.
CREATE OR REPLACE FUNCTION quorate.readable_among(tables text[]) RETURNS text[]
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_has_role('pg_read_all_stats', 'USAGE') THEN
        RETURN tables;
    END IF;
    RETURN ARRAY(
        SELECT t.name FROM unnest(tables) WITH ORDINALITY t (name, place), string_to_array(t.name, '.') parts
         WHERE (SELECT bool_and(has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid))
                  FROM generate_series(1, cardinality(parts) - 1) dot
                  JOIN pg_namespace n ON n.nspname = array_to_string(parts[:dot], '.')::name,
                       LATERAL (SELECT c.oid FROM pg_class c WHERE c.relname = array_to_string(parts[dot + 1:], '.')::name AND c.relnamespace = n.oid OFFSET 0) c)
         ORDER BY t.place);
END $$;

-- log shows the size of a transaction only to a role that sees all its tables. OFFSET has these looked up once for each stored row.
CREATE OR REPLACE VIEW quorate.log AS
    SELECT b.shard, e.slot, e.transaction, e."time", e.region, s.tables,
           CASE WHEN s.tables IS NOT DISTINCT FROM e.tables THEN e.rows END AS rows, CASE WHEN s.tables IS NOT DISTINCT FROM e.tables THEN e.bytes END AS bytes, e.trace
      FROM quorate.log_batch b, LATERAL jsonb_to_recordset(b.packed) AS e(
           slot bigint, transaction bigint, "time" timestamptz, region text, tables text[], rows bigint, bytes bigint, trace text),
           LATERAL (SELECT quorate.readable_among(e.tables) OFFSET 0) s (tables)
     WHERE e.transaction IS NOT NULL
    UNION ALL
    SELECT c.shard, c.first_slot + e.slot, c.first_transaction + e.transaction, c.first_time + coalesce(e."time", 0) * interval '1 microsecond', c.region, s.tables,
           CASE WHEN s.tables IS NOT DISTINCT FROM c.tables THEN c.first_rows + coalesce(e.rows, 0) END,
           CASE WHEN s.tables IS NOT DISTINCT FROM c.tables THEN c.first_bytes + coalesce(e.bytes, 0) END, e.trace
      FROM quorate.log_columns c, LATERAL (SELECT quorate.readable_among(c.tables) OFFSET 0) s (tables),
           LATERAL unnest(c.slots, c.transactions, c.times, c.rows, c.bytes, c.traces) AS e(slot, transaction, "time", rows, bytes, trace);

-- log_mark lists the openings, and the gaps as rows without one.
CREATE OR REPLACE VIEW quorate.log_mark AS
    SELECT b.shard, b.last_slot, (e->>'slot')::bigint AS slot, e->>'opening' AS opening
      FROM quorate.log_batch b, jsonb_array_elements(b.packed) e WHERE e ?| '{opening,gap}'
    UNION ALL
    SELECT c.shard, c.last_slot, c.first_slot, c.opening FROM quorate.log_columns c WHERE c.region IS NULL;

-- prune_log deletes the oldest rows until the rest is within an age and a size. What was
-- appended at once goes at once: quorate.outcome takes the log for complete from its first
-- slot on.
CREATE OR REPLACE FUNCTION quorate.prune_log(age interval, bytes bigint) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    until timestamptz := clock_timestamp() - age;
    gone  bigint;
    more  bigint;
BEGIN
    -- To add up the sizes reads all rows.
    IF pg_total_relation_size('quorate.log_batch') + pg_total_relation_size('quorate.log_columns') > bytes THEN
        SELECT greatest(until, max(k.written)) INTO until
          FROM (SELECT a.written, sum(a.size) OVER (ORDER BY a.written DESC) AS total
                  FROM (SELECT b.written, pg_column_size(b.packed) AS size FROM quorate.log_batch b
                        UNION ALL
                        SELECT c.written, 100 /* the other columns */ + coalesce(pg_column_size(c.tables), 0) + coalesce(pg_column_size(c.slots), 0) + coalesce(pg_column_size(c.transactions), 0)
                               + coalesce(pg_column_size(c.times), 0) + coalesce(pg_column_size(c.rows), 0) + coalesce(pg_column_size(c.bytes), 0)
                               + coalesce(pg_column_size(c.traces), 0)
                          FROM quorate.log_columns c) a) k
         WHERE k.total > bytes;
    END IF;
    DELETE FROM quorate.log_batch b WHERE b.written <= until;
    GET DIAGNOSTICS gone = ROW_COUNT;
    DELETE FROM quorate.log_columns c WHERE c.written <= until;
    GET DIAGNOSTICS more = ROW_COUNT;
    RETURN gone + more;
END $$;
