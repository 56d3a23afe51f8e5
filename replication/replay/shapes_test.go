package replay

import (
	"fmt"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestGeneratedColumnInTheKey: before PostgreSQL 18 the log has no generated columns,
// and the rest of the key matches several rows.
func TestGeneratedColumnInTheKey(t *testing.T) {
	p, s := newInstalledPair(t)
	p.do(`CREATE TABLE account (tenant int, email text, lower text GENERATED ALWAYS AS (lower(email)) STORED, n int, PRIMARY KEY (tenant, lower))`,
		`CREATE TABLE later (tenant int NOT NULL, email text, lower text NOT NULL GENERATED ALWAYS AS (lower(email)) STORED, n int)`,
		`ALTER TABLE later ADD PRIMARY KEY (tenant, lower)`,
		`CREATE TABLE parts (tenant int, email text, lower text GENERATED ALWAYS AS (lower(email)) STORED, n int, PRIMARY KEY (tenant, lower)) PARTITION BY LIST (tenant)`,
		`CREATE TABLE part PARTITION OF parts DEFAULT`)
	tables := []string{"account", "later", "part"}
	for _, table := range []string{"account", "later", "parts"} {
		p.do(`INSERT INTO `+table+` (tenant, email, n) SELECT 1, 'User' || g, g FROM generate_series(1, 300) g`, `UPDATE `+table+` SET n = n + 1 WHERE email = 'User7'`,
			`UPDATE `+table+` SET email = upper(email) || 'x' WHERE email LIKE 'User1%'`, `DELETE FROM `+table+` WHERE email = 'User8'`, `UPDATE `+table+` SET n = 0 WHERE n > 250`)
	}
	p.apply(s, p.transactions())
	p.same(tables...)
	identities := `SELECT string_agg(concat(relname, relreplident), ' ' ORDER BY relname) FROM pg_class WHERE relname IN ('account', 'later', 'part', 'parts')`
	if here, there := one[string](t, p.source, identities), one[string](t, p.target, identities); here != there {
		t.Errorf("replica identities are %s, and %s where it is replayed", here, there)
	}
}

// TestHashPartitionsByEnum: the hash of an enum is that of its oid, which differs
// between databases, so that the rows are in other partitions here.
func TestHashPartitionsByEnum(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TYPE mood AS ENUM ('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h')`, `CREATE TYPE both_ AS (m mood, n int)`,
		`CREATE TABLE h (m mood, id int, v text, PRIMARY KEY (m, id)) PARTITION BY HASH (m)`,
		`CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 3, REMAINDER 0)`, `CREATE TABLE h1 (v text, id int NOT NULL, m mood NOT NULL)`,
		`ALTER TABLE h ATTACH PARTITION h1 FOR VALUES WITH (MODULUS 3, REMAINDER 1)`, `CREATE TABLE h2 PARTITION OF h FOR VALUES WITH (MODULUS 3, REMAINDER 2)`)
	s := p.connect()
	p.do(`INSERT INTO h SELECT m, g, 'v' FROM unnest(enum_range(NULL::mood)) m, generate_series(1, 400) g`, `UPDATE h SET v = 'w' WHERE id = 7`, `UPDATE h SET m = 'b' WHERE m = 'a' AND id = 5000`,
		`UPDATE h SET m = 'b', id = -id WHERE m = 'a'`, `DELETE FROM h WHERE m = 'c'`)
	p.apply(s, p.transactions())
	p.same("h")
	found := `SELECT string_agg(concat(m, ' ', (SELECT count(*) FROM h WHERE h.m = x.m)), ' ' ORDER BY m) FROM unnest(enum_range(NULL::mood)) x (m)`
	postgrestest.Exec(t, p.target, `SET enable_partition_pruning = on`)
	if here, there := one[string](t, p.source, found), one[string](t, p.target, found); here != there {
		t.Errorf("by the partition key, %s rows are found, want %s", there, here)
	}
	p.do(`TRUNCATE h`, `INSERT INTO h VALUES ('a', 1, 'again')`)
	p.apply(s, p.transactions())
	p.same("h")
}

// TestKeyDroppedWithItsDomain: the table takes updates afterwards, as on a plain server, and has one identity in all regions.
func TestKeyDroppedWithItsDomain(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE DOMAIN code AS int; CREATE TABLE t (id code PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)",
		"DROP DOMAIN code CASCADE", "UPDATE t SET v = 3 WHERE v = 1", "DELETE FROM t WHERE v = 2")
	p.apply(s, p.transactions())
	p.same("t", "(SELECT relreplident FROM pg_class WHERE relname = 't')")
}

// TestOddTables has the shapes that few databases have.
func TestOddTables(t *testing.T) {
	p := newPair(t)
	wide := make([]string, 1599)
	for i := range wide {
		wide[i] = fmt.Sprintf("c%d bool", i)
	}
	p.both(
		`CREATE TABLE wide (id int PRIMARY KEY, `+strings.Join(wide, ", ")+`)`,
		`CREATE TABLE doc (a int, body json, p point, x xml, n numeric, f float8, c char(5), v varchar)`, `ALTER TABLE doc REPLICA IDENTITY FULL`,
		`CREATE TABLE nothing ()`, `ALTER TABLE nothing REPLICA IDENTITY FULL`,
		`CREATE TABLE "Or""der" ("Gr""oup" int, "select" text, " " text, PRIMARY KEY (" ", "select"))`,
		`CREATE TABLE parts (id int, v text, at date, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)`,
		`CREATE TABLE other_order (gone int, at date NOT NULL, v text, more int, id int NOT NULL)`, `ALTER TABLE other_order DROP gone, DROP more`,
		`ALTER TABLE parts ATTACH PARTITION other_order FOR VALUES FROM ('2024-01-01') TO ('2025-01-01')`, `CREATE TABLE rest PARTITION OF parts DEFAULT`,
		`CREATE TABLE base (id int PRIMARY KEY, v text)`, `CREATE TABLE heir (w text, PRIMARY KEY (id)) INHERITS (base)`, `CREATE TABLE both_ (PRIMARY KEY (id)) INHERITS (base, heir)`,
		`CREATE TABLE partial (id int, v text, u text NOT NULL, d text)`, `CREATE UNIQUE INDEX ON partial (v) WHERE v <> ''`, `CREATE UNIQUE INDEX partial_u ON partial (u) INCLUDE (d)`,
		`ALTER TABLE partial REPLICA IDENTITY USING INDEX partial_u`,
		`CREATE TABLE large (id int PRIMARY KEY, big text, small text)`, `ALTER TABLE large ALTER big SET STORAGE EXTERNAL`, `ALTER TABLE large REPLICA IDENTITY FULL`,
	)
	p.do(
		`INSERT INTO wide (id, c0, c1598) SELECT g, true, g % 2 = 0 FROM generate_series(1, 30) g`, `UPDATE wide SET c777 = false WHERE id < 9`, `DELETE FROM wide WHERE id = 3`,
		`INSERT INTO doc VALUES (1, '{"b":1, "a":2}', '(1,2)', '<a/>', 1.10, '-0', 'ab', 'x '), (1, '{"a":2,"b":1}', '(1,2)', '<a/>', 1.1, '0', 'ab', 'x'), (NULL, NULL, NULL, NULL, 'NaN', 'NaN', NULL, '')`,
		`INSERT INTO doc SELECT 5, '{}', '(1,-0)', '<a/>', 1.0, 'Infinity', '', NULL FROM generate_series(1, 4)`,
		`UPDATE doc SET a = 2 WHERE n::text = '1.10'`, `UPDATE doc SET a = 3 WHERE f::text = '0'`, `DELETE FROM doc WHERE n = 'NaN'`, `DELETE FROM doc WHERE ctid = (SELECT min(ctid) FROM doc WHERE a = 5)`,
		`UPDATE doc SET p = '(1,0)' WHERE ctid = (SELECT min(ctid) FROM doc WHERE a = 5)`,
		`INSERT INTO nothing DEFAULT VALUES`, `INSERT INTO nothing DEFAULT VALUES`, `DELETE FROM nothing WHERE ctid = (SELECT min(ctid) FROM nothing)`,
		`INSERT INTO "Or""der" SELECT g, 's' || g, '' FROM generate_series(1, 30) g`, `UPDATE "Or""der" SET "select" = 'S' || "Gr""oup" WHERE "Gr""oup" > 20`, `DELETE FROM "Or""der" WHERE "Gr""oup" = 4`,
		`INSERT INTO parts SELECT g, 'v' || g, '2024-02-01'::date + 30 * g FROM generate_series(1, 30) g`, `UPDATE parts SET at = at + 200 WHERE id < 9`, `UPDATE parts SET v = 'w' WHERE id = 2`, `DELETE FROM parts WHERE id = 5`,
		`INSERT INTO base VALUES (1, 'b')`, `INSERT INTO heir VALUES (1, 'h', 'w')`, `INSERT INTO both_ VALUES (1, '2', '2')`, `UPDATE base SET v = v || '!'`, `DELETE FROM ONLY base`,
		`INSERT INTO partial SELECT g, CASE WHEN g > 4 THEN 'v' || g ELSE '' END, g, 'd' FROM generate_series(1, 30) g`, `UPDATE partial SET v = 'v' || 100 - id WHERE id > 20`, `UPDATE partial SET u = 'u' WHERE id = 3`, `DELETE FROM partial WHERE id = 4`,
		`INSERT INTO large SELECT g, repeat(md5(g::text), 3000), 's' FROM generate_series(1, 5) g`, `UPDATE large SET small = 't'`, `UPDATE large SET id = id + 10 WHERE id < 3`, `UPDATE large SET big = big || 'x' WHERE id = 4`, `DELETE FROM large WHERE id = 5`,
	)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("wide", "doc", "nothing", `"Or""der"`, "other_order", "rest", "ONLY heir", "both_", "partial", "large")
	if retries := s.Stats().Retries; retries != 0 {
		t.Errorf("%d batches were repeated", retries)
	}
}
