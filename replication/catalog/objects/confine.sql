-- This file runs a statement of the log with no more than an ordinary role's rights.

-- confine runs a statement of the log with the rights of an ordinary role, so that no
-- function of its tables can get any others. Two things are needed for that:
--
--   - The statement runs in a function that belongs to the role. There the server
--     refuses SET ROLE and RESET SESSION AUTHORIZATION.
--   - The server counts it as a security-restricted operation. So it can leave nothing
--     behind that replay would run later as a superuser, such as a deferred trigger or a
--     prepared statement. SQL has no command for this. But the server evaluates the
--     expressions of an index in this way when it summarizes a BRIN index, and the
--     expression of confinement_runs is a function that runs the statement.
CREATE TABLE IF NOT EXISTS quorate.confinement (id integer NOT NULL) WITH (autovacuum_enabled = off);
INSERT INTO quorate.confinement SELECT 1 WHERE NOT EXISTS (SELECT FROM quorate.confinement);
SELECT quorate.guard_by('quorate.confinement', 'quorate.admit_ours()'); -- a statement would run once a row

-- copy_runner gives a role a copy of run_confined, which must be deleted before the transaction commits. No other session sees it.
CREATE OR REPLACE FUNCTION quorate.copy_runner(role oid) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    runner pg_proc;
BEGIN
    SELECT * INTO STRICT runner FROM pg_proc p WHERE p.oid = 'quorate.run_confined()'::regprocedure;
    runner.oid := pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index');
    runner.proname := 'run_confined_' || runner.oid;
    runner.proowner := role;
    INSERT INTO pg_proc SELECT runner.*;
    RETURN runner.oid;
END $$;

-- Replay gives the role run_confined itself, and does so once for many statements. Any other session uses a copy: a change of the
-- owner would make clients wait for each other until they commit, or fail with 40001.
CREATE OR REPLACE FUNCTION quorate.confine(role oid, path text, statement text, rows bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    copied oid;
BEGIN
    IF quorate.lost_features() ? 'owners_code' THEN PERFORM quorate.require('owners_code'); END IF;
    IF quorate.is_replay() THEN
        UPDATE pg_proc SET proowner = role WHERE oid = 'quorate.run_confined()'::regprocedure AND proowner <> role;
    ELSE
        copied := quorate.copy_runner(role);
    END IF;
    PERFORM set_config('quorate.confined', jsonb_build_object('path', path, 'statement', statement, 'rows', rows)::text, true),
            set_config('quorate.confined_by', concat(copied), true);
    FOR attempt IN 1..1000 LOOP -- another session may summarize the range between the two calls
        PERFORM brin_desummarize_range('quorate.confinement_runs', 0);
        CONTINUE WHEN brin_summarize_range('quorate.confinement_runs', 0) <> 1;
        PERFORM set_config('quorate.confined', '', true);
        IF copied IS NOT NULL THEN
            DELETE FROM pg_proc p WHERE p.oid = copied;
        END IF;
        RETURN;
    END LOOP;
    RAISE EXCEPTION 'table quorate.confinement was changed: restart the sidecar' USING ERRCODE = 'object_not_in_prerequisite_state';
END $$;

-- run_task runs the statement with the rights of its caller, so every role may call it. It refuses to run as a superuser.
-- Otherwise a user could set quorate.confined for a database or role, and wait for a superuser to rebuild the index.
CREATE OR REPLACE FUNCTION quorate_fence.run_task(task jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statement CONSTANT text := task->>'statement';
    due       CONSTANT bigint := task->>'rows';
    path      text;
    done      bigint;
BEGIN
    IF has_table_privilege('pg_catalog.pg_authid', 'TRUNCATE') THEN -- which only a superuser has; pg_roles may be closed to the role
        RAISE EXCEPTION 'quorate.confined is only for the replay of what ordinary roles did' USING ERRCODE = 'insufficient_privilege';
    END IF;
    path := set_config('search_path', task->>'path', true);
    EXECUTE statement;
    GET DIAGNOSTICS done = ROW_COUNT;
    IF done OPERATOR(pg_catalog.<>) due THEN
        RAISE EXCEPTION '%', done USING ERRCODE = 'P0Q01';
    END IF;
END $$;

-- run_confined is the function that belongs to the role. The server compiles a function in PL/pgSQL again whenever its
-- owner changes, and keeps each old row for a while. So this one is a single short call.
CREATE OR REPLACE FUNCTION quorate.run_confined() RETURNS void
LANGUAGE sql SECURITY DEFINER AS $$ SELECT quorate_fence.run_task(pg_catalog.current_setting('quorate.confined')::pg_catalog.jsonb) $$;

-- confined is called with each row of the table whenever the index is built or
-- summarized, by anyone.
CREATE OR REPLACE FUNCTION quorate.confined(id integer) RETURNS integer
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('quorate.confined', true) <> '' THEN
        IF current_setting('quorate.confined_by', true) <> '' THEN
            EXECUTE format('SELECT quorate.run_confined_%s()', current_setting('quorate.confined_by')::oid);
        ELSE
            PERFORM quorate.run_confined();
        END IF;
    END IF;
    RETURN 0;
END $$;

-- confines reports whether this transaction has given a role run_confined or a copy, and so will call end_confinement.
CREATE OR REPLACE FUNCTION quorate.confines() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_proc p WHERE p.proname LIKE 'run\_confined%' AND p.pronamespace = 'quorate'::regnamespace
                      AND p.proowner <> (SELECT o.proowner FROM pg_proc o WHERE o.oid = 'quorate.confined(integer)'::regprocedure));
END $$;

-- end_confinement must be called before the transaction commits: from then on the role
-- that owns run_confined could change it. It also fastens what the role's code has loosened: see quorate.loosened.
CREATE OR REPLACE FUNCTION quorate.end_confinement() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ours CONSTANT oid := (SELECT p.proowner FROM pg_proc p WHERE p.oid = 'quorate.confined(integer)'::regprocedure);
    loose oid[];
BEGIN
    UPDATE pg_proc SET proowner = ours WHERE oid = 'quorate.run_confined()'::regprocedure AND proowner <> ours;
    IF quorate.is_sidecar() THEN -- a client has no such rows, and its serializable transaction would conflict by looking
        FOR loose IN DELETE FROM quorate.loosened l RETURNING l.triggers LOOP
            PERFORM quorate.fasten_triggers(loose);
        END LOOP;
    END IF;
END $$;

CREATE INDEX IF NOT EXISTS confinement_runs ON quorate.confinement USING brin (quorate.confined(id));
