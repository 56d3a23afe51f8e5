-- Above READ COMMITTED a command still finds the catalogs as they are now, but the queries that describe its result see them with the
-- transaction's snapshot. They would miss a newer column, partition, type or function, and followers would get another result. So a
-- command whose result goes into the log fails with 40001 if the snapshot is too old to describe it.

-- is_replaced reports whether a transaction that has committed since the snapshot has replaced or deleted a row. replacer is the row's xmax.
CREATE OR REPLACE FUNCTION quorate.is_replaced(replacer xid) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    oldest CONSTANT bigint := pg_snapshot_xmin(quorate.own_snapshot())::text;
    later  CONSTANT bigint := (replacer::text::bigint - oldest) & 4294967295;
BEGIN
    IF replacer = '0' OR later >= 2147483648 THEN
        RETURN false;
    END IF;
    BEGIN
        RETURN quorate.xact_status((oldest + later)::text::xid8) IS NOT DISTINCT FROM 'committed';
    EXCEPTION WHEN invalid_parameter_value THEN
        RETURN false; -- a very old id seems to be in the future
    END;
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_old_snapshot(changed text, relation regclass) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE serialization_failure USING MESSAGE = 'could not serialize access due to concurrent schema change',
        DETAIL = format('Since this transaction took its snapshot, another one has changed %s of %s.', changed, relation),
        HINT = 'The transaction might succeed if retried.';
END $$;

-- require_current_name fails unless the snapshot shows a relation under its present name and schema, and under no other.
CREATE OR REPLACE FUNCTION quorate.require_current_name(relation oid) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT text[] := (pg_identify_object_as_address('pg_class'::regclass, relation, 0)).object_names; -- null if it was dropped
BEGIN
    IF present IS NOT NULL AND (SELECT bool_and(c.relpersistence = 't' OR ARRAY[n.nspname::text, c.relname::text] = present COLLATE "C")
                                  FROM pg_class c LEFT JOIN LATERAL (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace OFFSET 0) n ON true
                                 WHERE c.oid = relation) IS NOT TRUE THEN
        PERFORM quorate.refuse_old_snapshot('the name', relation);
    END IF;
END $$;

-- require_current_columns fails unless the snapshot shows all columns of a relation as they are, also the dropped ones.
CREATE OR REPLACE FUNCTION quorate.require_current_columns(relation oid) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT bool_or(quorate.is_replaced(a.xmax)) OR count(*) <> max(a.attnum)
               OR (pg_identify_object_as_address('pg_class'::regclass, relation, count(*)::integer + 1)).object_names IS NOT NULL
          FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum > 0) THEN
        PERFORM quorate.refuse_old_snapshot('the columns', relation);
    END IF;
END $$;

-- newest_class_row returns this transaction's version of a relation's row in pg_class, or else that of the snapshot. If another
-- transaction has replaced the latter, both are visible, but an index scan stops at the first version in a page. The whole catalog is read then.
CREATE OR REPLACE FUNCTION quorate.newest_class_row(relation oid) RETURNS pg_class
LANGUAGE plpgsql AS $$
BEGIN
    IF quorate.keeps_snapshot() AND EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND quorate.is_replaced(c.xmax)) THEN
        RETURN (SELECT c FROM pg_class c WHERE c.oid::bigint = relation::bigint ORDER BY quorate.is_own(c.xmin) DESC LIMIT 1);
    END IF;
    RETURN (SELECT c FROM pg_class c WHERE c.oid = relation);
END $$;

-- check_old_snapshot is for a transaction that keeps its snapshot. It returns null if the text alone describes the command. Otherwise it
-- checks the command's tables, and returns further keys for note_footprint, which compares the types and functions.
CREATE OR REPLACE FUNCTION quorate.check_old_snapshot(tag text, statement text, tables oid[], rewritten text) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    fills    boolean; -- the command may have given values to existing rows
    keys     text[] := '{}';
    members  oid[];
    relation oid;
BEGIN
    IF tag = 'ALTER TABLE' THEN
        fills := EXISTS (SELECT FROM regexp_matches(rewritten, '(\d+) \d+', 'g') m WHERE pg_relation_size(m[1]::oid) > 0)
              OR EXISTS (SELECT FROM quorate.new_columns(tables[1]) a WHERE a.atthasmissing OR EXISTS (SELECT FROM pg_class c WHERE c.oid = a.attrelid AND c.relkind = 'p'));
    END IF;
    IF tag <> 'ALTER TABLE' OR NOT fills THEN
        RETURN CASE WHEN tag IN ('CREATE TABLE', 'ALTER TABLE') AND statement ~* '\mvalues\M' COLLATE "C" THEN keys END;
    END IF;
    members := ARRAY(SELECT f FROM quorate.family(tables) f);
    FOREACH relation IN ARRAY members LOOP
        PERFORM quorate.require_current_name(relation);
        IF (SELECT c.relkind <> 'p' AND c.relhassubclass FROM quorate.newest_class_row(relation) c) THEN -- no function lists its children
            keys := keys || ('the dependents of ' || array_to_string((pg_identify_object_as_address('pg_class'::regclass, relation, 0)).object_names, '.'));
        END IF;
    END LOOP;
    IF EXISTS (SELECT t.relid::oid FROM pg_partition_tree(tables[1]) t EXCEPT SELECT unnest(members)) THEN
        PERFORM quorate.refuse_old_snapshot('the partitions', tables[1]);
    END IF;
    RETURN keys;
END $$;
