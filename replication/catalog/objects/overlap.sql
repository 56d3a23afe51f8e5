-- Transactions overlap: between a command and its COMMIT, others commit, and the log has
-- them first. So a command names what it reached here, and not what a region finds that
-- runs it later. DROP … IF EXISTS, which skips what does not exist yet, is in ddl_end.
-- The privileges of new objects are in privileges.sql.

-- named_grant returns a GRANT or REVOKE … ON ALL … IN SCHEMA with the names of the
-- objects, null if there are none, and other commands as they are.
CREATE OR REPLACE FUNCTION quorate.named_grant(statement text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The parts are: everything up to ON, the kind of object, the schemas, and everything
    -- from TO or FROM on.
    parts   text[] := (SELECT regexp_match(s.bare, '^(.*?\mon\M)\s+all\s+(table|sequence|function|procedure|routine)s\s+in\s+schema\M((?:"[^"]*"|[^"])*?)(\m(?:to|from)\M.*)$', 'i')
                         FROM quorate.split(statement) s LIMIT 1);
    kind    text := lower(parts[2]);
    schemas oid[] := ARRAY(SELECT to_regnamespace(m[1])::oid FROM regexp_matches(parts[3], '((?:"[^"]*")+|[^",\s]+)', 'g') m);
    names   text;
BEGIN
    IF parts IS NULL OR array_position(schemas, NULL) IS NOT NULL THEN
        RETURN statement;
    ELSIF kind IN ('table', 'sequence') THEN
        SELECT string_agg(c.oid::regclass::text, ', ' ORDER BY c.oid) INTO names FROM pg_class c
         WHERE c.relnamespace = ANY (schemas) AND c.relkind = ANY (CASE kind WHEN 'table' THEN '{r,p,v,m,f}'::"char"[] ELSE '{S}' END);
    ELSE
        SELECT string_agg(p.oid::regprocedure::text, ', ' ORDER BY p.oid) INTO names FROM pg_proc p
         WHERE p.pronamespace = ANY (schemas) AND (kind = 'routine' OR (p.prokind = 'p') = (kind = 'procedure'));
    END IF;
    RETURN parts[1] || ' ' || kind || ' ' || names || ' ' || parts[4];
END $$;

-- take_names makes the indexes and sequences of a command that replay has just run, and the names
-- of constraints, what they are on the leader, as quorate.made tells. The server chose names that
-- were free there, and LIKE copied the indexes that the other table had.
CREATE OR REPLACE FUNCTION quorate.take_names() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    told jsonb := current_setting('quorate.made');
    item record;
BEGIN
    PERFORM set_config('quorate.made', '', true); -- further commands may follow this one
    FOR item IN
        WITH told AS (
            SELECT t.type, t.identity, row_number() OVER (PARTITION BY t.type ORDER BY t.place) AS n, count(*) OVER (PARTITION BY t.type) AS size
              FROM (SELECT e->>'type' AS type, e->>'identity' AS identity, min(o) AS place FROM jsonb_array_elements(told) WITH ORDINALITY j (e, o) GROUP BY 1, 2) t),
        made AS (
            SELECT m.type, m.id, row_number() OVER (PARTITION BY m.type ORDER BY m.place) AS n, count(*) OVER (PARTITION BY m.type) AS size
              FROM (SELECT c.object_type AS type, c.objid AS id, min(c.ordinality) AS place
                      FROM pg_event_trigger_ddl_commands() WITH ORDINALITY c WHERE c.object_type IN ('index', 'sequence') GROUP BY 1, 2) m)
        SELECT m.type, m.id::regclass AS relation, t.identity, k.conname, k.conrelid::regclass AS of
          FROM made m LEFT JOIN told t USING (type, n) LEFT JOIN pg_constraint k ON k.conindid = m.id AND k.conrelid = (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = m.id)
         WHERE m.size >= (SELECT coalesce(max(o.size), 0) FROM told o WHERE o.type = m.type) ORDER BY m.n
    LOOP
        IF item.identity IS NULL AND item.type = 'index' THEN
            EXECUTE CASE WHEN item.conname IS NULL THEN format('DROP INDEX %s', item.relation) ELSE format('ALTER TABLE %s DROP CONSTRAINT %I', item.of, item.conname) END;
        ELSIF item.identity <> item.relation::text AND to_regclass(item.identity) IS NULL THEN
            EXECUTE format('ALTER %s %s RENAME TO %I', item.type, item.relation, (parse_ident(item.identity))[2]);
        END IF;
    END LOOP;
    FOR item IN
        -- The highest number first, because the next lower one may take its name.
        WITH told AS (
            SELECT e->>'identity' AS identity, e->>'definition' AS definition, row_number() OVER (PARTITION BY e->>'definition' ORDER BY length(e->>'identity') DESC, e->>'identity' DESC) AS n
              FROM jsonb_array_elements(told) e WHERE e->>'type' = 'constraint'),
        made AS (
            SELECT k.conrelid, k.conname, pg_get_constraintdef(k.oid) AS definition, row_number() OVER (PARTITION BY pg_get_constraintdef(k.oid) ORDER BY length(k.conname) DESC, k.conname DESC) AS n
              FROM pg_constraint k WHERE k.contype IN ('c', 'f', 'n') AND k.coninhcount = 0
               AND k.conrelid IN (SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'table'))
        SELECT m.conrelid, m.conname, t.identity FROM made m JOIN told t USING (definition, n)
         WHERE m.conname <> t.identity ORDER BY length(t.identity) DESC, t.identity DESC
    LOOP
        IF NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = item.conrelid AND k.conname = item.identity) THEN
            EXECUTE format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I', item.conrelid::regclass, item.conname, item.identity);
        END IF;
    END LOOP;
