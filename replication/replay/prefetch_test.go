package replay

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/prefetch"
	"quorate/test/eventually"
)

// Errors of a prefetch go unnoticed, so the server's statistics have to show which indexes its queries search.
func TestPrefetchFindsThePages(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TABLE "a ""t""" (note text, id int, mood mood, "e mail" varchar(20), PRIMARY KEY (mood, id));
		CREATE UNIQUE INDEX mail ON "a ""t""" ("e mail"); CREATE INDEX newest ON "a ""t""" (id DESC); CREATE INDEX computed ON "a ""t""" (lower(note))`)
	p.do(`INSERT INTO "a ""t""" SELECT 'n', g, 'sad', g FROM generate_series(1, 3) g`)
	s := p.connect()
	p.apply(s, p.transactions())
	table := s.plans.last
	values := []string{"{x,y}", "{1,2}", "{sad,sad}", "{1,other}"}
	for _, tc := range []struct {
		run  run
		want string // the searches of the primary key, mail and newest
	}{
		{run{op: entry.Insert}, "2 2 2"},
		{run{op: entry.Delete}, "2 0 0"},
		{run{op: entry.Update}, "3 1 1"}, // only the second row gets another address
		{run{op: entry.Update, set: []int{0}}, "2 0 0"},
	} {
		tc.run.plan = table
		sql, needed := table.pagesQuery(tc.run.op, tc.run.columns())
		var params [][]byte
		for _, k := range needed {
			params = append(params, []byte(values[k]))
		}
		conn := postgrestest.Connect(t, p.server, p.destDB)
		postgrestest.Exec(t, conn, "BEGIN", planningOff()+"SET "+sortOff+"; SET jit = off; SET search_path = public")
		if _, err := conn.PgConn().ExecParams(t.Context(), withNumbers(sql), params, nil, nil, nil).Close(); err != nil {
			t.Fatalf("%s: %v", withNumbers(sql), err)
		}
		if got := one[string](t, conn, `SELECT string_agg(pg_stat_get_xact_numscans(x)::text, ' ') FROM unnest(ARRAY['"a ""t""_pkey"', 'mail', 'newest']::regclass[]) x`); got != tc.want {
			t.Errorf("the indexes are searched %s times, want %s, by %s", got, tc.want, withNumbers(sql))
		}
	}
}

// While replay waits for the first row of a run, another session reads the others: for a batch, for pieces and for a restore.
func TestPrefetchOvertakesReplay(t *testing.T) {
	p := newPair(t)
	for _, way := range []string{"batch", "pieces", "restore"} {
		p.both(fmt.Sprintf("CREATE TABLE %s (id int PRIMARY KEY, n int); INSERT INTO %[1]s SELECT g, 0 FROM generate_series(1, 100) g", way))
		cfg := p.config()
		cfg.LockTimeout, cfg.MaxReaderDelay, cfg.PrefetchAlways = time.Hour, time.Hour, way == "restore"
		s, err := Connect(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		p.do("UPDATE " + way + " SET n = n + 1")
		batch, holder := p.transactions(), postgrestest.Connect(t, p.server, p.destDB)
		postgrestest.Exec(t, holder, "BEGIN", "SELECT FROM "+way+" WHERE id = 1 FOR UPDATE")
		switch body := batch[0].Payload.Body; way {
		case "batch":
			s.prefetcher.Suspect()
		case "pieces":
			batch[0] = inFragments(batch[0], pieceBytes)
			batch[0].Begun = s.RunAhead(t.Context(), func() bool { return true })
			batch[0].Begun.session.prefetcher.Suspect()
			batch[0].Begun.Add(func() ([]byte, error) { return body, nil })
		}
		applied := make(chan error, 1)
		go func() { applied <- s.Apply(t.Context(), batch) }()
		// The other two sessions report no statistics while their transactions are open.
		eventually.True(t, time.Minute, way+": most rows to be read ahead", func() bool {
			return one[int](t, p.target, "SELECT idx_tup_fetch FROM pg_stat_user_tables WHERE relname = $1", way) > 50
		})
		postgrestest.Exec(t, holder, "ROLLBACK")
		if err := <-applied; err != nil {
			t.Fatal(err)
		}
		s.Close()
		p.same(way)
	}
}

// The planner calls the functions in an index, and after a command a name may mean another table in other sessions.
func TestPrefetchKeepsOff(t *testing.T) {
	const rows = "INSERT INTO t SELECT generate_series(1, 100)"
	p := newPair(t)
	p.both("CREATE TABLE t (id int PRIMARY KEY)")
	for _, tc := range []struct {
		name, sql       string
		slow, ownersOwn bool
		reads           bool
	}{
		{name: "a slow disk", sql: rows, slow: true, reads: true},
		{name: "data in memory", sql: rows},
		{name: "a table with its owner's functions", sql: rows, slow: true, ownersOwn: true},
		{name: "rows after a command", sql: "SELECT pg_logical_emit_message(true, 'quorate.ddl', 'SELECT'); " + rows, slow: true},
	} {
		s := p.connect()
		p.do("DELETE FROM t; INSERT INTO t VALUES (0)")
		p.apply(s, p.transactions())
		var connected atomic.Bool
		s.prefetcher = prefetch.NewReader(func(context.Context, map[string]string) (*pgx.Conn, error) {
			connected.Store(true)
			return nil, fmt.Errorf("%s needs no session", t.Name())
		})
		if tc.slow {
			s.prefetcher.Suspect()
		}
		if tc.ownersOwn { // a stand-in for quorate.confine, which this database lacks
			s.plans.last.target.owner = 10
			postgrestest.Exec(t, p.target, `CREATE SCHEMA quorate; CREATE FUNCTION quorate.end_confinement() RETURNS void LANGUAGE sql AS '';
				CREATE FUNCTION quorate.confine(oid, text, text, int8) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $3; END'`)
		}
		p.do(tc.sql)
		p.apply(s, p.transactions())
		if s.Close(); connected.Load() != tc.reads {
			t.Errorf("%s: read ahead is %v", tc.name, !tc.reads)
		}
		p.same("t")
	}
}
