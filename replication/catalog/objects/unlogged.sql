-- Rows of unlogged tables are in no log: only the region that takes the writes of a table's shard
-- has them. They are void as soon as another region has taken these writes.

-- stays_here reports whether a command writes only to an unlogged table. The fence then sends nothing, because a tag would be the
-- transaction's only WAL, and make its COMMIT wait. Partitions and children may be logged, and their rows pass no fence of their
-- own. A row with an xmax may have been replaced since an old snapshot was taken.
CREATE OR REPLACE FUNCTION quorate.stays_here(command text, relation oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN command <> 'TRUNCATE' AND EXISTS (SELECT FROM pg_class c
        WHERE c.oid = relation AND c.relkind = 'r' AND c.relpersistence = 'u' AND NOT c.relhassubclass AND c.xmax = 0);
END $$;

-- The fence asks that only if its trigger has an argument, so the trigger of an unlogged table gets one. A wrong mark only costs
-- time, because stays_here decides. The argument of quorate.attend serves as well, and stays. mismarked lists the wrong ones.
CREATE OR REPLACE VIEW quorate.mismarked AS
    SELECT t.oid AS fence, t.tgrelid AS relation, c.is_unlogged
      FROM pg_catalog.pg_trigger t,
           LATERAL (SELECT c.relkind = 'r' AND c.relpersistence = 'u' FROM pg_catalog.pg_class c WHERE c.oid = t.tgrelid OFFSET 0) c (is_unlogged)
     WHERE t.tgname = 'quorate_fence' AND t.tgargs = CASE WHEN c.is_unlogged THEN ''::pg_catalog.bytea ELSE 'unlogged\000' END;

-- mark_unlogged corrects the mark of a table.
CREATE OR REPLACE FUNCTION quorate.mark_unlogged(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
BEGIN
    UPDATE pg_trigger t SET tgnargs = m.is_unlogged::integer, tgargs = CASE WHEN m.is_unlogged THEN 'unlogged\000'::bytea ELSE '' END
      FROM quorate.mismarked m WHERE m.relation = mark_unlogged.relation AND t.oid = m.fence AND t.tgrelid = mark_unlogged.relation;
    IF FOUND THEN
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = mark_unlogged.relation; -- makes sessions reload the trigger
    END IF;
END $$;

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
