package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/snapshot/snapshotpb"
	"quorate/test/eventually"
)

// answering says yes to all that a region may be asked.
type answering struct {
	sidecarpb.UnimplementedClusterServer
	sidecarpb.UnimplementedSeedingServer
}

func (answering) Probe(context.Context, *sidecarpb.ProbeRequest) (*sidecarpb.ProbeReply, error) {
	return &sidecarpb.ProbeReply{}, nil
}
func (answering) Join(context.Context, *sidecarpb.JoinRequest) (*sidecarpb.JoinReply, error) {
	return &sidecarpb.JoinReply{}, nil
}
func (answering) Prepare(context.Context, *sidecarpb.PrepareRequest) (*sidecarpb.PrepareReply, error) {
	return &sidecarpb.PrepareReply{}, nil
}
func (answering) Transfer(context.Context, *sidecarpb.TransferRequest) (*sidecarpb.TransferReply, error) {
	return &sidecarpb.TransferReply{}, nil
}
func (answering) ApplyMembers(context.Context, *sidecarpb.ApplyMembersRequest) (*sidecarpb.ApplyMembersReply, error) {
	return &sidecarpb.ApplyMembersReply{}, nil
}
func (answering) Permit(context.Context, *sidecarpb.PermitRequest) (*sidecarpb.PermitReply, error) {
	return &sidecarpb.PermitReply{}, nil
}

