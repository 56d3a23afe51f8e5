package changefeed

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
)

// TestFeedAccess tries each kind of certificate at the ports of the change feed.
func TestFeedAccess(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "c")
	if err != nil {
		t.Fatal(err)
	}
	state := func(name string, holder credentials.Identity) (credentials.Files, tls.ConnectionState) {
		files, err := ca.Issue(dir, name, holder, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		cert, err := credentials.ReadCertificate(files.Cert)
		if err != nil {
			t.Fatal(err)
		}
		return files, tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
	}
	files, _ := state("own", credentials.Identity{Region: "r1"})
	keeper, err := credentials.Open(files)
	if err != nil {
		t.Fatal(err)
	}
	access := tlsAccess(keeper, false)
	for _, tc := range []struct {
		name                    string
		holder                  credentials.Identity
		client, route, readOnly bool
	}{
		{"feed", credentials.Identity{Role: credentials.RoleFeed}, true, false, true},
		{"admin", credentials.Identity{Role: credentials.RoleAdmin}, true, false, false},
		{"operate", credentials.Identity{Role: credentials.RoleOperate}, false, false, true},
		{"region", credentials.Identity{Region: "r2"}, false, true, true},
	} {
		_, s := state(tc.name, tc.holder)
		client, route := access.Clients.VerifyConnection(s), access.Routes.VerifyConnection(s)
		if (client == nil) != tc.client || (route == nil) != tc.route || access.ReadOnly(s) != tc.readOnly {
			t.Errorf("%s: as a client %v, as a server %v, reads only %v", tc.name, client, route, access.ReadOnly(s))
		}
	}
	if tlsAccess(keeper, true).Routes != nil {
		t.Error("routes need certificates while regions may have none")
	}
}

func TestFeedWeaknessNamesItsCause(t *testing.T) {
	regions := func(voters int, witnessRoute string) *config.Config {
		cfg := &config.Config{Feed: config.Feed{Enabled: true}}
		for i := range voters {
			cfg.Regions = append(cfg.Regions, config.Region{Name: fmt.Sprint("r", i), Kind: config.KindVoter, NATSRoute: "route"})
		}
		cfg.Regions = append(cfg.Regions, config.Region{Name: "w", Kind: config.KindWitness, NATSRoute: witnessRoute})
		return cfg
	}
	for _, tc := range []struct {
		cfg            *config.Config
		feed, database int
		want           string
	}{
		{regions(2, "route"), 1, 1, ""},
		{regions(2, ""), 0, 1, "nats_route of w"},
		{regions(2, "route"), 0, 1, "has not joined"},
		{regions(6, "route"), 2, 3, "five replicas at most"},
	} {
		if text, _ := describeWeakness(tc.cfg, tc.feed, tc.database); !strings.Contains(text, tc.want) || (text == "") != (tc.want == "") {
			t.Errorf("%q, want %q", text, tc.want)
		}
	}
}
