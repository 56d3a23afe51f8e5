-- Even a SELECT runs code of a table's owner: the planner evaluates the expressions of indexes,
-- statistics and partition keys. The functions here run a statement on a table with no more than
-- the owner's rights, and so that the owner's functions find the names that they use.

-- planned_expressions returns the stored form of these expressions, for a table and its descendants.
CREATE OR REPLACE FUNCTION quorate.planned_expressions(relation regclass) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.text FROM unnest(quorate.family(relation)) member, LATERAL (
        SELECT concat(indexprs::text, indpred::text) FROM pg_index WHERE indrelid = member
        UNION ALL SELECT stxexprs::text FROM pg_statistic_ext WHERE stxrelid = member
        UNION ALL SELECT partexprs::text FROM pg_partitioned_table WHERE partrelid = member
        UNION ALL SELECT d.adbin::text FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
                   WHERE d.adrelid = member AND a.attgenerated <> '') e (text)
$$;

-- reading_runs_code reports whether a SELECT on a table may run code that a user has written: by one of
-- these expressions, or by the type of a key to which it compares literals.
CREATE OR REPLACE FUNCTION quorate.reading_runs_code(relation regclass) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM quorate.planned_expressions(relation) e, regexp_matches(e, ':(funcid|opfuncid|opno|resulttype|consttype) (\d+)', 'g') f
                    WHERE f[2]::oid >= 16384 OR f[1] IN ('funcid', 'opfuncid') AND (SELECT p.provolatile <> 'i' FROM pg_proc p WHERE p.oid = f[2]::oid))
        OR EXISTS (SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
                    WHERE i.indrelid = relation AND i.indisprimary AND a.atttypid >= 16384)
$$;

-- give_paths gives a search_path to each function in these expressions that has none, and returns the
-- statements that undo that. The statement on the table keeps the path pg_catalog, so it means and
-- prints the same in each region. The schemas are those that replay chooses for the table.
CREATE OR REPLACE FUNCTION quorate.give_paths(relation regclass) RETURNS text[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH called AS (
        SELECT p.oid, p.pronamespace, p.proowner, p.proconfig FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
         WHERE p.oid = ANY (ARRAY(SELECT f[1]::oid FROM quorate.planned_expressions(relation) e, regexp_matches(e, ':(?:funcid|opfuncid) (\d+)', 'g') f))
           AND p.oid >= 16384 AND l.lanname NOT IN ('internal', 'c') AND NOT EXISTS (SELECT FROM unnest(p.proconfig) s WHERE s LIKE 'search\_path=%')),
    given AS (
        UPDATE pg_proc p SET proconfig = f.proconfig || (
            SELECT concat_ws(', ', 'search_path=pg_catalog', string_agg(quote_ident(n.nspname), ', ' ORDER BY n.oid = f.pronamespace DESC, n.oid = c.relnamespace DESC, n.oid), 'pg_temp')
              FROM pg_namespace n JOIN pg_roles o ON o.oid = n.nspowner JOIN pg_class c ON c.oid = relation JOIN pg_database d ON d.datname = current_database()
             WHERE n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')
               AND (o.rolsuper OR o.rolname = 'pg_database_owner' OR o.oid IN (d.datdba, f.proowner, c.relowner) OR n.nspname = 'public' OR n.oid IN (f.pronamespace, c.relnamespace)))
          FROM called f WHERE p.oid = f.oid
        RETURNING format('UPDATE pg_catalog.pg_proc SET proconfig = %L WHERE oid = %s', f.proconfig, f.oid) AS undo)
    SELECT coalesce(array_agg(undo), '{}') FROM given
$$;

-- ordinary_owner returns the role whose code a statement on a table may run, unless that is a superuser.
-- A superuser's table may have partitions of other owners; these count if they have expressions.
CREATE OR REPLACE FUNCTION quorate.ordinary_owner(relation regclass) RETURNS oid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.relowner FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner
     WHERE c.oid = ANY (relation::oid || ARRAY(SELECT p.relid::oid FROM pg_partition_tree(relation) p)) AND NOT r.rolsuper AND (c.oid = relation
        OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)
                      AND NOT EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = i.indexrelid))
        OR EXISTS (SELECT FROM pg_statistic_ext s WHERE s.stxrelid = c.oid AND s.stxexprs IS NOT NULL)
        OR EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = c.oid AND p.partexprs IS NOT NULL))
     ORDER BY c.oid = relation DESC, c.oid LIMIT 1
$$;

-- run_as_owner runs a statement on a table with the rights of its owner. Without constraint_exclusion
-- the planner evaluates no CHECK of a partition. Without row_security a policy that binds the owner
-- raises an error instead of hiding rows, and run_with_loans then lifts it for the statement.
CREATE OR REPLACE FUNCTION quorate.run_as_owner(relation regclass, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = off SET row_security = off AS $$
DECLARE
    owner CONSTANT oid := quorate.ordinary_owner(relation);
    paths CONSTANT text[] := quorate.give_paths(relation);
    undo  text;
BEGIN
    PERFORM; -- EXECUTE plans before it looks at what the last command has written
    IF owner IS NULL THEN
        EXECUTE statement;
    ELSE
        PERFORM quorate.run_with_loans(owner, 'pg_catalog, pg_temp', statement, NULL);
        PERFORM quorate.end_confinement();
    END IF;
    FOREACH undo IN ARRAY paths LOOP
        EXECUTE undo;
    END LOOP;
END $$;

-- plan_as_owner is run_as_owner for a statement that stores no values, so that only its plan can run a user's
-- code. Most tables have none, and do without confinement. A transaction that keeps its snapshot may not see
-- all indexes that the planner does.
CREATE OR REPLACE FUNCTION quorate.plan_as_owner(relation regclass, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = off AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' OR quorate.reading_runs_code(relation) THEN
        PERFORM quorate.run_as_owner(relation, statement);
    ELSE
        EXECUTE statement;
    END IF;
END $$;

-- read_as_owner is run_as_owner for a query of one text. An exception carries that text out of the
-- confinement, and rolls back whatever the owner's code has written. Confinement takes turns with
-- replay, so a query that runs no such code does without it.
CREATE OR REPLACE FUNCTION quorate.read_as_owner(relation regclass, query text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = off SET row_security = off AS $$
DECLARE
    answer text;
BEGIN
    IF NOT quorate.reading_runs_code(relation) THEN
        EXECUTE query INTO answer;
        RETURN answer;
    END IF;
    PERFORM quorate.run_as_owner(relation, format('SELECT quorate.answer((%s))', query));
    RAISE EXCEPTION 'the query on % has given no answer', relation;
EXCEPTION WHEN SQLSTATE 'P0Q02' THEN
    RETURN SQLERRM;
END $$;

CREATE OR REPLACE FUNCTION quorate.answer(answer text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = 'P0Q02', MESSAGE = answer;
END $$;