// certified returns the configurations of regions whose certificates one CA issued. r9
// has one as well, but is on no other region's list.
func certified(t testing.TB) map[string]*config.Config {
	t.Helper()
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(filepath.Join(dir, "ca"), "c")
	if err != nil {
		t.Fatal(err)
	}
	var regions []config.Region
	for _, name := range []string{"r1", "r2", "r3"} {
		l := listenLocally(t)
		regions = append(regions, config.Region{Name: name, Peer: l.Addr().String()})
		l.Close()
	}
	all := map[string]*config.Config{}
	for _, name := range []string{"r1", "r2", "r3", "r9"} {
		files, err := ca.Issue(dir, name, credentials.Identity{Region: name}, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		cfg := config.Default()
		cfg.Cluster, cfg.Region, cfg.Regions = "c", name, regions
		cfg.TLS = config.TLS{CA: files.CA, Cert: files.Cert, Key: files.Key}
		all[name] = &cfg
	}
	for _, r := range regions {
		all[r.Name].Listen.Peer = r.Peer
	}
	return all
}

// serve answers at a region's listen.peer until the test ends.
func serve(t testing.TB, cfg *config.Config, register func(*grpc.Server)) *Access {
	t.Helper()
	access := plain(t, cfg)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := Serve(ctx, cfg, access, register); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return access
}

func answerAll(server *grpc.Server) {
	sidecarpb.RegisterClusterServer(server, answering{})
	sidecarpb.RegisterSeedingServer(server, answering{})
	snapshotpb.RegisterSnapshotServer(server, snapshotpb.UnimplementedSnapshotServer{})
}

// TestClaims asks region r1 with the certificates of others.
func TestClaims(t *testing.T) {
	regions := certified(t)
	serve(t, regions["r1"], answerAll)
	probe := func(ctx context.Context, c *grpc.ClientConn, as string) error {
		_, err := sidecarpb.NewClusterClient(c).Probe(ctx, &sidecarpb.ProbeRequest{Region: as}, grpc.WaitForReady(true))
		return err
	}
	join := func(ctx context.Context, c *grpc.ClientConn, as string) error {
		_, err := sidecarpb.NewClusterClient(c).Join(ctx, &sidecarpb.JoinRequest{Region: as}, grpc.WaitForReady(true))
		return err
	}
	permit := func(ctx context.Context, c *grpc.ClientConn, as string) error {
		_, err := sidecarpb.NewSeedingClient(c).Permit(ctx, &sidecarpb.PermitRequest{Region: as}, grpc.WaitForReady(true))
		return err
	}
	prepare := func(ctx context.Context, c *grpc.ClientConn, _ string) error {
		_, err := sidecarpb.NewClusterClient(c).Prepare(ctx, &sidecarpb.PrepareRequest{}, grpc.WaitForReady(true))
		return err
	}
	transfer := func(ctx context.Context, c *grpc.ClientConn, _ string) error {
		_, err := sidecarpb.NewClusterClient(c).Transfer(ctx, &sidecarpb.TransferRequest{}, grpc.WaitForReady(true))
		return err
	}
	apply := func(ctx context.Context, c *grpc.ClientConn, _ string) error {
		_, err := sidecarpb.NewClusterClient(c).ApplyMembers(ctx, &sidecarpb.ApplyMembersRequest{}, grpc.WaitForReady(true))
		return err
	}
	image := func(ctx context.Context, c *grpc.ClientConn, _ string) error {
		stream, err := snapshotpb.NewSnapshotClient(c).Open(ctx, &snapshotpb.OpenRequest{}, grpc.WaitForReady(true))
		if err == nil {
			_, err = stream.Recv()
		}
		return err
	}
	for _, tc := range []struct {
		name   string
		caller string // whose certificate is shown
		call   func(context.Context, *grpc.ClientConn, string) error
		as     string // which region the request claims to come from
		want   codes.Code
	}{
		{"a region probes", "r2", probe, "r2", codes.OK},
		{"a region probes as another", "r2", probe, "r3", codes.PermissionDenied},
		{"a region joins", "r2", join, "r2", codes.OK},
		{"a region joins under the name of another", "r2", join, "r3", codes.PermissionDenied},
		{"a region asks for leave to seed", "r2", permit, "r2", codes.OK},
		{"a region gives back another's leave", "r2", permit, "r3", codes.PermissionDenied},
		{"the first region makes the cluster", "r1", prepare, "", codes.OK},
		{"another region makes the cluster", "r2", prepare, "", codes.PermissionDenied},
		{"a region passes a transfer on", "r2", transfer, "", codes.OK},
		{"a region asks for an image", "r2", image, "", codes.Unimplemented}, // it came through
		{"a region that was taken off the list copies the database", "r9", image, "", codes.PermissionDenied},
		{"a region that was taken off the list moves the leadership", "r9", transfer, "", codes.PermissionDenied},
		{"a region that was taken off the list changes members", "r9", apply, "", codes.PermissionDenied},
	} {
		t.Run(tc.name, func(t *testing.T) {
			peers := NewClients(regions[tc.caller], plain(t, regions[tc.caller]))
			defer peers.Close()
			conn, err := peers.Conn("r1")
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err = tc.call(ctx, conn, tc.as)
			if status.Code(err) != tc.want {
				t.Errorf("answered %v, want %v", err, tc.want)
			}
			if denied := tc.want == codes.PermissionDenied; denied != strings.Contains(refusal(err), "certificate belongs to") {
				t.Errorf("an operator reads %q for %v", refusal(err), err)
			}
		})
	}
}

// TestPlainAndTLS connects regions with certificates to regions without.
func TestPlainAndTLS(t *testing.T) {
	for _, tc := range []struct {
		name           string
		server, client string // tls, plain or either
		want           string // in the error
	}{
		{"both with TLS", "tls", "tls", ""},
		{"a client without a certificate", "tls", "plain", "error reading server preface"},
		{"a server without one", "plain", "tls", "tls: first record does not look like a TLS handshake"},
		{"while a cluster changes, from those that have not yet", "either", "plain", ""},
		{"and to them", "plain", "either", ""},
		{"and among those that have", "either", "either", ""},
		{"and to those that are done", "tls", "either", ""},
		{"and from them", "either", "tls", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			regions := certified(t)
			for region, kind := range map[string]string{"r1": tc.server, "r2": tc.client} {
				regions[region].TLS.AllowPlain = kind == "either"
				if kind == "plain" {
					regions[region].TLS = config.TLS{}
				}
			}
			serve(t, regions["r1"], answerAll)
			peers := NewClients(regions["r2"], plain(t, regions["r2"]))
			defer peers.Close()
			// Refused connections fail calls at once; until the server listens they do so too.
			var err error
			for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				c, connErr := peers.Cluster("r1")
				if connErr != nil {
					t.Fatal(connErr)
				}
				_, err = c.Probe(ctx, &sidecarpb.ProbeRequest{Region: "r2"})
				cancel()
				if err == nil || !strings.Contains(err.Error(), "connection refused") {
					break
				}
			}
			if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
				t.Errorf("answered %v, want %q", err, tc.want)
			}
			if tc.server == "plain" && tc.want != "" && refusal(err) != " ("+tc.want+")" {
				t.Errorf("an operator reads %q for %v", refusal(err), err)
			}
		})
	}
}

