package decoding

import (
	"fmt"
	"slices"
	"strings"
)

func (r *round) createSchema() error {
	r.migration.must("SET LOCAL lock_timeout = 0; " + strings.Join([]string{
		"CREATE SCHEMA " + r.schema,
		"CREATE TYPE mood AS ENUM ('sad', 'calm', 'glad')",
		"CREATE TYPE pair AS (x int, y int)",
		"CREATE DOMAIN amount AS int CHECK (VALUE > 0)",
		"CREATE TABLE t_a (id int PRIMARY KEY, body text, c_a int, c_b int, c_c mood)",
		"CREATE TABLE t_b (id int PRIMARY KEY, body text, c_a varchar(9), c_b pair)",
		"CREATE TABLE t_c (id int PRIMARY KEY, body text)",
		"CREATE TABLE t_d (id int NOT NULL, body text, c_a amount)",
		"CREATE TABLE t_e (id int PRIMARY KEY, body text, c_a int)",
		"CREATE TABLE t_f (id int NOT NULL, body text)",
		"CREATE TABLE t_g (id int NOT NULL, body text)",
		"CREATE TABLE t_h (id int NOT NULL, body text)",
	}, "; "))
	return r.err
}

func (r *round) dropSchema() error {
	r.migration.must("SET LOCAL lock_timeout = 0; SET LOCAL synchronous_commit = local; DROP SCHEMA " + r.schema + " CASCADE")
	return r.err
}

// schemaChanges are run by the migration, and by writers within their transactions.
var schemaChanges = []kind{
	{"add column", 10, false, alters(nil, func(s *session, _ table) string {
		return "ADD COLUMN " + s.fresh("c") + " " + oneOf(s.round, "int", "int", "int DEFAULT 7", "text", "varchar(9)", "numeric", "int[]", "mood", "pair", "amount")
	})},
	{"add column with a rewrite", 1, true, alters(nil, func(s *session, _ table) string {
		return "ADD COLUMN " + s.fresh("c") + " int DEFAULT 1 + (random() * 100)::int"
	})},
	{"drop column", 2, true, alters(hasColumns, func(s *session, t table) string { return "DROP COLUMN " + oneOf(s.round, t.Columns...) })},
	{"rename column", 2, true, alters(hasColumns, func(s *session, t table) string {
		return "RENAME " + oneOf(s.round, t.Columns...) + " TO " + s.fresh("c")
	})},
	{"swap columns", 2, true, alters(func(t table) bool { return len(t.Columns) > 1 }, func(s *session, t table) string {
		n := s.rand.IntN(len(t.Columns) - 1)
		return strings.TrimPrefix(swap("ALTER TABLE "+t.Name+" RENAME %s TO %s", t.Columns[n], t.Columns[n+1]), "ALTER TABLE "+t.Name+" ")
	})},
	{"change type with a rewrite", 2, true, retypes("integer", "bigint", "text", "numeric(9, 2)")},
	{"change type without a rewrite", 2, true, retypes("character varying", "text", "varchar")},
	{"rename table", 2, true, alters(nil, func(s *session, _ table) string { return "RENAME TO " + s.fresh("t") })},
	{"swap tables", 1, true, (*session).swapTables},
	{"replica identity", 2, true, alters(func(t table) bool { return t.Keyed && !t.Partitioned }, func(s *session, _ table) string {
		return "REPLICA IDENTITY " + oneOf(s.round, "FULL", "FULL", "DEFAULT")
	})},
	{"add key", 1, true, alters(func(t table) bool { return !t.Keyed }, func(*session, table) string { return "ADD PRIMARY KEY (id)" })},
	{"storage", 1, true, alters(nil, func(s *session, _ table) string {
		return "ALTER body SET STORAGE " + oneOf(s.round, "EXTERNAL", "MAIN")
	})},
	{"create table", 1, false, func(s *session) bool {
		return s.define("CREATE TABLE "+s.fresh("t")+" (id int "+oneOf(s.round, "PRIMARY KEY", "NOT NULL")+", body text, c_a int)", table{})
	}},
	{"create table as", 1, true, onTable(nil, func(s *session, t table) string {
		return "CREATE TABLE " + s.fresh("t") + " AS SELECT * FROM " + t.Name + " ORDER BY id LIMIT 60"
	})},
	{"partition", 3, true, (*session).addPartition},
	{"drop table", 1, true, func(s *session) bool {
		return len(s.describe()) > 4 && onTable(nil, func(_ *session, t table) string { return "DROP TABLE " + t.Name })(s)
	}},
	{"create index", 1, true, onTable(nil, func(_ *session, t table) string { return "CREATE INDEX ON " + t.Name + " (id DESC)" })},
	{"truncate", 3, true, onTable(nil, func(_ *session, t table) string { return "TRUNCATE " + t.Name })},
	{"vacuum full", 2, true, outsideTransactions(onTable(nil, func(_ *session, t table) string { return "VACUUM FULL " + t.Name }))},
	// It needs no lock, and makes the decoder forget all tables.
	{"privileges", 4, false, outsideTransactions(func(s *session) bool {
		return s.define(fmt.Sprintf(oneOf(s.round, "GRANT SELECT %s TO PUBLIC", "REVOKE SELECT %s FROM PUBLIC"), "ON ALL TABLES IN SCHEMA "+s.schema), table{})
	})},
	{"analyze", 1, true, onTable(nil, func(_ *session, t table) string { return "ANALYZE " + t.Name })},
	{"rename label", 2, true, altersType("mood", func(s *session) string {
		return fmt.Sprintf("ALTER TYPE mood RENAME VALUE '%s' TO '%s'", oneOf(s.round, s.labels()...), s.fresh("label"))
	})},
	{"swap labels", 2, true, altersType("mood", func(s *session) string {
		labels := s.labels()
		return swap("ALTER TYPE mood RENAME VALUE '%s' TO '%s'", labels[0], labels[1])
	})},
	{"add label", 1, true, outsideTransactions(func(s *session) bool {
		return s.define(fmt.Sprintf("ALTER TYPE mood ADD VALUE '%s' BEFORE '%s'", s.fresh("label"), s.labels()[0]), table{})
	})},
	// The decoder locks a composite type to print a value. So a transaction that has changed the type must neither stay open
	// nor wait for the decoder.
	{"change attributes", 2, true, outsideTransactions(altersType("pair", func(s *session) string {
		return "SET LOCAL synchronous_commit = local; " + oneOf(s.round, "ALTER TYPE pair ADD ATTRIBUTE "+s.fresh("a")+" int",
			"ALTER TYPE pair DROP ATTRIBUTE x; ALTER TYPE pair ADD ATTRIBUTE x int", swap("ALTER TYPE pair RENAME ATTRIBUTE %s TO %s", "x", "y"))
	}))},
	{"change domain", 1, true, altersType("amount", func(s *session) string {
		return "ALTER DOMAIN amount " + oneOf(s.round, "SET DEFAULT 3", "ADD CHECK (VALUE < 1000000)")
	})},
}

