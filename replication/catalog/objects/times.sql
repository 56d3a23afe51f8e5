-- The server reads a constant such as 'now' or 'today' when a command runs, and stores the time. A follower that ran the same text would
-- store another. So the log gets the stored definition too, and a command is refused if its definition cannot be repeated.

-- fixed_defaults returns further commands that give the defaults that this transaction has set the values that they have here.
CREATE OR REPLACE FUNCTION quorate.fixed_defaults(tables oid[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(string_agg(format(E'\n; ALTER TABLE ONLY %s ALTER COLUMN %I SET DEFAULT %s', d.adrelid::regclass, a.attname, pg_get_expr(d.adbin, d.adrelid)), ''), '')
      FROM quorate.family(tables) f JOIN pg_attrdef d ON d.adrelid = f JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
     WHERE a.attgenerated = '' AND quorate.is_own(d.xmin) AND quorate.shows_time(pg_get_expr(d.adbin, d.adrelid))
       AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = d.adrelid AND c.relpersistence = 't')
$$;

-- fixed_checks does the same for the CHECKs of tables and domains that this transaction
-- created, and for the defaults of these domains.
CREATE OR REPLACE FUNCTION quorate.fixed_checks(tables oid[], domains oid[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(string_agg(f.command, ''), '') FROM (
        SELECT format(E'\n; ALTER %1$s DROP CONSTRAINT %2$I; ALTER %1$s ADD CONSTRAINT %2$I %3$s',
                      CASE k.contypid WHEN 0 THEN 'TABLE ' || k.conrelid::regclass ELSE 'DOMAIN ' || k.contypid::regtype END, k.conname, d)
               || coalesce(format('; COMMENT ON CONSTRAINT %I ON %s IS ', k.conname, CASE k.contypid WHEN 0 THEN k.conrelid::regclass::text ELSE 'DOMAIN ' || k.contypid::regtype END)
                           || quote_literal(obj_description(k.oid, 'pg_constraint')), '')
          FROM pg_constraint k, pg_get_constraintdef(k.oid) d
         WHERE k.contype = 'c' AND (k.contypid = ANY (domains) OR k.conrelid = ANY (tables) AND k.coninhcount = 0)
           AND CASE WHEN age(k.xmin) <= 0 THEN quorate.is_own(k.xmin) END AND quorate.shows_time(d)
        UNION ALL
        SELECT format(E'\n; ALTER DOMAIN %s SET DEFAULT %s', y.oid::regtype, pg_get_expr(y.typdefaultbin, 0))
          FROM pg_type y WHERE y.oid = ANY (domains) AND quorate.shows_time(pg_get_expr(y.typdefaultbin, 0))) f (command)
$$;

-- refuse_unfixed_times refuses a command that has stored the present date or time where no further command can replace it.
CREATE OR REPLACE FUNCTION quorate.refuse_unfixed_times(tag text, statement text, tables oid[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    place text;
BEGIN
    SELECT stored.place INTO place FROM (
        SELECT 'a generated column', pg_get_expr(d.adbin, d.adrelid)
          FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
         WHERE d.adrelid = ANY (tables) AND a.attgenerated <> '' AND quorate.is_own(d.xmin) AND quorate.says(statement, '\m(?:generated|expression)\M')
        UNION ALL
        SELECT 'an exclusion constraint', pg_get_constraintdef(k.oid) FROM pg_constraint k
         WHERE k.conrelid = ANY (tables) AND k.contype = 'x' AND quorate.is_own(k.xmin) AND quorate.says(statement, '\mexclude\M')
        UNION ALL
        SELECT 'a partition key', pg_get_partkeydef(t) FROM unnest(tables) t WHERE tag IN ('CREATE TABLE', 'CREATE SCHEMA')
        UNION ALL
        SELECT 'an index of a partitioned table', pg_get_indexdef(i.oid)
          FROM pg_event_trigger_ddl_commands() c JOIN pg_class i ON i.oid = c.objid WHERE tag = 'CREATE INDEX' AND i.relkind = 'I'
        UNION ALL
        SELECT 'extended statistics', pg_get_statisticsobjdef(c.objid) FROM pg_event_trigger_ddl_commands() c WHERE tag = 'CREATE STATISTICS'
        UNION ALL
        SELECT 'the filter of a publication', pg_get_expr(r.prqual, r.prrelid)
          FROM pg_publication_rel r WHERE tag IN ('CREATE PUBLICATION', 'ALTER PUBLICATION') AND r.prqual IS NOT NULL AND quorate.is_own(r.xmin)
        UNION ALL
        SELECT 'one of its elements', CASE c.object_type
                   WHEN 'table' THEN quorate.definition(c.objid) || coalesce((SELECT pg_get_expr(t.relpartbound, t.oid) FROM pg_class t WHERE t.oid = c.objid), '')
                   WHEN 'view' THEN pg_get_viewdef(c.objid) WHEN 'index' THEN pg_get_indexdef(c.objid) WHEN 'trigger' THEN pg_get_triggerdef(c.objid) END
          FROM pg_event_trigger_ddl_commands() c WHERE tag = 'CREATE SCHEMA'
    ) stored (place, definition) WHERE quorate.shows_time(stored.definition) LIMIT 1;
    IF place IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format($m$cannot replicate this %s: %s may hold a constant such as 'now' or 'today'$m$, tag, place),
            DETAIL = 'Each region would read another time from it.',
            HINT = 'Write the date or the time itself. If the word belongs to another part of the command, give that part a command of its own.';
    END IF;
END $$;

-- with_fixed_times returns a command that uses a constant such as 'now' with the values that
-- this server read from it.
CREATE OR REPLACE FUNCTION quorate.with_fixed_times(tag text, text_of text, tables oid[]) RETURNS text
LANGUAGE plpgsql SET DateStyle = 'ISO' SET extra_float_digits = 3 AS $$
BEGIN
    tables := tables || ARRAY(SELECT DISTINCT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type IN ('foreign table', 'view'));
    PERFORM quorate.refuse_unfixed_times(tag, text_of, tables);
    IF tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE FOREIGN TABLE', 'ALTER FOREIGN TABLE', 'ALTER VIEW') THEN
        text_of := text_of || quorate.fixed_defaults(tables) || quorate.fixed_checks(tables, '{}');
    ELSIF tag IN ('CREATE DOMAIN', 'ALTER DOMAIN') THEN
        text_of := text_of || quorate.fixed_checks('{}', ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_type'::regclass));
    ELSIF tag = 'CREATE VIEW' THEN
        SELECT text_of || coalesce(max(format(E'\n; CREATE OR REPLACE VIEW %s%s AS %s', c.objid::regclass, quorate.options(c.objid), d)), '') INTO text_of
          FROM pg_event_trigger_ddl_commands() c, pg_get_viewdef(c.objid) d WHERE c.object_type = 'view' AND quorate.shows_time(d);
    ELSIF tag = 'CREATE INDEX' THEN
        SELECT coalesce(max(pg_get_indexdef(c.objid)), text_of) INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_class i ON i.oid = c.objid AND i.relkind = 'i' WHERE quorate.shows_time(pg_get_indexdef(c.objid));
    ELSIF tag IN ('CREATE FUNCTION', 'CREATE PROCEDURE') THEN
        -- The server reads a body in quotes at each call, but has read the defaults
        -- of arguments and a parsed body now.
        SELECT coalesce(max(pg_get_functiondef(p.oid)), text_of) INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_proc p ON p.oid = c.objid AND (p.pronargdefaults > 0 OR p.prosqlbody IS NOT NULL)
         WHERE quorate.shows_time(pg_get_functiondef(p.oid));
    ELSIF tag IN ('CREATE POLICY', 'ALTER POLICY') THEN
        PERFORM quorate.refuse_old_snapshot('a policy', p.polrelid)
           FROM pg_event_trigger_ddl_commands() c JOIN pg_policy p ON p.oid = c.objid AND c.classid = 'pg_policy'::regclass WHERE quorate.is_replaced(p.xmax);
        SELECT text_of || coalesce(max(format(E'\n; ALTER POLICY %I ON %s', p.polname, p.polrelid::regclass)
                   || coalesce(' USING (' || pg_get_expr(p.polqual, p.polrelid) || ')', '')
                   || coalesce(' WITH CHECK (' || pg_get_expr(p.polwithcheck, p.polrelid) || ')', '')), '') INTO text_of
          FROM pg_event_trigger_ddl_commands() c JOIN pg_policy p ON p.oid = c.objid AND c.classid = 'pg_policy'::regclass
         WHERE quorate.shows_time(concat(pg_get_expr(p.polqual, p.polrelid), pg_get_expr(p.polwithcheck, p.polrelid)));
    ELSIF tag = 'CREATE TRIGGER' THEN
        SELECT coalesce(max(regexp_replace(d, '^CREATE TRIGGER', 'CREATE OR REPLACE TRIGGER')), text_of) INTO text_of
          FROM pg_event_trigger_ddl_commands() c, pg_get_triggerdef(c.objid) d WHERE quorate.shows_time(d);
    ELSIF tag = 'CREATE RULE' THEN
        SELECT coalesce(max(regexp_replace(rtrim(d, ';'), '^CREATE RULE', 'CREATE OR REPLACE RULE')), text_of) INTO text_of
          FROM pg_event_trigger_ddl_commands() c, pg_get_ruledef(c.objid) d WHERE quorate.shows_time(d);
    END IF;
    RETURN text_of;
END $$;
