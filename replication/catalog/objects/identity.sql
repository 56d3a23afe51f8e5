-- Schema changes call the first four functions. They are in PL/pgSQL because that keeps its plans.

-- family returns a table and its descendants. It returns an array, so that the server
-- looks them up in an index: for a recursive query the planner expects many rows and
-- reads whole catalogs. Unlike pg_partition_tree, it locks none of them.
CREATE OR REPLACE FUNCTION quorate.family(relation oid) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhparent = relation) THEN -- which is quicker to start
        RETURN ARRAY[relation];
    END IF;
    RETURN (WITH RECURSIVE tree (member) AS (
                SELECT relation UNION SELECT i.inhrelid FROM tree t, LATERAL (SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = t.member OFFSET 0) i)
            SELECT array_agg(t.member) FROM tree t);
END $$;

-- keyed reports whether PostgreSQL can log a row's primary key alone. Before PostgreSQL 18
-- the log does not contain generated columns, and the rest of the key could match several rows.
CREATE OR REPLACE FUNCTION quorate.keyed(relation oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND i.indisprimary AND i.indimmediate AND NOT EXISTS (
        SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) AND a.attgenerated <> ''));
END $$;

-- unidentified returns those of some tables that identify has to change, and whether each has the default.
CREATE OR REPLACE FUNCTION quorate.unidentified(relations oid[]) RETURNS TABLE (relation oid, by_default boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT c.oid, c.relreplident = 'd' FROM pg_class c
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND CASE c.relreplident WHEN 'd' THEN NOT quorate.keyed(c.oid) WHEN 'i' THEN EXISTS (
           SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
            WHERE i.indrelid = c.oid AND i.indisreplident AND a.attgenerated <> '') END;
END $$;

-- identify gives tables REPLICA IDENTITY FULL if they would identify rows by a key that they
-- lack, or that has a generated column: without it PostgreSQL refuses UPDATE and DELETE, or the
-- log does not name one row. Every region that creates the table does this, so the regions stay
-- equal. tginitdeferred, which has no meaning for the fence, marks the tables that are to have
-- the default again once they have a key.
CREATE OR REPLACE FUNCTION quorate.identify(relations oid[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lacking oid[];
    marked  oid[];
BEGIN
    SELECT array_agg(u.relation), array_agg(u.relation) FILTER (WHERE u.by_default) INTO lacking, marked FROM quorate.unidentified(relations) u;
    IF lacking IS NOT NULL THEN
        IF quorate.keeps_snapshot() THEN -- It may not show a new key. The transaction that has made that has seen to the identity.
            lacking := ARRAY(SELECT r FROM unnest(lacking) r, pg_get_replica_identity_index(r) key
                              WHERE key IS NULL OR EXISTS (SELECT FROM pg_index i WHERE i.indexrelid = key));
            marked := ARRAY(SELECT unnest(marked) INTERSECT SELECT unnest(lacking));
        END IF;
        UPDATE pg_trigger t SET tginitdeferred = true WHERE t.tgrelid = ANY (marked) AND t.tgname = 'quorate_fence' AND t.tgisinternal;
        UPDATE pg_class c SET relreplident = 'f' WHERE c.oid = ANY (lacking);
    END IF;
END $$;

-- note_virtual says at the statement which tables PostgreSQL will refuse to change: it publishes no
-- UPDATE or DELETE of a table that has virtual generated columns and REPLICA IDENTITY FULL.
CREATE OR REPLACE FUNCTION quorate.note_virtual(tables oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation regclass;
BEGIN
    FOR relation IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY (tables) AND c.relreplident = 'f' AND c.relpersistence = 'p'
                       AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v') LOOP
        PERFORM quorate.tell_client(false, format('PostgreSQL refuses UPDATE and DELETE of table %s while it has a virtual generated column and no primary key', relation),
            'Add a primary key, or make the column STORED.');
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION quorate.identify_all() RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lacking oid[] := ARRAY(SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.relkind IN ('r', 'p') AND c.oid >= 16384 AND n.nspname NOT IN ('quorate', 'information_schema')
           AND (NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary AND i.indimmediate)
             OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated <> '')));
BEGIN
    IF EXISTS (SELECT FROM quorate.unidentified(lacking)) THEN
        PERFORM quorate.identify(lacking);
    END IF;
    RETURN cardinality(lacking);
END $$;

-- identified is called after ALTER TABLE. It gives tables that have a key now their default back,
-- and forgets the marks of those whose identity the statement sets. It returns commands that say
-- to the other regions what holds here: one that was seeded lacks the marks. Replay passes no statement,
-- because few tables need it.
CREATE OR REPLACE FUNCTION quorate.identified(tables oid[], statement text, replayed boolean) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    whole    oid[] := ARRAY(SELECT c.oid FROM unnest(tables) r, unnest(quorate.family(r)) f JOIN pg_class c ON c.oid = f WHERE c.relreplident = 'f');
    set_here boolean;
    returned oid[];
BEGIN
    IF whole = '{}' THEN
        RETURN '';
    END IF;
    IF replayed THEN -- The commands that this function has added on the leader are not the client's.
        statement := regexp_replace(quorate.running_query('ALTER TABLE', quorate.outer_context()),
                                    E'(?:\n; ALTER TABLE ONLY (?:[^" ]|"[^"]*")+ REPLICA IDENTITY (?:DEFAULT|FULL))+$', '');
    END IF;
    set_here := strpos(lower(statement COLLATE "C"), 'replica') > 0 AND quorate.says(statement, '\mreplica\s+identity\M');
    WITH forgotten AS (
        UPDATE pg_trigger t SET tginitdeferred = false
         WHERE t.tgrelid = ANY (whole) AND t.tgname = 'quorate_fence' AND t.tginitdeferred AND (set_here OR quorate.keyed(t.tgrelid))
        RETURNING t.tgrelid)
    SELECT coalesce(array_agg(f.tgrelid), '{}') INTO returned FROM forgotten f;
    IF set_here THEN
        RETURN '';
    END IF;
    IF returned <> '{}' THEN
        UPDATE pg_class c SET relreplident = 'd' WHERE c.oid = ANY (returned);
    END IF;
    IF replayed THEN
        RETURN '';
    END IF;
    RETURN coalesce((SELECT string_agg(format(E'\n; ALTER TABLE ONLY %s REPLICA IDENTITY %s', w::regclass, CASE WHEN w = ANY (returned) THEN 'DEFAULT' ELSE 'FULL' END), '')
                       FROM unnest(whole) w WHERE quorate.keyed(w)), '');
END $$;
