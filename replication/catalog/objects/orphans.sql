-- A server that crashes keeps the temporary objects of its sessions. Autovacuum drops only the tables, and only later.
-- In a follower such an object would refuse the leader's DROP of the role that owns it, or of a table or type that it uses.

-- drop_orphans drops the temporary objects that are older than all other sessions of this database. The last checkpoint
-- relates transaction ids to times, and a recovery ends with one. Its time is cut to whole seconds.
--
-- The locks last until the caller commits, so it stops at half of those that the server has room for. Tables come last,
-- because autovacuum drops the rest of them.
CREATE OR REPLACE FUNCTION quorate.drop_orphans() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET session_replication_role = replica AS $$
DECLARE
    room     CONSTANT bigint := current_setting('max_locks_per_transaction')::bigint * current_setting('max_connections')::bigint / 2;
    horizon  xid := pg_snapshot_xmin(quorate.own_snapshot())::xid;
    eldest   timestamptz;
    silenced jsonb;
    item     record;
BEGIN
    PERFORM pg_stat_clear_snapshot();
    SELECT min(a.backend_start) INTO eldest FROM pg_stat_activity a
     WHERE a.datname = current_database() AND a.backend_type NOT IN ('walsender', 'autovacuum worker') AND a.pid <> pg_backend_pid()
       AND (a.usename = session_user AND a.application_name ~ '^quorate ') IS NOT TRUE; -- The sidecar commits no temporary object.
    IF eldest IS NOT NULL THEN
        SELECT split_part(c.next_xid, ':', 2)::xid INTO horizon FROM pg_control_checkpoint() c WHERE c.checkpoint_time + interval '1 s' <= eldest;
    END IF;
    FOR item IN
        SELECT d.classid, d.objid FROM pg_namespace n,
               LATERAL (SELECT d.classid, d.objid, d.xmin FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid OFFSET 0) d
         WHERE n.nspname ~ '^pg_temp_' AND pg_is_other_temp_schema(n.oid) AND quorate.row_age(d.xmin) > age(horizon)
         ORDER BY (SELECT c.relkind IN ('r', 'S') FROM pg_class c WHERE c.tableoid = d.classid AND c.oid = d.objid) IS TRUE
    LOOP
        EXIT WHEN (SELECT count(*) FROM pg_locks l WHERE l.pid = pg_backend_pid()) > room;
        silenced := coalesce(silenced, quorate.silence_event_triggers());
        BEGIN
            EXECUTE (SELECT format('DROP %s %s CASCADE', CASE o.type WHEN 'statistics object' THEN 'statistics' ELSE o.type END, o.identity)
                       FROM pg_identify_object(item.classid, item.objid, 0) o);
        EXCEPTION WHEN OTHERS THEN
            NULL; -- It has gone with another object, or belongs to one that follows. Or a new session has taken over the schema.
        END;
    END LOOP;
    PERFORM quorate.wake_event_triggers(silenced);
END $$;
