-- The rest is the same in every script: check the rows, change them, check the constraints.
CREATE TEMPORARY TABLE undo_found (wrong bigint, examples text) ON COMMIT DROP;
DO $undo$
DECLARE
    u record;            -- a table
    c record;            -- a constraint, or a column
    rows_before text;    -- FROM items: line x of the script, and its row r
    rows_after text;
    all_columns text;    -- of row t
    stored text;         -- the columns that INSERT sets
    settable text;       -- those that UPDATE sets
    generated int2[];    -- the stored generated ones
    updated bool;
    wrong bigint;
    examples text;
    paths text[] := '{}'; -- statements that take the search_path from functions again
    statement text;
    runner regclass;     -- the table whose owner runs a statement on two tables
    owners bigint;
    -- Functions of a table's owner run in each statement on the table, and must not get a superuser's rights.
    installed CONSTANT bool := to_regprocedure('quorate.run_as_owner(regclass, text)') IS NOT NULL;
    as_owner CONSTANT text := CASE WHEN installed THEN 'SELECT quorate.run_as_owner(%L, %L)' ELSE '%2$s' END;
    -- Counts the rows of a FROM clause, and shows the first of them.
    report CONSTANT text := 'WITH found AS (SELECT left(concat(r.*), 200) AS shown FROM %s)
        INSERT INTO pg_temp.undo_found SELECT count(*), (SELECT string_agg(shown, E''\n'') FROM (SELECT shown FROM found LIMIT 10) first) FROM found';
    outcome CONSTANT text := 'WITH told AS (DELETE FROM pg_temp.undo_found RETURNING *) SELECT * FROM told ORDER BY wrong DESC NULLS LAST';
    of_table CONSTANT text := '(SELECT * FROM pg_temp.undo_row_%s WHERE %I IS NOT NULL) x CROSS JOIN CAST(x.%2$s_row AS %s) r';
    -- The planner's statistics may be wrong by any factor, so no statement is left a plan that takes quadratic time. With true it looks
    -- up each row in the index that lookup chooses. With false it reads each table once.
    by_index CONSTANT text := $$SELECT set_config('enable_nestloop', $1::text, true), set_config('enable_indexscan', 'on', true), set_config('enable_tidscan', 'on', true),
        count(set_config('enable_' || method, (NOT $1)::text, true)) FROM unnest('{seqscan,bitmapscan,hashjoin,mergejoin,sort,incremental_sort}'::text[]) method$$;
    usual_plans CONSTANT text := $$SELECT set_config('enable_' || method, 'on', true)
        FROM unnest('{nestloop,seqscan,bitmapscan,hashjoin,mergejoin,sort,incremental_sort}'::text[]) method$$;
    -- Returns a subquery that narrows table $1 down by a B-tree, or null if it has none that fits. The rows wanted are those whose columns $2
    -- equal the values $3 by the operators $4. Only that index has the order that the subquery asks for. A column that is compared by =
    -- would not count for that order, and a scan ends at its last match only if no column but the last is compared by a range.
    lookup CONSTANT text := $$
        WITH usable AS (
            SELECT i.indexrelid, i.indisunique AND k = i.indnkeyatts - 1 AS identifies, k, a.attnum, format('t.%I', a.attname) AS name, wanted.value, i.indoption[k] AS option,
                   y.typcategory NOT IN ('A', 'C') AND y.typarray <> 0 AS has_arrays,
                   ARRAY(SELECT format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname) FROM pg_amop m JOIN pg_operator o ON o.oid = m.amopopr
                          WHERE (m.amopfamily, m.amoplefttype, m.amoprighttype) = (c.opcfamily, c.opcintype, c.opcintype) ORDER BY m.amopstrategy) AS operators
              FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) k
              JOIN pg_attribute a ON (a.attrelid, a.attnum, a.attcollation) = (i.indrelid, i.indkey[k], i.indcollation[k]) JOIN pg_type y ON y.oid = a.atttypid
              JOIN unnest($2, $3, $4) wanted (name, value, operator) ON wanted.name = a.attname
              JOIN pg_opclass c ON c.oid = i.indclass[k] AND c.opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')
             WHERE i.indrelid = $1 AND i.indisvalid AND EXISTS (SELECT FROM pg_amop m WHERE (m.amopfamily, m.amopopr) = (c.opcfamily, wanted.operator))
               AND (i.indpred IS NULL OR pg_get_expr(i.indpred, i.indrelid) = format('(%I IS NOT NULL)', a.attname))),
        first_ones AS (
            SELECT *, max(k) OVER whole AS last, first_value(attnum) OVER whole AS first_number, last_value(attnum) OVER whole AS last_number
              FROM (SELECT *, row_number() OVER (PARTITION BY indexrelid ORDER BY k) AS n FROM usable WHERE cardinality(operators) = 5) numbered WHERE k = n - 1
            WINDOW whole AS (PARTITION BY indexrelid ORDER BY k ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING))
        SELECT format('(SELECT t.ctid, t.* FROM %s%s t WHERE %s ORDER BY %s OFFSET 0)', (SELECT 'ONLY ' FROM pg_class WHERE oid = $1 AND relkind <> 'p'), $1,
               string_agg(format(CASE
                   WHEN k = 0 AND k < last AND has_arrays THEN '%1$s %4$s ANY (ARRAY[%2$s])'
                   WHEN k > 0 AND k < last AND NOT EXISTS (SELECT FROM pg_index other WHERE other.indrelid = $1 AND other.indexrelid <> f.indexrelid
                                                              AND other.indkey::int2[] @> ARRAY[first_number, last_number]) THEN '%1$s %4$s %2$s'
                   ELSE '%1$s %5$s %2$s AND %1$s %3$s %2$s' END, name, value, operators[2], operators[3], operators[4]), ' AND '),
               string_agg(concat(name, ' USING ', operators[1 + 4 * (option & 1)], CASE option & 2 WHEN 0 THEN ' NULLS LAST' ELSE ' NULLS FIRST' END), ', ' ORDER BY k))
          FROM first_ones f GROUP BY indexrelid HAVING bool_or(identifies) OR count(*) = cardinality($2)
         ORDER BY bool_or(identifies) DESC, indexrelid LIMIT 1$$;
    keyed text;          -- FROM items, with lookups where indexes fit: the rows of the table that may have the key of row r
    parents text;
    children text;
    has_key text;        -- the condition that the table's row t has the key of row r
    advice CONSTANT text := 'Nothing was changed. Delete the lines of these rows from the script to leave them as they are.';
