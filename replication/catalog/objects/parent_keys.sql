-- A table of a shard may have a foreign key to a table of main, its parent. While the shard has a log of its own, the parent's keys can
-- only be added. So the shard's leader can check the key against its own copy, and has to wait for main only if that lacks the row.
-- Three hidden triggers see to that. They are placed before the shard gets a log, and may be out of date while it is folded.
-- Their names begin with a capital Q, so that they fire before PostgreSQL's own triggers of the key.

-- is_shared reports whether a table can be such a parent. Only main's leader has the rows of an unlogged one.
CREATE OR REPLACE FUNCTION quorate.is_shared(parent oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN NOT EXISTS (
        SELECT FROM unnest(quorate.family(parent)) m, LATERAL (SELECT j.shard FROM quorate.joinable j WHERE j.oid = m OFFSET 0) j,
               LATERAL (SELECT c.relpersistence, c.relispartition FROM pg_class c WHERE c.oid = m OFFSET 0) c
         WHERE (m = parent OR c.relispartition) AND (j.shard IS NOT NULL OR c.relpersistence <> 'p'));
END $$;

-- parent_keys lists these keys of some tables of a shard, without the parts that PostgreSQL derives for a parent's partitions.
CREATE OR REPLACE FUNCTION quorate.parent_keys(relations oid[]) RETURNS SETOF pg_constraint
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY
    WITH keys AS MATERIALIZED (
        SELECT k.* FROM unnest(relations) r (oid), LATERAL (SELECT * FROM pg_constraint k WHERE k.conrelid = r.oid AND k.contype = 'f' OFFSET 0) k
         WHERE NOT EXISTS (SELECT FROM pg_constraint whole WHERE whole.oid = k.conparentid AND whole.conrelid = k.conrelid OFFSET 0)),
    parents AS MATERIALIZED (
        SELECT p.oid FROM (SELECT k.confrelid FROM keys k EXCEPT SELECT unnest(relations)) p (oid) WHERE quorate.is_shared(p.oid))
    SELECT k.* FROM keys k WHERE k.confrelid IN (SELECT p.oid FROM parents p);
END $$;

-- key_added holds the id of the last transaction that has added a key to a parent.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.key_added;

-- note_keys is the WHEN clause of the trigger Quorate_added_N, and is never true. It tells the sidecar that the transaction, which
-- may be one of replay, has added a key. The next commit of a shard then follows that transaction in every region.
CREATE OR REPLACE FUNCTION quorate.note_keys() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    IF (pg_catalog.current_setting('quorate.noted_keys', true) OPERATOR(pg_catalog.=) pg_catalog.pg_current_xact_id()::pg_catalog.text) IS NOT TRUE THEN
        PERFORM pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.keys'::pg_catalog.text, ''::pg_catalog.text),
                pg_catalog.set_config('quorate.noted_keys', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
                quorate.setval('quorate.key_added'::pg_catalog.regclass, pg_catalog.pg_current_xact_id()::pg_catalog.text::bigint);
    END IF;
    RETURN false;
END $$;

-- keep_key is the function of the trigger Quorate_parent_N. Its arguments are the shard and the numbers of the referenced columns. While
-- the shard is folded it passes the shard's gate, so that an unfold waits for the transaction. No row can refer to a key with a null.
CREATE OR REPLACE FUNCTION quorate_fence.keep_key() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    kept boolean;
BEGIN
    IF TG_OP = 'UPDATE' THEN
        EXECUTE (SELECT 'SELECT ' || coalesce(string_agg(format('(num_nulls(($1).%1$I) = 1 OR record_image_eq(ROW(($1).%1$I), ROW(($2).%1$I)))', a.attname), ' AND '), 'true')
                   FROM pg_attribute a WHERE a.attrelid = TG_RELID AND a.attnum = ANY (TG_ARGV[1]::int2[]) AND NOT a.attisdropped)
           INTO kept USING OLD, NEW;
        IF kept THEN
            RETURN NULL;
        END IF;
    END IF;
    IF quorate.log_of(TG_ARGV[0]) <> TG_ARGV[0] THEN
        PERFORM quorate.enter(TG_ARGV[0], TG_OP, TG_RELID);
        RETURN NULL;
    END IF;
    RAISE EXCEPTION USING ERRCODE = '0A000',
        MESSAGE = format('cannot %s of %s: a foreign key refers to it from shard %s, which has a log of its own',
                         CASE TG_OP WHEN 'UPDATE' THEN 'change the key of a row' ELSE 'delete a row' END, TG_RELID::regclass, TG_ARGV[0]),
        HINT = 'Mark the row as inactive, or make the change with "paxosctl shard migrate --all -- COMMAND", which folds the shards meanwhile.';
END $$;

-- Only CREATE TRIGGER can parse a clause, so the triggers get copies of these. Their functions depend on what the clauses name.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.key_template ();
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.key_template'::pg_catalog.regclass AND tgname = 'added') THEN
        CREATE TRIGGER added AFTER INSERT ON quorate.key_template FOR EACH ROW WHEN (quorate.note_keys()) EXECUTE FUNCTION quorate_fence.keep_key();
        CREATE TRIGGER parent AFTER INSERT ON quorate.key_template FOR EACH ROW WHEN (NOT quorate.is_replay()) EXECUTE FUNCTION quorate_fence.keep_key();
        CREATE TRIGGER child AFTER INSERT ON quorate.key_template FOR EACH ROW
            WHEN (pg_catalog.current_setting('quorate.wrote', true) NOT IN ('', 'main')) EXECUTE FUNCTION quorate_fence.keep_key();
    END IF;
END $$;
INSERT INTO pg_catalog.pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass, 'quorate_fence.keep_key()'::pg_catalog.regprocedure, 0, 'pg_catalog.pg_proc'::pg_catalog.regclass, named, 0, 'n'
  FROM pg_catalog.unnest('{quorate.note_keys(),quorate.is_replay()}'::pg_catalog.regprocedure[]) named;

-- A session that misses a parent asks the sidecar to catch up with main. They talk through two sequences, which have no snapshot.
-- The sidecar makes main_rounds odd before it asks main's leader, and even when this database has all that the leader has named.
-- round_wanted is the even value for which a session waits.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.main_rounds;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.round_wanted;

-- blocks_replay reports whether replay waits for a lock of this session, directly or behind other sessions.
CREATE OR REPLACE FUNCTION quorate.blocks_replay() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN EXISTS (
        WITH RECURSIVE awaited (pid) AS (
            SELECT a.pid FROM pg_stat_get_activity(NULL) a WHERE a.application_name = 'quorate replay' AND a.wait_event_type = 'Lock'
            UNION SELECT unnest(pg_blocking_pids(a.pid)) FROM awaited a)
        SELECT FROM awaited a WHERE a.pid = pg_backend_pid());
END $$;

-- await_parents returns when this database has every key that was acknowledged before the statement began.
CREATE OR REPLACE FUNCTION quorate.await_parents(parent regclass) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began    CONSTANT text := extract(epoch FROM statement_timestamp());
    deadline CONSTANT timestamptz := clock_timestamp() + interval '10 s';
    wanted   CONSTANT bigint := (coalesce(pg_sequence_last_value('quorate.main_rounds'), 0) + 3) / 2 * 2;
    looks    integer := 0;
BEGIN
    IF current_setting('quorate.parents_as_of', true) IS DISTINCT FROM began THEN
        WHILE coalesce(pg_sequence_last_value('quorate.main_rounds'), 0) < wanted LOOP
            IF clock_timestamp() > deadline THEN
                RAISE serialization_failure USING MESSAGE = format('cannot tell whether %s has the row that a foreign key refers to', parent),
                    DETAIL = 'This region lacks the row, and has not caught up with shard main within 10 s.', HINT = 'See "paxosctl status", and repeat the transaction.';
            END IF;
            looks := looks + 1;
            IF looks % 50 = 0 AND quorate.blocks_replay() THEN -- PostgreSQL does not know that this session waits for replay
                RAISE deadlock_detected USING MESSAGE = 'deadlock detected', HINT = 'The transaction might succeed if retried.',
                    DETAIL = format('This transaction waits for a row of %s from shard main, whose replay waits for a lock of this transaction.', parent);
            END IF;
            PERFORM quorate.setval('quorate.round_wanted', wanted) WHERE coalesce(pg_sequence_last_value('quorate.round_wanted'), 0) < wanted;
            PERFORM pg_sleep(0.002);
        END LOOP;
        PERFORM set_config('quorate.parents_as_of', began, true);
    END IF;
    IF quorate.keeps_snapshot() AND NOT pg_visible_in_snapshot(pg_sequence_last_value('quorate.key_added')::text::xid8, quorate.own_snapshot()) THEN
        RAISE serialization_failure USING MESSAGE = 'could not serialize access due to concurrent update',
            DETAIL = format('The row of %s that a foreign key refers to may be newer than this transaction''s snapshot.', parent),
            HINT = 'The transaction might succeed if retried.';
    END IF;
END $$;

-- begin_round waits for a second until a session wants a round, and returns the value with which that ends; null if none does.
CREATE OR REPLACE FUNCTION quorate.begin_round() RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ended CONSTANT bigint := coalesce(pg_sequence_last_value('quorate.main_rounds'), 0) / 2 * 2;
BEGIN
    FOR look IN 1..100 LOOP
        IF pg_sequence_last_value('quorate.round_wanted') > ended THEN
            RETURN quorate.setval('quorate.main_rounds', ended + 1) + 1;
        END IF;
        PERFORM pg_sleep(0.01);
    END LOOP;
    RETURN NULL;
END $$;

-- key_match returns the condition under which row p of the parent has the key of a child's row.
CREATE OR REPLACE FUNCTION quorate.key_match(key pg_constraint, child text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT string_agg(format('p.%I%s OPERATOR(%s.%s) %s.%I%s%s', p.attname, casts[1], o.oprnamespace::regnamespace, o.oprname, child, c.attname, casts[2],
                       (SELECT format(' COLLATE %s.%I', l.collnamespace::regnamespace, l.collname) FROM pg_collation l WHERE l.oid = p.attcollation)), ' AND ' ORDER BY k.place)
              FROM unnest(key.confkey, key.conkey, key.conpfeqop) WITH ORDINALITY k (referred, referring, operator, place),
                   LATERAL (SELECT * FROM pg_attribute p WHERE p.attrelid = key.confrelid AND p.attnum = k.referred OFFSET 0) p,
                   LATERAL (SELECT * FROM pg_attribute c WHERE c.attrelid = key.conrelid AND c.attnum = k.referring OFFSET 0) c,
                   LATERAL (SELECT * FROM pg_operator o WHERE o.oid = k.operator OFFSET 0) o,
                   LATERAL (SELECT ARRAY(SELECT (SELECT format('::%s.%I', t.typnamespace::regnamespace, t.typname) FROM pg_type t WHERE t.oid = side AND t.typtype <> 'p')
                                           FROM unnest(ARRAY[o.oprleft, o.oprright]) side)) a (casts));
END $$;

-- key_columns lists the columns of a child's row that a key has.
CREATE OR REPLACE FUNCTION quorate.key_columns(key pg_constraint, child text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('%s.%I', child, a.attname), ', ' ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = key.conrelid AND a.attnum = ANY (key.conkey)
$$;

-- make_key_check returns the function of the trigger Quorate_key_N_OID, which waits for main unless it finds the parent. Keys that are
-- alike share it. It runs as the parent's owner, as PostgreSQL's check does, because planning the query can run that owner's code.
-- It waits without looking where its query would not be that of PostgreSQL: under forced row security, or for a key with a period.
CREATE OR REPLACE FUNCTION quorate.make_key_check(key pg_constraint) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $make$
DECLARE
    parent pg_class;
    body   text;
    name   text;
    made   oid;
BEGIN
    SELECT * INTO STRICT parent FROM pg_class c WHERE c.oid = key.confrelid;
    body := format($body$
BEGIN -- owner %s, types %s
    IF pg_catalog.num_nulls(%s) OPERATOR(pg_catalog.>) 0 THEN
        RETURN NULL;
    ELSIF (CASE WHEN %s AND pg_catalog.has_schema_privilege(%s::pg_catalog.oid, 'USAGE') THEN pg_catalog.to_regclass(%L)::pg_catalog.oid OPERATOR(pg_catalog.=) %7$s::pg_catalog.oid
            AND pg_catalog.has_table_privilege(%7$s::pg_catalog.oid, 'SELECT') AND NOT pg_catalog.row_security_active(%7$s::pg_catalog.oid) END) THEN
        PERFORM FROM %8$s%6$s p WHERE %9$s;
    END IF;
    IF NOT FOUND THEN
        PERFORM quorate.await_parents(%7$s::pg_catalog.oid);
    END IF;
    RETURN NULL;
END
$body$, parent.relowner, (SELECT array_agg(a.atttypid ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = key.conrelid AND a.attnum = ANY (key.conkey)),
        quorate.key_columns(key, 'NEW'), (SELECT (m.amname = 'btree')::text FROM pg_class i JOIN pg_am m ON m.oid = i.relam WHERE i.oid = key.conindid),
        parent.relnamespace, format('%s.%I', parent.relnamespace::regnamespace, parent.relname), parent.oid,
        CASE parent.relkind WHEN 'r' THEN 'ONLY ' END, quorate.key_match(key, 'NEW'));
    name := 'key_' || left(encode(sha256(convert_to(body, 'UTF8')), 'hex'), 32); -- so the body cannot contain it
    PERFORM quorate.ensure_function(format('quorate_fence.%s()', name),
        format('CREATE OR REPLACE FUNCTION quorate_fence.%1$s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $%1$s$%2$s$%1$s$', name, body));
    made := to_regprocedure(format('quorate_fence.%s()', name));
    IF EXISTS (SELECT FROM pg_proc p WHERE p.oid = made AND p.proowner <> parent.relowner) THEN
        UPDATE pg_proc p SET proowner = parent.relowner WHERE p.oid = made; -- pg_shdepend does not learn of it, so the role can be dropped
    END IF;
    RETURN made;
END $make$;

-- drop_hidden_trigger removes a trigger. Like the next function it waits for the table's writers.
CREATE OR REPLACE FUNCTION quorate.drop_hidden_trigger(relation oid, name name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', relation::regclass);
    DELETE FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND d.objid = (SELECT t.oid FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = name);
    DELETE FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = name;
    UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation; -- makes sessions reload the triggers
END $$;

-- fit_key_trigger gives a table a trigger with the clause of a template, unless it has that, and returns its OID. A trigger with
-- a key is deferred with the key, is dropped with it, and fires when PostgreSQL's does. Any other fires always.
CREATE OR REPLACE FUNCTION quorate.fit_key_trigger(relation oid, name name, function oid, type integer, columns int2[], arguments text[], template name, key pg_constraint) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    enabled CONSTANT "char" := CASE WHEN key.oid IS NULL THEN 'A' ELSE 'O' END;
    listed  CONSTANT text := array_to_string(columns, ' ');
    bytes   CONSTANT bytea := (SELECT coalesce(string_agg(convert_to(a, 'UTF8') || decode('00', 'hex'), ''), '') FROM unnest(arguments) a);
    made    oid;
BEGIN
    SELECT t.oid INTO made FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = name AND t.tgisinternal
       AND (t.tgfoid, t.tgtype, t.tgenabled, t.tgattr::text, t.tgargs, t.tgdeferrable, t.tginitdeferred)
         = (function, type, enabled, listed, bytes, coalesce(key.condeferrable, false), coalesce(key.condeferred, false));
    IF FOUND THEN
        RETURN made;
    END IF;
    PERFORM quorate.drop_hidden_trigger(relation, name);
    PERFORM quorate.add_trigger(relation, name, function, type, enabled);
    UPDATE pg_trigger t SET tgattr = listed::int2vector, tgnargs = cardinality(arguments), tgargs = bytes, tgconstraint = coalesce(key.oid, 0),
           tgdeferrable = coalesce(key.condeferrable, false), tginitdeferred = coalesce(key.condeferred, false),
           tgqual = (SELECT m.tgqual FROM pg_trigger m WHERE m.tgrelid = 'quorate.key_template'::regclass AND m.tgname = template)
     WHERE t.tgrelid = relation AND t.tgname = name RETURNING t.oid INTO made;
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    SELECT 'pg_trigger'::regclass, made, 0, 'pg_constraint'::regclass, key.oid, 0, 'a' WHERE key.oid IS NOT NULL;
    RETURN made;
END $$;

-- fit_parent gives a parent, or a partition of one, its triggers for a shard. A trigger of the application may change a column that
-- the UPDATE does not name, and then each row is compared. An UPDATE adds a key only in place of a null.
CREATE OR REPLACE FUNCTION quorate.fit_parent(relation oid, shard quorate.shard, columns int2[]) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    -- 19: BEFORE UPDATE, FOR EACH ROW.
    unnamed  CONSTANT boolean := EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgtype & 19 = 19 AND NOT t.tgisinternal);
    nullable CONSTANT int2[] := ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = relation AND a.attnum = ANY (columns) AND NOT a.attnotnull ORDER BY 1);
BEGIN
    RETURN ARRAY[ -- 1: AFTER, FOR EACH ROW. 4: INSERT. 8: DELETE. 16: UPDATE.
        quorate.fit_key_trigger(relation, ('Quorate_parent_' || shard.number)::name, 'quorate_fence.keep_key()'::regprocedure, 1 + 8 + 16,
            CASE WHEN unnamed THEN '{}' ELSE columns END, ARRAY[shard.name, columns::text], 'parent', NULL),
        quorate.fit_key_trigger(relation, ('Quorate_added_' || shard.number)::name, 'quorate_fence.keep_key()'::regprocedure, 1 + 4 + CASE nullable WHEN '{}' THEN 0 ELSE 16 END,
            CASE WHEN unnamed THEN '{}' ELSE nullable END, '{}', 'added', NULL)];
END $$;

-- kept_columns returns the columns of a table that the trigger of a shard keeps.
CREATE OR REPLACE FUNCTION quorate.kept_columns(relation oid, shard quorate.shard) RETURNS int2[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT substring(encode(t.tgargs, 'escape') FROM '[{][0-9,]+[}]')::int2[] FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = ('Quorate_parent_' || shard.number)::name
$$;

-- fit_keys places the triggers for the keys of some tables of a shard, and returns all of them. adding keeps what other tables need.
CREATE OR REPLACE FUNCTION quorate.fit_keys(shard quorate.shard, relations oid[], adding boolean) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    keys CONSTANT pg_constraint[] := ARRAY(SELECT k FROM quorate.parent_keys(relations) k);
BEGIN
    RETURN ARRAY(
        SELECT unnest(quorate.fit_parent(p.leaf, shard, ARRAY(SELECT DISTINCT unnest(p.columns || CASE WHEN adding THEN quorate.kept_columns(p.leaf, shard) END) ORDER BY 1)))
          FROM (SELECT a.attrelid AS leaf, array_agg(a.attnum) AS columns
                  FROM (SELECT DISTINCT k.confrelid, unnest(k.confkey) FROM unnest(keys) k) r (parent, referred),
                       LATERAL (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = r.parent AND a.attnum = r.referred OFFSET 0) n, unnest(quorate.family(r.parent)) m,
                       LATERAL (SELECT FROM pg_class c WHERE c.oid = m AND c.relkind = 'r' AND (m = r.parent OR c.relispartition) OFFSET 0) c,
                       LATERAL (SELECT a.attrelid, a.attnum FROM pg_attribute a WHERE a.attrelid = m AND a.attname = n.attname OFFSET 0) a
                 GROUP BY 1 ORDER BY 1) p)
        || ARRAY( -- 21: AFTER INSERT OR UPDATE, FOR EACH ROW.
        SELECT quorate.fit_key_trigger(k.conrelid, format('Quorate_key_%s_%s', shard.number, k.oid)::name, quorate.make_key_check(k), 21, k.conkey, '{}', 'child', k)
          FROM unnest(keys) k WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = k.conrelid AND c.relkind = 'r' OFFSET 0));
END $$;

-- place_keys gives a shard exactly the triggers that its keys need, and reports whether it has keys. It only reads if the triggers are there.
CREATE OR REPLACE FUNCTION quorate.place_keys(shard text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    ours CONSTANT quorate.shard := (SELECT s FROM quorate.shard s WHERE s.name = place_keys.shard);
    due  CONSTANT oid[] := quorate.fit_keys(ours, quorate.relations_in(ours.schemas || ARRAY(SELECT j.schema FROM quorate.joining j WHERE j.shard = ours.name AND j.slot IS NULL)), false);
BEGIN
    PERFORM quorate.drop_hidden_trigger(t.tgrelid, t.tgname) FROM pg_trigger t
      WHERE t.tgisinternal AND t.tgname ~ format('^Quorate_(?:parent|added|key)_%s(?:_|$)', ours.number) AND t.oid NOT IN (SELECT unnest(due));
    RETURN due <> '{}';
END $$;

-- vet_parents follows a schema change beside shards. While a shard that refers to a parent has a log of its own, the parent can only get
-- columns, indexes and constraints. Any other change passes the gate of a folded shard, so that the unfold places the triggers afterwards.
CREATE OR REPLACE FUNCTION quorate.vet_parents(tag text, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    changed  oid[];
    referrer record;
BEGIN
    IF tag IN ('ALTER TABLE', 'CREATE TABLE') THEN
        changed := quorate.touched(tag);
    ELSIF tag = 'ALTER TYPE' THEN
        changed := ARRAY(SELECT r FROM unnest(quorate.touched(tag)) r WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = r AND c.reloftype <> 0 OFFSET 0));
    ELSIF tag IN ('CREATE TRIGGER', 'CREATE RULE', 'CREATE POLICY', 'ALTER POLICY') THEN
        changed := ARRAY(SELECT unnest(quorate.family(o.relation)) FROM pg_event_trigger_ddl_commands() d, LATERAL (
            SELECT t.tgrelid FROM pg_trigger t WHERE d.classid = 'pg_trigger'::regclass AND t.oid = d.objid
            UNION ALL SELECT r.ev_class FROM pg_rewrite r WHERE d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid
            UNION ALL SELECT p.polrelid FROM pg_policy p WHERE d.classid = 'pg_policy'::regclass AND p.oid = d.objid OFFSET 0) o (relation));
    ELSIF tag IN ('ALTER FUNCTION', 'ALTER ROUTINE') THEN -- SET SCHEMA would let a parent's owner replace the check of a key
        PERFORM quorate.refuse_ours() FROM pg_event_trigger_ddl_commands() d, quorate.anchor x WHERE EXISTS (
            SELECT FROM pg_depend q WHERE q.classid = d.classid AND q.objid = d.objid AND q.refobjid = x.plpgsql AND q.deptype = 'i' OFFSET 0);
    END IF;
    FOR referrer IN SELECT s.name, s.apart, min(r::regclass::text) AS parent FROM unnest(changed) r, quorate.shard s
                     WHERE quorate.kept_columns(r, s) IS NOT NULL GROUP BY s.name, s.apart ORDER BY s.apart DESC, s.name LOOP
        IF NOT referrer.apart THEN
            PERFORM quorate.enter(referrer.name, tag);
        ELSIF (tag = 'ALTER TABLE' AND (SELECT bool_and(c.subcommand ^@ 'add ' OR c.subcommand ^@ 'validate constraint ') FROM quorate.subcommands(statement) c)) IS NOT TRUE THEN
            RAISE EXCEPTION USING ERRCODE = '0A000',
                MESSAGE = format('cannot execute %s: a foreign key refers to %s from shard %s, which has a log of its own', tag, referrer.parent, referrer.name),
                HINT = 'Run what makes the change with "paxosctl shard migrate --all -- COMMAND", which folds the shards meanwhile.';
        END IF;
    END LOOP;
END $$;

-- doubt_keys follows a recovery that may have lost parents of the rows in some schemas. Before PostgreSQL 18 the key of a
-- partitioned table cannot be NOT VALID, and no dump with one would restore.
CREATE OR REPLACE FUNCTION quorate.doubt_keys(schemas text[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    UPDATE pg_constraint SET convalidated = false WHERE oid = ANY (ARRAY(
        SELECT k.oid FROM quorate.parent_keys(quorate.relations_in(schemas)) k JOIN pg_class c ON c.oid = k.conrelid WHERE k.convalidated AND k.conparentid = 0 AND c.relkind = 'r'))
$$;

-- orphan_queries returns a query for each key of a shard, which lists the rows whose parent is missing.
CREATE OR REPLACE FUNCTION quorate.orphan_queries(shard text) RETURNS SETOF text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT format('SELECT c.tableoid::pg_catalog.regclass AS child, %L AS foreign_key, c.* FROM ONLY %s c WHERE pg_catalog.num_nulls(%s) = 0 AND NOT EXISTS (SELECT FROM %s%s p WHERE %s)',
                  k.conname, k.conrelid::regclass, quorate.key_columns(k, 'c'), CASE p.relkind WHEN 'r' THEN 'ONLY ' END, k.confrelid::regclass, quorate.key_match(k, 'c'))
      FROM quorate.shard s, quorate.parent_keys(quorate.relations_in(s.schemas)) k JOIN pg_class c ON c.oid = k.conrelid JOIN pg_class p ON p.oid = k.confrelid
     WHERE s.name = orphan_queries.shard AND c.relkind = 'r' ORDER BY k.conrelid::regclass::text, k.conname;
END $$;
