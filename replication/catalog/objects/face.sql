-- This file has the views and functions with which users ask for the cluster's status.

CREATE OR REPLACE VIEW quorate.status AS
    SELECT p.shard, s.region, s.role, s.leader, s.ballot, s.lease_left_seconds, s.chosen, s.applied,
           s.lag_slots, s.lag_seconds, s.health, s.synchronous, s.durability_regions, p.at AS published_at,
           s.phase1_quorum, s.phase2_quorum
      FROM quorate.published p, LATERAL jsonb_to_record(p.state) AS s(
           region text, role text, leader text, ballot text, lease_left_seconds double precision, chosen bigint,
           applied bigint, lag_slots bigint, lag_seconds double precision, health text, synchronous boolean, durability_regions integer,
           phase1_quorum integer, phase2_quorum integer)
     WHERE p.state ? 'region'; -- a region that begins to lead may publish what it has applied first

CREATE OR REPLACE VIEW quorate.regions AS
    SELECT p.shard, r.region, r.kind, r.role, r.chosen, r.applied, r.lag_slots, r.lag_seconds, r.health, r.last_heard, p.at AS published_at
      FROM quorate.published p, LATERAL jsonb_to_recordset(p.state->'regions') AS r(
           region text, kind text, role text, chosen bigint, applied bigint, lag_slots bigint, lag_seconds double precision,
           health text, last_heard timestamptz);

CREATE OR REPLACE VIEW quorate.lag AS
    SELECT r.shard, r.region, r.lag_slots, r.lag_seconds, r.published_at FROM quorate.regions r;

-- The codes are no column of the views above: the last release could not put its own definition of a
-- view with more columns back, and a region may return to it until the log level has risen.
CREATE OR REPLACE VIEW quorate.problems AS
    SELECT p.shard, r.region, c.code, p.at AS published_at
      FROM quorate.published p, LATERAL jsonb_to_recordset(p.state->'regions') AS r(region text, health_codes text[]),
           LATERAL unnest(r.health_codes) AS c(code);

CREATE OR REPLACE VIEW quorate.log_holds AS
    SELECT p.shard, r.region, h.kind, h.name, h.after_slot, h.bytes, h.age_seconds, p.at AS published_at
      FROM quorate.published p, LATERAL jsonb_to_recordset(p.state->'regions') AS r(region text, log_holds jsonb),
           LATERAL jsonb_to_recordset(r.log_holds) AS h(kind text, name text, after_slot bigint, bytes bigint, age_seconds bigint);

-- applied_slot returns the slot up to which everything is visible in this region, as
-- last published. It does not use the replication origin's progress, which runs ahead
-- of visibility, does not count no-ops, and stands still on the leader.
CREATE OR REPLACE FUNCTION quorate.applied_slot(shard text DEFAULT 'main') RETURNS bigint
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
$$ SELECT (p.state->>'applied')::bigint FROM quorate.published p WHERE p.shard = applied_slot.shard $$;

-- trace makes a W3C trace context the parent of the running transaction's trace.
CREATE OR REPLACE FUNCTION quorate.trace(traceparent text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF traceparent IS NULL OR traceparent !~ '^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$'
       OR substr(traceparent, 4, 32) = repeat('0', 32) OR substr(traceparent, 37, 16) = repeat('0', 16) THEN
        RAISE EXCEPTION USING ERRCODE = '22023', MESSAGE = format('%L is not a W3C traceparent', traceparent),
            HINT = 'It looks like 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01.';
    END IF;
    PERFORM pg_logical_emit_message(true, 'traceparent', traceparent);
END $$;

-- shards lists all shards, with the region that takes their writes.
CREATE OR REPLACE VIEW quorate.shards AS
    SELECT i.shard, NULL::text[] AS schemas, quorate.leader(i.shard) AS leader, NULL::text AS preferred_leader, true AS apart FROM quorate.identity i
    UNION ALL SELECT s.name, s.schemas, quorate.leader(quorate.log_of(s.name)), s.leader, s.apart FROM quorate.shard s WHERE s.schemas <> '{}';
