package replay

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/skip"
)

// shards are sessions that share connections. The table of each is named like it.
type shards struct {
	*pair
	shared []*Shared
}

func newShards(t *testing.T, p *pair, connections int) *shards {
	t.Helper()
	if err := catalog.Install(t.Context(), p.target, catalog.Options{ClusterID: "c1", Region: "r2", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	if err := catalog.OpenFence(t.Context(), p.target, catalog.DefaultShard, 1, 1); err != nil { // the tests write there, too
		t.Fatal(err)
	}
	s := &shards{pair: p}
	for i := range connections {
		cfg := p.config()
		cfg.Origin += fmt.Sprintf("_shared%d", i)
		cfg.LockTimeout = 100 * time.Millisecond
		c, err := NewShared(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		s.shared = append(s.shared, c)
	}
	return s
}

func (s *shards) open(number int) *Session {
	s.t.Helper()
	cfg := s.config()
	cfg.Origin, cfg.Shard, cfg.Shared = fmt.Sprintf("%s_%d", s.origin, number), fmt.Sprintf("s%d", number), s.shared[number%len(s.shared)]
	session, err := Connect(s.t.Context(), cfg)
	if err != nil {
		s.t.Fatalf("shard %d: %v", number, err)
	}
	return session
}

// write makes a transaction in the table of a shard, for a slot of its log.
func (s *shards) write(number int, slot uint64) []Transaction {
	s.t.Helper()
	s.do(fmt.Sprintf("INSERT INTO s%d VALUES (%d)", number, slot))
	txs := s.transactions()
	txs[0].Slot = slot
	return txs
}

func (s *shards) tables(count int) {
	s.t.Helper()
	for n := range count {
		s.both(fmt.Sprintf("CREATE TABLE s%d (id int PRIMARY KEY)", n))
	}
}

// more_shards_than_origins: the server has three origins, and two connections replay
// twelve shards.
func TestMoreShardsThanOrigins(t *testing.T) {
	p := newPairIn(t, postgrestest.Start(t, map[string]string{"max_replication_slots": "3"}))
	const count = 12
	s := newShards(t, p, 2)
	s.tables(count)
	for life := range 2 {
		var group errgroup.Group
		for n := range count {
			session := s.open(n)
			defer session.Close()
			if at := session.Progress(); at != uint64(life*(n+2)) {
				t.Fatalf("shard %d begins at slot %d", n, at)
			}
			first, second := s.write(n, uint64(life*(n+2)+1)), s.write(n, uint64((life+1)*(n+2)))
			group.Go(func() error {
				return errors.Join(session.Apply(t.Context(), first), session.Apply(t.Context(), second))
			})
		}
		if err := group.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	for n := range count {
		s.same(fmt.Sprintf("s%d", n))
	}
	if origins := one[int](t, p.target, "SELECT count(*)::int FROM pg_replication_origin"); origins != 2 {
		t.Errorf("%d origins, want 2", origins)
	}
	if local := one[int](t, p.target, "SELECT count(*)::int FROM quorate.position WHERE slot < 4"); local != 0 {
		t.Errorf("%d positions stand still", local)
	}
}

// A position that an earlier version kept in an origin is taken over once, and nothing is
// applied twice or left out.
func TestPositionTakenOver(t *testing.T) {
	s := newShards(t, newPair(t), 1)
	s.tables(2)
	cfg := s.config()
	cfg.Origin = s.origin + "_1"
	former, err := Connect(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer former.Close()
	s.apply(former, s.write(1, 5))

	// The earlier process is gone, but not its session, which still holds the origin.
	session := s.open(1)
	if at := session.Progress(); at != 5 {
		t.Fatalf("begins at slot %d, want 5", at)
	}
	if err := former.Apply(t.Context(), []Transaction{{Slot: 6}}); err == nil {
		t.Error("the earlier session still applies entries")
	}
	s.apply(session, s.write(1, 6))
	session.Close()

	// A crash before the origin was dropped leaves both.
	postgrestest.Exec(t, s.target, "SET quorate.sidecar = on", fmt.Sprintf("SELECT pg_replication_origin_create('%s')", cfg.Origin), fmt.Sprintf("SELECT pg_replication_origin_advance('%s', '0/5')", cfg.Origin))
	session = s.open(1)
	if at := session.Progress(); at != 6 {
		t.Fatalf("begins at slot %d, want 6", at)
	}
	if left := one[int](t, s.target, "SELECT count(*)::int FROM pg_replication_origin WHERE roname = $1", cfg.Origin); left != 0 {
		t.Error("the origin is still there")
	}
	s.apply(session, s.write(1, 7))
	s.same("s1")
}

// A shard whose table is locked, or whose database differs from the log, does not stop the
// others that share its connection.
func TestSharedConnectionGoesOn(t *testing.T) {
	skip.Unless(t, skip.Quick)
	s := newShards(t, newPair(t), 1)
	s.tables(3)
	blocked, refused, free := s.open(0), s.open(1), s.open(2)
	blocked.cfg.MaxReaderDelay = time.Hour // The lock lasts until the test ends it.
	for n, session := range []*Session{blocked, refused, free} {
		s.apply(session, s.write(n, 1))
	}

	client, err := pgx.Connect(t.Context(), s.server.DSN(s.destDB))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(context.Background())
	postgrestest.Exec(t, client, "BEGIN", "LOCK TABLE s0")
	waits := s.write(0, 2)
	applied := make(chan error, 1)
	go func() { applied <- blocked.Apply(t.Context(), waits) }()

	postgrestest.Exec(t, s.target, "INSERT INTO s1 VALUES (2)")
	bad := s.write(1, 2)
	var conflict *ConflictError
	if err := refused.Apply(t.Context(), bad); !errors.As(err, &conflict) {
		t.Fatalf("error is %v", err)
	}
	if err := refused.Apply(t.Context(), bad); !errors.Is(err, ErrClosed) {
		t.Errorf("a session continues after an error: %v", err)
	}
	soon, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for slot := range uint64(10) {
		if err := free.Apply(soon, s.write(2, slot+2)); err != nil {
			t.Fatalf("beside a shard that is blocked: %v", err)
		}
	}
	select {
	case err := <-applied:
		t.Fatalf("the blocked batch ended: %v", err)
	default:
	}
	postgrestest.Exec(t, client, "ROLLBACK")
	if err := <-applied; err != nil {
		t.Fatal(err)
	}

	postgrestest.Exec(t, s.target, "DELETE FROM s1 WHERE id = 2")
	if err := refused.Reopen(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.apply(refused, bad)
	s.same("s0", "s1", "s2")
}

// While a shard builds an index, those that share its connection go on.
func TestIndexAside(t *testing.T) {
	s := newShards(t, newPair(t), 1)
	s.tables(3)
	cfg := s.config()
	cfg.Origin += "_aside"
	aside, err := NewShared(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(aside.Close)
	building, built := make(chan struct{}), make(chan struct{})
	open := func(number int) *Session {
		cfg := s.config()
		cfg.Origin, cfg.Shard, cfg.Shared, cfg.Aside = fmt.Sprintf("%s_%d", s.origin, number), fmt.Sprintf("s%d", number), s.shared[0], aside
		run := cfg.DDL
		cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			if number == 0 {
				close(building)
				<-built
			}
			return run(ctx, conn, content)
		}
		session, err := Connect(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(session.Close)
		return session
	}
	index := func(number int, slot uint64) []Transaction {
		s.do(fmt.Sprintf("SELECT pg_logical_emit_message(true, 'quorate.ddl', 'CREATE INDEX ON public.s%d (id)')", number))
		txs := s.transactions()
		txs[0].Slot = slot
		return txs
	}
	long, quick, other := open(0), open(1), open(2)
	end := sync.OnceFunc(func() { close(built) })
	t.Cleanup(end)
	s.apply(long, s.write(0, 1))
	applied := make(chan error, 1)
	batch := index(0, 2)
	go func() { applied <- long.Apply(t.Context(), batch) }()
	<-building
	soon, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := quick.Apply(soon, s.write(1, 1)); err != nil {
		t.Fatalf("beside a shard that builds an index: %v", err)
	}
	s.apply(other, index(2, 1)) // the other connection is in use, so it has to share
	s.apply(quick, s.write(1, 2))
	end()
	if err := <-applied; err != nil {
		t.Fatal(err)
	}
	if flushed, err := long.Flushed(t.Context()); err != nil || flushed != 2 {
		t.Errorf("flushed %d, %v", flushed, err)
	}
	s.apply(long, s.write(0, 3))
	s.same("s0", "s1")
	if indexes := one[int](t, s.target, "SELECT count(*)::int FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid AND c.relname ~ '^s[0-9]$'"); indexes != 5 {
		t.Errorf("%d indexes, want 5", indexes)
	}
}

// Two sessions for the same shard cannot both apply its log.
func TestPositionMovedByAnother(t *testing.T) {
	s := newShards(t, newPair(t), 1)
	s.tables(1)
	one, other := s.open(0), s.open(0)
	batch := s.write(0, 1)
	s.apply(one, batch)
	postgrestest.Exec(t, s.target, "TRUNCATE s0") // else the row would be refused
	if err := other.Apply(t.Context(), batch); err == nil || !strings.Contains(err.Error(), "another session has moved it") {
		t.Fatalf("error is %v", err)
	}
	if rows := contents(t, s.target, "s0"); len(rows) != 0 {
		t.Errorf("rows were applied twice: %v", rows)
	}
	if flushed, err := one.Flushed(t.Context()); err != nil || flushed != 1 {
		t.Errorf("flushed %d, %v", flushed, err)
	}
}

var (
	rounds = flag.Int("replay.rounds", 7, "rounds of 16 tables in TestSchemaChangesDoNotPileUp")
	many   = flag.Int("replay.tables", 1000, "tables in BenchmarkSchemaChangesAfterManyTables")
	keep   = flag.Bool("replay.keep", false, "keep the tables in TestSchemaChangesDoNotPileUp")
)

// TestSchemaChangesDoNotPileUp: the backend of replay keeps compiled functions for a bounded
// number of tables, however many have come and gone. Each would slow every schema change.
func TestSchemaChangesDoNotPileUp(t *testing.T) {
	for _, shared := range []bool{false, true} {
		t.Run(fmt.Sprint("shared=", shared), func(t *testing.T) {
			p, s := installed(t)
			s.Close()
			var functions, size int64
			measure := false
			cfg := p.config()
			cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
				if measure {
					measure = false
					const query = "SELECT count(*) FILTER (WHERE name = 'PL/pgSQL function' AND ident LIKE '%fence()'), sum(total_bytes)::bigint FROM pg_backend_memory_contexts"
					if err := conn.QueryRow(ctx, query).Scan(&functions, &size); err != nil {
						return err
					}
				}
				return catalog.ReplayDDL(ctx, conn, content)
			}
			var err error
			if shared {
				if cfg.Shared, err = NewShared(cfg); err != nil {
					t.Fatal(err)
				}
				defer cfg.Shared.Close()
				cfg.Origin += "_position"
			}
			if s, err = Connect(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			var most int64
			for round := range *rounds {
				for i := range 16 {
					sql := "CREATE TABLE t%[1]d (id int PRIMARY KEY); INSERT INTO t%[1]d VALUES (1)"
					if !*keep {
						sql += "; DROP TABLE t%[1]d"
					}
					p.do(fmt.Sprintf(sql, 16*round+i))
				}
				batch := p.transactions()
				began := time.Now()
				measure = true
				p.apply(s, batch)
				t.Logf("after %d tables: %d compiled fences, %d kB, %v", 16*round, functions, size>>10, time.Since(began))
				most = max(most, functions)
			}
			if most == 0 || most > tablesMax {
				t.Errorf("the backend kept up to %d compiled fences, want 1 to %d", most, tablesMax)
			}
		})
	}
}

// BenchmarkSchemaChangesAfterManyTables reports the processor time that replay's backends need for
// a table that is created, written and dropped, after others that replay has written have stayed.
func BenchmarkSchemaChangesAfterManyTables(b *testing.B) {
	p, s := installed(b)
	s.Close()
	used := make(map[uint32]time.Duration) // by backend
	cfg := p.config()
	cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if err := catalog.ReplayDDL(ctx, conn, content); err != nil {
			return err
		}
		pid := conn.PgConn().PID()
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		var ran time.Duration
		if err == nil {
			_, err = fmt.Sscan(string(stat), &ran)
		}
		used[pid] = ran
		return err
	}
	s, err := Connect(b.Context(), cfg)
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	total := func() (sum time.Duration) {
		for _, ran := range used {
			sum += ran
		}
		return sum
	}
	const step, measured = 10, 200
	kept := 0
	for _, tables := range []int{10, *many} {
		for ; kept < tables; kept += step {
			p.do(fmt.Sprintf("DO $$ BEGIN FOR i IN %d..%d LOOP EXECUTE format('CREATE TABLE k%%s (id int)', i); EXECUTE format('INSERT INTO k%%s VALUES (1)', i); END LOOP; END $$", kept+1, kept+step))
			if kept%100 == 0 {
				p.apply(s, p.transactions())
			}
		}
		p.apply(s, p.transactions())
		before := total()
		for range measured / step {
			for range step {
				p.do("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); DROP TABLE t")
			}
			p.apply(s, p.transactions())
		}
		each := (total() - before).Seconds() * 1000 / measured
		b.ReportMetric(each, fmt.Sprintf("cpu-ms/after-%d", tables))
		b.Logf("after %d tables: %.1f ms", tables, each)
	}
}
