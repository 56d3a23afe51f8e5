package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// party is one sidecar's part in making a cluster, over real gRPC.
type party struct {
	cfg    config.Config
	empty  bool
	member *Member
	server *grpc.Server
	peers  *Clients
}

// parties starts the memberships of n sidecars that know each other's addresses.
func parties(t *testing.T, n int) []*party {
	t.Helper()
	var all []*party
	var regions []config.Region
	var listeners []net.Listener
	for i := range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, l)
		regions = append(regions, config.Region{Name: fmt.Sprintf("r%d", i+1), Peer: l.Addr().String()})
	}
	for i := range n {
		cfg := config.Default()
		cfg.Cluster, cfg.Region, cfg.Regions, cfg.DataDir = "c", regions[i].Name, regions, filepath.Join(t.TempDir())
		p := &party{cfg: cfg, empty: true}
		p.start(t, listeners[i])
		all = append(all, p)
	}
	return all
}

func (p *party) start(t *testing.T, l net.Listener) {
	t.Helper()
	id, err := LoadIdentity(p.cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	p.peers = NewClients(&p.cfg, plain(t, &p.cfg))
	p.member = NewMember(&p.cfg, id, p.peers, slog.New(slog.DiscardHandler), func() (bool, string) { return p.empty, "" })
	p.server = grpc.NewServer()
	sidecarpb.RegisterClusterServer(p.server, p.member)
	var serving sync.WaitGroup
	serving.Go(func() { p.server.Serve(l) })
	t.Cleanup(func() {
		p.server.Stop()
		p.peers.Close()
		serving.Wait()
	})
}

// enter lets the given parties wait for their identities and returns these, or the
// errors, within the given time.
func enterAll(t *testing.T, within time.Duration, ps ...*party) ([]Identity, []error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	ids, errs := make([]Identity, len(ps)), make([]error, len(ps))
	var wg sync.WaitGroup
	for i, p := range ps {
		wg.Go(func() { ids[i], errs[i] = p.member.await(ctx, func(string) {}) })
	}
	wg.Wait()
	return ids, errs
}

func TestClusterIsMadeWithEveryRegionUp(t *testing.T) {
	all := parties(t, 3)
	// With two of three sidecars, no cluster may be created, because the third could
	// already be a member of one.
	if _, errs := enterAll(t, 700*time.Millisecond, all[1], all[2]); errs[0] == nil || errs[1] == nil {
		t.Fatal("a region took part before the first one made the cluster")
	}
	ids, errs := enterAll(t, time.Minute, all...)
	for i, err := range errs {
		if err != nil {
			t.Fatalf("r%d: %v", i+1, err)
		}
		if ids[i].ClusterID != ids[0].ClusterID || ids[i].ReplicaID != paxosgroup.ReplicaID(i+1) || ids[i].Life != sidecarpb.Life_LIFE_MEMBER {
			t.Errorf("r%d is %+v", i+1, ids[i])
		}
		if ids[i].LogLevel != catalog.LevelMax {
			t.Errorf("r%d starts with a log of level %d, though all read %d", i+1, ids[i].LogLevel, catalog.LevelMax)
		}
		if kept, err := LoadIdentity(all[i].cfg.DataDir); err != nil || kept.ReplicaID != ids[i].ReplicaID {
			t.Errorf("r%d kept %+v, %v", i+1, kept, err)
		}
	}
}

// serving replaces the shard of a member that leads.
type servingStub struct{ added []string }

func (s *servingStub) AddReplica(_ context.Context, region string) (paxosgroup.ReplicaID, paxosgroup.Membership, error) {
	s.added = append(s.added, region)
	return 4, paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}, NextID: 5}, nil
}
func (s *servingStub) RegionStatus() admin.RegionStatus {
	return admin.RegionStatus{LogLevel: catalog.LevelMax}
}
func (s *servingStub) ApplyMembers(context.Context, bool) ([]string, error) { return nil, nil }
func (s *servingStub) LowestBase() (paxosgroup.Base, error)                 { return paxosgroup.Base{}, nil }
func (s *servingStub) Transfer(context.Context, string, string, bool) (admin.Pause, error) {
	return admin.Pause{}, nil
}

