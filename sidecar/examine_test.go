package sidecar

import (
	"strings"
	"testing"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// A region that waits for PostgreSQL before it joins reports that once.
func TestExamineBeforeJoining(t *testing.T) {
	cfg := &config.Config{Region: "r1", DataDir: t.TempDir(), Postgres: config.Postgres{DSN: "postgres://postgres@/app?host=" + t.TempDir()}}
	db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres})
	if err != nil {
		t.Fatal(err)
	}
	_, err = db.Connect(t.Context(), purpose.Doctor)
	if err == nil {
		t.Fatal("there is a server")
	}
	found := 0
	for _, f := range (&backend{cfg: cfg, db: db, note: err.Error()}).examine(t.Context(), time.Minute).GetFindings() {
		if strings.Contains(f.GetProblem(), "connect to PostgreSQL") {
			t.Errorf("the driver's error is a finding: %v", f)
		}
		if strings.HasPrefix(f.GetProblem(), "PostgreSQL in r1 is not running (nothing listens at ") {
			found++
		}
	}
	if found != 1 {
		t.Errorf("the missing server is reported %d times", found)
	}
}
