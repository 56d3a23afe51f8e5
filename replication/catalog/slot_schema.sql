-- Sessions of roles that use the cluster's replication slots find this schema before pg_catalog. It
-- stands in for PostgreSQL's view and functions. pg_dump leaves out a schema whose name begins with pg_.
--
-- The objects are replaced in place: a session may have a temporary view over one, and an earlier version
-- permitted permanent ones.
SET LOCAL allow_system_table_mods = on;
CREATE SCHEMA IF NOT EXISTS pg_quorate_slots;
DROP FUNCTION IF EXISTS pg_quorate_slots.quorate_acquirable(text), pg_quorate_slots.quorate_call(jsonb);
GRANT USAGE ON SCHEMA pg_quorate_slots TO PUBLIC;

-- It has the columns of every supported version. As in PostgreSQL, restart_lsn is below the confirmed
-- position, from which consumers conclude that they can go on, and below every change that is still to come.
CREATE OR REPLACE VIEW pg_quorate_slots.pg_replication_slots AS
    SELECT s.name::name AS slot_name, 'pgoutput'::name AS plugin, 'logical'::text AS slot_type, d.oid AS datoid, d.datname AS database,
           s.temporary, coalesce(s.active, false) AS active, s.active_pid, NULL::xid AS xmin, NULL::xid AS catalog_xmin,
           CASE WHEN s.state <> 'lost' THEN s.confirmed_lsn - 65535 END AS restart_lsn, s.confirmed_lsn AS confirmed_flush_lsn,
           CASE s.state WHEN 'lost' THEN 'lost' WHEN 'at risk' THEN 'extended' ELSE 'reserved' END AS wal_status, NULL::bigint AS safe_wal_size,
           false AS two_phase, NULL::pg_lsn AS two_phase_at, NULL::timestamptz AS inactive_since, false AS conflicting,
           CASE WHEN s.state = 'lost' THEN 'wal_removed' END AS invalidation_reason, NOT s.temporary AS failover, false AS synced
      FROM quorate.slots s, pg_database d WHERE d.datname = current_database();
GRANT SELECT ON pg_quorate_slots.pg_replication_slots TO PUBLIC;

-- A publication FOR ALL TABLES has Quorate's tables too, whose rows are never sent.
CREATE OR REPLACE VIEW pg_quorate_slots.pg_publication_tables AS SELECT * FROM pg_catalog.pg_publication_tables WHERE schemaname <> 'quorate';
GRANT SELECT ON pg_quorate_slots.pg_publication_tables TO PUBLIC;

-- shard returns the one whose slots the session uses. Without the sidecar between server and
-- client, nothing would carry out a call.
CREATE OR REPLACE FUNCTION pg_quorate_slots.quorate_shard() RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(current_setting('quorate.slot_shard', true), '') = '' THEN
        RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = 'this session does not use the replication slots of the cluster',
            HINT = 'Connect to listen.postgres as a role that paxosctl slot allow has named.';
    END IF;
    RETURN current_setting('quorate.slot_shard');
END $$;

-- quorate_ask has the sidecar carry out a call, waits for the answer, and returns its position or raises its
-- error. INFO is never muted. The sidecar gives a call up after five minutes.
CREATE OR REPLACE FUNCTION pg_quorate_slots.quorate_ask(call jsonb) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ticket   CONSTANT text := gen_random_uuid();
    deadline CONSTANT timestamptz := clock_timestamp() + interval '6 minutes';
    pause    float8 := 0.001;
    answer   jsonb;
BEGIN
    PERFORM pg_quorate_slots.quorate_shard();
    IF call->>'do' <> 'current' AND NOT quorate.is_open() THEN
        RAISE EXCEPTION USING ERRCODE = '25006', MESSAGE = 'replication slots are changed only where main is led',
            HINT = 'Connect again, with options=-cquorate.shard=main if the session belongs to another shard.';
    END IF;
    PERFORM quorate.tell_gateway(/* sqlnotice.SlotCall */, (call || jsonb_build_object('ticket', ticket))::text);
    WHILE answer IS NULL LOOP
        IF clock_timestamp() > deadline THEN
            RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = 'the sidecar has not answered a call on the replication slots',
                HINT = 'Connect to listen.postgres again. paxosctl slot list shows whether the call was carried out.';
        END IF;
        PERFORM pg_sleep(pause);
        pause := least(pause * 1.3, 0.05);
        answer := quorate.slot_answer(ticket);
    END LOOP;
    IF answer ? 'hint' THEN
        RAISE EXCEPTION USING ERRCODE = answer->>'code', MESSAGE = answer->>'message', HINT = answer->>'hint';
    ELSIF answer ? 'code' THEN
        RAISE EXCEPTION USING ERRCODE = answer->>'code', MESSAGE = answer->>'message';
    END IF;
    RETURN answer->>'lsn';
