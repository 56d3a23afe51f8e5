BEGIN;
INSERT INTO bench_kept (round, client, n) VALUES (:round, :client_id, :n);
COMMIT;
\set n :n + 1
\sleep :rest ms
