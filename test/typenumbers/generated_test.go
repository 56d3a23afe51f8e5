package typenumbers

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

var seedFlag = flag.Uint64("types.seed", 1, "the seed of the generated schemas")

// userType is a type that the generator has created.
type userType struct {
	schema, name string
	literal      func() string // an expression that can be cast to it
	scalar       bool          // it has a B-tree operator class and contains no other type
	used         bool
}

func (u *userType) String() string { return u.schema + "." + u.name }
func (u *userType) value() string  { return fmt.Sprintf("(%s)::%s", u.literal(), u) }

// generator writes commands that create, use, alter and drop types.
type generator struct {
	*rand.Rand
	types      []*userType
	extensions []string // not created yet
	names      int
}

func (g *generator) name(kind string) string {
	g.names++
	return fmt.Sprintf([]string{"%s%d", `"%s %d"`, `"%s.'%d"`}[g.IntN(3)], kind, g.names)
}

func (g *generator) add(kind, literal string, scalar bool) *userType {
	u := &userType{schema: "public", name: g.name(kind), literal: func() string { return literal }, scalar: scalar}
	g.types = append(g.types, u)
	return u
}

// use returns a type for something that will depend on it.
func (g *generator) use(scalar bool) *userType {
	for {
		if u := g.types[g.IntN(len(g.types))]; u.scalar || !scalar {
			u.used = true
			return u
		}
	}
}

func (g *generator) enum() string {
	return fmt.Sprintf("CREATE TYPE %s AS ENUM ('a', 'b')", g.add("enum", "'b'", true))
}

// base defines a type after its shell, which its first function may create.
func (g *generator) base() []string {
	u, in, out := g.add("base", "'7'", false), g.name("in"), g.name("out")
	return []string{
		"RESET ROLE",
		[]string{"SELECT", "CREATE TYPE " + u.String()}[g.IntN(2)],
		fmt.Sprintf("CREATE FUNCTION %s(cstring) RETURNS %s LANGUAGE internal IMMUTABLE STRICT AS 'int4in'", in, u),
		fmt.Sprintf("CREATE FUNCTION %s(%s) RETURNS cstring LANGUAGE internal IMMUTABLE STRICT AS 'int4out'", out, u),
		fmt.Sprintf("CREATE TYPE %s (INPUT = %s, OUTPUT = %s, LIKE = int4)", u, in, out),
	}
}

// step returns the statements of one change. All are for the same transaction.
func (g *generator) step() []string {
	one := func(format string, args ...any) []string { return []string{fmt.Sprintf(format, args...)} }
	switch g.IntN(13) {
	case 0:
		return []string{g.enum()}
	case 1:
		return one("DO $do$ BEGIN %s; EXCEPTION WHEN duplicate_object THEN END $do$", g.enum())
	case 2:
		over := g.use(false)
		u := g.add("domain", "", false)
		u.literal = over.value
		return one("CREATE DOMAIN %s AS %s DEFAULT %s CHECK (VALUE::text <> '')", u, over, over.value())
	case 3:
		a, b := g.use(false), g.use(false)
		u := g.add("composite", "", false)
		u.literal = func() string { return fmt.Sprintf("ROW(%s, ARRAY[%s])", a.value(), b.value()) }
		return one("CREATE TYPE %s AS (a %s, b %s[])", u, a, b)
	case 4:
		of, multirange := g.use(true), g.add("multirange", "'{}'", false)
		u := g.add("range", "'(,)'", false)
		multirange.used, u.used = true, true
		// The constructor is variadic.
		constructor := multirange.String()
		return append(one("CREATE TYPE %s AS RANGE (subtype = %s, multirange_type_name = %s)", u, of, multirange),
			fmt.Sprintf("CREATE VIEW %s AS SELECT %s(%s, %[3]s) AS m, (%[3]s)::%[2]s AS n", g.name("view"), constructor, u.value()))
	case 5:
		return g.base()
	case 6:
		if len(g.extensions) == 0 {
			return nil
		}
		name := g.extensions[0]
		g.extensions = g.extensions[1:]
		u := g.add("", map[string]string{"hstore": "'a=>1'", "citext": "'Ab'", "ltree": "'a.b'", "cube": "'(1,2)'"}[name], true)
		u.name, u.used = name, true
		return []string{"RESET ROLE", "CREATE EXTENSION " + name}
	case 7, 8:
		a, b, table := g.use(true), g.use(false), g.name("table")
		return append(one("CREATE TABLE %s (a %s[] PRIMARY KEY DEFAULT ARRAY[%s], b %s DEFAULT %s, c %[4]s[] DEFAULT ARRAY[%[5]s])", table, a, a.value(), b, b.value()),
			"INSERT INTO "+table+" DEFAULT VALUES")
	case 9:
		u, function := g.use(false), g.name("function")
		return append(one("CREATE FUNCTION %s(x %s DEFAULT %s) RETURNS %[2]s[] RETURN ARRAY[x]", function, u, u.value()),
			fmt.Sprintf("CREATE VIEW %s AS SELECT %s() AS f", g.name("view"), function))
	case 10:
		u := g.use(true)
		if !strings.Contains(u.name, "enum") {
			return nil
		}
		was := u.String()
		u.name = g.name("enum")
		return []string{"RESET ROLE", "ALTER TYPE " + was + " RENAME TO " + u.name, "ALTER TYPE " + u.String() + " ADD VALUE 'c" + fmt.Sprint(g.names) + "'",
			"CREATE TYPE " + was + " AS (heir int)"}
	case 11:
		return []string{"SAVEPOINT s", "CREATE TYPE undone AS (a int)", "CREATE TABLE undone_too (u undone[])", "ROLLBACK TO s"}
	}
	i := slices.IndexFunc(g.types, func(u *userType) bool { return !u.used })
	if i < 0 {
		return nil
	}
	u := g.types[i]
	g.types = slices.Delete(g.types, i, i+1)
	return []string{"RESET ROLE", "DROP TYPE " + u.String() + " CASCADE"}
}

