-- ALTER TABLE gives values to existing rows: by USING, by a cast, by a default or by a generation expression. A follower that
-- evaluated these could get other values, whatever the functions are declared as. So the values travel, unless the lists
-- here prove that every region computes the same. A case that the lists lack costs bytes in the log, and no data.

-- alike_conversions lists the casts whose result depends only on the value and on settings that travel with the command.
-- anyenum stands for every enum. A time without a zone would get today's offset, and newer versions read more texts as numbers.
CREATE OR REPLACE FUNCTION quorate.alike_conversions() RETURNS TABLE (source regtype, target regtype)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT s, t FROM (VALUES
        ('{int2,int4,int8,numeric,float4,float8}', '{int2,int4,int8,numeric,float4,float8}'),
        ('{text,varchar,bpchar}', '{text,varchar,bpchar,uuid,json,jsonb,anyenum}'),
        ('{int2,int4,int8,numeric,uuid,json,jsonb,anyenum}', '{text,varchar,bpchar}'),
        ('{json,jsonb}', '{json,jsonb}'),
        ('{date,timestamp,timestamptz}', '{date,timestamp,timestamptz}'),
        ('{timestamp,timestamptz,timetz,interval}', '{time}'),
        ('{timestamptz}', '{timetz}'),
        ('{time}', '{interval}')) kinds (sources, targets), unnest(sources::regtype[]) s, unnest(targets::regtype[]) t
$$;

-- converts_alike reports whether a cast is one of these, or changes no value. It looks through domains and arrays.
CREATE OR REPLACE FUNCTION quorate.converts_alike(source oid, target oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    old CONSTANT pg_type := (SELECT y FROM pg_type y WHERE y.oid = source LIMIT 1);
    new CONSTANT pg_type := (SELECT y FROM pg_type y WHERE y.oid = target LIMIT 1);
    way CONSTANT pg_cast := (SELECT c FROM pg_cast c WHERE c.castsource = source AND c.casttarget = target LIMIT 1);
BEGIN
    IF old.oid IS NULL OR new.oid IS NULL THEN
        RETURN false; -- an old snapshot lacks the type
    ELSIF old.typtype = 'd' OR new.typtype = 'd' THEN
        RETURN quorate.converts_alike(coalesce(nullif(old.typbasetype, 0), source), coalesce(nullif(new.typbasetype, 0), target));
    ELSIF way.oid >= 16384 AND way.castmethod = 'f' THEN -- an extension checks the length of its own type with such a cast
        RETURN source = target AND EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = way.castfunc AND l.lanname = 'c');
    ELSIF source = target OR way.castmethod = 'b' AND old.typcategory = 'S' AND new.typcategory = 'S' THEN
        RETURN true;
    ELSIF old.typcategory = 'A' AND new.typcategory = 'A' THEN
        RETURN quorate.converts_alike(old.typelem, new.typelem);
    END IF;
    RETURN (way.oid IS NOT NULL OR NOT quorate.keeps_snapshot()) -- which may hide a new cast of the application
       AND (CASE old.typtype WHEN 'e' THEN 'anyenum'::regtype ELSE source END, CASE new.typtype WHEN 'e' THEN 'anyenum'::regtype ELSE target END)
           IN (SELECT c.source, c.target FROM quorate.alike_conversions() c);
END $$;

-- converted_type returns the type of an expression after USING, if that only passes a column through such casts and through
-- AT TIME ZONE with a constant. Otherwise the result is null. expression is in the form of quorate.subcommands.
CREATE OR REPLACE FUNCTION quorate.converted_type(expression text, altered name, former oid, path text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    type   CONSTANT text := '([^:()]+(?:\( [\d ,]+\)[^:()]*)?)';
    parts  CONSTANT text[] := coalesce(regexp_match(expression, '^(.+) at time zone$'), regexp_match(expression, '^(.+) :: ' || type || '$'),
                                       regexp_match(expression, '^cast \( (.+) as ' || type || ' \)$'), regexp_match(expression, '^\( (.+) \)$'));
    within oid;
    target oid;
BEGIN
    IF parts IS NULL THEN
        expression := regexp_replace(expression, '^(?:[^ ()]+ [.] )+', ''); -- the table's name, and that of its schema
        RETURN CASE WHEN expression !~ ' ' AND expression !~ '^(?:current_[a-z_]+|local[a-z]+|[a-z_]*user)$' AND quorate.name_of(expression) = altered THEN former END;
    END IF;
    within := quorate.converted_type(parts[1], altered, former, path);
    IF expression LIKE '% at time zone' THEN
        RETURN CASE WHEN within = 'timestamp'::regtype THEN 'timestamptz'::regtype WHEN within = ANY ('{date,timestamptz}'::regtype[]) THEN 'timestamp'::regtype END;
    ELSIF parts[2] IS NULL OR within IS NULL THEN
        RETURN within;
    END IF;
    target := quorate.named_type(quorate.spelled(parts[2]), path);
    RETURN CASE WHEN quorate.converts_alike(within, target) THEN target END;
EXCEPTION WHEN syntax_error OR feature_not_supported THEN
    RETURN NULL; -- more than the name of a type follows the cast
END $$;

-- fills_alike reports whether the default or the generation expression of a column gives the same in every region.
CREATE OR REPLACE FUNCTION quorate.fills_alike(relation oid, filled name) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT bool_and(a.attidentity = '' AND NOT quorate.is_replaced(y.xmax) AND quorate.computes_alike(coalesce(d.adbin, y.typdefaultbin)) IS NOT FALSE)
              FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
             WHERE a.attrelid = relation AND a.attname = filled) IS TRUE;
