-- This file recognizes the sidecar's own sessions.

-- is_sidecar reports whether a sidecar has opened the session. Package pgsession gives each of its sessions this
-- setting when it connects, so RESET keeps it. Any role can make the setting, so it counts only for the owner of schema
-- quorate, as which the sidecar logs in, and for a role that is a superuser or can become one. Replay calls this for
-- each statement, so the usual case needs no query, and the function has no search_path of its own.
CREATE OR REPLACE FUNCTION quorate.is_sidecar() RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF (pg_catalog.current_setting('quorate.sidecar', true) OPERATOR(pg_catalog.=) 'on') IS NOT TRUE THEN
        RETURN false;
    ELSIF pg_catalog.has_schema_privilege(session_user, 'quorate'::pg_catalog.text, 'CREATE') THEN
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM pg_catalog.pg_roles r WHERE r.rolsuper AND pg_catalog.pg_has_role(session_user, r.oid, 'MEMBER'));
END $$;

-- has_origin is pg_replication_origin_session_is_setup, which only superusers may call, for every role.
-- PostgreSQL finds the code behind such a second name by comparing it with every built-in name, which costs as much as two inserts.
-- It does so whenever it prepares an expression, unless the function runs as its owner: then it waits for the first call.
CREATE OR REPLACE FUNCTION quorate.has_origin() RETURNS boolean
LANGUAGE internal SECURITY DEFINER AS 'pg_replication_origin_session_is_setup';

-- is_replay reports whether the session replays the log. An origin alone does not show that, because migration tools
-- have one too. The sidecar has other sessions as well. Callers get the expression inline, and a client never reaches has_origin.
CREATE OR REPLACE FUNCTION quorate.is_replay() RETURNS boolean
LANGUAGE sql RETURN quorate.is_sidecar() AND quorate.has_origin();
