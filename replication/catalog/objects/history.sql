-- This file has the view of what operators have done.

-- act holds a copy of the region's history.json. The sidecar fills it again after a crash.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.act (
    id      text NOT NULL,
    at      timestamptz NOT NULL,
    region  text NOT NULL,
    name    text,
    role    text,
    client  text,
    command text NOT NULL,
    reason  text,
    outcome text NOT NULL,
    error   text
);
SELECT quorate.guard_by('quorate.act', 'quorate.admit_ours()');

-- history lists what operators have done to the cluster.
CREATE OR REPLACE VIEW quorate.history AS
    SELECT a.at, a.region, a.name, a.role, a.client, a.command, a.reason, a.outcome, a.error, a.id FROM quorate.act a;
