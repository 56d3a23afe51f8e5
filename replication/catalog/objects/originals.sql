-- This file lets Quorate's own functions call built-in ones past their wrappers.

-- Quorate's own functions call wrapped built-in functions through these, and get them inline. So they pay nothing for the wrappers
-- in builtins.sql, and get the server's own answers. bypass_wrappers keeps the names in these bodies up to date. The bodies are
-- strings, because pg_upgrade could not restore a parsed one that names a renamed function.
CREATE OR REPLACE FUNCTION quorate.set_progress(pg_lsn, timestamptz) RETURNS void LANGUAGE sql AS 'SELECT pg_catalog.pg_replication_origin_xact_setup($1, $2)';
CREATE OR REPLACE FUNCTION quorate.own_progress(boolean) RETURNS pg_lsn LANGUAGE sql AS 'SELECT pg_catalog.pg_replication_origin_session_progress($1)';
CREATE OR REPLACE FUNCTION quorate.setval(regclass, bigint, boolean DEFAULT true) RETURNS bigint LANGUAGE sql AS 'SELECT pg_catalog.setval($1, $2, $3)';
CREATE OR REPLACE FUNCTION quorate.xact_status(xid8) RETURNS text LANGUAGE sql AS 'SELECT pg_catalog.pg_xact_status($1)';
CREATE OR REPLACE FUNCTION quorate.wal_insert_lsn() RETURNS pg_lsn LANGUAGE sql AS 'SELECT pg_catalog.pg_current_wal_insert_lsn()';
CREATE OR REPLACE FUNCTION quorate.own_snapshot() RETURNS pg_snapshot LANGUAGE sql STABLE PARALLEL SAFE AS 'SELECT pg_catalog.pg_current_snapshot()';
