package database

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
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

func TestADatabaseThatCannotBeTakenBackEndsNoConnection(t *testing.T) {
	var logged bytes.Buffer
	log := slog.New(slog.NewTextHandler(&logged, nil))
	server, err := pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: "dbname=app host=" + t.TempDir()}, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	synctest.Test(t, func(t *testing.T) {
		s := NewSet(Config{Monitor: new(monitor.Monitor), Server: server, Logger: log, DataDir: t.TempDir()})
		defer s.end()
		s.noteRecord(catalog.Database{ID: 1, Name: "shop", Released: true}, catalog.Database{ID: 2, Name: "store", Released: true})
		ctx, cancel := context.WithTimeout(t.Context(), 3*takeBackWithin)
		defer cancel()
		s.takeBackReleased(ctx)
		if s.ended.Err() != nil {
			t.Errorf("the connection has ended: %v", <-s.failed)
		}
		if text := logged.String(); !strings.Contains(text, "shop: ") || !strings.Contains(text, "store: ") {
			t.Errorf("not both databases were tried and reported:\n%s", text)
		}
	})
}
