package region

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
)

// withoutRoom returns a region whose log begins after slot, and a member of a cluster
// that cannot save its identity until the directory is created.
func withoutRoom(t *testing.T, slot paxosgroup.Slot, dataDir string) (*Region, *cluster.Member) {
	t.Helper()
	first := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}, NextID: 2}
	r := newRegion(&config.Config{})
	r.main.Join(groupOf(t, first))
	if slot > 0 {
		if err := r.main.Group().Restart(t.Context(), paxosgroup.Base{Slot: slot, Membership: first}); err != nil {
			t.Fatal(err)
		}
	}
	return r, memberOf(dataDir, cluster.Identity{Cut: true})
}

// A database that must not be read is closed even if there is no room to record the
// reason.
func TestQuarantineWithoutRoom(t *testing.T) {
	for name, tc := range map[string]struct {
		slot paxosgroup.Slot // the log begins after
		find func(ctx context.Context, r *Region, db *pgserver.Server, member *cluster.Member) error
	}{
		"divergent": {0, func(ctx context.Context, r *Region, db *pgserver.Server, member *cluster.Member) error {
			r.database.divergent = "of a test"
			return r.newConnection(ctx, db, member).quarantine(ctx)
		}},
		"no_checkpoint": {10, func(ctx context.Context, r *Region, db *pgserver.Server, member *cluster.Member) error {
			return r.runIncarnation(ctx, db, member, 1)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			open, client := ownDatabase(t, "quarantined_"+name)
			ctx := t.Context()
			dataDir := filepath.Join(t.TempDir(), "later")
			r, member := withoutRoom(t, tc.slot, dataDir)
			reader, err := pgx.Connect(ctx, client)
			if err != nil {
				t.Fatal(err)
			}
			defer reader.Close(context.Background())
			db := open()
			if err := tc.find(ctx, r, db, member); err == nil || !strings.Contains(err.Error(), "data_dir must be writable") {
				t.Errorf("without a place for the identity: %v", err)
			}
			if err := reader.Ping(ctx); !pgserver.IsCode(err, "57P01") {
				t.Errorf("who was reading is told %v, want admin_shutdown", err)
			}
			if err := enterAs(t, client); !pgserver.IsCode(err, "55000") {
				t.Errorf("who comes to read: %v, want to be refused", err)
			}
			if err := os.Mkdir(dataDir, 0o700); err != nil {
				t.Fatal(err)
			}
			if err := tc.find(ctx, r, db, member); !errors.Is(err, pgserver.ErrReplace) {
				t.Errorf("with a place for it: %v, want %v", err, pgserver.ErrReplace)
			}
		})
	}
}

// If the sidecar was killed before it could terminate the clients of a database that
// must be replaced, its next start does.
func TestQuarantineIsCompletedAtStart(t *testing.T) {
	open, client := ownDatabase(t, "quarantine_begun")
	for name, id := range map[string]*cluster.Identity{"replace": {Replace: "of a test"}, "rewind": {Rewind: "of a test"}} {
		db := open()
		if err := db.AllowConnections(t.Context()); err != nil {
			t.Fatal(err)
		}
		reader, err := pgx.Connect(t.Context(), client)
		if err != nil {
			t.Fatal(err)
		}
		defer reader.Close(context.Background())
		r, _ := withoutRoom(t, 0, "")
		_, err = r.setUpDatabase(t.Context(), db, memberOf("", *id))
		if err == nil {
			t.Errorf("%s: the database is taken as it is", name)
		}
		if err := reader.Ping(t.Context()); !pgserver.IsCode(err, "57P01") {
			t.Errorf("%s: who was reading is told %v, want admin_shutdown", name, err)
		}
	}
}
