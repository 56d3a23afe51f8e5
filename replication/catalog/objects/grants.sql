-- Who may use Quorate's objects is decided here, and nowhere else. PostgreSQL gives a new object what the default privileges
-- of the database say, so each installation, and each function that creates an object later, ends with set_privileges.

-- public_functions names the functions of schema quorate that every role may call. A function needs that if the manual has
-- it, or if the fence, an event trigger or a wrapper calls it with the client's rights.
CREATE OR REPLACE FUNCTION quorate.public_functions() RETURNS name[] LANGUAGE sql IMMUTABLE RETURN '{
    applied_slot, leader, orphan_queries, outcome, read_after, shard_of, trace, transaction_id,
    committed_in, log_complete, log_named, log_of, namesakes, parse_transaction_id, shard,
    await_parents, note_keys,
    announce, announces, check_fence, commit_early, enter, gate, mark_truncated, may_tag, pass, pause, quick_announce, quick_enter, quick_tag,
    refuse, refuse_second, send_tag, started, stays_here, tell_gateway, tell_id, tell_session, unmute,
    begin_own, ddl_drop, ddl_start, drop_own, is_bookkeeping, is_further, is_open, is_replay, is_sidecar, has_origin, keep_fence, loosen, may_be_own, note_dropped_owned, note_names, note_rewrite,
    keep_former_rows, refuse_apart, refuse_drop, set_notes_aside, target,
    before_alter, partitioned_by_oid, keeps_snapshot, named_relation, refuse_hashed, running_alter, spelled, subcommands, weigh_rewrite, with_clock,
    lost_features, require, require_before_ddl, require_for_ddl,
    bare, end_of_statement, english_context, has_tag, nested_query, next_statement, running_query, says, split,
    check_loose_message, enter_large_objects, keep_messages, large_object_created, large_object_goes, large_object_of, large_object_opened,
    large_object_page, large_object_truncated, large_object_unlinked, large_object_written, refuse_overlap, enter_sequence, send_sequence,
    all_relations, crossings, answer, has_consumers, slot_answer, follower_snapshot, own_snapshot,
    backends, client_addr, gateway_client_addr, readable_among, require_own_id, whole_id, xact_status,
    followed_shard, refuse_position, replayed_until, wal_insert_lsn,
    family, is_replaced, named_in, outer_context, reached, refuse_ours, refuse_subscription, sent_settings, settings_read, source_of
}'::pg_catalog.name[];

-- due_privileges lists the privileges on an object, other than those of its owner. Grantee 0 is PUBLIC. The sidecar logs in as
-- the owner of schema quorate, which need not be a superuser. The functions of triggers lie in other schemas, and keep PostgreSQL's
-- default: every dump would have the difference for the one in pg_catalog.
--
-- information_schema shows a table to each role that may read it, and tools take it for the application's. So clients read
-- only views and sequences.
CREATE OR REPLACE FUNCTION quorate.due_privileges(kind text, schema name, name name, sidecar oid) RETURNS TABLE (grantee oid, privilege text)
LANGUAGE sql STABLE AS $$
    SELECT p.grantee, pg_catalog.unnest(p.privileges::text[]) FROM (VALUES
        (0::oid, '{USAGE}', kind = 'SCHEMA'),
        (0, '{EXECUTE}', kind = 'FUNCTION' AND (schema <> 'quorate' OR name = ANY (quorate.public_functions()))),
        -- The fences that release 0.9 has stored read gate_N_view, until place_shard has replaced them.
        (0, '{SELECT}', kind = 'TABLE' AND name ~ '^(clients|crossing|lag|log|log_holds|log_mark|problems|regions|shards|slots|status|open_view|gate_[0-9]+_view)$'),
        (0, '{SELECT}', kind = 'SEQUENCE' AND name IN ('brake', 'opened', 'opened_below', 'reached')),
        ('pg_monitor'::pg_catalog.regrole, '{SELECT}', kind = 'TABLE' AND name = 'history'),
        (sidecar, '{SELECT}', kind = 'TABLE' AND name ~ '^(level|open|shard|slot_state|version|gate_[0-9]+)$'),
        (sidecar, '{SELECT,INSERT,UPDATE,DELETE}', kind = 'TABLE' AND name IN ('act', 'client', 'log_batch', 'log_columns', 'published')),
        (sidecar, '{EXECUTE}', kind = 'FUNCTION' AND name IN ('note_reached', 'prune_log'))) p (grantee, privileges, applies)
     WHERE p.applies
