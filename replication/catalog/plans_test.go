package catalog_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// planWatcher is a session that keeps the plans which its server makes.
type planWatcher struct {
	*pgx.Conn
	plans []string // each follows the function that has needed it
}

// watchPlans opens a session like another one, in a mode of pgx.
func watchPlans(t *testing.T, like *pgx.Conn, mode pgx.QueryExecMode) *planWatcher {
	t.Helper()
	w, cfg := &planWatcher{}, like.Config()
	cfg.DefaultQueryExecMode = mode
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Message == "plan:" {
			w.plans = append(w.plans, n.Where+": "+strings.Join(strings.Fields(n.Detail), " "))
		}
	}
	var err error
	if w.Conn, err = pgx.ConnectConfig(ctx(t), cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.Close(ctx(t)) })
	return w
}

// plansOf returns the plans that a step needs once it has run often enough for PostgreSQL to keep what it can.
func (w *planWatcher) plansOf(t *testing.T, step func(round int)) []string {
	t.Helper()
	const customPlans = 5
	for round := range customPlans + 2 {
		step(round)
	}
	postgrestest.Exec(t, w.Conn, "SET debug_print_plan = on; SET debug_pretty_print = off; SET client_min_messages = log")
	w.plans = nil
	step(customPlans + 2)
	plans := w.plans
	if query[int](t, w.Conn, "SELECT count(*) FROM pg_am"); len(w.plans) == len(plans) {
		t.Fatal("the server shows no plans")
	}
	return plans
}

func TestEndClientsPlansNothingWithoutClients(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"autovacuum": "off"}) // ANALYZE ends plans
	own := watchPlans(t, postgrestest.Connect(t, s, "postgres"), pgx.QueryExecModeCacheStatement)
	postgrestest.Exec(t, own.Conn, "CREATE DATABASE young")
	end := func(int) {
		if err := catalog.EndClients(ctx(t), own.Conn, "young"); err != nil {
			t.Fatal(err)
		}
	}
	if plans := own.plansOf(t, end); len(plans) > 0 {
		t.Errorf("%d statements were planned", len(plans))
	}
	client := postgrestest.Connect(t, s, "young")
	if end(0); client.Ping(ctx(t)) == nil {
		t.Error("a client is still connected")
	}
}
