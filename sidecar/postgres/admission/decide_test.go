package admission

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/postgres/hba"
)

func TestAnEmptyAddressAdmitsNobody(t *testing.T) {
	conn, write := editable(t)
	write(debian + `host all all "" scram-sha-256`)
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
	conn, _ := editable(t)
	if is, err := newFacts(t.Context(), On(conn)).IsMember("j\xc3", "staff"); is || err != nil {
		t.Errorf("got %t, %v", is, err)
	}
}

func TestTheLogSaysOnceThatTheCopyIsBehindTheFiles(t *testing.T) {
	conn, write := editable(t)
	var log strings.Builder
	server := &reloaded{conn: conn}
	k := NewKeeper(server, "", slog.New(slog.NewTextHandler(&log, nil)))
	for i, step := range []struct {
		file     string
		loaded   time.Duration // from now
		warnings int           // in all
	}{{debian, time.Hour, 0}, {debian, -time.Hour, 0}, {"local all all trust", -time.Hour, 1}, {"local all all trust", time.Hour, 1}} {
		write(step.file)
		server.at = time.Now().Add(step.loaded)
		for range 2 {
			if _, err := k.Renew(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if got := strings.Count(log.String(), "keeps its earlier rules"); got != step.warnings {
			t.Fatalf("step %d: %d warnings, want %d", i, got, step.warnings)
		}
	}
}

func TestRulesAreUnknownOnlyUntilTheFirstCopy(t *testing.T) {
	conn, write := editable(t)
	k := NewKeeper(&reloaded{conn: conn, at: time.Now().Add(time.Hour)}, "", slog.New(slog.DiscardHandler))
	if err := k.Unknown(); err != nil {
		t.Errorf("before the files were read: %v", err)
	}
	for i, file := range []string{"host all", debian, "host all"} {
		write(file)
		_, err := k.Renew(t.Context())
		if unknown := k.Unknown(); (unknown != nil) != (i == 0) || (err != nil) != (i == 0) {
			t.Errorf("step %d: Renew gives %v, and Unknown %v", i, err, unknown)
		}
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
	if name, err := newFacts(ctx, nil).HostName(netip.MustParseAddr("192.0.2.7")); !errors.Is(err, hba.ErrSlowResolver) {
		t.Errorf("got %q and %v", name, err)
	}
}

func TestAShortRSAKeyIsRefusedAnywhereInTheChain(t *testing.T) {
	short, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	long, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	ca := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "clients"}, NotAfter: now.Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	client := &x509.Certificate{SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "billing"}, NotAfter: now.Add(time.Hour)}
	issue := func(template *x509.Certificate, key, signer *rsa.PrivateKey) []byte {
		der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), signer)
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	for _, tc := range []struct {
		ca, client *rsa.PrivateKey
		accepted   bool
	}{{long, long, true}, {long, short, false}, {short, long, false}} {
		a := Authority{Certificates: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issue(ca, tc.ca, tc.ca)})}
		if _, err := a.verify([][]byte{issue(client, tc.client, tc.ca)}, nil, now); (err == nil) != tc.accepted {
			t.Errorf("a CA with %d bits and a client with %d: %v", tc.ca.N.BitLen(), tc.client.N.BitLen(), err)
		}
	}
}
