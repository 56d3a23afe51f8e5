-- A server replicates its first database, and further ones.

-- database lists the further databases in the first one, with the names that the log has given them. released says
-- that this region, as the leader, has let go of one so that a client can drop, rename or copy it.
CREATE TABLE IF NOT EXISTS quorate.database (id text PRIMARY KEY, oid oid NOT NULL, name name NOT NULL, released boolean NOT NULL DEFAULT false);

-- further has a row in a further database. The database's stream begins at since. publication identifies
-- the publication, and applied is the state that another region's leader has sent last.
CREATE TABLE IF NOT EXISTS quorate.further (id text PRIMARY KEY, since pg_lsn NOT NULL, publication text NOT NULL, applied jsonb);

CREATE OR REPLACE FUNCTION quorate.is_further() RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
$$ BEGIN RETURN EXISTS (SELECT FROM quorate.further); END $$;

-- further_properties returns the part of a state that the first database does not have.
CREATE OR REPLACE FUNCTION quorate.further_properties() RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT jsonb_build_object('template', d.datistemplate) FROM pg_database d WHERE d.datname = current_database() AND quorate.is_further()), '{}')
$$;

-- renamed_unsent returns both names of each role that was renamed since the sidecar has sent the roles.
CREATE OR REPLACE FUNCTION quorate.renamed_unsent() RETURNS TABLE (name text, writer xid)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT unnest(ARRAY[n.value, a.rolname::text]), a.xmin
      FROM jsonb_each_text(quorate.recorded_roles()) n JOIN pg_authid a ON a.oid = n.key::oid WHERE a.rolname <> n.value
$$;

-- refuse_renamed fails for a role that a schema change of a further database names, while other regions know it by
-- another name. Only the first database sends a renaming, and it does that after the commit.
CREATE OR REPLACE FUNCTION quorate.refuse_renamed(role text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    writer CONSTANT xid := (SELECT r.writer FROM quorate.renamed_unsent() r WHERE r.name = role LIMIT 1);
BEGIN
    IF writer IS NULL THEN
        RETURN;
    ELSIF quorate.is_own(writer) THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate a command that names role %I in the transaction that renames a role from or to that name', role),
            HINT = 'Commit the renaming first.';
    END IF;
    RAISE serialization_failure USING MESSAGE = format('could not serialize access: role %I was renamed meanwhile', role),
        HINT = 'The transaction might succeed if retried.';
END $$;

-- further_state is what send_state sends in a further database: all that belongs to this database alone. A client's
-- schema change may need roles that the first database has not sent yet, so its state has these too.
CREATE OR REPLACE FUNCTION quorate.further_state(client boolean) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
DECLARE
    unsent CONSTANT text[] := ARRAY(SELECT n.name::text FROM (SELECT * FROM quorate.role_stamps() EXCEPT SELECT s.name, s.stamp FROM quorate.role_stamp s) n);
    added  text[] := '{}';
    state  jsonb;
BEGIN
    IF client THEN
        added := ARRAY(SELECT unnest(unsent) EXCEPT SELECT r.name FROM quorate.renamed_unsent() r);
    ELSE
        DELETE FROM quorate.role_stamp s WHERE s.name = ANY (unsent) OR NOT EXISTS (SELECT FROM pg_authid a WHERE a.rolname = s.name);
        INSERT INTO quorate.role_stamp (name, stamp) SELECT * FROM quorate.role_stamps() n WHERE n.name = ANY (unsent);
        UPDATE quorate.further SET applied = NULL WHERE applied IS NOT NULL;
    END IF;
    state := quorate.globals_of(added || ARRAY(SELECT a.rolname::text FROM pg_db_role_setting s JOIN pg_authid a ON a.oid = s.setrole
                                                 JOIN pg_database d ON d.oid = s.setdatabase WHERE d.datname = current_database()));
    RETURN (state - 'parameters') || quorate.further_properties() || jsonb_build_object('further', true, 'without_roles', true, 'provisional', client,
        'server', jsonb_build_object('connection_limit', state #> '{server,connection_limit}'),
        'settings', jsonb_path_query_array(state, '$.settings[*] ? (@.here == true)'),
        'quorate_settings', jsonb_path_query_array(state, '$.quorate_settings[*] ? (@.here == true)'),
        'roles', (SELECT coalesce(jsonb_agg(r), '[]') FROM jsonb_array_elements(state->'roles') r WHERE r->>'name' = ANY (added)),
        'memberships', (SELECT coalesce(jsonb_agg(m), '[]') FROM jsonb_array_elements(state->'memberships') m WHERE m->>'member' = ANY (added)));
END $$;
