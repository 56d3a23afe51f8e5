-- This file tells the addresses of the gateways' clients, which the server does not see.

-- client has the gateways' clients of this server's backends. The sidecar fills it again after a crash.
-- A row may outlast its backend. A later backend with the same pid has begun after opened_at.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.client (
    pid       integer PRIMARY KEY,
    opened_at timestamptz NOT NULL,
    address   inet,
    port      integer,
    ssl       boolean,
    gateway   text
);
SELECT quorate.guard_by('quorate.client', 'quorate.admit_ours()');

-- backends reads the server's own views with the caller's rights, so backend_start is null where the caller may not see a client.
CREATE OR REPLACE FUNCTION quorate.backends()
RETURNS TABLE (pid integer, datname name, usename name, backend_start timestamptz, client_addr inet, client_port integer, ssl boolean)
LANGUAGE sql STABLE PARALLEL RESTRICTED SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.pid, a.datname, a.usename, a.backend_start, a.client_addr, a.client_port, s.ssl
      FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s ON s.pid = a.pid
     WHERE a.usename IS NOT NULL AND (a.client_port IS NOT NULL OR a.backend_start IS NULL)
$$;

-- clients shows where each backend's client is. The barrier keeps a caller's conditions away from the rows that it may not see.
CREATE OR REPLACE VIEW quorate.clients WITH (security_barrier) AS
    SELECT b.pid, b.datname, b.usename,
           CASE WHEN c.pid IS NULL THEN b.client_addr ELSE c.address END AS client_addr,
           CASE WHEN c.pid IS NULL THEN b.client_port ELSE c.port END AS client_port,
           CASE WHEN c.pid IS NULL THEN b.ssl ELSE c.ssl END AS ssl, c.gateway
      FROM quorate.backends() b LEFT JOIN quorate.client c ON c.pid = b.pid AND c.opened_at >= b.backend_start
     WHERE b.datname = pg_catalog.current_database() OR NOT quorate.is_further();

-- told_client_addr returns the address that the sidecar has given a gateway's session in its start-up packet, under a name that it
-- derives from the database's key (catalog.ClientSetting). PostgreSQL lists no custom settings, so a client can neither learn the
-- name nor set it, and RESET ALL keeps the value. The name must not become a constant, which debug_print_plan would show.
CREATE OR REPLACE FUNCTION quorate.told_client_addr() RETURNS inet
LANGUAGE plpgsql STABLE PARALLEL RESTRICTED AS $$
BEGIN
    RETURN (SELECT current_setting(concat('quorate.client_', encode(substr(sha256('client'::bytea || i.ddl_key), 1, 16), 'hex')), true)::inet
              FROM quorate.identity i);
END $$;

-- gateway_client_addr is what the wrapper of inet_client_addr returns in a gateway's session. Every gateway sets quorate.unmutes,
-- which then exists for the rest of the session. A policy would take null for a client on the server's own machine.
CREATE OR REPLACE FUNCTION quorate.gateway_client_addr() RETURNS inet
LANGUAGE plpgsql STABLE PARALLEL RESTRICTED SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    address CONSTANT inet := quorate.told_client_addr();
BEGIN
    IF address IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the address of this session''s client is not known', HINT = 'Connect again.';
    END IF;
    RETURN address;
END $$;

-- client_addr returns null instead. If the sidecar did not know the address or the key, the connection's own would be the sidecar's.
CREATE OR REPLACE FUNCTION quorate.client_addr() RETURNS inet
LANGUAGE plpgsql STABLE PARALLEL RESTRICTED SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(quorate.told_client_addr(), CASE WHEN current_setting('quorate.unmutes', true) IS NULL THEN inet_client_addr()
        ELSE (SELECT a.client_addr FROM pg_stat_get_activity(pg_backend_pid()) a WHERE NOT (a.client_addr <<= '127.0.0.0/8' OR a.client_addr = inet_server_addr())) END);
END $$;
