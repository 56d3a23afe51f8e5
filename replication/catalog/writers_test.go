package catalog_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// Writers of a shard that the region goes on leading are spared, however short their
// transactions are, and before their first write too. Those that hold locks in the other
// shard are ended.
func TestNeighboursWriteOn(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int)", "CREATE TABLE shared (id int PRIMARY KEY)",
		"INSERT INTO eu.orders VALUES (1)", "INSERT INTO shared SELECT generate_series(1, 4)")
	place(t, own, eu)
	place(t, own, apart(eu))
	openGate(t, own, apart(eu), 1, 0)

	writing, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for id := range 4 {
		client := postgrestest.Connect(t, s, "postgres")
		clients.Go(func() {
			for writing.Err() == nil {
				err := pgx.BeginFunc(t.Context(), client, func(tx pgx.Tx) error {
					if _, err := tx.Exec(t.Context(), "SELECT FROM shared WHERE id = $1 FOR UPDATE", id+1); err != nil {
						return err
					}
					_, err := tx.Exec(t.Context(), "UPDATE shared SET id = id WHERE id = $1", id+1)
					return err
				})
				if err != nil {
					t.Errorf("a neighbour: %v", err)
					return
				}
			}
		})
	}
	for began := time.Now(); time.Since(began) < 2*time.Second; {
		if n, err := catalog.TerminateWriters(t.Context(), own, 1); n != 0 || err != nil {
			t.Fatalf("%d sessions were ended: %v", n, err)
		}
	}
	stop()
	clients.Wait()
	for _, sql := range []string{"INSERT INTO eu.orders VALUES (2)", "SELECT FROM eu.orders FOR UPDATE"} {
		one := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, one, "BEGIN", sql)
		if n, err := catalog.TerminateWriters(t.Context(), own, eu.Number); n != 0 || err != nil {
			t.Errorf("%s: %d sessions were ended where its shard stays: %v", sql, n, err)
		}
		if n, err := catalog.TerminateWriters(t.Context(), own, 1); n != 1 || err != nil {
			t.Errorf("%s: %d sessions were ended: %v", sql, n, err)
		}
	}
}
