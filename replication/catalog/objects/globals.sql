-- Event triggers do not fire for changes of the whole server (roles, settings) nor of
-- event triggers. So their state is compared where a change may matter: before each DDL
-- command, and by the leader's sidecar before it confirms a commit that wrote these catalogs.
-- If it changed, it is sent, in the transaction that compared it. Of many roles only some are: see role_changes.sql.

-- read_globals is the query of package globals. Planning it takes longer than running it, and PL/pgSQL keeps the plan
-- where no DEALLOCATE or PREPARE can reach it.
CREATE OR REPLACE FUNCTION quorate.read_globals(text[]) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan AS $state$
BEGIN
    RETURN (
/* globals.Query */
    );
END $state$;

-- globals_of is the state that a leader sends.
-- It leaves out the roles that the cluster has dropped, and that this server could only put aside.
CREATE OR REPLACE FUNCTION quorate.globals_of(text[]) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan AS $state$
BEGIN
    RETURN (
        SELECT quorate.with_topics(s.state)
            || CASE WHEN EXISTS (SELECT FROM pg_authid a WHERE a.rolname ~ '^quorate_dropped_[0-9]+$')
                    THEN jsonb_build_object('roles', jsonb_path_query_array(s.state, '$.roles[*] ? (!(@.name like_regex "^quorate_dropped_[0-9]+$"))')) ELSE '{}' END
          FROM quorate.read_globals($1) s (state));
END $state$;

CREATE OR REPLACE FUNCTION quorate.globals_state() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN quorate.globals_of(NULL) || quorate.further_properties(); END $$;

-- standing has a value that changes whenever a row of these catalogs is written. Of each row it
-- reads only the position and the transaction that wrote it. The database in which the sidecar tries whether the schema
-- loads does not count, because each change of the value can fail a schema change that has an old snapshot.
CREATE OR REPLACE VIEW quorate.standing AS
    SELECT bit_xor(s.m) AS mark FROM (
        SELECT hashtidextended(ctid, xmin::text::bigint) AS m FROM pg_catalog.pg_authid
        UNION ALL SELECT hashtidextended(ctid, -xmin::text::bigint) FROM pg_catalog.pg_auth_members
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (1::bigint << 40)) FROM pg_catalog.pg_db_role_setting
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (2::bigint << 40)) FROM pg_catalog.pg_parameter_acl
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (3::bigint << 40)) FROM pg_catalog.pg_shdescription
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (7::bigint << 40)) FROM pg_catalog.pg_shseclabel
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (4::bigint << 40)) FROM pg_catalog.pg_event_trigger
        UNION ALL SELECT hashtidextended(ctid, xmin::text::bigint # (5::bigint << 40)) FROM pg_catalog.pg_database WHERE datname IN (current_database(), 'postgres', 'template1')
        UNION ALL SELECT hashtextextended(datname, 6) FROM pg_catalog.pg_database WHERE pg_catalog.right(datname, 12) <> '_quorate_try') s;

CREATE OR REPLACE FUNCTION quorate.globals_mark() RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN (SELECT s.mark FROM quorate.standing s); END $$;

-- owner_of returns the owner of an object of this database, or null if the object is
-- gone. PostgreSQL does not record what the bootstrap superuser owns.
CREATE OR REPLACE FUNCTION quorate.owner_of(class oid, object oid) RETURNS oid
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT d.refobjid FROM pg_shdepend d WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
                        AND d.classid = class AND d.objid = object AND d.objsubid = 0 AND d.deptype = 'o'),
                    CASE WHEN quorate.writer_of(class, object) IS NOT NULL THEN 10::oid END)
$$;

-- quorate.sent_with_ddl has a row for each transaction that has sent the state itself. Row 0 lists
-- the commits that still waited, unseen by other sessions, when the sidecar sent a state that
-- includes them.
CREATE OR REPLACE VIEW quorate.sent_by_clients AS SELECT s.xid, s.roles FROM quorate.sent_with_ddl s WHERE s.xid <> '0';
CREATE OR REPLACE VIEW quorate.sent_ahead AS SELECT x::xid8 AS xid FROM quorate.sent_with_ddl s, pg_catalog.jsonb_array_elements_text(s.roles->'0') x WHERE s.xid = '0';

