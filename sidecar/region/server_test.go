package region

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/paxosgroup/slotlog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/pgservertest"
	"quorate/sidecar/shard"
)

var ownServers postgrestest.Shared

func TestMain(m *testing.M) { postgrestest.Run(m, &ownServers) }

func ownDatabase(t *testing.T, name string) (open func() *pgserver.Server, client string) {
	t.Helper()
	return pgservertest.Database(t, ownServers.Server(t), name)
}

// enterAs returns how a client is refused, nil if it gets in.
func enterAs(t *testing.T, dsn string) error {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		return err
	}
	return conn.Close(t.Context())
}

// newRegion returns a region whose shards have no groups.
func newRegion(cfg *config.Config) *Region {
	cfg.StallTimeout = config.Default().StallTimeout
	return New(Config{Shards: shard.Config{Region: cfg, Others: cluster.NewRegions(cfg, nil), Name: "main", Logger: slog.New(slog.DiscardHandler)}})
}

// withShard returns a region that proposes in main, and has a shard eu with a log of its own.
func withShard(t *testing.T) (r *Region, eu *shard.Shard) {
	t.Helper()
	members := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}, NextID: 2}
	disk := shard.Disk{
		Bytes: func() int64 { return 0 }, Free: func() (free, disk int64) { return 0, 0 }, Room: func() (full, low bool) { return false, false },
	}
	group := groupOf(t, members)
	r = New(Config{Shards: shard.Config{
		Region: &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: config.KindVoter}}},
		Others: &cluster.Regions{}, Name: "main", Group: 1, Disk: disk, Logger: slog.New(slog.DiscardHandler),
		Shards: []cluster.ShardRecord{{Name: "eu", Number: 2, Schemas: []string{"eu"}, Apart: true}},
		Start:  func(context.Context, cluster.ShardRecord) (*runner.Group, shard.Disk, error) { return group, disk, nil },
	}})
	r.main.Join(groupOf(t, members))
	r.main.ResumeTerm(paxosgroup.Ballot{Counter: 1, Replica: 1})
	member := memberOf(t.TempDir(), cluster.Identity{})
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = r.shards.Run(ctx, member) }) // until eu takes part
	if err := r.mu.Await(ctx, r.shards.AllRunning); err != nil {
		t.Fatal(err)
	}
	return r, r.shards.All()[1]
}

func header(xid uint64, end entry.LSN) entry.Header {
	return entry.Header{Xid: xid, EndLSN: end, CommitTime: time.UnixMicro(int64(xid)), Checksum: uint32(xid) * 7, Changes: 1, BodyBytes: 10}
}

// nowhere is a Transport that drops everything.
type nowhere struct{}

func (nowhere) Send(paxosgroup.GroupID, []paxosgroup.Message) {}

// groupOf runs replica 1 of a group, which hears of no other.
func groupOf(t *testing.T, first paxosgroup.Membership) *runner.Group {
	t.Helper()
	slots, restored, err := slotlog.Open(slotlog.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { slots.Close() })
	run, err := runner.New(runner.Config{Log: slots, Restored: restored, Transport: nowhere{}, Groups: []runner.GroupConfig{{
		Core: paxosgroup.Config{Group: 1, ID: 1, Region: "r1"}, Bootstrap: first,
	}}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { run.Run(ctx) })
	t.Cleanup(func() {
		stop()
		running.Wait()
	})
	return run.Group(1)
}

// memberOf is a membership whose identity lies in dataDir.
func memberOf(dataDir string, id cluster.Identity) *cluster.Member {
	return cluster.NewMember(&config.Config{DataDir: dataDir}, &id, nil, slog.New(slog.DiscardHandler), nil)
}
