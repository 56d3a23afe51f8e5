-- No event says which columns an ALTER TABLE has added or converted, or how. These functions read that from its text.

-- subcommands divides the ALTER TABLE commands of a text at their commas. It returns tokens with one space between them:
-- words in lower case, no constants, no COLUMN, and a quoted name as a quote and its bytes in hexadecimal. So a pattern can rely on
-- spaces. target is the table's name in the same form.
CREATE OR REPLACE FUNCTION quorate.subcommands(statement text) RETURNS TABLE (target text, subcommand text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    bare  text;
    token text;
    words text;
    depth integer;
    parts text[];
BEGIN
    FOR bare IN SELECT s.bare FROM quorate.split(statement) s LOOP
        words := '';
        depth := 0;
        FOR token IN SELECT m[1] FROM regexp_matches(bare COLLATE "C", '(?:"[^"]*")+|[\w$\u0080-\U0010FFFF]+|::|\S', 'g') m LOOP
            depth := depth + CASE WHEN token IN ('(', '[') THEN 1 WHEN token IN (')', ']') THEN -1 ELSE 0 END;
            words := words || CASE WHEN token = ',' AND depth = 0 THEN ' ;' WHEN token LIKE '"%' THEN ' "' || encode(convert_to(token, 'UTF8'), 'hex')
                                   ELSE ' ' || lower(token COLLATE "C") END;
        END LOOP;
        parts := regexp_match(words, '^ alter table (?:if exists )?(?:only )?(?:\( )?(\S+(?: [.] \S+)*)(?: [*)])? (.*)$');
        target := parts[1];
        FOREACH subcommand IN ARRAY coalesce(string_to_array(regexp_replace(parts[2], '((?:^|; )(?:add|alter|drop)) column ', '\1 ', 'g'), ' ; '), '{}') LOOP
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

-- spelled returns such tokens as SQL.
CREATE OR REPLACE FUNCTION quorate.spelled(tokens text) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT string_agg(CASE WHEN t.token LIKE '"%' THEN convert_from(decode(substr(t.token, 2), 'hex'), 'UTF8') ELSE t.token END, ' ' ORDER BY t.place)
              FROM string_to_table(tokens, ' ') WITH ORDINALITY t (token, place));
END $$;

-- name_of returns the name that one token stands for.
CREATE OR REPLACE FUNCTION quorate.name_of(token text) RETURNS name
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN token LIKE '"%' THEN (parse_ident(quorate.spelled(token)))[1] ELSE token END;
END $$;

-- running_alter returns the text of the ALTER TABLE that has begun and not ended; null if it cannot be told. An event trigger
-- must have called its caller. The command's end looks for the text again, so what this search has counted is rolled back.
CREATE OR REPLACE FUNCTION quorate.running_alter() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context   text;
    statement text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    statement := quorate.this_statement('ALTER TABLE', coalesce(substring(context FROM '^(?:[^\n]*\n){4}(.*)$'), ''));
    RAISE SQLSTATE 'QR001';
EXCEPTION WHEN SQLSTATE 'QR001' OR feature_not_supported OR event_trigger_protocol_violated THEN
    RETURN statement;
END $$;

-- before_alter runs with the client's rights before an ALTER TABLE that may change a type or detach a partition. A rewrite
-- leaves no trace of a column's former type, so it notes the types. For that it takes the lock with which the command begins.
CREATE OR REPLACE FUNCTION quorate.before_alter(path text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statement CONSTANT text := quorate.running_alter();
    found     record;
    relation  regclass;
BEGIN
    IF (statement COLLATE "C" ~* 'type|detach') IS NOT TRUE THEN
        RETURN;
    END IF;
    SELECT * INTO found FROM quorate.subcommands(statement) s
     WHERE s.subcommand ~ '^alter \S+ (?:set data )?type |^detach partition (?!.* finalize$)' LIMIT 1;
    relation := quorate.named_relation(quorate.spelled(found.target), path);
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind IN ('r', 'p') AND c.oid >= 16384 AND pg_has_role(c.relowner, 'USAGE')
                      AND has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE')) THEN
        RETURN;
    ELSIF found.subcommand LIKE 'detach %' THEN
        PERFORM quorate.refuse_hashed('DETACH PARTITION', quorate.partitioned_by_oid(relation));
        RETURN;
    END IF;
    EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE', relation);
    PERFORM set_config('quorate.former_types', jsonb_build_object(relation::oid, jsonb_object_agg(a.attname, a.atttypid))::text, true)
       FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped
     HAVING NOT quorate.keeps_snapshot() OR NOT bool_or(quorate.is_replaced(a.xmax));
END $$;