-- sent_names returns the names of roles by their oids as the newest state in the log
-- has them: what they are called in other regions.
CREATE OR REPLACE FUNCTION quorate.sent_names() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((SELECT s.roles FROM quorate.sent_by_clients s ORDER BY s.xid DESC LIMIT 1), quorate.recorded_roles());
END $$;

-- reassigned lists the roles whose recorded object has another owner, as REASSIGN OWNED leaves it,
-- each with that owner and the objects that it has received. The role may have been dropped since,
-- or own newer objects.
CREATE OR REPLACE FUNCTION quorate.reassigned() RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH moved AS (
        SELECT o.role, quorate.owner_of(o.classid, o.objid) AS owner, max(quorate.age_of_reassignment(o.classid, o.objid)) AS oldest
          FROM quorate.owned o WHERE quorate.owner_of(o.classid, o.objid) <> o.role GROUP BY 1, 2)
    SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object('from', coalesce(f.rolname, n.value), 'to', t.rolname,
               'dropped', CASE WHEN f.oid IS NULL THEN true END, 'objects', quorate.received(m.owner, m.oldest))) ORDER BY m.role, m.owner)
      FROM moved m JOIN pg_authid t ON t.oid = m.owner LEFT JOIN pg_authid f ON f.oid = m.role
      LEFT JOIN jsonb_each_text(quorate.sent_names()) n ON n.key::oid = m.role
     WHERE f.oid IS NOT NULL OR n.value IS NOT NULL
$$;

-- given has a row for each role that has lost its recorded object, which is rare: only then
-- can reassigned find anything.
CREATE OR REPLACE VIEW quorate.given AS
    SELECT o.role FROM quorate.owned o WHERE NOT EXISTS ( -- by an index
        SELECT FROM pg_catalog.pg_shdepend d WHERE d.dbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())
           AND d.classid = o.classid AND d.objid = o.objid AND d.objsubid = 0 AND d.deptype = 'o' AND d.refobjid = o.role OFFSET 0);

CREATE OR REPLACE FUNCTION quorate.gave_away() RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN EXISTS (SELECT FROM quorate.given); END $$;

