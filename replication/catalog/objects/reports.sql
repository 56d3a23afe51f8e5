-- Before PostgreSQL 18 the log's rows lack their generated columns. So the hidden trigger quorate_generated sends a report: a signed
-- message with the key and the generated values of one row. It does that in its WHEN clause, which PostgreSQL evaluates as it
-- writes the row. So no event is queued, and no other trigger can change the row in between.

-- text_form returns values as they travel, whatever the session's settings are. Each setting costs time, so time_form
-- has only those that dates and timestamps need.
CREATE OR REPLACE FUNCTION quorate_fence.text_form(fields record) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET "DateStyle" = 'ISO, MDY' SET "IntervalStyle" = 'postgres' SET "TimeZone" = 'UTC'
SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
BEGIN
    RETURN concat(fields);
END $$;

CREATE OR REPLACE FUNCTION quorate_fence.time_form(fields record) RETURNS text
LANGUAGE plpgsql STABLE SET "DateStyle" = 'ISO, MDY' SET "TimeZone" = 'UTC' AS $$
BEGIN
    RETURN pg_catalog.concat(fields);
END $$;

-- report_row sends a report. The clause has its first line as a constant, and names the columns, so a row needs no look at the
-- catalogs. The function has no settings of its own, which would cost as much as all the rest. STABLE spares it a snapshot.
--
-- Every writer must be allowed to execute it, but nobody may pass it a row that is not stored. So it is declared as a
-- window function: the parser accepts no plain call of that, and a call with OVER passes nulls. The executor does not care.
-- With fewer than three arguments it could serve an operator.
CREATE OR REPLACE FUNCTION quorate_fence.report_row(relation oid, header text, fields text) RETURNS integer
LANGUAGE plpgsql STABLE WINDOW SECURITY DEFINER AS $$
BEGIN
    RETURN CASE WHEN pg_catalog.pg_relation_is_publishable(relation)
        THEN pg_catalog.num_nulls(quorate.send('quorate.generated', pg_catalog.textcat(header, fields))) ELSE 0 END;
END $$;

-- Only CREATE TRIGGER can parse a clause, so the triggers of tables are made of these. A function that reports takes the place of
-- num_nulls, a report's first line that of 'h', a form of text that of concat, and columns that of tableoid within ROW.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.generated_template ();
DO $$
DECLARE
    missing record;
BEGIN
    FOR missing IN SELECT * FROM (VALUES
        ('quorate_generated_all', 'BEFORE UPDATE', 'false'),
        ('outside_replay', 'AFTER UPDATE', 'NOT quorate.is_replay()'),
        ('unchanged', 'AFTER UPDATE', 'pg_catalog.record_eq(ROW(OLD.tableoid), ROW(NEW.tableoid))'),
        ('report', 'AFTER UPDATE', $w$pg_catalog.num_nulls(NEW.tableoid, pg_catalog.textin('h'), pg_catalog.concat(ROW(NEW.tableoid))) OPERATOR(pg_catalog.<) 0$w$)) w (name, events, clause)
        WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'quorate.generated_template'::pg_catalog.regclass AND t.tgname = w.name) LOOP
        EXECUTE pg_catalog.format('CREATE TRIGGER %s %s ON quorate.generated_template FOR EACH ROW WHEN (%s) EXECUTE FUNCTION quorate_fence.brake()',
                                  missing.name, missing.events, missing.clause);
    END LOOP;
END $$;

