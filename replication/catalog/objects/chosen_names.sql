-- take_names makes the indexes and sequences of a command that replay has just run, and the names
-- of constraints, what they are on the leader, as quorate.made tells. The server chose names that
-- were free there, and LIKE copied the indexes that the other table had.
CREATE OR REPLACE FUNCTION quorate.take_names() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    told jsonb := current_setting('quorate.made');
    item record;
BEGIN
    PERFORM set_config('quorate.made', '', true); -- further commands may follow this one
    FOR item IN
        WITH told AS (
            SELECT t.type, t.identity, row_number() OVER (PARTITION BY t.type ORDER BY t.place) AS n, count(*) OVER (PARTITION BY t.type) AS size
              FROM (SELECT e->>'type' AS type, e->>'identity' AS identity, min(o) AS place FROM jsonb_array_elements(told) WITH ORDINALITY j (e, o) GROUP BY 1, 2) t),
        made AS (
            SELECT m.type, m.id, row_number() OVER (PARTITION BY m.type ORDER BY m.place) AS n, count(*) OVER (PARTITION BY m.type) AS size
              FROM (SELECT c.object_type AS type, c.objid AS id, min(c.ordinality) AS place
                      FROM pg_event_trigger_ddl_commands() WITH ORDINALITY c WHERE c.object_type IN ('index', 'sequence') GROUP BY 1, 2) m)
        SELECT m.type, m.id::regclass AS relation, t.identity, k.conname, k.conrelid::regclass AS of
          FROM made m LEFT JOIN told t USING (type, n) LEFT JOIN pg_constraint k ON k.conindid = m.id AND k.conrelid = (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = m.id)
         WHERE m.size >= (SELECT coalesce(max(o.size), 0) FROM told o WHERE o.type = m.type) ORDER BY m.n
    LOOP
        IF item.identity IS NULL AND item.type = 'index' THEN
            EXECUTE CASE WHEN item.conname IS NULL THEN format('DROP INDEX %s', item.relation) ELSE format('ALTER TABLE %s DROP CONSTRAINT %I', item.of, item.conname) END;
        ELSIF item.identity <> item.relation::text AND to_regclass(item.identity) IS NULL THEN
            EXECUTE format('ALTER %s %s RENAME TO %I', item.type, item.relation, (parse_ident(item.identity))[2]);
        END IF;
    END LOOP;
    FOR item IN
        -- The highest number first, because the next lower one may take its name.
        WITH told AS (
            SELECT e->>'identity' AS identity, e->>'definition' AS definition, row_number() OVER (PARTITION BY e->>'definition' ORDER BY length(e->>'identity') DESC, e->>'identity' DESC) AS n
              FROM jsonb_array_elements(told) e WHERE e->>'type' = 'constraint'),
        made AS (
            SELECT k.conrelid, k.conname, pg_get_constraintdef(k.oid) AS definition, row_number() OVER (PARTITION BY pg_get_constraintdef(k.oid) ORDER BY length(k.conname) DESC, k.conname DESC) AS n
              FROM pg_constraint k WHERE k.contype IN ('c', 'f', 'n') AND k.coninhcount = 0
               AND k.conrelid IN (SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'table'))
        SELECT m.conrelid, m.conname, t.identity FROM made m JOIN told t USING (definition, n)
         WHERE m.conname <> t.identity ORDER BY length(t.identity) DESC, t.identity DESC
    LOOP
        IF NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = item.conrelid AND k.conname = item.identity) THEN
            EXECUTE format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I', item.conrelid::regclass, item.conname, item.identity);
        END IF;
    END LOOP;
END $$;
REVOKE ALL ON FUNCTION quorate.take_names() FROM PUBLIC;