-- given_here names the roles whose objects REASSIGN OWNED has given away on this server alone,
-- with commands that give them back. The server keeps no former owner, but one transaction
-- has written all these rows of the catalogs. So if it has given one role the objects of
-- several, only the recorded object of each returns. An extension has no such command.
CREATE OR REPLACE FUNCTION quorate.given_here() RETURNS TABLE (role text, commands text[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    moved   record;
    written xid;
    place   record;
    part    text[];
    alone   boolean;
BEGIN
    FOR moved IN SELECT DISTINCT ON (o.role) o.role, o.classid, o.objid, quorate.owner_of(o.classid, o.objid) AS heir, coalesce(a.rolname, quorate.sent_names()->>o.role::text) AS name
                   FROM quorate.owned o LEFT JOIN pg_authid a ON a.oid = o.role WHERE quorate.owner_of(o.classid, o.objid) <> o.role LOOP
        CONTINUE WHEN moved.name IS NULL;
        alone := NOT EXISTS (SELECT FROM quorate.owned o WHERE o.role <> moved.role AND quorate.owner_of(o.classid, o.objid) = moved.heir AND o.role <> moved.heir);
        written := quorate.writer_of(moved.classid, moved.objid);
        role := moved.name;
        commands := '{}';
        FOR place IN SELECT * FROM (VALUES ('pg_namespace', 'nspowner'), ('pg_class', 'relowner'), ('pg_type', 'typowner'), ('pg_proc', 'proowner'), ('pg_operator', 'oprowner'),
                ('pg_opfamily', 'opfowner'), ('pg_opclass', 'opcowner'), ('pg_collation', 'collowner'), ('pg_conversion', 'conowner'), ('pg_ts_dict', 'dictowner'), ('pg_ts_config', 'cfgowner'),
                ('pg_language', 'lanowner'), ('pg_foreign_data_wrapper', 'fdwowner'), ('pg_foreign_server', 'srvowner'), ('pg_statistic_ext', 'stxowner'), ('pg_publication', 'pubowner')) p (catalog, owner) LOOP
            EXECUTE format($find$
                SELECT array_agg(format('ALTER %%s %%s OWNER TO %%I', CASE i.type WHEN 'statistics object' THEN 'statistics' WHEN 'foreign-data wrapper' THEN 'foreign data wrapper'
                                                                      ELSE i.type END, i.identity, $4::text) ORDER BY c.oid)
                  FROM %1$I c, pg_identify_object('%1$I'::regclass, c.oid, 0) i
                 WHERE c.%2$I = $1 AND c.xmin = $2 AND c.oid >= 16384 AND ($3 OR ('%1$I'::regclass, c.oid) = ($5, $6))
                   AND i.type NOT IN ('index', 'toast table') -- which follow their table, like its sequences and types
                   AND NOT EXISTS (SELECT FROM pg_depend d WHERE '%1$I' IN ('pg_class', 'pg_type') AND i.type NOT IN ('table', 'foreign table')
                                      AND d.classid = '%1$I'::regclass AND d.objid = c.oid AND d.deptype IN ('a', 'i') AND d.refclassid IN ('pg_class'::regclass, 'pg_type'::regclass)) $find$, place.catalog, place.owner)
               INTO part USING moved.heir, written, alone, moved.name, moved.classid, moved.objid;
            commands := commands || part;
        END LOOP;
        commands := commands || ARRAY(SELECT format('ALTER LARGE OBJECT %s OWNER TO %I', m.oid, moved.name) FROM pg_largeobject_metadata m
            WHERE m.lomowner = moved.heir AND m.xmin = written AND (alone OR moved.classid = 'pg_largeobject'::regclass AND m.oid = moved.objid));
        RETURN NEXT;
    END LOOP;
END $$;

-- give_back runs such commands, and returns why the first failed that did.
CREATE OR REPLACE FUNCTION quorate.give_back(commands text[]) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text;
    reason  text;
BEGIN
    PERFORM set_config('quorate.bookkeeping', 'on', true);
    FOREACH command IN ARRAY commands LOOP
        BEGIN
            EXECUTE command;
        EXCEPTION WHEN OTHERS THEN
            reason := coalesce(reason, format('%s: %s', command, SQLERRM));
        END;
    END LOOP;
    PERFORM set_config('quorate.bookkeeping', '', true);
    RETURN reason;
END $$;

-- forget_given deletes the records of objects that have another owner now, or are gone,
-- and records others of the roles concerned. It leaves out what another transaction is
-- deleting, because that may last.
CREATE OR REPLACE FUNCTION quorate.forget_given() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    concerned oid[];
BEGIN
    WITH given AS (
        SELECT o.role, o.classid, o.objid FROM quorate.owned o
         WHERE quorate.owner_of(o.classid, o.objid) IS DISTINCT FROM o.role FOR UPDATE SKIP LOCKED),
    forgotten AS (
        DELETE FROM quorate.owned o USING given g WHERE o.role = g.role AND o.classid = g.classid AND o.objid = g.objid
        RETURNING o.role, quorate.owner_of(o.classid, o.objid) AS owner)
    SELECT array_agg(f.role) || array_agg(f.owner) INTO concerned FROM forgotten f;
    IF concerned IS NOT NULL THEN
        PERFORM quorate.note_owned(concerned), quorate.hide_privileges(); -- REASSIGN OWNED fires no event trigger
    END IF;
END $$;

-- note_owned records an object that a role owns, for each role, or each of those among,
-- that has no recorded object. REASSIGN OWNED leaves a role its default privileges and user
-- mappings, so these are never recorded.
CREATE OR REPLACE FUNCTION quorate.note_owned(among oid[] DEFAULT NULL) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    INSERT INTO quorate.owned (role, classid, objid)
    SELECT a.oid, d.classid, d.objid
      FROM (SELECT a.oid FROM pg_authid a WHERE (among IS NULL OR a.oid = ANY (among)) AND NOT EXISTS (SELECT FROM quorate.owned o WHERE o.role = a.oid) OFFSET 0) a,
           LATERAL (SELECT d.classid, d.objid FROM (SELECT * FROM pg_shdepend d WHERE d.refclassid = 'pg_authid'::regclass AND d.refobjid = a.oid OFFSET 0) d
                     WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND d.objsubid = 0 AND d.deptype = 'o'
                       AND d.classid NOT IN ('pg_event_trigger'::regclass, 'pg_subscription'::regclass, 'pg_default_acl'::regclass, 'pg_user_mapping'::regclass)
                       AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = d.objid AND d.classid = 'pg_class'::regclass AND c.relpersistence = 't' OFFSET 0)
                     LIMIT 1) d
    ON CONFLICT DO NOTHING;
END $$;

-- forget_dropped deletes the records of objects that the command has just dropped, and
-- records others of the roles concerned, so that a REASSIGN OWNED that follows is noticed.
CREATE OR REPLACE FUNCTION quorate.forget_dropped() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    concerned oid[];
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.given) THEN
        RETURN;
    END IF;
    WITH forgotten AS (
        DELETE FROM quorate.owned o USING pg_event_trigger_dropped_objects() d WHERE o.classid = d.classid AND o.objid = d.objid RETURNING o.role)
    SELECT array_agg(f.role) INTO concerned FROM forgotten f;
    IF concerned IS NOT NULL THEN
        PERFORM quorate.note_owned(concerned);
    END IF;
