package parity

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

var (
	duration = flag.Duration("parity.duration", 0, "begin tries for so long")
	seeds    = flag.Uint64("parity.seeds", shortSeeds, "how many seeds to try, unless a duration is given")
	first    = flag.Uint64("parity.seed", 0, "the first seed (default: 1, or a random one if a duration is given)")
)

// shortSeeds is the number of seeds in the short form, which has each layout at each isolation level.
const shortSeeds = 15

// vacuumEvery is the number of tries after which all databases are vacuumed and analyzed.
const vacuumEvery = 20

// world is a cluster of one region and a plain server. Further regions would change nothing that the leader's clients see.
type world struct {
	cluster        *cluster.Cluster
	plain, quorate *server               // in the database of the present try
	sides          map[string][2]*server // these two, by database
	tally          tally
}

type tally struct {
	tries, statements, errors, waits int
	allowed                          map[string]int
}

// start runs the shipped daemon, unless another one is named.
func start(t *testing.T, daemon string) *world {
	// Timers must not act: autovacuum would give the servers different plans, and so different predicate locks. The player resolves deadlocks.
	c := cluster.Start(t, cluster.Options{Regions: 1, Quorate: daemon, Postgres: map[string]string{"autovacuum": "off", "deadlock_timeout": "1h"}})
	plain := postgrestest.Start(t, map[string]string{"autovacuum": "off", "deadlock_timeout": "1h", "fsync": "off"})
	w := &world{cluster: c, sides: map[string][2]*server{}, tally: tally{allowed: map[string]int{}}}
	c.InFurther(furtherDatabase)
	for i, database := range []string{firstDatabase, furtherDatabase} {
		postgrestest.Exec(t, postgrestest.Connect(t, plain, "postgres"), "CREATE DATABASE "+database)
		in := c.In(database)
		w.sides[database] = [2]*server{
			{t: t, name: "PostgreSQL", database: database, dsn: plain.DSN(database), observer: postgrestest.Connect(t, plain, database)},
			{t: t, name: "Quorate", database: database, dsn: in.GatewayDSN(), observer: in.Connect(c.Leader())},
		}
		for _, s := range w.sides[database] {
			if i == 0 {
				s.exec(roles)
			}
			s.exec("GRANT CONNECT, CREATE, TEMPORARY ON DATABASE " + thisDatabase + " TO team")
		}
	}
	return w
}

// The tries play in the cluster's first database, or in a further one.
const firstDatabase, furtherDatabase = "app", "further"

// enter has the try of a seed play in the database that the seed chooses.
func (w *world) enter(seed uint64) {
	sides := w.sides[[]string{firstDatabase, furtherDatabase}[rand.New(rand.NewPCG(seed, 1)).IntN(2)]]
	w.plain, w.quorate = sides[0], sides[1]
}

// open prepares a try. It returns when the sidecar has sent the roles and the database's privileges, because until then
// schema changes send them, and serializable ones may fail for that.
func (w *world) open(t try) {
	w.plain.open(t)
	w.quorate.open(t)
	w.cluster.Eventually(hangsAfter, "the sidecar has sent the roles", func(ctx context.Context) error {
		return w.quorate.observer.QueryRow(ctx, "SELECT WHERE NOT EXISTS (SELECT FROM quorate.sent_by_clients)").Scan()
	})
}

// check plays the try of a seed, and returns its difference unless that is allowed.
func (w *world) check(seed uint64) *difference {
	w.enter(seed)
	p := &player{world: w, try: draw(seed)}
	returned := false
	defer func() {
		if !returned {
			w.plain.t.Logf("the test has ended during %s:\n%s", p.try, strings.Join(p.transcript, "\n"))
		}
	}()
	w.open(p.try)
	d := p.play()
	w.tally.tries++
	for _, s := range []*server{w.plain, w.quorate} {
		s.close(p.try)
	}
	if w.tally.tries%vacuumEvery == 0 {
		for _, sides := range w.sides {
			sides[0].exec("VACUUM ANALYZE")
			sides[1].exec("VACUUM ANALYZE")
		}
	}
	returned = true
	if d == nil || d.isDeadlockOnBoth() {
		return nil
	}
	if d.allowance() != "" {
		w.tally.allowed[d.allowance()]++
		return nil
	}
	return d
}

// TestParity checks the property. A failure prints its statements, and the command that repeats it.
func TestParity(t *testing.T) {
	w, begin := start(t, ""), *first
	if begin == 0 && *duration > 0 {
		begin = rand.Uint64N(1e9)
	}
	begin = max(begin, 1)
	seed, failures := begin, ""
	for end := time.Now().Add(*duration); time.Now().Before(end) || *duration == 0 && seed-begin < *seeds; seed++ {
		if d := w.check(seed); d != nil {
			t.Error(d.report())
			failures += fmt.Sprintf("\n%s: %s", d.try, d)
		}
	}
	t.Logf("seeds %d to %d: %d statements, of which %d failed and %d waited on both servers; allowed differences: %v%s",
		begin, seed-1, w.tally.statements, w.tally.errors, w.tally.waits, w.tally.allowed, failures)
	if w.tally.tries >= shortSeeds && (w.tally.waits == 0 || w.tally.errors > w.tally.statements/4) {
		t.Error("no statement has waited, or too many have failed: the tries show little")
	}
}
