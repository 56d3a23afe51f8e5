-- Each region computes a stored generated column when it writes a row, and may get another result: to_tsvector differs
-- between versions of PostgreSQL, a configuration may have changed, and a function may be IMMUTABLE only by its label.
-- So the leader reports the value that it has stored, and replay corrects a row that differs. From PostgreSQL 18 on the
-- log's rows have these columns. Before, a hidden trigger sends a message for each row: see reports.sql.

-- is_alike_function knows the built-in functions that give the same result in every region and every version: arithmetic
-- without division, comparisons without a collation, concatenation, access to JSON, and casts among numbers and among texts.
CREATE OR REPLACE FUNCTION quorate.is_alike_function(function pg_proc) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT function.oid < 10000 AND (
               function.proname ~ '^(?:(?:int[248]{1,2}|float[48]{1,2})(?:pl|mi|mul|um)|numeric_(?:add|sub|mul|uminus))$'
            OR function.proname ~ '^(?:(?:int[248]{1,2}|float[48]{1,2}|bool|(?:numeric|date|timestamp|timestamptz|uuid)_)(?:eq|ne|lt|le|gt|ge)|text(?:eq|ne|cat))$'
            OR function.proname ~ '^jsonb?_(?:object_field|array_element|extract_path)(?:_text)?$'
            OR function.proname ~ '^(?:int[248]|float[48]|numeric|varchar|bpchar|text)$'
               AND function.proargtypes::oid[] <@ '{int2,int4,int8,float4,float8,numeric,varchar,bpchar,bool}'::regtype[]::oid[])
$$;

-- computes_alike reports whether a stored expression is made of nothing but these functions, columns, constants and
-- conditions. It leaves out the types whose values are OIDs, and money, whose text depends on a locale.
CREATE OR REPLACE FUNCTION quorate.computes_alike(expression pg_node_tree) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN expression::text !~ ('\{(?!(?:CONST|VAR|(?:OP|FUNC|BOOL|CASE|CASETEST|COALESCE|NULLIF|DISTINCT|ARRAY|SCALARARRAYOP)EXPR|CASEWHEN'
                                || '|NULLTEST|BOOLEANTEST|RELABELTYPE|COERCETODOMAIN) )|:varattno -|:inputcollid (?!(?:0|100|950) )')
       AND NOT EXISTS (SELECT FROM regexp_matches(expression::text, ':(?:op)?funcid (\d+)', 'g') f
                        WHERE (SELECT quorate.is_alike_function(p) FROM pg_proc p WHERE p.oid = f[1]::oid LIMIT 1) IS NOT TRUE)
       AND NOT EXISTS (SELECT FROM regexp_matches(expression::text, ':(?:var|const|result)type (\d+)', 'g') f
                        WHERE f[1]::oid < 10000 AND format_type(f[1]::oid, NULL) ~ '^(?:reg|oid|money)');
END $$;

-- unproved_columns returns the stored generated columns of a table for which another region may compute another value.
CREATE OR REPLACE FUNCTION quorate.unproved_columns(relation oid) RETURNS smallint[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a WHERE a.attrelid = relation AND a.attgenerated = 's'
                    AND (SELECT bool_and(quorate.computes_alike(d.adbin)) FROM pg_attrdef d WHERE d.adrelid = relation AND d.adnum = a.attnum) IS NOT TRUE
                  ORDER BY 1);
END $$;

-- reported_columns returns the stored generated columns of a table whose values travel. These are all of them, because a stored
-- value need not equal its expression: PostgreSQL computes no row again when a type changes.
CREATE OR REPLACE FUNCTION quorate.reported_columns(relation oid) RETURNS smallint[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a WHERE a.attrelid = relation AND a.attgenerated = 's' ORDER BY 1);
END $$;

-- replayed_columns tells replay about the stored generated columns of a table.
CREATE OR REPLACE FUNCTION quorate.replayed_columns(relation oid) RETURNS TABLE (number smallint, reported boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.attnum, a.attnum = ANY (r.columns) FROM quorate.reported_columns(relation) r (columns), pg_attribute a
     WHERE a.attrelid = relation AND a.attgenerated = 's'
$$;
