-- A server with many roles sends only those that have changed. It finds them by a
-- stamp for each role.

-- roles_few_max is the number of roles up to which all are sent each time.
CREATE OR REPLACE FUNCTION quorate.roles_few_max() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 64';

-- role_stamp has the stamps as of the last state that the sidecar has sent. A row with an xid instead
-- names a role that a client's transaction has sent since: that role is sent again, even if it is as it
-- was. The empty name stands for all roles.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.role_stamp (name name NOT NULL, stamp bigint, xid xid8);

-- role_stamps returns for each role a value that changes with anything that the state says of it.
CREATE OR REPLACE FUNCTION quorate.role_stamps() RETURNS TABLE (name name, stamp bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
BEGIN
    RETURN QUERY
    SELECT a.rolname, hashtidextended(a.ctid, a.xmin::text::bigint) # coalesce(more.stamp, 0) FROM pg_authid a LEFT JOIN (
        SELECT x.role, bit_xor(x.stamp) AS stamp FROM (
            SELECT m.member, hashtidextended(m.ctid, m.xmin::text::bigint # hashnameextended(r.rolname, 1) # hashnameextended(coalesce(g.rolname, ''), 2))
              FROM pg_auth_members m JOIN pg_authid r ON r.oid = m.roleid LEFT JOIN pg_authid g ON g.oid = m.grantor
            UNION ALL SELECT s.setrole, hashtidextended(s.ctid, s.xmin::text::bigint # hashnameextended(coalesce(d.datname, ''), 3))
              FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
            UNION ALL SELECT c.objoid, hashtidextended(c.ctid, -c.xmin::text::bigint) FROM pg_shdescription c WHERE c.classoid = 'pg_authid'::regclass
            UNION ALL SELECT b.objoid, hashtidextended(b.ctid, b.xmin::text::bigint # (7::bigint << 40)) FROM pg_shseclabel b
             WHERE b.classoid = 'pg_authid'::regclass) x (role, stamp)
         GROUP BY x.role) more ON more.role = a.oid;
END $$;

-- roles_to_send returns the names, present and former, of the roles that the next state must have. It
-- returns null if that state has to be whole. It notes these roles as sent by a client or by the sidecar.
CREATE OR REPLACE FUNCTION quorate.roles_to_send(client boolean, whole boolean) RETURNS text[]
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
DECLARE
    changed_max CONSTANT integer := 500;
    many        CONSTANT boolean := (SELECT count(*) FROM pg_authid) > quorate.roles_few_max();
    names       name[];
    stamps      bigint[];
BEGIN
    IF many AND NOT whole AND EXISTS (SELECT FROM quorate.role_stamp s WHERE s.stamp IS NOT NULL) THEN
        SELECT coalesce(array_agg(c.name), '{}'), array_agg(c.stamp) INTO names, stamps FROM (
            SELECT DISTINCT name, n.stamp FROM quorate.role_stamps() n FULL JOIN quorate.role_stamp s USING (name) WHERE s.stamp IS NULL OR s.stamp IS DISTINCT FROM n.stamp) c;
        IF '' = ANY (names) OR cardinality(names) > changed_max THEN
            names := NULL;
        END IF;
    END IF;
    IF client THEN
        INSERT INTO quorate.role_stamp (name, xid) SELECT n, pg_current_xact_id() FROM unnest(coalesce(names, '{""}')) n
         WHERE NOT EXISTS (SELECT FROM quorate.role_stamp s WHERE s.name = n AND s.xid = pg_current_xact_id());
    ELSIF names IS NULL THEN
        DELETE FROM quorate.role_stamp;
        INSERT INTO quorate.role_stamp (name, stamp) SELECT * FROM quorate.role_stamps() WHERE many;
    ELSE
        DELETE FROM quorate.role_stamp s WHERE s.name = ANY (names);
        INSERT INTO quorate.role_stamp (name, stamp) SELECT * FROM unnest(names, stamps) c (name, stamp) WHERE c.stamp IS NOT NULL;
    END IF;
    RETURN names;
END $$;

-- quorate.globals.roles has the names of the replicated roles in one value. later_role has what has
-- changed since that value was written; the name of a role that is gone is null.
CREATE TABLE IF NOT EXISTS quorate.later_role (role oid PRIMARY KEY, name text);

-- recorded_roles returns the names by oid.
CREATE OR REPLACE FUNCTION quorate.recorded_roles() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_strip_nulls(g.roles || (SELECT jsonb_object_agg(l.role, l.name) FROM quorate.later_role l)), g.roles) FROM quorate.globals g);
END $$;

-- record_roles records the present roles, or those among them with some names, as the replicated ones. Unless
-- changed is null, it looks only at the roles that have or had one of these names.
CREATE OR REPLACE FUNCTION quorate.record_roles(among text[], changed text[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    later_max CONSTANT integer := 1000;
BEGIN
    IF changed IS NULL THEN
        UPDATE quorate.globals SET roles = quorate.role_names(among);
    ELSE
        INSERT INTO quorate.later_role
        SELECT coalesce(a.oid, r.key::oid), a.rolname FROM (SELECT * FROM jsonb_each_text(quorate.recorded_roles()) WHERE value = ANY (changed)) r
          FULL JOIN (SELECT oid, rolname FROM pg_authid WHERE oid >= 16384 AND rolname = ANY (changed::name[]) AND (among IS NULL OR rolname = ANY (among))) a ON a.oid = r.key::oid
         WHERE a.rolname::text IS DISTINCT FROM r.value
        ON CONFLICT (role) DO UPDATE SET name = excluded.name;
        IF (SELECT count(*) FROM quorate.later_role) <= later_max THEN
            RETURN;
        END IF;
        UPDATE quorate.globals SET roles = quorate.recorded_roles();
    END IF;
    DELETE FROM quorate.later_role;
END $$;
