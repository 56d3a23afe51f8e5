-- With quorate.commit = early, COMMIT releases its locks without waiting, and the sidecar holds back
-- the answers of all gateway sessions instead: see package earlycommit. It must know that before the commit
-- is visible, so a transaction needs a permit.

-- early_permit holds until when transactions may commit early, in microseconds. Reading it takes a lock
-- that lasts until the end of the transaction, by which the sidecar finds those that have used it.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.early_permit OWNED BY quorate.open.counter;

-- permit_early sets the permit for some milliseconds from now; 0 withdraws it.
CREATE OR REPLACE FUNCTION quorate.permit_early(milliseconds bigint) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT quorate.setval('quorate.early_permit', CASE WHEN milliseconds > 0 THEN (1e6 * extract(epoch FROM clock_timestamp()))::bigint + 1000 * milliseconds ELSE 1 END)
$$;

-- permit_holders returns the running transactions that have read the permit, among some or, with null, among all.
CREATE OR REPLACE FUNCTION quorate.permit_holders(among text[]) RETURNS TABLE (virtual_id text, pid integer)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.virtualtransaction, l.pid FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
     WHERE l.relation = 'quorate.early_permit'::regclass AND l.mode = 'RowExclusiveLock' AND (among IS NULL OR l.virtualtransaction = ANY (among))
$$;

-- A transaction that changes roles, the database or event triggers must wait in COMMIT: the sidecar
-- reads that change, or refuses it, while no other session sees it. Any later statement may make such
-- a change. So a row in early_commit, which is deleted at once, has a trigger look just before the commit.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.early_commit ();

-- may_have_changed_roles errs to one side: the counts also have the session's last transactions, until the
-- server has published them.
CREATE OR REPLACE FUNCTION quorate.may_have_changed_roles() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    catalog regclass;
BEGIN
    FOREACH catalog IN ARRAY '{pg_authid,pg_auth_members,pg_db_role_setting,pg_database,pg_parameter_acl,pg_shdescription,pg_shseclabel,pg_event_trigger}'::regclass[] LOOP
        IF pg_stat_get_xact_tuples_inserted(catalog) + pg_stat_get_xact_tuples_updated(catalog) + pg_stat_get_xact_tuples_deleted(catalog) > 0 THEN
            RETURN true;
        END IF;
    END LOOP;
    IF pg_stat_get_xact_tuples_updated('pg_shdepend'::regclass) + pg_stat_get_xact_tuples_deleted('pg_shdepend'::regclass) > 0 THEN
        RETURN current_setting('quorate.globals_sent', true) <> '' OR quorate.gave_away(); -- dropping a temporary table counts too
    END IF;
    RETURN current_setting('track_counts') <> 'on';
END $$;

-- After SET CONSTRAINTS has fired the trigger, nothing would notice what the transaction does next. A routine may hide
-- that command from both the context and the query, so within a routine only its COMMIT is trusted.
CREATE OR REPLACE FUNCTION quorate.wait_after_all() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    context text;
BEGIN
    GET DIAGNOSTICS context = PG_CONTEXT;
    context := CASE WHEN strpos(context, E'\n') > 0 THEN quorate.english_context(1) END;
    IF (split_part(context, E'\n', 1) !~ '^PL/pgSQL function .* at COMMIT$'
        OR strpos(lower(current_query() COLLATE "C"), 'constraints') > 0 AND quorate.says(current_query(), '\mset\s+constraints\M')
        OR quorate.may_have_changed_roles()) AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.early_commit'::pg_catalog.regclass AND tgname = 'wait_after_all') THEN
        CREATE CONSTRAINT TRIGGER wait_after_all AFTER INSERT ON quorate.early_commit INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quorate.wait_after_all();
        ALTER TABLE quorate.early_commit ENABLE ALWAYS TRIGGER wait_after_all;
    END IF;
END $$;

-- commit_early obeys quorate.commit when a transaction is announced to a gateway. The result is empty.
-- A COMMIT that is to wait for remote_apply_regions stays with the server. The message in the WAL keeps
-- the sidecar from reporting a commit that did not wait.
CREATE OR REPLACE FUNCTION quorate.commit_early() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$ -- with which serializable transactions would conflict
DECLARE
    queued tid;
BEGIN
    IF current_setting('quorate.commit') <> 'early' THEN
        IF current_setting('quorate.commit') <> 'wait' THEN
            RAISE EXCEPTION USING ERRCODE = '22023', HINT = 'It is early or wait.',
                MESSAGE = format('invalid value for parameter "quorate.commit": "%s"', current_setting('quorate.commit'));
        END IF;
    ELSIF current_setting('synchronous_commit') NOT IN ('on', 'remote_write') OR current_setting('transaction_read_only') = 'on' THEN
        NULL;
    ELSIF pg_sequence_last_value('quorate.early_permit') > 1e6::float8 * date_part('epoch', clock_timestamp()) THEN
        SET CONSTRAINTS quorate.wait_after_all DEFERRED;
        INSERT INTO quorate.early_commit DEFAULT VALUES RETURNING ctid INTO queued;
        DELETE FROM quorate.early_commit e WHERE e.ctid = queued;
        IF pg_client_encoding() = 'UTF8' THEN
            RAISE INFO USING ERRCODE = /* sqlnotice.EarlyAsked */, MESSAGE = 'early';
        ELSE
            PERFORM quorate.tell_gateway(/* sqlnotice.EarlyAsked */, 'early');
        END IF;
        RETURN left(set_config('synchronous_commit', 'off', true) || quorate_pg_logical_emit_message(true, 'quorate.local.unawaited', ''), 0);
    ELSIF NOT quorate.is_further() THEN
        PERFORM quorate.tell_gateway(/* sqlnotice.EarlyAsked */, 'wait');
    ELSIF current_setting('quorate.early_told', true) IS DISTINCT FROM 'on' THEN -- no permit ever comes here
        PERFORM set_config('quorate.early_told', 'on', false);
        PERFORM quorate.tell_client(true, 'quorate.commit = early has no effect in this database: COMMIT waits for a majority',
            'Only the first database of a cluster commits early.');
    END IF;
    RETURN '';
END $$;
