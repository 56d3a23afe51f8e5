-- The bound of a partition may be any expression, such as FROM (current_date), which the server evaluates once. The log
-- gets the command with the result in its place, unless the bound is written as constants.

-- outside returns a text without its comments, constants and quoted names. If it ends within one of these, so does the result.
CREATE OR REPLACE FUNCTION quorate.outside(piece text) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN lower(regexp_replace((SELECT s.bare FROM quorate.split(piece) s LIMIT 1), '"[^"]*"', '""', 'g') COLLATE "C");
END $$;

-- bound_length returns the length of the bound with which a text begins, after FOR VALUES.
CREATE OR REPLACE FUNCTION quorate.bound_length(rest text) RETURNS integer
LANGUAGE plpgsql STABLE AS $$
DECLARE
    ends  integer := 0;
    shape text;
BEGIN
    LOOP
        ends := nullif(regexp_instr(rest, '[)]', ends + 1), 0);
        EXIT WHEN ends IS NULL;
        shape := quorate.outside(left(rest, ends) || ' end');
        WHILE shape ~ '\([^()]*\)' LOOP
            shape := regexp_replace(shape, '\([^()]*\)', '@', 'g');
        END LOOP;
        EXIT WHEN shape ~ '^\s*(?:in|with|from\s*@\s*to)\s*@ end$';
    END LOOP;
    RETURN ends;
END $$;

-- with_stored_bounds returns the command that has just made or attached partitions, with the bounds that they have here.
-- The result is null if these cannot be told.
CREATE OR REPLACE FUNCTION quorate.with_stored_bounds(tag text, statement text, path text) RETURNS text
LANGUAGE plpgsql SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
DECLARE
    constants  CONSTANT text := '\s*\((?:[\s\d,.+-]|\m(?:minvalue|maxvalue|modulus|remainder|null|true|false)\M)*\)';
    words      CONSTANT text := quorate.outside(statement);
    partitions oid[];
    bound      text;
    spot       integer := 1;
BEGIN
    IF regexp_count(words, '\mfor\s+values\M') = regexp_count(words, format('\mfor\s+values\s+(?:in|with|from%1$s\s*to)%1$s', constants)) THEN
        RETURN statement;
    ELSIF tag = 'ALTER TABLE' THEN
        partitions := ARRAY[quorate.attached_partition(statement, path)];
    ELSE
        partitions := ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() WITH ORDINALITY c
                             WHERE c.object_type IN ('table', 'foreign table') GROUP BY c.objid ORDER BY min(c.ordinality));
    END IF;
    FOR bound IN SELECT pg_get_expr(c.relpartbound, c.oid) FROM unnest(partitions) WITH ORDINALITY p (relation, place), quorate.newest_class_row(p.relation) c
                  ORDER BY p.place LOOP
        CONTINUE WHEN bound IS NULL OR bound = 'DEFAULT';
        LOOP -- to the end of the next FOR VALUES
            spot := nullif(regexp_instr(statement COLLATE "C", 'values', spot, 1, 1, 'i'), 0);
            EXIT WHEN spot IS NULL OR quorate.outside(left(statement, spot - 1) || ' end') ~ '\mfor\s+values end$';
        END LOOP;
        bound := substr(bound, length('FOR VALUES') + 1);
        statement := overlay(statement PLACING bound FROM spot FOR quorate.bound_length(substr(statement, spot)));
        spot := spot + length(bound);
    END LOOP;
    RETURN CASE WHEN spot > 1 THEN statement END;
END $$;

-- attached_partition returns the table that an ALTER TABLE names after ATTACH PARTITION; null for another command.
CREATE OR REPLACE FUNCTION quorate.attached_partition(statement text, path text) RETURNS regclass
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT quorate.named_relation(quorate.spelled(substring(s.subcommand FROM '^attach partition (\S+(?: [.] \S+)*) ')), path)
              FROM quorate.subcommands(statement) s LIMIT 1);
END $$;
