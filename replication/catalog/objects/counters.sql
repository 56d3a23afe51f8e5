-- The counters of transaction ids and of OIDs have 32 bits, and wrap. On an old server a higher number is not a newer
-- row or object, so only these functions and quorate.is_own say what is new.

-- later_age is row_age for an id that seems to be later than this transaction's. A real one has ended, or is a subtransaction.
CREATE OR REPLACE FUNCTION quorate.later_age(writer xid) RETURNS integer
LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN age(writer) > age(pg_snapshot_xmax(quorate.own_snapshot())::xid) OR quorate.is_own(writer) THEN age(writer) ELSE 2147483647 END;
END $$;

-- row_age is PostgreSQL's age for the xmin of a visible row. A frozen row keeps the id of its writer, which may have run
-- billions of transactions ago. Half of these ids seem to lie in the future, and here they are as old as can be.
-- The planner inlines this function.
CREATE OR REPLACE FUNCTION quorate.row_age(writer xid) RETURNS integer
LANGUAGE sql RETURN CASE WHEN age(writer) >= 0 THEN age(writer) ELSE quorate.later_age(writer) END;

-- oid_counter uses up an OID, and returns it. The newest objects have the OIDs just below it, and then the highest ones.
-- The catalog that it names is small, because the server skips the OIDs that this catalog has.
CREATE OR REPLACE FUNCTION quorate.oid_counter() RETURNS oid
LANGUAGE sql RETURN pg_nextoid('pg_catalog.pg_am', 'oid', 'pg_catalog.pg_am_oid_index');