END $$;

-- note_owners records an object that the command which has just ended made, for each
-- role without a recorded object that it still owns. If the command gave a recorded
-- object to another role, note_owners records another one of the former owner. Otherwise
-- the change would look like REASSIGN OWNED.
CREATE OR REPLACE FUNCTION quorate.note_owners() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    former oid[];
BEGIN
    -- Usually every role has a record, which is right. OFFSET makes the server look up each
    -- object, where it would read the whole catalog.
    IF NOT EXISTS (SELECT FROM quorate.given)
       AND NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() c WHERE EXISTS (
               SELECT FROM pg_shdepend d WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
                  AND d.classid = c.classid AND d.objid = c.objid AND d.objsubid = 0 AND d.deptype = 'o'
                  AND NOT EXISTS (SELECT FROM quorate.owned o WHERE o.role = d.refobjid) OFFSET 0)) THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() c WHERE c.command_tag LIKE 'ALTER %') THEN
        WITH altered AS (
            SELECT c.classid, c.objid FROM pg_event_trigger_ddl_commands() c
            UNION -- the sequences of a table go with it
            SELECT d.classid, d.objid FROM pg_event_trigger_ddl_commands() c, LATERAL (SELECT * FROM pg_depend d WHERE d.refclassid = c.classid AND d.refobjid = c.objid OFFSET 0) d
             WHERE c.classid = 'pg_class'::regclass AND d.classid = 'pg_class'::regclass AND d.deptype IN ('a', 'i')),
        given AS (
            DELETE FROM quorate.owned o USING altered a
             WHERE o.classid = a.classid AND o.objid = a.objid AND quorate.owner_of(o.classid, o.objid) <> o.role RETURNING o.role)
        SELECT array_agg(g.role) INTO former FROM given g;
    END IF;
    IF former IS NOT NULL THEN
        PERFORM quorate.note_owned(former);
    END IF;
    INSERT INTO quorate.owned (role, classid, objid)
    SELECT DISTINCT ON (d.refobjid) d.refobjid, d.classid, d.objid
      FROM pg_event_trigger_ddl_commands() c, LATERAL (
           SELECT * FROM pg_shdepend d WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
              AND d.classid = c.classid AND d.objid = c.objid AND d.objsubid = 0 AND d.deptype = 'o' OFFSET 0) d
     WHERE coalesce(c.schema_name, '') NOT IN ('pg_temp', 'quorate', 'quorate_fence') AND d.classid NOT IN ('pg_default_acl'::regclass, 'pg_user_mapping'::regclass)
       AND NOT EXISTS (SELECT FROM quorate.owned o WHERE o.role = d.refobjid AND quorate.owner_of(o.classid, o.objid) = o.role)
    ON CONFLICT DO NOTHING;
