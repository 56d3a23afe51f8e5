-- Rows of unlogged tables are in no log: only the region that takes the writes of a table's shard
-- has them. They are void as soon as another region has taken these writes.

-- empty_unlogged removes them from a shard's tables, and returns how many tables had any. For main
-- that means all shards except the spared ones and those that this region writes in a log of their
-- own, which it may begin to do at any moment.
--
-- No trigger, rule or foreign key may notice: none did in the other regions. PostgreSQL looks for
-- them only if the table's row in pg_class says so, and other sessions never see that row changed.
-- A table that is being read is emptied by DELETE, which waits for no reader.
CREATE OR REPLACE FUNCTION quorate.empty_unlogged(shard text, spared text[] DEFAULT '{}') RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t       record;
    void    text; -- a condition
    is_void boolean;
    emptied integer := 0;
BEGIN
    FOR t IN SELECT c.oid::regclass AS relation, c.relhastriggers, c.relhasrules, coalesce(s.name, quorate.shard()) AS shard
               FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN quorate.shard s ON n.nspname = ANY (s.schemas)
              WHERE c.relpersistence = 'u' AND c.relkind = 'r' AND n.nspname <> 'quorate' ORDER BY c.oid LOOP
        CONTINUE WHEN t.shard <> shard AND (shard <> quorate.shard() OR t.shard = ANY (spared) OR quorate.gate(t.shard) IS NOT DISTINCT FROM t.shard);
        CONTINUE WHEN coalesce(pg_relation_size(t.relation), 0) = 0;
        void := CASE t.shard WHEN shard THEN 'true' ELSE format('quorate.gate(%1$L) IS DISTINCT FROM %1$L', t.shard) END;
        UPDATE pg_class c SET relhastriggers = false, relhasrules = false WHERE c.oid = t.relation;
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE NOWAIT', t.relation);
            EXECUTE 'SELECT ' || void INTO is_void;
            IF is_void THEN
                PERFORM quorate.plan_as_owner(t.relation, format('TRUNCATE ONLY %s', t.relation));
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM quorate.plan_as_owner(t.relation, format('DELETE FROM ONLY %s WHERE (SELECT %s)', t.relation, void));
        END;
        UPDATE pg_class c SET relhastriggers = t.relhastriggers, relhasrules = t.relhasrules WHERE c.oid = t.relation;
        emptied := emptied + 1;
    END LOOP;
    RETURN emptied;
END $$;