// TestReplicasAreHeldAgainstCertificates lets region r2 connect as replica 2, which is
// its own, and region r3 as replica 2 too.
func TestReplicasAreHeldAgainstCertificates(t *testing.T) {
	regions := certified(t)
	members := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1"}, {ID: 2, Region: "r2"}, {ID: 3, Region: "r3"}}}
	transport := func(access *Access, self paxosgroup.ReplicaID) *peer.Transport {
		access.SetMembers(members)
		tr, err := peer.New(peer.Config{ClusterID: "c", Self: self, Deliver: func(paxosgroup.ReplicaID, []peer.GroupMessage) {},
			Credentials: access.Peers(), Vouch: access.Replica})
		if err != nil {
			t.Fatal(err)
		}
		return tr
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	first := transport(plain(t, regions["r1"]), 1)
	running.Go(func() { first.Run(ctx) })
	serve(t, regions["r1"], func(server *grpc.Server) { first.Register(server) })
	for _, tc := range []struct {
		region string
		calls  map[paxosgroup.ReplicaID]string // whom it takes to be at r1's address
		want   string
	}{
		{"r2", map[paxosgroup.ReplicaID]string{1: regions["r1"].Listen.Peer}, ""},
		{"r3", map[paxosgroup.ReplicaID]string{1: regions["r1"].Listen.Peer}, "replica 2 belongs to region r2, and the certificate to region r3"},
		{"r9", map[paxosgroup.ReplicaID]string{1: regions["r1"].Listen.Peer}, "not in the list of regions"},
	} {
		t.Run(tc.region, func(t *testing.T) {
			second := transport(plain(t, regions[tc.region]), 2)
			second.SetPeers(tc.calls)
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			running.Go(func() { second.Run(ctx) })
			if err := eventually.Poll(t.Context(), time.Minute, eventually.Pause{Min: 5 * time.Millisecond, Max: 5 * time.Millisecond}, func(context.Context) error {
				p := second.Peers()[0]
				if tc.want == "" && p.Connected || tc.want != "" && strings.Contains(p.LastError, tc.want) {
					return nil
				}
				return fmt.Errorf("the stream is %+v, want %q", p, tc.want)
			}); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestCertificateOfAnotherRegion(t *testing.T) {
	regions := certified(t)
	cfg := *regions["r1"]
	cfg.TLS = regions["r2"].TLS
	if _, err := NewAccess(&cfg, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), "belongs to quorate://c/r2") {
		t.Errorf("region r1 starts with r2's certificate: %v", err)
	}
}

// BenchmarkRoundTrip measures how much certificates cost a message between regions and
// its answer.
func BenchmarkRoundTrip(b *testing.B) {
	for _, kind := range []string{"plain", "tls"} {
		b.Run(kind, func(b *testing.B) {
			regions := certified(b)
			var ends []*peer.Transport
			answered := make(chan struct{}, 1)
			for i, name := range []string{"r1", "r2"} {
				if kind == "plain" {
					regions[name].TLS = config.TLS{}
				}
				self, other := paxosgroup.ReplicaID(i+1), paxosgroup.ReplicaID(2-i)
				access := plain(b, regions[name])
				var tr *peer.Transport
				tr, err := peer.New(peer.Config{ClusterID: "c", Self: self, Credentials: access.Peers(), Vouch: access.Replica,
					Deliver: func(paxosgroup.ReplicaID, []peer.GroupMessage) {
						if self == 1 {
							answered <- struct{}{}
							return
						}
						tr.Send(1, []paxosgroup.Message{{Kind: paxosgroup.MsgAccepted, From: self, To: other}})
					}})
				if err != nil {
					b.Fatal(err)
				}
				serve(b, regions[name], func(server *grpc.Server) { tr.Register(server) })
				ctx, cancel := context.WithCancel(b.Context())
				var running sync.WaitGroup
				running.Go(func() { tr.Run(ctx) })
				b.Cleanup(func() {
					cancel()
					running.Wait()
				})
				tr.SetPeers(map[paxosgroup.ReplicaID]string{other: regions["r"+string(rune('0'+other))].Listen.Peer})
				ends = append(ends, tr)
			}
			eventually.True(b, time.Minute, "the regions meet", func() bool { return ends[0].Peers()[0].Connected && ends[1].Peers()[0].Connected })
			entries := []paxosgroup.SlotEntry{{Slot: 1, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: make([]byte, 300)}}}
			for b.Loop() {
				ends[0].Send(1, []paxosgroup.Message{{Kind: paxosgroup.MsgAccept, From: 1, To: 2, Slot: 1, Entries: entries}})
				<-answered
			}
		})
	}
}