// changeSchema draws a schema change. A transaction that has rolled one back makes no other, because the server may
// be unable to decode it in any way. TestReusedCatalogRows has those.
func (s *session) changeSchema(mixed []kind) bool {
	if s.tx != nil && s.tx.undidSchema {
		return false
	}
	s.step(mixed)
	return true
}

// define runs a command that changes a table, or else something that has no OID of its own here.
func (s *session) define(sql string, t table) bool {
	s.version++
	s.changed[t.OID] = s.version
	if s.tx != nil {
		s.levels[len(s.levels)-1].changesSchema = true
		s.tally.counts[countOwn]++
		return s.run(sql)
	}
	s.beforeCommit()
	if !s.try(sql) {
		return false
	}
	s.overtake(s)
	return true
}

func hasColumns(t table) bool { return len(t.Columns) > 0 }

func onTable(fits func(table) bool, command func(*session, table) string) func(*session) bool {
	return func(s *session) bool {
		t, ok := s.pick(lockExclusive, fits)
		return ok && s.define(command(s, t), t)
	}
}

func alters(fits func(table) bool, action func(*session, table) string) func(*session) bool {
	return onTable(fits, func(s *session, t table) string { return "ALTER TABLE " + t.Name + " " + action(s, t) })
}

func retypes(from string, to ...string) func(*session) bool {
	return alters(func(t table) bool { return slices.Contains(t.Types, from) }, func(s *session, t table) string {
		return "ALTER " + t.Columns[slices.Index(t.Types, from)] + " TYPE " + oneOf(s.round, to...)
	})
}

func outsideTransactions(step func(*session) bool) func(*session) bool {
	return func(s *session) bool { return s.tx == nil && step(s) }
}

// altersType changes a type if no other session writes values of it.
func altersType(name string, command func(*session) string) func(*session) bool {
	return func(s *session) bool {
		users := slices.DeleteFunc(slices.Clone(s.describe()), func(t table) bool { return !slices.Contains(t.Types, name) })
		if slices.ContainsFunc(users, func(t table) bool { return !s.canLock(t, lockExclusive) }) {
			return false
		}
		for _, t := range users {
			s.locks(t, lockExclusive)
			s.changed[t.OID] = s.version + 1
		}
		return s.define(command(s), table{})
	}
}

// swap exchanges two names. A row that is decoded with the wrong ones still fits, so nothing stops.
func swap(rename, a, b string) string {
	return fmt.Sprintf(rename, a, "swapped") + "; " + fmt.Sprintf(rename, b, a) + "; " + fmt.Sprintf(rename, "swapped", b)
}

func (s *session) swapTables() bool {
	a, found := s.pick(lockExclusive, nil)
	b, foundOther := s.pick(lockExclusive, func(t table) bool { return t.OID != a.OID })
	return found && foundOther && s.define(swap("ALTER TABLE %s RENAME TO %s", a.Name, b.Name), a)
}

// labels returns those of the type mood, which has at least three.
func (s *session) labels() []string {
	if labels := s.texts("SELECT unnest(enum_range(NULL::mood))::text"); s.err == nil {
		return labels
	}
	return make([]string, 3)
}

// addPartition creates the partitioned table, or gives it a partition for keys that are still to come.
func (s *session) addPartition() bool {
	if !slices.ContainsFunc(s.describe(), func(t table) bool { return t.Partitioned }) {
		name := s.fresh("t")
		return s.define(fmt.Sprintf("CREATE TABLE %s (id int PRIMARY KEY, body text, c_a int) PARTITION BY RANGE (id); "+
			"CREATE TABLE %s PARTITION OF %[1]s DEFAULT", name, s.fresh("p")), table{})
	}
	return onTable(func(t table) bool { return t.Partitioned }, func(s *session, t table) string {
		writer := oneOf(s.round, s.writers...)
		from := max(writer.nextKey(), writer.partitioned)
		writer.partitioned = from + 300
		return fmt.Sprintf("CREATE TABLE %s PARTITION OF %s FOR VALUES FROM (%d) TO (%d)", s.fresh("p"), t.Name, from, writer.partitioned)
	})(s)
}
