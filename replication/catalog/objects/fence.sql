-- This file has the triggers that refuse writes in a region that does not lead.

-- shard lists the shards beside that of quorate.identity: see shards.sql.
CREATE TABLE IF NOT EXISTS quorate.shard (
    name    text PRIMARY KEY,
    number  integer NOT NULL UNIQUE, -- of its group
    schemas text[] NOT NULL,
    leader  text NOT NULL,           -- the region that leads it, if that can
    apart   boolean NOT NULL,
    decided bigint NOT NULL,         -- the slot of main's log that says so
    fence   oid NOT NULL             -- the function behind the fence of its tables
);

-- joining lists the schemas that are on their way from main to a shard: see joins.sql.
CREATE TABLE IF NOT EXISTS quorate.joining (
    schema text PRIMARY KEY,
    shard  text NOT NULL,
    slot   bigint -- of the join in main's log; null while this region has only proposed it
);

-- live_shard leaves out the dropped ones, which keep their rows, but are folded and have no schemas. To replace it would wait for writers.
DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.live_shard') IS NULL THEN
        CREATE VIEW quorate.live_shard AS SELECT s.name FROM quorate.shard s WHERE s.apart OR s.schemas <> '{}';
    END IF;
END $$;

-- has_shards reports whether a transaction has a choice of logs or gates. What runs for each schema change reads the view itself.
CREATE OR REPLACE FUNCTION quorate.has_shards() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN EXISTS (SELECT FROM quorate.live_shard); END $$;

-- open_view shows quorate.open to the fence, which runs with the client's rights. To replace it would wait for writers.
DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.open_view') IS NULL THEN
        CREATE VIEW quorate.open_view AS SELECT o.shard, o.postmaster_start FROM quorate.open o;
    END IF;
END $$;

-- shard names the shard of this database.
CREATE OR REPLACE FUNCTION quorate.shard() RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN (SELECT i.shard FROM quorate.identity i); END $$;

-- opened lets writers of a region with one shard past the fence without a query. While the
-- fence is open its value is when the server started. Reading it takes a lock that lasts
-- until the end of the transaction, and empty_fence, which resets it, waits for that lock as
-- for the one on quorate.open. The value is only a short cut, set after the fence has opened:
-- without it quorate.open decides.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.opened OWNED BY quorate.open.counter;

-- opened_below extends that short cut to transactions that keep their snapshot. No transaction with
-- this id or a higher one had ended when the fence opened. So a snapshot in which one has ended is
-- younger than the opening.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.opened_below OWNED BY quorate.open.counter;

-- tags_from is a short cut of the same kind for quorate.quick_tag: a moment just after this region's
-- opening, in microseconds. It has a value only while the fence is open.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.tags_from OWNED BY quorate.open.counter;

-- started returns when the server started, as quorate.opened holds it, and announces whether this
-- is a session of a gateway. Neither changes while a session lasts. They are declared immutable, so
-- that the fence's plans hold their results.
CREATE OR REPLACE FUNCTION quorate.started() RETURNS bigint
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS
$$ SELECT (1e6 * extract(epoch FROM pg_postmaster_start_time()))::bigint $$;

CREATE OR REPLACE FUNCTION quorate.announces() RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS
$$ SELECT current_setting('quorate.announced', true) IS NOT NULL $$;

-- ensure_function runs the command that creates a generated function, unless the function has the
-- command's body already, and runs with the same rights and settings.
CREATE OR REPLACE FUNCTION quorate.ensure_function(signature text, command text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $ensure$
DECLARE
    present CONSTANT oid := to_regprocedure(signature);
BEGIN
    IF NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = present AND strpos(command, '$' || p.prosrc || '$') > 0
                      AND p.prosecdef = (strpos(command, 'SECURITY DEFINER') > 0) AND p.proconfig IS NULL) THEN
        EXECUTE command;
        IF present IS NULL THEN
            PERFORM quorate.hide_new_objects();
        ELSE
            PERFORM quorate.hide_shown_objects();
        END IF;
    END IF;
END $ensure$;

