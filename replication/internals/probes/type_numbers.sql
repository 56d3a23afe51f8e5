-- A type that was just defined can be given another OID, and so can a new label of an enum.
SET LOCAL quorate.bookkeeping = on; -- a replicated database refuses other writes to pg_enum
CREATE SCHEMA quorate_probe;
CREATE TEMP TABLE renumbered (was oid);
-- The statement is that of quorate.renumber.
CREATE FUNCTION pg_temp.renumber(was oid, becomes oid) RETURNS void LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    types CONSTANT oid := 'pg_type'::regclass;
    own   record;
    users oid[] := ARRAY(SELECT d.objid FROM pg_depend d WHERE d.refclassid = types AND d.refobjid = was);
    part_of oid[] := ARRAY(SELECT d.refobjid FROM pg_depend d WHERE d.classid = types AND d.objid = was AND d.refclassid = types AND d.deptype = 'i');
BEGIN
    SELECT t.typrelid, t.typarray INTO STRICT own FROM pg_type t WHERE t.oid = was;
    WITH labels AS (UPDATE pg_enum SET enumtypid = becomes WHERE enumtypid = was),
         attributes AS (UPDATE pg_class SET reltype = becomes WHERE oid = own.typrelid),
         constraints AS (UPDATE pg_constraint SET contypid = becomes WHERE contypid = was),
         ranges AS (UPDATE pg_range SET rngtypid = becomes WHERE rngtypid = was),
         multiranges AS (UPDATE pg_range SET rngmultitypid = becomes WHERE rngmultitypid = was),
         casts AS (
            UPDATE pg_cast SET castsource = CASE castsource WHEN was THEN becomes ELSE castsource END,
                               casttarget = CASE casttarget WHEN was THEN becomes ELSE casttarget END
             WHERE oid = ANY (users) AND was IN (castsource, casttarget)),
         functions AS (
            UPDATE pg_proc SET prorettype = CASE prorettype WHEN was THEN becomes ELSE prorettype END,
                               provariadic = CASE provariadic WHEN was THEN becomes ELSE provariadic END,
                               proargtypes = array_to_string(array_replace(proargtypes::oid[], was, becomes), ' ')::oidvector,
                               proallargtypes = array_replace(proallargtypes, was, becomes)
             -- A variadic function depends on the array, and names its element too.
             WHERE oid = ANY (users || ARRAY(SELECT d.objid FROM pg_depend d WHERE d.refclassid = types AND d.refobjid = own.typarray))
               AND was = ANY (ARRAY[prorettype, provariadic] || proargtypes::oid[] || proallargtypes)),
         dependencies AS (
            UPDATE pg_depend SET objid = CASE WHEN classid = types AND objid = was THEN becomes ELSE objid END,
                                 refobjid = CASE WHEN refclassid = types AND refobjid = was THEN becomes ELSE refobjid END
             WHERE classid = types AND objid = was OR refclassid = types AND refobjid = was),
         roles AS (UPDATE pg_shdepend SET objid = becomes
                    WHERE dbid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()) AND classid = types AND objid = was),
         comments AS (UPDATE pg_description SET objoid = becomes WHERE objoid = was AND classoid = types),
         security_labels AS (UPDATE pg_seclabel SET objoid = becomes WHERE objoid = was AND classoid = types),
         privileges AS (UPDATE pg_init_privs SET objoid = becomes WHERE objoid = was AND classoid = types)
    UPDATE pg_type SET oid = CASE oid WHEN was THEN becomes ELSE oid END,
                       typelem = CASE typelem WHEN was THEN becomes ELSE typelem END,
                       typarray = CASE typarray WHEN was THEN becomes ELSE typarray END
     WHERE oid = ANY (ARRAY[was, own.typarray] || part_of) AND was IN (oid, typelem, typarray);
    INSERT INTO pg_temp.renumbered VALUES (was);
END $$;
CREATE FUNCTION pg_temp.renumber_family(type regtype) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member  oid;
    becomes oid;
BEGIN
    FOREACH member IN ARRAY (SELECT array_remove(ARRAY[t.oid, t.typarray, m.oid, m.typarray], NULL) FROM pg_type t
                               LEFT JOIN pg_range r ON r.rngtypid = t.oid LEFT JOIN pg_type m ON m.oid = r.rngmultitypid WHERE t.oid = type) LOOP
        LOOP
            becomes := (1 << 30) + floor(random() * (1 << 30))::integer;
            EXIT WHEN NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = becomes);
        END LOOP;
        PERFORM pg_temp.renumber(member, becomes);
    END LOOP;
END $$;

CREATE TYPE quorate_probe.mood AS ENUM ('sad', 'glad');
CREATE DOMAIN quorate_probe.amount AS integer NOT NULL CHECK (VALUE > 0);
CREATE TYPE quorate_probe.pair AS (a integer, b text);
CREATE TYPE quorate_probe.span AS RANGE (subtype = integer, multirange_type_name = quorate_probe.spans);
SELECT pg_temp.renumber_family(t) FROM unnest('{quorate_probe.mood,quorate_probe.amount,quorate_probe.pair,quorate_probe.span}'::regtype[]) t;

-- A column that is new in a catalog matters only if it holds such an OID.
DO $$
DECLARE
    old   CONSTANT oid[] := ARRAY(SELECT was FROM pg_temp.renumbered);
    key   record;
    stale boolean;
BEGIN
    FOR key IN SELECT fktable, string_agg(format(CASE WHEN is_array THEN '%I::oid[] && $1' ELSE '%I = ANY ($1)' END, fkcols[1]), ' OR ') AS condition
                 FROM pg_get_catalog_foreign_keys() WHERE pktable = 'pg_type'::regclass AND pkcols = '{oid}' GROUP BY fktable LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE xmin = $2 AND (%s))', key.fktable, key.condition) INTO stale USING old, pg_current_xact_id()::xid;
        PERFORM pg_temp.expect(NOT stale, format('catalog %s keeps the former OID of a type', key.fktable));
    END LOOP;
END $$;
SELECT pg_temp.expect('quorate_probe.mood'::regtype::oid >= 1 << 30
    AND concat('{glad}'::quorate_probe.mood[], '{1}'::quorate_probe.amount[], ARRAY[ROW(1, 'b')::quorate_probe.pair],
               quorate_probe.spans(quorate_probe.span(1, 2)), ARRAY[quorate_probe.span(3, 4)::quorate_probe.spans]) = '{glad}{1}{"(1,b)"}{[1,2)}{"{[3,4)}"}'
    AND pg_temp.outcome('SELECT 0::quorate_probe.amount') = '23514', 'a type does not work with another OID');

ALTER TYPE quorate_probe.mood ADD VALUE 'calm' BEFORE 'glad';
DO $$
DECLARE
    becomes oid;
BEGIN
    FOR attempt IN 1..1000 LOOP
        becomes := pg_nextoid('pg_enum', 'oid', 'pg_enum_oid_index');
        EXIT WHEN becomes::bigint % 2 = 1;
    END LOOP;
    UPDATE pg_enum SET oid = becomes WHERE enumtypid = 'quorate_probe.mood'::regtype AND enumlabel = 'calm';
END $$;
SELECT pg_temp.expect(pg_temp.outcome($$SELECT 'calm'::quorate_probe.mood$$) = 'ok', 'a new label cannot be used with another OID');
SELECT pg_temp.expect('calm'::quorate_probe.mood > 'sad' AND 'calm'::quorate_probe.mood < 'glad', 'a label with an odd OID is not sorted by its position');
DROP TYPE quorate_probe.mood, quorate_probe.amount, quorate_probe.pair, quorate_probe.span;
