-- Shards beside the one that quorate.identity names. Each has schemas of its own, and a
-- gate: an unlogged table like quorate.open, into which the fence of its tables looks. A
-- gate is open while its row is there, and the row names the log that orders the shard's
-- commits: the shard's own while it is apart, else that of main.

-- log_of names the shard whose log orders the commits of a shard.
CREATE OR REPLACE FUNCTION quorate.log_of(shard text) RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((SELECT s.name FROM quorate.shard s WHERE s.name = log_of.shard AND s.apart), quorate.shard());
END $$;

-- shard_of names the shard that a table belongs to. On its way to a shard it gets a name that no gate has.
CREATE OR REPLACE FUNCTION quorate.shard_of(relation regclass) RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT j.shard || ' (joining)' FROM quorate.joining j JOIN pg_class c ON c.oid = relation
                       JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname = j.schema::name),
                    (SELECT s.name FROM quorate.shard s JOIN pg_class c ON c.oid = relation
                       JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname = ANY (s.schemas)), quorate.shard())
$$;

-- gate returns the log of a shard that this region takes writes of, else null.
CREATE OR REPLACE FUNCTION quorate.gate(shard text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    gate integer := (SELECT s.number FROM quorate.shard s WHERE s.name = gate.shard);
    log  text;
BEGIN
    IF gate IS NULL THEN
        RETURN (SELECT o.shard FROM quorate.open o WHERE o.shard = gate.shard AND o.postmaster_start = pg_postmaster_start_time() LIMIT 1); -- a restored dump may bring a second
    END IF;
    EXECUTE format('SELECT o.log FROM quorate.gate_%s o WHERE o.postmaster_start = pg_postmaster_start_time()', gate) INTO log;
    RETURN log;
END $$;

-- entered lists the running transactions that write beside other shards, with their log.
CREATE OR REPLACE VIEW quorate.entered AS
    SELECT l.pid, coalesce(s.name, quorate.shard()) AS log
      FROM pg_catalog.pg_locks l LEFT JOIN quorate.shard s ON s.number = l.objid::integer
     WHERE l.locktype = 'advisory' AND l.classid = 1903521650 AND l.objsubid = 2 AND l.database = (SELECT d.oid FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database());

-- enter lets a transaction write in a shard, if it has written in no other log before. It names the log in quorate.wrote.
-- Any role can change that setting, so the fences go by a mark in backtrace_functions instead: see make_fence. The mark says
-- that the transaction keeps the log's own gate open, and that its draws will be checked. ROLLBACK TO frees a
-- transaction that has undone its writes. RESET ALL clears the mark, so a
-- transaction with an id is recognised by a lock, too. A transaction that had its id
-- before this region began to lead may not write: the log would refuse its commit.
CREATE OR REPLACE FUNCTION quorate.enter(shard text, command text, relation oid DEFAULT 0) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    mark   CONSTANT text := current_setting('backtrace_functions');
    wrote  text := nullif(current_setting('quorate.wrote', true), '');
    log    text;
    number integer;
    due    text; -- the mark of that log
    again  boolean;
    xid    xid8;
BEGIN
    IF quorate.is_replay() THEN
        RETURN;
    END IF;
    log := quorate.gate(shard);
    IF log IS NULL THEN
        PERFORM quorate.refuse(shard, command);
        RETURN;
    END IF;
    xid := pg_current_xact_id_if_assigned();
    number := coalesce((SELECT s.number FROM quorate.shard s WHERE s.name = log), 1);
    due := concat('quorate_passed', '_' || nullif(number, 1));
    again := mark = due OR mark !~ '^(quorate_passed|$)' AND wrote IS NOT DISTINCT FROM log; -- an operator may use the setting
    IF NOT again AND xid IS NOT NULL THEN
        wrote := coalesce((SELECT e.log FROM quorate.entered e WHERE e.pid = pg_backend_pid() AND e.log <> log LIMIT 1), wrote);
        IF xid::text::bigint < (SELECT o.horizon FROM quorate.opening o WHERE o.shard = log) THEN
            RAISE EXCEPTION USING ERRCODE = '25006',
                MESSAGE = format('cannot execute %s: this transaction began before this region took writes of shard %s', command, log),
                HINT = 'Start a new transaction.';
        END IF;
    END IF;
    IF wrote <> log THEN
        PERFORM quorate.refuse_second(concat(command, ' on ' || nullif(relation, 0)::regclass), wrote);
    END IF;
    PERFORM pg_try_advisory_xact_lock_shared(1903521650, number), set_config('quorate.wrote', log, true);
    -- DROP INDEX CONCURRENTLY must begin without a transaction id.
    IF NOT again AND (xid IS NOT NULL OR command <> 'DROP INDEX') AND current_setting('transaction_read_only') = 'off' THEN
        SET CONSTRAINTS quorate.check_draws DEFERRED;
        PERFORM quorate.watch_draws(log);
        IF mark = '' AND (shard = log OR quorate.gate(log) = log) THEN
            PERFORM set_config('backtrace_functions', due, true);
        END IF;
    END IF;
    IF current_setting('quorate.announced', true) <> '' THEN
        PERFORM quorate.announce();
    END IF;
END $$;

-- make_quick_enter creates the short cut of quorate.enter for the usual first write. The caller has found the gate of main,
-- or of a shard that is apart, open for that shard's own log. A transaction without an id has written in no other log, and
-- gets an id above the horizon. For any other transaction the function does nothing and returns false, and quorate.enter decides.
-- It lets nobody past a fence, because the caller looks into the gate and sets the mark itself.
--
-- It also sends the usual announcement: outside a subtransaction, and for a request that began after the opening. It leaves
-- every other one to quorate.announce.
CREATE OR REPLACE FUNCTION quorate.make_quick_enter() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $make$
BEGIN
    PERFORM quorate.ensure_function('quorate.quick_enter(text, integer)', format($create$
CREATE OR REPLACE FUNCTION quorate.quick_enter(log text, number integer) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $quick$
DECLARE
    noted boolean; -- an assignment costs less than PERFORM
    slot  pg_catalog.text;
BEGIN
    IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR pg_catalog.current_setting('quorate.wrote', true) OPERATOR(pg_catalog.<>) ''
       OR pg_catalog.current_setting('quorate.sidecar', true) OPERATOR(pg_catalog.=) 'on' OR pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' THEN
        RETURN false;
    END IF;
    noted := pg_catalog.num_nulls(pg_catalog.pg_try_advisory_xact_lock_shared(1903521650, number), pg_catalog.set_config('quorate.wrote', log, true),
        quorate.watch_draws(log)) IS NULL;
    IF NOT quorate.announces() THEN
        NULL;
    ELSIF (pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' AND %2$s
           AND pg_catalog.current_setting('quorate.final_log', true) OPERATOR(pg_catalog.=) log) IS NOT TRUE THEN
        NULL;
    ELSIF number OPERATOR(pg_catalog.=) 1 THEN
        IF pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started() THEN
            IF quorate.may_tag('quorate.tags_from'::pg_catalog.regclass) THEN
                RAISE INFO SQLSTATE /* sqlnotice.Announcement */ USING MESSAGE = %3$s;
                RETURN true;
            END IF;
        END IF;
    ELSE
        SELECT p.state OPERATOR(pg_catalog.->>) 'applied' INTO slot FROM quorate.published p
         WHERE p.shard OPERATOR(pg_catalog.=) log AND number OPERATOR(pg_catalog.<) 100000
           AND NOT EXISTS (SELECT FROM quorate.opening_time o WHERE o.shard OPERATOR(pg_catalog.=) log
                              AND o.opened OPERATOR(pg_catalog.>) least(pg_catalog.statement_timestamp(), pg_catalog.transaction_timestamp()));
        IF slot IS NOT NULL THEN
            RAISE INFO SQLSTATE /* sqlnotice.Announcement */ USING MESSAGE = %1$s;
            RETURN true;
        END IF;
    END IF;
    IF pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM quorate.announce();
    END IF;
    RETURN true;
END
$quick$ $create$, quorate.literal_id($slot$number, pg_catalog.lpad(slot, 13, '0')$slot$, true), quorate.is_usual(), quorate.literal_id(quorate.slot_of_main(), true)));
END $make$;

-- make_gate creates a shard's gate, unless it is there, and the functions behind its fence.
-- A gate that is there may be moved at the same time. pass_N is to the shard what quorate.pass is to main.
CREATE OR REPLACE FUNCTION quorate.make_gate(shard text, number integer) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $make$
BEGIN
    IF to_regclass(format('quorate.gate_%s', number)) IS NULL THEN
        EXECUTE format($create$
CREATE UNLOGGED TABLE quorate.gate_%1$s (
    log              name NOT NULL,
    counter          bigint NOT NULL,
    replica          bigint NOT NULL,
    postmaster_start timestamptz NOT NULL
) $create$, number);
        PERFORM quorate.hide_new_objects();
    END IF;
    PERFORM quorate.guard_rows(format('quorate.gate_%s', number)::regclass);
    PERFORM quorate.ensure_function(format('quorate_fence.pass_%s(text, oid)', number), format($create$
CREATE OR REPLACE FUNCTION quorate_fence.pass_%2$s(command text, relation oid) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $pass$
DECLARE
    log pg_catalog.text;
BEGIN
    SELECT o.log INTO log FROM quorate.gate_%2$s o WHERE o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
    IF (CASE WHEN log OPERATOR(pg_catalog.=) %1$L THEN quorate.quick_enter(%1$L, %2$s) END) THEN
        log := CASE WHEN pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) ''
            THEN pg_catalog.set_config('backtrace_functions', 'quorate_passed_%2$s', true) END;
    ELSIF (log OPERATOR(pg_catalog.<>) %1$L AND pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) 'quorate_passed') IS NOT TRUE THEN
        PERFORM quorate.enter(%1$L, command, relation); -- unless the shard is folded, and the transaction has entered main's log
    END IF;
    RETURN true;
END
$pass$ $create$, shard, number));
    PERFORM quorate.ensure_function(format('quorate_fence.fence_%s()', number), format($create$
CREATE OR REPLACE FUNCTION quorate_fence.fence_%1$s() RETURNS trigger LANGUAGE plpgsql AS $fence$
BEGIN
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed_%1$s' THEN
        IF pg_catalog.to_regclass('quorate.gate_%1$s') IS NULL THEN
            RETURN NULL; -- restored outside a cluster
        END IF;
        FOUND := quorate_fence.pass_%1$s(TG_OP, TG_RELID); -- an assignment costs less than PERFORM
    END IF;
    IF TG_NARGS OPERATOR(pg_catalog.>) 0 THEN
        PERFORM quorate.tell_session() WHERE pg_catalog.pg_relation_is_publishable(TG_RELID) OR NOT quorate.stays_here(TG_OP, TG_RELID); -- see quorate.attend
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'TRUNCATE' THEN
        PERFORM quorate.mark_truncated(TG_RELID);
    END IF;
    RETURN NULL;
END
$fence$ $create$, number));
    PERFORM quorate.ensure_function(format('quorate_fence.row_%s()', number), format($create$
CREATE OR REPLACE FUNCTION quorate_fence.row_%1$s() RETURNS trigger LANGUAGE plpgsql AS $row$
BEGIN
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed_%1$s' THEN
        IF pg_catalog.to_regclass('quorate.gate_%1$s') IS NOT NULL THEN
            FOUND := CASE WHEN NOT quorate.is_replay() THEN quorate_fence.pass_%1$s(TG_OP, TG_RELID) END;
        END IF;
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'DELETE' THEN
        RETURN OLD;
    END IF;
    RETURN NEW;
END
$row$ $create$, number));
    RETURN to_regprocedure(format('quorate_fence.fence_%s()', number));
