-- These functions find the text of a DDL command, which PostgreSQL does not give to
-- event triggers. At the top level there is the client's whole query string; within a
-- function, there is the context of the error that would be raised there.
--
-- Here and in the other files, functions that run for each command have no search_path
-- of their own, but that of ddl_end_capture: to set it takes longer than most of them.
--
-- Regular expressions, lower and upper go by the database's locale, and PostgreSQL's lexer does not. In Turkish, LIKE is
-- not like in capitals, and under C no kanji is a letter. So SQL text is folded and matched with COLLATE "C", and each
-- character outside ASCII, [^\x01-\x7F], counts as a letter. test/rules forbids the other spellings.

-- end_of_statement returns the position of the semicolon that ends the first statement
-- of a text, as the server's own parser would find it, or 0 if there is none. bare is
-- the statement up to there without comments and string constants, so that its words
-- can be examined. One regular expression skips plain text, so that the loop has few
-- steps; the loop handles the characters at which the expression stops. One of them is
-- e or E, which may begin a string with backslashes.
CREATE OR REPLACE FUNCTION quorate.end_of_statement(query text, OUT ends integer, OUT bare text)
LANGUAGE plpgsql STABLE AS $end$
DECLARE
    -- The client's, as quorate_fence.ddl_end noted it.
    standard boolean;
    plain text;
    here  integer := 1;
    spot  integer;
    past  integer;
    depth integer;
    mark  text;
    words text;
BEGIN
    ends := strpos(query, ';');
    bare := left(query, ends - 1);
    IF ends > 0 AND bare !~* $re$['"$/]|--|\m(?:rule|function|procedure)\M$re$ COLLATE "C" THEN
        RETURN; -- most statements have nothing that could contain another semicolon
    END IF;
    standard := strpos(coalesce(current_setting('quorate.caller', true), ''), '"standard_conforming_strings": "off"') = 0;
    plain := $re$(?:[^'"$;/eE-]|[eE]+[^'"$;/eE-]|[/-][^'"$;/eE*-]|"[^"]*"|--[^\n\r]*[\n\r]$re$
             || CASE WHEN standard THEN $re$|'[^']*')*$re$ ELSE ')*' END;
    bare := '';
    LOOP
        spot := regexp_instr(query, plain, here, 1, 1);
        bare := bare || regexp_replace(substr(query, here, spot - here), $re$("[^"]*")|'[^']*'|--[^\n\r]*$re$, '\1', 'g');
        mark := substr(query, spot, 2);
        past := spot + 1;
        IF left(mark, 1) = '''' AND NOT standard THEN
            past := regexp_instr(query, $re$'(?:[^'\\]|\\.)*'$re$, spot, 1, 1);
        ELSIF mark = '' OR mark = '--' OR left(mark, 1) IN ('''', '"') THEN
            ends := 0; -- the end, or nothing closes what begins here
            RETURN;
        ELSIF left(mark, 1) = ';' THEN
            -- Only rules and the bodies of functions contain semicolons that do not end
            -- the statement.
            words := CASE WHEN bare ~* '^\s*create\s+(?:or\s+replace\s+)?(?:rule|function|procedure)\M' COLLATE "C"
                     THEN regexp_replace(regexp_replace(bare, '"[^"]*"', '', 'g'), '[$]|[^\x01-\x7F]', '_', 'g') ELSE '' END;
            IF length(replace(words, '(', '')) >= length(replace(words, ')', ''))
               AND (words !~* '\mbegin\s+atomic\M' COLLATE "C" OR
                    regexp_count(words COLLATE "C", '\m(?:begin\s+atomic|case)\M', 1, 'i') <= regexp_count(words COLLATE "C", '\mend\M', 1, 'i')) THEN
                ends := spot;
                RETURN;
            END IF;
            bare := bare || ';';
        ELSIF mark IN ('e''', 'E''') AND (spot = 1 OR substr(query, spot - 1, 1) !~ '[\w$]|[^\x01-\x7F]') THEN
            past := regexp_instr(query, $re$'(?:[^'\\]|\\.)*'$re$, spot, 1, 1);
        ELSIF mark = '/*' THEN
            depth := 1;
            past := spot + 2;
            WHILE depth > 0 AND past > 0 LOOP
                past := regexp_instr(query, '/\*|\*/', past, 1, 1);
                depth := depth + CASE WHEN past = 0 THEN 0 WHEN substr(query, past - 2, 2) = '/*' THEN 1 ELSE -1 END;
            END LOOP;
            bare := bare || ' ';
        ELSIF left(mark, 1) = '$' AND (spot = 1 OR substr(query, spot - 1, 1) !~ '[\w$]|[^\x01-\x7F]')
              AND regexp_instr(query, '\$(?:(?![0-9])(?:\w|[^\x01-\x7F])+)?\$|\$', spot, 1, 1) > past THEN
            words := regexp_substr(query, '\$[^$]*\$', spot);
            past := strpos(substr(query, spot + length(words)), words);
            past := CASE past WHEN 0 THEN 0 ELSE spot + past - 1 + 2 * length(words) END;
        ELSE
            bare := bare || left(mark, 1);
        END IF;
        IF past = 0 THEN
            ends := 0;
            RETURN;
        END IF;
        here := past;
    END LOOP;
