package admission

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/hba"
)

func TestAnEmptyAddressAdmitsNobody(t *testing.T) {
	server := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, server, "postgres")
	if err := os.WriteFile(filepath.Join(server.DataDir(), "pg_hba.conf"), []byte(`host all all "" scram-sha-256`), 0o600); err != nil {
		t.Fatal(err)
	}
	rules, err := Read(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}
	line, err := rules.Decide(t.Context(), On(conn), hba.Client{Address: netip.MustParseAddr("10.9.0.7"), Role: "shop", Database: "app"}, nil)
	if _, refused := errors.AsType[*Refusal](err); !refused {
		t.Errorf("got the line %v and the error %v, want a refusal", line, err)
	}
}

func TestANameThatIsCutWithinACharacterIsInNoGroup(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	if is, err := NewFacts(t.Context(), On(conn)).IsMember("j\xc3", "staff"); is || err != nil {
		t.Errorf("got %t, %v", is, err)
	}
}

func TestAResolverThatIsSilentCountsAsSlow(t *testing.T) {
	usual := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = usual })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if name, err := NewFacts(ctx, nil).HostName(netip.MustParseAddr("192.0.2.7")); !errors.Is(err, hba.ErrSlowResolver) {
		t.Errorf("got %q and %v", name, err)
	}
}