-- make_fence creates what a transaction has to pass before it writes: a cached plan over one
-- row. The shard is a literal, because a parameter makes the query half as expensive again.
-- The plan's ACCESS SHARE lock on quorate.open lasts until the end of the transaction, and
-- closing the fence waits for that lock. Beside other shards the fence also sees to it that
-- a transaction writes in one log: see quorate.enter.
--
-- The fence is a BEFORE statement trigger, ENABLE ALWAYS, on every table and partition. It
-- runs as the caller. PL/pgSQL prepares each expression again in each transaction, so there
-- are few; NEW, which is null here, is none. It also compiles a trigger's function once for each table that a session
-- writes, and keeps every copy with its plans. So that function has only the short cuts and the usual announcement.
-- All tables share the rest: check_fence and quick_announce.
--
-- pass also notes in backtrace_functions that the transaction has passed, which pays from
-- its second statement on. Only superusers may change that setting, so no other
-- role can get past the fence by it; and it lasts as long as the lock, also when a savepoint
-- is rolled back. The value names a C function that does not exist, so it has no effect. If
-- an operator uses the setting, each statement is checked.
--
-- quorate.opened has no snapshot, and a transaction that keeps an old one may not write. So such
-- transactions have a second short cut, in an expression that the others never prepare. Sessions of gateways begin with '0' in quorate.announced and learn the
-- transaction's id: see quorate.announce.
--
-- A table that needs more has a trigger with an argument, so that other tables pay nothing for it: see
-- quorate.attend and quorate.mark_unlogged.
--
-- The functions have no search_path of their own, which would cost a quarter more.
CREATE OR REPLACE FUNCTION quorate.make_fence() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $make$
DECLARE
    beside CONSTANT boolean := quorate.has_shards();
    look   CONSTANT text := format($look$PERFORM FROM quorate.open o
          WHERE o.shard OPERATOR(pg_catalog.=) %L
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();$look$, quorate.shard());
    silent CONSTANT text := format($silent$%s
            IF NOT FOUND THEN
                PERFORM quorate.refuse(%L, command);
            END IF;$silent$, replace(look, 'quorate.open ', 'quorate.open_view '), quorate.shard()); -- it announces nothing
    plain  CONSTANT text := $plain$TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE'$plain$;
    opened CONSTANT text := $open$pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started()$open$;
    shared CONSTANT text := 'quorate.check_fence(TG_ARGV IS NOT NULL, TG_OP, TG_RELID)';
    long   CONSTANT text := format($long$IF %s AND pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) 'quorate_passed' THEN
                RETURN NEW;
            ELSIF pg_catalog.to_regclass('quorate.open') IS NULL THEN
                RETURN NEW; -- restored outside a cluster
            END IF;
            FOUND := %s; -- an assignment costs less than PERFORM
            RETURN NEW;$long$, plain, CASE WHEN beside THEN format('CASE WHEN %s THEN quorate.pass(TG_OP, TG_RELID) IS NULL ELSE %s END', plain, shared) ELSE shared END);
    short  CONSTANT text := format($short$IF (%1$s AND pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed'
      AND %2$s) IS NOT TRUE THEN
        IF (%1$s AND %2$s
          AND pg_catalog.pg_snapshot_xmax(quorate.own_snapshot())::pg_catalog.text::bigint
              OPERATOR(pg_catalog.>) pg_catalog.pg_sequence_last_value('quorate.opened_below'::pg_catalog.regclass)) IS NOT TRUE THEN
            %3$s
        END IF;
    END IF;
    IF quorate.announces() AND pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' THEN
        IF quorate.may_tag('quorate.tags_from'::pg_catalog.regclass) AND %4$s THEN
            RAISE INFO SQLSTATE /* sqlnotice.Announcement */ USING MESSAGE = %5$s;
        ELSE
            FOUND := quorate.quick_announce();
        END IF;
    END IF;
    RETURN NEW;$short$, plain, opened, long, quorate.is_usual(), quorate.literal_id(quorate.slot_of_main(), true));
