package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

const (
	databaseCommandsDone = "commands on databases"
	// keptDatabasesMax bounds the databases that a round leaves for the check. The servers have room for eight.
	keptDatabasesMax = 4
	// databaseMomentWithin is momentWithin for the steps of these commands. Each comes once in a database's life.
	databaseMomentWithin = 30 * time.Second
)

// databaseCommands creates a database, writes a stamp into it, renames it and drops it, again and again. It leaves
// a database to the check when it does not know how a command has ended, and now and then without a reason.
type databaseCommands struct {
	run *run

	mu    sync.Mutex
	lives []*databaseLife
}

// databaseLife is what is known of one database.
type databaseLife struct {
	number   int64
	possible []string // its names; the empty one: it does not exist
	stamped  bool     // a table was acknowledged there
	cleared  bool     // it was dropped to make room, unless an unanswered command has made it since
}

func (l *databaseLife) made() string    { return fmt.Sprint("made_", l.number) }
func (l *databaseLife) renamed() string { return fmt.Sprint("renamed_", l.number) }

func (w *databaseCommands) expected() []string  { return []string{databaseCommandsDone} }
func (w *databaseCommands) schema() []string    { return nil }
func (w *databaseCommands) reset() []string     { return nil }
func (w *databaseCommands) clients() int        { return 0 }
func (w *databaseCommands) gatewayClients() int { return 1 }

// kept lists the databases that may exist.
func (w *databaseCommands) kept() []*databaseLife {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.lives), func(l *databaseLife) bool { return l.cleared || slices.Equal(l.possible, []string{""}) })
}

// clear drops a database under all its names, because commands without an answer have used up the room for new ones.
func (w *databaseCommands) clear(ctx context.Context, c *client, l *databaseLife) {
	l.possible = append(l.possible, "")
	for _, name := range []string{l.made(), l.renamed()} {
		sql := "DROP DATABASE IF EXISTS " + name + " WITH (FORCE)"
		result := c.single(ctx, sql)
		if w.run.note("%s: %v", sql, result); result != acknowledged {
			return
		}
	}
	l.cleared = true
}

func (w *databaseCommands) begin() (l *databaseLife) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l = &databaseLife{number: w.run.values.Add(1), possible: []string{""}}
	w.lives = append(w.lives, l)
	return l
}

func (w *databaseCommands) step(ctx context.Context, c *client) {
	defer c.rest(ctx, time.Second)
	if c.early {
		return
	}
	kept := w.kept()
	if len(kept) >= keptDatabasesMax {
		w.clear(ctx, c, kept[0])
		return
	}
	l := w.begin()
	// command reports whether the database's life goes on.
	command := func(sql, name string) bool {
		result := c.single(ctx, sql)
		w.run.note("%s: %v", sql, result)
		switch result {
		case acknowledged:
			w.run.stamps.worked(databaseCommandsDone)
			l.possible = []string{name}
		case unknown:
			l.possible = append(l.possible, name)
		}
		return result == acknowledged && (len(kept) > 0 || c.rng.IntN(4) > 0)
	}
	goesOn := command("CREATE DATABASE "+l.made(), l.made())
	if slices.Equal(l.possible, []string{l.made()}) {
		inside := &client{run: c.run, id: c.id, rng: c.rng, gateway: true, database: l.made()}
		entering, cancel := context.WithTimeout(ctx, longPatience)
		l.stamped = inside.single(entering, fmt.Sprintf("CREATE TABLE stamp AS SELECT %d::bigint AS number", l.number)) == acknowledged
		cancel()
		inside.drop()
	}
	if goesOn && command(fmt.Sprintf("ALTER DATABASE %s RENAME TO %s", l.made(), l.renamed()), l.renamed()) {
		command("DROP DATABASE "+l.renamed()+" WITH (FORCE)", "")
	}
}

