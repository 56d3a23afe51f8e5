-- This file tells a gateway the id of a transaction before it commits, and sends all other notices.

-- announce tells a gateway the id of the running transaction before the transaction
-- commits, so that the client learns it if the answer to COMMIT is lost. The fence calls it
-- before the first write, and the event trigger after a schema change. PostgreSQL sends a
-- message of level INFO at once, whatever client_min_messages is. Gateways ask for it with
-- the setting quorate.announced, and keep it from their clients. In their sessions a
-- statement that changes nothing gets a transaction id too; its COMMIT waits for nobody.
CREATE OR REPLACE FUNCTION quorate.announce() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('quorate.announced', true) <> pg_current_xact_id()::text THEN
        PERFORM quorate.tell_id();
        IF current_setting('quorate.wrote', true) NOT IN ('', coalesce(current_setting('quorate.final_log', true), ''))
           AND current_setting('transaction_read_only') = 'off' THEN
            PERFORM quorate.announce_at_commit();
        END IF;
    END IF;
END $$;

-- An id that is announced inside a subtransaction names no log: see quorate.final_log.
-- announce_at_commit has the trigger announce_again send one that does, before the transaction commits.
CREATE OR REPLACE FUNCTION quorate.announce_at_commit() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    queued tid;
BEGIN
    SET CONSTRAINTS quorate.announce_again DEFERRED;
    INSERT INTO quorate.subtransaction_probe VALUES (true) RETURNING ctid INTO queued;
    DELETE FROM quorate.subtransaction_probe p WHERE p.ctid = queued;
END $$;

CREATE OR REPLACE FUNCTION quorate.announce_again() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.tell_gateway(/* sqlnotice.Announcement */, quorate.running_id());
    RETURN NULL;
END $$;

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'quorate.subtransaction_probe'::pg_catalog.regclass AND t.tgname = 'announce_again') THEN
        CREATE CONSTRAINT TRIGGER announce_again AFTER INSERT ON quorate.subtransaction_probe INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.announce) EXECUTE FUNCTION quorate.announce_again();
    END IF;
END $$;

-- tell_gateway sends a notice to the gateway. Its context quotes the client's statements and is translated, so it may not fit
-- the client's encoding. That would fail the statement, although the client never gets the notice. Where each
-- transaction sends one, a client in UTF8 is spared the call.
CREATE OR REPLACE FUNCTION quorate.tell_gateway(code text, message text) RETURNS void
LANGUAGE plpgsql SET client_encoding = 'UTF8' AS $$ BEGIN RAISE INFO USING ERRCODE = code, MESSAGE = message; END $$;

-- tell_client sends a notice or a warning of Quorate's own. A plain server would send none, so it must not fail the statement.
-- The context is in English, which every encoding has. If it quotes a text that the client's encoding lacks, the
-- message goes to the server's log instead.
CREATE OR REPLACE FUNCTION quorate.tell_client(is_warning boolean, message text, hint text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lc_messages = 'C' AS $$
BEGIN
    IF is_warning THEN
        RAISE WARNING USING MESSAGE = message, HINT = hint;
    ELSE
        RAISE NOTICE USING MESSAGE = message, HINT = hint;
    END IF;
EXCEPTION WHEN untranslatable_character THEN
    IF current_setting('client_min_messages') IN ('notice', 'warning') THEN -- otherwise the client would get this too
        RAISE LOG USING MESSAGE = message, HINT = hint;
    END IF;
END $$;

-- unmute lets warnings through until the end of the transaction, in a session that has turned them off.
-- Only a warning says that the wait in COMMIT was cancelled. A gateway asks for this with the setting
-- quorate.unmutes, and keeps the warnings from its client. The result is empty.
CREATE OR REPLACE FUNCTION quorate.unmute() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('quorate.unmutes', true) = 'on' THEN
        PERFORM set_config('client_min_messages', 'warning', true);
        PERFORM quorate.tell_gateway(/* sqlnotice.Unmuted */, 'warning');
    END IF;
    RETURN '';
END $$;

-- slot_of_main returns the SQL of the third part of an id in main's log, as arguments of concat: see quorate.name_transaction.
CREATE OR REPLACE FUNCTION quorate.slot_of_main() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN EXISTS (SELECT FROM quorate.shard) THEN $padded$pg_catalog.lpad(%s::pg_catalog.text, 14, '0')$padded$ ELSE '%s' END,
        $slot$coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0)$slot$)
$$;

-- literal_id returns the SQL that names the running transaction, and notes that it is announced. It reads no table: region and
-- incarnation are literals. If tags is true it also adds the session's tag to the transaction, without the checks of quorate.send_tag.
-- The function that emits the tag is strict, so it does nothing in a session that has none.
CREATE OR REPLACE FUNCTION quorate.literal_id(slot text, tags boolean) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format($name$pg_catalog.concat(%L, %s, %s,
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true))$name$,
        (SELECT concat(i.region, ':', lpad(to_hex(i.incarnation), 16, '0'), ':') FROM quorate.identity i), slot,
        CASE WHEN tags THEN $tag$CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text,
            pg_catalog.current_setting('quorate.tag', true)) IS NULL THEN ':' ELSE ':' END$tag$ ELSE $colon$':'$colon$ END)
$$;