BEGIN
    PERFORM quorate.ensure_function('quorate.pass(text, oid)', format($create$
CREATE OR REPLACE FUNCTION quorate.pass(command text, relation oid) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $pass$
DECLARE
    noted pg_catalog.text; -- an assignment costs less than PERFORM
BEGIN
    %2$s
    IF NOT FOUND THEN
        PERFORM quorate.refuse(%1$L, command);
        RETURN;
    %3$sELSIF pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM quorate.announce();
    END IF;
    noted := CASE WHEN pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) ''
        THEN pg_catalog.set_config('backtrace_functions', 'quorate_passed', true) END;
END
$pass$ $create$, quorate.shard(), look, CASE WHEN beside THEN format(
    $beside$ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF NOT quorate.quick_enter(%1$L, 1) THEN
            PERFORM quorate.enter(%1$L, command, relation);
        END IF;
    $beside$, quorate.shard()) END));
    PERFORM quorate.ensure_function('quorate.check_fence(boolean, text, oid)', format($create$
CREATE OR REPLACE FUNCTION quorate.check_fence(marked boolean, command text, relation oid) RETURNS boolean LANGUAGE plpgsql AS $check$
DECLARE
    passed boolean; -- an assignment costs less than PERFORM
BEGIN
    IF marked THEN
        IF NOT pg_catalog.pg_relation_is_publishable(relation) AND quorate.stays_here(command, relation) THEN
            IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            %3$s
            END IF;
            RETURN true;
        ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            passed := quorate.pass(command, relation) IS NULL;
        END IF;
        PERFORM quorate.tell_session();
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF %2$s THEN
            passed := quorate.pass(command, relation) IS NULL;
        ELSE
            %1$s
        END IF;
    END IF;
    IF command OPERATOR(pg_catalog.=) 'TRUNCATE' THEN
        PERFORM quorate.mark_truncated(relation);
    END IF;
    RETURN true;
END
$check$ $create$, silent, CASE WHEN beside THEN 'true' ELSE
        $if$pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) ''$if$ END,
        CASE WHEN beside THEN 'PERFORM quorate.pass(command, relation);' ELSE silent END));
    PERFORM quorate.ensure_function('quorate_fence.fence()', format($create$
CREATE OR REPLACE FUNCTION quorate_fence.fence() RETURNS trigger LANGUAGE plpgsql AS $fence$
BEGIN
    %s
END
$fence$ $create$, CASE WHEN beside THEN long ELSE short END));
    -- The function names the sequence, so it and its triggers are to go with that.
    IF NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = 'quorate_fence.fence()'::regprocedure
                      AND d.refclassid = 'pg_class'::regclass AND d.refobjid = 'quorate.opened'::regclass) THEN
        INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
        VALUES ('pg_proc'::regclass, 'quorate_fence.fence()'::regprocedure, 0, 'pg_class'::regclass, 'quorate.opened'::regclass, 0, 'n');
    END IF;
    -- The sidecar proves with an UPDATE of this table that the fence lets writers pass, before it says that it does.
    IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = 'quorate.open'::regclass AND t.tgname = 'quorate_proof') THEN
        PERFORM quorate.add_trigger('quorate.open'::regclass, 'quorate_proof', 'quorate_fence.fence()'::regprocedure, 18, 'A'); -- BEFORE UPDATE
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = 'quorate.open'::regclass;
    END IF;
    IF (pg_sequence_last_value('quorate.opened') IS NOT DISTINCT FROM quorate.started())
       <> EXISTS (SELECT FROM quorate.open o WHERE o.shard = quorate.shard() AND o.postmaster_start = pg_postmaster_start_time()) THEN
        PERFORM quorate.setval('quorate.opened', 1, false), quorate.note_opened(); -- an earlier version does not reset it
    END IF;
END $make$;

-- note_opened sets the sequences of the short cuts if the fence is open, and quorate.opened last. It runs
-- after the opening has committed. The millisecond is more than quick_tag loses by rounding.
CREATE OR REPLACE FUNCTION quorate.note_opened() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.open o WHERE o.shard = quorate.shard() AND o.postmaster_start = pg_postmaster_start_time()) THEN
        PERFORM quorate.setval('quorate.tags_from', coalesce((SELECT (1e6 * extract(epoch FROM t.opened))::bigint FROM quorate.opening_time t WHERE t.shard = quorate.shard()), 0) + 1000);
        PERFORM quorate.setval('quorate.opened_below', pg_snapshot_xmax(quorate.own_snapshot())::text::bigint);
        PERFORM quorate.setval('quorate.opened', quorate.started());
    END IF;
END $$;

