-- is_sidecar reports whether a sidecar has opened the session. Package pgsession gives each of its sessions this
-- setting when it connects, so RESET keeps it. That rules out accidents, and no more: any role can make the setting.
CREATE OR REPLACE FUNCTION quorate.is_sidecar() RETURNS boolean
LANGUAGE sql STABLE RETURN pg_catalog.current_setting('quorate.sidecar', true) IS NOT DISTINCT FROM 'on';

-- has_origin is pg_replication_origin_session_is_setup, which only superusers may call, for every role.
CREATE OR REPLACE FUNCTION quorate.has_origin() RETURNS boolean
LANGUAGE internal AS 'pg_replication_origin_session_is_setup';

-- is_replay reports whether the session replays the log. An origin alone does not show that, because migration tools
-- have one too. The setting alone does not either, because an origin needs a privilege. Callers get the expression inline.
CREATE OR REPLACE FUNCTION quorate.is_replay() RETURNS boolean
LANGUAGE sql RETURN quorate.has_origin() AND quorate.is_sidecar();
