package snapshot

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// writable is a source whose database has clients.
type writable struct{ Source }

func (w writable) Open(ctx context.Context) (*Exported, error) {
	e, err := w.Source.Open(ctx)
	if err == nil {
		e.Writable = true
	}
	return e, err
}

// Clients change every table between the schema and the rows of each image. The first image is void,
// and the second one makes them wait.
func TestUpkeepByClients(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, conn, "CREATE ROLE janitor", "CREATE TABLE events (hour int) PARTITION BY LIST (hour)",
		"CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1)", "CREATE TABLE events_2 PARTITION OF events FOR VALUES IN (2)", "INSERT INTO events VALUES (1), (2)",
		"CREATE TABLE queue AS SELECT 1 AS job", "CREATE TABLE wide AS SELECT generate_series(1, 5000) AS n", "ALTER TABLE wide OWNER TO janitor",
		"CREATE MATERIALIZED VIEW totals AS SELECT random() AS n", "ALTER MATERIALIZED VIEW totals OWNER TO janitor")
	rounds := [][]string{
		{"DROP TABLE events_1"},
		{"DROP TABLE events_2", "TRUNCATE queue", "ALTER TABLE wide ALTER n TYPE bigint", "REFRESH MATERIALIZED VIEW totals"},
	}
	address := serve(t, writable{&exporter{connString: src.DSN(db)}}, 32<<10)
	done, attempts := make(chan error, 5), 0
	var dest string
	var want map[string]string
	reader := postgrestest.Connect(t, src, db)
	err := Retry(func() error {
		if attempts++; attempts > len(rounds) {
			t.Fatal("the protected image was voided")
		}
		want, dest = hashes(t, reader), newWritable(t, dst, "d")
		cfg := loadConfig(t, address, dst.DSN(dest))
		var clients []*pgx.Conn
		for range rounds[attempts-1] {
			clients = append(clients, postgrestest.Connect(t, src, db))
		}
		cfg.Omit = func(ctx context.Context, _ *pgx.Conn) (_ map[string]bool, err error) {
			for i, sql := range rounds[attempts-1] {
				go func() {
					_, err := clients[i].Exec(t.Context(), sql)
					done <- err
				}()
			}
			if attempts == 1 {
				return nil, <-done
			}
			for waiting := 0; err == nil && waiting < len(clients) && len(done) == 0; time.Sleep(10 * time.Millisecond) {
				err = conn.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'").Scan(&waiting)
			}
			return nil, err
		}
		_, err := Load(t.Context(), cfg)
		return err
	})
	if err != nil || attempts != 2 {
		t.Fatalf("attempt %d: %v", attempts, err)
	}
	compare(t, want, hashes(t, postgrestest.Connect(t, dst, dest)))
	for range rounds[1] {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// Replay is held from before the snapshot, for a repair and for the one image after a voided one.
func TestWhenReplayIsHeld(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	replay := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, replay, "CREATE TABLE queue AS SELECT 1 AS job")
	var holds atomic.Int32
	opened := make(chan bool, 4) // whether replay was held
	source := &exporter{connString: src.DSN(db), opened: func(*pgx.Conn) {
		held := holds.Load() > 0
		if !held {
			postgrestest.Exec(t, replay, "TRUNCATE queue")
		}
		opened <- held
	}}
	released := make(chan struct{}, 2)
	address := serveWith(t, ServerConfig{Source: source, HoldSchemaChanges: func() func() {
		holds.Add(1)
		return func() {
			holds.Add(-1)
			released <- struct{}{}
		}
	}})
	for i, protected := range []bool{false, true, false} {
		_, err := Load(t.Context(), loadConfig(t, address, dst.DSN(newWritable(t, dst, "d"))))
		if held := <-opened; held != protected || (err == nil) != protected {
			t.Fatalf("image %d: replay held: %v, error %v", i+1, held, err)
		}
		if protected {
			<-released
		}
	}
	cfg := loadConfig(t, address, "")
	rows, err := OpenRows(t.Context(), cfg.Client, cfg.ClusterID)
	if err != nil || !<-opened {
		t.Fatalf("replay was not held for a repair: %v", err)
	}
	rows.Close()
	<-released
}