END $$;

-- rewrites_alike reports whether each part of an ALTER TABLE gives no row a value, or one that is proved to be the same everywhere.
CREATE OR REPLACE FUNCTION quorate.rewrites_alike(statement text, path text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    harmless CONSTANT text := '^(?:add (?:constraint|primary|unique|check|foreign|not|exclude (?:using|\())|drop|validate|enable|disable|(?:no )?(?:force|inherit)|cluster'
        || '|owner|replica|(?:not )?of|reset|set|alter constraint'
        || '|alter \S+ (?:drop|reset|restart|add generated|set (?:default|not|statistics|storage|compression|generated|\()))(?: |$)';
    part     record;
    relation oid;
    named    text[];
    filled   name[] := '{}';
    defaults name[] := '{}'; -- columns whose default, expression or identity a part takes away or replaces
    former   oid;
BEGIN
    FOR part IN SELECT * FROM quorate.subcommands(statement) LOOP
        relation := coalesce(relation, quorate.named_relation(quorate.spelled(part.target), path));
        defaults := defaults || quorate.name_of(substring(part.subcommand FROM '^alter (\S+) (?:(?:set|drop) (?:default|expression|identity))(?: |$)'));
        CONTINUE WHEN part.subcommand ~ harmless;
        named := regexp_match(part.subcommand, '^alter (\S+) (?:set data )?type (?:(?!using ).)*(?:using (.*))?$');
        IF named IS NOT NULL THEN
            former := nullif(current_setting('quorate.former_types', true), '')::jsonb -> relation::text ->> quorate.name_of(named[1])::text;
            IF (SELECT bool_and(quorate.converts_alike(quorate.converted_type(coalesce(named[2], named[1]), a.attname, former, path), a.atttypid)
                                AND part.subcommand !~ ' using$')
                  FROM pg_attribute a WHERE a.attrelid = relation AND a.attname = quorate.name_of(named[1])) IS NOT TRUE THEN
                RETURN false;
            END IF;
            defaults := defaults || quorate.name_of(named[1]);
            CONTINUE;
        END IF;
        named := coalesce(regexp_match(part.subcommand, '^add (?:if not exists )?(\S+) '), regexp_match(part.subcommand, '^alter (\S+) set expression '));
        IF NOT quorate.fills_alike(relation, quorate.name_of(named[1])) THEN
            RETURN false;
        ELSIF part.subcommand LIKE 'add %' THEN
            filled := filled || quorate.name_of(named[1]);
        END IF;
    END LOOP;
    RETURN relation IS NOT NULL AND NOT filled && defaults; -- the catalogs would not show what a new column was filled with
END $$;

-- rewritten_tables returns those tables with rows that were rewritten for one of some reasons: 1 is a change of
-- persistence, 2 a default, and 4 a conversion. rewritten lists relations and reasons as note_rewrite wrote them.
CREATE OR REPLACE FUNCTION quorate.rewritten_tables(rewritten text, reasons integer) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT m[1]::oid FROM regexp_matches(rewritten, '(\d+) (\d+)', 'g') m WHERE m[2]::integer & reasons <> 0 AND pg_relation_size(m[1]::oid) > 0);
END $$;

