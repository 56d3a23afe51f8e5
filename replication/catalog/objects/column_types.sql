-- This file refuses columns whose values cannot be read back from their text.

-- Values travel as text. That of regproc and regoper is a name without the types of the arguments,
-- which no server reads back if the name is overloaded, now or later. That of PostGIS's box2d and box3d
-- lacks digits. So a command that brings one of these types into a replicated table is refused.
-- Columns that exist stay, and extensions may have them.
CREATE OR REPLACE FUNCTION quorate.refuse_ambiguous_types(tag text, context text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    culprit record;
BEGIN
    -- A column is new if this transaction has written its row, and the command names its type. So
    -- are all of a table that is created or made logged. A cast or a call, as in a default, names no column's type.
    -- Composite types count, because a table may use them already.
    WITH RECURSIVE used (relation, name, type, named_type) AS (
        SELECT a.attrelid, a.attname, a.atttypid, CASE WHEN NOT n.is_new THEN a.atttypid END
          FROM pg_event_trigger_ddl_commands() c, LATERAL (SELECT * FROM pg_class r WHERE r.oid = c.objid OFFSET 0) r,
               LATERAL (SELECT a.*, a.xmin FROM pg_attribute a WHERE a.attrelid = r.oid OFFSET 0) a,
               LATERAL (SELECT tag NOT LIKE 'ALTER %' -- an odd reason for a rewrite says that the table was made logged
                            OR coalesce(current_setting('quorate.rewritten', true), '') ~ format('\m%s \d*[13579],', r.oid)) n (is_new)
         WHERE c.classid = 'pg_class'::regclass AND NOT c.in_extension AND r.relkind IN ('r', 'p', 'm', 'c') AND r.relpersistence = 'p'
           AND a.attnum > 0 AND NOT a.attisdropped AND a.attinhcount = 0
           AND (n.is_new OR quorate.row_age(a.xmin) <= 0)
        UNION
        SELECT u.relation, u.name, i.oid, u.named_type FROM used u, LATERAL (SELECT * FROM pg_type y WHERE y.oid = u.type OFFSET 0) y, LATERAL (
            SELECT unnest(ARRAY[y.typbasetype, y.typelem]) AS oid
            UNION ALL SELECT g.rngsubtype FROM pg_range g WHERE y.typtype IN ('r', 'm') AND y.oid IN (g.rngtypid, g.rngmultitypid)
            UNION ALL SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = y.typrelid AND a.attnum > 0 AND NOT a.attisdropped) i
         WHERE i.oid <> 0)
    SELECT u.relation::regclass, u.name, u.type::regtype, u.type::oid >= 16384 AS is_box INTO culprit FROM used u
     WHERE CASE WHEN u.type IN ('regproc'::regtype, 'regoper'::regtype) OR u.type >= 16384 AND EXISTS (
               SELECT FROM pg_type y, pg_proc f WHERE y.oid = u.type AND y.typname IN ('box2d', 'box3d') AND f.oid = y.typoutput AND f.probin LIKE '%postgis%' OFFSET 0)
           THEN u.named_type IS NULL OR EXISTS (
               SELECT FROM pg_type y WHERE y.oid = u.named_type
                  AND strpos(regexp_replace(lower(quorate.bare(quorate.running_query(tag, context)) COLLATE "C"), '::[a-z0-9_.]+|[a-z0-9_]+[(]', ' ', 'g'),
                             lower(ltrim(y.typname, '_') COLLATE "C")) > 0 OFFSET 0) END LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('cannot replicate %s: column %I of %s would hold values of type %s', tag, culprit.name, culprit.relation, culprit.type),
            DETAIL = CASE WHEN culprit.is_box THEN 'Other regions receive its text, which lacks digits.'
                          ELSE 'Other regions receive only the name, which is ambiguous if it is overloaded.' END,
            HINT = CASE WHEN culprit.is_box THEN 'Cast the values to geometry, and store that.'
                        WHEN culprit.type = 'regproc'::regtype THEN 'Use regprocedure or text.' ELSE 'Use regoperator or text.' END;
    END IF;
END $$;