-- leader names the region that takes the writes of a shard, null if none is known.
CREATE OR REPLACE FUNCTION quorate.leader(shard text DEFAULT 'main') RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
$$ SELECT nullif(p.state->>'leader', '') FROM quorate.published p
    WHERE p.shard = CASE WHEN EXISTS (SELECT FROM quorate.shard s WHERE s.name = leader.shard AND NOT s.apart) THEN quorate.shard() ELSE leader.shard END $$;

-- refuse raises 25006 unless the session replays the log. session_replication_role,
-- which any bulk loader sets, makes no difference. Clients repeat what
-- fails with 25006, so a transaction that has written in another log gets 0A000: it would
-- fail in every region. If the shard has got its log meanwhile, repeating helps.
CREATE OR REPLACE FUNCTION quorate.refuse(shard text, command text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    leads text;
    here  text;
    wrote text;
BEGIN
    IF quorate.is_replay() THEN
        RETURN; -- before all else: each statement of replay comes here
    END IF;
    wrote := nullif(current_setting('quorate.wrote', true), '');
    IF wrote <> quorate.log_of(shard) AND NOT EXISTS (SELECT FROM quorate.shard s WHERE s.name = refuse.shard AND quorate.row_age(s.xmin) < 0) THEN
        PERFORM quorate.refuse_second(command, wrote);
    END IF;
    leads := quorate.leader(quorate.log_of(shard));
    here := (SELECT i.region FROM quorate.identity i);
    RAISE EXCEPTION USING
        ERRCODE = '25006',
        MESSAGE = format('cannot execute %s: region %s does not take writes of shard %s', command, here, shard),
        HINT = CASE
            WHEN leads IS NULL THEN format('No leader of shard %s is known at the moment; try again shortly.', shard)
            WHEN leads = here THEN format('Region %s leads shard %s, but is not open for this transaction: start a new one.', here, shard)
            ELSE format('The leader of shard %s is region %s.', shard, leads) || CASE WHEN EXISTS (SELECT FROM quorate.shard)
                THEN format(' Sessions on listen.postgres reach it with the option -cquorate.shard=%s.', shard) ELSE '' END END;
END $$;

-- refuse_second raises the error of a transaction that writes in a second log.
CREATE OR REPLACE FUNCTION quorate.refuse_second(command text, wrote text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000',
        MESSAGE = format('cannot execute %s: this transaction has written in shard %s', command, wrote),
        HINT = 'A transaction writes in one shard. Commit first, keep both tables in one shard, or fold the shards meanwhile with "paxosctl shard migrate --all -- COMMAND".';
END $$;

-- unfenced lists the tables that need a fence and have none, or one that is partly
-- disabled.
CREATE OR REPLACE VIEW quorate.unfenced AS
    SELECT c.oid AS relation
      FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
     WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
       AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'quorate') AND n.nspname NOT LIKE 'pg\_toast%'
       AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t
                        WHERE t.tgrelid = c.oid AND t.tgname = 'quorate_fence' AND t.tgenabled = 'A' AND t.tgisinternal
                          AND (t.tgfoid = pg_catalog.to_regprocedure('quorate_fence.fence()')
                            OR t.tgfoid IN (SELECT s.fence FROM quorate.shard s)
                            OR t.tgfoid IN (pg_catalog.to_regprocedure('quorate_fence.parent()'), pg_catalog.to_regprocedure('quorate_fence.closed()'))));

-- add_trigger writes an internal trigger to the catalogs. A session notices it when the row of
-- the table in pg_class is written.
CREATE OR REPLACE FUNCTION quorate.add_trigger(relation oid, name name, function oid, type integer, enabled "char") RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    made oid := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
BEGIN
    INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
                            tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs)
    VALUES (made, relation, 0, name, function, type, enabled, true, 0, 0, 0, false, false, 0, '', '');
    INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
    VALUES ('pg_trigger'::regclass, made, 0, 'pg_class'::regclass, relation, 0, 'a'),
           ('pg_trigger'::regclass, made, 0, 'pg_proc'::regclass, function, 0, 'n');
END $$;

