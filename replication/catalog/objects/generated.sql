-- Each region computes a stored generated column when it writes a row, and may get another result: to_tsvector differs
-- between versions of PostgreSQL, a configuration may have changed, and a function may be IMMUTABLE only by its label.
-- So the leader reports the value that it has stored, and replay corrects a row that differs. From PostgreSQL 18 on the
-- log's rows have these columns. Before, a hidden trigger sends a message for each row.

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

-- reported_columns returns the stored generated columns of a table whose values travel.
CREATE OR REPLACE FUNCTION quorate.reported_columns(relation oid) RETURNS smallint[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a WHERE a.attrelid = relation AND a.attgenerated = 's'
                    AND (SELECT bool_and(quorate.computes_alike(d.adbin)) FROM pg_attrdef d WHERE d.adrelid = relation AND d.adnum = a.attnum) IS NOT TRUE
                  ORDER BY 1);
END $$;

-- replayed_columns tells replay about the stored generated columns of a table. While the log cannot have their values, it
-- returns none, and replay computes them at each update.
CREATE OR REPLACE FUNCTION quorate.replayed_columns(relation oid) RETURNS TABLE (number smallint, reported boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.attnum, a.attnum = ANY (r.columns) FROM quorate.reported_columns(relation) r (columns), pg_attribute a, quorate.level l
     WHERE a.attrelid = relation AND a.attgenerated = 's' AND l.level >= /* catalog.LevelValues */
$$;

-- report_generated sends the key and the generated values of a row: the columns that the trigger quorate_generated lists.
-- It is the WHEN clause of that trigger, which PostgreSQL evaluates as it writes the row. So no event is queued, and no
-- other trigger can change the row in between.
--
-- Every writer must be allowed to execute it, but nobody may pass it a row that is not stored. So it is declared as a
-- window function: the parser accepts no plain call of that, and a call with OVER passes nulls. The executor does not care.
-- It is not in schema quorate, where an earlier version would take that privilege away.
CREATE OR REPLACE FUNCTION quorate_fence.report_generated(relation oid, stored record, is_old boolean) RETURNS integer
LANGUAGE plpgsql WINDOW SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off
SET "DateStyle" = 'ISO, MDY' SET "IntervalStyle" = 'postgres' SET "TimeZone" = 'UTC'
SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
DECLARE
    key       name[];
    generated name[];
    fields    text;
BEGIN
    IF pg_relation_is_publishable(relation) IS NOT TRUE OR (SELECT l.level FROM quorate.level l) < /* catalog.LevelValues */ THEN
        RETURN 0;
    ELSIF quorate.keeps_snapshot() THEN
        PERFORM quorate.require_current_columns(relation);
    END IF;
    SELECT coalesce(array_agg(a.attname) FILTER (WHERE a.attgenerated = ''), '{}'), array_agg(a.attname) FILTER (WHERE a.attgenerated <> ''),
           concat_ws(', ', string_agg(a.field, ', ') FILTER (WHERE a.attgenerated = ''), string_agg(a.field, ', ') FILTER (WHERE a.attgenerated <> ''))
      INTO key, generated, fields
      FROM pg_trigger t, LATERAL (SELECT a.attname, a.attgenerated, '($1).' || quote_ident(a.attname) AS field FROM pg_attribute a
                                   WHERE a.attrelid = relation AND a.attnum = ANY (t.tgattr) AND NOT a.attisdropped OFFSET 0) a
     WHERE t.tgrelid = relation AND t.tgname = 'quorate_generated';
    IF generated IS NOT NULL THEN
        EXECUTE 'SELECT ROW(' || fields || ')::text' INTO fields USING stored;
        PERFORM quorate.send('quorate.generated',
            json_build_object('relation', relation::bigint, 'old', is_old, 'key', key, 'generated', generated)::text || E'\n' || fields);
    END IF;
    RETURN 0;
END $$;

-- Only CREATE TRIGGER can parse a clause, so tables get copies of these, in which report_generated takes the place of num_nulls.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.generated_template ();
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.generated_template'::pg_catalog.regclass AND tgname = 'quorate_generated') THEN
        CREATE TRIGGER quorate_generated AFTER INSERT OR UPDATE ON quorate.generated_template FOR EACH ROW
            WHEN (NOT quorate.is_replay() AND pg_catalog.num_nulls(NEW.tableoid, NEW, false) OPERATOR(pg_catalog.<) 0) EXECUTE FUNCTION quorate_fence.brake();
        CREATE TRIGGER quorate_generated_old AFTER UPDATE OR DELETE ON quorate.generated_template FOR EACH ROW
            WHEN (NOT quorate.is_replay() AND pg_catalog.num_nulls(OLD.tableoid, OLD, true) OPERATOR(pg_catalog.<) 0) EXECUTE FUNCTION quorate_fence.brake();
        CREATE TRIGGER quorate_generated_all BEFORE UPDATE ON quorate.generated_template FOR EACH ROW WHEN (false) EXECUTE FUNCTION quorate_fence.brake();
    END IF;
END $$;

-- write_report gives a table such a copy. columns are the numbers of those after UPDATE OF.
CREATE OR REPLACE FUNCTION quorate.write_report(relation oid, name text, columns text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    made     CONSTANT oid := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
    reporter CONSTANT oid := 'quorate_fence.report_generated(oid, record, boolean)'::regprocedure;
    template pg_trigger;
    clause   text;
BEGIN
    SELECT * INTO STRICT template FROM pg_trigger t WHERE t.tgrelid = 'quorate.generated_template'::regclass AND t.tgname = name::name;
    clause := replace(replace(template.tgqual::text, format(':funcid %s ', 'num_nulls("any")'::regprocedure::oid), format(':funcid %s ', reporter)),
                      format(':vartype %s ', 'quorate.generated_template'::regtype::oid), format(':vartype %s ', (quorate.newest_class_row(relation)).reltype));
    INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
                            tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs, tgqual)
    VALUES (made, relation, 0, name, template.tgfoid, template.tgtype, 'A', true, 0, 0, 0, false, false, 0,
            columns::int2vector, '', quorate.node_tree(clause));
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    VALUES ('pg_trigger'::regclass, made, 0, 'pg_class'::regclass, relation, 0, 'a'), ('pg_trigger'::regclass, made, 0, 'pg_proc'::regclass, reporter, 0, 'n');
END $$;

-- node_tree gives a text the type of a stored expression, which has the same form but accepts no input. The built-in function
-- copies the bytes.
CREATE OR REPLACE FUNCTION quorate.node_tree(text) RETURNS pg_node_tree LANGUAGE internal STRICT IMMUTABLE AS 'byteasend';

-- fit_reports gives a table the triggers that it needs, and takes away others. The server fires quorate_generated if it
-- computes one of the listed columns again, so not for an update of a counter. Without a key, only all values tell rows
-- apart, the generated ones included. So such a table lists all columns, and reports its old rows too.
--
-- quorate_generated_all never fires, but makes the server compute all columns. Without it, PostgreSQL 15 leaves them NULL in a
-- row that MERGE inserts into a table with children, if that table has a trigger before each UPDATE statement, as the fence is.
CREATE OR REPLACE FUNCTION quorate.fit_reports(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    names  CONSTANT name[] := '{quorate_generated,quorate_generated_old,quorate_generated_all}';
    listed smallint[] := '{}';
    key    smallint[];
    wanted text[] := '{}';
BEGIN
    IF current_setting('server_version_num')::integer < 180000 AND EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND c.relpersistence <> 't') THEN
        listed := quorate.reported_columns(relation);
    END IF;
    IF listed <> '{}' THEN
        SELECT k.columns INTO key FROM pg_index i, LATERAL (SELECT (i.indkey::int2[])[0:i.indnkeyatts - 1]) k (columns)
         WHERE i.indrelid = relation AND (i.indisreplident OR i.indisprimary AND i.indimmediate)
           AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = ANY (k.columns) AND a.attgenerated <> '')
         ORDER BY i.indisreplident DESC LIMIT 1;
        listed := ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a
                         WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped AND (key IS NULL OR a.attnum = ANY (listed || key)) ORDER BY 1);
        wanted := ARRAY['quorate_generated ' || array_to_string(listed, ' ')] || CASE WHEN key IS NULL THEN ARRAY['quorate_generated_old '] END;
    END IF;
    IF current_setting('server_version_num')::integer < 160000 AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attgenerated = 's')
       AND EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND c.relhassubclass AND c.relpersistence <> 't') THEN
        wanted := wanted || 'quorate_generated_all '::text;
    END IF;
    IF ARRAY(SELECT w FROM unnest(wanted) w ORDER BY w COLLATE "C") = ARRAY(SELECT concat(t.tgname, ' ', t.tgattr, CASE WHEN t.tgenabled <> 'A' OR NOT t.tgisinternal THEN ' off' END) COLLATE "default" FROM pg_trigger t
                       WHERE t.tgrelid = relation AND t.tgname = ANY (names) ORDER BY t.tgname) THEN
        RETURN;
    END IF;
    WITH gone AS (DELETE FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = ANY (names) RETURNING t.oid)
    DELETE FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND d.objid = ANY (ARRAY(TABLE gone));
    BEGIN
        PERFORM quorate.write_report(relation, w[1], w[2]) FROM unnest(wanted) line, regexp_match(line, '^(\S+) (.*)$') w;
    EXCEPTION WHEN unique_violation THEN
        PERFORM quorate.refuse_old_snapshot('the generated columns', relation);
    END;
    UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation; -- which makes sessions read the triggers again
END $$;

-- fit_all_reports does so for a database that Quorate has just been installed in, or that has just been copied.
CREATE OR REPLACE FUNCTION quorate.fit_all_reports() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.fit_reports(g.attrelid) FROM (SELECT DISTINCT a.attrelid FROM pg_attribute a WHERE a.attgenerated = 's') g;
END $$;