$$;

-- wrong_privileges lists the privileges that are missing, and those that a role has beyond them. It passes over superusers, and
-- over a role that was allowed to read quorate.history, unless default privileges may have done that.
CREATE OR REPLACE FUNCTION quorate.wrong_privileges() RETURNS TABLE (kind text, object text, grantee text, privilege text, missing boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    sidecar CONSTANT oid := (SELECT n.nspowner FROM pg_namespace n WHERE n.nspname = 'quorate');
BEGIN
    RETURN QUERY
    SELECT x.kind, (pg_identify_object(o.classid, o.objid, 0)).identity, CASE w.grantee WHEN 0 THEN 'PUBLIC' ELSE w.grantee::regrole::text END, w.privilege, w.missing
      FROM (SELECT DISTINCT o.classid, o.objid FROM quorate.own_objects o) o, LATERAL (
            SELECT 'SCHEMA', n.nspname, n.nspname, n.nspowner, coalesce(n.nspacl, acldefault('n', n.nspowner))
              FROM pg_namespace n WHERE o.classid = 'pg_namespace'::regclass AND n.oid = o.objid
            UNION ALL
            SELECT 'FUNCTION', p.pronamespace::regnamespace::name, p.proname, p.proowner, coalesce(p.proacl, acldefault('f', p.proowner))
              FROM pg_proc p WHERE o.classid = 'pg_proc'::regclass AND p.oid = o.objid
            UNION ALL
            SELECT CASE c.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, 'quorate', c.relname, c.relowner, c.relacl
              FROM pg_class c WHERE o.classid = 'pg_class'::regclass AND c.oid = o.objid OFFSET 0) x (kind, schema, name, owner, acl), LATERAL (
            SELECT a.grantee, a.privilege, bool_and(a.is_due) FROM (
                SELECT d.grantee, d.privilege, true FROM quorate.due_privileges(x.kind, x.schema, x.name, sidecar) d
                UNION ALL
                SELECT h.grantee, h.privilege_type, false FROM aclexplode(CASE WHEN cardinality(x.acl) > 0 THEN x.acl END) h) a (grantee, privilege, is_due)
             WHERE a.grantee <> x.owner GROUP BY a.grantee, a.privilege HAVING bool_and(a.is_due) = bool_or(a.is_due)) w (grantee, privilege, missing)
     WHERE w.missing OR NOT EXISTS (SELECT FROM pg_roles r WHERE r.oid = w.grantee AND (r.rolsuper OR x.name = 'history' AND w.privilege = 'SELECT'
               AND NOT EXISTS (SELECT FROM pg_default_acl d, aclexplode(CASE WHEN cardinality(d.defaclacl) > 0 THEN d.defaclacl END) g WHERE d.defaclrole = x.owner AND g.grantee = r.oid)));
END $$;

-- set_privileges corrects them, in this region alone.
CREATE OR REPLACE FUNCTION quorate.set_privileges() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quorate.bookkeeping = on SET session_replication_role = replica AS $$
DECLARE
    commands CONSTANT text[] := ARRAY(
        SELECT format(CASE WHEN w.missing THEN 'GRANT %s ON %s %s TO %s' ELSE 'REVOKE %s ON %s %s FROM %s CASCADE' END, w.privilege, w.kind, string_agg(w.object, ', '), w.grantee)
          FROM quorate.wrong_privileges() w GROUP BY w.missing, w.kind, w.grantee, w.privilege ORDER BY w.missing);
    command  text;
    silenced jsonb;
BEGIN
    IF commands = '{}' THEN
        RETURN;
    END IF;
    silenced := quorate.silence_event_triggers();
    FOREACH command IN ARRAY commands LOOP
        EXECUTE command;
    END LOOP;
    PERFORM quorate.wake_event_triggers(silenced), quorate.hide_privileges();
END $$;
