-- REFRESH MATERIALIZED VIEW CONCURRENTLY deletes and inserts only the rows that differ, so the log carries only those: the keys
-- of the deleted rows, and the inserted rows. The deleted rows are visible only to the snapshot with which the command began. A
-- STABLE function reads with the snapshot of its caller, so quorate_fence.ddl_end and the first two functions here must stay STABLE.
-- Whenever the difference is not certain, send_contents sends all rows.

-- keep_former_rows runs after each refresh, and keeps the command's snapshot in a cursor. A cursor's query runs with the rights of
-- the role that fetches from it. So this one gives a client nothing, and one of the client with this name must go before
-- quorate_fence.ddl_end_capture could fetch from it.
CREATE OR REPLACE FUNCTION quorate.keep_former_rows() RETURNS void
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former refcursor := 'quorate_former_rows';
BEGIN
    BEGIN
        CLOSE former;
    EXCEPTION WHEN invalid_cursor_name THEN
    END;
    OPEN former NO SCROLL FOR SELECT d.* FROM pg_event_trigger_ddl_commands() c, quorate.refresh_difference(c.objid) d;
END $$;

-- refresh_difference reads a view as it was before the refresh. It opens the cursor gone for the keys of the deleted rows, and counts
-- the rows with a null in their key (keyless), which are all replaced. changed is the condition that selects the inserted rows. key
-- and changed are null if all rows have to be sent, or if that is cheaper.
--
-- The same condition selects the deleted rows here. It may also hold for a row that has stayed, such as a frozen one whose xmin seems to
-- be in the future. Followers then delete that row and insert it again.
CREATE OR REPLACE FUNCTION quorate.refresh_difference(relation oid, OUT key jsonb, OUT keyless bigint, OUT gone refcursor, OUT changed text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    listed   text;
    has_null text;
    total    bigint;
    replaced bigint;
BEGIN
    SELECT quorate.refresh_key(relation) INTO key FROM pg_class c
     WHERE c.oid = relation AND quorate.is_refreshed_once(relation, c.relfilenode, c.xmin, c.xmax, c.cmax);
    IF key IS NULL THEN
        RETURN;
    END IF;
    SELECT string_agg(format('%I::%I.%I', k.part->>'name', k.part->'type'->>0, k.part->'type'->>1), ', ' ORDER BY k.place),
           string_agg(format('%I IS NULL', k.part->>'name'), ' OR ')
      INTO listed, has_null FROM jsonb_array_elements(key) WITH ORDINALITY k (part, place);
    changed := format('(age(xmin) <= 0 OR age(xmax) <= 0 OR %s)', has_null);
    EXECUTE format('SELECT count(*), count(*) FILTER (WHERE %s), count(*) FILTER (WHERE %s) FROM ONLY %s', changed, has_null, relation::regclass)
       INTO total, replaced, keyless;
    IF replaced * 2 > total THEN
        key := NULL;
        changed := NULL;
        RETURN;
    END IF;
    OPEN gone NO SCROLL FOR EXECUTE format('SELECT ROW(%s)::text FROM ONLY %s WHERE %s AND NOT (%s)', listed, relation::regclass, changed, has_null);
END $$;

-- is_refreshed_once reports whether the command's snapshot shows the rows that followers have. The snapshot is older than the command's
-- lock, and than what event triggers have done. But every refresh writes the view's row in pg_class. So the present row must be the
-- direct successor of the former one, which the arguments describe. If this transaction has written the former one too, its cmax is no command's number.
CREATE OR REPLACE FUNCTION quorate.is_refreshed_once(relation oid, file oid, writer xid, replacer xid, replaced_in cid) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN NOT quorate.is_own(writer) AND quorate.is_own(replacer) AND EXISTS (
        SELECT FROM pg_class c WHERE c.oid = relation AND c.xmin = replacer AND c.cmin = replaced_in AND c.relfilenode = file);
END $$;

-- refresh_key returns the columns of a unique index by which followers can find a view's rows, each with the type in which it is
-- compared. The text of these types means the same in every region, and their equality is the server's own.
--
-- It returns null if there is no such index, and in the other cases that need all rows. A query with the former snapshot cannot be
-- confined: see plan_as_owner. The script of an extension has filled its views in each region by itself.
CREATE OR REPLACE FUNCTION quorate.refresh_key(relation oid) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    plain CONSTANT regtype[] := '{bool,int2,int4,int8,numeric,float4,float8,text,bpchar,bytea,uuid,date,time,timestamp,timestamptz,inet}';
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' OR quorate.reading_runs_code(relation)
       OR NOT EXISTS (SELECT FROM pg_class c JOIN pg_am m ON m.oid = c.relam WHERE c.oid = relation AND m.amname = 'heap')
       OR EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = relation AND d.deptype = 'e') THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT k.parts FROM pg_index i, LATERAL (
            SELECT jsonb_agg(jsonb_build_object('name', a.attname, 'type', ARRAY[s.nspname, t.typname]) ORDER BY n)
              FROM generate_series(0, i.indnkeyatts - 1) n,
                   LATERAL (SELECT a.attname, a.atttypid FROM pg_attribute a
                             WHERE a.attrelid = relation AND a.attnum = i.indkey[n] AND a.attcollation = i.indcollation[n] OFFSET 0) a,
                   LATERAL (SELECT o.opcintype FROM pg_opclass o WHERE o.oid = i.indclass[n] AND o.oid < 16384 OFFSET 0) o,
                   LATERAL (SELECT t.oid, t.typname, t.typnamespace FROM pg_type t
                             WHERE t.oid = CASE o.opcintype WHEN 'anyenum'::regtype THEN a.atttypid ELSE o.opcintype END
                               AND (t.typtype = 'e' OR t.oid = ANY (plain)) OFFSET 0) t,
                   LATERAL (SELECT s.nspname FROM pg_namespace s WHERE s.oid = t.typnamespace OFFSET 0) s
             WHERE a.atttypid IN (t.oid, 'varchar'::regtype) OR (SELECT d.typtype = 'd' FROM pg_type d WHERE d.oid = a.atttypid)) k (parts)
         WHERE i.indrelid = relation AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND jsonb_array_length(k.parts) = i.indnkeyatts
           AND NOT quorate.is_own(i.xmin) -- a new index says nothing about the former rows
         ORDER BY i.indnkeyatts, i.indexrelid LIMIT 1);
END $$;
