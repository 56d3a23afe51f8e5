-- A default or a USING may call a function that writes, such as one that takes the next number from a table. These writes are in the
-- log. A follower that evaluated the expression would make them a second time. So it must not have to, or the command is refused.

-- writers_behind returns the functions that a command may call, and whose text may write. It goes by names, as named_in does.
-- at_once says that the server may call one even for a table without rows, because a function on the way is not declared volatile.
CREATE OR REPLACE FUNCTION quorate.writers_behind(statement text) RETURNS TABLE (writer regprocedure, at_once boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE reached (class, object, early) AS (
        SELECT n.class, n.object, false FROM (
            SELECT * FROM quorate.named_in(quorate.bare(statement))
            UNION SELECT 'pg_proc'::regclass::oid, c.castfunc FROM pg_cast c WHERE c.oid >= 16384 AND c.castfunc >= 16384 AND statement ~* '\mtype\M' COLLATE "C") n
        UNION
        SELECT n.class, n.object, r.early OR coalesce((SELECT p.provolatile <> 'v' FROM pg_proc p WHERE r.class = 'pg_proc'::regclass AND p.oid = r.object LIMIT 1), false)
          FROM reached r, quorate.named_in(concat_ws(' ', quorate.source_of(r.class, r.object),
                   (SELECT y.typdefault FROM pg_type y WHERE r.class = 'pg_type'::regclass AND y.oid = r.object LIMIT 1))) n)
    SELECT p.oid::regprocedure, r.early
      FROM reached r, LATERAL (SELECT * FROM pg_proc p WHERE r.class = 'pg_proc'::regclass AND p.oid = r.object OFFSET 0) p
     WHERE p.provolatile = 'v' AND (SELECT l.lanname NOT IN ('internal', 'c') FROM pg_language l WHERE l.oid = p.prolang LIMIT 1)
       AND coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) ~* '\m(?:insert|update|delete|merge|truncate|copy|execute|lo_[a-z_]+|lowrite)\M' COLLATE "C";
END $$;

-- refuse_repeated_writes refuses a command that may have written through such a function, if followers would call that too. kept
-- is a table that the command has rewritten, and that followers do not empty first; null if there is none.
CREATE OR REPLACE FUNCTION quorate.refuse_repeated_writes(statement text, kept regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    culprit record;
BEGIN
    SELECT * INTO culprit FROM quorate.writers_behind(statement) w WHERE w.at_once OR kept IS NOT NULL ORDER BY w.at_once DESC LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    -- A transaction that has written rows holds such a lock.
    IF EXISTS (SELECT FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock' AND (l.relation = 'pg_largeobject'::regclass
                   OR pg_relation_is_publishable(l.relation) AND (pg_identify_object('pg_class'::regclass, l.relation, 0)).schema <> 'quorate')) THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate this command: other regions would repeat what function %s writes', culprit.writer),
            DETAIL = CASE WHEN culprit.at_once THEN 'They evaluate an expression once if its functions are declared STABLE or IMMUTABLE.'
                          ELSE format('They would evaluate the expression for each row of %s.', kept) END,
            HINT = CASE WHEN culprit.at_once THEN 'Declare the functions that call it VOLATILE.'
                        ELSE 'Change the type of a referenced key in a command of its own, and leave quorate.compute_rewrites off. Or fill the column with UPDATE.' END;
    END IF;
END $$;
