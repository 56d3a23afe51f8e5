package credentials

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const month = 30 * 24 * time.Hour

func authority(t *testing.T, cluster string) *Authority {
	t.Helper()
	a, err := NewAuthority(filepath.Join(t.TempDir(), "ca"), cluster)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func issue(t *testing.T, a *Authority, holder Identity, life time.Duration) Files {
	t.Helper()
	files, err := a.Issue(t.TempDir(), "holder", holder, []string{"localhost", "127.0.0.1"}, life)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func open(t *testing.T, files Files) *Keeper {
	t.Helper()
	k, err := Open(files)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// handshake connects over loopback and returns the result of each side.
func handshake(t *testing.T, server, client *tls.Config) (serverErr, clientErr error) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	served := make(chan error, 1)
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			served <- err
			return
		}
		defer conn.Close()
		side := tls.Server(conn, server)
		err = side.Handshake()
		if err == nil {
			_, err = side.Write([]byte{1})
		}
		served <- err
	}()
	raw, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	side := tls.Client(raw, client)
	// In TLS 1.3 a client learns that it was refused when it reads.
	if clientErr = side.Handshake(); clientErr == nil {
		_, clientErr = io.ReadFull(side, make([]byte, 1))
	}
	raw.Close()
	return <-served, clientErr
}

func TestHandshakes(t *testing.T) {
	ours, sameCluster, other := authority(t, "prod"), authority(t, "prod"), authority(t, "test")
	server := open(t, issue(t, ours, Identity{Region: "r1"}, month))
	for _, tc := range []struct {
		name      string
		client    Files
		accepts   Check // by the server
		expects   Check // by the client
		serverErr string
		clientErr string
	}{
		{name: "another region", client: issue(t, ours, Identity{Region: "r2"}, month), accepts: AnyRegion, expects: Region("r1")},
		{name: "an operator", client: issue(t, ours, Identity{Role: RoleRead}, month), accepts: AnyRole, expects: AnyRegion},
		{name: "an operator at a port for regions", client: issue(t, ours, Identity{Role: RoleAdmin}, month), accepts: AnyRegion, expects: AnyRegion,
			serverErr: "quorate://prod/role/admin is no region", clientErr: "bad certificate"},
		{name: "an address that leads to another region", client: issue(t, ours, Identity{Region: "r2"}, month), accepts: AnyRegion, expects: Region("r3"),
			serverErr: "bad certificate", clientErr: "quorate://prod/r1 answers where region r3 is expected"},
		{name: "another CA that uses the cluster's name", client: issue(t, sameCluster, Identity{Region: "r2"}, month), accepts: AnyRegion, expects: AnyRegion,
			serverErr: "bad certificate", clientErr: "unknown authority"},
		{name: "another cluster", client: issue(t, other, Identity{Region: "r2"}, month), accepts: AnyRegion, expects: AnyRegion,
			serverErr: "bad certificate", clientErr: "unknown authority"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			serverErr, clientErr := handshake(t, server.Server(tc.accepts), open(t, tc.client).Client(tc.expects))
			for _, side := range []struct {
				name string
				got  error
				want string
			}{{"server", serverErr, tc.serverErr}, {"client", clientErr, tc.clientErr}} {
				if side.want == "" && side.got != nil || side.want != "" && (side.got == nil || !strings.Contains(side.got.Error(), side.want)) {
					t.Errorf("the %s ended with %v, want %q", side.name, side.got, side.want)
				}
			}
		})
	}

	t.Run("no certificate", func(t *testing.T) {
		if err, _ := handshake(t, server.Server(AnyRegion), &tls.Config{InsecureSkipVerify: true}); err == nil {
			t.Error("the server accepted a client without a certificate")
		}
	})
	t.Run("TLS 1.2", func(t *testing.T) {
		client := open(t, issue(t, ours, Identity{Region: "r2"}, month)).Client(AnyRegion)
		client.MinVersion, client.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		if err, _ := handshake(t, server.Server(AnyRegion), client); err == nil {
			t.Error("the server accepted TLS 1.2")
		}
	})
	t.Run("one CA for two clusters", func(t *testing.T) {
		files := issue(t, other, Identity{Region: "r2"}, month)
		both, err := os.ReadFile(ours.CA())
		if err != nil {
			t.Fatal(err)
		}
		theirs, err := os.ReadFile(other.CA())
		if err != nil {
			t.Fatal(err)
		}
		bundle := filepath.Join(t.TempDir(), "bundle.crt")
		if err := os.WriteFile(bundle, append(both, theirs...), 0o600); err != nil {
			t.Fatal(err)
		}
		files.CA = bundle
		trusting := issue(t, ours, Identity{Region: "r1"}, month)
		trusting.CA = bundle
		_, err = handshake(t, open(t, trusting).Server(AnyRegion), open(t, files).Client(AnyRegion))
		if err == nil || !strings.Contains(err.Error(), "belongs to another cluster") {
			t.Errorf("clusters of one CA met with %v", err)
		}
	})
}

