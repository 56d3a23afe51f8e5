-- PostgreSQL does not say what a command has read. But a command finds nearly everything by name, so its words are an upper bound.
-- They also cover names that no object has yet. The functions here turn a command into the keys that overlap.sql compares.
--
-- The key of a name is "schema.name", or the name alone if the object has no schema. A command writes it when it creates, renames or
-- drops the object, or alters an object that is no relation. The server locks a relation for most of its users, so other changes of a
-- relation write narrower keys, which only the remaining commands read:
--
--   key                            written by                                  read by
--   the columns of X               a change of its columns                     what depends on X or its row type, %TYPE, column grants
--   the parts of X                 its indexes, comments and statistics        LIKE … INCLUDING
--   the dependents of X            what newly depends on X                     DROP, ALTER of a type or a schema, ALL … IN SCHEMA
--   the uses of type X             what newly has that type in it              DROP, a change of the type or of its columns
--   the privileges on X            REVOKE, grant options, a new owner          column grants
--   the column privileges on X     column grants                               REVOKE, grant options, a new owner
--   the default privileges of R.S  ALTER DEFAULT PRIVILEGES, DROP OWNED        what role R creates in schema S
--   the access to S (GRANT)        GRANT USAGE to PUBLIC; likewise REVOKE      commands with S in search_path
--   the access to S (GRANT) of R   the same for role R, or a group of R        those of role R
--   the names in values of type T  a renaming, for T such as regclass          what sends rows with such values
--   the rows of relation OID       REFRESH … CONCURRENTLY                      the same, if it keeps its snapshot
--   the free names like X          what frees a name that the server chooses   what has got such a name with a number
--   any cast                       a new cast                                  CREATE EXTENSION, whose words are in its script
--   all lookups                    what needs no name: see cast_keys           every command
--   the schema                     every command                               ALTER EXTENSION, whose script may do anything
--
-- Two grants on the same row of a catalog need no key, because the server refuses one of them.
-- The functions run with the search_path and the rights of their callers in ddl.sql and ddl_end.sql. Every command pays for them.
-- To start a query costs in proportion to its plan, so they prefer expressions and several small queries.

