-- No dump has anything of the schemas quorate and quorate_fence. pg_dump leaves out the members of an extension, and the
-- functions that are an internal part of another object. So rows in pg_depend make the schemas and their relations members
-- of plpgsql, and their functions parts of it.
-- Such an object cannot be dropped.

-- own_objects lists these objects, each with the kind of dependency that hides it. It leaves out the tables that a restore
-- and quorate undo create for a while. A sequence is listed twice: as a part, information_schema takes it for that of an identity
-- column, and does not show it.
CREATE OR REPLACE VIEW quorate.own_objects AS
    WITH schemas AS (SELECT n.tableoid, n.oid FROM pg_catalog.pg_namespace n WHERE n.nspname IN ('quorate', 'quorate_fence'))
    SELECT o.classid, o.objid, pg_catalog.unnest(CASE WHEN o.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass THEN '{i}'
               WHEN o.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND (SELECT true FROM pg_catalog.pg_sequence q WHERE q.seqrelid = o.objid) THEN '{e,i}'
               ELSE '{e}' END::"char"[]) AS deptype
      FROM (TABLE schemas
            UNION ALL
            SELECT d.classid, d.objid FROM schemas s JOIN pg_catalog.pg_depend d ON d.refclassid = s.tableoid AND d.refobjid = s.oid
             WHERE d.classid IN ('pg_catalog.pg_proc'::pg_catalog.regclass, 'pg_catalog.pg_class'::pg_catalog.regclass)
               AND NOT EXISTS (SELECT FROM pg_catalog.pg_class c
                                WHERE c.tableoid = d.classid AND c.oid = d.objid AND c.relname ~ '^(?:loading$|undo_rows_)' OFFSET 0)
            UNION ALL
            SELECT p.tableoid, p.oid FROM pg_catalog.pg_proc p
             WHERE p.proname = 'quorate_number_types' AND p.pronamespace = 'pg_catalog'::pg_catalog.regnamespace) o (classid, objid);

-- anchor has a row while the objects are hidden. That row of pg_depend makes plpgsql a part of schema pg_catalog, so that
-- nobody can drop it. Otherwise a DROP … CASCADE that reaches one of the objects would go on to plpgsql, and from there to
-- all functions of the application in that language.
CREATE OR REPLACE VIEW quorate.anchor AS
    SELECT x.oid AS plpgsql FROM pg_catalog.pg_extension x
      JOIN pg_catalog.pg_depend d ON d.classid = x.tableoid AND d.objid = x.oid AND d.deptype = 'i'
     WHERE x.extname = 'plpgsql';

-- dumped_privileges lists the privileges on members that differ from their initial ones. pg_dump writes that difference
-- whatever its options are.
CREATE OR REPLACE VIEW quorate.dumped_privileges AS
    SELECT p.*, i.objoid IS NOT NULL AS has_initial
      FROM (SELECT n.tableoid, n.oid, 0, n.nspacl FROM pg_catalog.pg_namespace n WHERE n.nspname IN ('quorate', 'quorate_fence')
            UNION ALL
            SELECT c.tableoid, c.oid, g.number, g.acl FROM quorate.anchor x
              JOIN pg_catalog.pg_depend d ON d.refclassid = 'pg_catalog.pg_extension'::pg_catalog.regclass AND d.refobjid = x.plpgsql
                                         AND d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.deptype = 'e',
                   LATERAL (SELECT c.tableoid, c.oid, c.relacl FROM pg_catalog.pg_class c WHERE c.oid = d.objid OFFSET 0) c, -- by the index
                   LATERAL (SELECT 0, c.relacl UNION ALL
                            SELECT a.attnum, a.attacl FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid) g (number, acl)
           ) p (classoid, objoid, objsubid, acl)
      LEFT JOIN pg_catalog.pg_init_privs i USING (classoid, objoid, objsubid)
     WHERE p.acl::text IS DISTINCT FROM i.initprivs::text;

-- pg_upgrade would leave the hidden objects out too, and fail only after it has disabled the old server. It refuses a column
-- of type regproc before it changes anything, and names the column. This one has that type while the objects are hidden.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.stops_pg_upgrade (first_run_select_quorate_before_pg_upgrade oid);

