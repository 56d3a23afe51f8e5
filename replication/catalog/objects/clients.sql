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

-- client_addr is inet_client_addr for sessions that may come through a gateway. The sidecar gives such a session the address
-- in its start-up packet, under a name that it derives from the database's key (catalog.ClientSetting). PostgreSQL lists
-- no custom settings, so a client can neither learn the name nor set it, and RESET ALL keeps the value.
--
-- If the sidecar did not know the address or the key, the connection's own address would be the sidecar's. Every gateway
-- sets quorate.unmutes, which then exists for the rest of the session.
CREATE OR REPLACE FUNCTION quorate.client_addr() RETURNS inet
LANGUAGE plpgsql STABLE PARALLEL RESTRICTED SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(
        (SELECT current_setting(concat('quorate.client_', encode(substr(sha256('client'::bytea || i.ddl_key), 1, 16), 'hex')), true)::inet
           FROM quorate.identity i),
        CASE WHEN current_setting('quorate.unmutes', true) IS NULL OR NOT (inet_client_addr() <<= '127.0.0.0/8' OR inet_client_addr() = inet_server_addr())
             THEN inet_client_addr() END);
END $$;