END $end$;

-- next_statement returns the statement that begins at a byte of a query string, and the
-- position of the byte after it; null if no statement follows. It examines a piece of
-- the string that grows until the statement ends in it, because examining the whole
-- string for each of its statements takes minutes in a migration of several hundred.
-- Positions are in bytes, because finding the nth character means reading everything
-- before it.
CREATE OR REPLACE FUNCTION quorate.next_statement(query bytea, INOUT here integer, OUT statement text, OUT bare text)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    size  integer := octet_length(query);
    room  integer := 500;
    upto  integer;
    piece text;
    first record;
BEGIN
    WHILE here <= size LOOP
        upto := least(here + room, size + 1);
        -- Cutting before an ASCII byte never splits a character, whatever the encoding
        -- of the database.
        WHILE upto <= size AND get_byte(query, upto - 1) > 127 LOOP
            upto := upto + 1;
        END LOOP;
        piece := convert_from(substring(query FROM here FOR upto - here), getdatabaseencoding());
        first := quorate.end_of_statement(piece);
        IF first.ends = 0 AND upto <= size THEN
            room := room * 4;
            CONTINUE;
        END IF;
        IF first.ends > 0 THEN
            piece := left(piece, first.ends - 1);
            here := here + octet_length(piece) + 1;
        ELSE
            here := size + 1;
        END IF;
        bare := btrim(first.bare, E' \t\n\r\f');
        IF bare <> '' THEN
            statement := btrim(piece, E' \t\n\r\f');
            RETURN;
        END IF;
        room := 500;
    END LOOP;
    here := NULL;
END $$;