-- rewrite_results returns the tables whose rows travel after a command, and those that followers compute without a proof,
-- because the owner has asked for that. SET LOGGED always sends rows, which were never in the log, and SET UNLOGGED takes them away.
CREATE OR REPLACE FUNCTION quorate.rewrite_results(rewritten text, statement text, path text, OUT sent oid[], OUT computed oid[])
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unproved oid[] := quorate.rewritten_tables(rewritten, 2 | 4);
BEGIN
    sent := quorate.rewritten_tables(rewritten, 1);
    IF unproved <> '{}' AND NOT quorate.rewrites_alike(statement, path) THEN
        unproved := ARRAY(SELECT u FROM unnest(unproved) u WHERE u <> ALL (sent));
        IF coalesce(nullif(current_setting('quorate.compute_rewrites', true), '')::boolean, false) THEN
            computed := nullif(unproved, '{}');
        ELSE
            sent := sent || unproved;
        END IF;
    END IF;
    sent := nullif(sent, '{}');
END $$;

-- least_bytes estimates from below how much of the log the rows of a table take. Its files may be mostly empty, so it goes by the
-- widths of the columns, which the statistics lack for one that is being changed, or by the share that live rows have of all that were written.
CREATE OR REPLACE FUNCTION quorate.least_bytes(relation oid) RETURNS numeric
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT least(size, greatest(
               (SELECT sum(s.stawidth * (1 - s.stanullfrac)) FROM pg_statistic s WHERE s.starelid = c.oid AND NOT s.stainherit) * live,
               size * live / greatest(1, written, live) - 28 * live))::numeric / 2
      FROM pg_class c, pg_table_size(c.oid) size, -- The counters get a session's own rows up to some seconds late.
           greatest(0, greatest(pg_stat_get_live_tuples(c.oid), c.reltuples::float8 - pg_stat_get_dead_tuples(c.oid)) - pg_stat_get_xact_tuples_deleted(c.oid)) live,
           LATERAL (SELECT pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid)
                           + pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)) w (written)
     WHERE c.oid = relation AND c.relkind = 'r' LIMIT 1
$$;

-- weigh_rewrite runs before a table is rewritten. It refuses a command whose rows would travel, and clearly cannot fit into the
-- log. Otherwise that command would fail too, but after hours under its lock.
CREATE OR REPLACE FUNCTION quorate.weigh_rewrite() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    relation  CONSTANT oid := pg_event_trigger_table_rewrite_oid();
    reason    CONSTANT integer := pg_event_trigger_table_rewrite_reason();
    room      CONSTANT numeric := (SELECT nullif((p.state->>'log_room')::numeric, 0) FROM quorate.published p WHERE p.shard = quorate.shard());
    path      text;
    statement text;
    named     regclass;
    needed    numeric;
BEGIN
    IF room IS NULL OR quorate.is_replay() OR (SELECT c.relpersistence FROM quorate.newest_class_row(relation) c) <> (CASE reason & 1 WHEN 0 THEN 'p' ELSE 'u' END)::"char"
       OR quorate.rewritten_tables(current_setting('quorate.rewritten'), 7) <> ARRAY[relation] THEN
        RETURN; -- its rows stay here, or the first table that has rows has been weighed with all others
    END IF;
    statement := quorate.running_alter();
    path := quorate.path_of(current_setting('quorate.caller')::jsonb);
    named := (SELECT quorate.named_relation(quorate.spelled(s.target), path) FROM quorate.subcommands(statement) s LIMIT 1);
    needed := (SELECT sum(quorate.least_bytes(member)) FROM unnest(CASE reason & 1 WHEN 0 THEN quorate.family(named::oid) ELSE ARRAY[relation] END) member);
    IF needed > room AND (quorate.rewrite_results(format('%s %s,', relation, reason), statement, path)).sent IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '54000',
            MESSAGE = format('cannot replicate this rewrite of %s: its rows need at least %s of the log, which has room for %s', named, pg_size_pretty(round(needed)), pg_size_pretty(room)),
            DETAIL = 'Other regions get the rows themselves, because they might compute other values.',
            HINT = CASE reason & 1 WHEN 0 THEN 'If the command gives the same values in every region, turn on the setting quorate.compute_rewrites for it. The regions then compute them, '
                       || 'and compare the table afterwards. Otherwise fill a new column in batches, or give the logs larger disks.'
                   ELSE 'Fill a logged table in batches, or give the logs larger disks.' END;
    END IF;
END $$;