func TestReload(t *testing.T) {
	a := authority(t, "prod")
	files := issue(t, a, Identity{Region: "r1"}, 29*24*time.Hour)
	k := open(t, files)
	log := slog.New(slog.DiscardHandler)
	if p := k.Problem(time.Now()); !strings.Contains(p, "expires on "+day(k.Expires())) {
		t.Errorf("a certificate that ends in 29 days is reported as %q", p)
	}
	if p := k.Problem(k.Expires().Add(time.Second)); !strings.Contains(p, "expired on") {
		t.Errorf("a certificate that has ended is reported as %q", p)
	}

	if _, err := a.Renew(files.Cert, 2*month); err != nil {
		t.Fatal(err)
	}
	k.reload(log)
	if left := time.Until(k.Expires()); left < month || k.Problem(time.Now()) != "" {
		t.Errorf("%v left after the renewal, reported as %q", left, k.Problem(time.Now()))
	}
	renewed := k.Expires()

	// Another region's certificate, and one without its key, are not used.
	for _, holder := range []Identity{{Region: "r2"}, {Region: "r1"}} {
		foreign := issue(t, a, holder, 3*month)
		text, err := os.ReadFile(foreign.Cert)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(files.Cert, text, 0o600); err != nil {
			t.Fatal(err)
		}
		k.reload(log)
		if !k.Expires().Equal(renewed) || !strings.Contains(k.Problem(time.Now()), "cannot be used") {
			t.Errorf("with the certificate of %v: expires %v, reported as %q", holder, k.Expires(), k.Problem(time.Now()))
		}
	}
}

func TestExpired(t *testing.T) {
	a := authority(t, "prod")
	k := open(t, issue(t, a, Identity{Region: "r1"}, month))
	var told strings.Builder
	log := slog.New(slog.NewTextHandler(&told, nil))
	k.tellExpired(time.Now(), log)
	if told.Len() > 0 {
		t.Errorf("the log says of a valid certificate: %s", told.String())
	}
	for range 2 {
		k.tellExpired(k.Expires().Add(time.Second), log)
	}
	if n := strings.Count(told.String(), "cert renew"); n != 1 {
		t.Errorf("the log says %d times what to do: %s", n, told.String())
	}
	if _, err := Open(issue(t, a, Identity{Region: "r1"}, time.Nanosecond)); err == nil || !strings.Contains(err.Error(), "expired on") || !strings.Contains(err.Error(), "cert renew") {
		t.Errorf("an expired certificate is opened with %v", err)
	}
}

func TestIdentities(t *testing.T) {
	for _, tc := range []struct {
		uri  string
		want Identity // zero: refused
	}{
		{"quorate://prod/r1", Identity{Cluster: "prod", Region: "r1"}},
		{"quorate://my_cluster/eu-west", Identity{Cluster: "my_cluster", Region: "eu-west"}},
		{"quorate://prod/role/operate", Identity{Cluster: "prod", Role: RoleOperate}},
		{"quorate://prod", Identity{Cluster: "prod"}},
		{"quorate://prod/role/root", Identity{}},
		{"quorate://prod/role", Identity{Cluster: "prod", Region: "role"}},
		{"quorate://prod/r1/", Identity{}},
		{"quorate://prod/r1?x=1", Identity{}},
		{"quorate://prod/R1", Identity{}},
		{"quorate://u@prod/r1", Identity{}},
		{"quorate:///r1", Identity{}},
	} {
		u, err := url.Parse(tc.uri)
		if err != nil {
			t.Fatal(err)
		}
		got, err := ParseIdentity(u)
		if got != tc.want || (err == nil) != (tc.want != Identity{}) {
			t.Errorf("%s is read as %+v, %v; want %+v", tc.uri, got, err, tc.want)
		}
	}
}

func TestRoles(t *testing.T) {
	for _, tc := range []struct {
		has, needs Role
		want       bool
	}{
		{RoleRead, RoleRead, true}, {RoleRead, RoleOperate, false}, {RoleOperate, RoleRead, true}, {RoleAdmin, RoleOperate, true},
		{RoleOperate, RoleAdmin, false}, {RoleFeed, RoleRead, false}, {RoleAdmin, RoleFeed, false}, {"", RoleRead, false},
	} {
		if got := tc.has.Includes(tc.needs); got != tc.want {
			t.Errorf("role %q where %q is needed: %v", tc.has, tc.needs, got)
		}
	}
}

// TestAuthority tries what would replace keys or issue nonsense.
func TestAuthority(t *testing.T) {
	a := authority(t, "prod")
	if _, err := NewAuthority(a.Dir, "prod"); err == nil {
		t.Error("a CA was replaced")
	}
	dir := t.TempDir()
	for _, tc := range []struct {
		name   string
		holder Identity
		life   time.Duration
	}{
		{"nobody", Identity{}, month}, {"unknown role", Identity{Role: "root"}, month}, {"no name", Identity{Region: "R 1"}, month},
		{"longer than the CA", Identity{Region: "r1"}, 11 * 365 * 24 * time.Hour}, {"ended", Identity{Region: "r1"}, -time.Hour},
	} {
		if files, err := a.Issue(dir, "x", tc.holder, nil, tc.life); err == nil {
			t.Errorf("%s: issued %v", tc.name, files)
		}
	}
	if _, err := a.Renew(a.CA(), month); err == nil {
		t.Error("the CA's certificate was renewed as a region's")
	}
	key, err := os.Stat(filepath.Join(a.Dir, authorityKey))
	if err != nil || key.Mode().Perm() != 0o600 {
		t.Errorf("the CA's key: %v, %v", key.Mode(), err)
	}
}