-- protect gives a table that needs a fence its fence. It writes to the catalogs what
-- CREATE TRIGGER and ALTER TABLE … ENABLE ALWAYS would write, because each of these is
-- a command of its own, with event triggers that cost more than the CREATE TABLE they
-- belong to. The caller's command holds a lock on the table that keeps writers out. The
-- fence is marked internal, like a foreign key's triggers: dumps and tools that compare
-- schemas do not see it, so that a dump can be restored anywhere, into this database
-- too.
CREATE OR REPLACE FUNCTION quorate.protect(relation oid) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    function oid := 'quorate_fence.fence()'::regprocedure;
    fence oid;
    whole boolean;
    marked boolean;
BEGIN
    SELECT t.tgfoid, t.tgenabled = 'A' AND t.tgisinternal, t.tgnargs > 0 INTO fence, whole, marked FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = 'quorate_fence';
    PERFORM quorate.fit_brake(relation, fence IS NULL);
    IF fence IS NULL THEN -- only an unreported table appears in a shard that has a log of its own
        function := coalesce((SELECT CASE quorate.present_shard_of(n.nspname::text) WHEN s.name THEN s.fence ELSE to_regprocedure('quorate_fence.closed()')::oid END
                                FROM quorate.shard s JOIN pg_namespace n ON n.nspname = ANY (s.schemas) JOIN pg_class c ON c.relnamespace = n.oid
                               WHERE s.apart AND c.oid = relation), function);
    ELSIF fence <> function THEN
        IF fence = ANY (ARRAY(SELECT s.fence FROM quorate.shard s UNION ALL SELECT to_regprocedure(f) FROM unnest('{quorate_fence.parent(),quorate_fence.closed()}'::text[]) f)) THEN
            function := fence; -- see quorate.place_fences
        END IF;
    END IF;
    IF fence = function THEN
        IF marked OR NOT pg_relation_is_publishable(relation) THEN
            PERFORM quorate.mark_unlogged(relation);
        END IF;
        IF whole THEN
            RETURN;
        END IF;
        UPDATE pg_trigger t SET tgenabled = 'A', tgisinternal = true WHERE t.tgrelid = relation AND t.tgname = 'quorate_fence';
    ELSE
        IF fence IS NOT NULL THEN
            DELETE FROM pg_depend d USING pg_trigger t WHERE t.tgrelid = relation AND t.tgname = 'quorate_fence' AND d.classid = 'pg_trigger'::regclass AND d.objid = t.oid;
            DELETE FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = 'quorate_fence';
        END IF;
        -- 62: BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE, FOR EACH STATEMENT.
        IF current_setting('transaction_isolation') = 'read committed' THEN
            PERFORM quorate.add_trigger(relation, 'quorate_fence', function, 62, 'A');
        ELSE
            BEGIN
                PERFORM quorate.add_trigger(relation, 'quorate_fence', function, 62, 'A');
            EXCEPTION WHEN unique_violation THEN
                RETURN; -- the table is younger than this transaction's snapshot, which does not show its fence
            END;
        END IF;
        IF NOT pg_relation_is_publishable(relation) THEN
            PERFORM quorate.mark_unlogged(relation);
        END IF;
    END IF;
    -- Writing this row, changed or not, makes every session reload the table's triggers.
    UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation;
END $$;

-- A row in loosened has these triggers fastened again before the commit. A deferred row does so by a trigger, and is deleted at once.
-- Any other waits for quorate.end_confinement, because PostgreSQL defers no trigger in a security-restricted operation.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.loosened (triggers oid[] NOT NULL, deferred boolean NOT NULL);

-- fasten_triggers marks triggers internal again, and enables a fence that was disabled meanwhile.
CREATE OR REPLACE FUNCTION quorate.fasten_triggers(triggers oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    PERFORM quorate.protect(t.tgrelid) FROM pg_trigger t WHERE t.oid = ANY (triggers) AND t.tgname = 'quorate_fence' AND t.tgenabled <> 'A';
    UPDATE pg_trigger t SET tgisinternal = true WHERE t.oid = ANY (triggers) AND NOT t.tgisinternal;
END $$;

CREATE OR REPLACE FUNCTION quorate.fasten_at_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.fasten_triggers(NEW.triggers);
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.loosened'::pg_catalog.regclass AND tgname = 'fasten_at_commit') THEN
        CREATE CONSTRAINT TRIGGER fasten_at_commit AFTER INSERT ON quorate.loosened INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.deferred)
            EXECUTE FUNCTION quorate.fasten_at_commit();
        ALTER TABLE quorate.loosened ENABLE ALWAYS TRIGGER fasten_at_commit;
    END IF;
