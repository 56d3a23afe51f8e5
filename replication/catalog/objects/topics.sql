-- The first superuser's password and settings, and the privileges and settings of the databases postgres and template1, are
-- topics: see package globals. Servers may differ in them until one is changed on a leader. From then on each state of
-- roles has the result of the last such change, and each region applies that once.

-- own_topics returns this server's values, as globals.Topic has them. A database in another encoding may have settings that are no UTF-8.
CREATE OR REPLACE FUNCTION quorate.own_topics() RETURNS TABLE (name text, value jsonb)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT 'superuser_password', jsonb_build_object('password', a.rolpassword) FROM pg_authid a WHERE a.oid = 10
    UNION ALL
    SELECT 'superuser_settings', jsonb_build_object('settings', coalesce(jsonb_agg(jsonb_build_object(
               'here', d.datname = current_database(), 'database', nullif(d.datname, current_database()),
               'values', ARRAY(SELECT v FROM unnest(s.setconfig) v ORDER BY v)) ORDER BY d.datname = current_database(), d.datname), '[]'))
      FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
     WHERE s.setrole = 10 AND (s.setdatabase = 0 OR d.datname IN ('postgres', 'template1', current_database())
                               OR d.oid IN (/* globals.FurtherOIDs */) AND NOT starts_with(d.datname, 'quorate_'))
    UNION ALL
    SELECT 'postgres_privileges', jsonb_build_object('databases', coalesce(jsonb_agg(jsonb_build_object(
               'name', d.datname, 'owner', (SELECT o.rolname FROM pg_authid o WHERE o.oid = d.datdba AND o.oid <> 10),
               'connection_limit', d.datconnlimit, 'closed', NOT d.datallowconn, 'template', d.datistemplate,
               'privileges', ARRAY(
                   SELECT jsonb_build_object('grantor', g.rolname, 'privilege', x.privilege_type, 'grantee', r.rolname, 'option', x.is_grantable)
                     FROM aclexplode(nullif(coalesce(d.datacl, acldefault('d', d.datdba)), '{}')) x
                     LEFT JOIN pg_authid r ON r.oid = x.grantee LEFT JOIN pg_authid g ON g.oid = x.grantor AND g.oid <> d.datdba
                    WHERE x.grantee <> d.datdba ORDER BY r.rolname, x.privilege_type, g.rolname),
               'settings', ARRAY(
                   SELECT v FROM pg_db_role_setting s, unnest(s.setconfig) v
                    WHERE s.setdatabase = d.oid AND s.setrole = 0 AND v !~ '^quorate[.]' AND (d.encoding = pg_char_to_encoding('UTF8') OR v !~ '[^\x01-\x7F]')
                    ORDER BY v)) ORDER BY d.datname), '[]'))
      FROM pg_database d WHERE d.datname IN ('postgres', 'template1') AND d.datname <> current_database();
END $$;

-- topic has a row for each. It holds a verifier, so row security hides it from pg_read_all_data.
CREATE TABLE IF NOT EXISTS quorate.topic (
    name     text PRIMARY KEY,
    seen     bigint NOT NULL,                -- a hash of this server's value when a state was last sent or applied
    latest   jsonb,                          -- the result of the last change on a leader; null: there was none
    pending  boolean NOT NULL DEFAULT false, -- this server has not applied that
    intended boolean NOT NULL DEFAULT false  -- the region lists the topic in postgres.intended_differences
);
ALTER TABLE quorate.topic ENABLE ROW LEVEL SECURITY;

-- A value whose hash differs from seen counts as a change, and the leader gives it to every region. So a transaction that sets the log
-- level takes the present values as seen: the database is new, or comes from a release that did not watch them. Any other upgrade
-- keeps seen, because a change may be waiting to be sent.
--
-- A release that adds a field to a topic changes its hash. It must renew seen when the field begins to count, or its upgrade gives
-- every region the leader's value, such as the superuser's password.
INSERT INTO quorate.topic (name, seen) SELECT o.name, pg_catalog.jsonb_hash_extended(o.value, 0) FROM quorate.own_topics() o
    ON CONFLICT (name) DO UPDATE SET seen = excluded.seen WHERE quorate.is_own((SELECT l.xmin FROM quorate.level l));

-- changed_topics returns those whose values were changed on this server since a state was last sent or applied.
CREATE OR REPLACE FUNCTION quorate.changed_topics() RETURNS TABLE (name text, value jsonb, hash bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT o.name, o.value, h.hash FROM quorate.own_topics() o JOIN quorate.topic t ON t.name = o.name, jsonb_hash_extended(o.value, 0) h (hash) WHERE t.seen <> h.hash;
END $$;

-- note_topics takes note of these changes. With shared, they are those of a leader, and count for all regions.
CREATE OR REPLACE FUNCTION quorate.note_topics(shared boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE quorate.topic t SET seen = c.hash, pending = t.pending AND (t.intended OR NOT shared),
           latest = CASE WHEN shared AND NOT t.intended THEN c.value ELSE t.latest END
      FROM quorate.changed_topics() c WHERE c.name = t.name;
END $$;

-- with_topics adds them to a state of the first database. A value that was never changed is there for the regions that are seeded.
CREATE OR REPLACE FUNCTION quorate.with_topics(state jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.is_further() OR (SELECT g.without_roles FROM quorate.globals g) THEN
        RETURN state;
    END IF;
    RETURN jsonb_set(state, '{server,topics}', (
        SELECT coalesce(jsonb_object_agg(t.name, coalesce(t.latest || '{"changed": true}', o.value)), '{}')
          FROM quorate.topic t JOIN quorate.own_topics() o ON o.name = t.name WHERE t.latest IS NOT NULL OR NOT t.intended));
END $$;