-- is_usual returns the SQL of a condition: the session needs nothing of told_id but the tag and the id, and no other encoding.
-- A setting that was reset is empty, and never null again.
CREATE OR REPLACE FUNCTION quorate.is_usual() RETURNS text
LANGUAGE sql IMMUTABLE RETURN $usual$(pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) ALL ('{"",wait}'::pg_catalog.text[])) IS NOT TRUE
           AND pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.<>) 'error' AND pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8'$usual$;

-- told_id returns the SQL of the message for any session: the transaction's id. A session with a tag also adds that to the
-- transaction. ROLLBACK TO undoes this together with quorate.announced, so the next write repeats both.
-- tagger names the function that adds the tag.
CREATE OR REPLACE FUNCTION quorate.told_id(tagger text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT $mute$CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) $mute$
    || $early$CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) $early$
    || format($tag$CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.%I() ELSE '' END OPERATOR(pg_catalog.||) $tag$, tagger)
    || CASE WHEN quorate.has_shards() THEN
        $name$quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true)))$name$
    ELSE quorate.literal_id(quorate.slot_of_main(), false) END
$$;

-- make_tell_id creates the functions that send the message. quick_announce is for those who have taken a short cut of the fence,
-- and tell_id for all others. The fence and quick_enter send the usual message themselves, because the call would cost as much again.
-- Replacing a function cannot change its type, so tell_id returns a boolean, as the first version did.
CREATE OR REPLACE FUNCTION quorate.make_tell_id() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $make$
BEGIN
    PERFORM quorate.ensure_function(f.signature, format($create$
CREATE OR REPLACE FUNCTION %2$s RETURNS boolean LANGUAGE plpgsql AS $tell$
BEGIN
    IF pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
        RAISE INFO USING ERRCODE = /* sqlnotice.Announcement */, MESSAGE = %1$s;
    ELSE
        PERFORM quorate.tell_gateway(/* sqlnotice.Announcement */, %1$s);
    END IF;
    RETURN true;
END
$tell$ $create$, quorate.told_id(f.tagger), f.signature))
       FROM (VALUES ('quorate.tell_id()', 'send_tag'), ('quorate.quick_announce()', 'quick_tag')) f (signature, tagger);
    PERFORM quorate.make_quick_enter();
END $make$;

-- leave_wait has a gateway await the running transaction's COMMIT instead of the server, if the
-- transaction has locked a type against readers that a table has as a column's: it has created
-- or changed it. COMMIT would hold the lock while it waits, and the server needs the type to
-- send the rows to the sidecar. The message names what COMMIT was to wait for; a gateway asks
-- for it with the setting quorate.awaits. Only event triggers may call this.
CREATE OR REPLACE FUNCTION quorate.leave_wait(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wait   CONSTANT text := current_setting('synchronous_commit');
    types  oid[]; -- of the command's columns, without PostgreSQL's own, which contain no others
    stored oid[];
    row_types oid[]; -- of what the command has altered, with their arrays
    locks_type boolean := false;
BEGIN
    IF wait IN ('off', 'local') THEN
        RETURN;
    END IF;
    types := ARRAY(SELECT a.atttypid FROM pg_event_trigger_ddl_commands() d, LATERAL (
                       SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = d.objid AND a.attnum > 0 AND a.atttypid >= 16384 OFFSET 0) a
                    WHERE d.classid = 'pg_class'::regclass);
    IF types <> '{}' THEN
        WITH RECURSIVE within(type) AS (
            SELECT unnest(types)
            UNION
            SELECT part FROM within w, LATERAL (SELECT * FROM pg_type t WHERE t.oid = w.type OFFSET 0) t,
                   unnest(ARRAY[t.typelem, t.typbasetype] || ARRAY(SELECT r.rngsubtype FROM pg_range r WHERE t.oid IN (r.rngtypid, r.rngmultitypid))
                          || ARRAY(SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = t.typrelid)) part
             WHERE part >= 16384)
        SELECT array_agg(t.typrelid) INTO stored FROM within w, LATERAL (SELECT t.typrelid FROM pg_type t WHERE t.oid = w.type AND t.typrelid <> 0 OFFSET 0) t;
    END IF;
    IF tag LIKE 'ALTER %' THEN -- in steps, because the planner would read a whole catalog for a join with the commands
        row_types := ARRAY(SELECT unnest((SELECT ARRAY[t.oid, t.typarray] FROM pg_type t WHERE t.typrelid <> 0 AND t.oid = a.type LIMIT 1))
                             FROM (SELECT coalesce((SELECT r.reltype FROM pg_class r WHERE c.classid = 'pg_class'::regclass AND r.oid = c.objid LIMIT 1), c.objid)
                                     FROM pg_event_trigger_ddl_commands() c) a (type));
        locks_type := EXISTS (SELECT FROM unnest(row_types) t (oid)
                              WHERE (SELECT bool_or(d.classid = 'pg_class'::regclass AND d.objsubid > 0) FROM pg_depend d
                                      WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid = t.oid));
    END IF;
    IF NOT locks_type AND stored IS NOT NULL THEN
        locks_type := EXISTS (SELECT FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.mode = 'AccessExclusiveLock' AND l.relation = ANY (stored));
    END IF;
    IF locks_type THEN
        PERFORM set_config('synchronous_commit', 'local', true), pg_logical_emit_message(true, 'quorate.local.unawaited', '');
        PERFORM quorate.tell_gateway(/* sqlnotice.LeftWaiting */, wait);
    END IF;
END $$;
