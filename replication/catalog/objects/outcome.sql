-- This file names transactions, and says whether one has committed.

-- reached is the slot up to which the shard of quorate.identity was applied when that was last
-- published. Transactions name it in their ids, and reading a sequence costs them less than
-- reading quorate.published.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.reached OWNED BY quorate.published.state;

-- recovered_below is the first transaction id after the sidecar has found the server recovered from a crash.
-- A crash makes the server forget the ids that its disk lacks, and empties this sequence. A lower id
-- may therefore have been assigned twice.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.recovered_below OWNED BY quorate.published.state;

-- note_reached sets quorate.reached to a slot that is published, or a later published one. So the value of
-- another cluster, which the restore of a dump may have left, does not last. It also sets
-- quorate.recovered_below, because the sidecar calls it after it has skipped the lost ids, and before clients can write.
CREATE OR REPLACE FUNCTION quorate.note_reached(slot bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    next_id CONSTANT bigint := pg_snapshot_xmax(quorate.own_snapshot())::text::bigint;
BEGIN
    IF coalesce(pg_sequence_last_value('quorate.recovered_below') > next_id, true) THEN
        PERFORM quorate.setval('quorate.recovered_below', next_id);
    END IF;
    IF slot <> coalesce(pg_sequence_last_value('quorate.reached'), 0) THEN
        PERFORM pg_advisory_xact_lock('quorate.published'::regclass::oid::integer, 0);
        PERFORM quorate.setval('quorate.reached', greatest(slot, quorate.applied_slot(quorate.shard())));
    END IF;
END $$;

-- name_transaction names a transaction by its number, and the log in which it writes, null if
-- that is not known: the region, the incarnation of its database, a slot of the log before the
-- transaction, and its number. Beside other shards the third part begins with the number of
-- the shard, 0 for main, and the slot follows in 13 digits. So a version that does not know
-- this reads main's slots as ever. When all other shards are dropped, the log is main's.
CREATE OR REPLACE FUNCTION quorate.name_transaction(xid text, log text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$ -- a function in SQL would be planned at each call
DECLARE
    own  record;
    slot text;
BEGIN
    SELECT i.region, i.incarnation, i.shard, EXISTS (SELECT FROM quorate.shard) AS beside INTO own FROM quorate.identity i;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF log <> own.shard THEN
        SELECT s.number || lpad((p.state->>'applied')::bigint::text, 13, '0') INTO slot FROM quorate.shard s, quorate.published p
         WHERE s.name = log AND s.number < 100000 AND p.shard = log;
    ELSIF own.beside AND (log IS NOT NULL OR NOT quorate.has_shards()) THEN
        slot := '0' || lpad(coalesce(pg_sequence_last_value('quorate.reached'), 0)::text, 13, '0');
    END IF;
    RETURN concat(own.region, ':', lpad(to_hex(own.incarnation), 16, '0'), ':', coalesce(slot, pg_sequence_last_value('quorate.reached')::text, '0'), ':', xid);
END $$;

-- subtransaction_probe exists for final_log and for the trigger announce_again; no row stays in it.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.subtransaction_probe (announce boolean NOT NULL DEFAULT false);

-- final_log returns the log in which the running transaction has written, if it cannot commit in
-- another one, else null. Inside a subtransaction it can: ROLLBACK TO may undo quorate.enter. SQL
-- has no function that tells a subtransaction, but a row written in one has another xmin. The setting
-- quorate.final_log keeps the answer.
CREATE OR REPLACE FUNCTION quorate.final_log(wrote text) RETURNS text
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    probe  tid;
    writer xid;
BEGIN
    IF wrote = nullif(current_setting('quorate.final_log', true), '') THEN
        RETURN wrote;
    ELSIF wrote = '' OR current_setting('transaction_read_only') = 'on' THEN
        RETURN NULL;
    END IF;
    INSERT INTO quorate.subtransaction_probe DEFAULT VALUES RETURNING ctid, xmin INTO probe, writer;
    DELETE FROM quorate.subtransaction_probe p WHERE p.ctid = probe;
    RETURN CASE WHEN writer = pg_current_xact_id()::xid THEN set_config('quorate.final_log', wrote, true) END;
END $$;

-- running_id names the running transaction.
CREATE OR REPLACE FUNCTION quorate.running_id() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN quorate.name_transaction(pg_current_xact_id()::text, quorate.final_log(coalesce(nullif(current_setting('quorate.wrote', true), ''),
        (SELECT e.log FROM quorate.entered e WHERE EXISTS (SELECT FROM quorate.shard) AND e.pid = pg_backend_pid() LIMIT 1)))); -- see quorate.enter
END $$;

-- transaction_id returns that name, for outcome and read_after, where clients can write.
CREATE OR REPLACE FUNCTION quorate.transaction_id() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.shard s WHERE quorate.gate(s.name) IS NOT NULL) THEN
        PERFORM quorate.refuse_ddl('quorate.transaction_id()');
    END IF;
    -- While all shards are folded there is one log: the transaction keeps to it, and its name says so.
    IF (SELECT NOT bool_or(s.apart) FROM quorate.shard s) THEN
        PERFORM quorate.enter(quorate.shard(), 'quorate.transaction_id()');
    END IF;
    RETURN quorate.running_id();
END $$;

-- parse_transaction_id splits a name that transaction_id returned.
CREATE OR REPLACE FUNCTION quorate.parse_transaction_id(id text, OUT region text, OUT incarnation text, OUT slot bigint, OUT xid xid8)
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    parts text[] := regexp_match(id, '^(.+):([0-9a-f]{16}):(\d{1,18}):(\d{1,18})$');
BEGIN
    IF id IS NOT NULL AND parts IS NULL THEN
        RAISE EXCEPTION USING ERRCODE = '22023', MESSAGE = format('%L is no transaction id', id),
            HINT = 'Get it from quorate.transaction_id() before COMMIT.';
    END IF;
    region := parts[1];
    incarnation := parts[2];
    slot := right(parts[3], 13)::bigint;
    xid := parts[4]::xid8;
END $$;

-- log_named returns the shard in whose log the named transaction writes, empty if this region
-- does not know it yet, null if the name does not say.
CREATE OR REPLACE FUNCTION quorate.log_named(id text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN n.number = 0 THEN quorate.shard() ELSE coalesce((SELECT s.name FROM quorate.shard s WHERE s.number = n.number), '') END
      FROM CAST(substring(id, ':(\d{1,5})\d{13}:\d+$') AS integer) n (number) WHERE n.number IS NOT NULL
$$;

-- log_complete reports whether this region's quorate.log has all entries of a log after one slot
-- and up to another, or up to its end.
CREATE OR REPLACE FUNCTION quorate.log_complete(log text, after bigint, up_to bigint DEFAULT NULL) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(least((SELECT min(b.first_slot) FROM quorate.log_batch b WHERE b.shard = log),
                          -- of what was appended first
                          (SELECT min(c.first_slot) FROM quorate.log_columns c WHERE c.shard = log AND c.written =
                              (SELECT o.written FROM quorate.log_columns o WHERE o.shard = log ORDER BY o.last_slot LIMIT 1))) <= after + 1, true)
       AND NOT EXISTS (SELECT FROM quorate.log_mark m WHERE m.shard = log AND m.opening IS NULL AND m.last_slot > after AND m.slot > after AND m.slot <= coalesce(up_to, m.slot))
$$;

-- namesakes lists the commits in this region's quorate.log that have the region and the number of
-- a transaction, first those in the log that its name says. A region with a new or restored server
-- uses numbers again, so same tells whether the incarnation is the transaction's too; null: that is
-- not known. Earlier versions did not record it: then it is that of the last opening before the
-- commit, or the transaction's own if no term began between the two.
CREATE OR REPLACE FUNCTION quorate.namesakes(id text) RETURNS TABLE (log text, slot bigint, same boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH t AS MATERIALIZED (SELECT p.region, p.slot, p.xid::text::bigint AS xid, p.region || ':' || p.incarnation AS writer,
                                   coalesce(quorate.log_named(id), quorate.shard()) AS log FROM quorate.parse_transaction_id(id) p)
    SELECT f.log, f.slot, coalesce(f.writer,
               (SELECT m.opening FROM quorate.log_mark m WHERE m.shard = f.log AND m.slot <= f.slot ORDER BY m.slot DESC, m.opening LIMIT 1),
               CASE WHEN f.log = t.log AND quorate.log_complete(f.log, t.slot, f.slot) THEN t.writer END) = t.writer
      FROM t, LATERAL (
        SELECT c.shard, c.first_slot + e.slot, c.opening FROM quorate.log_columns c, unnest(c.slots, c.transactions) e(slot, transaction)
         WHERE c.shard = t.log AND c.last_slot > t.slot AND c.first_slot + e.slot > t.slot
           AND c.region = t.region AND t.xid - c.first_transaction = ANY (c.transactions) AND c.first_transaction + e.transaction = t.xid
        UNION ALL
        SELECT b.shard, (e->>'slot')::bigint, NULL FROM quorate.log_batch b, jsonb_array_elements(b.packed) e
         WHERE b.shard = t.log AND b.last_slot > t.slot AND (e->>'slot')::bigint > t.slot AND e->>'region' = t.region AND e->>'transaction' = t.xid::text
        UNION ALL
        SELECT c.shard, c.first_slot + e.slot, c.opening FROM quorate.log_columns c, unnest(c.slots, c.transactions) e(slot, transaction)
         WHERE c.shard <> t.log AND c.region = t.region AND t.xid - c.first_transaction = ANY (c.transactions) AND c.first_transaction + e.transaction = t.xid
        UNION ALL
        SELECT b.shard, (e->>'slot')::bigint, NULL FROM quorate.log_batch b, jsonb_array_elements(b.packed) e
         WHERE b.shard <> t.log AND e->>'region' = t.region AND e->>'transaction' = t.xid::text) f (log, slot, writer)
$$;

-- committed_in returns the log and the slot of a transaction, null if this region's quorate.log
-- does not have it.
CREATE OR REPLACE FUNCTION quorate.committed_in(id text, OUT log text, OUT slot bigint)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT n.log, n.slot FROM quorate.namesakes(id) n WHERE n.same LIMIT 1
$$;

-- outcome_here is outcome for a transaction of this very database that quorate.log says nothing
-- of. PostgreSQL's own record is not enough: a restored server has forgotten commits, and a repair
-- undoes transactions that remain committed there.
CREATE OR REPLACE FUNCTION quorate.outcome_here(xid xid8) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    became   text;
    repaired timestamptz;
    written  pg_lsn;
BEGIN
    BEGIN
        became := quorate.xact_status(xid);
    EXCEPTION WHEN invalid_parameter_value THEN
        RETURN 'unknown'; -- no transaction has had this number yet
    END;
    IF became IS NULL THEN
        RETURN 'unknown';
    ELSIF became = 'in progress' THEN
        RETURN 'unsettled';
    ELSIF became = 'committed' THEN
        -- The repair's own transaction wrote its row.
        SELECT max(r.at) INTO repaired FROM quorate.repair r WHERE quorate.row_age(r.xmin) BETWEEN 0 AND age(outcome_here.xid::xid);
        IF repaired IS NOT NULL THEN -- quorate.log may still show the commit, or a successor
            RETURN CASE WHEN repaired > clock_timestamp() - interval '10 seconds' THEN 'unsettled' ELSE 'unknown' END;
        END IF;
    ELSIF EXISTS (SELECT FROM quorate.shards s WHERE quorate.gate(s.shard) IS NOT NULL) THEN
        RETURN 'never'; -- no gate opens on a server that was restored
    END IF;
    -- Nor does the sidecar confirm anything there. What it has confirmed is effective, or changed
    -- nothing replicated. A stream without a replication slot only lets sessions end.
    written := quorate.wal_insert_lsn();
    FOR attempt IN 1..50 LOOP
        IF (SELECT bool_or(r.flush_lsn >= written) FROM pg_stat_replication r WHERE r.sync_state = 'sync'
              AND r.pid IN (SELECT s.active_pid FROM pg_get_replication_slots() s WHERE s.slot_name ~ '/* ownname.LastingSlot */')) THEN
            RETURN CASE became WHEN 'committed' THEN 'committed' ELSE 'never' END;
        END IF;
        PERFORM pg_sleep(0.02);
    END LOOP;
    RETURN 'unsettled';
END $$;

-- recovery has the slots at which the logs ended when a majority was lost. The lost regions may have
-- acknowledged further commits, in slots that were then used again.
CREATE TABLE IF NOT EXISTS quorate.recovery (shard text, slot bigint, lost text[] NOT NULL, PRIMARY KEY (shard, slot));

-- outcome tells what became of a transaction whose client did not learn it:
--
--   committed  it is in all regions, or will be
--   never      it did not commit, and will not
--   unsettled  it is still running, or waits for other regions: ask again
--   unknown    this region's quorate.log does not go back that far, or the name does not say
--              in which log to look for a successor, or the transaction began before a recovery,
--              or its id may have been assigned again after a crash
--
-- When another region begins to lead a log, what the former leader committed is in it before
-- that, or never will be. A transaction that changed nothing replicated is not in the log:
-- the region where it ran knows that it committed, and any other says never, after which to
-- send it again changes nothing either.
CREATE OR REPLACE FUNCTION quorate.outcome(id text) RETURNS text
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    named     CONSTANT text := quorate.log_named(id);
    ours      CONSTANT text := coalesce(named, quorate.shard());
    -- Such a transaction may be in any log, also in that of a shard which is folded by now.
    anywhere  CONSTANT boolean := named IS NULL AND EXISTS (SELECT FROM quorate.shard);
    t         record;
    logged    boolean;
    doubtful  boolean;
    complete  boolean;
    succeeded boolean;
    here      text;
BEGIN
    SELECT * INTO t FROM quorate.parse_transaction_id(id);
    IF EXISTS (SELECT FROM quorate.committed_in(id) c WHERE c.slot IS NOT NULL) THEN
        RETURN 'committed';
    ELSIF named = '' THEN
        RETURN 'unsettled';
    END IF;
    -- One statement, for one snapshot: the commit and its successor may be appended at any moment.
    SELECT bool_or(n.same), bool_or(n.same IS NULL), quorate.log_complete(ours, t.slot),
           EXISTS (SELECT FROM quorate.log_mark m WHERE m.shard = ours AND m.last_slot > t.slot AND m.slot > t.slot AND m.opening <> t.region || ':' || t.incarnation)
      INTO logged, doubtful, complete, succeeded FROM quorate.namesakes(id) n;
    IF logged THEN
        RETURN 'committed';
    ELSIF doubtful OR NOT complete OR NOT EXISTS (SELECT FROM quorate.regions r WHERE r.region = t.region) THEN
        RETURN 'unknown';
    ELSIF EXISTS (SELECT FROM quorate.recovery r WHERE r.shard = ours AND (t.slot <= r.slot OR t.region = ANY (r.lost) AND NOT EXISTS (
              SELECT FROM quorate.log_mark m WHERE m.shard = ours AND m.slot > r.slot AND m.opening = t.region || ':' || t.incarnation))) THEN
        RETURN 'unknown';
    ELSIF succeeded THEN
        RETURN CASE WHEN anywhere THEN 'unknown' ELSE 'never' END;
    ELSIF EXISTS (SELECT FROM quorate.identity i WHERE i.region = t.region AND lpad(to_hex(i.incarnation), 16, '0') = t.incarnation) THEN
        here := quorate.outcome_here(t.xid);
        IF here <> 'committed' OR t.xid::text::bigint >= pg_sequence_last_value('quorate.recovered_below') THEN
            RETURN here;
        END IF;
        -- Another transaction may have committed with this id after a crash. The fence was closed to it, so only the
        -- log tells the two apart. quorate.log shows a confirmed commit within about a second.
        FOR attempt IN 1..30 LOOP
            PERFORM pg_sleep(0.1);
            IF EXISTS (SELECT FROM quorate.committed_in(id) c WHERE c.slot IS NOT NULL) THEN
                RETURN 'committed';
            END IF;
        END LOOP;
        RETURN 'unknown';
    END IF;
    -- No successor is to come in the log of a folded shard, nor where the region leads nothing.
    RETURN CASE WHEN named <> quorate.log_of(named)
                  OR anywhere AND NOT EXISTS (SELECT FROM quorate.shards s WHERE s.leader IS NULL OR s.leader = t.region) THEN 'unknown' ELSE 'unsettled' END;
END $$;

-- read_after returns when this region shows what a transaction wrote, wherever it was
-- committed. A transaction that is REPEATABLE READ must call it in a transaction of its
-- own before.
CREATE OR REPLACE FUNCTION quorate.read_after(id text, within interval DEFAULT '10 seconds') RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    until CONSTANT timestamptz := clock_timestamp() + within;
    log   text;
    at    bigint;
BEGIN
    IF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE EXCEPTION USING ERRCODE = '25001', MESSAGE = 'quorate.read_after would wait in vain: this transaction keeps its snapshot',
            HINT = 'Call it before BEGIN.';
    END IF;
    LOOP
        IF at IS NULL THEN
            SELECT * INTO log, at FROM quorate.committed_in(id);
        END IF;
        IF at <= quorate.applied_slot(log) THEN
            RETURN;
        ELSIF at IS NULL AND quorate.outcome(id) = 'never' THEN
            RAISE EXCEPTION USING ERRCODE = '02000', MESSAGE = format('transaction %s did not commit', id);
        ELSIF clock_timestamp() > until THEN
            RAISE EXCEPTION USING ERRCODE = '57014', MESSAGE = format('this region does not show transaction %s within %s', id, within),
                HINT = 'quorate.outcome tells whether it committed, and quorate.status how far this region is behind.';
        END IF;
        PERFORM pg_sleep(0.05);
    END LOOP;
END $$;
