package region

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/host/config"
)

// The only database of a cluster may have been restored from a dump: nobody is to drop it.
func TestTheOnlyDatabaseIsNotDropped(t *testing.T) {
	if err := foreignTables("app", true); strings.Contains(err.Error(), "drop it") || !strings.Contains(err.Error(), "make a new cluster") {
		t.Error(err)
	}
	if err := foreignTables("app", false); !strings.Contains(err.Error(), "drop it") {
		t.Error(err)
	}
}

// TestCrowdedServer: if ending idle sessions does not help, because other clients take their
// places, no client gets in until the sidecar has.
func TestCrowdedServer(t *testing.T) {
	open, dsn := ownDatabase(t, "crowded")
	db := open()
	client, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(t.Context())
	r := newRegion(&config.Config{})
	full := &pgconn.PgError{Code: "53300"}
	r.makeRoom(t.Context(), db, full)
	if err := enterAs(t, dsn); err != nil {
		t.Errorf("at once no client gets in: %v", err)
	}
	r.crowded = time.Now().Add(-crowdedMax)
	r.makeRoom(t.Context(), db, full)
	if err := enterAs(t, dsn); err == nil {
		t.Error("clients go on taking the sidecar's place")
	}
	if err := client.Ping(t.Context()); err == nil {
		t.Error("the clients that were there keep the sidecar's place")
	}
	if shut, err := db.OpenForSession(t.Context()); !shut || err != nil {
		t.Errorf("the next session does not find the database shut: %v", err)
	}
}