-- new_values returns what existing rows have in the columns that a command has added without a rewrite. The server has evaluated
-- each default once, and keeps the result in the catalog. Under "unset" are the columns whose default has given NULL.
-- New columns are the last ones of a table. Replay passes over those that it had before the command.
CREATE OR REPLACE FUNCTION quorate.new_values(tables oid[], statement text, rewritten text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET "DateStyle" = 'ISO, MDY' SET "IntervalStyle" = 'postgres' SET "TimeZone" = 'UTC'
SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
DECLARE
    bare     CONSTANT text := lower(quorate.bare(statement) COLLATE "C");
    added    CONSTANT integer := regexp_count(bare, '\madd\M(?!\s*(?:constraint|primary|unique|foreign|check)\M)');
    missing  jsonb[];
    unset    jsonb[];
    relation oid;
    filled   record;
BEGIN
    IF added = 0 THEN
        RETURN '{}';
    END IF;
    FOR relation IN SELECT f FROM quorate.family(tables) f WHERE strpos(',' || rewritten, ',' || f || ' ') = 0 LOOP -- one at a time: then the server uses indexes
        FOR filled IN SELECT a.* FROM (SELECT a.attname, a.atthasmissing, a.attmissingval::text AS value, a.atttypid, a.attgenerated, a.xmin FROM pg_attribute a
                                        WHERE a.attrelid = relation AND a.attnum > 0 ORDER BY a.attnum DESC LIMIT added) a
                       WHERE (a.atthasmissing OR a.attgenerated = '' AND (bare ~ '\mdefault\M' OR a.atttypid >= 10000)) AND quorate.is_own(a.xmin) LOOP
            CONTINUE WHEN NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND c.relpersistence <> 't');
            IF filled.atthasmissing THEN
                missing := missing || (quorate.table_name(relation) || jsonb_build_object('column', filled.attname, 'value', filled.value));
            ELSE
                unset := unset || (quorate.table_name(relation) || jsonb_build_object('column', filled.attname));
            END IF;
        END LOOP;
    END LOOP;
    RETURN jsonb_strip_nulls(jsonb_build_object('missing', missing, 'unset', unset));
END $$;

-- table_name returns a table's present name, as messages have it.
CREATE OR REPLACE FUNCTION quorate.table_name(relation oid) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT jsonb_build_object('schema', o.object_names[1], 'table', o.object_names[2]) FROM pg_identify_object_as_address('pg_class'::regclass, relation, 0) o);
END $$;

-- row_effects returns what a command has stored in existing rows: the effects for its message, and the tables whose rows follow that.
-- Only a change of type checks a foreign key again, so without one all these tables are emptied first.
CREATE OR REPLACE FUNCTION quorate.row_effects(caller jsonb, statement text, rewritten text, OUT effects jsonb, OUT refills oid[])
LANGUAGE plpgsql AS $$
DECLARE
    computed oid[];
    kept     oid;
BEGIN
    effects := '{}';
    IF statement ~* '\madd\M(?!\s+(?:constraint|value)\M[^,]*$)' COLLATE "C" THEN -- ALTER TYPE … CASCADE adds a column to the tables of that type
        effects := quorate.new_values(ARRAY(
            SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type IN ('table', 'foreign table')
            UNION SELECT d.objid FROM pg_event_trigger_ddl_commands() c, LATERAL (
                SELECT d.objid FROM pg_class t JOIN pg_depend d ON d.refclassid = 'pg_type'::regclass AND d.refobjid = t.reltype
                 WHERE t.oid = c.objid AND d.classid = 'pg_class'::regclass AND d.objsubid = 0 AND d.deptype = 'n' OFFSET 0) d
             WHERE c.object_type = 'composite type'), statement, rewritten);
    END IF;
    IF rewritten <> '' THEN
        SELECT r.sent, r.computed INTO refills, computed FROM quorate.rewrite_results(rewritten, statement, quorate.path_of(caller)) r;
        effects := effects || jsonb_strip_nulls(jsonb_build_object('empties', CASE WHEN refills IS NOT NULL THEN quorate.emptied_first(refills, NOT quorate.says(statement, '\mtype\M')) END,
            'computed', (SELECT jsonb_agg(quorate.table_name(c)) FROM unnest(computed) c)));
        effects := effects || jsonb_strip_nulls(jsonb_build_object('referred', (
            SELECT jsonb_agg(r.name) FROM unnest(refills) t, quorate.table_name(t) r (name) WHERE NOT coalesce(effects->'empties', '[]') @> jsonb_build_array(r.name))));
        kept := (SELECT t FROM unnest(quorate.rewritten_tables(rewritten, 2 | 4)) t
                  WHERE NOT coalesce(effects->'empties', '[]') @> jsonb_build_array(quorate.table_name(t)) LIMIT 1);
    END IF;
    IF effects <> '{}' OR rewritten <> '' THEN
        PERFORM quorate.refuse_repeated_writes(statement, kept);
    END IF;
END $$;