END $$;

-- is_hidden_trigger reports whether a name is that of a trigger which Quorate gives the application's tables.
CREATE OR REPLACE FUNCTION quorate.is_hidden_trigger(name name) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN name ~ '^quorate_(?:fence|row|brake|generated(?:_old|_proved|_all)?|hashed_[0-9]+)$|^Quorate_(?:parent|added|key)_[0-9_]+$';

-- loosen lets the owner of a table who is no superuser run ALTER TABLE … DISABLE
-- TRIGGER ALL, which PostgreSQL refuses if a trigger is marked internal. The fence
-- stays in force: before any other command of the session, fasten restores what this
-- one changed. Every role can call loosen, and can clear the setting by which fasten finds the
-- table. So the row in loosened sees to it that no other session ever finds a loose fence. Where neither of its
-- two ways is open, as in the build of an index, PostgreSQL refuses the deferred trigger and so the call.
CREATE OR REPLACE FUNCTION quorate.loosen(relation regclass) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    loose  oid[];
    queued tid;
BEGIN
    WITH changed AS (UPDATE pg_trigger t SET tgisinternal = false
         WHERE t.tgrelid = relation AND quorate.is_hidden_trigger(t.tgname) AND t.tgisinternal RETURNING t.oid)
    SELECT array_agg(c.oid) INTO loose FROM changed c;
    IF loose IS NOT NULL THEN
        IF quorate.is_sidecar() AND quorate.confines() THEN
            INSERT INTO quorate.loosened VALUES (loose, false);
        ELSE
            SET CONSTRAINTS quorate.fasten_at_commit DEFERRED;
            INSERT INTO quorate.loosened VALUES (loose, true) RETURNING ctid INTO queued;
            DELETE FROM quorate.loosened l WHERE l.ctid = queued;
        END IF;
        PERFORM set_config('quorate.loose', concat(current_setting('quorate.loose', true), ' ', relation::oid), true);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.fasten() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    loose text := ltrim(current_setting('quorate.loose', true));
BEGIN
    IF loose <> '' THEN
        PERFORM quorate.protect(l::oid) FROM unnest(string_to_array(loose, ' ')) l;
        PERFORM set_config('quorate.loose', '', true);
    END IF;
END $$;

