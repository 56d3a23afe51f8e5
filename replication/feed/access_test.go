package feed

import (
	"crypto/tls"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/sidecar/host/credentials"
	"quorate/test/eventually"
)

// TestClientsOfTheFeed reads the feed with each kind of certificate, and tries
// everything else.
func TestClientsOfTheFeed(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "c")
	if err != nil {
		t.Fatal(err)
	}
	holder := func(name string, id credentials.Identity) *credentials.Keeper {
		files, err := ca.Issue(dir, name, id, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		k, err := credentials.Open(files)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	readOnly := func(s tls.ConnectionState) bool {
		id, err := credentials.IdentityOf(s.PeerCertificates[0])
		return err != nil || id.Role != credentials.RoleAdmin
	}
	s, err := StartServer(ServerConfig{ListenAddr: "127.0.0.1:0", StoreDir: t.TempDir(), ServerName: "n", Logger: quiet(),
		TLS: &TLS{Clients: holder("r1", credentials.Identity{Region: "r1"}).Server(credentials.AnyRole), ReadOnly: readOnly}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	inside, err := nats.Connect("", nats.InProcessServer(s.server))
	if err != nil {
		t.Fatal(err)
	}
	defer inside.Close()
	js, err := jetstream.New(inside)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "quorate_c_main", Subjects: []string{"quorate.c.main.>"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "quorate.c.main.public.t", []byte("row")); err != nil {
		t.Fatal(err)
	}

	if nc, err := nats.Connect(s.URL(), nats.Secure(&tls.Config{InsecureSkipVerify: true})); err == nil {
		nc.Close()
		t.Error("a client without a certificate was let in")
	}
	for _, tc := range []struct {
		role   credentials.Role
		writes bool
	}{{credentials.RoleFeed, false}, {credentials.RoleAdmin, true}} {
		t.Run(string(tc.role), func(t *testing.T) {
			config := holder(string(tc.role), credentials.Identity{Role: tc.role}).Client(credentials.AnyRegion)
			nc, err := nats.Connect(s.URL(), nats.Secure(config), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			js, err := jetstream.New(nc)
			if err != nil {
				t.Fatal(err)
			}
			consumer, err := js.OrderedConsumer(t.Context(), "quorate_c_main", jetstream.OrderedConsumerConfig{})
			if err != nil {
				t.Fatal(err)
			}
			if m, err := consumer.Next(jetstream.FetchMaxWait(time.Minute)); err != nil || string(m.Data()) != "row" {
				t.Errorf("read %v, %v", m, err)
			}
			// The refusal arrives before the answer that Flush waits for.
			_ = nc.Publish("quorate.c.main.public.t", []byte("forged"))
			if err := nc.Flush(); err != nil {
				t.Fatal(err)
			}
			refused := nc.LastError() != nil && strings.Contains(strings.ToLower(nc.LastError().Error()), "permissions violation")
			if refused == tc.writes {
				t.Errorf("publishing ended with %v, allowed should be %v", nc.LastError(), tc.writes)
			}
		})
	}
}

// TestRoutesNeedCertificates connects one server with a certificate and one without.
func TestRoutesNeedCertificates(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "c")
	if err != nil {
		t.Fatal(err)
	}
	launch := func(name string, certified bool, route string) *Server {
		t.Helper()
		cfg := ServerConfig{
			ListenAddr: "127.0.0.1:0", StoreDir: filepath.Join(dir, name), ServerName: name,
			ClusterName: "test", ClusterListen: "127.0.0.1:0", Routes: []string{route}, Logger: quiet(),
		}
		if certified {
			files, err := ca.Issue(dir, name, credentials.Identity{Region: name}, nil, time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			keeper, err := credentials.Open(files)
			if err != nil {
				t.Fatal(err)
			}
			cfg.TLS = &TLS{Clients: keeper.Server(credentials.AnyRole), Routes: keeper.Both(credentials.AnyRegion), ReadOnly: func(tls.ConnectionState) bool { return true }}
		}
		s, err := StartServer(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		return s
	}
	hub := launch("r1", true, "127.0.0.1:1")
	stranger := launch("r3", false, hub.ClusterAddr())
	known := launch("r2", true, hub.ClusterAddr())
	// A change of routes does not close a connection that is still being set up.
	const connections = server.DEFAULT_ROUTE_POOL_SIZE + 1 // and one for the system account
	eventually.True(t, 2*time.Minute, "servers with certificates meet", func() bool { return known.server.NumRoutes() == connections && hub.server.NumRoutes() == connections })
	if n := stranger.server.NumRemotes(); n != 0 || hub.server.NumRemotes() != 1 {
		t.Errorf("a server without a certificate has %d routes, the others %d", n, hub.server.NumRemotes())
	}
	if err := known.SetRoutes([]string{launch("r4", true, nobody).ClusterAddr(), stranger.ClusterAddr()}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, 2*time.Minute, "r2 has left r1 for r4", func() bool { return hub.server.NumRemotes() == 0 && known.server.NumRemotes() == 1 })
	if n := stranger.server.NumRemotes(); n != 0 {
		t.Errorf("after a change of routes, a server without a certificate has %d", n)
	}
}
