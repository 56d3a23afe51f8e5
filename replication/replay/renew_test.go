package replay

import (
	"context"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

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
