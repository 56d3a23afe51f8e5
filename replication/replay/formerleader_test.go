package replay

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// A leader that fails before it has sent what commands did to its indexes has the log's indexes when it follows again.
func TestUnsentIndexStatesAreUndone(t *testing.T) {
	x := newSite(t)
	leader := &migration{pair: x.pair, s: x.s, client: x.client, other: x.old}
	former := &migration{pair: x.pair, client: postgrestest.Connect(t, x.server, x.destDB), other: postgrestest.Connect(t, x.server, x.destDB)}
	const indexes = `SELECT string_agg(format('%s %s', pg_get_indexdef(indexrelid), indisvalid), E'\n' ORDER BY indexrelid::regclass::text)
		FROM pg_index WHERE indrelid = 'u'::regclass`
	// None of these commands puts anything into the log by itself.
	commands := []struct{ sql, obstacle string }{
		{"REINDEX INDEX CONCURRENTLY %s", aWriter}, {"REINDEX INDEX CONCURRENTLY %s", aReader}, {"REINDEX INDEX CONCURRENTLY %s", aSnapshot},
		{"DROP INDEX CONCURRENTLY %s", aReader}, {"REINDEX INDEX %s", aSnapshot}, {"VACUUM FULL u -- and %s", aSnapshot},
	}
	r := rand.New(rand.NewPCG(*unfinishedSeed, 1))
	differed := 0
	for round := range *unfinishedSteps / 5 {
		leader.run("DROP TABLE IF EXISTS u; CREATE TABLE u (id int PRIMARY KEY, a int, b int); CREATE INDEX plain ON u (a); CREATE UNIQUE INDEX once ON u (b)",
			"INSERT INTO u VALUES (1, 1, 1)")
		leader.timesOut("CREATE INDEX CONCURRENTLY failed ON u (a, b)", aWriter, "u")
		leader.settle("a failed build")

		ballot := int64(3 + 2*round)
		if err := catalog.OpenFence(t.Context(), x.target, catalog.DefaultShard, ballot, 2); err != nil {
			t.Fatal(err)
		}
		for range 1 + r.IntN(3) {
			c := commands[r.IntN(len(commands))]
			sql := fmt.Sprintf(c.sql, []string{"plain", "once", "failed", "u_pkey"}[r.IntN(4)])
			t.Log(round, sql, c.obstacle, former.interrupt(sql, c.obstacle, "u"))
		}
		postgrestest.Exec(t, x.target, fmt.Sprintf("SELECT quorate.close_fence('main', %d, 1)", ballot+1))
		want := one[string](t, x.source, indexes)
		if one[string](t, x.target, indexes) != want {
			differed++
		}

		if err := x.s.EndBuilds(t.Context(), "a new term has begun"); err != nil {
			t.Fatal(err)
		}
		x.do("INSERT INTO u VALUES (2, 2, 2)")
		x.catchUp()
		x.await(x.target, "NOT EXISTS (SELECT FROM quorate.hidden_indexes('{}'))")
		if got := one[string](t, x.target, indexes); got != want {
			t.Fatalf("round %d: the former leader has\n%s\nwant\n%s", round, got, want)
		}
		postgrestest.Exec(t, x.target, "BEGIN", "SET LOCAL enable_seqscan = off")
		if id := one[int](t, x.target, "SELECT id FROM u WHERE b = 2"); id != 2 {
			t.Fatalf("round %d: the index finds row %d", round, id)
		}
		postgrestest.Exec(t, x.target, "COMMIT")
	}
	if differed == 0 {
		t.Error("no round has left anything to undo")
	}
}
