package replay

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/statistics"
	"quorate/test/eventually"
)

// The leader's ANALYZE gives the follower the statistics that autovacuum never gathers, of the rows
// that its transaction committed. One that takes long gives way to replay, and is repeated.
func TestAnalyzeArrives(t *testing.T) {
	p, s := sameServer(t)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	worker := statistics.Worker{Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, p.server.DSN(p.destDB)) }}
	go func() { ended <- worker.Run(ctx) }()
	defer func() { stop(); <-ended }()
	send := func() int {
		t.Helper()
		if err := statistics.Send(ctx, p.capture, 0); err != nil {
			t.Fatal(err)
		}
		batch := p.transactions()
		if len(batch) > 0 {
			p.apply(s, batch)
		}
		return len(batch)
	}
	await := func(condition string) {
		t.Helper()
		eventually.True(t, time.Minute, "on the follower, "+condition, func() bool { return one[bool](t, p.target, "SELECT "+condition) })
	}
	p.carried(s, `CREATE TABLE "Parts" (id int, name text) PARTITION BY HASH (id)`, `CREATE TABLE part PARTITION OF "Parts" FOR VALUES WITH (MODULUS 1, REMAINDER 0) WITH (autovacuum_enabled = off)`,
		"CREATE FUNCTION gated(t text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN lower(t); END'", "CREATE INDEX lowered ON part (gated(name))")
	p.do("BEGIN", `INSERT INTO "Parts" SELECT n, 'N' || n % 5 FROM generate_series(1, 500) n`, `ANALYZE "Parts"`)
	if send() > 0 {
		t.Error("the tables were sent before their rows")
	}
	p.do("COMMIT")
	p.apply(s, p.transactions())

	postgrestest.Exec(t, p.target, "SELECT pg_advisory_lock(7)")
	send()
	await("EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted)")
	p.do(`ALTER TABLE "Parts" ADD more int`)
	p.apply(s, p.transactions())
	postgrestest.Exec(t, p.target, "SELECT pg_advisory_unlock(7)")
	await("(SELECT count(*) = 3 FROM pg_stats WHERE n_distinct = 5 AND tablename IN ('Parts', 'part', 'lowered')) AND NOT EXISTS (TABLE quorate.analyze_queue)")
	if send() > 0 {
		t.Error("the tables were sent again")
	}
}
