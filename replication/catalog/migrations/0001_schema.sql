-- Version 1 of Quorate's objects in a database.
--
-- There are two schemas. "quorate" holds state. "quorate_fence" holds only the functions
-- that the triggers and event triggers call. A dump of an earlier version may contain these, and
-- they do nothing in a database without schema "quorate".
--
-- Names are qualified everywhere, and operators resolve in pg_catalog: each function
-- has its own search_path or, if that would cost too much, writes
-- OPERATOR(pg_catalog.…).

-- A dump that was restored here may have created these event triggers, which would call
-- functions that do not exist yet.
DROP EVENT TRIGGER IF EXISTS quorate_ddl_start, quorate_ddl_drop, quorate_table_rewrite, quorate_ddl_end, quorate_ddl_end_capture;

CREATE SCHEMA quorate;
CREATE SCHEMA IF NOT EXISTS quorate_fence;
GRANT USAGE ON SCHEMA quorate, quorate_fence TO PUBLIC;

------------------------------------------------------------------- state

CREATE TABLE quorate.version (
    version      integer PRIMARY KEY,
    installed_at timestamptz NOT NULL DEFAULT now()
);

-- This row names the cluster, the region and the incarnation of the database. DDL
-- messages of the event trigger are authenticated with ddl_key, because any user can
-- emit messages.
CREATE TABLE quorate.identity (
    only_row    boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    cluster_id  text NOT NULL,
    region      text NOT NULL,
    shard       text NOT NULL,
    incarnation bigint NOT NULL DEFAULT 0, -- 64 bits, to be read as unsigned; 0: none yet
    ddl_key     bytea NOT NULL DEFAULT decode(
        replace(gen_random_uuid()::text || gen_random_uuid()::text, '-', ''), 'hex')
);

-- These settings were changed by ALTER SYSTEM; uninstalling resets them.
CREATE TABLE quorate.system_setting (name text PRIMARY KEY);

-- This table holds the newest ballot that opened or closed each shard's fence. It is
-- logged, so that an older ballot is refused after a crash too.
CREATE TABLE quorate.fence_ballot (
    shard   text PRIMARY KEY,
    counter bigint NOT NULL,
    replica bigint NOT NULL
);

-- A shard is open for writes while its row is here. The table is deliberately neither
-- MVCC nor crash-safe. INSERT opens the shard, and older snapshots do not see the row.
-- TRUNCATE closes it: it waits for transactions that have read the row, and older
-- snapshots see the empty table too. After a crash the table is empty, because it is
-- unlogged; after a clean restart postmaster_start makes the row invalid. There is no
-- index: every writing statement reads this table, and a scan of one page is certain to
-- be the cheapest plan only if there is no other. open_fence keeps rows unique. No
-- column can hold long values, because TRUNCATE, for which writers wait, would then
-- also have to create and flush the files of a TOAST table: three times as many.
CREATE UNLOGGED TABLE quorate.open (
    shard            name NOT NULL,
    counter          bigint NOT NULL,
    replica          bigint NOT NULL,
    postmaster_start timestamptz NOT NULL
);

-- This table holds the state that the sidecar last published about each shard; the
-- views read it.
CREATE UNLOGGED TABLE quorate.published (
    shard text PRIMARY KEY,
    at    timestamptz NOT NULL,
    state jsonb NOT NULL
) WITH (fillfactor = 50);

-- This table holds the shared log, with many entries in each row: one row a second
-- instead of one for each transaction.
CREATE UNLOGGED TABLE quorate.log_batch (
    shard      text NOT NULL,
    first_slot bigint NOT NULL,
    last_slot  bigint NOT NULL,
    written    timestamptz NOT NULL DEFAULT clock_timestamp(),
    packed     jsonb NOT NULL,
    PRIMARY KEY (shard, first_slot)
);

REVOKE ALL ON ALL TABLES IN SCHEMA quorate FROM PUBLIC;
GRANT SELECT ON quorate.open, quorate.published, quorate.log_batch, quorate.version TO PUBLIC;