-- refuse_clause fails because this server stores an expression in another form than the known versions do.
CREATE OR REPLACE FUNCTION quorate.refuse_clause(part text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'cannot replicate a stored generated column on this server',
        DETAIL = format('The stored form of a trigger''s clause lacks "%s".', part), HINT = 'Report this as a bug of Quorate, with the version of PostgreSQL.';
END $$;

-- replace_node replaces a part of a stored expression, which must be there.
CREATE OR REPLACE FUNCTION quorate.replace_node(clause text, part text, replacement text) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN strpos(clause, part) > 0 THEN replace(clause, part, replacement) ELSE quorate.refuse_clause(part) END;
END $$;

-- template_clause returns the clause of a template, in which each ROW has some columns of a table.
CREATE OR REPLACE FUNCTION quorate.template_clause(template name, relation oid, columns smallint[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    clause text := (SELECT t.tgqual FROM pg_trigger t WHERE t.tgrelid = 'quorate.generated_template'::regclass AND t.tgname = template);
    model  text;
BEGIN
    FOR model IN SELECT m[1] FROM regexp_matches(clause, ':args [(]([{]VAR [^{}]*[}])[)] :row_typeid', 'g') m LOOP
        clause := quorate.replace_node(clause, '(' || model || ')', (
            SELECT '(' || string_agg(quorate.replace_node(quorate.replace_node(model, ':varattnosyn -6 ', format(':varattnosyn %s ', a.attnum)),
                       ':varattno -6 :vartype 26 :vartypmod -1 :varcollid 0 ',
                       format(':varattno %s :vartype %s :vartypmod %s :varcollid %s ', a.attnum, a.atttypid, a.atttypmod, a.attcollation)), ' ' ORDER BY c.place) || ')'
              FROM unnest(columns) WITH ORDINALITY c (number, place), LATERAL (SELECT * FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = c.number LIMIT 1) a));
    END LOOP;
    IF columns IS NOT NULL AND NOT FOUND THEN
        RETURN quorate.refuse_clause(':args ({VAR ...}) :row_typeid');
    END IF;
    RETURN clause;
END $$;

-- joined_clauses joins stored expressions by 'and' or by 'or', and leaves out those that are null.
CREATE OR REPLACE FUNCTION quorate.joined_clauses(word text, clauses text[]) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN format('{BOOLEXPR :boolop %s :args (%s) :location -1}', word, array_to_string(clauses, ' '));
END $$;

-- columns_of_types returns those of some columns that have one of some types, or a domain over one.
CREATE OR REPLACE FUNCTION quorate.columns_of_types(relation oid, columns smallint[], types regtype[]) RETURNS smallint[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = ANY (columns)
                    AND (SELECT coalesce(nullif(y.typbasetype, 0), y.oid) FROM pg_type y WHERE y.oid = a.atttypid LIMIT 1) = ANY (types) ORDER BY 1);
END $$;

-- may_keep_value returns the condition under which an update may have left a generated column of a table as it was. If an
-- input of each column has another value, every region computes them all. Inputs count only if values that are unequal have different
-- texts, because replay goes by these. The result is null if a column has no such input.
CREATE OR REPLACE FUNCTION quorate.may_keep_value(relation oid, generated smallint[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    comparable CONSTANT regtype[] := '{bool,int2,int4,int8,numeric,float4,float8,text,varchar,bpchar,uuid,jsonb,date,timestamp,timestamptz}';
    conditions text[];
    inputs     smallint[];
    number     smallint;
BEGIN
    FOREACH number IN ARRAY generated LOOP
        inputs := quorate.columns_of_types(relation, ARRAY(
            SELECT m[1]::smallint FROM pg_attrdef d, regexp_matches(d.adbin::text, ':varattno ([0-9]+)', 'g') m WHERE d.adrelid = relation AND d.adnum = number), comparable);
        IF inputs = '{}' THEN
            RETURN NULL;
        END IF;
        conditions := conditions || quorate.template_clause('unchanged', relation, inputs);
    END LOOP;
    RETURN quorate.joined_clauses('or', conditions);
END $$;

-- report_clause returns the clause that reports the old or the new row, if a condition holds; null: always. no_inserts tells replay
-- that the table reports no inserted row.
CREATE OR REPLACE FUNCTION quorate.report_clause(relation oid, key smallint[], generated smallint[], is_old boolean, no_inserts boolean, condition text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    plain  CONSTANT regtype[] := '{bool,int2,int4,int8,numeric,text,varchar,bpchar,uuid,json,jsonb,tsvector}'; -- no setting changes their text
    times  CONSTANT regtype[] := '{date,timestamp,timestamptz}';
    fields CONSTANT smallint[] := key || generated;
    form   oid;
    header bytea;
    clause text;
BEGIN
    SELECT convert_to(json_strip_nulls(to_json(h))::text || chr(10), getdatabaseencoding()) INTO header FROM (
        SELECT relation::bigint AS relation, nullif(is_old, false) AS old, nullif(no_inserts, false) AS no_inserts,
               array_agg(a.attname ORDER BY a.attnum) FILTER (WHERE a.attnum = ANY (key)) AS key,
               array_agg(a.attname ORDER BY a.attnum) FILTER (WHERE a.attnum = ANY (generated)) AS generated
          FROM pg_attribute a WHERE a.attrelid = relation) h;
    form := CASE WHEN quorate.columns_of_types(relation, fields, plain) @> fields THEN 'concat("any")'::regprocedure
                 WHEN quorate.columns_of_types(relation, fields, plain || times) @> fields THEN 'quorate_fence.time_form(record)'::regprocedure
                 ELSE 'quorate_fence.text_form(record)'::regprocedure END;
    clause := quorate.replace_node(quorate.template_clause('report', relation, fields), format(':funcid %s ', 'concat("any")'::regprocedure::oid), format(':funcid %s ', form));
    clause := quorate.replace_node(clause, format(':funcid %s ', 'num_nulls("any")'::regprocedure::oid),
                                   format(':funcid %s ', 'quorate_fence.report_row(oid, text, text)'::regprocedure::oid));
    clause := quorate.replace_node(clause, ':constvalue 2 [ 104 0 ]', format(':constvalue %s [ %s 0 ]', length(header) + 1,
        (SELECT string_agg(get_byte(header, place)::text, ' ' ORDER BY place) FROM generate_series(0, length(header) - 1) place)));
    IF is_old THEN
        clause := quorate.replace_node(quorate.replace_node(clause, ':varnosyn 2 ', ':varnosyn 1 '), ':varno 2 ', ':varno 1 ');
    END IF;
    RETURN quorate.joined_clauses('and', ARRAY[quorate.template_clause('outside_replay', relation, NULL), condition, clause]);
END $$;

-- due_reports returns the triggers that a table needs, in the terms of pg_trigger. The server fires quorate_generated if it
-- computes one of the listed columns again, so not for an update of a counter. Without a key, only all values tell rows
-- apart, the generated ones included. So such a table lists all columns, and reports its old rows too.
--
-- A proved expression needs no report where every region computes it: in a new row, and in one whose inputs have changed. Such
-- columns have a trigger of their own, so that an update of one does not send a long value of another. The proof does not hold in a
-- partition of PostgreSQL 15: a row that an update moves there may keep its values, and the log shows it as a new row.
--
-- quorate_generated_all never fires, but makes the server compute all columns. Without it, PostgreSQL 15 leaves them NULL in a
-- row that MERGE inserts into a table with children, if that table has a trigger before each UPDATE statement, as the fence is.
CREATE OR REPLACE FUNCTION quorate.due_reports(relation oid) RETURNS TABLE (name text, events smallint, columns text, clause text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    after_update           CONSTANT smallint := 17;
    after_insert_or_update CONSTANT smallint := 21;
    after_update_or_delete CONSTANT smallint := 25;
    before_update          CONSTANT smallint := 19;
    generated smallint[];
    key       smallint[];
    keyless   boolean;
    unproved  smallint[];
    proved    smallint[];
BEGIN
    IF current_setting('server_version_num')::integer >= 180000 OR NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND c.relpersistence <> 't') THEN
        RETURN;
    ELSIF current_setting('server_version_num')::integer < 160000 AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attgenerated = 's')
          AND EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relhassubclass) THEN
        RETURN QUERY SELECT 'quorate_generated_all', before_update, '', quorate.template_clause('quorate_generated_all', relation, NULL);
    END IF;
    generated := quorate.reported_columns(relation);
    IF generated = '{}' THEN
        RETURN;
    END IF;
    SELECT k.columns INTO key FROM pg_index i, LATERAL (SELECT (i.indkey::int2[])[0:i.indnkeyatts - 1]) k (columns)
     WHERE i.indrelid = relation AND (i.indisreplident OR i.indisprimary AND i.indimmediate)
       AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = ANY (k.columns) AND a.attgenerated <> '')
     ORDER BY i.indisreplident DESC LIMIT 1;
    keyless := key IS NULL;
    key := ARRAY(SELECT DISTINCT a.attnum FROM pg_attribute a
                  WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND (keyless OR a.attnum = ANY (key)) ORDER BY 1);
    IF current_setting('server_version_num')::integer < 160000 AND EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relispartition) THEN
        unproved := generated;
    ELSE
        unproved := quorate.unproved_columns(relation);
    END IF;
    proved := ARRAY(SELECT g FROM unnest(generated) g WHERE g <> ALL (unproved) ORDER BY 1);
    columns := array_to_string(ARRAY(SELECT unnest(key || CASE WHEN keyless THEN generated ELSE unproved END) ORDER BY 1), ' ');
    IF keyless THEN
        RETURN QUERY SELECT 'quorate_generated', CASE unproved WHEN '{}' THEN after_update ELSE after_insert_or_update END, columns,
                             quorate.report_clause(relation, key, generated, false, unproved = '{}', NULL)
            UNION ALL SELECT 'quorate_generated_old', after_update_or_delete, '', quorate.report_clause(relation, key, generated, true, false, NULL);
    ELSE
        IF unproved <> '{}' THEN
            RETURN QUERY SELECT 'quorate_generated', after_insert_or_update, columns, quorate.report_clause(relation, key, unproved, false, false, NULL);
        END IF;
        IF proved <> '{}' THEN
            RETURN QUERY SELECT CASE unproved WHEN '{}' THEN 'quorate_generated' ELSE 'quorate_generated_proved' END, after_update, array_to_string(proved, ' '),
                                quorate.report_clause(relation, key, proved, false, true, quorate.may_keep_value(relation, proved));
        END IF;
    END IF;
END $$;

-- node_tree gives a text the type of a stored expression, which has the same form but accepts no input. The built-in function
-- copies the bytes.
CREATE OR REPLACE FUNCTION quorate.node_tree(text) RETURNS pg_node_tree LANGUAGE internal STRICT IMMUTABLE AS 'byteasend';

-- write_reports gives a table that has none of them its triggers. Each depends on the function that reports, and so goes with that.
CREATE OR REPLACE FUNCTION quorate.write_reports(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    WITH made AS (
        INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
                                tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs, tgqual)
        SELECT pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index'), relation, 0, d.name, 'quorate_fence.brake()'::regprocedure, d.events, 'A', true, 0,
               0, 0, false, false, 0, d.columns::int2vector, '', quorate.node_tree(d.clause)
          FROM quorate.due_reports(relation) d RETURNING oid)
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    SELECT 'pg_trigger'::regclass, m.oid, 0, r.class, r.object, 0, r.kind::"char"
      FROM made m, (VALUES ('pg_class'::regclass, relation, 'a'), ('pg_proc'::regclass, 'quorate_fence.report_row(oid, text, text)'::regprocedure::oid, 'n')) r (class, object, kind);
END $$;

-- has_report reports whether a table has the trigger quorate_generated now, whatever the transaction's snapshot shows.
CREATE OR REPLACE FUNCTION quorate.has_report(relation oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    names CONSTANT text[] := (pg_identify_object_as_address('pg_class'::regclass, relation, 0)).object_names;
BEGIN
    RETURN CASE WHEN names IS NULL THEN false ELSE (pg_get_object_address('trigger', names || 'quorate_generated'::text, '{}')).objid <> 0 END;
EXCEPTION WHEN undefined_object OR wrong_object_type THEN
    RETURN false;
END $$;

-- fit_reports gives a table the triggers that it needs, and takes away others. A clause has the names and types of columns, so an
-- old snapshot must show these as they are.
CREATE OR REPLACE FUNCTION quorate.fit_reports(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    names CONSTANT name[] := '{quorate_generated,quorate_generated_old,quorate_generated_proved,quorate_generated_all}';
BEGIN
    IF quorate.keeps_snapshot() AND quorate.has_report(relation) THEN
        PERFORM quorate.refuse_old_snapshot('the triggers', relation) FROM quorate.level l WHERE quorate.is_replaced(l.xmax);
        PERFORM quorate.require_current_columns(relation);
    END IF;
    IF ARRAY(SELECT concat_ws(' ', d.name, d.events, d.columns, d.clause) FROM quorate.due_reports(relation) d ORDER BY d.name COLLATE "C")
       = ARRAY(SELECT concat_ws(' ', t.tgname, t.tgtype, t.tgattr, t.tgqual, CASE WHEN t.tgenabled <> 'A' OR NOT t.tgisinternal THEN 'off' END) COLLATE "default"
                 FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = ANY (names) ORDER BY t.tgname) THEN
        RETURN;
    ELSIF quorate.keeps_snapshot() THEN
        PERFORM quorate.require_current_columns(relation);
    END IF;
    WITH gone AS (DELETE FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = ANY (names) RETURNING t.oid)
    DELETE FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND d.objid = ANY (ARRAY(TABLE gone));
    BEGIN
        PERFORM quorate.write_reports(relation);
    EXCEPTION WHEN unique_violation THEN
        PERFORM quorate.refuse_old_snapshot('the generated columns', relation);
    END;
    UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation; -- which makes sessions read the triggers again
END $$;

-- refit_reports runs after every ALTER, also in the script of an extension. The command may have changed the name or the type of a
-- column in its own table, in the descendants of that, or in the tables of a type. An old snapshot may lack some of these, but
-- the command has locked them all.
CREATE OR REPLACE FUNCTION quorate.refit_reports() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    altered oid;
    members oid[];
BEGIN
    -- OFFSET 0 keeps the planner from the index on classid, by which it would read the rows of all triggers.
    IF NOT EXISTS (SELECT FROM (SELECT d.classid FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass
                                   AND d.refobjid = 'quorate_fence.report_row(oid, text, text)'::regprocedure OFFSET 0) d
                    WHERE d.classid = 'pg_trigger'::regclass) AND NOT quorate.keeps_snapshot() THEN
        RETURN;
    END IF;
    FOR altered IN SELECT DISTINCT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_class'::regclass LOOP
        members := quorate.family(altered) || ARRAY(
            SELECT unnest(quorate.family(d.objid)) FROM pg_class t, LATERAL (
                SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid = t.reltype AND d.classid = 'pg_class'::regclass
                   AND d.objsubid = 0 AND d.deptype = 'n' OFFSET 0) d WHERE t.oid = altered);
        IF NOT quorate.keeps_snapshot() THEN
            PERFORM quorate.fit_reports(m) FROM unnest(members) m WHERE EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = m AND t.tgname = 'quorate_generated' OFFSET 0);
            CONTINUE;
        ELSIF (SELECT bool_or(c.relhassubclass OR c.relkind = 'c' OR quorate.is_replaced(c.xmax)) FROM pg_class c WHERE c.oid = altered) IS NOT FALSE THEN
            -- A member that the command has not locked is unchanged, and has_report would wait for its lock.
            members := altered || ARRAY(SELECT l.relation FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation'
                                           AND (l.mode = 'AccessExclusiveLock' OR l.relation = ANY (members)));
        END IF;
        PERFORM quorate.fit_reports(m.member) FROM (SELECT DISTINCT unnest(members)) m (member) WHERE quorate.has_report(m.member);
    END LOOP;
END $$;

-- fit_all_reports fits all tables of a database that Quorate has just been installed in, or that has just been copied.
CREATE OR REPLACE FUNCTION quorate.fit_all_reports() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.fit_reports(g.attrelid) FROM (SELECT DISTINCT a.attrelid FROM pg_attribute a WHERE a.attgenerated = 's') g;
END $$;
