package shard

import (
	"context"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/pgservertest"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
)

var ownServers postgrestest.Shared

func TestMain(m *testing.M) { postgrestest.Run(m, &ownServers) }

func ownDatabase(t *testing.T, name string) (open func() *pgserver.Server, client string) {
	t.Helper()
	return pgservertest.Database(t, ownServers.Server(t), name)
}

// testDatabase is a Database with nothing to confirm.
type testDatabase struct {
	Database // what no test calls
	blocked  []*Shard
}

func (*testDatabase) Incarnation() paxosgroup.Incarnation { return 0 }
func (*testDatabase) Divergence() string                  { return "" }
func (d *testDatabase) Blocked() bool                     { return len(d.blocked) > 0 }
func (d *testDatabase) KeepBlocked(shards ...*Shard)      { d.blocked = append(d.blocked, shards...) }

// testConnection is a Connection that does nothing.
type testConnection struct {
	Connection // what no test calls
}

func (testConnection) SetReadOnlyDefault(context.Context, *Session, bool) error { return nil }

func (testConnection) NoteLeading() error { return nil }

func (testConnection) DrainGlobals(bool) {}

func (testConnection) RestoreSequences(ctx context.Context, _ entry.Database, conn *pgx.Conn, in sequence.Schemas) error {
	return sequence.Restore(ctx, conn, in)
}

// noClients is a gateway without sessions.
type noClients struct {
	Clients // what no test calls
}

func (noClients) DrainEarlyCommits(context.Context) error { return nil }

// newMain returns the shard main of a region with these secondary shards. None has a group.
func newMain(cfg *config.Config, shards ...cluster.ShardRecord) *Shard {
	log := slog.New(slog.DiscardHandler)
	return NewSet(
		Config{Region: cfg, Others: &cluster.Regions{}, Name: "main", Group: 1, Clients: noClients{}, Logger: log, Shards: shards},
		Shared{Database: &testDatabase{}, Monitor: &monitor.Monitor{}, Ledger: &Ledger{}, Health: &health.Board{}, Stoppages: replaystop.Load(cfg.DataDir, log)},
	).main
}
