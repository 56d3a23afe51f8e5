-- If the text of a command could produce something else in another region, the log
-- carries its result instead: definitions read from the catalogs, and the rows
-- themselves. A definition is printed in the ISO style and with exact floats: the other
-- styles abbreviate the time zone, which is read back as another zone or not at all.

-- send_parts writes the lines of a cursor, which may be null, to messages of about 256 kB. Each begins with a line of JSON: the
-- header, to which the last one adds ending.
CREATE OR REPLACE FUNCTION quorate.send_parts(header jsonb, rows refcursor, ending jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    chunk CONSTANT integer := 262144;
    line  text;
    lines text[] := '{}';
    size  integer := 0;
BEGIN
    IF rows IS NOT NULL THEN
        LOOP
            FETCH rows INTO line;
            EXIT WHEN NOT FOUND;
            IF size > 0 AND size + length(line) > chunk THEN
                PERFORM quorate.send('quorate.ddl.contents', header::text || E'\n' || array_to_string(lines, ''));
                PERFORM quorate.pause(pg_sequence_last_value('quorate.brake'));
                lines := '{}';
                size := 0;
                header := header || '{"first": false}';
            END IF;
            lines := lines || line;
            size := size + length(line);
        END LOOP;
        CLOSE rows;
    END IF;
    PERFORM quorate.send('quorate.ddl.contents', (header || ending)::text || E'\n' || array_to_string(lines, ''));
END $$;

-- send_contents writes the rows of a table or materialized view, as this point of the transaction sees them and with their
-- stored generated columns, in the text form of records. Afterwards each region has exactly these rows. online is for a concurrent
-- refresh: readers there are not blocked meanwhile, and the messages may have only the difference, see refresh.sql.
CREATE OR REPLACE FUNCTION quorate.send_contents(relation oid, online boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET "DateStyle" = 'ISO, MDY' SET "IntervalStyle" = 'postgres' SET "TimeZone" = 'UTC'
SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C' SET row_security = off AS $$
DECLARE
    reported CONSTANT smallint[] := quorate.reported_columns(relation);
    former   refcursor := 'quorate_former_rows';
    key      jsonb; -- this and the next three are the result of refresh_difference
    keyless  bigint;
    gone     refcursor;
    changed  text;
    header   jsonb;
    names    text;
    rows     refcursor;
    filled   boolean;
    unlogged boolean; -- then other regions have no rows
BEGIN
    IF quorate.keeps_snapshot() THEN
        PERFORM quorate.require_current_name(relation), quorate.require_current_columns(relation);
    END IF;
    SELECT jsonb_build_object('version', 1, 'schema', n.nspname, 'name', c.relname, 'columns', coalesce(l.names, '[]'), 'online', online, 'first', true),
           coalesce(l.list, ''), c.relispopulated OR online, c.relpersistence = 'u'
      INTO header, names, filled, unlogged
      FROM quorate.newest_class_row(relation) c JOIN pg_namespace n ON n.oid = c.relnamespace,
           LATERAL (SELECT jsonb_agg(a.attname ORDER BY a.attnum) AS names, string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) AS list
                      FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND (a.attgenerated = '' OR a.attnum = ANY (reported))) l;
    IF online THEN
        FETCH former INTO key, keyless, gone, changed;
        CLOSE former;
        IF key IS NOT NULL THEN
            header := header || '{"version": 2}';
            PERFORM quorate.send_parts(header || jsonb_build_object('key', key, 'keyless', keyless), gone, '{}');
            header := header || '{"first": false}';
        END IF;
    END IF;
    IF filled AND NOT unlogged THEN
        rows := 'quorate_contents';
        PERFORM quorate.plan_as_owner(relation, format('DECLARE %I NO SCROLL CURSOR FOR SELECT ROW(%s)::text FROM ONLY %s%s', rows, names, relation::regclass, ' WHERE ' || changed));
    END IF;
    PERFORM quorate.send_parts(header, rows, jsonb_build_object('last', true, 'filled', filled));
END $$;

-- options returns the storage options of a relation as a WITH clause.
CREATE OR REPLACE FUNCTION quorate.options(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(' WITH (' || string_agg(o.prefix || quote_ident(split_part(o.item, '=', 1)) || ' = '
                                            || quote_literal(substr(o.item, strpos(o.item, '=') + 1)), ', ') || ')', '')
      FROM (SELECT '' AS prefix, unnest(c.reloptions) AS item FROM pg_class c WHERE c.oid = relation
            UNION ALL
            SELECT 'toast.', unnest(t.reloptions) FROM pg_class c JOIN pg_class t ON t.oid = c.reltoastrelid WHERE c.oid = relation) o
$$;

-- foreign_options returns options in the form that commands for foreign tables take.
CREATE OR REPLACE FUNCTION quorate.foreign_options(options text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'OPTIONS (' || string_agg(quote_ident(o.option_name) || ' ' || quote_literal(o.option_value), ', ') || ')' FROM pg_options_to_table(options) o
$$;

-- columns returns a table's columns in the form that CREATE TABLE takes.
CREATE OR REPLACE FUNCTION quorate.columns(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(concat_ws(' ', quote_ident(a.attname), format_type(a.atttypid, a.atttypmod), quorate.foreign_options(a.attfdwoptions),
               CASE WHEN a.attcollation <> 0 AND a.attcollation IS DISTINCT FROM y.typcollation THEN 'COLLATE ' || a.attcollation::regcollation END,
               CASE WHEN a.attgenerated <> '' THEN 'GENERATED ALWAYS AS (' || pg_get_expr(d.adbin, d.adrelid) || CASE a.attgenerated WHEN 's' THEN ') STORED' ELSE ')' END
                    WHEN a.attidentity <> '' THEN CASE a.attidentity WHEN 'a' THEN 'GENERATED ALWAYS AS IDENTITY' ELSE 'GENERATED BY DEFAULT AS IDENTITY' END
                    ELSE 'DEFAULT ' || pg_get_expr(d.adbin, d.adrelid) END,
               CASE WHEN a.attnotnull THEN 'NOT NULL' END), ', ' ORDER BY a.attnum)
      FROM pg_attribute a LEFT JOIN LATERAL (SELECT y.typcollation FROM pg_type y WHERE y.oid = a.atttypid LIMIT 1) y ON true -- an old snapshot may lack it
      LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped
$$;

-- definition returns the command that creates an equal table or materialized view
-- without its rows. It is for relations that were just created from something that
-- other regions lack. All names have their schemas.
CREATE OR REPLACE FUNCTION quorate.definition(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
    SELECT CASE c.relkind
           WHEN 'm' THEN format('CREATE MATERIALIZED VIEW %s (%s)%s AS %s WITH NO DATA', c.oid::regclass,
               (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0),
               storage.clauses, rtrim(pg_get_viewdef(c.oid), '; '))
           WHEN 'f' THEN (SELECT format('CREATE FOREIGN TABLE %s (%s) SERVER %I %s', c.oid::regclass, quorate.columns(c.oid), s.object_names[1], quorate.foreign_options(f.ftoptions))
                            FROM pg_foreign_table f, pg_identify_object_as_address('pg_foreign_server'::regclass, f.ftserver, 0) s WHERE f.ftrelid = c.oid)
           ELSE format('CREATE %sTABLE %s (%s)%s%s', CASE c.relpersistence WHEN 'u' THEN 'UNLOGGED ' ELSE '' END, c.oid::regclass,
               concat_ws(', ', quorate.columns(c.oid), (SELECT string_agg(format('CONSTRAINT %I %s', k.conname, pg_get_constraintdef(k.oid)), ', ' ORDER BY k.oid)
                                                          FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype IN ('c', 'p', 'u', 'x'))),
               storage.clauses, (SELECT string_agg(E';\n' || pg_get_indexdef(i.indexrelid), '' ORDER BY i.indexrelid) FROM pg_index i
                                  WHERE i.indrelid = c.oid AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conindid = i.indexrelid AND k.conrelid = c.oid))) END
      FROM pg_class c LEFT JOIN pg_am m ON m.oid = c.relam,
           LATERAL (SELECT ' USING ' || quote_ident(m.amname) || quorate.options(c.oid)
                    || coalesce((SELECT ' TABLESPACE ' || quote_ident(t.spcname) FROM pg_tablespace t WHERE t.oid = c.reltablespace), '') AS clauses) storage
     WHERE c.oid = relation
$$;

-- send_result replicates a command that created or refreshed a relation by a query. The
-- rows of a new table are decoded like any others and precede the message, so the
-- message names the relation that they belong to.
CREATE OR REPLACE FUNCTION quorate.send_result(tag text, caller jsonb, relation oid, objects text, online boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind "char" := (SELECT c.relkind FROM pg_class c WHERE c.oid = relation LIMIT 1);
    rows CONSTANT text[] := ARRAY['the rows of relation ' || relation];
    former refcursor := 'quorate_former_rows'; -- see keep_former_rows
BEGIN
    IF kind IS NULL THEN
        PERFORM quorate.refuse_old_snapshot('the definition', relation);
    ELSIF online THEN -- An old snapshot would miss the rows of another such refresh, which this one leaves in place.
        PERFORM quorate.keep_footprint(tag, quorate.own_snapshot(), CASE WHEN quorate.keeps_snapshot() THEN rows ELSE '{}' END, rows);
    ELSIF tag = 'REFRESH MATERIALIZED VIEW' THEN
        CLOSE former;
    END IF;
    IF tag <> 'REFRESH MATERIALIZED VIEW' THEN
        PERFORM quorate.send_ddl(tag, caller || '{"search_path": "pg_catalog", "standard_conforming_strings": "on"}', quorate.definition(relation), objects,
                                 jsonb_build_object('fills', ARRAY[relation::bigint]));
    END IF;
    IF kind = 'm' AND (tag = 'REFRESH MATERIALIZED VIEW' OR (SELECT c.relispopulated FROM pg_class c WHERE c.oid = relation)) THEN
        PERFORM quorate.send_contents(relation, online);
    END IF;
END $$;

-- family returns tables with everything that inherits from them, partitions included.
CREATE OR REPLACE FUNCTION quorate.family(tables oid[]) RETURNS SETOF oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE family(relation) AS (
        SELECT unnest(tables) UNION SELECT i.inhrelid FROM family f, LATERAL (SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = f.relation OFFSET 0) i)
    SELECT f.relation FROM family f;
END $$;

-- is_own reports whether this transaction has written a row that it sees.
CREATE OR REPLACE FUNCTION quorate.is_own(writer xid) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    top   CONSTANT bigint := pg_current_xact_id_if_assigned()::text::bigint;
    later CONSTANT bigint := (writer::text::bigint - top) & 4294967295; -- subtransactions have later ids
BEGIN
    IF top IS NULL OR later = 0 OR later >= 2147483648 THEN
        RETURN coalesce(later = 0, false);
    END IF;
    BEGIN
        RETURN quorate.xact_status((top + later)::text::xid8) IS NOT DISTINCT FROM 'in progress';
    EXCEPTION WHEN invalid_parameter_value THEN
        RETURN false; -- a frozen row keeps an id that seems to be in the future
    END;
END $$;

-- new_columns returns the columns that this transaction added to a table, or changed.
CREATE OR REPLACE FUNCTION quorate.new_columns(relation oid) RETURNS SETOF pg_attribute
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.* FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped
       AND quorate.is_own(a.xmin)
$$;

-- function_definition returns the command that creates a function with the values that it has here.
CREATE OR REPLACE FUNCTION quorate.function_definition(routine oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$ SELECT pg_get_functiondef(routine) $$;

-- require_readable refuses a printed definition that other regions would misread. They read it with the settings of the client, but
-- it was printed with standard_conforming_strings on. The body of a routine is in dollar quotes, which the setting does not affect.
CREATE OR REPLACE FUNCTION quorate.require_readable(tag text, caller jsonb, printed text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF caller->>'standard_conforming_strings' = 'off' AND strpos(split_part(split_part(printed, E'\nAS $function', 1), E'\nAS $procedure', 1), chr(92)) > 0 THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate this %s: its definition has a backslash, and standard_conforming_strings is off', tag),
            HINT = 'Run the command with standard_conforming_strings on.';
    END IF;
END $$;

-- with_temporary_functions surrounds a command with further ones that create and drop
-- the functions in pg_temp that it calls. Nothing in the table depends on a function that
-- only USING calls. Other regions read the whole text with the client's standard_conforming_strings, so the
-- definitions are printed with that.
CREATE OR REPLACE FUNCTION quorate.with_temporary_functions(caller jsonb, statement text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET extra_float_digits = 3 SET standard_conforming_strings = on AS $$
DECLARE
    called CONSTANT oid[] := ARRAY(
        SELECT p.oid FROM pg_proc p
         WHERE p.pronamespace = pg_my_temp_schema() AND p.prokind = 'f'
           AND EXISTS (SELECT FROM quorate.split(statement) s, regexp_matches(s.bare COLLATE "C", '\mpg_temp"?\s*\.\s*("[^"]+"|(?:[A-Za-z_]|[^\x01-\x7F])(?:[\w$]|[^\x01-\x7F])*)', 'gi') f
                        WHERE p.proname = CASE WHEN f[1] LIKE '"%' THEN btrim(f[1], '"') ELSE lower(f[1] COLLATE "C") END));
BEGIN
    PERFORM set_config('standard_conforming_strings', 'off', true) WHERE caller->>'standard_conforming_strings' = 'off'; -- until this function returns
    RETURN (
        SELECT coalesce(string_agg(regexp_replace(pg_get_functiondef(p.oid), '^(CREATE OR REPLACE FUNCTION )[a-z0-9_]+', E'\\1pg_temp') || E';\n', '' ORDER BY p.oid), '') || statement
            || coalesce(string_agg(format(E'\n; DROP FUNCTION pg_temp.%I(%s)', p.proname, pg_get_function_identity_arguments(p.oid)), '' ORDER BY p.oid DESC), '')
          FROM pg_proc p WHERE p.oid = ANY (called));
END $$;

-- emptied_first returns those of refills that other regions empty before they run the
-- command, which then takes no time there and reads no row. Unless all of refills are
-- emptied, a table stays as it is if a foreign key refers to a column that has changed,
-- because the command checks that key again.
CREATE OR REPLACE FUNCTION quorate.emptied_first(refills oid[], all_of_them boolean) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_agg(jsonb_build_object('schema', n.nspname, 'table', c.relname))
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (refills) AND (all_of_them OR NOT EXISTS (
               SELECT FROM pg_constraint k JOIN pg_attribute a ON a.attrelid = k.confrelid AND a.attnum = ANY (k.confkey)
                WHERE k.confrelid = c.oid AND k.conrelid <> c.oid AND quorate.is_own(a.xmin)))
$$;

-- detached_partition returns the partition of a DETACH PARTITION … CONCURRENTLY or FINALIZE that has
-- just ended, and null for other commands. The command's event names only the parent.
CREATE OR REPLACE FUNCTION quorate.detached_partition(statement text, path text) RETURNS regclass
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    named     CONSTANT text := (SELECT substring(s.bare COLLATE "C" FROM '(?i)\mdetach\s+partition\M\s*(\S.*\S|\S)\s*\m(?:concurrently|finalize)$')
                                  FROM quorate.split(statement) s LIMIT 1);
    partition regclass;
BEGIN
    IF named IS NULL OR named ~ '\.$' THEN
        RETURN NULL;
    END IF;
    partition := quorate.named_relation(named, path);
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = partition AND NOT c.relispartition AND quorate.row_age(c.xmin) <= 0) THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate DETACH PARTITION: %s is not the name of the partition any more', named),
            HINT = 'Complete the command with FINALIZE, and name the partition with its schema.';
    END IF;
    RETURN partition;
END $$;

-- detached returns a command that does in one transaction what such a command has completed. CONCURRENTLY
-- leaves a CHECK on the former partition, unless it had one that implies its bounds. So the command adds
-- each CHECK that the other region lacks.
CREATE OR REPLACE FUNCTION quorate.detached(parent regclass, partition regclass) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
    SELECT format('ALTER TABLE %s DETACH PARTITION %s', parent, partition)
        || coalesce(string_agg(format('; DO %L', format('BEGIN ALTER TABLE %s ADD CONSTRAINT %I %s; EXCEPTION WHEN duplicate_object THEN NULL; END',
                                                        partition, k.conname, pg_get_constraintdef(k.oid))), '' ORDER BY k.oid), '')
      FROM pg_constraint k WHERE k.conrelid = partition AND k.contype = 'c' AND k.convalidated
$$;

-- refuse_half_detached refuses a command that reaches the partitions of a table one of which
-- is half detached, because DETACH PARTITION … CONCURRENTLY was interrupted. The command
-- leaves out that partition here. Elsewhere that depends on the snapshot of replay, and no dump
-- could restore a partition that differs from its parent.
CREATE OR REPLACE FUNCTION quorate.refuse_half_detached(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    parent    regclass;
    partition regclass;
BEGIN
    SELECT i.inhparent, i.inhrelid INTO parent, partition
      FROM pg_event_trigger_ddl_commands() d,
           LATERAL (SELECT c.oid FROM pg_class c WHERE c.relkind = 'p' AND c.oid = coalesce(
               (SELECT x.indrelid FROM pg_index x WHERE d.classid = 'pg_class'::regclass AND x.indexrelid = d.objid LIMIT 1),
               (SELECT t.tgrelid FROM pg_trigger t WHERE d.classid = 'pg_trigger'::regclass AND t.oid = d.objid LIMIT 1), d.objid) OFFSET 0) c,
           unnest(quorate.family(c.oid)) p (relid), LATERAL (SELECT * FROM pg_inherits i WHERE i.inhparent = p.relid AND i.inhdetachpending OFFSET 0) i
     LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = format('cannot replicate %s of %s: its partition %s is half detached', tag, parent, partition),
            HINT = format('Complete that first: ALTER TABLE %s DETACH PARTITION %s FINALIZE', parent, partition);
    END IF;
END $$;

-- extensions returns the command that creates this transaction's extensions again, in
-- the leader's versions, including those that CASCADE created. The oldest comes first, also if OIDs have wrapped since.
CREATE OR REPLACE FUNCTION quorate.extensions() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('CREATE EXTENSION IF NOT EXISTS %I%s VERSION %L', e.extname,
                             -- One that names its schema itself also creates it. It is not relocatable. The
                             -- server reads the files of all extensions to answer this.
                             CASE WHEN e.extrelocatable OR (SELECT v.schema FROM pg_available_extension_versions v WHERE v.name = e.extname AND v.version = e.extversion) IS NULL
                                  THEN ' SCHEMA ' || e.extnamespace::regnamespace ELSE '' END, e.extversion), '; ' ORDER BY e.oid < (SELECT quorate.oid_counter()), e.oid)
      FROM pg_extension e
     WHERE quorate.is_own(e.xmin)
$$;

-- scripted returns the tables of extensions whose rows or columns this transaction changed through
-- the script of an extension. The script runs again in each region, where it may write
-- other rows.
CREATE OR REPLACE FUNCTION quorate.scripted() RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(c.oid) FROM pg_class c JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e'
     WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND c.relnamespace <> 'quorate'::regnamespace
       AND (pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid) + pg_stat_get_xact_tuples_deleted(c.oid) > 0
            OR NOT current_setting('track_counts')::boolean
            OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND quorate.is_own(a.xmin)))
$$;