-- split divides a query string into its statements.
CREATE OR REPLACE FUNCTION quorate.split(query text) RETURNS TABLE (statement text, bare text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bytes bytea := convert_to(query, getdatabaseencoding());
    here  integer := 1;
BEGIN
    LOOP
        SELECT n.here, n.statement, n.bare INTO here, statement, bare FROM quorate.next_statement(bytes, here) n;
        EXIT WHEN here IS NULL;
        RETURN NEXT;
    END LOOP;
END $$;

-- bare returns a query string without its comments and constants.
CREATE OR REPLACE FUNCTION quorate.bare(statements text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $bare$
BEGIN
    IF statements NOT LIKE ALL ('{%''%,%$%,%/*%,%--%}') THEN
        RETURN statements;
    END IF;
    RETURN (SELECT coalesce(string_agg(s.bare, '; '), '') FROM quorate.split(statements) s);
END $bare$;

-- says reports whether a pattern matches the words of a query string: not within a comment, a constant, a longer
-- name or a name in quotes, and also where a comment stands between two words. The names of the schemas that
-- patterns ask for count in quotes too.
--
-- Each decision on a command's text goes through this function or another one of the lexer. An expression on the
-- text itself may only save their work, or other work that does no harm. So it must match at least whenever they
-- would, as one for a single word does.
CREATE OR REPLACE FUNCTION quorate.says(query text, pattern text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
BEGIN
    RETURN regexp_replace(regexp_replace(quorate.bare(query), '"(pg_temp|pg_toast|quorate|quorate_fence)"|"[^"]*"', '"\1"', 'g'),
                          '[$]|[^\x01-\x7F]', '_', 'g') ~* pattern COLLATE "C";
END $$;

-- mentions reports whether a text has a word in any letter case, also in a comment or a constant. The word is in lower case.
--
-- A session keeps only 32 compiled regular expressions, and to compile one costs as much as a query. So what runs for each command
-- uses none for a tag, and none for a word that the text lacks. Callers get this expression inline if they pass a variable.
CREATE OR REPLACE FUNCTION quorate.mentions(statement text, word text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN CASE pg_catalog.strpos(pg_catalog.lower(statement COLLATE "C"), word) WHEN 0 THEN false
    ELSE statement COLLATE "C" OPERATOR(pg_catalog.~*) (E'\\m' OPERATOR(pg_catalog.||) word OPERATOR(pg_catalog.||) E'\\M') END;

-- english_context returns PG_CONTEXT in English, without its first lines: that of this function, and those of the callers
-- that lead here from a trigger. It is null if there are no others. Only a superuser may choose the language.
CREATE OR REPLACE FUNCTION quorate.english_context(callers integer) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    RETURN substr(context, nullif(regexp_instr(context, E'\n', 1, callers + 1, 1), 0));
END $$;

-- running_query returns the query string that has the running command. context is as for this_statement.
-- For a command in a function in SQL, whose text no context has, it returns the client's.
CREATE OR REPLACE FUNCTION quorate.running_query(tag text, context text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN starts_with(context, 'SQL statement "') THEN quorate.nested_query(tag, context) ELSE current_query() END;
END $$;

-- has_tag reports whether a bare statement fires event triggers with this command tag.
CREATE OR REPLACE FUNCTION quorate.has_tag(bare text, tag text) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    words text;
BEGIN
    bare := regexp_replace(bare, '[$]|[^\x01-\x7F]', '_', 'g');
    IF upper(left(bare, length(tag) + 1) COLLATE "C") = tag || ' ' AND tag ~ '^(?:ALTER|CREATE|DROP) (?:TABLE|INDEX|VIEW|SEQUENCE|TYPE)$' AND strpos(bare, '"') = 0 THEN
        RETURN tag <> 'CREATE TABLE' OR bare !~* '^[^()]*(?:\([^()]*\)[^()]*)*\mas\M' COLLATE "C"; -- the most frequent ones
    END IF;
    words := regexp_replace(upper(left(bare, 200) COLLATE "C"), '\s+', ' ', 'g');
    IF tag = 'SELECT INTO' THEN
        RETURN words ~ '^[( ]*(?:SELECT|WITH)\M'
           AND regexp_replace(regexp_replace(bare, '"[^"]*"', '""', 'g'), '\m(?:insert|merge)\s+into\M' COLLATE "C", '', 'gi') ~* '\minto\M' COLLATE "C";
    END IF;
    IF tag IN ('GRANT', 'REVOKE', 'COMMENT', 'SECURITY LABEL') AND words LIKE tag || ' %' THEN
        -- Commands about role memberships, event triggers and objects of the whole server fire no
        -- event trigger. The kind of object follows the first ON, where a table may have the same name.
        words := substring(regexp_replace(upper(regexp_replace(bare, '"[^"]*"', '""', 'g') COLLATE "C"), '\s+', ' ', 'g') FROM '\mON\M.*');
        RETURN coalesce(words !~ '^ON (?:DATABASE|TABLESPACE|ROLE|PARAMETER|EVENT TRIGGER)\M(?! ?[,.]| (?:TO|FROM) )', false);
    END IF;
    words := regexp_replace(words, '^CREATE (?:(?:OR REPLACE|GLOBAL|LOCAL|TEMP|TEMPORARY|UNLOGGED|UNIQUE|TRUSTED|PROCEDURAL|RECURSIVE|CONSTRAINT|DEFAULT) )*', 'CREATE ');
    IF tag LIKE 'CREATE TABLE%' AND words ~ '^CREATE TABLE\M' THEN
        -- Before the AS of a query there are only lists without nested parentheses.
        RETURN tag = CASE WHEN regexp_replace(bare, '"[^"]*"', '""', 'g') ~* '^[^()]*(?:\([^()]*\)[^()]*)*\mas\M' COLLATE "C" THEN 'CREATE TABLE AS' ELSE 'CREATE TABLE' END;
    END IF;
    RETURN words ~ ('^' || tag || '\M') AND NOT (tag LIKE '% OPERATOR' AND words ~ '^[A-Z]+ OPERATOR (?:CLASS|FAMILY)\M');
END $$;

-- lone_statement returns the only statement of a query string, or null if it takes the lexer to decide that. pg_restore ends each
-- command with a semicolon and some line breaks.
CREATE OR REPLACE FUNCTION quorate.lone_statement(tag text, query text) RETURNS text
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    semicolon CONSTANT integer := strpos(query, ';');
    rest      CONSTANT text := CASE semicolon WHEN 0 THEN '' ELSE substr(query, semicolon + 1, 16) END; -- all of a long string would cost time
BEGIN
    IF rest = '' OR octet_length(rest) < 16 AND ltrim(rest, E' \t\n\r\f') = ''
                    AND quorate.first_word(left(query, 64)) = lower(split_part(tag, ' ', 1) COLLATE "C") THEN
        RETURN btrim(query, E'; \t\n\r\f');
    END IF;
    RETURN NULL;
END $$;

-- this_statement returns the text of the DDL command that fired the event trigger.
-- context is PG_CONTEXT without the trigger's own lines: empty for a command that the
-- client sent, otherwise its innermost line quotes the command.
CREATE OR REPLACE FUNCTION quorate.this_statement(tag text, context text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    query text := CASE context WHEN '' THEN current_query() ELSE quorate.nested_query(tag, context) END;
    found text := quorate.lone_statement(tag, query);
BEGIN
    IF found IS NOT NULL THEN
        RETURN found;
    ELSIF context = '' THEN
        found := quorate.next_in_batch(tag, query);
    ELSE
        found := quorate.next_in_execute(tag, query, context);
    END IF;
    IF found IS NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000',
            MESSAGE = format('cannot replicate this %s: it cannot be told apart from the other statements sent with it', tag),
            HINT = CASE context WHEN '' THEN 'Send each command in its own query string.' ELSE 'Run each command with its own EXECUTE.' END;
    END IF;
    RETURN found;
END $$;

-- first_word returns the first word of a statement, after comments and parentheses.
CREATE OR REPLACE FUNCTION quorate.first_word(statement text) RETURNS text
LANGUAGE plpgsql IMMUTABLE AS
$$ BEGIN RETURN lower(substring(statement FROM '^(?:[\s(]|--[^\n\r]*[\n\r]|/\*(?:[^*]|\*+[^*/])*\*+/)*([A-Za-z]+)') COLLATE "C"); END $$;

-- nested_query returns the query string that the innermost line of a context quotes,
-- or the statement that it names.
CREATE OR REPLACE FUNCTION quorate.nested_query(tag text, context text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    query text := CASE WHEN starts_with(context, 'SQL statement "') THEN substr(context, length('SQL statement "') + 1) END;
    ends  integer;
    place text[];
    found text[];
BEGIN
    IF query IS NOT NULL THEN
        ends := regexp_instr(query, '"\nPL/[^\n ]+ '); -- A pattern that captures the text takes many times as long.
        RETURN CASE WHEN ends > 0 THEN left(query, ends - 1) ELSE regexp_replace(query, '"[^"]*$', '') END;
    END IF;
    place := regexp_match(context, '^SQL function "([^\n]*)" statement (\d+)');
    IF place IS NOT NULL THEN
        -- If several functions have that name, only one may qualify, or all may contain
        -- the same statement.
        found := array(SELECT DISTINCT s.statement
                         FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang AND l.lanname = 'sql',
                              LATERAL (SELECT * FROM quorate.split(p.prosrc) OFFSET place[2]::integer - 1 LIMIT 1) s
                        WHERE p.proname = place[1] AND p.prosqlbody IS NULL AND quorate.has_tag(s.bare, tag));
        IF cardinality(found) = 1 THEN
            RETURN found[1];
        END IF;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000',
        MESSAGE = format('cannot replicate %s from here', tag),
        DETAIL = format('Quorate cannot find the text of the command, because it runs within: %s', split_part(context, E'\n', 1)),
        HINT = 'Run the command by itself, or from a function in PL/pgSQL.';
END $$;

-- next_in_batch finds the command in a query string of several statements. Each
-- statement fires its event, in their order, so the command is the next one with this
-- tag after the previous command. A setting holds the position where that one ended. A
-- rollback among the statements would reset the setting.
CREATE OR REPLACE FUNCTION quorate.next_in_batch(tag text, query text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    batch text := extract(epoch FROM statement_timestamp())::text || '/' || octet_length(query);
    place text[] := string_to_array(current_setting('quorate.place', true), ' ');
    bytes bytea := convert_to(query, getdatabaseencoding());
    here  integer := 1;
    next  record;
    found text;
BEGIN
    IF place[1] = batch THEN
        here := place[2]::integer;
    ELSIF query ~* '\m(?:rollback|abort|reset|discard)\M' COLLATE "C"
          AND EXISTS (SELECT FROM quorate.split(query) s WHERE s.bare ~* '^(?:rollback|abort|reset\s+all|discard)\M' COLLATE "C") THEN
        here := 0;
    END IF;
    IF here = 0 THEN
        found := quorate.only_statement(tag, query);
    ELSE
        LOOP
            next := quorate.next_statement(bytes, here);
            here := next.here;
            EXIT WHEN here IS NULL OR quorate.has_tag(next.bare, tag);
        END LOOP;
        found := next.statement;
    END IF;
    PERFORM set_config('quorate.place', batch || ' ' || coalesce(here, 0), false);
    RETURN found;
END $$;

-- next_in_execute does the same in a string that EXECUTE runs. Such a string cannot roll
-- back, but it may run many times in one statement of the client: after its last command
-- comes its first one again. Strings that run within each other have a place each, which
-- is named after the depth.
CREATE OR REPLACE FUNCTION quorate.next_in_execute(tag text, query text, context text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    setting text := 'quorate.place_' || regexp_count(context, '^SQL statement "', 1, 'n');
    batch text := extract(epoch FROM statement_timestamp())::text || '/' || md5(query);
    place text[] := string_to_array(current_setting(setting, true), ' ');
    bytes bytea := convert_to(query, getdatabaseencoding());
    start integer;
    next  record;
BEGIN
    IF query ~* '\mreset\M' COLLATE "C" AND EXISTS (SELECT FROM quorate.split(query) s WHERE s.bare ~* '^reset\s+all\M' COLLATE "C") THEN
        RETURN quorate.only_statement(tag, query);
    END IF;
    FOREACH start IN ARRAY CASE place[1] WHEN batch THEN ARRAY[place[2]::integer, 1] ELSE ARRAY[1] END LOOP
        LOOP
            next := quorate.next_statement(bytes, start);
            start := next.here;
            EXIT WHEN start IS NULL;
            IF quorate.has_tag(next.bare, tag) THEN
                PERFORM set_config(setting, batch || ' ' || start, false);
                RETURN next.statement;
            END IF;
        END LOOP;
    END LOOP;
    RETURN NULL;
END $$;

-- only_statement finds the command in a query string by its tag and by the names of the
-- objects that it created or changed. It returns null if several statements match, or
-- none.
CREATE OR REPLACE FUNCTION quorate.only_statement(tag text, query text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    found text[] := array(SELECT DISTINCT s.statement FROM quorate.split(query) s WHERE quorate.has_tag(s.bare, tag));
    names text[];
BEGIN
    IF cardinality(found) > 1 THEN
        names := array(SELECT DISTINCT replace(substring(d.object_identity FROM '("(?:[^"]|"")+"|[^."(]+)(?:\(.*\))?$'), '$', '\$')
                         FROM pg_event_trigger_ddl_commands() d);
        found := array(SELECT s FROM unnest(found) s
                        WHERE EXISTS (SELECT FROM unnest(names) n WHERE CASE WHEN n LIKE '"%' THEN strpos(s, n) > 0 ELSE s ~* ('\m' || n || '\M') COLLATE "C" END));
    END IF;
    RETURN CASE cardinality(found) WHEN 1 THEN found[1] END;
END $$;

-- path_of returns the schemas in which the caller's session looks for a name, as a search_path that
-- means the same for a superuser: "$user" is the caller's role, and schemas that it may not use are left out.
CREATE OR REPLACE FUNCTION quorate.path_of(caller jsonb) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT coalesce(string_agg(quote_ident(e.schema), ', ' ORDER BY m.place), '')
              FROM regexp_matches(caller->>'search_path', '"((?:[^"]|"")*)"|([^\s,]+)' COLLATE "C", 'g') WITH ORDINALITY m (part, place),
                   coalesce(replace(m.part[1], '""', '"'), lower(m.part[2] COLLATE "C")) w (word),
                   LATERAL (SELECT CASE w.word WHEN '$user' THEN caller->>'role' ELSE w.word END::name) e (schema)
             WHERE e.schema = 'pg_temp' OR has_schema_privilege(caller->>'role', to_regnamespace(quote_ident(e.schema))::oid, 'USAGE'));
END $$;

-- named_relation and named_type look a name up by such a path. It may lead to functions and operators
-- of the caller's own, and these functions run as a superuser, so they name the schema of what they call.
CREATE OR REPLACE FUNCTION quorate.named_relation(name text, path text) RETURNS regclass
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('search_path', path, true);
    RETURN pg_catalog.to_regclass(name);
END $$;

CREATE OR REPLACE FUNCTION quorate.named_type(name text, path text) RETURNS regtype
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('search_path', path, true);
    RETURN pg_catalog.to_regtype(name);
END $$;

-- copied_tables lists the tables that CREATE TABLE names after LIKE, and whether it copies their indexes.
CREATE OR REPLACE FUNCTION quorate.copied_tables(statement text, path text) RETURNS TABLE (relation regclass, with_indexes boolean)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT quorate.named_relation(f[1], path), f[2] ~* 'including\s+(?:all|indexes)(?!.*excluding\s+(?:all|indexes))' COLLATE "C"
      FROM quorate.split(statement) q,
           regexp_matches(q.bare COLLATE "C", '[(,]\s*like(?![\w$]|[^\x01-\x7F])\s*((?:"(?:[^"]|"")+"|[^\s,()."]+)(?:\s*\.\s*(?:"(?:[^"]|"")+"|[^\s,()."]+))*)((?:\s*\m(?:in|ex)cluding\s+[a-z]+)*)', 'gi') f
$$;

-- lasting_grant returns a GRANT or REVOKE without the temporary objects that it names,
-- or null if it names no others. The command's event does not name the objects.
CREATE OR REPLACE FUNCTION quorate.lasting_grant(statement text, path text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The parts are: everything up to ON, the objects, and everything from TO or FROM
    -- on.
    parts   text[] := (SELECT regexp_match(s.bare COLLATE "C", '^((?:"[^"]*"|[^"])*?(?<![\w$]|[^\x01-\x7F])on(?![\w$]|[^\x01-\x7F]))((?:"[^"]*"|[^"])*?)'
                                       '((?<![\w$]|[^\x01-\x7F])(?:to|from)(?![\w$]|[^\x01-\x7F])(?:"[^"]*"|[^"])*)$', 'i') FROM quorate.split(statement) s LIMIT 1);
    kind    text := coalesce(substring(parts[2] COLLATE "C" FROM '(?i)^\s*((?:table|sequence|type|domain|function|procedure|routine)\s+)(?=[^\s,.])'), '');
    lasting text[] := '{}';
    name    text;
    leaves  boolean := false;
BEGIN
    IF parts IS NULL OR parts[2] ~* '^\s*(?:all|schema|foreign|language|large)\s+[^\s,.]' COLLATE "C" THEN
        RETURN statement;
    END IF;
    FOR name IN SELECT btrim(m[1], E' \t\n\r\f') FROM regexp_matches(substr(ltrim(parts[2], E' \t\n\r\f'), length(kind) + 1), '((?:"[^"]*"|\([^)]*\)|[^",(])+)', 'g') m LOOP
        IF (CASE WHEN kind ~* '^(?:function|procedure|routine)' COLLATE "C" THEN name ~* '^"?pg_temp' COLLATE "C"
                 WHEN kind ~* '^(?:type|domain)' COLLATE "C" THEN (SELECT t.typnamespace = pg_my_temp_schema() FROM pg_type t WHERE t.oid = (SELECT quorate.named_type(name, path)))
                 ELSE (SELECT c.relnamespace = pg_my_temp_schema() FROM pg_class c WHERE c.oid = (SELECT quorate.named_relation(name, path))) END) THEN
            leaves := true;
        ELSE
            lasting := lasting || name;
        END IF;
    END LOOP;
    RETURN CASE WHEN NOT leaves THEN statement
                WHEN lasting <> '{}' THEN format('%s %s%s %s', parts[1], kind, array_to_string(lasting, ', '), parts[3]) END;
END $$;

-- without_concurrently removes CONCURRENTLY from a command, which replay could not run
-- with it inside its transaction.
CREATE OR REPLACE FUNCTION quorate.without_concurrently(tag text, statement text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    spot   integer := 0;
    before record;
BEGIN
    LOOP
        spot := regexp_instr(statement COLLATE "C", '\mconcurrently(?![\w$]|[^\x01-\x7F])', spot + 1, 1, 0, 'i');
        IF spot = 0 THEN
            RETURN statement;
        END IF;
        before := quorate.end_of_statement(left(statement, spot - 1) || ';'); -- which does not end within a comment or quotes
        IF before.ends > 0 AND before.bare ~* ('^\s*' || replace(tag, ' ', '\s+(?:unique\s+)?') || '\s+$') COLLATE "C" THEN
            RETURN overlay(statement PLACING '' FROM spot FOR length('concurrently'));
        END IF;
    END LOOP;
END $$;

-- updates_extension reports whether an ALTER EXTENSION has UPDATE after the name of the extension.
CREATE OR REPLACE FUNCTION quorate.updates_extension(statement text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN regexp_replace((quorate.end_of_statement(statement)).bare COLLATE "C", '(?:u&)?(?:"[^"]*")+(?:\s*uescape)?', ' name ', 'gi')
        ~* '^\s*alter\s+extension\s+\S+\s+update\M' COLLATE "C";
END $$;
