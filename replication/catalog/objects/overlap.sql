-- A command reads the catalogs when it runs, and followers run it at its commit. They get another result if a transaction that has
-- committed in between has changed what the command looked up. So COMMIT fails with 40001 in that case. footprint.sql says which
-- keys a command reads and writes, and this file compares them.

DO $$ BEGIN
    IF pg_catalog.to_regclass('quorate.claim') IS NOT NULL THEN
        RETURN; -- the commands below would wait for open transactions
    END IF;
    -- footprint has the keys of a transaction's commands until it commits. The reads must not have changed after the snapshot.
    CREATE UNLOGGED TABLE quorate.footprint (xid xid8 NOT NULL, tag text NOT NULL, since pg_snapshot NOT NULL, reads text[] NOT NULL, writes text[] NOT NULL);
    CREATE INDEX ON quorate.footprint (xid);
    -- A transaction that commits makes two claims on hashes of keys. In one it is the only reader, and the writers are the transactions
    -- that it cannot see. In the other it is the only writer, and those are the readers. So two claims collide only if one transaction
    -- has read what the other has written. The constraint sees all rows, whatever the snapshot, and waits for uncommitted ones.
    CREATE UNLOGGED TABLE quorate.claim (
        readers int8multirange NOT NULL,
        writers int8multirange NOT NULL,
        keys    int8multirange NOT NULL,
        EXCLUDE USING gist (writers WITH &&, readers WITH &&, keys WITH &&));
END $$;

-- The transaction ids in a dump are those of another server. Only check_overlap, which is a trigger itself, inserts claims.
CREATE OR REPLACE FUNCTION quorate.admit_claim() RETURNS trigger
LANGUAGE plpgsql AS $$ BEGIN RETURN CASE WHEN pg_catalog.pg_trigger_depth() OPERATOR(pg_catalog.>) 1 THEN NEW END; END $$;
SELECT quorate.guard_by('quorate.claim', 'quorate.admit_claim()');
DELETE FROM quorate.claim c WHERE lower(c.writers) >= pg_snapshot_xmax(quorate.own_snapshot())::text::bigint;

CREATE OR REPLACE FUNCTION quorate.keeps_snapshot() RETURNS boolean
LANGUAGE sql STABLE AS $$ SELECT pg_catalog.current_setting('transaction_isolation') IN ('repeatable read', 'serializable') $$;

-- catalog_snapshot returns a snapshot that shows no more than a command would find in the catalogs now. Commands do not read these with
-- the snapshot that a transaction keeps. So that one is advanced to the transaction's own id, by 10 000 ids at most.
CREATE OR REPLACE FUNCTION quorate.catalog_snapshot() RETURNS pg_snapshot
LANGUAGE plpgsql AS $$
DECLARE
    snapshot CONSTANT pg_snapshot := quorate.own_snapshot();
    first    bigint;
    bound    bigint;
BEGIN
    IF NOT quorate.keeps_snapshot() THEN
        RETURN snapshot;
    END IF;
    first := pg_snapshot_xmax(snapshot)::text;
    bound := first + least(greatest(age(pg_snapshot_xmax(snapshot)::xid), 0), 10000);
    RETURN (SELECT format('%s:%s:%s', coalesce(min(x.id), bound), bound, string_agg(x.id::text, ',' ORDER BY x.id))
              FROM (SELECT pg_snapshot_xip(snapshot)::text::bigint UNION ALL SELECT generate_series(first, bound - 1)) x (id)
             WHERE quorate.xact_status(x.id::text::xid8) = 'in progress');
END $$;

-- unseen returns the transactions that a snapshot does not show, also all future ones, without the running one.
CREATE OR REPLACE FUNCTION quorate.unseen(snapshot pg_snapshot, own int8multirange) RETURNS int8multirange
LANGUAGE plpgsql IMMUTABLE AS $unseen$
DECLARE
    running CONSTANT text := split_part(snapshot::text, ':', 3);
BEGIN
    RETURN ('{' || CASE running WHEN '' THEN '' ELSE regexp_replace(running, '[0-9]+', $$[\&,\&]$$, 'g') || ',' END
                || '[' || pg_snapshot_xmax(snapshot)::text || ',)}')::int8multirange - own;
END $unseen$;

