package cluster

import (
	"context"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// region answers as a sidecar that knows its cluster does.
type region struct {
	sidecarpb.UnimplementedClusterServer
}

func (region) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	return &sidecarpb.RegionReply{State: "reached"}, nil
}

// calledRegion is set in the process that makes the call: net/http reads the
// proxy's address once, at its first use.
const calledRegion = "QUORATE_TEST_CALLED_REGION"

// TestRegionsAreCalledWithoutTheProxy sets HTTPS_PROXY to a proxy that cannot reach any
// region, like a proxy for the internet.
func TestRegionsAreCalledWithoutTheProxy(t *testing.T) {
	if address := os.Getenv(calledRegion); address != "" {
		callRegion(t, address)
		return
	}
	proxy, peer := listenLocally(t), listenLocally(t)
	server := grpc.NewServer()
	sidecarpb.RegisterClusterServer(server, region{})
	served := make(chan error, 1)
	go func() { served <- server.Serve(peer) }()
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		for {
			conn, err := proxy.Accept()
			if err != nil {
				return
			}
			t.Errorf("the proxy was asked for a region")
			conn.Close()
		}
	}()
	_, port, _ := net.SplitHostPort(peer.Addr().String())
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	for _, kv := range os.Environ() {
		if name, _, _ := strings.Cut(kv, "="); !strings.HasSuffix(strings.ToLower(name), "_proxy") {
			child.Env = append(child.Env, kv)
		}
	}
	// Dialled, 0.0.0.0 is this machine; but net/http, which asks no proxy for
	// 127.0.0.1, does not see that.
	child.Env = append(child.Env, calledRegion+"=0.0.0.0:"+port, "HTTPS_PROXY=http://"+proxy.Addr().String())
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	proxy.Close()
	<-asked
	server.Stop()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

// plain is for regions without certificates.
func plain(t testing.TB, cfg *config.Config) *Access {
	t.Helper()
	a, err := NewAccess(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func listenLocally(t testing.TB) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func callRegion(t *testing.T, address string) {
	cfg := &config.Config{Regions: []config.Region{{Name: "r2", Peer: address}}}
	peers := NewClients(cfg, plain(t, cfg))
	defer peers.Close()
	client, err := peers.Cluster("r2")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	reply, err := client.Region(ctx, &sidecarpb.RegionRequest{}, grpc.WaitForReady(true))
	if err != nil || reply.State != "reached" {
		t.Fatalf("region r2 answers %v, %v", reply, err)
	}
}