-- hide_privileges makes the present privileges the initial ones. It runs after all that may have changed them. It leaves
-- out a row that another transaction is writing, whose COMMIT may wait for the caller.
CREATE OR REPLACE FUNCTION quorate.hide_privileges() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.anchor) OR NOT EXISTS (SELECT FROM quorate.dumped_privileges) THEN
        RETURN;
    END IF;
    WITH free AS (SELECT i.ctid AS place, p.acl FROM quorate.dumped_privileges p JOIN pg_init_privs i USING (classoid, objoid, objsubid)
                     FOR UPDATE OF i SKIP LOCKED),
         gone AS (DELETE FROM pg_init_privs i USING free f WHERE i.ctid = f.place AND f.acl IS NULL) -- a column that has none left
    UPDATE pg_init_privs i SET initprivs = f.acl FROM free f WHERE i.ctid = f.place AND f.acl IS NOT NULL;
    INSERT INTO pg_init_privs (objoid, classoid, objsubid, privtype, initprivs)
    SELECT p.objoid, p.classoid, p.objsubid, 'i', p.acl FROM quorate.dumped_privileges p WHERE NOT p.has_initial;
END $$;

-- hide_shown_objects hides the objects that a dump would have: new ones, and a function that was replaced, which loses its
-- dependencies and keeps its privileges. It only reads if there is no such object.
CREATE OR REPLACE FUNCTION quorate.hide_shown_objects() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    shown CONSTANT pg_depend[] := ARRAY(
        SELECT ROW(o.classid, o.objid, 0, 'pg_extension'::regclass, x.plpgsql, 0, o.deptype)::pg_depend FROM quorate.anchor x, quorate.own_objects o
         WHERE NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = o.classid AND d.objid = o.objid AND d.deptype = o.deptype OFFSET 0));
BEGIN
    IF cardinality(shown) > 0 THEN
        INSERT INTO pg_depend SELECT * FROM unnest(shown);
    END IF;
END $$;

-- hide_new_objects also gives new objects their privileges, and new tables their guard. That takes ten times as long,
-- so the first installation does it only once, for all its objects, when it ends with hide_from_dumps.
CREATE OR REPLACE FUNCTION quorate.hide_new_objects() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.anchor) AND NOT EXISTS (SELECT FROM quorate.identity i WHERE i.incarnation <> 0) THEN
        RETURN;
    END IF;
    PERFORM quorate.hide_shown_objects();
    PERFORM quorate.guard_tables(), quorate.set_privileges(), quorate.hide_privileges();
END $$;

-- hide_from_dumps hides all objects. It only reads if they are hidden already.
CREATE OR REPLACE FUNCTION quorate.hide_from_dumps() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.anchor) THEN
        INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
        SELECT x.tableoid, x.oid, 0, 'pg_namespace'::regclass, 'pg_catalog'::regnamespace, 0, 'i' FROM pg_extension x WHERE x.extname = 'plpgsql';
        UPDATE pg_attribute a SET atttypid = 'regproc'::regtype WHERE a.attrelid = 'quorate.stops_pg_upgrade'::regclass AND a.attnum = 1;
    END IF;
    PERFORM quorate.hide_new_objects();
END $$;

-- show_to_dumps undoes hide_from_dumps, so that the objects can be dropped.
CREATE OR REPLACE FUNCTION quorate.show_to_dumps() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    extension CONSTANT oid := (SELECT x.plpgsql FROM quorate.anchor x);
BEGIN
    IF extension IS NULL THEN
        RETURN;
    END IF;
    -- Each object's rows are looked up by the index. For a join the planner would list all objects again for each row.
    DELETE FROM pg_init_privs WHERE ctid = ANY (ARRAY(SELECT i.ctid FROM quorate.own_objects o, LATERAL (
        SELECT i.ctid FROM pg_init_privs i WHERE i.classoid = o.classid AND i.objoid = o.objid OFFSET 0) i));
    DELETE FROM pg_depend WHERE ctid = ANY (ARRAY(SELECT d.ctid FROM quorate.own_objects o, LATERAL (
        SELECT d.ctid, d.refclassid, d.refobjid FROM pg_depend d WHERE d.classid = o.classid AND d.objid = o.objid OFFSET 0) d
         WHERE d.refclassid = 'pg_extension'::regclass AND d.refobjid = extension));
    DELETE FROM pg_depend d WHERE d.classid = 'pg_extension'::regclass AND d.objid = extension AND d.deptype = 'i';
    UPDATE pg_attribute a SET atttypid = 'oid'::regtype WHERE a.attrelid = 'quorate.stops_pg_upgrade'::regclass AND a.attnum = 1;
END $$;

-- before_pg_upgrade lets pg_upgrade take the objects along. An operator calls it while the sidecar is stopped, so its COMMIT
-- does not wait for that. The next start of the sidecar hides them again.
CREATE OR REPLACE FUNCTION quorate.before_pg_upgrade() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'local', true), quorate.show_to_dumps();
END $$;