func TestALostDiskComesBackAsANewReplica(t *testing.T) {
	all := parties(t, 3)
	if _, errs := enterAll(t, time.Minute, all...); errors.Join(errs...) != nil {
		t.Fatal(errs)
	}
	leader := &servingStub{}
	all[1].member.Serve(leader)

	lost := all[0] // the coordinator itself: it must not make another cluster
	lost.server.Stop()
	lost.peers.Close()
	lost.cfg.DataDir = t.TempDir()
	l, err := net.Listen("tcp", lost.cfg.Regions[0].Peer)
	if err != nil {
		t.Fatal(err)
	}
	lost.start(t, l)
	conn, err := all[2].peers.Cluster("r2")
	if err != nil {
		t.Fatal(err)
	}
	old := &sidecarpb.JoinRequest{Cluster: lost.cfg.Cluster, Region: "r1"} // as the first version asks
	if _, err := conn.Join(t.Context(), old); err == nil || !strings.Contains(err.Error(), "install the version that the other regions run") {
		t.Errorf("a sidecar that cannot read the log joined: %v", err)
	}
	ids, errs := enterAll(t, time.Minute, lost)
	if errs[0] != nil {
		t.Fatal(errs[0])
	}
	if ids[0].ReplicaID != 4 || ids[0].Life != sidecarpb.Life_LIFE_JOINING || len(leader.added) != 1 || leader.added[0] != "r1" {
		t.Errorf("came back as %+v, the leader added %v", ids[0], leader.added)
	}
}

func TestWhatCannotBecomeAClusterIsRefused(t *testing.T) {
	t.Run("two databases that are not empty", func(t *testing.T) {
		all := parties(t, 3)
		all[0].empty, all[2].empty = false, false
		_, errs := enterAll(t, time.Minute, all[0])
		if errs[0] == nil || !strings.Contains(errs[0].Error(), "r1 and r3 both hold tables") {
			t.Errorf("the coordinator: %v", errs[0])
		}
	})
	t.Run("one database that is not empty is the others' origin", func(t *testing.T) {
		all := parties(t, 3)
		all[1].empty = false
		ids, errs := enterAll(t, time.Minute, all...)
		for i := range all {
			if errs[i] != nil || ids[i].Origin != "r2" {
				t.Errorf("r%d: origin %q, %v", i+1, ids[i].Origin, errs[i])
			}
		}
		if _, err := all[1].member.attempt(t.Context(), nil); err != nil {
			t.Errorf("an attempt that began before the origin had its identity: %v", err)
		}
	})
	for _, tc := range []struct {
		name   string
		differ func(c *config.Config)
		want   string
	}{
		{"another lease_duration", func(c *config.Config) { c.Consensus.LeaseDuration = 3 * time.Second }, "consensus.lease_duration 3s, region r1 has 1.5s"},
		{"other quorums", func(c *config.Config) { c.Consensus.Phase1Quorum, c.Consensus.Phase2Quorum = 3, 1 }, "quorums of 3 in phase 1 and 1 in phase 2"},
		{"other kinds", func(c *config.Config) {
			c.Regions = slices.Clone(c.Regions)
			c.Regions[1].Kind = config.KindWitness
		}, "regions[].kind must be the same in all"},
		{"other regions", func(c *config.Config) { c.Regions = c.Regions[:2] }, "the lists must be equal"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			all := parties(t, 3)
			tc.differ(&all[2].cfg)
			_, errs := enterAll(t, time.Minute, all[0])
			if errs[0] == nil || !strings.Contains(errs[0].Error(), tc.want) {
				t.Errorf("%v, want %q", errs[0], tc.want)
			}
		})
	}
	t.Run("a sidecar of another cluster", func(t *testing.T) {
		all := parties(t, 3)
		all[2].cfg.Cluster = "other"
		_, errs := enterAll(t, time.Minute, all[0])
		if errs[0] == nil || !strings.Contains(errs[0].Error(), `cluster "other"`) {
			t.Errorf("%v", errs[0])
		}
	})
	t.Run("another region at an address", func(t *testing.T) {
		all := parties(t, 3)
		all[0].cfg.Regions[1].Peer = all[2].cfg.Regions[2].Peer
		_, errs := enterAll(t, time.Minute, all[0])
		if errs[0] == nil || !strings.Contains(errs[0].Error(), `is region "r3", not "r2"`) {
			t.Errorf("%v", errs[0])
		}
	})
	t.Run("an empty disk beside a full database", func(t *testing.T) {
		all := parties(t, 3)
		if _, errs := enterAll(t, time.Minute, all...); errors.Join(errs...) != nil {
			t.Fatal(errs)
		}
		lost := &party{cfg: all[0].cfg}
		lost.cfg.DataDir = t.TempDir()
		lost.peers = NewClients(&lost.cfg, plain(t, &lost.cfg))
		defer lost.peers.Close()
		lost.member = NewMember(&lost.cfg, nil, lost.peers, slog.New(slog.DiscardHandler), func() (bool, string) { return false, "" })
		_, errs := enterAll(t, time.Minute, lost)
		if errs[0] == nil || !strings.Contains(errs[0].Error(), "its database is not empty") {
			t.Errorf("%v", errs[0])
		}
	})
}

