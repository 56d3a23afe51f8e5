-- The xmin of a row tells whether this transaction has written it, and whether in a subtransaction.
CREATE TEMP TABLE written (depth integer);
INSERT INTO pg_temp.written VALUES (0);
SAVEPOINT deeper;
INSERT INTO pg_temp.written VALUES (1);
RELEASE deeper;
SELECT pg_temp.expect(xmin = pg_current_xact_id()::xid AND age(xmin) = 0, 'a row does not have the id of its transaction in xmin, with age 0') FROM pg_temp.written WHERE depth = 0;
SELECT pg_temp.expect(xmin <> pg_current_xact_id()::xid AND age(xmin) < 0, 'a row of a subtransaction does not have a later id in xmin, with a negative age') FROM pg_temp.written WHERE depth = 1;
