-- Drivers remember the OIDs of types, and each server draws OIDs from a counter of its own. So
-- a new type gets other OIDs at the end of the CREATE TYPE or CREATE DOMAIN that defines it, also
-- within the script of an extension: the leader draws them, and they travel with the command.
--
-- Arrays, composite values, ranges and parsed expressions contain the OID of their type. An OID
-- therefore changes only while nothing but plain columns of the catalogs refers to it. Otherwise
-- the type keeps the OID that this server gave it.

-- type_family returns a type and those that the server creates with it: its array, its
-- multirange, and the array of that. 0 stands for one that does not exist.
CREATE OR REPLACE FUNCTION quorate.type_family(type oid) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT ARRAY[t.oid, t.typarray, coalesce(m.oid, 0), coalesce(m.typarray, 0)]
              FROM pg_type t LEFT JOIN pg_range r ON r.rngtypid = t.oid LEFT JOIN pg_type m ON m.oid = r.rngmultitypid WHERE t.oid = type);
END $$;

-- command_types returns the permanent types that the command of the event trigger is about.
-- Names are not quoted, because versions of the server differ in their keywords.
CREATE OR REPLACE FUNCTION quorate.command_types() RETURNS TABLE (type oid, name text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT t.oid, concat(c.schema_name, '.', t.typname) FROM pg_event_trigger_ddl_commands() c JOIN pg_type t ON t.oid = c.objid
                  WHERE c.classid = 'pg_type'::regclass AND c.schema_name NOT IN ('pg_temp', 'quorate', 'quorate_fence');
END $$;

-- can_renumber reports whether renumber finds all references to a type that was just defined.
-- There can be others if the type was a shell before, or if an event trigger has used it. family
-- is the type and those after it in type_family, whose values contain its OID too.
CREATE OR REPLACE FUNCTION quorate.can_renumber(family oid[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT EXISTS (
        SELECT FROM pg_depend d WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid = ANY (family)
           AND (quorate.row_age(d.xmin) > 0 -- other sessions know the shell
                OR NOT CASE d.classid
                    WHEN 'pg_type'::regclass THEN d.deptype = 'i' -- its array or multirange
                    WHEN 'pg_class'::regclass THEN d.deptype = 'i' -- the attributes of a composite type
                    WHEN 'pg_constraint'::regclass THEN d.deptype = 'a' -- of a domain; one that names it has another row too
                    WHEN 'pg_cast'::regclass THEN true
                    WHEN 'pg_proc'::regclass THEN EXISTS (SELECT FROM pg_proc p WHERE p.oid = d.objid AND p.prokind = 'f'
                                                             AND p.proargdefaults IS NULL AND p.prosqlbody IS NULL AND p.protrftypes IS NULL)
                    ELSE false END))
       -- The snapshot of the transaction may be older than the shell and its functions.
       AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_type'::regclass AND d.objid = family[1] AND d.refclassid = 'pg_proc'::regclass
                          AND NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = d.refobjid));
END $$;

-- renumber changes the OID of a type for which can_renumber holds. One statement does it, so that
-- the server never reads catalogs that are half changed. Each row is found by an index.
CREATE OR REPLACE FUNCTION quorate.renumber(was oid, becomes oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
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
    IF EXISTS (SELECT FROM quorate.owned o WHERE o.classid = types AND o.objid = was) THEN
        UPDATE quorate.owned SET objid = becomes WHERE classid = types AND objid = was;
    END IF;
END $$;

-- adopt_numbers gives the family of a type that was just defined these OIDs, as far as that is
-- safe and they are free.
CREATE OR REPLACE FUNCTION quorate.adopt_numbers(type oid, numbers oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    family CONSTANT oid[] := quorate.type_family(type);
BEGIN
    FOR i IN 1..cardinality(family) LOOP
        IF family[i] <> 0 AND numbers[i] >= 16384 AND NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = numbers[i]) AND quorate.can_renumber(family[i:]) THEN
            PERFORM quorate.renumber(family[i], numbers[i]);
        END IF;
    END LOOP;
END $$;

-- draw_numbers returns OIDs for the family of a type that was just defined. They lie between 2^30
-- and 2^31, because some drivers read OIDs as signed. They are hashes, so that no counter has to
-- survive a failover for a dropped type's OID to stay unused, and so that the event triggers
-- that send and that adopt them draw the same.
CREATE OR REPLACE FUNCTION quorate.draw_numbers(type oid) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    numbers oid[] := quorate.type_family(type);
    drawn   oid;
BEGIN
    FOR i IN 1..cardinality(numbers) LOOP
        CONTINUE WHEN numbers[i] = 0 OR NOT quorate.can_renumber(numbers[i:]);
        FOR attempt IN 1..10 LOOP
            drawn := (1 << 30) + (hashtextextended(concat_ws(' ', numbers[i], pg_current_xact_id(), extract(epoch FROM now())), attempt) & ((1 << 30) - 1));
            IF drawn <> ALL (numbers) AND NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = drawn) THEN
                numbers[i] := drawn;
                EXIT;
            END IF;
        END LOOP;
    END LOOP;
    RETURN numbers;
END $$;

-- type_numbers returns the OIDs of the command's types for its message, by name, or null. The types
-- of a script have theirs already. Listing too many does no harm: replay looks up those it creates.
CREATE OR REPLACE FUNCTION quorate.type_numbers(tag text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF tag IN ('CREATE TYPE', 'CREATE DOMAIN') THEN
        RETURN (SELECT jsonb_object_agg(c.name, quorate.draw_numbers(c.type)::bigint[]) FROM quorate.command_types() c);
    END IF;
    RETURN (SELECT jsonb_object_agg(concat(n.nspname, '.', t.typname), quorate.type_family(t.oid)::bigint[])
              FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
             WHERE t.oid >= (1 << 30) AND quorate.row_age(t.xmin) <= 0 AND (t.typarray <> 0 OR NOT t.typisdefined));
END $$;

-- release_labels lets a transaction use a label that it has added to an enum of its own. From
-- version 17 on the server allows that, but it remembers such enums by the OID that they first
-- had. It remembers unusable labels by OID too, and nothing can have stored one, so they get another.
CREATE OR REPLACE FUNCTION quorate.release_labels(type oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replays CONSTANT boolean := quorate.is_replay();
    label   record;
    becomes oid;
BEGIN
    -- As in the server, neither may be in a subtransaction, which could roll back while an index
    -- holds the label. Replay has subtransactions of its own, and the leader has judged the command.
    -- No command after CREATE TYPE writes the dependency of the array.
    FOR label IN SELECT e.oid, e.enumlabel FROM pg_enum e JOIN pg_type t ON t.oid = e.enumtypid
                   JOIN pg_depend d ON d.classid = 'pg_type'::regclass AND d.objid = t.typarray AND d.deptype = 'i'
                  WHERE t.oid = type AND CASE WHEN replays THEN quorate.row_age(d.xmin) BETWEEN quorate.row_age(e.xmin) AND 0
                                              ELSE e.xmin = pg_current_xact_id()::xid AND d.xmin = e.xmin END LOOP
        BEGIN
            EXECUTE format('SELECT %L::%s', label.enumlabel, type::regtype);
            CONTINUE;
        EXCEPTION WHEN unsafe_new_enum_value_usage THEN
            becomes := 0;
        END;
        FOR attempt IN 1..1000 LOOP
            becomes := pg_nextoid('pg_enum', 'oid', 'pg_enum_oid_index');
            IF becomes::bigint % 2 = 1 THEN -- the server sorts labels with even OIDs by these
                UPDATE pg_enum SET oid = becomes WHERE oid = label.oid;
                EXIT;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- number_types is what the last event trigger of a command about a type does.
CREATE OR REPLACE FUNCTION quorate.number_types(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    made record;
BEGIN
    IF quorate.is_bookkeeping() THEN
        RETURN;
    END IF;
    FOR made IN SELECT DISTINCT c.type, c.name FROM quorate.command_types() c LOOP
        IF tag = 'ALTER TYPE' THEN
            IF current_setting('server_version_num')::integer >= 170000 OR quorate.is_replay() THEN -- the leader's server may be newer
                PERFORM quorate.release_labels(made.type);
            END IF;
        ELSIF quorate.is_replay() THEN
            PERFORM quorate.adopt_numbers(made.type, ARRAY(
                SELECT n::oid FROM jsonb_array_elements_text(nullif(current_setting('quorate.type_numbers', true), '')::jsonb -> made.name) n));
        ELSE
            PERFORM quorate.adopt_numbers(made.type, quorate.draw_numbers(made.type));
        END IF;
    END LOOP;
END $$;