// After the loss of a disk, the region's address belongs only to its new replica, as
// soon as that has the vote. A region has no address for itself.
func TestPeerAddresses(t *testing.T) {
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Peer: "a:1"}, {Name: "r2", Peer: "b:1"}, {Name: "r3", Peer: "c:1"}, {Name: "r4", Peer: "d:1"}}}
	members := []paxosgroup.Member{{ID: 5, Region: "r1"}, {ID: 2, Region: "r2"}, {ID: 6, Region: "r3"}, {ID: 4, Region: "r4"}, {ID: 7, Region: "r4", Kind: paxosgroup.Learner}}
	others := []paxosgroup.Member{{ID: 1, Region: "r1"}, {ID: 3, Region: "r3"}, {ID: 9, Region: "gone"}, {ID: 8, Region: "r2"}} // 8 is about to join
	have := PeerAddresses(cfg, paxosgroup.Membership{Members: members}, append(others, members...))
	want := map[paxosgroup.ReplicaID]string{2: "b:1", 8: "b:1", 6: "c:1", 4: "d:1", 7: "d:1"}
	if !maps.Equal(have, want) {
		t.Errorf("peers are at %v, want %v", have, want)
	}
}

// The cluster may have grown since its first region's file was written. That region must not take
// a lost disk for a new beginning.
func TestLostDiskCreatesNoSecondCluster(t *testing.T) {
	p := parties(t, 1)[0]
	p.cfg.ClusterRecord = true
	if _, errs := enterAll(t, 300*time.Millisecond, p); errs[0] == nil {
		t.Fatal("a cluster was created without permission")
	}
	if err := PermitCreation(p.cfg.DataDir); err != nil {
		t.Fatal(err)
	}
	if _, errs := enterAll(t, time.Minute, p); errs[0] != nil {
		t.Fatal(errs[0])
	}
	if mayCreate(p.cfg.DataDir) {
		t.Error("the permission is not used up")
	}
}

func TestMayCreateAgain(t *testing.T) {
	for _, tc := range []struct {
		listed, grown int
		record, want  bool
	}{{1, 3, false, true}, {1, 3, true, false}, {3, 5, false, false}, {3, 7, false, true}} {
		cfg, _ := recorded(t, tc.listed)
		cfg.ClusterRecord = tc.record
		_, m := recorded(t, tc.grown)
		config.NewDirectory(cfg).Set(recordIn(t, m))
		if got := MayCreateAgain(cfg); (got != "") != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}