END $make$;

-- A partitioned table may have partitions in several shards. Rows that are written through
-- it do not fire the statement triggers of the partitions, so there each row is checked, by
-- quorate_fence.row_N, and the fence of the partitioned table lets all pass.
CREATE OR REPLACE FUNCTION quorate_fence.parent() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_NARGS OPERATOR(pg_catalog.>) 0 THEN
        PERFORM quorate.tell_session(); -- see quorate.attend
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'TRUNCATE' AND pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
        PERFORM quorate.mark_truncated(TG_RELID);
    END IF;
    RETURN NULL;
END $$;

-- row_1 is row_N for main, which has no gate of its own.
CREATE OR REPLACE FUNCTION quorate_fence.row_1() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' AND pg_catalog.to_regclass('quorate.open') IS NOT NULL THEN
        PERFORM quorate.pass(TG_OP, TG_RELID);
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'DELETE' THEN
        RETURN OLD;
    END IF;
    RETURN NEW;
END $$;

-- spanning_parts returns the tables that have these triggers, or null.
CREATE OR REPLACE FUNCTION quorate.spanning_parts() RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT array_agg((SELECT t.tgrelid FROM pg_trigger t WHERE t.oid = d.objid LIMIT 1))
              FROM (SELECT 'parent' UNION ALL SELECT 'row_1' UNION ALL SELECT 'row_' || s.number FROM quorate.shard s) f (name),
                   LATERAL (SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = to_regprocedure(format('quorate_fence.%s()', f.name))
                               AND d.classid IS NOT DISTINCT FROM 'pg_trigger'::regclass OFFSET 0) d); -- see quorate.crossings