// check also drops the databases, so that the next round has room.
func (w *databaseCommands) check(ctx context.Context, r *run, _ *pgx.Conn) error {
	var first []string
	for i, region := range r.Names {
		names, err := ask[[]string](r, region, `SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datname ~ '^(made|renamed)_' ORDER BY 1)`)
		if err != nil {
			return err
		}
		if i == 0 {
			first = names
		} else if !slices.Equal(names, first) {
			r.violate("%s has the databases %q, and %s has %q", region, names, r.Names[0], first)
		}
		for _, l := range w.lives {
			if err := l.check(ctx, r, region, names); err != nil {
				return err
			}
		}
	}
	w.lives = nil
	for _, name := range first {
		if err := dropDatabase(ctx, r.GatewayAt(r.Names[0], "gateway", ""), name); err != nil {
			return err
		}
	}
	return nil
}

// dropDatabase drops one through the gateway of a URL.
func dropDatabase(ctx context.Context, dsn, name string) error {
	return inDatabase(ctx, dsn, "postgres", func(conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "DROP DATABASE "+name+" WITH (FORCE)"); err != nil {
			return fmt.Errorf("drop database %s: %w", name, err)
		}
		return nil
	})
}

// check judges the database in a region that has these.
func (l *databaseLife) check(ctx context.Context, r *run, region string, names []string) error {
	name := ""
	for _, own := range []string{l.made(), l.renamed()} {
		if slices.Contains(names, own) {
			name += own // with both names it has none that is possible
		}
	}
	if !slices.Contains(l.possible, name) {
		r.violate("%s: database %d has the name %q, and its client expects one of %q", region, l.number, name, l.possible)
		return nil
	}
	if name == "" || !l.stamped {
		return nil
	}
	return inDatabase(ctx, r.DSN(region), name, func(conn *pgx.Conn) error {
		var number int64
		if err := conn.QueryRow(ctx, "SELECT number FROM stamp").Scan(&number); err != nil || number != l.number {
			r.violate("%s: database %s has the stamp %d: %v", region, name, number, err)
		}
		return nil
	})
}

// TestKilledAtEachStepOfDatabaseCommands has a round for each of the databasePoints. The other regions must take writes
// before the killed one is back.
func TestKilledAtEachStepOfDatabaseCommands(t *testing.T) {
	postgrestest.SkipIfShort(t)
	needRelease(t, "builds a second sidecar")
	r := startWithPoints(t, 3)
	defer r.report()
	r.features = features{withDatabaseCommands}
	r.prepare()
	for i, p := range databasePoints() {
		kill := func(ctx context.Context, _ time.Time) bool {
			r.killAtStep(ctx, p)
			return r.broken() == 0
		}
		t.Run(p.name, func(t *testing.T) {
			if !r.roundWith(uint64(i), kill) || !r.resetAll(t.Context()) {
				t.Fail()
			}
		})
		if t.Failed() {
			return
		}
	}
}

// databasePoints are the steps of a creation, a renaming and a drop.
func databasePoints() []point {
	all := []point{{"database released", leader, nil}, {"databases changed", follower, nil}}
	for _, step := range []string{"create", "rename", "drop"} {
		all = append(all,
			point{"database " + step + " here", leader, nil}, // and the log does not know
			point{"database " + step + " recorded", leader, nil},
			point{"database " + step + " received", follower, nil}) // in a transaction that is not committed
	}
	return all
}

// databaseEdits put these points into the copies of the sources.
var databaseEdits = []edit{
	{"sidecar/shard/database/release.go", "\ts.noteRecord(record)\n\treturn nil\n", "\ts.noteRecord(record)\n\tchaosPoint(\"database released\")\n\treturn nil\n"},
	{"sidecar/shard/database/census.go", "effect func(pgx.Tx) error) error {\n",
		"effect func(pgx.Tx) error) error {\n\tchaosPoint(\"database \" + string(change.Step) + \" here\")\n\tdefer chaosPoint(\"database \" + string(change.Step) + \" recorded\")\n"},
	{"sidecar/shard/database/receive.go", "\tr.expected = append(r.expected, s.expect(change.Name))\n",
		"\tr.expected = append(r.expected, s.expect(change.Name))\n\tdefer chaosPoint(\"database \" + string(change.Step) + \" received\")\n"},
	{"sidecar/shard/database/replay.go", "\tif failed := r.reconcile(ctx); failed != nil {\n", "\tchaosPoint(\"databases changed\")\n\tif failed := r.reconcile(ctx); failed != nil {\n"},
}
