-- The brake slows the writer of a large transaction to the pace of the regions, so that no other commit waits behind
-- its rows. PostgreSQL evaluates the WHEN clause of a row trigger as it writes each row. That of the trigger
-- quorate_brake may sleep, and is never true, so nothing is queued and the trigger's function never runs.

-- brake is null unless the sidecar applies the brake. Then it says until when, in microseconds.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS quorate.brake;

-- name_writers says which transactions the brake slows. The sidecar's session holds an advisory lock for each, which other
-- sessions see whatever their snapshot, and which goes with that session. Nobody waits for such a lock.
CREATE OR REPLACE FUNCTION quorate.name_writers(xids bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_advisory_unlock_all();
    PERFORM pg_try_advisory_lock('quorate.brake'::regclass::oid::integer, (xid << 32 >> 32)::integer) FROM unnest(xids) xid;
END $$;

-- slow_down is called for each row of a named transaction while the brake is applied. Rows pass in the first 2 ms of each
-- second, so that nobody starves beside a writer that cannot be slowed. It lets go for the rest of the transaction long
-- before a timeout would end it.
CREATE OR REPLACE FUNCTION quorate.slow_down() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    moment CONSTANT float8 := date_part('epoch', clock_timestamp());
    passes CONSTANT float8 := CASE WHEN moment - floor(moment) < 0.002 THEN moment ELSE ceil(moment) END;
    let_go timestamptz;
    clock  float8 := moment;
BEGIN
    IF lower(current_setting('quorate.brake', true) COLLATE "C") IN ('off', 'false', 'no', '0') THEN
        RETURN;
    END IF;
    let_go := least(statement_timestamp() + nullif(current_setting('statement_timeout'), '0')::interval / 4,
                    transaction_timestamp() + nullif(current_setting('transaction_timeout', true), '0')::interval / 4);
    WHILE clock < passes AND pg_sequence_last_value('quorate.brake') > 1e6::float8 * clock LOOP
        IF clock_timestamp() >= let_go THEN
            PERFORM set_config('quorate.brake', 'off', true);
            RETURN;
        END IF;
        PERFORM pg_sleep(least(0.005, passes - clock));
        clock := date_part('epoch', clock_timestamp());
    END LOOP;
END $$;

-- pause is the WHEN clause. Each writing statement prepares it, which costs least for one strict function that runs as
-- its owner. It is not called while the brake is null. It has no search_path of its own, because a session that is not
-- slowed calls it for each row all the same. Such a session gets its transaction's lock, and gives it back in the same
-- expression, which nothing interrupts.
CREATE OR REPLACE FUNCTION quorate.pause(until bigint) RETURNS boolean
LANGUAGE plpgsql STRICT SECURITY DEFINER AS $$
DECLARE
    xid pg_catalog.int4;
BEGIN
    IF pg_catalog.current_setting('quorate.brake', true) OPERATOR(pg_catalog.=) 'off'
       OR until::pg_catalog.float8 OPERATOR(pg_catalog.<) (1e6::pg_catalog.float8 OPERATOR(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())) THEN
        RETURN false;
    END IF;
    xid := ((pg_catalog.pg_current_xact_id_if_assigned()::pg_catalog.text::pg_catalog.int8 OPERATOR(pg_catalog.<<) 32) OPERATOR(pg_catalog.>>) 32)::pg_catalog.int4;
    IF (CASE WHEN pg_catalog.pg_try_advisory_lock_shared('quorate.brake'::pg_catalog.regclass::pg_catalog.oid::pg_catalog.int4, xid)
        THEN NOT pg_catalog.pg_advisory_unlock_shared('quorate.brake'::pg_catalog.regclass::pg_catalog.oid::pg_catalog.int4, xid) ELSE xid IS NOT NULL END) THEN
        PERFORM quorate.slow_down();
    END IF;
    RETURN false;
END $$;

-- The triggers depend on this function, and it depends on what their clause names. So they go when that does.
CREATE OR REPLACE FUNCTION quorate_fence.brake() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
INSERT INTO pg_catalog.pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype) VALUES
    ('pg_catalog.pg_proc'::pg_catalog.regclass, 'quorate_fence.brake()'::pg_catalog.regprocedure, 0, 'pg_catalog.pg_class'::pg_catalog.regclass, 'quorate.brake'::pg_catalog.regclass, 0, 'n'),
    ('pg_catalog.pg_proc'::pg_catalog.regclass, 'quorate_fence.brake()'::pg_catalog.regprocedure, 0, 'pg_catalog.pg_proc'::pg_catalog.regclass, 'quorate.pause(bigint)'::pg_catalog.regprocedure, 0, 'n');

