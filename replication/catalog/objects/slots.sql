-- This file has the state of the cluster's replication slots.

-- slot_state has one row, a catalog.SlotState, once a role may use the cluster's replication slots.
-- The slots themselves are in the log: see package replicationslots.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.slot_state (
    one   boolean PRIMARY KEY DEFAULT true CHECK (one),
    at    timestamptz NOT NULL,
    state jsonb NOT NULL
);
SELECT quorate.guard_by('quorate.slot_state', 'quorate.admit_ours()');

-- Only the region that leads main knows whether a slot is active, and the temporary ones.
CREATE OR REPLACE VIEW quorate.slots AS
    SELECT s.name, s.role, s.shard, CASE WHEN s.by_number THEN 'by-number' ELSE 'by-name' END AS tables, s.temporary, s.active, s.process AS active_pid,
           s.confirmed AS confirmed_lsn, s.behind_slots, s.kept_bytes, s.state, p.at AS published_at
      FROM quorate.slot_state p, LATERAL jsonb_to_recordset(p.state->'slots') AS s(
           name text, role text, shard text, by_number boolean, temporary boolean, active boolean, process integer,
           confirmed pg_lsn, behind_slots bigint, kept_bytes bigint, state text);

-- The functions of schema pg_quorate_slots wait for the sidecar's answer. A row would be invisible to a transaction
-- that keeps its snapshot, so the answers are in a file, in a directory that backups leave out. Each line has the
-- digest of a ticket, an answer, and the digest of that: the file may be read while it is written.
CREATE OR REPLACE FUNCTION quorate.write_slot_answers(answers jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format($copy$COPY (
        SELECT concat_ws(' ', encode(sha256(convert_to(a->>'ticket', 'UTF8')), 'hex'), encode(answer, 'hex'), encode(sha256(answer), 'hex'))
          FROM jsonb_array_elements(%L) a, convert_to((a - 'ticket')::text, 'UTF8') answer) TO %L$copy$,
        answers, current_setting('data_directory') || '/pg_stat_tmp/quorate_slot_answers');
END $$;

-- slot_answer returns a catalog.SlotAnswer; null if there is none yet.
CREATE OR REPLACE FUNCTION quorate.slot_answer(ticket text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    path   CONSTANT text := 'pg_stat_tmp/quorate_slot_answers';
    lines  CONSTANT text := pg_read_file(path, 0, (pg_stat_file(path, true)).size, true);
    line   CONSTANT text := split_part(split_part(lines, encode(sha256(convert_to(ticket, 'UTF8')), 'hex') || ' ', 2), chr(10), 1);
    answer bytea;
BEGIN
    IF length(split_part(line, ' ', 1)) % 2 = 0 THEN
        answer := decode(split_part(line, ' ', 1), 'hex');
    END IF;
    RETURN CASE WHEN encode(sha256(answer), 'hex') = split_part(line, ' ', 2) THEN convert_from(answer, 'UTF8')::jsonb END;
END $$;

-- refuse_on_stand_ins refuses permanent objects that this transaction has made depend on schema pg_quorate_slots.
-- No dump or image has that schema, so none with such an object could be loaded.
CREATE OR REPLACE FUNCTION quorate.refuse_on_stand_ins(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    home     CONSTANT oid := to_regnamespace('pg_quorate_slots');
    lasting  text;
    stand_in text;
BEGIN
    WITH stand_ins AS MATERIALIZED (
        SELECT s.classid, s.objid FROM pg_depend s WHERE s.refclassid = 'pg_namespace'::regclass AND s.refobjid = home),
    uses AS MATERIALIZED (
        SELECT d.* FROM (TABLE stand_ins UNION ALL -- the row type of a view, and its array
                         SELECT 'pg_type'::regclass, unnest(ARRAY[t.oid, t.typarray]) FROM stand_ins s
                           JOIN pg_class c ON c.oid = s.objid AND s.classid = 'pg_class'::regclass JOIN pg_type t ON t.oid = c.reltype) o,
               LATERAL (SELECT * FROM pg_depend d WHERE d.refclassid = o.classid AND d.refobjid = o.objid AND d.deptype = 'n' AND quorate.row_age(d.xmin) <= 0 OFFSET 0) d)
    SELECT pg_describe_object(u.classid, u.objid, u.objsubid), pg_describe_object(u.refclassid, u.refobjid, 0) INTO lasting, stand_in
      FROM uses u, pg_identify_object(u.classid, u.objid, u.objsubid) i -- a rule, a policy or a default is "… on" or "for" its relation
     WHERE regexp_replace(i.identity, '"[^"]*"', '', 'g') !~ '(^| on |^for )pg_(temp(_[0-9]+)?|quorate_slots)[.]' LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s: %s would depend on %s, which no dump has', tag, lasting, stand_in),
            HINT = 'Use the view quorate.slots, qualify the name with pg_catalog, or use it in the body of a PL/pgSQL function.';
    END IF;
END $$;