END $$;

CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE sql AS $$SELECT pg_quorate_slots.quorate_ask('{"do": "current"}')$$;
CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_current_wal_flush_lsn() RETURNS pg_lsn LANGUAGE sql AS 'SELECT pg_quorate_slots.pg_current_wal_lsn()';
CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_current_wal_insert_lsn() RETURNS pg_lsn LANGUAGE sql AS 'SELECT pg_quorate_slots.pg_current_wal_lsn()';

CREATE OR REPLACE FUNCTION pg_quorate_slots.quorate_create(wanted text, plugin text, temporary boolean, twophase boolean) RETURNS pg_lsn
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF wanted !~ '^[a-z0-9_]+$' THEN
        RAISE EXCEPTION USING ERRCODE = '42602', MESSAGE = format('replication slot name "%s" is empty or contains an invalid character', wanted),
            HINT = 'Replication slot names may only contain lower case letters, numbers, and the underscore character.';
    ELSIF plugin <> 'pgoutput' OR twophase THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', HINT = 'A slot of one region, on listen.postgres_read, can have any plugin.',
            MESSAGE = format('the replication slots of the cluster do not serve %s', CASE WHEN twophase THEN 'two_phase' ELSE format('plugin "%s"', plugin) END);
    ELSIF pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '25001', MESSAGE = 'cannot create logical replication slot in transaction that has performed writes';
    END IF;
    RETURN pg_quorate_slots.quorate_ask(jsonb_build_object('do', 'create', 'name', wanted, 'temporary', temporary, 'lock_timeout', current_setting('lock_timeout')));
END $$;

-- A function hides one of pg_catalog only if it has the same parameters, and version 17 has one more.
DO $do$ BEGIN
    EXECUTE format($f$
        CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_create_logical_replication_slot(INOUT slot_name name, plugin name, temporary boolean DEFAULT false,
            twophase boolean DEFAULT false, %s OUT lsn pg_lsn)
        LANGUAGE sql STRICT AS 'SELECT slot_name, pg_quorate_slots.quorate_create(slot_name, plugin, "temporary", twophase)'$f$,
        CASE WHEN current_setting('server_version_num')::integer >= 170000 THEN 'failover boolean DEFAULT false,' END);
END $do$;

CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_replication_slot_advance(INOUT slot_name name, upto_lsn pg_lsn, OUT end_lsn pg_lsn)
LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT slot_name, pg_quorate_slots.quorate_ask(jsonb_build_object('do', 'advance', 'name', slot_name, 'lsn', upto_lsn))
$$;

CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_drop_replication_slot(name) RETURNS void
LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_quorate_slots.quorate_ask(jsonb_build_object('do', 'drop', 'name', $1))
$$;

-- A message gets its place in the log at COMMIT. So pg_logical_emit_message returns the current position, which like
-- PostgreSQL's result is at or above all earlier commits, and below that of the message's transaction.
DO $do$
DECLARE
    flushes CONSTANT boolean := current_setting('server_version_num')::integer >= 170000;
    content text;
BEGIN
    FOREACH content IN ARRAY '{text,bytea}'::text[] LOOP
        EXECUTE format($f$
            CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_logical_emit_message(transactional boolean, prefix text, message %s%s) RETURNS pg_lsn
            LANGUAGE sql STRICT AS 'SELECT pg_catalog.pg_logical_emit_message($1, $2, $3); SELECT pg_quorate_slots.pg_current_wal_lsn()'$f$,
            content, CASE WHEN flushes THEN ', flush boolean DEFAULT false' END);
    END LOOP;
END $do$;

-- PostgreSQL's own would say that the role lacks REPLICATION, or that the slot does not exist.
DO $do$
DECLARE
    reader text;
BEGIN
    FOREACH reader IN ARRAY '{get_changes,peek_changes,get_binary_changes,peek_binary_changes}'::text[] LOOP
        EXECUTE format($f$
            CREATE OR REPLACE FUNCTION pg_quorate_slots.pg_logical_slot_%1$s(slot_name name, upto_lsn pg_lsn, upto_nchanges integer, VARIADIC options text[] DEFAULT '{}')
            RETURNS TABLE (lsn pg_lsn, xid xid, data %2$s) LANGUAGE plpgsql AS $$
            BEGIN
                RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = 'the replication slots of the cluster do not serve pg_logical_slot_%1$s',
                    HINT = 'Use START_REPLICATION, or a slot of one region on listen.postgres_read.';
            END $$ $f$, reader, CASE WHEN reader ~ 'binary' THEN 'bytea' ELSE 'text' END);
    END LOOP;
END $do$;

GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pg_quorate_slots TO PUBLIC; -- whatever the default privileges say
