package xid

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func take(t *testing.T, conn *pgx.Conn) (id uint64) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::bigint").Scan(&id); err != nil {
		t.Fatal(err)
	}
	return id
}

func advanceTo(t *testing.T, conn *pgx.Conn, goal uint64) {
	t.Helper()
	for next := uint64(0); next < goal; {
		var err error
		if next, err = Advance(t.Context(), conn, goal, 0); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCounter(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"autovacuum": "off"})
	conn := postgrestest.Connect(t, server, "postgres")

	t.Run("running transactions count, and reading takes no id", func(t *testing.T) {
		other := postgrestest.Connect(t, server, "postgres")
		postgrestest.Exec(t, other, "BEGIN")
		running := take(t, other)
		for range 2 {
			if next, err := Next(t.Context(), conn); err != nil || next != running+1 {
				t.Errorf("next id %d, %v while %d runs", next, err, running)
			}
		}
	})

	t.Run("it stops exactly at the goal", func(t *testing.T) {
		postgrestest.Exec(t, conn, "SET default_transaction_read_only = on")
		defer postgrestest.Exec(t, conn, "RESET default_transaction_read_only")
		for _, distance := range []uint64{0, 1, 2, fewMax, fewMax + 1, StepMax, StepMax + 1} {
			goal := take(t, conn) + 1 + distance
			advanceTo(t, conn, goal)
			if id := take(t, conn); id != goal {
				t.Errorf("id %d after advancing by %d to %d", id, distance, goal)
			}
		}
	})

	t.Run("it rolls back only where a crash may have lost ids", func(t *testing.T) {
		lostBelow, err := LostBelow(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range []struct{ distance, committed uint64 }{{3, 0}, {StepMax, 0}, {3, 3}, {StepMax, 1}, {StepMax, 1}, {StepMax, 1}, {StepMax, 1}, {100, 100}} {
			first := take(t, conn) + 1
			next, err := Advance(t.Context(), conn, first+step.distance, lostBelow)
			var committed uint64
			if err == nil {
				err = conn.QueryRow(t.Context(), "SELECT count(*) FROM generate_series($1::int8, $2) id WHERE pg_xact_status(id::text::xid8) = 'committed'", first, next-1).Scan(&committed)
			}
			if err != nil || committed != step.committed {
				t.Errorf("%+v: %d ids have committed, %v", step, committed, err)
			}
		}
	})

	t.Run("it pauses before wraparound", func(t *testing.T) {
		postgrestest.Exec(t, conn, "CREATE DATABASE neglected",
			"UPDATE pg_database SET datfrozenxid = '3000000000' WHERE datname = 'neglected'")
		before := take(t, conn)
		_, err := Advance(t.Context(), conn, before+100, 0)
		if old, ok := errors.AsType[*AgeError](err); !ok || old.Database != "neglected" {
			t.Errorf("got %v, want an AgeError", err)
		}
		if id := take(t, conn); id != before+1 {
			t.Errorf("used up %d ids", id-before-1)
		}
	})
}

// pg_resetwal moves the server to the end of an epoch.
func TestAcrossAnEpoch(t *testing.T) {
	const start = 6<<32 - 1<<15
	server := postgrestest.Start(t, map[string]string{"autovacuum": "off"})
	ctx := t.Context()
	conn := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, conn, "ALTER DATABASE template0 ALLOW_CONNECTIONS true")
	for _, name := range []string{"template0", "template1", "postgres"} {
		postgrestest.Exec(t, postgrestest.Connect(t, server, name), "VACUUM FREEZE")
	}
	if err := server.Stop(ctx, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	id := fmt.Sprint(start % (1 << 32))
	if err := server.Run(ctx, "pg_resetwal", "-e", fmt.Sprint(start>>32), "-x", id, "-u", id, server.DataDir()); err != nil {
		t.Fatal(err)
	}
	segment := filepath.Join(server.DataDir(), "pg_xact", "0FFF")
	owner, err := os.Stat(server.DataDir())
	if err == nil {
		err = errors.Join(os.WriteFile(segment, make([]byte, 256<<10), 0o600), os.Chown(segment, int(owner.Sys().(*syscall.Stat_t).Uid), -1))
	}
	if err == nil {
		_, err = server.Start(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	conn = postgrestest.Connect(t, server, "postgres")
	for _, goal := range []uint64{6<<32 - 1, 6<<32 + 1, 6<<32 + 100} { // the first three ids of an epoch do not exist
		advanceTo(t, conn, goal)
		next, err := Next(ctx, conn)
		if id := take(t, conn); err != nil || next != id || id < goal || id > goal+3 {
			t.Errorf("id %d, announced as %d, %v after advancing to %d", id, next, err, goal)
		}
	}
}
