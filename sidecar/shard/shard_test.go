package shard

import (
	"context"
	"log/slog"
	"testing"
	"time"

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

func header(xid uint64, end entry.LSN) entry.Header {
	return entry.Header{Xid: xid, EndLSN: end, CommitTime: time.UnixMicro(int64(xid)), Checksum: uint32(xid) * 7, Changes: 1, BodyBytes: 10}
}

func TestLagIsTheAgeOfWhatWaits(t *testing.T) {
	var times slotTimes
	at := time.Unix(1000, 0)
	for i := range 10 {
		times.add(paxosgroup.Slot(10*(i+1)), at.Add(time.Duration(i)*time.Second))
	}
	now := at.Add(10 * time.Second)
	for _, tc := range []struct {
		applied paxosgroup.Slot
		want    time.Duration
	}{{100, 0}, {95, time.Second}, {10, 9 * time.Second}, {0, 10 * time.Second}} {
		if got := times.lag(tc.applied, 100, now); got != tc.want {
			t.Errorf("applied %d: lag %v, want %v", tc.applied, got, tc.want)
		}
	}
}

// TestLagOfSlotsInQuickSuccession: the younger of them count as old as the first.
func TestLagOfSlotsInQuickSuccession(t *testing.T) {
	var times slotTimes
	at := time.Unix(1000, 0)
	times.add(1, at)
	times.add(2, at.Add(50*time.Millisecond))
	if got := times.lag(1, 2, at.Add(10*time.Second)); got != 10*time.Second {
		t.Errorf("lag %v", got)
	}
}

// TestLagOfADatabaseThatIsDown: it grows for as long as nothing is applied.
func TestLagOfADatabaseThatIsDown(t *testing.T) {
	var times slotTimes
	begun := time.Unix(1000, 0)
	for passed := time.Duration(0); passed < 24*time.Hour; passed += 10 * time.Second {
		for i := range 10 {
			times.add(paxosgroup.Slot(passed/time.Second)+paxosgroup.Slot(i)+1, begun.Add(passed+time.Duration(i)*time.Second))
		}
		now := passed + 9*time.Second
		if got := times.lag(0, paxosgroup.Slot(now/time.Second)+1, begun.Add(now)); got != now {
			t.Fatalf("after %v the lag is %v", now, got)
		}
	}
}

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
