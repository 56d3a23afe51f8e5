-- A program that applies the changes of another server keeps its position in a replication origin. PostgreSQL writes that
-- position into the commit record, where no other region finds it, and no repair can take it back. So
-- wrappers of the functions of origins call those below, and the position is a row of the applier's own transaction.
-- The wrappers run as a superuser, and pass the calls of the sidecar on to PostgreSQL.

-- origin is the only replicated table of this schema. Decoding may be told to pass over it, for the sake of other
-- subscribers. So send_origin sends each change as a message, of which capture makes a row again.
CREATE TABLE IF NOT EXISTS quorate.origin (name text COLLATE "C" PRIMARY KEY, remote_lsn pg_lsn NOT NULL);

CREATE OR REPLACE FUNCTION quorate.send_origin(operation text, origin text, reached pg_lsn) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.send('quorate.ddl.origin', jsonb_build_object('op', operation, 'name', origin, 'remote_lsn', reached)::text);
END $$;

-- Each row has a stand-in: an origin of the same name in the server, which a session really sets up. So PostgreSQL lists it,
-- gives it to one session at a time, and marks that session's transactions. PostgreSQL gives its own origins the lowest
-- free number. Stand-ins have numbers from 32768 on, so none that a session still holds can become that of replay.
CREATE OR REPLACE FUNCTION quorate.is_stand_in(number oid) RETURNS boolean LANGUAGE sql IMMUTABLE RETURN number::bigint >= 32768;

