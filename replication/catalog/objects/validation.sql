-- VALIDATE CONSTRAINT reads a whole table beside its writers. Replay is the only writer of other
-- regions, so there the same scan would stop everything. The leader has checked the rows: its
-- message lists the constraints, and replay marks them valid before it runs the command. Replay
-- adds a new constraint as NOT VALID, and marks it afterwards.

-- validated lists the valid constraints of tables and their descendants that this transaction has
-- written, and perhaps some that others have written while it ran. It leaves out the parts of a
-- foreign key, which have other names in each region.
CREATE OR REPLACE FUNCTION quorate.validated(tables oid[]) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_agg(jsonb_build_object('table', k.conrelid::regclass::text, 'name', k.conname, 'kind', k.contype))
      FROM quorate.family(tables) f JOIN pg_constraint k ON k.conrelid = f JOIN pg_class c ON c.oid = f
     WHERE k.contype IN ('c', 'f', 'n') AND k.convalidated AND k.conparentid = 0 AND quorate.row_age(k.xmin) <= 0 AND c.relpersistence <> 't'
$$;

-- replay_validated marks the listed constraints valid. If one of them is missing, or is not
-- enforced yet, it marks none, and the command reads the rows: PostgreSQL does not descend from a
-- constraint that is valid already.
CREATE OR REPLACE FUNCTION quorate.replay_validated(listed jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    named oid[] := ARRAY(
        SELECT k.oid FROM jsonb_array_elements(listed) l
          JOIN pg_constraint k ON k.conrelid = to_regclass(l->>'table') AND k.conname = (l->>'name')::name AND k.contype::text = l->>'kind'
         WHERE to_jsonb(k)->>'conenforced' IS DISTINCT FROM 'false'); -- a column from PostgreSQL 18 on
BEGIN
    IF cardinality(named) = jsonb_array_length(listed) AND NOT quorate.lost_features() ? 'table_changes' THEN
        PERFORM quorate.mark_valid(named);
    END IF;
END $$;

-- invalid_constraints lists those of a table and its descendants.
CREATE OR REPLACE FUNCTION quorate.invalid_constraints(relation oid) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    members CONSTANT oid[] := quorate.family(relation);
BEGIN
    RETURN ARRAY(SELECT k.oid FROM pg_constraint k WHERE k.conrelid = ANY (members) AND NOT k.convalidated);
END $$;

-- present_constraints describes a table to which replay is about to add constraints: the names of
-- those that it has, and its invalid_constraints. It returns no row if the new ones must be
-- checked here too, as a foreign key of a partitioned table is.
CREATE OR REPLACE FUNCTION quorate.present_constraints(relation text, foreign_key boolean) RETURNS TABLE (id oid, names text[], invalid oid[])
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT c.oid, ARRAY(SELECT k.conname::text FROM pg_constraint k WHERE k.conrelid = c.oid), quorate.invalid_constraints(c.oid)
      FROM pg_class c WHERE c.oid = to_regclass(relation) AND (c.relkind = 'r' OR NOT foreign_key) AND NOT quorate.lost_features() ? 'table_changes'
$$;

-- mark_valid makes constraints and their parts valid without reading a row.
CREATE OR REPLACE FUNCTION quorate.mark_valid(named oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        WITH RECURSIVE part (oid) AS ( -- UNION would clear a hash table of megabytes, which grows with the number of all constraints
            SELECT unnest(named) UNION ALL SELECT k.oid FROM part p, LATERAL (SELECT k.oid FROM pg_constraint k WHERE k.conparentid = p.oid OFFSET 0) k)
        SELECT k.conrelid::regclass AS relation, (SELECT c.relkind FROM pg_class c WHERE c.oid = k.conrelid), array_agg(k.oid) AS constraints
          FROM pg_constraint k WHERE k.oid = ANY (ARRAY(TABLE part)) AND NOT k.convalidated GROUP BY k.conrelid ORDER BY k.conrelid
    LOOP
        IF item.relkind <> 'f' THEN -- LOCK refuses a foreign table
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', item.relation);
        END IF;
        UPDATE pg_constraint k SET convalidated = true WHERE k.oid = ANY (item.constraints);
        UPDATE pg_class c SET relchecks = c.relchecks WHERE c.oid = item.relation; -- makes sessions reload the constraints
    END LOOP;
END $$;