CREATE OR REPLACE FUNCTION quorate.hashed(keys text[]) RETURNS int8multirange
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (SELECT coalesce(range_agg(int8range(h.hash, h.hash + 1)), '{}') FROM (SELECT hashtextextended(k, 0) >> 1 FROM unnest(keys) k OFFSET 0) h (hash));
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_overlapping(tag text, key text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE serialization_failure USING MESSAGE = 'could not serialize access due to concurrent schema change',
        DETAIL = format('Since this transaction began its %s, another one has changed %s.', tag, key),
        HINT = 'The transaction might succeed if retried.';
END $$;

-- keep_footprint has the keys of a command checked at COMMIT. Its lock tells forget_claims which claims are needed until then.
--
-- A serializable transaction that reads an index conflicts with all that write to it. So it notes where its rows are. A row that
-- the note has lost is checked when its own trigger fires.
CREATE OR REPLACE FUNCTION quorate.keep_footprint(tag text, since pg_snapshot, reads text[], writes text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    noted text;
BEGIN
    SET CONSTRAINTS quorate.check_overlap DEFERRED;
    INSERT INTO quorate.footprint SELECT pg_current_xact_id(), tag, since, reads, writes
      FROM pg_advisory_xact_lock_shared('quorate.claim'::regclass::oid::integer, (pg_snapshot_xmin(since)::text::bigint << 32 >> 32)::integer)
    RETURNING CASE WHEN current_setting('transaction_isolation') = 'serializable'
                   THEN set_config('quorate.footprints', concat(current_setting('quorate.footprints', true), ' ', ctid), true) END INTO noted;
END $$;

-- forget_claims deletes claims that every snapshot shows for which a command may still be checked. A running command has its
-- snapshot, and takes the lock before it releases that. So the snapshots are read first, and then the locks.
CREATE OR REPLACE FUNCTION quorate.forget_claims() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own    CONSTANT xid8 := pg_current_xact_id();
    here   CONSTANT oid := (SELECT d.oid FROM pg_database d WHERE d.datname = current_database());
    oldest integer := age(pg_snapshot_xmin(quorate.own_snapshot())::xid);
BEGIN
    oldest := greatest(oldest, (SELECT max(age(a.backend_xmin)) FROM pg_stat_get_activity(NULL) a WHERE a.datid = here));
    oldest := greatest(oldest, (SELECT max(age(l.objid::text::xid)) FROM pg_lock_status() l
                                 WHERE l.locktype = 'advisory' AND l.database = here AND l.classid = 'quorate.claim'::regclass AND l.objsubid = 2));
    DELETE FROM quorate.claim c WHERE c.ctid = ANY (ARRAY(
        SELECT o.ctid FROM quorate.claim o WHERE o.writers << int8range(own::text::bigint + age(own::xid) - oldest, NULL) LIMIT 1000 FOR UPDATE SKIP LOCKED));
EXCEPTION WHEN serialization_failure THEN
    NULL; -- another session has deleted them since this transaction's snapshot
END $$;

-- tidy_claims is how the sidecar deletes the claims that serializable transactions leave: these would conflict over reading them.
-- The rows of quorate.freed_name that are no longer needed go with them.
CREATE OR REPLACE FUNCTION quorate.tidy_claims() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.claim OFFSET 256) THEN
        PERFORM quorate.forget_claims();
    END IF;
    IF pg_relation_size('quorate.freed_name') > 0 THEN
        PERFORM quorate.forget_freed();
    END IF;
END $$;

-- check_overlap runs before COMMIT, and checks all commands at its first call. If SET CONSTRAINTS fires it earlier, the claims hold
-- from then on: a transaction that conflicts with them waits in its COMMIT.
CREATE OR REPLACE FUNCTION quorate.check_overlap() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    own      int8multirange;
    missed   int8multirange; -- what any of the commands has not seen
    others   int8multirange;
    commands quorate.footprint[];
    read     int8multirange;
    written  int8multirange;
    place    tid;
    noted    text;
    conflict record;
    was_read_only boolean;
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.footprint f WHERE f.ctid = NEW.ctid) THEN
        RETURN NULL;
    ELSIF current_setting('transaction_read_only') = 'on' THEN
        IF current_setting('server_version_num')::integer >= 160000 THEN
            RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s: its transaction has become read-only since', NEW.tag),
                HINT = 'Run SET CONSTRAINTS ALL IMMEDIATE before SET TRANSACTION READ ONLY, or commit first.';
        END IF;
        was_read_only := true;
        SET LOCAL transaction_read_only TO DEFAULT; -- claims are rows
    END IF;
    own := int8multirange(int8range(NEW.xid::text::bigint, NEW.xid::text::bigint, '[]'));
    IF current_setting('transaction_isolation') = 'serializable' THEN
        WITH taken AS (DELETE FROM quorate.footprint f
                        WHERE f.ctid = ANY (string_to_array(ltrim(current_setting('quorate.footprints', true)), ' ')::tid[] || NEW.ctid) RETURNING f)
        SELECT array_agg(t.f) INTO commands FROM taken t;
    ELSE
        WITH taken AS (DELETE FROM quorate.footprint f WHERE f.xid = NEW.xid RETURNING f) SELECT array_agg(t.f) INTO commands FROM taken t;
    END IF;
    IF cardinality(commands) = 1 THEN
        missed := quorate.unseen(commands[1].since, own);
        read := quorate.hashed(commands[1].reads);
        written := quorate.hashed(commands[1].writes);
    ELSE
        missed := (SELECT range_agg(quorate.unseen(c.since, own)) FROM unnest(commands) c);
        read := quorate.hashed(ARRAY(SELECT DISTINCT unnest(c.reads) FROM unnest(commands) c));
        written := quorate.hashed(ARRAY(SELECT DISTINCT unnest(c.writes) FROM unnest(commands) c));
    END IF;
    others := CASE WHEN quorate.keeps_snapshot() THEN missed ELSE quorate.unseen(quorate.own_snapshot(), own) END;

    -- The reader's claim meets the writers that are committing now. Later writers wait for it, although it is deleted at once.
    -- If the transaction keeps its snapshot, the claim meets all writers since its first command, and the server itself raises 40001.
    INSERT INTO quorate.claim VALUES (own, others, read) ON CONFLICT DO NOTHING RETURNING ctid INTO place;
    DELETE FROM quorate.claim c WHERE c.ctid = place;
    -- If no transaction has ended since the commands began, the claim has met all writers. Then the query only names the key.
    IF NOT quorate.keeps_snapshot() AND (missed <> others OR place IS NULL) THEN
        WITH suspect AS MATERIALIZED (
                SELECT w.writers, w.keys * read AS keys FROM quorate.claim w WHERE w.writers && missed AND w.keys && read),
            command AS MATERIALIZED (
                SELECT c.tag, c.reads, quorate.unseen(c.since, own) AS writers, quorate.hashed(c.reads) AS keys FROM unnest(commands) c
                 WHERE EXISTS (SELECT FROM suspect))
        SELECT c.tag, (SELECT max(k) FROM unnest(c.reads) k WHERE quorate.hashed(ARRAY[k]) && s.keys) AS key INTO conflict
          FROM command c JOIN suspect s ON s.writers && c.writers AND s.keys && c.keys LIMIT 1;
        IF FOUND THEN
            PERFORM quorate.refuse_overlapping(conflict.tag, conflict.key);
        END IF;
    END IF;
    IF place IS NULL THEN
        PERFORM quorate.refuse_overlapping(NEW.tag, 'the schema');
    END IF;

    BEGIN
        IF current_setting('transaction_isolation') = 'serializable' THEN
            -- It notes where its claims are, as it does for its footprints. IS TRUE keeps the server from using the index.
            INSERT INTO quorate.claim SELECT others, own, written - coalesce(range_agg(c.keys), '{}') FROM quorate.claim c
             WHERE c.ctid = ANY (string_to_array(ltrim(current_setting('quorate.claims', true)), ' ')::tid[]) AND (c.writers && own) IS TRUE
                ON CONFLICT DO NOTHING RETURNING ctid INTO place;
            noted := set_config('quorate.claims', concat(current_setting('quorate.claims', true), ' ' || place::text), true);
        ELSE
            INSERT INTO quorate.claim VALUES (others, own, written) ON CONFLICT DO NOTHING;
        END IF;
        IF NOT FOUND THEN -- it has met this transaction's claim of an earlier call
            INSERT INTO quorate.claim SELECT others, own, written - range_agg(c.keys) FROM quorate.claim c WHERE c.writers && own;
        END IF;
    EXCEPTION WHEN deadlock_detected THEN -- each has read what the other has written, and both commit at this moment
        PERFORM quorate.refuse_overlapping(NEW.tag, 'the schema');
    END;
    IF hashint8(NEW.xid::text::bigint) % 32 = 0 AND current_setting('transaction_isolation') <> 'serializable' THEN -- see tidy_claims
        PERFORM quorate.forget_claims();
    END IF;
    IF was_read_only THEN
        SET LOCAL transaction_read_only = on;
    END IF;
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = 'quorate.footprint'::pg_catalog.regclass AND t.tgname = 'check_overlap') THEN
        CREATE CONSTRAINT TRIGGER check_overlap AFTER INSERT ON quorate.footprint INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quorate.check_overlap();
        ALTER TABLE quorate.footprint ENABLE ALWAYS TRIGGER check_overlap;
    END IF;
END $$;