-- keep_fence refuses a command that has dropped, renamed or replaced one of the hidden triggers. The event triggers call it for
-- every role below a superuser, whatever the session is: an owner's function also runs in the sessions of the sidecar.
CREATE OR REPLACE FUNCTION quorate.keep_fence(event text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    IF event = 'sql_drop' THEN
        PERFORM FROM pg_event_trigger_dropped_objects() d WHERE d.original AND d.object_type = 'trigger' AND quorate.is_hidden_trigger(d.address_names[3]);
    ELSE
        PERFORM FROM pg_event_trigger_ddl_commands() c JOIN pg_trigger t ON t.tableoid = c.classid AND t.oid = c.objid
          WHERE quorate.is_hidden_trigger(t.tgname) OR (SELECT p.pronamespace FROM pg_proc p WHERE p.oid = t.tgfoid) = 'quorate_fence'::regnamespace;
    END IF;
    IF FOUND THEN
        PERFORM quorate.refuse_ours();
    END IF;
END $$;

-- protect_all gives every table its fence that lacks one.
CREATE OR REPLACE FUNCTION quorate.protect_all() RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation regclass;
    tables   bigint := 0;
BEGIN
    FOR relation IN SELECT u.relation FROM quorate.unfenced u LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', relation);
        PERFORM quorate.protect(relation);
        tables := tables + 1;
    END LOOP;
    RETURN tables;
END $$;

-- A dump that has schema quorate, as those of earlier versions do, contains the row of
-- quorate.open that was there at the time. Where the server has not been restarted since, it
-- would open the fence again. So a row stays only if one of the functions below has inserted it.
-- The trigger is marked internal, and so in no dump.
CREATE OR REPLACE FUNCTION quorate.admit() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    RETURN CASE WHEN context ~ ' quorate\.(open_fence|empty_fence|move_gate|try_fence)\(' THEN NEW END;
END $$;

-- guard_by gives a table such a trigger, guard_rows that one.
CREATE OR REPLACE FUNCTION quorate.guard_by(relation regclass, function regprocedure) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = relation AND t.tgname = 'quorate_admit') THEN
        PERFORM quorate.add_trigger(relation, 'quorate_admit', function, 7, 'A'); -- BEFORE INSERT, FOR EACH ROW
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = relation;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.guard_rows(relation regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT quorate.guard_by(relation, 'quorate.admit()') $$;

-- admit_ours does so for tables that several functions and the sidecar write. psql and pg_restore
-- name the table in a command of their own.
CREATE OR REPLACE FUNCTION quorate.admit_ours() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.is_sidecar() OR current_setting('application_name') ~ '^quorate( |$)' OR current_query() !~* '\m(copy|insert\s+into)\s+quorate\.' COLLATE "C" THEN
        RETURN NEW;
    END IF;
    RETURN CASE WHEN NOT quorate.says(current_query(), '\m(copy|insert\s+into)\s+quorate\.') THEN NEW END;
END $$;
SELECT quorate.guard_rows('quorate.open');
SELECT quorate.guard_by(t, 'quorate.admit_ours()') FROM unnest('{quorate.shard,quorate.joining,quorate.owned,quorate.index_build,quorate.log_batch}'::regclass[]) t;

-- open_fence and close_fence are the only ways to move a fence. Both take a ballot, and
-- return false if they find a newer one. They accept an equal ballot, because equal
-- ballots belong to one leadership, whose sidecar calls one function after the other.
CREATE OR REPLACE FUNCTION quorate.claim_fence(shard text, counter bigint, replica bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO quorate.fence_ballot AS b VALUES (shard, counter, replica)
    ON CONFLICT ON CONSTRAINT fence_ballot_pkey DO UPDATE
       SET counter = excluded.counter, replica = excluded.replica
     WHERE (b.counter, b.replica) <= (excluded.counter, excluded.replica);
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION quorate.open_fence(shard text, counter bigint, replica bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET synchronous_commit = local AS $$
BEGIN
    IF NOT quorate.claim_fence(shard, counter, replica) THEN
        RETURN false;
    END IF;
    IF EXISTS (SELECT FROM quorate.open o WHERE (o.shard, o.counter, o.replica, o.postmaster_start)
                 = (open_fence.shard, open_fence.counter, open_fence.replica, pg_postmaster_start_time())) THEN
        RETURN true;
    END IF;
    -- Old snapshots would still see a row of an older ballot, so the table must get a
    -- new file. If it has no row its file is new, because only TRUNCATE removes rows.
    IF EXISTS (SELECT FROM quorate.open o WHERE o.shard = open_fence.shard) THEN
        PERFORM quorate.empty_fence(shard);
    END IF;
    INSERT INTO quorate.open VALUES (shard, counter, replica, pg_postmaster_start_time());
    IF NOT FOUND THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = 'the fence stays closed, because a trigger on quorate.open has dropped its row';
    END IF;
    UPDATE quorate.leader_snapshot SET own = true; -- see quorate.follower_snapshot
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION quorate.close_fence(shard text, counter bigint, replica bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET synchronous_commit = local AS $$
BEGIN
    IF NOT quorate.claim_fence(shard, counter, replica) THEN
        RETURN false;
    END IF;
    PERFORM quorate.empty_fence(shard);
    RETURN true;
END $$;

-- empty_fence truncates the table and inserts the rows of other shards again. Their
-- older snapshots are refused too and must be taken again.
CREATE OR REPLACE FUNCTION quorate.empty_fence(shard text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    others quorate.open[];
BEGIN
    LOCK TABLE quorate.open IN ACCESS EXCLUSIVE MODE;
    others := array(SELECT o FROM quorate.open o WHERE o.shard <> empty_fence.shard);
    TRUNCATE quorate.open RESTART IDENTITY; -- resets the short cuts and quorate.early_permit
    INSERT INTO quorate.open SELECT * FROM unnest(others);
END $$;