-- Only CREATE TRIGGER can parse a clause, so the tables get copies of this trigger. It is enabled while they are to have one.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.brake_template ();
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'quorate.brake_template'::pg_catalog.regclass AND tgname = 'template') THEN
        CREATE TRIGGER template AFTER INSERT OR UPDATE OR DELETE ON quorate.brake_template FOR EACH ROW
            WHEN (quorate.pause(pg_catalog.pg_sequence_last_value('quorate.brake'))) EXECUTE FUNCTION quorate_fence.brake();
        ALTER TABLE quorate.brake_template DISABLE TRIGGER template;
    END IF;
END $$;

-- fit_brake gives a table its trigger, removes it, or mends it after DISABLE TRIGGER ALL. The caller's lock keeps out other
-- changes of the table's definition. An old snapshot may lack the trigger, or show a replaced row beside this transaction's own.
CREATE OR REPLACE FUNCTION quorate.fit_brake(relation oid, new_table boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    wanted boolean;
    brake  oid;
    whole  boolean;
    stale  boolean;
BEGIN
    SELECT c.relkind = 'r' AND pg_relation_is_publishable(c.oid) AND m.tgenabled = 'A', t.oid, t.tgenabled = 'A' AND t.tgisinternal, t.xmax <> 0
      INTO wanted, brake, whole, stale
      FROM pg_class c JOIN pg_trigger m ON m.tgrelid = 'quorate.brake_template'::regclass AND m.tgname = 'template'
      LEFT JOIN pg_trigger t ON t.tgrelid = relation AND t.tgname = 'quorate_brake' WHERE c.oid = relation;
    IF wanted AND stale AND current_setting('transaction_isolation') <> 'read committed' THEN -- an index finds only the first of the two rows
        UPDATE pg_trigger t SET tgenabled = 'A', tgisinternal = true WHERE t.oid::bigint = brake::bigint AND t.xmax = 0 AND NOT (t.tgenabled = 'A' AND t.tgisinternal);
        RETURN;
    ELSIF wanted IS NULL OR wanted AND whole OR NOT wanted AND brake IS NULL THEN
        RETURN;
    ELSIF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM quorate.write_brake(relation, brake, wanted, new_table);
        RETURN;
    END IF;
    BEGIN
        PERFORM quorate.write_brake(relation, brake, wanted, new_table);
    EXCEPTION WHEN unique_violation OR serialization_failure THEN
        NULL; -- another transaction has fitted it since the snapshot
    END;
END $$;

-- write_brake makes that change. Like the fence the trigger is marked internal, so that no dump or tool sees it.
-- Unless the table is new, sessions are made to read its triggers again. The row of a system column serves for that,
-- because GRANT and VACUUM write the table's own row without the caller's lock.
CREATE OR REPLACE FUNCTION quorate.write_brake(relation oid, brake oid, wanted boolean, new_table boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF brake IS NULL THEN
        brake := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
        INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
                                tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs, tgqual)
        SELECT brake, relation, 0, 'quorate_brake', m.tgfoid, m.tgtype, 'A', true, 0, 0, 0, false, false, 0, '', '', m.tgqual
          FROM pg_trigger m WHERE m.tgrelid = 'quorate.brake_template'::regclass AND m.tgname = 'template';
        INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
        VALUES ('pg_trigger'::regclass, brake, 0, 'pg_class'::regclass, relation, 0, 'a'),
               ('pg_trigger'::regclass, brake, 0, 'pg_proc'::regclass, 'quorate_fence.brake()'::regprocedure, 0, 'n');
    ELSIF wanted THEN
        UPDATE pg_trigger t SET tgenabled = 'A', tgisinternal = true WHERE t.oid = brake;
        RETURN; -- the same command has disabled the fence, and quorate.protect tells the sessions
    ELSE
        DELETE FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND d.objid = brake;
        DELETE FROM pg_trigger t WHERE t.oid = brake;
    END IF;
    IF NOT new_table THEN
        UPDATE pg_attribute a SET attnotnull = a.attnotnull WHERE a.attrelid = relation AND a.attnum = -1;
    END IF;
END $$;

-- fit_brakes does so for those of some tables whose lock it gets at once. That lock stops no reader and no writer.
CREATE OR REPLACE FUNCTION quorate.fit_brakes(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '50ms' AS $$
DECLARE
    relation regclass;
BEGIN
    FOR relation IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY (relations) LOOP
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE NOWAIT', relation);
            PERFORM quorate.fit_brake(relation, false);
            -- An earlier release has taken INSERT, bit 4, out of the events of some triggers.
            UPDATE pg_trigger t SET tgtype = t.tgtype | 4 WHERE t.tgrelid = relation AND t.tgname = 'quorate_brake' AND t.tgtype & 4 = 0;
            IF FOUND THEN
                UPDATE pg_attribute a SET attnotnull = a.attnotnull WHERE a.attrelid = relation AND a.attnum = -1;
            END IF;
        EXCEPTION WHEN lock_not_available OR undefined_table OR syntax_error THEN -- a dropped table shows as a number
            NULL;
        END;
    END LOOP;
END $$;