END $$;

-- lock_object keeps an object from being dropped before this transaction ends, and fails if another
-- transaction has dropped it. pg_get_object_address takes the lock.
CREATE OR REPLACE FUNCTION quorate.lock_object(class oid, object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known record := pg_identify_object_as_address(class, object, 0);
BEGIN
    IF known.type = 'operator' AND cardinality(known.object_args) = 1 THEN
        RETURN; -- the server cannot look up a prefix operator by its address
    END IF;
    IF known.type = 'sequence' AND known.object_names IS NOT NULL THEN -- that function releases the lock on a relation
        EXECUTE format('SELECT FROM %I.%I WHERE false', VARIADIC known.object_names);
    END IF;
    IF known.object_names IS NULL OR (pg_get_object_address(known.type, known.object_names, known.object_args)).objid <> object THEN
        PERFORM quorate.refuse_overtaken();
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_overtaken() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE serialization_failure USING MESSAGE = 'could not serialize access: an object of this command was renamed or dropped meanwhile',
        HINT = 'The transaction might succeed if retried.';
END $$;

-- lock_objects locks what a command has altered, and the objects on which its result depends. The server
-- does that for relations only. It lets another transaction drop a type, a function or a schema meanwhile
-- and commit first, and then no other region could repeat the command.
CREATE OR REPLACE FUNCTION quorate.lock_objects(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    classes CONSTANT oid[] := '{pg_type,pg_proc,pg_namespace,pg_collation,pg_operator,pg_opclass,pg_opfamily,pg_ts_config,pg_ts_dict,pg_ts_parser,
        pg_ts_template,pg_foreign_server,pg_foreign_data_wrapper,pg_language,pg_am}'::regclass[];
    made  record;
    used  record;
    named record;
BEGIN
    FOR made IN SELECT DISTINCT c.classid, c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.objid IS NOT NULL LOOP
        IF tag LIKE 'ALTER %' AND made.classid = ANY (classes) THEN
            PERFORM quorate.lock_object(made.classid, made.objid);
            IF made.classid = 'pg_type'::regclass THEN -- whose renaming takes no lock on the object
                SELECT t.typname, t.typnamespace INTO named FROM pg_type t WHERE t.oid = made.objid;
                IF FOUND THEN
                    PERFORM FROM pg_type t WHERE t.oid = made.objid AND t.typname = named.typname AND t.typnamespace = named.typnamespace FOR KEY SHARE;
                    IF NOT FOUND THEN
                        PERFORM quorate.refuse_overtaken();
                    END IF;
                END IF;
            END IF;
        END IF;
        -- The server sees older dependencies when it drops an object. But only the lock on a schema
        -- makes its renaming wait, see await_ddl; for a relation the server takes the locks that do.
        FOR used IN
            SELECT d.refclassid, d.refobjid FROM pg_depend d
             WHERE d.classid = made.classid AND d.objid = made.objid AND d.refclassid = ANY (classes)
               AND CASE WHEN d.refclassid = 'pg_namespace'::regclass THEN made.classid <> 'pg_class'::regclass ELSE age(d.xmin) <= 0 END
            UNION
            -- Its new parts: defaults, constraints, the rule of a view, the attributes of a type.
            SELECT d.refclassid, d.refobjid FROM pg_depend part JOIN pg_depend d ON d.classid = part.classid AND d.objid = part.objid
             WHERE part.refclassid = made.classid AND part.refobjid = made.objid AND part.deptype IN ('a', 'i') AND age(d.xmin) <= 0
               AND d.refclassid <> 'pg_namespace'::regclass AND d.deptype = 'n' AND d.classid <> 'pg_trigger'::regclass
               AND (d.refclassid = ANY (classes) OR d.classid = 'pg_attrdef'::regclass AND d.refclassid = 'pg_class'::regclass) -- nextval('name') takes no lock
            ORDER BY 1, 2
        LOOP
            PERFORM quorate.lock_object(used.refclassid, used.refobjid);
        END LOOP;
    END LOOP;
    IF tag = 'ALTER DEFAULT PRIVILEGES' THEN -- which reports no object
        PERFORM quorate.lock_object('pg_namespace'::regclass, a.defaclnamespace) FROM pg_default_acl a WHERE a.defaclnamespace <> 0 AND age(a.xmin) <= 0;
    END IF;
END $$;
REVOKE ALL ON FUNCTION quorate.named_grant(text), quorate.take_names(), quorate.lock_object, quorate.refuse_overtaken, quorate.lock_objects FROM PUBLIC;
