-- The functions behind pg_stat_activity and pg_locks can be called, and show this session. The sidecar
-- also calls hash functions that the manual does not list.
SELECT pg_temp.expect(EXISTS (SELECT FROM pg_stat_get_activity(NULL) a WHERE a.pid = pg_backend_pid() AND a.backend_xid = pg_current_xact_id()::xid),
    'pg_stat_get_activity does not show this session with its transaction');
SELECT pg_temp.expect(EXISTS (SELECT FROM pg_lock_status() l WHERE l.pid = pg_backend_pid() AND l.transactionid = pg_current_xact_id()::xid AND l.granted),
    'pg_lock_status does not show the lock of this transaction');
SELECT pg_temp.expect(hashtext('a') <> hashtext('b') AND hashtextextended('a', 0) <> hashtextextended('b', 0) AND hashtidextended('(0,1)', 0) <> hashtidextended('(0,2)', 0),
    'a hash function gives different values the same hash');