CREATE OR REPLACE FUNCTION quorate.stand_in_number(origin text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number integer := 32768 + (hashtext(origin COLLATE "C") & 16383);
BEGIN
    WHILE EXISTS (SELECT FROM pg_replication_origin o WHERE o.roident = number AND o.roname <> origin) LOOP
        number := number + 1;
    END LOOP;
    RETURN coalesce((SELECT o.roident FROM pg_replication_origin o WHERE o.roname = origin AND quorate.is_stand_in(o.roident)), number);
END $$;

-- make_stand_in returns the number of a stand-in, which takes the place of any other origin of that name.
CREATE OR REPLACE FUNCTION quorate.make_stand_in(origin text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number oid := quorate_pg_replication_origin_oid(origin);
BEGIN
    IF quorate.is_stand_in(number) THEN
        RETURN number;
    ELSIF number IS NOT NULL THEN
        PERFORM quorate_pg_replication_origin_drop(origin);
    END IF;
    number := quorate.stand_in_number(origin);
    INSERT INTO pg_replication_origin (roident, roname) VALUES (number, origin);
    RETURN number;
END $$;

-- is_region is false on a server into which a backup is restored.
CREATE OR REPLACE FUNCTION quorate.is_region() RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT EXISTS (SELECT FROM pg_replication_slots s WHERE s.slot_name ~ '/* ownname.LastingSlot */') $$;

-- follow_origin gives a follower its stand-ins, because tools look for their origin in the catalog before they drop it.
-- Nothing else depends on them there, so a session that still holds one does not stop replay.
CREATE OR REPLACE FUNCTION quorate.follow_origin() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.is_replay() OR NOT quorate.is_region() THEN
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' THEN
        PERFORM quorate.make_stand_in(NEW.name);
    ELSIF quorate.is_stand_in(quorate_pg_replication_origin_oid(OLD.name)) THEN
        PERFORM quorate_pg_replication_origin_drop(OLD.name);
    END IF;
    RETURN NULL;
EXCEPTION WHEN object_in_use OR unique_violation THEN
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.origin'::pg_catalog.regclass AND tgname = 'follow_origin') THEN
        CREATE TRIGGER follow_origin AFTER INSERT OR DELETE ON quorate.origin FOR EACH ROW EXECUTE FUNCTION quorate.follow_origin();
        ALTER TABLE quorate.origin ENABLE ALWAYS TRIGGER follow_origin;
    END IF;
END $$;

-- make_stand_ins does that for a database that was copied. It only reads if none is missing.
CREATE OR REPLACE FUNCTION quorate.make_stand_ins() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.make_stand_in(o.name) FROM quorate.origin o WHERE NOT EXISTS (SELECT FROM pg_replication_origin r WHERE r.roname = o.name) AND quorate.is_region();
END $$;

-- enter_origins passes the fence.
CREATE OR REPLACE FUNCTION quorate.enter_origins(command text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = format('cannot execute %s() in a read-only transaction', command);
    ELSIF command <> 'pg_replication_origin_drop' AND EXISTS (SELECT FROM quorate.shard) THEN
        RAISE feature_not_supported USING MESSAGE = 'cannot replicate a replication origin in a database that has shards',
            DETAIL = 'Its position and the rows of its transaction could belong in different logs.',
            HINT = 'Move the data in before you create shards: see docs/guides/moving-in.md.';
    END IF;
    PERFORM quorate.pass(command || '()', 0);
END $$;

-- refuse_origin raises the error for an origin without a row. If the server has one of that name, the cluster has never had its
-- position, which may be that of a former term, or count transactions that a repair has undone.
CREATE OR REPLACE FUNCTION quorate.refuse_origin(origin text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.is_stand_in(quorate_pg_replication_origin_oid(origin)) THEN
        RAISE feature_not_supported USING MESSAGE = format('replication origin "%s" exists only in this region', origin),
            DETAIL = 'It was made before the cluster began or was upgraded, or in a local database.',
            HINT = format('If its position here fits the rows of this database, give it to the cluster: SELECT pg_replication_origin_advance(%L, %L). Otherwise drop it.',
                origin, coalesce(quorate_pg_replication_origin_progress(origin, false), '0/0'));
    END IF;
    RAISE undefined_object USING MESSAGE = format('replication origin "%s" does not exist', origin);
END $$;

CREATE OR REPLACE FUNCTION quorate.check_origin_name(origin text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF origin ~ '/* ownname.Origin */' OR starts_with(origin, 'pg_') OR lower(origin COLLATE "C") IN ('any', 'none') THEN
        RAISE reserved_name USING MESSAGE = format('replication origin name "%s" is reserved', origin),
            DETAIL = 'PostgreSQL reserves "any", "none" and names that begin with "pg_". Quorate reserves "quorate_" with 16 hexadecimal digits.';
    ELSIF octet_length(origin) > 512 THEN
        RAISE program_limit_exceeded USING MESSAGE = 'replication origin name is too long', DETAIL = 'It may have 512 bytes.';
    END IF;
END $$;

-- The stand-in of another database's origin, or of one that is gone, is no origin of this database.
CREATE OR REPLACE FUNCTION quorate.origin_oid(origin text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number CONSTANT oid := quorate_pg_replication_origin_oid(origin);
BEGIN
    IF EXISTS (SELECT FROM quorate.origin o WHERE o.name = origin) THEN
        RETURN quorate.stand_in_number(origin);
    END IF;
    RETURN CASE WHEN NOT quorate.is_stand_in(number) THEN number END;
END $$;

CREATE OR REPLACE FUNCTION quorate.origin_create(origin text) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.check_origin_name(origin), quorate.enter_origins('pg_replication_origin_create');
    IF quorate.origin_oid(origin) IS NOT NULL THEN
        RAISE unique_violation USING MESSAGE = format('replication origin "%s" already exists', origin);
    END IF;
    INSERT INTO quorate.origin VALUES (origin, '0/0');
    PERFORM quorate.send_origin('I', origin, '0/0');
    RETURN quorate.make_stand_in(origin);
END $$;

-- An origin that only this region has can be dropped here, whichever region leads.
CREATE OR REPLACE FUNCTION quorate.origin_drop(origin text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF origin ~ '/* ownname.Origin */' THEN
        PERFORM quorate.check_origin_name(origin);
    ELSIF NOT EXISTS (SELECT FROM quorate.origin o WHERE o.name = origin) THEN
        PERFORM quorate_pg_replication_origin_drop(origin);
        RETURN;
    END IF;
    PERFORM quorate.enter_origins('pg_replication_origin_drop');
    IF quorate_pg_replication_origin_oid(origin) IS NOT NULL THEN
        PERFORM quorate_pg_replication_origin_drop(origin); -- which fails if a session has it
    END IF;
    DELETE FROM quorate.origin o WHERE o.name = origin;
    IF FOUND THEN
        PERFORM quorate.send_origin('D', origin, NULL);
    END IF;
END $$;

-- claim_stand_in fails if a session has the origin. PostgreSQL tells a session the progress of its origin, and not the
-- name. So the progress of a stand-in is its own number.
CREATE OR REPLACE FUNCTION quorate.claim_stand_in(origin text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number CONSTANT oid := quorate.make_stand_in(origin);
BEGIN
    PERFORM quorate_pg_replication_origin_advance(origin, '0/0'::pg_lsn + number::bigint);
END $$;

CREATE OR REPLACE FUNCTION quorate.session_origin() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    progress CONSTANT numeric := quorate_pg_replication_origin_session_progress(false) - '0/0'; -- it fails without an origin
    origin   text;
BEGIN
    IF progress BETWEEN 32768 AND 65535 THEN
        origin := (SELECT o.roname FROM pg_replication_origin o WHERE o.roident = progress::integer);
    END IF;
    IF origin IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the replication origin of this session is not one of the cluster',
            DETAIL = 'It was set up before the cluster began or was upgraded, or its creation was rolled back.', HINT = 'Connect again.';
    END IF;
    RETURN origin;
END $$;

CREATE OR REPLACE FUNCTION quorate.origin_session_setup(origin text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.check_origin_name(origin), quorate.enter_origins('pg_replication_origin_session_setup');
    IF NOT EXISTS (SELECT FROM quorate.origin o WHERE o.name = origin) THEN
        PERFORM quorate.refuse_origin(origin);
    ELSIF quorate.has_origin() THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot setup replication origin when one is already setup';
    END IF;
    PERFORM quorate.claim_stand_in(origin), quorate_pg_replication_origin_session_setup(origin);
END $$;

CREATE OR REPLACE FUNCTION quorate.move_origin(origin text, reached pg_lsn) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE quorate.origin o SET remote_lsn = reached WHERE o.name = origin;
    IF NOT FOUND THEN
        PERFORM quorate.refuse_origin(origin);
    END IF;
    PERFORM quorate.send_origin('U', origin, reached);
END $$;

-- The caller states the position, so this is also how the cluster takes over an origin that only this region has.
CREATE OR REPLACE FUNCTION quorate.origin_advance(origin text, reached pg_lsn) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.check_origin_name(origin), quorate.enter_origins('pg_replication_origin_advance');
    IF EXISTS (SELECT FROM quorate.origin o WHERE o.name = origin) THEN
        PERFORM quorate.claim_stand_in(origin);
    ELSIF quorate.origin_oid(origin) IS NOT NULL THEN
        PERFORM quorate_pg_replication_origin_drop(origin);
        PERFORM quorate.origin_create(origin);
    END IF;
    PERFORM quorate.move_origin(origin, reached);
END $$;

-- PostgreSQL lets a call of pg_replication_origin_xact_setup outside a transaction block count for the session's next commit.
-- The row would move at once, and count rows that may never come. So a transaction that had written nothing at the call must
-- end with COMMIT, or have written a table by its end.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.lone_position ();

CREATE OR REPLACE FUNCTION quorate.refuse_lone_position() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_query() ~* '^\s*(commit|end)[\s;]*$' COLLATE "C" OR current_setting('quorate.origin_before', true) = '' THEN
        RETURN NULL;
    ELSIF quorate.says(coalesce(current_query(), ''), '(^|;)\s*(commit|end|set\s+constraints)\M(?!.*origin_xact_setup)') OR EXISTS (
        SELECT FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.relation >= 16384 AND l.mode NOT IN ('AccessShareLock', 'RowShareLock')
           AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = l.relation AND c.relnamespace IN ('quorate'::regnamespace, 'pg_toast'::regnamespace))) THEN
        RETURN NULL;
    END IF;
    RAISE no_active_sql_transaction USING MESSAGE = 'pg_replication_origin_xact_setup() must be called in the transaction whose position it gives',
        HINT = 'Call it between BEGIN and COMMIT.';
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.lone_position'::pg_catalog.regclass AND tgname = 'refuse_lone_position') THEN
        CREATE CONSTRAINT TRIGGER refuse_lone_position AFTER INSERT ON quorate.lone_position INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quorate.refuse_lone_position();
        ALTER TABLE quorate.lone_position ENABLE ALWAYS TRIGGER refuse_lone_position;
    END IF;
END $$;

-- committed_position returns the position of an origin without what this transaction has set up.
CREATE OR REPLACE FUNCTION quorate.committed_position(origin text) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    noted CONSTANT jsonb := nullif(current_setting('quorate.origin_before', true), '');
BEGIN
    RETURN coalesce((noted->>origin)::pg_lsn, (SELECT o.remote_lsn FROM quorate.origin o WHERE o.name = origin));
END $$;

-- As in PostgreSQL, the last call of a transaction counts, and no commit moves a position back.
CREATE OR REPLACE FUNCTION quorate.origin_xact_setup(reached pg_lsn) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    origin CONSTANT text := quorate.session_origin();
    first  CONSTANT boolean := pg_current_xact_id_if_assigned() IS NULL;
    before pg_lsn;
    queued tid;
BEGIN
    PERFORM quorate.enter_origins('pg_replication_origin_xact_setup');
    before := quorate.committed_position(origin);
    PERFORM quorate.move_origin(origin, greatest(before, reached)), set_config('quorate.origin_before', jsonb_build_object(origin, before)::text, true);
    IF first THEN
        SET CONSTRAINTS quorate.refuse_lone_position DEFERRED;
        INSERT INTO quorate.lone_position DEFAULT VALUES RETURNING ctid INTO queued;
        DELETE FROM quorate.lone_position p WHERE p.ctid = queued;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.origin_xact_reset() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('quorate.origin_before', true) <> '' THEN
        PERFORM quorate.move_origin(b.key, b.value::pg_lsn) FROM jsonb_each_text(current_setting('quorate.origin_before')::jsonb) b;
        PERFORM set_config('quorate.origin_before', '', true);
    END IF;
END $$;

-- An applier whose commits do not wait asks for its position with flush = true, and then lets its source forget everything
-- before that position. So the transaction that asks waits at its COMMIT until a majority has all earlier commits.
CREATE OR REPLACE FUNCTION quorate.reported_position(origin text, flush boolean) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable')
       AND quorate.is_replaced(coalesce((SELECT o.xmax FROM quorate.origin o WHERE o.name = origin), '0')) THEN
        RAISE serialization_failure USING MESSAGE = format('replication origin "%s" has moved since the snapshot of this transaction', origin),
            HINT = 'Repeat the transaction, or ask under READ COMMITTED.';
    END IF;
    IF flush AND current_setting('transaction_read_only') = 'off' AND NOT EXISTS (SELECT FROM quorate.shard) AND quorate.is_open() THEN
        IF current_setting('synchronous_commit') IN ('off', 'local') THEN
            PERFORM set_config('synchronous_commit', 'on', true);
        END IF;
        PERFORM quorate.pass('pg_replication_origin_progress()', 0), quorate_pg_logical_emit_message(true, 'quorate.local', '');
    END IF;
    RETURN nullif(quorate.committed_position(origin), '0/0');
END $$;

-- An applier that has lost its connection asks for its position while its last COMMIT may still wait for a majority. PostgreSQL
-- would count that commit already. The row does not show it yet, so origin_progress waits for its outcome.
CREATE OR REPLACE FUNCTION quorate.origin_progress(origin text, flush boolean) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    writer  xid := (SELECT o.xmax FROM quorate.origin o WHERE o.name = origin);
    waiting text[];
BEGIN
    IF writer IS NULL AND starts_with(origin, 'pg_') THEN
        RETURN quorate_pg_replication_origin_progress(origin, flush); -- that of a subscription in a local database
    ELSIF writer IS NULL THEN
        PERFORM quorate.refuse_origin(origin);
    END IF;
    WHILE NOT writer = '0' LOOP
        PERFORM pg_stat_clear_snapshot();
        waiting := ARRAY(SELECT l.virtualtransaction FROM pg_locks l, pg_stat_get_activity(l.pid) a
                          WHERE l.relation = 'quorate.origin'::regclass AND l.mode = 'RowExclusiveLock' AND a.datid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
                            AND l.pid <> pg_backend_pid()
                            AND coalesce(l.virtualtransaction = ANY (waiting), a.wait_event = 'SyncRep' OR a.state = 'active' AND a.query ~* '^\s*(commit|end)\M' COLLATE "C"));
        EXIT WHEN waiting = '{}';
        PERFORM pg_sleep(0.005);
    END LOOP;
    RETURN quorate.reported_position(origin, flush);
END $$;

-- origin_status is pg_replication_origin_status. No position in this server's WAL belongs to a row.
CREATE OR REPLACE FUNCTION quorate.origin_status() RETURNS TABLE (local_id oid, external_id text, remote_lsn pg_lsn, local_lsn pg_lsn)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT s.* FROM quorate_pg_show_replication_origin_status() s
     WHERE NOT quorate.is_stand_in(s.local_id) AND NOT EXISTS (SELECT FROM quorate.origin o WHERE o.name = s.external_id COLLATE "C")
    UNION ALL
    SELECT quorate.stand_in_number(o.name), o.name COLLATE "default", quorate.committed_position(o.name), '0/0' FROM quorate.origin o;
END $$;
