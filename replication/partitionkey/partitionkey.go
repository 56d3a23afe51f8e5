// Package partitionkey says which partitioned tables have a row in different partitions in two regions.
//
// The value of an enum or a regclass is an OID, and each server has other OIDs for the same labels and tables. So with
// PARTITION BY HASH (mood), 'sad' may lie in the first partition here and in the second there. Whatever writes, compares or drops
// the rows of such a table must take the table as a whole.
package partitionkey

import "strings"

// ByOID is a condition on a row h of pg_partitioned_table. It is true if the key is the hash of an enum, or the hash or range of
// a type such as regclass, also within a domain, an array, a range or a composite type. The type of an expression is known only
// by its operator class, so the hash of any expression that may hold such a value counts.
const ByOID = `h.partstrat <> 'l' AND EXISTS (
	WITH RECURSIVE held (type) AS (
		SELECT coalesce((SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = h.partrelid AND a.attnum = h.partattrs[k] LIMIT 1),
		                (SELECT coalesce(nullif(o.opcintype, 'oid'::regtype), 'regclass'::regtype) FROM pg_opclass o WHERE o.oid = h.partclass[k] LIMIT 1))
		  FROM unnest(ARRAY(SELECT generate_series(0, h.partnatts - 1))) k
		UNION
		SELECT part.type FROM held, LATERAL (SELECT * FROM pg_type y WHERE y.oid = held.type OFFSET 0) y, LATERAL (
			SELECT y.typelem UNION ALL SELECT y.typbasetype
			UNION ALL SELECT r.rngsubtype FROM pg_range r WHERE y.typtype IN ('r', 'm') AND y.oid IN (r.rngtypid, r.rngmultitypid)
			UNION ALL SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = y.typrelid AND a.attnum > 0 OFFSET 0) part (type)
		 WHERE part.type <> 0)
	SELECT FROM held, LATERAL (SELECT * FROM pg_type y WHERE y.oid = held.type OFFSET 0) y
	 WHERE y.typnamespace = 'pg_catalog'::regnamespace AND y.typname LIKE 'reg%' OR h.partstrat = 'h' AND y.typtype IN ('e', 'p'))`

// Fill replaces the comment /* partitionkey.ByOID */ in SQL.
func Fill(sql string) string { return strings.ReplaceAll(sql, "/* partitionkey.ByOID */", ByOID) }