-- object_kind sorts the types of objects. A part goes by the name of its table, and a nameless object is found without a name.
CREATE OR REPLACE FUNCTION quorate.object_kind(type text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN type IN ('table', 'view', 'materialized view', 'foreign table', 'index', 'sequence') THEN 'relation'
                WHEN type LIKE '% column' THEN 'column'
                WHEN type IN ('trigger', 'rule', 'policy', 'table constraint', 'default value', 'publication relation', 'publication namespace',
                              'user mapping', 'large object', 'default acl') THEN 'part'
                WHEN type IN ('cast', 'transform', 'operator class', 'operator family') OR type LIKE '% of access method' THEN 'nameless'
                ELSE 'other' END
$$;

-- object_name returns the schema and the name in an object's address. An array goes by its element.
CREATE OR REPLACE FUNCTION quorate.object_name(type text, names text[]) RETURNS text[]
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN type IN ('type', 'domain constraint') THEN pg_catalog.parse_ident(names[1], false)
                WHEN type IN ('operator class', 'operator family') THEN names[2:3] ELSE names[1:2] END
$$;

-- tokens_of returns the names in a text, each with its qualifiers, and the punctuation that the functions below look for.
CREATE OR REPLACE FUNCTION quorate.tokens_of(statement text) RETURNS text[]
LANGUAGE plpgsql STABLE AS $tokens$
DECLARE
    word CONSTANT text := '(?:"(?:[^"]|"")+"|[^\x01-\x40\x5B-\x5E\x60\x7B-\x7F][^\x01-\x23\x25-\x2F\x3A-\x40\x5B-\x5E\x60\x7B-\x7F]*)';
BEGIN
    IF statement LIKE ANY ('{%''%,%$%,%/%,%--%}') THEN
        statement := quorate.bare(statement);
    END IF;
    RETURN ARRAY(SELECT m[1] FROM regexp_matches(statement, word || '(?:[ \t\n\r\f]*\.[ \t\n\r\f]*' || word || ')*|[(),%]', 'g') m);
END $tokens$;

-- view_tokens returns those tokens of a view for which its dependencies do not answer. The server records all that a view uses, except
-- its own objects, the functions that it has not chosen, and the type of a cast that changes nothing. Other words may be names of columns
-- or of WITH queries. Where the search_path names pg_catalog, any of them may be hidden.
CREATE OR REPLACE FUNCTION quorate.view_tokens(statement text, search_path text) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
DECLARE
    tokens CONSTANT text[] := quorate.tokens_of(replace(quorate.bare(statement), '::', ' % '));
BEGIN
    IF search_path ~* ',.*pg_catalog' COLLATE "C" OR array_to_string(tokens, ',') ~ ' % ' THEN -- or a name in quotes has two colons
        RETURN quorate.tokens_of(statement);
    END IF;
    RETURN ARRAY(SELECT t.token FROM (
        SELECT u.token, lower(lag(u.token COLLATE "C") OVER w) AS before, lower(lead(u.token COLLATE "C") OVER w) AS after FROM unnest(tokens) WITH ORDINALITY u (token, place) WINDOW w AS (ORDER BY u.place)) t
         WHERE t.token NOT IN ('(', ')', ',', '%') AND (t.after = '(' OR t.before = '%' OR t.before = 'as' AND t.after IN (')', 'array')));
END $$;

-- place_after returns the position after the first occurrence of a phrase among words in lower case, or null.
CREATE OR REPLACE FUNCTION quorate.place_after(words text[], VARIADIC phrase text[]) RETURNS integer
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    place integer;
BEGIN
    FOREACH place IN ARRAY coalesce(array_positions(words, phrase[1]), '{}') LOOP
        IF words[place:place + cardinality(phrase) - 1] = phrase THEN
            RETURN place + cardinality(phrase);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- list_at returns the unqualified names of the list that begins at a position, if there is one.
CREATE OR REPLACE FUNCTION quorate.list_at(tokens text[], place integer) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    names text[] := '{}';
BEGIN
    WHILE tokens[place] NOT IN ('(', ')', ',', '%') LOOP
        names := names || (parse_ident(tokens[place]))[1]::name::text;
        place := CASE tokens[place + 1] WHEN ',' THEN place + 2 END;
    END LOOP;
    RETURN names;
END $$;

-- lookups returns the keys of all objects that tokens may mean. In a.b, a may be a schema, a table or the database.
CREATE OR REPLACE FUNCTION quorate.lookups(tokens text[], path text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN array_remove(ARRAY(
        SELECT concat(unnest(array_prepend(NULL, path)) || '.', (parse_ident(t))[1]::name) FROM unnest(tokens) t WHERE t NOT IN ('(', ')', ',', '%')
        UNION ALL
        SELECT unnest(ARRAY[n.parts[1] || '.' || n.parts[2], n.parts[2] || '.' || n.parts[3], CASE WHEN n.parts[1] = current_database() THEN n.parts[2]::text END])
          FROM (SELECT parse_ident(t)::name[] FROM unnest(tokens) t WHERE strpos(t, '.') > 0 OFFSET 0) n (parts)), NULL);
END $$;

-- keys_of puts a description before each name.
CREATE OR REPLACE FUNCTION quorate.keys_of(description text, names text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN ARRAY(SELECT description || ' ' || n FROM unnest(names) n); END $$;

-- free_name_key returns the key of a name that the server may have chosen, without its number, and null for other names.
CREATE OR REPLACE FUNCTION quorate.free_name_key(schema text, name text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT 'the free names like ' || schema || '.' || pg_catalog.substring(name, '^(.*_(?:pkey|key|idx|excl|seq|check|fkey|not_null))\d*$')
$$;

-- begin_footprint notes the snapshot before a command. The lock on a schema makes the session discard what it has cached of the
-- catalogs from before that snapshot. A command with CONCURRENTLY loses the note with its first transaction.
CREATE OR REPLACE FUNCTION quorate.begin_footprint() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('quorate.began', quorate.catalog_snapshot()::text, true), pg_get_object_address('schema', '{pg_catalog}', '{}');
END $$;

-- note_dropped_keys notes the keys of dropped objects for note_footprint.
CREATE OR REPLACE FUNCTION quorate.note_dropped_keys() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    keys jsonb;
BEGIN
    IF quorate.is_replay() THEN
        RETURN;
    END IF;
    SELECT jsonb_object_agg(g.use, g.keys) INTO keys FROM (
        SELECT k.use, jsonb_agg(DISTINCT k.key)
          FROM (SELECT d.object_type AS type, quorate.object_kind(d.object_type) AS kind, d.original, d.address_names AS names,
                       array_to_string(quorate.object_name(d.object_type, d.address_names), '.') AS name
                  FROM pg_event_trigger_dropped_objects() d WHERE NOT d.is_temporary OFFSET 0) o,
               LATERAL (VALUES
                   ('writes', o.name, o.kind IN ('relation', 'other') OR o.type = 'composite type column'),
                   ('writes', o.names[1], o.type = 'operator'),
                   ('writes', 'all lookups', o.kind = 'nameless' AND o.original OR o.names[1] = 'pg_catalog' AND o.kind = 'other'),
                   ('writes', 'the columns of ' || o.name, o.kind = 'column'),
                   ('writes', 'the parts of any table', o.type = 'statistics object' AND o.original),
                   ('writes', 'the default privileges of ' || o.name, o.type = 'default acl'),
                   ('writes', quorate.free_name_key(o.names[1], o.names[cardinality(o.names)]), o.kind IN ('relation', 'part')),
                   ('reads', 'the dependents of ' || o.name, o.kind NOT IN ('part', 'column')),
                   ('reads', 'the uses of type ' || o.name, o.type = 'type'),
                   ('locked', o.name, o.kind IN ('relation', 'part', 'column')),
                   ('locked', 'the dependents of ' || o.name, o.kind = 'relation' AND o.type <> 'sequence')) k (use, key, applies)
         WHERE k.applies AND k.key IS NOT NULL GROUP BY k.use) g (use, keys);
    PERFORM set_config('quorate.dropped_keys', coalesce(keys::text, ''), true);
END $$;

-- object_number puts the OIDs of a catalog and of an object into one number, so that an array can list objects. class_of and
-- id_of take it apart.
CREATE OR REPLACE FUNCTION quorate.object_number(class oid, id oid) RETURNS bigint
LANGUAGE sql IMMUTABLE RETURN class::bigint << 32 | id::bigint;
CREATE OR REPLACE FUNCTION quorate.class_of(object bigint) RETURNS oid LANGUAGE sql IMMUTABLE RETURN (object >> 32)::oid;
CREATE OR REPLACE FUNCTION quorate.id_of(object bigint) RETURNS oid LANGUAGE sql IMMUTABLE RETURN (object & 4294967295)::oid;

-- changed_objects lists what a command has created or changed. The server does not report the members of a new extension.
CREATE OR REPLACE FUNCTION quorate.changed_objects(tag text) RETURNS bigint[]
LANGUAGE plpgsql STABLE AS $$
DECLARE
    reported CONSTANT bigint[] := ARRAY(
        SELECT quorate.object_number(c.classid, c.objid) FROM pg_event_trigger_ddl_commands() c WHERE c.objid IS NOT NULL AND c.schema_name IS DISTINCT FROM 'pg_temp');
BEGIN
    IF tag <> 'CREATE EXTENSION' THEN
        RETURN reported;
    END IF;
    RETURN ARRAY(
        SELECT unnest(reported)
        UNION
        SELECT quorate.object_number(m.classid, m.objid) FROM pg_extension e, LATERAL (
            SELECT e.tableoid, e.oid UNION ALL
            SELECT d.classid, d.objid FROM pg_depend d WHERE d.refclassid = e.tableoid AND d.refobjid = e.oid AND d.deptype = 'e') m (classid, objid)
         WHERE quorate.row_age(e.xmin) <= 0);
END $$;

-- new_dependencies follows what this transaction has written to pg_depend, from some objects to their parts. used lists what any of
-- these newly depends on. numbered has the keys of parts whose name the server may have given a number.
CREATE OR REPLACE FUNCTION quorate.new_dependencies(tag text, objects bigint[], OUT used bigint[], OUT numbered text[])
LANGUAGE plpgsql AS $$
DECLARE
    own     CONSTANT xid := pg_current_xact_id()::xid;
    visited integer := 0;
    class   oid;
    id      oid;
    parts   bigint[];
    needs   bigint[];
    object  bigint;
    address record;
    name    text;
BEGIN
    used := '{}';
    WHILE visited < cardinality(objects) LOOP
        visited := visited + 1;
        class := quorate.class_of(objects[visited]);
        id := quorate.id_of(objects[visited]);
        SELECT ARRAY(SELECT quorate.object_number(d.classid, d.objid) FROM pg_depend d
                      WHERE d.refclassid = class AND d.refobjid = id AND d.deptype IN ('a', 'i', 'P')
                        AND CASE WHEN d.xmin = own THEN true WHEN age(d.xmin) < 0 THEN quorate.is_own(d.xmin) END),
               ARRAY(SELECT quorate.object_number(d.refclassid, d.refobjid) FROM pg_depend d
                      WHERE d.classid = class AND d.objid = id AND d.deptype IN ('n', 'a', 'x') AND d.refobjid <> 'quorate_fence.fence()'::regprocedure
                        AND CASE WHEN d.xmin = own THEN true WHEN age(d.xmin) < 0 THEN quorate.is_own(d.xmin) END)
          INTO parts, needs;
        FOREACH object IN ARRAY needs LOOP
            CONTINUE WHEN object = ANY (used);
            used := used || object;
        END LOOP;
        FOREACH object IN ARRAY parts LOOP
            IF quorate.class_of(object) IN ('pg_class'::regclass, 'pg_constraint'::regclass) THEN
                address := pg_identify_object_as_address(quorate.class_of(object), quorate.id_of(object), 0);
                CONTINUE WHEN address.type IN ('table', 'foreign table', 'toast table');
                name := address.object_names[cardinality(address.object_names)];
                IF tag <> 'CREATE TABLE' AND right(name, 1) COLLATE "C" BETWEEN '0' AND '9' THEN -- take_names corrects the other chosen names
                    numbered := numbered || quorate.free_name_key(address.object_names[1], name);
                END IF;
            END IF;
            CONTINUE WHEN object = ANY (objects);
            objects := objects || object;
        END LOOP;
    END LOOP;
END $$;

-- keys_of_dependencies returns the keys of what the command's objects and their parts newly depend on. That finds the names in string
-- constants, too. A type counts with all types within it, because values have their names and labels.
CREATE OR REPLACE FUNCTION quorate.keys_of_dependencies(tag text, objects bigint[], path text[], OUT reads text[], OUT locked text[], OUT writes text[])
LANGUAGE plpgsql AS $$
DECLARE
    made    record;
    used    bigint[];
    visited integer := 0;
    id      oid;
    address record;
    parts   text[]; -- of the name
    name    text;
    schema  text;
BEGIN
    made := quorate.new_dependencies(tag, objects);
    used := made.used;
    locked := made.numbered;
    WHILE visited < cardinality(used) LOOP
        visited := visited + 1;
        id := quorate.id_of(used[visited]);
        address := pg_identify_object_as_address(quorate.class_of(used[visited]), id, 0);
        IF address.object_names IS NULL THEN
            PERFORM quorate.refuse_overlapping(tag, 'an object that the command uses');
        END IF;
        parts := quorate.object_name(address.type, address.object_names);
        name := array_to_string(parts, '.');
        reads := reads || ARRAY[name, parts[1]];
        IF address.type = 'type' THEN
            reads := reads || ('the columns of ' || name);
            writes := writes || ('the uses of type ' || name);
            used := used || ARRAY(
                SELECT DISTINCT quorate.object_number(w.refclassid, w.refobjid) FROM (
                    SELECT d.refclassid, d.refobjid FROM pg_depend d WHERE d.classid = 'pg_type'::regclass AND d.objid = id
                    UNION ALL
                    SELECT d.refclassid, d.refobjid FROM pg_depend d
                     WHERE d.classid = 'pg_class'::regclass AND d.objid = (SELECT t.typrelid FROM pg_type t WHERE t.oid = id LIMIT 1) OFFSET 0) w
                 WHERE w.refclassid = 'pg_type'::regclass AND quorate.object_number(w.refclassid, w.refobjid) <> ALL (used));
        ELSE
            writes := writes || ('the dependents of ' || name);
            IF quorate.object_kind(address.type) = 'relation' THEN
                locked := locked || ('the columns of ' || name);
            END IF;
        END IF;
        CONTINUE WHEN parts[2] IS NULL;
        FOREACH schema IN ARRAY path LOOP -- another schema may hide it
            reads := reads || (schema || '.' || parts[2]);
        END LOOP;
    END LOOP;
END $$;

-- altered_name returns the token with which an ALTER command names its object.
CREATE OR REPLACE FUNCTION quorate.altered_name(tag text, tokens text[], words text[], OUT place integer, OUT parts name[])
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    place := cardinality(string_to_array(tag, ' ')) + CASE words[2] WHEN 'procedural' THEN 2 ELSE 1 END;
    IF words[place:place + 1] = '{if,exists}' THEN
        place := place + 2;
    END IF;
    WHILE words[place] IN ('only', '(') LOOP
        place := place + 1;
    END LOOP;
    parts := CASE WHEN words[place] NOT IN (')', ',', '%') THEN parse_ident(tokens[place]) END;
END $$;

-- former_names returns the keys of the names that an ALTER command has taken from an object, and from what has moved with it.
CREATE OR REPLACE FUNCTION quorate.former_names(object oid, present text[], named name[], words text[], path text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
DECLARE
    last CONSTANT integer := cardinality(named);
BEGIN
    IF quorate.place_after(words, 'rename', 'to') IS NOT NULL THEN
        RETURN ARRAY[array_to_string(present[:cardinality(present) - 1] || named[last]::text, '.')];
    ELSIF quorate.place_after(words, 'set', 'schema') IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN ARRAY(
        SELECT s || '.' || n FROM unnest(CASE last WHEN 1 THEN path ELSE ARRAY[named[last - 1]::text] END) s,
               unnest(named[last] || ARRAY(SELECT c.relname FROM pg_class c WHERE c.relkind IN ('i', 'I', 'S') AND c.oid = ANY (ARRAY(
                   SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = object UNION ALL
                   SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = object)))) n);
END $$;

-- cast_keys returns the keys of a new cast. It can change only commands that meet one of its types, and these name the type, or
-- something that is built on it. An operator has no word, so its schema counts. The cast reads these names too, because it would miss
-- a later one. A transaction that keeps its snapshot can see all of that only for a type of its own.
CREATE OR REPLACE FUNCTION quorate.cast_keys(made oid, OUT reads text[], OUT writes text[])
LANGUAGE plpgsql AS $$
DECLARE
    type CONSTANT oid := (SELECT greatest(c.castsource, c.casttarget) FROM pg_cast c WHERE c.oid = made);
BEGIN
    IF type < 16384 OR quorate.keeps_snapshot() AND NOT EXISTS (
            SELECT FROM pg_type t JOIN pg_depend d ON d.classid = t.tableoid AND d.objid = t.typarray AND d.deptype = 'i' -- which is as old as the type
             WHERE t.oid = type AND CASE WHEN age(d.xmin) <= 0 THEN quorate.is_own(d.xmin) END) THEN
        writes := '{all lookups}';
        RETURN;
    END IF;
    WITH RECURSIVE users (class, id) AS (
        SELECT 'pg_type'::regclass::oid, unnest(ARRAY[t.oid, nullif(t.typelem, 0)]) FROM pg_type t WHERE t.oid = type
        UNION
        SELECT n.class, n.id FROM users u, LATERAL (
            SELECT d.classid, d.objid FROM pg_depend d WHERE d.refclassid = u.class AND d.refobjid = u.id
               AND d.classid IN ('pg_type'::regclass, 'pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)
            UNION ALL SELECT 'pg_type'::regclass::oid, c.reltype FROM pg_class c WHERE u.class = 'pg_class'::regclass AND c.oid = u.id AND c.reltype <> 0 OFFSET 0) n (class, id))
    SELECT array_agg(DISTINCT 'the uses of type ' || k.name) FILTER (WHERE a.type = 'type') || array_agg(DISTINCT k.name),
           array_agg(DISTINCT CASE WHEN n.parts[1] = 'pg_catalog' THEN 'all lookups' WHEN a.type = 'operator' THEN n.parts[1] ELSE k.name END) || 'any cast'::text
      INTO reads, writes
      FROM users u, pg_identify_object_as_address(u.class, u.id, 0) a, quorate.object_name(a.type, a.object_names) n (parts), array_to_string(n.parts, '.') k (name)
     WHERE n.parts[1] <> 'pg_toast';
END $$;

-- keys_of_objects returns the keys of the objects that a command has created or changed.
CREATE OR REPLACE FUNCTION quorate.keys_of_objects(tag text, role text, objects bigint[], tokens text[], words text[], path text[],
    OUT reads text[], OUT locked text[], OUT writes text[])
LANGUAGE plpgsql AS $$
DECLARE
    creates CONSTANT boolean := tag LIKE 'CREATE %' OR tag IN ('SELECT INTO', 'IMPORT FOREIGN SCHEMA');
    alters  boolean := tag LIKE 'ALTER %';
    target  record;
    object  bigint;
    item    record; -- its address
    kind    text;
    parts   text[]; -- of its name
    name    text;
    names   text[]; -- the present one, and former ones
BEGIN
    IF alters THEN
        target := quorate.altered_name(tag, tokens, words);
        -- A further label or table changes nothing for a command that has done without it.
        alters := NOT coalesce(words[target.place + 1] = 'add' AND (tag = 'ALTER PUBLICATION' OR tag = 'ALTER TYPE' AND words[target.place + 2] = 'value'), false);
        IF alters AND tag = 'ALTER PUBLICATION' THEN -- which may report only its tables
            reads := ARRAY['the dependents of ' || target.parts[1]];
            writes := target.parts[:1];
        ELSIF tag IN ('ALTER EXTENSION', 'ALTER OPERATOR') THEN
            reads := CASE tag WHEN 'ALTER EXTENSION' THEN '{the schema}'::text[] END;
            writes := '{all lookups}';
        END IF;
    ELSIF tag = 'CREATE EXTENSION' THEN
        reads := '{any cast}';
    END IF;
    FOREACH object IN ARRAY objects LOOP
        item := pg_identify_object_as_address(quorate.class_of(object), quorate.id_of(object), 0);
        CONTINUE WHEN item.object_names IS NULL;
        kind := quorate.object_kind(item.type);
        parts := quorate.object_name(item.type, item.object_names);
        name := array_to_string(parts, '.');
        names := ARRAY[name];
        reads := reads || ARRAY[name, parts[1]];
        IF kind IN ('relation', 'part') THEN
            locked := locked || name;
        END IF;
        IF alters AND kind <> 'part' THEN
            names := names || quorate.former_names(quorate.id_of(object), parts, target.parts, words, path);
        END IF;

        IF creates AND kind IN ('relation', 'other') OR alters AND (kind = 'other' OR cardinality(names) > 1) THEN
            writes := writes || names || CASE item.type WHEN 'operator' THEN parts[1] END;
        END IF;
        IF tag = 'CREATE CAST' THEN
            SELECT keys_of_objects.reads || k.reads, keys_of_objects.writes || k.writes INTO reads, writes FROM quorate.cast_keys(quorate.id_of(object)) k;
        ELSIF (creates OR alters) AND tag <> 'CREATE EXTENSION' AND (kind = 'nameless' OR parts[1] = 'pg_catalog') THEN
            writes := writes || 'all lookups'::text;
        END IF;
        IF tag IN ('CREATE TABLE', 'CREATE SEQUENCE', 'CREATE VIEW', 'CREATE FUNCTION') THEN -- whose objects belong to the caller
            reads := reads || ARRAY['the default privileges of ' || role, 'the default privileges of ' || role || '.' || parts[1]];
        ELSIF creates AND item.type <> 'index' OR tag = 'ALTER TABLE' AND item.type = 'sequence' THEN
            reads := reads || ARRAY(SELECT 'the default privileges of ' || pg_get_userbyid(a.owner) || s
                                      FROM quorate.new_acl(quorate.class_of(object), quorate.id_of(object)) a, unnest(ARRAY['', '.' || parts[1]]) s);
        END IF;

        IF alters AND item.type IN ('type', 'composite type', 'schema') THEN
            reads := reads || quorate.keys_of('the dependents of', names) || quorate.keys_of('the uses of type', names);
        ELSIF alters AND kind IN ('relation', 'part') THEN
            IF kind = 'relation' AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = quorate.id_of(object) AND CASE WHEN age(a.xmin) <= 0 THEN quorate.is_own(a.xmin) END) THEN
                reads := reads || ('the uses of type ' || name);
                writes := writes || ('the columns of ' || name);
            END IF;
            IF quorate.place_after(words, 'owner', 'to') IS NOT NULL THEN
                reads := reads || ('the column privileges on ' || name);
                writes := writes || ('the privileges on ' || name);
            END IF;
            IF cardinality(names) > 1 OR 'rename' = ANY (words) THEN
                writes := writes || ARRAY(SELECT quorate.free_name_key(split_part(k, '.', 1), split_part(k, '.', 2))
                                            FROM unnest(names || quorate.lookups(tokens, parts[:1])) k);
            END IF;
        END IF;

        IF tag = 'COMMENT' THEN
            writes := writes || ('the parts of ' || name);
        END IF;
        IF item.type IN ('index', 'sequence', 'statistics object') AND tag NOT IN ('CREATE TABLE', 'ALTER TABLE') THEN
            writes := writes || ARRAY(
                SELECT 'the parts of ' || array_to_string((pg_identify_object_as_address('pg_class'::regclass, t.oid, 0)).object_names, '.')
                  FROM (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = quorate.id_of(object) AND item.type = 'index' UNION ALL
                        SELECT d.refobjid FROM pg_depend d
                         WHERE d.classid = quorate.class_of(object) AND d.objid = quorate.id_of(object) AND d.refclassid = 'pg_class'::regclass) t (oid));
        END IF;
    END LOOP;
END $$;

-- access_keys returns the keys of a GRANT or REVOKE of USAGE on schemas: one for each role whose search_path it may have changed.
-- grantees is null if the command may concern any role.
CREATE OR REPLACE FUNCTION quorate.access_keys(tag text, schemas text[], grantees text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF coalesce(grantees, '{}') = '{}' OR EXISTS (SELECT FROM unnest(grantees) g
            WHERE g IN ('current_role', 'current_user', 'session_user', 'group') OR to_regrole(quote_ident(g)) IS NULL) THEN
        RETURN ARRAY(SELECT format('the access to %s (%s)', s, tag) FROM unnest(schemas) s);
    END IF;
    RETURN ARRAY(
        SELECT format('the access to %s (%s) of %s', s, tag, r.rolname) FROM pg_roles r, unnest(schemas) s
         WHERE NOT r.rolsuper AND EXISTS (SELECT FROM unnest(grantees) g WHERE pg_has_role(r.oid, to_regrole(quote_ident(g))::oid, 'MEMBER'))
           AND (tag = 'GRANT' OR NOT has_schema_privilege(r.oid, to_regnamespace(quote_ident(s))::oid, 'USAGE')));
END $$;

-- grant_keys returns the keys of a GRANT or REVOKE, for which the server reports no object.
CREATE OR REPLACE FUNCTION quorate.grant_keys(tag text, role text, tokens text[], words text[], path text[], OUT reads text[], OUT locked text[], OUT writes text[])
LANGUAGE plpgsql STABLE AS $$
DECLARE
    first      CONSTANT integer := quorate.place_after(words, 'on');
    last       CONSTANT integer := least(array_position(words, 'to', first), array_position(words, 'from', first)) - 1;
    privileges CONSTANT text := regexp_replace(array_to_string(words[2:first - 2], ' '), '"[^"]*"', 'name', 'g');
    targets    text[]; -- relations, or schemas
    scopes     text[]; -- those and what contains them
    columns    text[];
BEGIN
    IF words[first] = 'schema' AND first < last AND privileges ~ '\m(?:usage|all|name)\M' THEN
        -- An old snapshot may not show all roles.
        writes := quorate.access_keys(tag, quorate.list_at(tokens, first + 1),
            CASE WHEN NOT quorate.keeps_snapshot() AND 'cascade' <> ALL (words) THEN quorate.list_at(tokens, last + 2) END);
    END IF;
    IF words[first] = 'all' THEN
        targets := quorate.list_at(tokens, quorate.place_after(words, 'in', 'schema'));
        scopes := targets;
        reads := quorate.keys_of('the dependents of', targets);
    ELSIF first = last OR words[first] NOT IN ('function', 'procedure', 'routine', 'type', 'domain', 'schema', 'language', 'foreign', 'large')
          OR words[first + 1] = ',' THEN
        SELECT array_agg(r.key), array_agg(r.key) || array_agg(r.schema) INTO targets, scopes
          FROM (SELECT parse_ident(t)::name[] FROM unnest(tokens[first:last]) t WHERE t NOT IN ('(', ')', ',', '%')) n (parts), cardinality(n.parts) size,
               LATERAL (SELECT s, s || '.' || n.parts[size] FROM unnest(CASE size WHEN 1 THEN path ELSE ARRAY[n.parts[size - 1]::text] END) s
                         WHERE to_regclass(format('%I.%I', s, n.parts[size])) IS NOT NULL
                           AND (size > 1 OR has_schema_privilege(role, to_regnamespace(quote_ident(s)), 'USAGE')) LIMIT 1) r (schema, key);
    END IF;
    -- A plain GRANT on a table changes nothing for grants on its columns.
    IF (tag = 'REVOKE' OR 'option' = ANY (words)) AND regexp_replace(privileges, '^grant option for|(?:all )?[a-z]+ \([^)]*\)', '', 'g') ~ '[a-z]' THEN
        reads := reads || quorate.keys_of('the column privileges on', targets);
        writes := writes || quorate.keys_of('the privileges on', targets);
    END IF;
    IF strpos(privileges, '(') > 0 THEN
        columns := ARRAY(SELECT format('the privileges on column %s of %s', c, t)
                           FROM unnest(array_positions(words[:first], '(')) p, unnest(quorate.list_at(tokens, p + 1)) c, unnest(targets) t);
        scopes := scopes || 'any table'::text;
        reads := reads || columns || quorate.keys_of('the privileges on', scopes) || quorate.keys_of('the columns of', targets);
        writes := writes || columns || quorate.keys_of('the column privileges on', scopes);
        IF words[first] = 'all' THEN -- the keys do not name its tables
            reads := reads || 'the schema'::text;
            writes := writes || 'all lookups'::text;
        END IF;
    END IF;
END $$;

-- default_privilege_keys returns the keys of ALTER DEFAULT PRIVILEGES and DROP OWNED, for which the server reports no object either.
CREATE OR REPLACE FUNCTION quorate.default_privilege_keys(tag text, role text, tokens text[], words text[], OUT reads text[], OUT locked text[], OUT writes text[])
LANGUAGE plpgsql STABLE AS $$
DECLARE
    options CONSTANT text[] := words[:quorate.place_after(words, 'on')];
    roles   CONSTANT text[] := quorate.list_at(tokens, coalesce(quorate.place_after(options, 'for', 'role'), quorate.place_after(options, 'for', 'user')));
    schemas CONSTANT text[] := quorate.list_at(tokens, quorate.place_after(options, 'in', 'schema'));
BEGIN
    IF tag = 'DROP OWNED' THEN
        reads := '{the column privileges on any table}';
        writes := 'the privileges on any table'::text || ARRAY(
            SELECT 'the default privileges of ' || array_to_string((pg_identify_object_as_address(a.tableoid, a.oid, 0)).object_names, '.')
              FROM pg_default_acl a WHERE age(a.xmin) <= 0 AND quorate.is_own(a.xmin));
        RETURN;
    END IF;
    writes := ARRAY(SELECT 'the default privileges of ' || concat_ws('.', CASE WHEN r IN ('current_user', 'current_role') THEN role
                                                                               WHEN r = 'session_user' THEN session_user::text ELSE r END, s)
                      FROM unnest(coalesce(nullif(roles, '{}'), ARRAY[role])) r LEFT JOIN unnest(schemas) s ON true);
    reads := ARRAY(SELECT k || ' on ' || replace(words[cardinality(options)], 'routines', 'functions') FROM unnest(writes) k);
    writes := writes || reads || quorate.keys_of('the dependents of', schemas);
END $$;

-- path_keys returns the schemas that a search_path names, and the keys of the role's access to them.
CREATE OR REPLACE FUNCTION quorate.path_keys(search_path text, role text, OUT path text[], OUT reads text[])
LANGUAGE plpgsql STABLE AS $$
DECLARE
    element CONSTANT text := '"(?:[^"]|"")*"|[^\s,]+';
    schema  text;
    access  text;
BEGIN
    path := '{}';
    FOR i IN 1..regexp_count(search_path, element) LOOP
        schema := regexp_substr(search_path, element, 1, i);
        schema := coalesce(nullif(CASE left(schema, 1) WHEN '"' THEN replace(left(substr(schema, 2), -1), '""', '"') ELSE lower(schema COLLATE "C") END, '$user'), role)::name;
        access := format('the access to %s (%s)', schema, CASE WHEN has_schema_privilege(role, to_regnamespace(quote_ident(schema)), 'USAGE') THEN 'REVOKE' ELSE 'GRANT' END);
        path := path || schema;
        reads := reads || ARRAY[schema, access, access || ' of ' || role];
    END LOOP;
END $$;

-- note_footprint records the keys of a command that goes into the log. statement is the text that followers run, or null if that
-- comes from the catalogs. Unless described is null, those keys and the command's lookups must not have changed since the snapshot.
--
-- The server looks a relation up again when it has waited for its lock. So the locked keys are compared only from the end of the
-- command on, and a command that has waited for another one succeeds.
CREATE OR REPLACE FUNCTION quorate.note_footprint(tag text, caller jsonb, statement text, described text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    ended   CONSTANT pg_snapshot := quorate.catalog_snapshot();
    began   CONSTANT pg_snapshot := coalesce(nullif(current_setting('quorate.began', true), ''), ended::text);
    dropped CONSTANT jsonb := nullif(current_setting('quorate.dropped_keys', true), '');
    role    CONSTANT text := caller->>'role';
    tokens  CONSTANT text[] := CASE tag WHEN 'CREATE VIEW' THEN quorate.view_tokens(statement, caller->>'search_path') ELSE quorate.tokens_of(statement) END;
    words   CONSTANT text[] := lower(tokens::text COLLATE "C");
    objects bigint[] := '{}';
    path    text[];
    named   text[];
    reads   text[];
    locked  text[];
    writes  text[];
    access  record;
    made    record;
    used    record;
BEGIN
    access := quorate.path_keys(caller->>'search_path', role);
    path := access.path;
    named := quorate.lookups(tokens, path);
    IF tag IN ('GRANT', 'REVOKE') THEN
        made := quorate.grant_keys(tag, role, tokens, words, path);
    ELSIF tag IN ('ALTER DEFAULT PRIVILEGES', 'DROP OWNED') THEN
        made := quorate.default_privilege_keys(tag, role, tokens, words);
    ELSE
        objects := quorate.changed_objects(tag);
        made := quorate.keys_of_objects(tag, role, objects, tokens, words, path);
    END IF;
    used := quorate.keys_of_dependencies(tag, CASE tag WHEN 'COMMENT' THEN '{}' ELSE objects END, path); -- a comment depends on nothing
    reads := access.reads || named || made.reads || used.reads || 'all lookups'::text;
    locked := made.locked || used.locked;
    writes := made.writes || used.writes || 'the schema'::text;
    IF dropped IS NOT NULL THEN
        reads := reads || ARRAY(SELECT jsonb_array_elements_text(dropped->'reads'));
        locked := locked || ARRAY(SELECT jsonb_array_elements_text(dropped->'locked'));
        writes := writes || ARRAY(SELECT jsonb_array_elements_text(dropped->'writes'));
    END IF;
    IF 'including' = ANY (words) THEN
        reads := reads || quorate.keys_of('the parts of', named || 'any table'::text);
    END IF;
    IF quorate.place_after(words, '%', 'type') IS NOT NULL THEN
        reads := reads || quorate.keys_of('the columns of', named);
    END IF;

    IF described IS NOT NULL AND tag <> 'CREATE INDEX' THEN -- the definition of an index does not come from the snapshot
        PERFORM quorate.keep_footprint(tag, quorate.own_snapshot(), array_remove(reads || described, NULL), '{}');
    END IF;
    IF tag = 'CREATE INDEX' AND coalesce(current_setting('quorate.began', true), '') = '' THEN
        -- A finished concurrent build is not refused: see was_overtaken.
        PERFORM quorate.keep_footprint(tag, ended, '{}', array_remove(writes, NULL));
    ELSIF began::text = ended::text OR locked IS NULL THEN
        PERFORM quorate.keep_footprint(tag, began, array_remove(reads || locked, NULL), array_remove(writes, NULL));
    ELSE
        PERFORM quorate.keep_footprint(tag, began, array_remove(ARRAY(SELECT unnest(reads) EXCEPT SELECT unnest(locked)), NULL), array_remove(writes, NULL)),
                quorate.keep_footprint(tag, ended, array_remove(locked, NULL), '{}');
    END IF;
END $$;