END $$;

-- all_parts returns those, and all that may need them.
CREATE OR REPLACE FUNCTION quorate.all_parts() RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS
$$ SELECT ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind = 'p' OR c.relkind = 'r' AND c.relispartition UNION SELECT unnest(quorate.spanning_parts())) $$;

-- misplaced_among lists the tables whose triggers do not fit that, among some that include whole trees of partitions. due is the function
-- of quorate_fence that belongs there, null for the ordinary fence alone. apart is a shard with a log of its own that the table is
-- in, or that its tree reaches.
CREATE OR REPLACE FUNCTION quorate.misplaced_among(relations oid[]) RETURNS TABLE (relation oid, parent boolean, due text, apart text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH tables AS ( -- With OFFSET each is looked up by itself.
        SELECT c.oid, c.relkind = 'p' AS parent, coalesce(pg_partition_root(c.oid), c.oid) AS root, coalesce(s.number, 1) AS number, CASE WHEN s.apart THEN s.name END AS apart
          FROM unnest(relations) r (oid), LATERAL (SELECT * FROM pg_class c WHERE c.oid = r.oid AND c.relkind IN ('r', 'p') OFFSET 0) c
          LEFT JOIN LATERAL (SELECT s.* FROM quorate.shard s WHERE (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) = ANY (s.schemas) OFFSET 0) s ON true),
    fitting AS (
        SELECT t.oid, t.parent, min(t.apart) OVER tree AS apart,
               CASE WHEN min(t.number) OVER tree = max(t.number) OVER tree THEN NULL WHEN t.parent THEN 'parent' ELSE 'row_' || t.number END AS due
          FROM tables t WINDOW tree AS (PARTITION BY t.root))
    SELECT f.oid, f.parent, f.due, f.apart FROM fitting f WHERE f.due IS DISTINCT FROM (
        SELECT (SELECT p.proname FROM pg_proc p WHERE p.oid = t.tgfoid) FROM pg_trigger t
         WHERE t.tgrelid = f.oid AND t.tgname = CASE WHEN f.parent THEN 'quorate_fence' ELSE 'quorate_row' END::name AND t.tgenabled = 'A' AND t.tgisinternal
           AND (NOT f.parent OR t.tgfoid = 'quorate_fence.parent()'::regprocedure) LIMIT 1);
END $$;

-- place_parts puts that right. It keeps writers out of the tables meanwhile.
CREATE OR REPLACE FUNCTION quorate.place_parts(relations oid[]) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    part     record;
    function oid;
BEGIN
    FOR part IN SELECT m.relation, CASE WHEN m.due IS NOT NULL THEN to_regprocedure(format('quorate_fence.%s()', m.due)) END AS due, m.parent
                  FROM quorate.misplaced_among(relations) m ORDER BY m.relation LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', part.relation::regclass);
        IF part.parent THEN
            function := coalesce(part.due, (SELECT s.fence FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN quorate.shard s ON n.nspname = ANY (s.schemas)
                                             WHERE c.oid = part.relation), 'quorate_fence.fence()'::regprocedure);
            PERFORM quorate.change_fence(t.oid, function) FROM pg_trigger t WHERE t.tgrelid = part.relation AND t.tgname = 'quorate_fence';
            CONTINUE;
        END IF;
        DELETE FROM pg_depend d USING pg_trigger t
         WHERE t.tgrelid = part.relation AND t.tgname = 'quorate_row' AND d.classid = 'pg_trigger'::regclass AND d.objid = t.oid;
        DELETE FROM pg_trigger t WHERE t.tgrelid = part.relation AND t.tgname = 'quorate_row';
        IF part.due IS NOT NULL THEN
            -- 31: BEFORE INSERT OR UPDATE OR DELETE, FOR EACH ROW.
            PERFORM quorate.add_trigger(part.relation, 'quorate_row', part.due, 31, 'A');
        END IF;
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = part.relation;
    END LOOP;
END $$;

-- change_fence gives a fence another function.
CREATE OR REPLACE FUNCTION quorate.change_fence(fence oid, function oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE pg_trigger t SET tgfoid = function WHERE t.oid = fence;
    UPDATE pg_depend d SET refobjid = function
     WHERE d.classid = 'pg_trigger'::regclass AND d.objid = fence AND d.refclassid = 'pg_proc'::regclass;
    -- This makes sessions reload the trigger.
    UPDATE pg_class c SET relhastriggers = true FROM pg_trigger t WHERE t.oid = fence AND c.oid = t.tgrelid;
END $$;

-- place_fences gives the tables of a shard its fence in place of that of main, and those
-- that have left its schemas that of main again. It keeps writers out meanwhile.
CREATE OR REPLACE FUNCTION quorate.place_fences(shard text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ours     quorate.shard%ROWTYPE;
    relation oid;
    fence    oid;
    due      oid;
BEGIN
    SELECT * INTO ours FROM quorate.shard s WHERE s.name = place_fences.shard;
    FOR relation, fence, due IN
        SELECT t.tgrelid, t.oid, CASE WHEN n.nspname = ANY (ours.schemas) THEN ours.fence ELSE 'quorate_fence.fence()'::regprocedure END
          FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE t.tgname = 'quorate_fence' AND (n.nspname = ANY (ours.schemas)) <> (t.tgfoid = ours.fence) AND t.tgfoid <> 'quorate_fence.parent()'::regprocedure
           AND t.tgfoid <> 'quorate_fence.closed()'::regprocedure -- see quorate.open_closed
         ORDER BY c.oid
    LOOP
        EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', relation::regclass);
        PERFORM quorate.change_fence(fence, due);
    END LOOP;
    PERFORM quorate.place_parts(quorate.all_parts());
END $$;

-- unentered has a row from the creation of the first shard until a shard gets a log. Meanwhile transactions may be open that have
-- passed the fence of a single log, and so have entered none: see catalog.AwaitUnentered.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.unentered ();

-- place_shard records a shard as the log has it. The first call makes its gate, closed. A dropped one has no schemas.
--
-- A call for a shard that is recorded so already only mends. It leaves main's fence on the tables that
-- were created while the shard was folded, because their writers may wait in COMMIT for the caller.
CREATE OR REPLACE FUNCTION quorate.place_shard(shard text, number integer, schemas text[], leader text, apart boolean, decided bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    was_apart boolean;
BEGIN
    PERFORM quorate.note_deferring();
    SELECT s.apart INTO was_apart FROM quorate.shard s WHERE s.name = place_shard.shard AND s.decided = place_shard.decided;
    IF FOUND THEN
        PERFORM quorate.make_gate(shard, number), quorate.make_tell_id(), quorate.make_fence(), quorate.make_present_shard_of();
        IF was_apart THEN
            PERFORM quorate.place_fences(shard), quorate.place_keys(shard);
        ELSE
            PERFORM quorate.place_parts(quorate.all_parts());
        END IF;
        RETURN;
    END IF;
    IF apart THEN
        DELETE FROM quorate.unentered;
    ELSIF NOT quorate.has_shards() THEN
        INSERT INTO quorate.unentered DEFAULT VALUES;
    END IF;
    INSERT INTO quorate.shard AS s VALUES (shard, number, coalesce(schemas, '{}'), leader, apart, decided, quorate.make_gate(shard, number))
    ON CONFLICT ON CONSTRAINT shard_pkey DO UPDATE SET schemas = excluded.schemas, leader = excluded.leader, apart = excluded.apart, decided = excluded.decided, fence = excluded.fence
     WHERE s.decided <> excluded.decided;
    IF FOUND THEN -- a new log, or the same one after others have written
        DELETE FROM quorate.opening o WHERE o.shard = place_shard.shard;
        -- Replay records the newest that the sidecar has learned: the shard that a schema has left may follow later.
        UPDATE quorate.shard s SET schemas = ARRAY(SELECT n FROM unnest(s.schemas) n WHERE n <> ALL (place_shard.schemas))
         WHERE s.name <> place_shard.shard AND s.schemas && place_shard.schemas;
        DELETE FROM quorate.joining j WHERE j.shard = place_shard.shard AND j.slot IS NOT NULL OR j.schema = ANY (place_shard.schemas);
        PERFORM quorate.open_closed();
    END IF;
    PERFORM quorate.make_tell_id(), quorate.make_fence(), quorate.make_present_shard_of(), quorate.place_fences(shard), quorate.note_sequence_change();
    IF apart OR coalesce(schemas, '{}') = '{}' THEN -- a folded shard needs no triggers for its keys, and a dropped one must not keep any
        PERFORM quorate.place_keys(shard);
    END IF;
END $$;

-- move_gate opens a shard's gate for a log or, without one, closes it. Like open_fence
-- and close_fence it takes the ballot of the leadership, in the log that decides, and
-- returns false if it finds a newer one. A shard's own log does not close a gate that is open
-- for main's: the sidecar may not have learned of the fold yet, and nothing would open it again.
CREATE OR REPLACE FUNCTION quorate.move_gate(shard text, decides text, counter bigint, replica bigint, opens boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET synchronous_commit = local AS $$
DECLARE
    gate text := (SELECT format('quorate.gate_%s', s.number) FROM quorate.shard s WHERE s.name = move_gate.shard);
    there boolean;
BEGIN
    IF NOT quorate.claim_fence(CASE decides WHEN shard THEN shard ELSE format('%s in %s', shard, decides) END, counter, replica) THEN
        RETURN false;
    END IF;
    IF opens THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %s o WHERE (o.log, o.counter, o.replica, o.postmaster_start) = ($1, $2, $3, pg_postmaster_start_time()))', gate)
           INTO there USING decides::name, counter, replica;
        IF there THEN
            RETURN true;
        END IF;
    ELSIF gate IS NULL THEN
        RETURN true; -- replay has not made the shard yet
    ELSIF decides = shard THEN
        IF quorate.gate(shard) <> shard THEN
            RETURN true; -- without waiting for main's writers
        END IF;
        EXECUTE format('LOCK TABLE %s', gate);
        IF quorate.gate(shard) <> shard THEN
            RETURN true;
        END IF;
    END IF;
    -- Older snapshots would still see a row: only a new file is empty for all.
    EXECUTE format('SELECT EXISTS (SELECT FROM %s)', gate) INTO there;
    IF there OR NOT opens THEN
        EXECUTE format('TRUNCATE %s', gate);
    END IF;
    IF opens THEN
        EXECUTE format('INSERT INTO %s VALUES ($1, $2, $3, pg_postmaster_start_time()) RETURNING true', gate) INTO there USING decides, counter, replica;
        IF there IS NULL THEN
            RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = format('the gate stays closed, because a trigger on %s has dropped its row', gate);
        END IF;
    END IF;
    RETURN true;
END $$;

-- touched returns the relations whose place among the shards the running command may have changed, or null. They come with their
-- whole trees of partitions, and with their heirs. The server reports neither a detached partition nor a dropped one's tree.
CREATE OR REPLACE FUNCTION quorate.touched(tag text) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    named oid[];
BEGIN
    IF tag IN ('ALTER SCHEMA', 'ALTER EXTENSION') THEN
        RETURN quorate.all_relations();
    ELSIF tag IN ('DROP TABLE', 'DROP SCHEMA', 'DROP OWNED') THEN
        named := quorate.spanning_parts();
    ELSIF tag NOT IN ('COMMENT', 'GRANT', 'REVOKE') THEN
        SELECT array_agg(r.oid) INTO named FROM pg_event_trigger_ddl_commands() d, LATERAL (
            SELECT d.objid WHERE d.classid = 'pg_class'::regclass AND d.object_type NOT IN ('index', 'view')
            UNION ALL -- the tables of a type, or with columns of a domain
            SELECT q.objid FROM pg_depend q WHERE tag IN ('ALTER DOMAIN', 'ALTER TYPE') AND q.refclassid = 'pg_type'::regclass AND q.classid IS NOT DISTINCT FROM 'pg_class'::regclass
               AND q.refobjid = CASE d.classid WHEN 'pg_type'::regclass THEN d.objid ELSE (SELECT c.reltype FROM pg_class c WHERE c.oid = d.objid LIMIT 1) END OFFSET 0) r (oid);
        IF tag = 'ALTER TABLE' AND EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = ANY (named)) THEN
            named := named || quorate.spanning_parts();
        END IF;
    END IF;
    IF named IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN ARRAY(SELECT quorate.family(ARRAY(SELECT coalesce(pg_partition_root(r), r)::oid FROM unnest(named) r)));
END $$;

-- running_text returns a query string that has the running command, or null if that is not known. context is as for this_statement.
CREATE OR REPLACE FUNCTION quorate.running_text(tag text, context text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN coalesce(current_setting('quorate.in_extension', true), '') IN ('', '0') AND coalesce(context ^@ 'SQL statement "', true)
        THEN quorate.running_query(tag, context) END;
END $$;

-- residents counts the objects in the schemas of shards beside main. After SET SCHEMA nothing
-- else says where an object was. It runs only for a command that may say so.
CREATE OR REPLACE FUNCTION quorate.residents() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(n.nspname, (SELECT count(*) FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid))
      FROM quorate.shard s JOIN pg_namespace n ON n.nspname = ANY (s.schemas)
$$;

-- built lists what relations are built on: their columns, defaults, constraints and indexes. It leaves the parents of keys to quorate.vet_parents.
CREATE OR REPLACE VIEW quorate.built AS
    SELECT q.refclassid AS classid, q.refobjid AS objid, n.nspname AS schema, c.relkind AS kind
      FROM pg_catalog.pg_depend q LEFT JOIN pg_catalog.pg_attrdef f ON q.classid = 'pg_catalog.pg_attrdef'::regclass AND f.oid = q.objid
      LEFT JOIN pg_catalog.pg_constraint k ON q.classid = 'pg_catalog.pg_constraint'::regclass AND k.oid = q.objid
      JOIN pg_catalog.pg_class c ON c.oid = coalesce(f.adrelid, k.conrelid, CASE q.classid WHEN 'pg_catalog.pg_class'::regclass THEN q.objid END)
      JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
     WHERE k.contype IS DISTINCT FROM 'f' OR q.refclassid <> 'pg_catalog.pg_class'::regclass;

-- shards_built_on lists the shards beside main whose relations are built on some objects, however indirectly: through the types
-- that contain a type, and through the functions, operators, defaults and constraints that call a function.
CREATE OR REPLACE FUNCTION quorate.shards_built_on(classes oid[], objects oid[]) RETURNS TABLE (shard text, apart boolean, object text)
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE built (classid, objid) AS (
        SELECT * FROM unnest(classes, objects)
         UNION SELECT x.classid, x.objid FROM built b, LATERAL (
            SELECT q.classid, q.objid FROM pg_depend q
             WHERE q.refclassid = b.classid AND q.refobjid = b.objid AND (q.classid::bigint IN ('pg_type'::regclass::bigint, 'pg_class'::regclass::bigint)
                OR b.classid = ANY ('{pg_proc,pg_operator}'::regclass[]) AND q.classid::bigint = ANY ('{pg_proc,pg_operator,pg_attrdef,pg_constraint}'::regclass[]::oid[]::bigint[]))
             UNION ALL SELECT 'pg_type'::regclass::oid, c.reltype FROM pg_class c WHERE b.classid = 'pg_class'::regclass AND c.oid = b.objid AND c.reltype <> 0
             UNION ALL SELECT q.refclassid, q.refobjid FROM pg_depend q -- the table or the domain that it belongs to
                        WHERE b.classid = ANY ('{pg_attrdef,pg_constraint}'::regclass[]) AND q.classid = b.classid AND q.objid = b.objid AND q.deptype IN ('a', 'i') OFFSET 0) x)
    SELECT s.name, s.apart, c.oid::regclass::text FROM built b, LATERAL ( -- With OFFSET each is looked up by itself.
               SELECT c.oid, (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) AS schema FROM pg_class c
                WHERE b.classid = 'pg_class'::regclass AND c.oid = b.objid AND c.relkind IN ('r', 'p', 'm', 'c', 'i', 'I') OFFSET 0) c
      JOIN quorate.shard s ON c.schema = ANY (s.schemas);
END $$;

-- reached lists the shards beside main that a change of the schema reaches, with an object of
-- each: one that is in its schemas or was, or that something of the shard is built on.
CREATE OR REPLACE FUNCTION quorate.reached(tag text) RETURNS TABLE (shard text, apart boolean, object text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY SELECT s.name, s.apart, d.object_identity FROM pg_event_trigger_ddl_commands() d JOIN quorate.shard s ON d.object_type <> 'view'
       AND (d.schema_name = ANY (s.schemas)
         OR d.object_type = 'schema' AND EXISTS ( -- it has a new name
            SELECT FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid WHERE t.tgfoid = s.fence AND c.relnamespace = d.objid)
         OR d.schema_name IS NULL AND EXISTS ( -- triggers, rules and policies have the schema of their table
            SELECT FROM (SELECT t.tgrelid FROM pg_trigger t WHERE d.classid = 'pg_trigger'::regclass AND d.objid IN (t.oid, t.tgparentid)
                         UNION ALL SELECT r.ev_class FROM pg_rewrite r WHERE d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid
                         UNION ALL SELECT p.polrelid FROM pg_policy p WHERE d.classid = 'pg_policy'::regclass AND p.oid = d.objid) o (relation)
              JOIN pg_class c ON c.oid = o.relation AND c.relkind <> 'v' JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname = ANY (s.schemas))
         OR (tag NOT LIKE 'CREATE %' OR tag IN ('CREATE FUNCTION', 'CREATE INDEX')) AND EXISTS (
            SELECT FROM quorate.built b WHERE b.classid = d.classid AND b.objid = d.objid AND b.schema = ANY (s.schemas) AND b.kind <> 'v'));
    IF current_setting('quorate.residents', true) <> '' THEN -- SET SCHEMA
        RETURN QUERY SELECT s.name, s.apart, coalesce(quote_ident(b.schema) || substr(d.object_identity, length(quote_ident(d.schema_name)) + 1), d.object_identity)
          FROM jsonb_each(current_setting('quorate.residents')::jsonb) b (schema, objects) JOIN jsonb_each(quorate.residents()) n (schema, objects) USING (schema)
          JOIN quorate.shard s ON b.schema = ANY (s.schemas), pg_event_trigger_ddl_commands() d WHERE n.objects < b.objects;
    END IF;
    -- A view takes a name that the shard's leader may give to an index.
    RETURN QUERY SELECT s.name, s.apart, d.object_identity FROM pg_event_trigger_ddl_commands() d JOIN quorate.shard s ON d.schema_name = ANY (s.schemas)
        JOIN pg_type t ON t.typrelid = d.objid AND quorate.is_own(t.xmin) WHERE d.object_type = 'view';
    IF tag LIKE 'ALTER %' OR tag IN ('CREATE VIEW', 'CREATE FUNCTION') THEN -- a change of a type or a function that its tables use
        RETURN QUERY SELECT u.* FROM (SELECT array_agg(d.classid), array_agg(d.objid) FROM pg_event_trigger_ddl_commands() d) d (classes, objects),
            quorate.shards_built_on(d.classes, d.objects) u;
    END IF;
END $$;

-- refuse_reach refuses a change of the schema that reaches a shard with a log of its own:
-- the schema has one order, that of main's log. A change that reaches a folded shard passes
-- its gate, as a write does: the shard has no log of its own before this has ended.
CREATE OR REPLACE FUNCTION quorate.refuse_reach(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    reached record;
    touched oid[];
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.live_shard) OR quorate.is_replay() OR quorate.is_bookkeeping()
       OR NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() d -- GRANT names no object
                       WHERE NOT coalesce(d.schema_name = 'pg_temp', d.object_identity ~ '\mpg_temp\.', false)) THEN
        RETURN;
    END IF;
    IF tag IN ('GRANT', 'REVOKE') AND pg_my_temp_schema() <> 0 THEN
        RETURN; -- ddl_end finds out whether it names only temporary objects
    END IF;
    IF tag IN ('GRANT', 'REVOKE', 'COMMENT') -- no row depends on it
       AND NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'index') THEN -- which the shard's leader may drop
        PERFORM quorate.enter(quorate.shard(), tag);
        RETURN;
    END IF;
    PERFORM quorate.await_joins(tag, NULL);
    IF tag = 'ALTER SCHEMA' THEN
        SELECT s.name INTO reached FROM pg_event_trigger_ddl_commands() d JOIN pg_namespace n ON n.oid = d.objid
          JOIN quorate.shard s ON n.nspname <> ALL (s.schemas) AND EXISTS (SELECT FROM pg_class c JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = s.fence WHERE c.relnamespace = n.oid) LIMIT 1;
        IF FOUND THEN
            RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot rename a schema of shard %s', reached.name),
                HINT = 'Give the schema to main first, with "paxosctl shard move" or "paxosctl shard drop".';
        END IF;
    END IF;
    touched := quorate.touched(tag);
    IF touched IS NOT NULL THEN -- a change of what is partitioned over such a shard
        PERFORM quorate.refuse_apart(tag, m.relation::regclass::text, m.apart) FROM quorate.misplaced_among(touched) m WHERE m.apart IS NOT NULL;
    END IF;
    FOR reached IN SELECT r.shard, r.apart, min(r.object) AS object FROM quorate.reached(tag) r GROUP BY r.shard, r.apart ORDER BY r.apart DESC LOOP
        IF reached.apart THEN
            PERFORM quorate.refuse_apart(tag, reached.object, reached.shard);
        END IF;
        PERFORM quorate.enter(reached.shard, tag);
    END LOOP;
    PERFORM quorate.enter(quorate.shard(), tag);
    -- What moves to another schema may leave behind what is built on it.
    PERFORM quorate.refuse_crossings(tag, CASE WHEN current_setting('quorate.residents', true) <> '' THEN quorate.all_relations() ELSE touched END);
END $$;

-- refuse_drop is refuse_reach for what a command drops, with CASCADE too.
CREATE OR REPLACE FUNCTION quorate.refuse_drop(tag text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reached record;
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.live_shard) THEN
        RETURN;
    END IF;
    IF quorate.is_replay() OR quorate.is_bookkeeping()
       OR NOT EXISTS (SELECT FROM pg_event_trigger_dropped_objects() d WHERE NOT d.is_temporary AND NOT coalesce(d.schema_name = 'pg_temp', d.object_identity ~ '\mpg_temp\.')) THEN
        RETURN;
    END IF;
    PERFORM quorate.await_joins(tag, NULL);
    FOR reached IN SELECT r.shard, r.apart, coalesce(min(r.object) FILTER (WHERE NOT r.object ^@ '"Quorate_'), min(r.object)) AS object FROM (
        SELECT s.name, s.apart, d.object_identity FROM pg_event_trigger_dropped_objects() d JOIN quorate.shard s
            ON (d.schema_name = ANY (s.schemas) OR d.address_names[1] = ANY (s.schemas)) AND NOT d.is_temporary AND (d.object_type <> 'rule' OR d.object_name IS DISTINCT FROM '_RETURN')
           AND d.object_type <> 'view' -- a table does not change when it leaves a publication, but what its consumers get does
           AND (d.object_type NOT IN ('publication relation', 'publication namespace') OR quorate.has_consumers(s.name))
        UNION ALL -- CASCADE may take a column from a row type, or a constraint from a domain, that stays.
        SELECT u.* FROM (SELECT array_agg(CASE WHEN d.objsubid > 0 THEN d.classid ELSE 'pg_type'::regclass END),
                                array_agg(CASE WHEN d.objsubid > 0 THEN d.objid ELSE to_regtype(d.address_names[1]) END)
                           FROM pg_event_trigger_dropped_objects() d WHERE d.objsubid > 0 OR d.object_type = 'domain constraint') d (classes, objects),
               quorate.shards_built_on(d.classes, d.objects) u) r (shard, apart, object)
        GROUP BY r.shard, r.apart ORDER BY r.apart DESC LOOP
        IF reached.apart THEN
            PERFORM quorate.refuse_apart(tag, reached.object, reached.shard);
        END IF;
        PERFORM quorate.enter(reached.shard, tag);
    END LOOP;
    PERFORM quorate.enter(quorate.shard(), tag);
    IF tag IN ('DROP TABLE', 'DROP SCHEMA', 'DROP OWNED') THEN -- A default partition gets the rows of a dropped one.
        PERFORM quorate.refuse_crossings(tag, quorate.touched(tag));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_apart(tag text, object text, shard text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = '0A000',
        MESSAGE = format('cannot execute %s: %s belongs to shard %s, which has a log of its own', tag, object, shard),
        HINT = format('Run what makes the change with "paxosctl shard migrate %s -- COMMAND", which folds the shard meanwhile.', shard);
END $$;
