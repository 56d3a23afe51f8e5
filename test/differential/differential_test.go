package differential

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"pgregory.net/rapid"

	"quorate/deploy/sandbox"
	"quorate/replication/pgversion"
	"quorate/test/cluster"
)

var (
	duration = flag.Duration("differential.duration", 0, "begin tries for so long, with other seeds each time (default: the same tries each time)")
	kills    = flag.Bool("differential.kills", false, "kill the leader now and then")
)

// sameTries is how many tries run where nobody asks for a duration.
const sameTries = 60

// appliedWithin is the time within which the followers must have applied the leader's
// commits.
const appliedWithin = 30 * time.Second

// TestDifferential checks the property. A failure prints its seed; go test
// ./test/differential -rapid.seed=N repeats it.
func TestDifferential(t *testing.T) {
	if *duration == 0 {
		for name, value := range map[string]string{"rapid.seed": "1", "rapid.checks": strconv.Itoa(sameTries)} {
			if f := flag.Lookup(name); f.Value.String() == f.DefValue {
				if err := f.Value.Set(value); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	w := &world{Cluster: cluster.Start(t, cluster.Options{Regions: 3, Backup: true}), t: t, seed: 1}
	if *duration > 0 {
		w.seed = uint64(time.Now().UnixNano())
	}
	w.Backup(true)
	servers = pgversion.Major(w.Connect(w.Leader()).PgConn().ParameterStatus("server_version"))
	t.Run("concurrent", w.concurrent)
	end := time.Now().Add(*duration)
	for first := true; first || time.Now().Before(end) && !t.Failed(); first = false {
		rapid.Check(t, func(rt *rapid.T) {
			if *duration > 0 && time.Now().After(end) && w.failing == 0 {
				return
			}
			w.try(rt, turns(rt))
		})
	}
	t.Logf("%d tries, %d statements of which PostgreSQL took %d and Quorate refused %d: %v", w.tries, w.statements, w.taken, w.refused(), w.refusals)
	if w.taken == 0 {
		t.Error("no statement was taken: nothing was tested")
	}
	if !t.Failed() {
		t.Run("restores", w.restores)
	}
}

// world is the cluster that all tries run on, one after the other.
type world struct {
	*cluster.Cluster
	t          *testing.T
	tries      int
	failing    int
	statements int
	taken      int
	refusals   map[string]int // by message

	seed    uint64 // of the sample
	sampled moment
}

func (w *world) refused() (n int) {
	for _, c := range w.refusals {
		n += c
	}
	return n
}

// reset brings the leader's database to where each try begins.
var reset = []string{
	"RESET ALL", "DROP SCHEMA IF EXISTS public, other CASCADE", "DROP MATERIALIZED VIEW IF EXISTS m1",
	`DO $$ DECLARE r text; BEGIN FOR r IN SELECT quote_ident(rolname) FROM pg_roles WHERE rolname LIKE 'dt%' LOOP
		EXECUTE 'DROP OWNED BY ' || r || ' CASCADE'; EXECUTE 'DROP ROLE ' || r; END LOOP; END $$`,
	"CREATE ROLE dt_app", "CREATE ROLE dt_reader", "CREATE SCHEMA public", "GRANT ALL ON SCHEMA public TO PUBLIC", "CREATE SCHEMA other AUTHORIZATION dt_app",
	"CREATE TYPE mood AS ENUM ('happy', 'sad')", "CREATE DOMAIN positive AS int CHECK (value > 0)",
	"CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$",
	"CREATE TYPE pair AS (x int, y text)", "CREATE DOMAIN token AS uuid DEFAULT gen_random_uuid()", "CREATE TABLE journal (n serial PRIMARY KEY, what text)", "GRANT ALL ON journal, journal_n_seq TO PUBLIC",
	"CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) VALUES (TG_OP); RETURN coalesce(NEW, OLD); END $$",
	"CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) SELECT count(*) FROM fresh; RETURN NULL; END $$",
	"CREATE FUNCTION told() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) SELECT command_tag || object_type FROM pg_event_trigger_ddl_commands(); END $$",
	"CREATE FUNCTION build(name text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('CREATE TABLE %s (id serial PRIMARY KEY, a int); INSERT INTO %1$s VALUES (1, 1)', name); END $$",
	"CREATE TABLE t1 (id serial PRIMARY KEY, a int, b text, c timestamptz DEFAULT now(), \"select\" numeric)", "INSERT INTO t1 (a, b) SELECT g, 'row ' || g FROM generate_series(1, 50) g",
	"CREATE TABLE t2 (id int PRIMARY KEY DEFAULT (random() * 1e9)::int, a money, b text[], e bytea, c jsonb)", "INSERT INTO t2 VALUES (1, 9.99, '{x,NULL}', '\\x00')",
	`CREATE TABLE "Mixed Case" (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "select" text, a varchar(20), e float8)`, "CREATE TABLE other.t1 (id serial PRIMARY KEY, a uuid, b text, c date) PARTITION BY RANGE (id)",
	"CREATE TABLE other.t2 PARTITION OF other.t1 FOR VALUES FROM (0) TO (1000)",
	`GRANT ALL ON t1, t2, "Mixed Case", other.t1 TO dt_app`,
}

func (w *world) try(rt *rapid.T, all []turn) {
	w.tries++
	leader := w.Leader()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	first := w.connect(ctx, leader)
	for _, sql := range reset {
		if _, err := first.Exec(ctx, sql); err != nil {
			w.t.Fatalf("set up: %s: %v", sql, err)
		}
	}
	sessions := []*pgx.Conn{first, w.connect(ctx, leader), w.connect(ctx, leader)}
	var told []string
	for i, turn := range all {
		if turn.sql == "" || strings.HasPrefix(turn.sql, "ALTER DEFAULT PRIVILEGES") && slices.ContainsFunc(sessions, inTransaction) {
			continue // what transactions make meanwhile may have other grants elsewhere, see docs/reference/replication.md
		}
		if *kills && i == len(all)/2 && w.tries%5 == 0 {
			w.KillNow(leader, sandbox.Both)
			break
		}
		conn := sessions[turn.session]
		if turn.limit > 0 {
			conn.PgConn().Exec(ctx, fmt.Sprintf("SET statement_timeout = %d", turn.limit)).Close()
		}
		told = append(told, fmt.Sprintf("%d: %s", turn.session, w.run(ctx, conn, turn.sql)))
		if turn.limit > 0 {
			conn.PgConn().Exec(ctx, "SET statement_timeout = '20s'").Close()
		}
	}
	for _, s := range sessions {
		s.Close(ctx)
	}
	if *kills {
		w.StartAgain(leader)
	}
	w.completeDetachment(ctx)
	if err := w.Differences(ctx, appliedWithin); err != nil {
		w.failing++
		rt.Fatalf("%v\n%s", err, strings.Join(told, "\n"))
	}
	w.sample(ctx)
}

// completeDetachment does what PostgreSQL asks for after DETACH PARTITION … CONCURRENTLY was
// interrupted: the other regions keep the partition until then.
func (w *world) completeDetachment(ctx context.Context) {
	conn := w.connect(ctx, w.Leader())
	defer conn.Close(ctx)
	var complete string
	err := conn.QueryRow(ctx, `SELECT format('ALTER TABLE %s DETACH PARTITION %s FINALIZE', inhparent::regclass, inhrelid::regclass) FROM pg_inherits WHERE inhdetachpending`).Scan(&complete)
	if err == nil {
		_, err = conn.Exec(ctx, complete)
	}
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		w.t.Fatalf("complete a detachment: %v", err)
	}
}

func inTransaction(conn *pgx.Conn) bool { return conn.PgConn().TxStatus() != 'I' }

func (w *world) connect(ctx context.Context, region string) *pgx.Conn {
	cfg, err := pgx.ParseConfig(w.DSN(region))
	if err != nil {
		w.t.Fatal(err)
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol // strings of several statements
	// Sessions take turns: one that waited for another's lock would wait for good.
	cfg.RuntimeParams["lock_timeout"] = "100ms"
	cfg.RuntimeParams["statement_timeout"] = "20s"
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	return conn
}

// run runs a statement and returns it with its result.
func (w *world) run(ctx context.Context, conn *pgx.Conn, sql string) string {
	w.statements++
	_, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil && conn.PgConn().TxStatus() == 'E' { // otherwise everything after it would fail
		if _, back := conn.PgConn().Exec(ctx, "ROLLBACK TO s").ReadAll(); back != nil {
			conn.PgConn().Exec(ctx, "ROLLBACK").Close()
		}
	}
	var pg *pgconn.PgError
	switch {
	case err == nil:
		w.taken++
		return sql
	case errors.As(err, &pg) && strings.Contains(pg.Message, "cannot replicate"):
		if w.refusals == nil {
			w.refusals = map[string]int{}
		}
		w.refusals[pg.Message]++
	}
	return sql + "  -- " + err.Error()
}
