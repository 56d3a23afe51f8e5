-- PostgreSQL checks new limits of a sequence against its current value. Outside the leader
-- that value is a mark, which is ahead of the leader's, or behind it if the same transaction
-- has moved the sequence. So the log carries the leader's value with the command, replay runs
-- the command at that value, and then returns to the mark as far as the new limits allow.

-- altered_sequences returns the sequences that the command which has just ended may have
-- altered, with their values; null if there are none.
CREATE OR REPLACE FUNCTION quorate.altered_sequences(tag text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation regclass;
    state    jsonb;
    states   jsonb;
BEGIN
    FOR relation IN
        SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'sequence' AND c.schema_name <> 'pg_temp'
        UNION -- the commands of a script are in no list
        SELECT s.seqrelid FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid AND c.relpersistence <> 't'
         WHERE tag = 'ALTER EXTENSION' AND quorate.is_own(s.xmin)
    LOOP
        EXECUTE format('SELECT jsonb_build_object(''name'', $1, ''value'', last_value, ''called'', is_called) FROM %s', relation) INTO state USING relation::text;
        states := coalesce(states, '[]') || state;
    END LOOP;
    RETURN states;
END $$;

-- suspend_marks sets sequences to the values that altered_sequences returned, and returns what
-- resume_marks needs. RESTART gives a sequence new storage, so that a rollback restores the
-- mark; setval alone would lose it. A sequence that is unused here and on the leader, as in a restore, needs none of this.
CREATE OR REPLACE FUNCTION quorate.suspend_marks(states jsonb) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET enable_seqscan = off SET jit = off AS $$
DECLARE
    leader    record;
    mark      bigint;
    marked    boolean;
    suspended jsonb := '[]';
BEGIN
    FOR leader IN SELECT s.seqrelid::regclass AS relation, l.value, l.called, least(greatest(l.value, s.seqmin), s.seqmax) AS nearest
                    FROM jsonb_to_recordset(states) l (name text, value bigint, called boolean),
                         LATERAL (SELECT * FROM pg_sequence s WHERE s.seqrelid = to_regclass(l.name) OFFSET 0) s LOOP -- none: the command creates or renames it
        EXECUTE format('SELECT last_value, is_called FROM %s', leader.relation) INTO mark, marked;
        CONTINUE WHEN NOT marked AND NOT leader.called AND mark = leader.value;
        EXECUTE format('ALTER SEQUENCE %s RESTART WITH %s', leader.relation, leader.nearest);
        PERFORM quorate.setval(leader.relation, leader.nearest, true);
        suspended := suspended || jsonb_build_object('relation', leader.relation::oid, 'mark', mark, 'marked', marked,
                                                     'value', leader.value, 'called', leader.called);
    END LOOP;
    RETURN suspended;
END $$;

-- resume_marks sets each sequence to its mark or to the leader's value, whichever is farther.
-- One that the command has restarted keeps the leader's value.
CREATE OR REPLACE FUNCTION quorate.resume_marks(suspended jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    item      record;
    restarted boolean;
BEGIN
    FOR item IN SELECT m.*, s.seqincrement > 0 AS ascending, least(greatest(m.mark, s.seqmin), s.seqmax) AS nearest
                  FROM jsonb_to_recordset(suspended) m (relation oid, mark bigint, marked boolean, value bigint, called boolean),
                       LATERAL (SELECT * FROM pg_sequence s WHERE s.seqrelid = m.relation OFFSET 0) s LOOP
        EXECUTE format('SELECT NOT is_called FROM %s', item.relation::regclass) INTO restarted;
        IF item.marked AND NOT restarted AND (item.nearest = item.value OR (item.nearest > item.value) = item.ascending) THEN
            PERFORM quorate.setval(item.relation, item.nearest, true);
        ELSE
            PERFORM quorate.setval(item.relation, item.value, item.called);
        END IF;
    END LOOP;
END $$;

-- follow_sequences moves sequences that are behind the values that altered_sequences returned. A
-- command that creates a sequence may have numbered the rows of a table with it, in the leader only.
--
-- The same transaction may go on with setval, usually to the highest key of a table that has rows.
-- An entry of an earlier log level does not show that, so such a sequence is moved past its column too.
-- That is left out where it would mean reading much, or where a function of the table's owner fails.
CREATE OR REPLACE FUNCTION quorate.follow_sequences(states jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    owned    record;
    member   regclass;
    farthest bigint;
BEGIN
    PERFORM quorate.raise_sequence(to_regclass(l.name), l.value) FROM jsonb_to_recordset(states) l (name text, value bigint, called boolean) WHERE l.called;
    FOR owned IN
        SELECT q.seqrelid, a.attrelid::regclass AS relation, a.attnum, a.attname, CASE WHEN q.seqincrement > 0 THEN 'max' ELSE 'min' END AS aggregate
          FROM jsonb_to_recordset(states) l (name text), -- With OFFSET each row is looked up by itself.
               LATERAL (SELECT * FROM pg_sequence q WHERE q.seqrelid = to_regclass(l.name) OFFSET 0) q,
               LATERAL (SELECT * FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = q.seqrelid OFFSET 0) d,
               LATERAL (SELECT * FROM pg_attribute a WHERE a.attrelid = d.refobjid AND a.attnum = d.refobjsubid OFFSET 0) a
         WHERE d.refclassid = 'pg_class'::regclass AND d.deptype IN ('a', 'i') AND a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
    LOOP
        CONTINUE WHEN (SELECT sum(pg_relation_size(m)) FROM unnest(quorate.family(owned.relation)) m) NOT BETWEEN 1 AND CASE WHEN EXISTS (
            SELECT FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid JOIN pg_am m ON m.oid = x.relam
             WHERE i.indrelid = owned.relation AND i.indkey[0] = owned.attnum AND i.indisvalid AND i.indpred IS NULL AND m.amname = 'btree') THEN 'Infinity'::numeric ELSE 32e6 END;
        -- Each partition and each child may have another owner.
        FOR member IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY (quorate.family(owned.relation)) AND c.relkind = 'r' AND pg_relation_size(c.oid) > 0 LOOP
            BEGIN
                farthest := nullif(quorate.read_as_owner(member, format('SELECT coalesce(%s(%I)::text, %L) FROM ONLY %s', owned.aggregate, owned.attname, '', member)), '');
            EXCEPTION
                WHEN lock_not_available OR transaction_rollback OR insufficient_resources OR system_error THEN RAISE; -- replay tries again
                WHEN OTHERS THEN
                    RAISE LOG 'sequence % does not follow table %, because a function of that table fails with SQLSTATE %', owned.seqrelid::regclass, member, SQLSTATE;
                    CONTINUE;
            END;
            IF farthest IS NOT NULL THEN
                PERFORM quorate.note_stored(ARRAY[owned.seqrelid], ARRAY[member::oid], ARRAY[farthest]);
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- enter_sequence precedes a client's setval, which no rollback undoes. Beside shards the call is a write in the sequence's shard.
-- The transaction's snapshot may be older than the sequence or its shard, so this asks the server's caches.
CREATE OR REPLACE FUNCTION quorate.enter_sequence(sequence regclass) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    schema text;
BEGIN
    IF to_regprocedure('quorate.present_shard_of(text)') IS NULL THEN
        RETURN; -- the database is being loaded
    END IF;
    SELECT o.object_names[1] INTO schema FROM pg_identify_object_as_address('pg_class'::regclass, sequence, 0) o WHERE o.type = 'sequence';
    IF schema NOT IN ('pg_temp', 'quorate') AND (quorate.present_shard_of(schema) <> '' OR quorate.has_shards()) THEN
        PERFORM quorate.enter(coalesce(nullif(quorate.present_shard_of(schema), ''), quorate.shard()), 'setval()', sequence);
    END IF;
END $$;

-- send_sequence follows a client's setval. The sidecar cannot read a sequence that the running transaction has created, restarted
-- or renamed until the COMMIT has returned, so no mark would cover the value in time. The transaction carries it instead.
-- Any role can call this, so it believes no argument, and sends no sequence of another log.
CREATE OR REPLACE FUNCTION quorate.send_sequence(sequence regclass) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    changed pg_class;
    state   jsonb;
BEGIN
    SELECT * INTO changed FROM pg_class c WHERE c.oid = sequence;
    IF NOT FOUND OR changed.relkind <> 'S' OR changed.relpersistence <> 'p' THEN
        RETURN;
    ELSIF NOT quorate.is_own(changed.xmin) THEN
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM quorate.identity) THEN
        RETURN; -- the database is only prepared, and has no log
    ELSIF quorate.gate(quorate.shard_of(sequence)) IS DISTINCT FROM coalesce(nullif(current_setting('quorate.wrote', true), ''), quorate.shard()) THEN
        RETURN;
    END IF;
    EXECUTE format('SELECT jsonb_build_object(''schema'', $1, ''name'', $2, ''value'', last_value, ''called'', is_called) FROM %s', sequence)
       INTO state USING (SELECT n.nspname FROM pg_namespace n WHERE n.oid = changed.relnamespace), changed.relname;
    PERFORM quorate.send('quorate.ddl.sequence', state::text);
END $$;

-- replay_sequence applies that message. It remembers the value like a stored one, because a mark that was sampled before the
-- transaction may follow it in the log. A sequence that is missing belongs to an extension's script, which runs here too.
CREATE OR REPLACE FUNCTION quorate.replay_sequence(message jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    moved   CONSTANT regclass := to_regclass(format('%I.%I', message->>'schema', message->>'name'));
    reached CONSTANT bigint := message->>'value';
    called  CONSTANT boolean := message->>'called';
    used    numeric; -- the last value that must not be handed out
BEGIN
    SELECT reached::numeric - CASE WHEN called THEN 0 ELSE q.seqincrement END INTO used
      FROM pg_sequence q WHERE q.seqrelid = moved AND reached BETWEEN q.seqmin AND q.seqmax;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM quorate.setval(moved, reached, called);
    DELETE FROM quorate.unmarked u WHERE u.sequence = moved;
    INSERT INTO quorate.unmarked SELECT c.oid, c.relfilenode, used FROM pg_class c, pg_sequence q
     WHERE c.oid = moved AND q.seqrelid = moved AND used BETWEEN q.seqmin AND q.seqmax;
END $$;