// generate runs transactions of generated commands on the leader and replays them. It returns a
// session of the leader that has read all rows after each.
func generate(t *testing.T, r *regions, transactions int) (reader database) {
	t.Logf("replay: go test ./test/typenumbers -run '^%s$' -types.seed=%d", t.Name(), *seedFlag)
	g := &generator{Rand: rand.New(rand.NewPCG(*seedFlag, 0)), extensions: []string{"hstore", "citext", "ltree", "cube"}}
	role := r.leader.name + "_owner"
	reader = database{postgrestest.Connect(t, r.leader.server, r.leader.name), r.leader.server, r.leader.name}
	postgrestest.Exec(t, r.leader.Conn, "CREATE ROLE "+role, "GRANT CREATE ON SCHEMA public TO "+role, g.enum())
	g.use(true)
	for range transactions {
		statements := []string{"BEGIN ISOLATION LEVEL " + []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"}[g.IntN(3)]}
		for range 1 + g.IntN(4) {
			statements = append(append(statements, "SET LOCAL ROLE "+[]string{"NONE", role}[g.IntN(2)]), g.step()...)
		}
		postgrestest.Exec(t, r.leader.Conn, append(statements, "COMMIT")...)
		if g.IntN(3) == 0 {
			r.replay(t)
			same(t, "what another session reads", contents(t, reader.Conn), contents(t, r.leader.Conn))
		}
	}
	r.replay(t)
	// The follower has only the commands. Their defaults make the leader's rows.
	for _, table := range column(t, r.replayer, "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace") {
		postgrestest.Exec(t, r.replayer, "INSERT INTO "+table+" DEFAULT VALUES")
	}
	return reader
}

func TestGeneratedTypes(t *testing.T) {
	s := shared.Server(t)
	r := newRegions(t, s)
	reader := generate(t, r, 40)
	wantNumbers, wantRows := numbers(t, r.leader.Conn), contents(t, r.leader.Conn)
	if len(wantNumbers) < 40 || len(wantRows) < 10 {
		t.Fatalf("only %d types and %d rows were generated", len(wantNumbers), len(wantRows))
	}
	same(t, "types with a number of the leader's own", localTypes(t, r.leader.Conn), nil)
	for _, db := range []database{reader, r.follower, seed(t, r.follower, s)} {
		same(t, "types of "+db.name, numbers(t, db.Conn), wantNumbers)
		same(t, "rows of "+db.name, contents(t, db.Conn), wantRows)
		sound(t, db)
	}
	same(t, "rows of a restored dump", contents(t, restored(t, r.leader).Conn), wantRows)

	postgrestest.Exec(t, r.leader.Conn, "DROP SCHEMA public CASCADE")
	r.replay(t)
	for _, db := range []database{r.leader, r.follower} {
		same(t, "types left in "+db.name, numbers(t, db.Conn), nil)
		sound(t, db)
	}
}

// pg_upgrade recreates the catalogs with the same OIDs, and keeps the files in which values contain them.
func TestPgUpgradeKeepsTypeNumbers(t *testing.T) {
	old := postgrestest.Start(t, nil)
	r := newRegions(t, old)
	generate(t, r, 40)
	wantNumbers, wantRows := numbers(t, r.leader.Conn), contents(t, r.leader.Conn)
	postgrestest.Exec(t, r.leader.Conn, "SELECT pg_drop_replication_slot(current_database())")
	for _, db := range []database{r.leader, r.follower} {
		postgrestest.Exec(t, db.Conn, "SELECT quorate.before_pg_upgrade()")
	}
	upgraded := postgrestest.Start(t, nil)
	for _, s := range []*postgres.Server{old, upgraded} {
		must(t, s.Stop(t.Context(), syscall.SIGINT))
	}
	must(t, upgraded.Run(t.Context(), "pg_upgrade", "--no-sync", "-U", "postgres", "-b", old.BinDir, "-B", upgraded.BinDir, "-d", old.DataDir(), "-D", upgraded.DataDir()))
	_, err := upgraded.Start(t.Context())
	must(t, err)
	for _, name := range []string{r.leader.name, r.follower.name} {
		conn := postgrestest.Connect(t, upgraded, name)
		same(t, "types of "+name, numbers(t, conn), wantNumbers)
		same(t, "rows of "+name, contents(t, conn), wantRows)
	}
}
