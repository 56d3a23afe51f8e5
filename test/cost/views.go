package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
)

// A page view updates a counter beside a large value. Neither the leader nor a follower may write that value again.

const (
	viewedRows = 20
	views      = 400
	randomText = "(SELECT string_agg(left(md5(i || '.' || j), 7), ' ') FROM generate_series(1, %d) j)"
)

// viewedTables have an 8 kB text with a search vector, and a 96 kB text beside an identity column that is not the key.
var viewedTables = []struct{ name, columns, index string }{
	{"articles", "words tsvector GENERATED ALWAYS AS (to_tsvector('english', title || ' ' || body)) STORED", "USING gin (words)"},
	{"documents", "number bigint GENERATED ALWAYS AS IDENTITY", "(number)"},
}

// viewsWAL has the bytes of WAL for one view, by table and then by server.
type viewsWAL map[string][]float64

// countViews lets a client view rows, and reads the WAL of some servers. settle returns when these have what the client has written.
func countViews(ctx context.Context, client *pgx.Conn, servers []*pgx.Conn, settle func() error) (viewsWAL, error) {
	counted := make(viewsWAL)
	for n, table := range viewedTables {
		_, err := client.Exec(ctx, fmt.Sprintf(`CREATE TABLE %[1]s (id int PRIMARY KEY, title text, body text, views int, %[2]s) WITH (fillfactor = 30);
			CREATE INDEX ON %[1]s %[3]s; INSERT INTO %[1]s (id, title, body, views) SELECT i, 'title', %[4]s, 0 FROM generate_series(1, %[5]d) i`,
			table.name, table.columns, table.index, fmt.Sprintf(randomText, 1000+11_000*n), viewedRows))
		if err != nil {
			return nil, err
		}
		counted[table.name] = make([]float64, len(servers))
		for _, sign := range []float64{-1, 1} { // before the views, and after them
			for i := 0; i < views && sign > 0 && err == nil; i++ {
				_, err = client.Exec(ctx, "UPDATE "+table.name+" SET views = views + 1 WHERE id = $1", 1+i%viewedRows)
			}
			if err := errors.Join(err, settle()); err != nil {
				return nil, err
			}
			for i, server := range servers {
				var position float64
				if err := server.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn() - '0/0'").Scan(&position); err != nil {
					return nil, err
				}
				counted[table.name][i] += sign * position / views
			}
		}
	}
	return counted, nil
}

// countViews counts in the leader and in one follower.
func (c *cluster) countViews(ctx context.Context) (viewsWAL, error) {
	return countViews(ctx, c.client, []*pgx.Conn{c.regions[0].observer, c.regions[1].observer}, func() error {
		if _, err := c.client.Exec(ctx, insertRow); err != nil {
			return err
		}
		return c.awaitReplay(ctx)
	})
}

// reportViews counts the same in a database without Quorate, on the server of a stopped region, and reports the ratios.
func reportViews(ctx context.Context, dataDir string, ours viewsWAL, report *report) (err error) {
	s := postgres.Server{Dir: filepath.Dir(dataDir), Settings: map[string]string{"synchronous_standby_names": "", "default_transaction_read_only": "off", "autovacuum": "off"}}
	if s.BinDir, err = postgres.BinDir(); err != nil {
		return err
	}
	if s.Port, err = ports.Free(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Stop(context.WithoutCancel(ctx), syscall.SIGINT)) }()
	if _, err := s.Start(ctx); err != nil {
		return err
	}
	admin, err := pgx.Connect(ctx, s.DSN("postgres"))
	if err != nil {
		return err
	}
	defer admin.Close(ctx)
	if _, err := admin.Exec(ctx, "CREATE DATABASE viewed TEMPLATE template0"); err != nil {
		return err
	}
	client, err := pgx.Connect(ctx, s.DSN("viewed"))
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	plain, err := countViews(ctx, client, []*pgx.Conn{admin}, func() error { return nil })
	if err != nil {
		return err
	}
	for _, table := range viewedTables {
		for i, role := range []string{"leader", "follower"} {
			report.add(fmt.Sprintf("view_%s_%s_wal_factor", table.name, role), ours[table.name][i]/plain[table.name][0],
				fmt.Sprintf("%.0f bytes, %.0f on a plain server", ours[table.name][i], plain[table.name][0]))
		}
	}
	return nil
}