END $$;

-- has_sent reports whether the state with this mark is in the log, or goes there with this
-- transaction.
CREATE OR REPLACE FUNCTION quorate.has_sent(mark bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN has_sent.mark::text = coalesce(nullif(current_setting('quorate.globals_sent', true), ''),
        (SELECT g.mark::text FROM quorate.globals g WHERE NOT EXISTS (SELECT FROM quorate.sent_by_clients)), '');
END $$;

-- await_sent returns when this session sees all that the sidecar has sent: a state without it
-- would undo, in the other regions, commands that are acknowledged. A transaction whose snapshot
-- is too old for that fails. With committing it keeps a lock, by which the sidecar knows that it
-- must send nothing before this transaction's commit.
CREATE OR REPLACE FUNCTION quorate.await_sent(committing boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    behind boolean;
BEGIN
    LOOP
        BEGIN
            IF committing THEN
                LOCK quorate.sent_with_ddl IN ROW SHARE MODE;
            END IF;
            BEGIN
                IF current_setting('transaction_read_only') = 'on' AND NOT quorate.keeps_snapshot() THEN
                    LOCK quorate.globals IN ROW SHARE MODE; -- it may lock no row
                ELSE
                    PERFORM FROM quorate.globals FOR SHARE; -- waits while the sidecar sends
                END IF;
                RAISE SQLSTATE 'QR001'; -- gives the lock back
            EXCEPTION WHEN SQLSTATE 'QR001' THEN
            END;
            behind := EXISTS (SELECT FROM quorate.sent_ahead s WHERE NOT pg_visible_in_snapshot(s.xid, quorate.own_snapshot()));
            IF NOT behind THEN
                RETURN;
            ELSIF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
                RAISE serialization_failure;
            END IF;
            RAISE SQLSTATE 'QR001';
        EXCEPTION WHEN SQLSTATE 'QR001' THEN
            PERFORM pg_sleep(0.002); -- as long as a COMMIT would wait
        WHEN serialization_failure THEN
            RAISE serialization_failure USING MESSAGE = 'could not serialize access due to a concurrent change of roles or settings',
                HINT = 'The transaction might succeed if retried.';
        END;
    END LOOP;
END $$;

-- reassigned_since_sent is reassigned for a client. The sidecar records the new owner while the COMMIT of
-- a REASSIGN OWNED still waits. Other sessions see the former owner until it returns, which looks like a
-- reassignment in the other direction. So the list counts only if the sidecar has sent nothing since the wait.
CREATE OR REPLACE FUNCTION quorate.reassigned_since_sent() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    sender xid;
    list   jsonb;
BEGIN
    FOR attempt IN 1..100 LOOP
        sender := (SELECT g.xmin FROM quorate.globals g);
        PERFORM quorate.await_sent(false);
        list := quorate.reassigned();
        IF list IS NULL OR sender = (SELECT g.xmin FROM quorate.globals g) THEN
            RETURN list;
        END IF;
    END LOOP;
    RAISE serialization_failure USING MESSAGE = 'could not serialize access due to a concurrent change of roles or settings',
        HINT = 'The transaction might succeed if retried.';
END $$;

-- send_globals sends the state with this transaction if it has changed since it was
-- last sent, and reports whether it did. DDL calls it, because it may need a role that its
-- own transaction has made. It inserts a row into quorate.sent_with_ddl, and as long as there
-- is one the state counts as changed.
CREATE OR REPLACE FUNCTION quorate.send_globals() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.open o WHERE o.postmaster_start = pg_postmaster_start_time()) OR quorate.is_replay() OR quorate.is_bookkeeping()
       OR NOT quorate.send_state(true) THEN
        RETURN false;
    END IF;
    -- ON CONFLICT would leave a lock on the row, and the sidecar deletes it while the commit waits.
    UPDATE quorate.sent_with_ddl SET roles = quorate.role_names() WHERE xid = pg_current_xact_id();
    IF NOT FOUND THEN
        INSERT INTO quorate.sent_with_ddl VALUES (pg_current_xact_id(), quorate.role_names());
    END IF;
    RETURN true;
END $$;

-- queue_at_commit has the trigger at_commit fire for a row that does not stay, and whose id no transaction has.
CREATE OR REPLACE FUNCTION quorate.queue_at_commit(roles jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    queued tid;
BEGIN
    INSERT INTO quorate.sent_with_ddl VALUES ((pg_current_xact_id()::text::bigint | (1::bigint << 62))::text::xid8, roles) RETURNING ctid INTO queued;
    DELETE FROM quorate.sent_with_ddl s WHERE s.ctid = queued;
END $$;

-- What a transaction has sent may be outdated when it commits. Then it sends the state again.
--
-- The sidecar ends a session that does not commit soon after this. So if SET CONSTRAINTS has fired the trigger, it is
-- queued again. That is the case if a further row fires it at once too.
CREATE OR REPLACE FUNCTION quorate.send_globals_again() RETURNS trigger
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('quorate.fired_at_once', (NEW.roles = 'null')::text, true);
    IF NEW.roles = 'null' THEN
        RETURN NULL;
    ELSIF current_setting('transaction_read_only') = 'off' THEN
        PERFORM quorate.queue_at_commit('null');
        IF current_setting('quorate.fired_at_once')::boolean THEN
            SET CONSTRAINTS quorate.at_commit DEFERRED;
            PERFORM quorate.queue_at_commit('{}');
            RETURN NULL;
        END IF;
    END IF;
    PERFORM quorate.await_sent(true);
    PERFORM quorate.send_globals();
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.sent_with_ddl'::regclass AND tgname = 'at_commit') THEN
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON quorate.sent_with_ddl INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.xid <> '0') EXECUTE FUNCTION quorate.send_globals_again();
        ALTER TABLE quorate.sent_with_ddl ENABLE ALWAYS TRIGGER at_commit;
    END IF;
END $$;

-- send_state sends the state if it has changed, for a client or for the sidecar.
CREATE OR REPLACE FUNCTION quorate.send_state(client boolean) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    last       quorate.globals;
    mark       bigint;
    reassigned jsonb;
    indexes    jsonb;
    state      jsonb;
    names      jsonb;
    sent_roles text[]; -- null: all
BEGIN
    mark := quorate.globals_mark();
    IF client AND NOT quorate.has_sent(mark) THEN
        PERFORM quorate.await_sent(false);
        mark := quorate.globals_mark();
    END IF;
    IF quorate.gave_away() THEN
        reassigned := quorate.reassigned();
    END IF;
    IF client AND reassigned IS NOT NULL THEN
        reassigned := quorate.reassigned_since_sent();
        mark := quorate.globals_mark();
    END IF;
    SELECT * INTO last FROM quorate.globals;
    IF EXISTS (SELECT FROM quorate.index_build) THEN
        indexes := (SELECT jsonb_agg(m.content) FROM quorate.mended_indexes() m);
    END IF;
    IF reassigned IS NULL AND indexes IS NULL AND quorate.has_sent(mark) THEN
        RETURN false;
    END IF;
    IF client AND EXISTS (SELECT FROM quorate.live_shard) THEN
        PERFORM quorate.enter(quorate.shard(), 'a change of roles or settings'); -- they go into its log
    END IF;
    IF quorate.is_further() THEN
        state := quorate.further_state(client);
    ELSE
        IF NOT client THEN
            PERFORM quorate.note_topics(NOT last.without_roles);
        END IF;
        sent_roles := quorate.roles_to_send(client, last.mark IS NULL OR last.without_roles);
        state := quorate.globals_of(sent_roles) || CASE WHEN client THEN '{"provisional": true}' ELSE '{}' END::jsonb;
    END IF;
    IF state ? 'further' THEN
        IF reassigned IS NOT NULL THEN
            state := state || jsonb_build_object('reassigned', reassigned);
            PERFORM quorate.forget_given();
        END IF;
    ELSIF last.without_roles THEN
        state := ((state - '{roles,memberships,parameters}'::text[]) #- '{server,memberships}' #- '{server,settings}') || '{"without_roles": true}';
    ELSE
        names := quorate.sent_names();
        IF sent_roles IS NOT NULL THEN
            names := (SELECT jsonb_object_agg(n.key, n.value) FROM jsonb_each_text(names) n WHERE n.value = ANY (sent_roles));
        END IF;
        state := state || jsonb_build_object(
            'renamed', (SELECT coalesce(jsonb_agg(jsonb_build_object('from', n.value, 'to', a.rolname)), '[]')
                          FROM jsonb_each_text(names) n JOIN pg_authid a ON a.oid = n.key::oid WHERE a.rolname <> n.value),
            'dropped', (SELECT coalesce(jsonb_agg(n.value), '[]')
                          FROM jsonb_each_text(names) n WHERE NOT EXISTS (SELECT FROM pg_authid a WHERE a.oid = n.key::oid)));
        IF reassigned IS NOT NULL THEN
            state := state || jsonb_build_object('reassigned', reassigned);
            PERFORM quorate.forget_given();
        END IF;
    END IF;
    IF sent_roles IS NOT NULL THEN -- see globals.Decode
        state := state || jsonb_build_object('roles', jsonb_build_object('only', sent_roles, 'present', state->'roles'));
    END IF;
    PERFORM quorate.send('quorate.ddl.globals', (state || jsonb_strip_nulls(jsonb_build_object('indexes', indexes)))::text);
    PERFORM set_config('quorate.globals_sent', mark::text, true);
    IF NOT client THEN
        PERFORM quorate.record_roles(NULL, sent_roles);
    END IF;
    RETURN true;
END $$;

-- lock_role_names keeps the role that runs a command, and those that the command may name, from
-- being renamed or dropped before this transaction ends. Other regions repeat the command at its
-- commit, and know roles by name only. Other changes of these roles do not wait.
CREATE OR REPLACE FUNCTION quorate.lock_role_names(command text, caller text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    folded text := lower(command COLLATE "C");
    words  text[];
    named  record;
BEGIN
    FOR named IN SELECT a.oid, a.rolname FROM pg_authid a
                  WHERE a.oid >= 16384 AND (a.rolname = caller OR strpos(folded, lower(replace(a.rolname::text, '"', '""') COLLATE "C")) > 0) ORDER BY a.oid LOOP
        IF named.rolname <> caller AND strpos(command, '"' || replace(named.rolname::text, '"', '""') || '"') = 0 THEN
            words := coalesce(words, regexp_split_to_array(folded, '[\x01-\x23\x25-\x2F\x3A-\x40\x5B-\x5E\x60\x7B-\x7F]+')); -- what no name has without quotes
            CONTINUE WHEN named.rolname::text <> ALL (words);
        END IF;
        IF named.rolname ~ '^quorate_dropped_[0-9]+$' THEN
            RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate a command that names role %I, which only this region has', named.rolname),
                HINT = 'The cluster has dropped that role. Drop what it owns in the other databases of this server, and then the role.';
        END IF;
        IF (SELECT a.rolname FROM pg_authid a WHERE a.oid = named.oid FOR KEY SHARE) IS DISTINCT FROM named.rolname THEN
            RAISE serialization_failure USING MESSAGE = format('could not serialize access: role %I was renamed or dropped meanwhile', named.rolname),
                HINT = 'The transaction might succeed if retried.';
        END IF;
        IF EXISTS (SELECT FROM quorate.further) THEN
            PERFORM quorate.refuse_renamed(named.rolname);
        END IF;
    END LOOP;
END $$;

-- role_names returns the names of roles by their oids.
CREATE OR REPLACE FUNCTION quorate.role_names(among text[] DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(a.oid, a.rolname), '{}') FROM pg_authid a WHERE a.oid >= 16384 AND (among IS NULL OR a.rolname::text IN (SELECT unnest(among))));
END $$;

-- keep_globals_of records the current state as the one that was last applied, or without arguments as the one that
-- send_state has just sent. changed is that of record_roles.
CREATE OR REPLACE FUNCTION quorate.keep_globals_of(sent_roles text[] DEFAULT NULL, sent_event_triggers text[] DEFAULT NULL, changed text[] DEFAULT NULL) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE quorate.globals SET mark = quorate.globals_mark(),
        event_triggers = ARRAY(SELECT e.evtname::text FROM pg_event_trigger e WHERE sent_event_triggers IS NULL OR e.evtname = ANY (sent_event_triggers));
    DELETE FROM quorate.sent_with_ddl;
    IF sent_roles IS NOT NULL THEN -- another region leads
        PERFORM quorate.record_roles(sent_roles, changed), quorate.note_topics(false);
        DELETE FROM quorate.role_stamp;
    END IF;
    IF quorate.gave_away() THEN
        PERFORM quorate.forget_given();
    END IF;
    PERFORM quorate.note_owned(); -- for roles without a recorded object
END $$;

-- builds_ended reports whether the index of a recorded build has become valid or is gone: see
-- indexes.sql. A later record that lists indexes is that of a command which succeeded.
CREATE OR REPLACE FUNCTION quorate.builds_ended() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM quorate.index_build b WHERE (b.sent = '{}' OR b.xid = (SELECT min(o.xid) FROM quorate.index_build o))
                      AND b.xid NOT IN (SELECT u.xid FROM quorate.unfinished_indexes() u));
END $$;

-- globals_look tells whether announce_globals has anything to do. The sidecar asks many times a
-- second while clients write: the server keeps the plan of a view, and usually calls no function.
CREATE OR REPLACE VIEW quorate.globals_look AS
    SELECT s.mark IS DISTINCT FROM (SELECT g.mark FROM quorate.globals g)
           OR EXISTS (SELECT FROM quorate.sent_by_clients) OR EXISTS (SELECT FROM quorate.index_build) AND quorate.builds_ended() OR EXISTS (SELECT FROM quorate.given)
           OR EXISTS (SELECT FROM pg_catalog.pg_event_trigger e WHERE e.evtname ~ '^[!~]quorate' AND e.evtenabled <> 'A') AS changed,
           pg_snapshot_xmin(quorate.own_snapshot()) AS finished, pg_snapshot_xmax(quorate.own_snapshot()) AS next -- read by released sidecars
      FROM quorate.standing s;

-- The leader's sidecar calls announce_globals to compare the state: the function sends
-- and records it if it has changed, or in any case if anyway is true. Both must happen
-- in one snapshot (REPEATABLE READ), because a change between them would be recorded
-- and never sent. The snapshot includes the commits ahead, which other sessions do not see yet.
CREATE OR REPLACE FUNCTION quorate.announce_globals(anyway boolean, ahead xid8[], OUT sent boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Without these triggers, schema changes would stay in this region.
    UPDATE pg_event_trigger SET evtenabled = 'A' WHERE evtname ~ '^[!~]quorate' AND evtenabled <> 'A';
    IF anyway THEN
        UPDATE quorate.globals SET mark = NULL;
    END IF;
    sent := quorate.send_state(false);
    IF sent THEN
        PERFORM quorate.keep_globals_of();
        -- The empty name says that this region has recorded all it has: what else is found here
        -- when it follows again was never acknowledged.
        UPDATE quorate.globals SET event_triggers = event_triggers || ''::text;
        INSERT INTO quorate.sent_with_ddl VALUES ('0', jsonb_build_object('0', ahead::text[]));
    END IF;
    IF EXISTS (SELECT FROM quorate.index_build) THEN
        PERFORM quorate.keep_indexes();
    END IF;
    sent := quorate.send_validity(ahead) OR sent;
END $$;

-- CREATE OR REPLACE leaves them to the role of an earlier installation, which may be no superuser now.
ALTER VIEW quorate.standing OWNER TO CURRENT_USER;
ALTER VIEW quorate.given OWNER TO CURRENT_USER;
ALTER VIEW quorate.globals_look OWNER TO CURRENT_USER;
ALTER VIEW quorate.sent_by_clients OWNER TO CURRENT_USER;
ALTER VIEW quorate.sent_ahead OWNER TO CURRENT_USER;
