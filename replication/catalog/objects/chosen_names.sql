-- This file gives followers the names that the leader has chosen for new constraints.

-- new_constraints lists the constraints without an index that this transaction has given the tables and domains of the command.
-- The server chooses a name that no constraint in the schema has, so that depends on which other transactions it sees.
CREATE OR REPLACE FUNCTION quorate.new_constraints() RETURNS TABLE (id oid, holder text, name text, definition text)
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT k.oid, CASE k.contypid WHEN 0 THEN 'TABLE ' || k.conrelid::regclass ELSE 'DOMAIN ' || k.contypid::regtype END, k.conname::text, pg_get_constraintdef(k.oid)
      FROM (SELECT DISTINCT c.classid, c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type IN ('table', 'type')) c, LATERAL (
            SELECT k.*, k.xmin FROM pg_constraint k WHERE c.classid = 'pg_class'::regclass AND k.conrelid = c.objid
            UNION ALL SELECT k.*, k.xmin FROM pg_constraint k WHERE c.classid = 'pg_type'::regclass AND k.contypid = c.objid OFFSET 0) k
     WHERE k.contype IN ('c', 'f', 'n') AND k.coninhcount = 0 AND quorate.row_age(k.xmin) <= 0;
END $$;

-- take_constraint_names gives these constraints the names that the leader has told. One may need the name that another has.
CREATE OR REPLACE FUNCTION quorate.take_constraint_names(told jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    commands text[];
    command  text;
BEGIN
    WITH wanted AS (SELECT e->>'identity' AS name, e->>'definition' AS definition FROM jsonb_array_elements(told) e WHERE e->>'type' = 'constraint'),
         made AS (SELECT * FROM quorate.new_constraints()),
         unused AS (SELECT w.*, row_number() OVER (PARTITION BY w.definition ORDER BY w.name) AS n FROM wanted w
                     WHERE NOT EXISTS (SELECT FROM made m WHERE (m.name, m.definition) = (w.name, w.definition))),
         misnamed AS (SELECT m.*, row_number() OVER (PARTITION BY m.definition ORDER BY m.name) AS n FROM made m
                       WHERE NOT EXISTS (SELECT FROM wanted w WHERE (m.name, m.definition) = (w.name, w.definition))),
         pair AS (SELECT m.id, m.holder, m.name, u.name AS due FROM misnamed m JOIN unused u USING (definition, n))
    SELECT array_agg(format('ALTER %s RENAME CONSTRAINT %I TO %I', p.holder, p.name, 'quorate_renamed_' || p.id))
        || array_agg(format('ALTER %s RENAME CONSTRAINT %I TO %I', p.holder, 'quorate_renamed_' || p.id, p.due)) INTO commands
      FROM pair p WHERE NOT EXISTS (SELECT FROM pg_constraint own JOIN pg_constraint k USING (conrelid, contypid)
                                     WHERE own.oid = p.id AND k.conname = p.due::name AND k.oid NOT IN (SELECT o.id FROM pair o));
    FOREACH command IN ARRAY coalesce(commands, '{}') LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- take_names makes the indexes and sequences of a command that replay has just run, and the names
-- of constraints, what they are on the leader, as quorate.made tells. The server chose names that
-- were free there, and LIKE copied the indexes that the other table had.
CREATE OR REPLACE FUNCTION quorate.take_names(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    told jsonb := current_setting('quorate.made');
    item record;
BEGIN
    PERFORM set_config('quorate.made', '', true); -- further commands may follow this one
    IF told @> '[{"type": "constraint"}]' THEN
        PERFORM quorate.take_constraint_names(told);
    END IF;
    IF tag NOT IN ('CREATE TABLE', 'CREATE INDEX') THEN
        RETURN;
    END IF;
    FOR item IN
        WITH told AS (
            SELECT t.type, t.identity, row_number() OVER (PARTITION BY t.type ORDER BY t.place) AS n, count(*) OVER (PARTITION BY t.type) AS size
              FROM (SELECT e->>'type' AS type, e->>'identity' AS identity, min(o) AS place FROM jsonb_array_elements(told) WITH ORDINALITY j (e, o) GROUP BY 1, 2) t),
        made AS (
            SELECT m.type, m.id, row_number() OVER (PARTITION BY m.type ORDER BY m.place) AS n, count(*) OVER (PARTITION BY m.type) AS size
              FROM (SELECT c.object_type AS type, c.objid AS id, min(c.ordinality) AS place
                      FROM pg_event_trigger_ddl_commands() WITH ORDINALITY c WHERE c.object_type IN ('index', 'sequence') GROUP BY 1, 2) m)
        SELECT m.type, m.id::regclass AS relation, t.identity, k.conname, k.conrelid::regclass AS of
          FROM made m LEFT JOIN told t USING (type, n) LEFT JOIN pg_constraint k ON k.conindid = m.id AND k.conrelid = (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = m.id LIMIT 1)
         WHERE m.size >= (SELECT coalesce(max(o.size), 0) FROM told o WHERE o.type = m.type) ORDER BY m.n
    LOOP
        IF item.identity IS NULL AND item.type = 'index' THEN
            EXECUTE CASE WHEN item.conname IS NULL THEN format('DROP INDEX %s', item.relation) ELSE format('ALTER TABLE %s DROP CONSTRAINT %I', item.of, item.conname) END;
        ELSIF item.identity <> item.relation::text AND to_regclass(item.identity) IS NULL THEN
            EXECUTE format('ALTER %s %s RENAME TO %I', item.type, item.relation, (parse_ident(item.identity))[2]);
        END IF;
    END LOOP;
END $$;

-- copied_shape describes an index by all that a copy takes from it.
CREATE OR REPLACE FUNCTION quorate.copied_shape(index oid) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN encode(sha256(convert_to(concat_ws(' ', quorate.index_shape(index) - 'tablespace', obj_description(index, 'pg_class'),
        (SELECT concat(k.contype, k.condeferrable, k.condeferred) FROM pg_constraint k JOIN pg_index i ON i.indrelid = k.conrelid
          WHERE i.indexrelid = index AND k.conindid = index AND k.contype <> 'f')), 'UTF8')), 'hex');
END $$;

-- attached_indexes lists the indexes that this transaction has attached below the command's indexes, or below those of its tables.
-- A transaction that keeps its snapshot may not see all of these, and searches the whole catalog.
-- Those of younger transactions are left out: to describe an index locks its table, which the command itself has not touched.
CREATE OR REPLACE FUNCTION quorate.attached_indexes() RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.keeps_snapshot() THEN
        RETURN ARRAY(SELECT h.inhrelid FROM pg_inherits h WHERE CASE WHEN age(h.xmin) <= 0 THEN quorate.is_own(h.xmin) END);
    END IF;
    RETURN ARRAY(
        WITH RECURSIVE tree (index, is_attached) AS (
            SELECT i.indexrelid, false FROM pg_event_trigger_ddl_commands() c, LATERAL (
                SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = c.objid UNION ALL SELECT i.indexrelid FROM pg_index i WHERE i.indexrelid = c.objid OFFSET 0) i
             WHERE c.classid = 'pg_class'::regclass
            UNION
            SELECT h.inhrelid, true FROM tree t, LATERAL (
                SELECT h.inhrelid FROM pg_inherits h WHERE h.inhparent = t.index AND CASE WHEN age(h.xmin) <= 0 THEN quorate.is_own(h.xmin) END OFFSET 0) h)
        SELECT t.index FROM tree t WHERE t.is_attached);
END $$;

-- numbered_indexes returns the shape of each index of those tables on which a command has made an index with a number in its
-- name, or null. LIKE and a new partition copy indexes in the order of their OIDs, and number those on the same columns. That
-- order differs between regions after a seeding, or after REINDEX CONCURRENTLY. created lists the tables of CREATE TABLE.
CREATE OR REPLACE FUNCTION quorate.numbered_indexes(created oid[]) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[] := created;
BEGIN
    IF created IS NULL THEN
        tables := ARRAY(SELECT (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = a) FROM unnest(quorate.attached_indexes()) a);
    END IF;
    tables := ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indrelid = ANY (tables) AND (SELECT c.relname ~ '[0-9]$' FROM pg_class c WHERE c.oid = i.indexrelid));
    RETURN (SELECT jsonb_object_agg(i.indexrelid::regclass::text, quorate.copied_shape(i.indexrelid)) FROM pg_index i WHERE i.indrelid = ANY (tables));
END $$;

-- take_numbers lets indexes exchange their names, so that each name has the shape that numbered_indexes has told.
CREATE OR REPLACE FUNCTION quorate.take_numbers(told jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET session_replication_role = replica AS $$
DECLARE
    indexes  regclass[];
    names    name[];
    silenced jsonb;
BEGIN
    WITH wrong AS MATERIALIZED (
        SELECT c.oid, c.relname, t.value AS wanted, s.shape FROM jsonb_each_text(told) t, LATERAL (SELECT * FROM pg_class c WHERE c.oid = to_regclass(t.key) OFFSET 0) c,
               quorate.copied_shape(c.oid) s (shape) WHERE c.relkind IN ('i', 'I') AND s.shape <> t.value)
    SELECT array_agg(h.oid), array_agg(w.relname) INTO indexes, names
      FROM (SELECT oid, shape, row_number() OVER (PARTITION BY shape ORDER BY oid) AS n FROM wrong) h
      LEFT JOIN (SELECT relname, wanted AS shape, row_number() OVER (PARTITION BY wanted ORDER BY oid) AS n FROM wrong) w USING (shape, n);
    IF indexes IS NULL OR array_position(names, NULL) IS NOT NULL THEN
        RETURN; -- no exchange gives them these shapes: another version of the server may print them in other words
    END IF;
    silenced := quorate.silence_event_triggers();
    FOR i IN 1..cardinality(indexes) LOOP
        EXECUTE format('ALTER INDEX %s RENAME TO %I', indexes[i], 'quorate_renamed_' || indexes[i]::oid);
    END LOOP;
    FOR i IN 1..cardinality(indexes) LOOP
        EXECUTE format('ALTER INDEX %s RENAME TO %I', indexes[i], names[i]);
    END LOOP;
    PERFORM quorate.wake_event_triggers(silenced);
END $$;
