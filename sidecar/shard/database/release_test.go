package database

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/monitor"
)

func TestReleaseEndsWithTheConnection(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	server, err := pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: "dbname=app host=" + t.TempDir()}, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	synctest.Test(t, func(t *testing.T) {
		s := NewSet(Config{Monitor: new(monitor.Monitor), Server: server, Logger: log, DataDir: t.TempDir()})
		s.noteRecord(catalog.Database{ID: 1, Name: "shop", Released: true})
		time.AfterFunc(time.Second, func() { s.fail(errors.New("a session was terminated")) })
		begun := time.Now()
		if _, err := s.Release(t.Context(), Release{Name: "shop"}); !pgserver.IsCode(err, "40001") || time.Since(begun) != time.Second {
			t.Errorf("after %v: %v", time.Since(begun), err)
		}
	})
}
