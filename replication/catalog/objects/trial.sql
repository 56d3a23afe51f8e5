-- This file tries whether an ordinary role could write through the fence.

-- try_fence fails unless a role without any privilege of its own can write to its table, truncate it and alter it. Then the
-- region can take writes. The fence is opened for that, and all is rolled back. The caller's transaction is bookkeeping.
CREATE OR REPLACE FUNCTION quorate.try_fence() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $try$
BEGIN
    INSERT INTO quorate.open SELECT quorate.shard(), 0, 0, pg_postmaster_start_time() WHERE quorate.gate(quorate.shard()) IS NULL;
    EXECUTE 'CREATE TABLE quorate.trial ()'; -- after the rollback of an unlogged one, a crash can make the server's next start fail
    PERFORM quorate.add_trigger(to_regclass('quorate.trial'), 'quorate_trial', 'quorate_fence.fence()'::regprocedure, 62, 'A'); -- see protect
    UPDATE pg_class c SET relhastriggers = true WHERE c.oid = to_regclass('quorate.trial');
    -- SET ROLE would need a membership of the role that has logged in.
    EXECUTE $client$
        CREATE FUNCTION quorate.trial() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS
            'BEGIN INSERT INTO quorate.trial DEFAULT VALUES; TRUNCATE quorate.trial; ALTER TABLE quorate.trial ADD n integer; END';
        ALTER FUNCTION quorate.trial() OWNER TO pg_signal_backend;
        ALTER TABLE quorate.trial OWNER TO pg_signal_backend $client$;
    EXECUTE format('SELECT %s', to_regprocedure('quorate.trial()'));
    RAISE SQLSTATE 'QR001';
EXCEPTION WHEN SQLSTATE 'QR001' THEN
END $try$;