BEGIN
    -- Functions in the indexes of these tables, and of those that foreign keys join to them, may use names without a schema.
    IF installed THEN
        FOR u IN WITH changed AS (SELECT a.relid FROM pg_temp.undo_table t,
                                  LATERAL (SELECT t.name::regclass UNION SELECT relid FROM pg_partition_ancestors(t.name::regclass)) a (relid))
                 SELECT name::regclass::oid AS relation FROM pg_temp.undo_table
                 UNION SELECT unnest(ARRAY[k.conrelid, k.confrelid]) FROM pg_constraint k JOIN changed ON changed.relid IN (k.conrelid, k.confrelid) WHERE k.contype = 'f' LOOP
            paths := paths || quorate.give_paths(u.relation);
        END LOOP;
        PERFORM; -- EXECUTE plans before it looks at what the last command has written
    END IF;
    UPDATE pg_class SET relacl = ARRAY[makeaclitem(0, relowner, 'INSERT', false)] WHERE oid = 'pg_temp.undo_found'::regclass;
    FOR u IN SELECT * FROM pg_temp.undo_table ORDER BY name LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN EXCLUSIVE MODE', u.name);
    END LOOP;

    FOR u IN SELECT *, name::regclass AS relation FROM pg_temp.undo_table ORDER BY number LOOP
        IF u.columns <> (SELECT coalesce(string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum), '')
                           FROM pg_attribute WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped) THEN
            RAISE 'the columns of % have changed since', u.name USING DETAIL = 'They were: ' || u.columns,
                HINT = 'Get the rows with quorate restore --before --table.';
        END IF;
        SELECT string_agg(name, ', ') INTO examples FROM (
            SELECT quote_ident(tgname) FROM pg_trigger g JOIN pg_proc p ON p.oid = g.tgfoid
             WHERE tgrelid = u.relation AND tgenabled IN ('A', 'R') AND tgtype & 28 <> 0 -- INSERT, DELETE or UPDATE
               AND p.pronamespace::regnamespace::text NOT IN ('quorate', 'quorate_fence')
            UNION ALL SELECT quote_ident(rulename) FROM pg_rewrite WHERE ev_class = u.relation AND ev_enabled IN ('A', 'R')) firing (name);
        IF examples IS NOT NULL THEN
            RAISE 'triggers or rules of % would fire: %', u.name, examples USING HINT = 'They are enabled for replicas. Disable them for the time of this script.';
        END IF;

        IF NOT installed AND NOT (SELECT r.rolsuper FROM pg_class t JOIN pg_roles r ON r.oid = t.relowner WHERE t.oid = u.relation) THEN
            RAISE 'functions of the owner of % would run as a superuser', u.name USING HINT = 'Run this script in a cluster of the version that has written it.';
        END IF;
        -- The first write of a transaction queues a deferred trigger where there are shards, which an owner's statement cannot.
        IF installed THEN
            PERFORM quorate.enter(quorate.shard_of(u.relation), 'UPDATE', u.relation) WHERE EXISTS (SELECT FROM quorate.shard);
        END IF;
        -- An owner may read only the lines about its own table.
        EXECUTE format('CREATE TEMPORARY TABLE undo_row_%s (before text, after text, equal_rows bigint, before_row %s, after_row %2$s) ON COMMIT DROP', u.number, u.name);
        EXECUTE format('INSERT INTO pg_temp.undo_row_%s (before, after, equal_rows) SELECT before, after, equal_rows FROM pg_temp.undo_row WHERE number = %1$s', u.number);
        UPDATE pg_class l SET relacl = ARRAY[makeaclitem(t.relowner, l.relowner, 'SELECT', false), makeaclitem(t.relowner, l.relowner, 'UPDATE', false)]
          FROM pg_class t WHERE t.oid = u.relation AND l.oid = format('pg_temp.undo_row_%s', u.number)::regclass;
        EXECUTE format(as_owner, u.name, format('UPDATE pg_temp.undo_row_%s SET before_row = before::%s, after_row = after::%2$s', u.number, u.name));

        rows_before := format(of_table, u.number, 'before', u.name);
        rows_after := format(of_table, u.number, 'after', u.name);
        -- If the server would now compute other generated values than the rows had, these columns are ordinary ones for the moment.
        SELECT array_agg(a.attnum), format('concat(ROW(%s)) <> concat(ROW(%s))', string_agg(format('r.%I', a.attname), ', '),
               string_agg(format('(%s)::%s', pg_get_expr(d.adbin, d.adrelid), format_type(a.atttypid, a.atttypmod)), ', ')) INTO generated, statement
          FROM pg_attribute a JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum) WHERE a.attrelid = u.relation AND a.attgenerated = 's';
        IF installed AND generated IS NOT NULL THEN -- other regions must be able to take them
            generated := (SELECT array_agg(g.number) FROM quorate.replayed_columns(u.relation) g WHERE g.reported);
        END IF;
        IF generated IS NOT NULL THEN
            EXECUTE format(as_owner, u.name, format(report, format('(SELECT r.*, %s::oid AS tableoid FROM %s) r WHERE %s', u.relation::oid, rows_before, statement)));
            EXECUTE outcome INTO wrong, examples;
            UPDATE pg_attribute SET attgenerated = '' WHERE attrelid = u.relation AND attnum = ANY (generated) AND wrong > 0;
        END IF;
        SELECT string_agg(quote_ident(attname), ', '), string_agg(format('%I = r.%1$I', attname), ', ') FILTER (WHERE attidentity <> 'a') INTO stored, settable
          FROM pg_attribute WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped AND attgenerated = '';
        SELECT string_agg(format('t.%I', attname), ', ' ORDER BY attnum) INTO all_columns FROM pg_attribute WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped;
        updated := false;
        EXECUTE lookup INTO keyed USING u.relation, u.key_columns, ARRAY(SELECT format('r.%I', name) FROM unnest(u.key_columns) name), u.key_operators;
        EXECUTE by_index USING keyed IS NOT NULL;
        has_key := coalesce('t.ctid = (SELECT t.ctid FROM ' || keyed || ' t WHERE ' || u.same_key || ')', u.same_key);
        keyed := coalesce(keyed, 'ONLY ' || u.name);

        IF u.same_key = '' THEN
            EXECUTE format(as_owner, u.name, format(report, format('(SELECT DISTINCT ON (coalesce(before, after))
                       CASE WHEN before IS NULL THEN after_row ELSE before_row END AS content, equal_rows FROM pg_temp.undo_row_%s) x
                CROSS JOIN CAST(x.content AS %s) r
                LEFT JOIN (SELECT concat(t.*) AS content, count(*) AS n FROM ONLY %2$s t GROUP BY 1) present ON present.content = concat(r.*)
                WHERE coalesce(present.n, 0) <> x.equal_rows', u.number, u.name)));
            EXECUTE outcome INTO wrong, examples;
        ELSE
            EXECUTE format(as_owner, u.name, format(report, format('%s WHERE NOT EXISTS (SELECT FROM %s t WHERE %s AND concat(ROW(%s)) = concat(r.*))',
                rows_after, keyed, u.same_key, all_columns)));
            EXECUTE outcome INTO wrong, examples;
        END IF;
        IF wrong > 0 THEN
            RAISE '% rows of % have changed since', wrong, u.name USING DETAIL = examples, HINT = advice;
        END IF;

        IF u.same_key = '' THEN
            SET LOCAL enable_seqscan = off; -- which would compare each row with each place
            EXECUTE format(as_owner, u.name, format('DELETE FROM ONLY %s WHERE ctid = ANY (ARRAY(SELECT place FROM (
                SELECT t.ctid AS place, surplus.n, row_number() OVER (PARTITION BY surplus.content) AS i
                  FROM ONLY %1$s t JOIN (SELECT concat(r.*) AS content, count(*) AS n FROM %s GROUP BY 1) surplus ON surplus.content = concat(t.*)) equal
                 WHERE i <= n))', u.name, rows_after));
        ELSE
            EXECUTE format(as_owner, u.name, format('DELETE FROM ONLY %s t USING %s WHERE x.before IS NULL AND %s', u.name, rows_after, has_key));
            BEGIN
                IF settable IS NOT NULL THEN
                    EXECUTE format(as_owner, u.name, format('UPDATE ONLY %s t SET %s FROM %s WHERE x.after IS NOT NULL AND %s', u.name, settable, rows_before, has_key));
                    updated := true;
                END IF;
            EXCEPTION WHEN unique_violation OR exclusion_violation THEN
                NULL; -- rows that have traded values: delete them all first
            END;
            IF NOT updated THEN
                EXECUTE format(as_owner, u.name, format('DELETE FROM ONLY %s t USING %s WHERE x.before IS NOT NULL AND %s', u.name, rows_after, has_key));
            END IF;
            EXECUTE format(as_owner, u.name, format(report, format('%s WHERE x.after IS NULL AND EXISTS (SELECT FROM %s t WHERE %s)', rows_before, keyed, u.same_key)));
            EXECUTE outcome INTO wrong, examples;
            IF wrong > 0 THEN
                RAISE '% rows of % have changed since: their keys are in use again', wrong, u.name USING DETAIL = examples, HINT = advice;
            END IF;
        END IF;
        EXECUTE format(as_owner, u.name, format('INSERT INTO %s %s OVERRIDING SYSTEM VALUE SELECT %s FROM (SELECT r.* FROM %s WHERE x.after IS NULL OR NOT %L) missing',
            u.name, '(' || stored || ')', stored, rows_before, updated));
        UPDATE pg_attribute SET attgenerated = 's' WHERE attrelid = u.relation AND attnum = ANY (generated) AND attgenerated = '';
        EXECUTE usual_plans;
    END LOOP;

    -- Foreign keys and deferrable constraints are triggers, so PostgreSQL has not checked them.
    FOR u IN SELECT *, name::regclass AS relation FROM pg_temp.undo_table ORDER BY number LOOP
        rows_before := format(of_table, u.number, 'before', u.name);
        rows_after := format(of_table, u.number, 'after', u.name);
        FOR c IN
            SELECT k.conname, k.conrelid, k.confrelid, k.conrelid = ANY (family) AS refers, k.confrelid = ANY (family) AS is_referred, to_jsonb(k) ->> 'conperiod' = 'true' AS temporal,
                   (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass FROM pg_class WHERE oid = k.conrelid) AS child,
                   (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass FROM pg_class WHERE oid = k.confrelid) AS parent, pairs.*
              FROM (SELECT u.relation::oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(u.relation)) AS family) tables, pg_constraint k,
                   LATERAL (SELECT string_agg(format('p.%I %s r.%I', p.attname, equals, f.attname), ' AND ') AS parent_of_row,
                                   string_agg(format('r.%I %s f.%I', p.attname, equals, f.attname), ' AND ') AS child_of_row,
                                   string_agg(format('p.%I %s f.%I', p.attname, equals, f.attname), ' AND ') AS parent_of_child,
                                   string_agg(format('r.%I', f.attname), ', ') AS referring,
                                   array_agg(p.attname) AS parent_columns, array_agg(f.attname) AS child_columns, array_agg(pair.operator) AS operators
                              FROM unnest(k.confkey, k.conkey, k.conpfeqop) pair (p, f, operator)
                              JOIN pg_attribute p ON (p.attrelid, p.attnum) = (k.confrelid, pair.p) JOIN pg_attribute f ON (f.attrelid, f.attnum) = (k.conrelid, pair.f),
                                   LATERAL (SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) AS equals FROM pg_operator WHERE oid = pair.operator) o) pairs
             WHERE k.contype = 'f' AND k.conparentid = 0 AND ARRAY[k.conrelid, k.confrelid] && family AND to_jsonb(k) ->> 'conenforced' IS DISTINCT FROM 'false'
        LOOP
            IF c.temporal THEN
                RAISE 'foreign key % has a PERIOD, which this script cannot check', c.conname USING HINT = 'Drop it for the time of this script.';
            END IF;
            -- A plan runs code of the table's owner, if it has any. The first check reads the parent, the second both tables.
            runner := NULL;
            IF installed THEN
                SELECT min(t::oid), count(DISTINCT quorate.ordinary_owner(t)) INTO runner, owners
                  FROM unnest(ARRAY[c.confrelid, CASE WHEN c.is_referred THEN c.conrelid END]::regclass[]) t
                 WHERE quorate.ordinary_owner(t) IS NOT NULL AND quorate.reading_runs_code(t);
                IF owners > 1 THEN
                    RAISE 'foreign key % joins tables with functions of different owners, so this script cannot check it', c.conname USING HINT = 'Drop it for the time of this script.';
                END IF;
                UPDATE pg_class l SET relacl = l.relacl || makeaclitem(quorate.ordinary_owner(runner), l.relowner, 'SELECT', false)
                 WHERE runner IS NOT NULL AND l.oid = format('pg_temp.undo_row_%s', u.number)::regclass;
            END IF;
            statement := CASE WHEN runner IS NULL THEN '%2$s' ELSE as_owner END;
            IF c.refers THEN
                EXECUTE lookup INTO parents USING c.confrelid::regclass, c.parent_columns, ARRAY(SELECT format('r.%I', name) FROM unnest(c.child_columns) name), c.operators;
                EXECUTE by_index USING true; -- a subquery that locks is run for each row anyway
                EXECUTE format(statement, runner, format(report, format('%s WHERE num_nulls(%s) = 0 AND NOT EXISTS (SELECT FROM %s p WHERE %s FOR KEY SHARE)',
                    rows_before, c.referring, coalesce(parents, c.parent), c.parent_of_row)));
                EXECUTE usual_plans;
                EXECUTE outcome INTO wrong, examples;
                IF wrong > 0 THEN
                    RAISE '% rows of % would refer to rows that are gone, against foreign key %', wrong, u.name, c.conname USING DETAIL = examples, HINT = advice;
                END IF;
            END IF;
            IF c.is_referred THEN
                EXECUTE lookup INTO parents USING c.confrelid::regclass, c.parent_columns, ARRAY(SELECT format('f.%I', name) FROM unnest(c.child_columns) name), c.operators;
                EXECUTE lookup INTO children USING c.conrelid::regclass, c.child_columns, ARRAY(SELECT format('r.%I', name) FROM unnest(c.parent_columns) name), c.operators;
                IF parents IS NULL OR children IS NULL THEN
                    parents := NULL;
                    children := NULL;
                END IF;
                EXECUTE by_index USING children IS NOT NULL;
                EXECUTE format(statement, runner, format(report, format('%s WHERE EXISTS (SELECT FROM %s f WHERE %s AND NOT EXISTS (SELECT FROM %s p WHERE %s))',
                    rows_after, coalesce(children, c.child), c.child_of_row, coalesce(parents, c.parent), c.parent_of_child)));
                EXECUTE usual_plans;
                EXECUTE outcome INTO wrong, examples;
                IF wrong > 0 THEN
                    RAISE '% rows of % are referred to since, by foreign key %', wrong, u.name, c.conname USING DETAIL = examples, HINT = advice;
                END IF;
            END IF;
        END LOOP;

        FOR c IN
            SELECT k.conname, i.indisexclusion, i.indnullsnotdistinct,
                   (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute WHERE attrelid = k.conrelid AND attnum = ANY (k.conkey)) AS key
              FROM pg_constraint k JOIN pg_index i ON i.indexrelid = k.conindid
             WHERE k.conrelid = u.relation AND k.contype IN ('p', 'u', 'x') AND k.condeferrable
        LOOP
            IF c.indisexclusion THEN
                RAISE 'exclusion constraint % is deferrable, so this script cannot check it', c.conname USING HINT = 'Drop it for the time of this script.';
            END IF;
            EXECUTE format(as_owner, u.name, format(report, format('(SELECT %s FROM ONLY %s WHERE %L OR num_nulls(%1$s) = 0 GROUP BY %1$s HAVING count(*) > 1) r',
                c.key, u.name, c.indnullsnotdistinct)));
            EXECUTE outcome INTO wrong, examples;
            IF wrong > 0 THEN
                RAISE '% values of % are in use again, against constraint %', wrong, u.name, c.conname USING DETAIL = examples, HINT = advice;
            END IF;
        END LOOP;
    END LOOP;

    -- After TRUNCATE … RESTART IDENTITY. This comes last, because setval cannot be rolled back.
    FOR c IN
        SELECT t.name, a.attname, s.seqrelid::regclass AS sequence, sign(s.seqincrement)::int AS direction, s.seqstart
          FROM pg_temp.undo_table t JOIN pg_attribute a ON a.attrelid = t.name::regclass AND a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
          JOIN pg_attribute owner ON owner.attname = a.attname AND (owner.attrelid = a.attrelid OR owner.attrelid IN (SELECT relid FROM pg_partition_ancestors(a.attrelid)))
          JOIN pg_depend d ON (d.classid, d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, 'pg_class'::regclass, owner.attrelid, owner.attnum)
          JOIN pg_sequence s ON s.seqrelid = d.objid
         WHERE t.restarted
    LOOP
        EXECUTE format(as_owner, c.name, format('SELECT setval(%L, used) FROM (SELECT %s(%I) AS used FROM ONLY %s) t
             WHERE %s * used::numeric >= %5$s * coalesce(pg_sequence_last_value(%1$L), %6$s)::numeric',
            c.sequence, CASE c.direction WHEN 1 THEN 'max' ELSE 'min' END, c.attname, c.name, c.direction, c.seqstart));
    END LOOP;
    FOREACH statement IN ARRAY paths LOOP
        EXECUTE statement;
    END LOOP;
END
$undo$;
