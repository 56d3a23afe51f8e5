// Package undo writes the SQL that takes one transaction of the archive back.
//
// The log holds no old rows. So the transaction's tables are restored up to just before it, copied,
// and compared with what its replay makes of them. That covers TRUNCATE, changed keys, tables
// without a key, and all that triggers and cascades did, without a case for each.
//
// The script is the differing rows, followed by apply.sql. Its invariants:
//
//   - All or nothing: it is one transaction, and a script that is cut off changes nothing.
//   - No later work is lost: it fails unless each row is exactly as the transaction left it, and
//     each key that the transaction freed is still free.
//   - Nothing happens twice: no trigger, rule or cascade fires, because what they did is among the
//     rows. The constraints that PostgreSQL checks by triggers are checked by the script.
//   - Statistics do not matter: a statement looks up each row in one index, or reads its tables once.
//   - No rights are lent: each statement on a table goes through quorate.run_as_owner.
package undo
