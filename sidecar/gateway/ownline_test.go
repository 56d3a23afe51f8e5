package gateway

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/skip"
)

// away is the address of clients whose line is not that of the sidecar.
const away = "127.9.0.7"

// sidecarsLines admit the sidecars, and anyone on their machines with a password.
var sidecarsLines = []string{"local all postgres trust", "host all postgres 127.0.0.1/32 trust", "host all all 127.0.0.1/32 scram-sha-256"}

func connectFrom(ctx context.Context, address, dsn string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}).DialContext
	return pgx.ConnectConfig(ctx, cfg)
}

// expectFrom is expectLogin for a client at an address.
func expectFrom(t *testing.T, address, dsn, refusal string) {
	t.Helper()
	conn, err := connectFrom(t.Context(), address, dsn)
	if err == nil {
		conn.Close(context.Background())
	}
	if (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
		t.Errorf("%s from %s: got %v, want %q", dsn, address, err, refusal)
	}
}

func mustConnectAway(t *testing.T, dsn string) *pgx.Conn {
	t.Helper()
	conn, err := connectFrom(t.Context(), away, dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// admit gives all servers a pg_hba.conf that ends with sidecarsLines.
func (r *regions) admit(t *testing.T, lines ...string) {
	t.Helper()
	r.write(t, "pg_hba.conf", append(lines, sidecarsLines...)...)
	r.reload(t)
}

func TestOwnLineDecides(t *testing.T) {
	skip.Unless(t, skip.Long)
	all := start(t, func(c *Config) { c.Region.EnforcePgHBA, c.Region.Gateway.ReuseSessions = true, time.Minute })
	client := all.dsn("r2", "client:secret", "")

	t.Run("both ports, and reused sessions", func(t *testing.T) {
		all.admit(t, "host all trusted 127.9.0.0/24 reject", "hostssl app +boss 127.9.0.0/24 trust", "host all single all radius radiusservers=127.0.0.1 radiussecrets=unused")
		for _, dsn := range []string{client, all.dsn("r1", "client:secret", ""), all.readDSN("r2", "client:secret")} {
			expectFrom(t, away, dsn, "")
			expectFrom(t, "127.8.0.7", dsn, `no pg_hba.conf entry for host "127.8.0.7", user "client", database "app", SSL encryption`)
			expectFrom(t, away, strings.Replace(dsn, "verify-full", "disable", 1), "no pg_hba.conf entry")
			expectFrom(t, away, strings.Replace(dsn, "secret", "wrong", 1), "password authentication failed")
		}
		expectFrom(t, away, client+"dbname=postgres", "no pg_hba.conf entry")
		expectFrom(t, away, client+"replication=on", "no pg_hba.conf entry for replication")
		expectFrom(t, away, all.dsn("r2", "postgres:secret", ""), "no pg_hba.conf entry") // a superuser is in no group
		expectFrom(t, away, all.dsn("r2", "trusted:secret", ""), "pg_hba.conf rejects connection")
		expectFrom(t, away, all.dsn("r2", "single:secret", ""), "pg_hba.conf line 3 asks for RADIUS")
	})

	t.Run("what the server has not loaded does not count", func(t *testing.T) {
		all.admit(t, "host all all 127.9.0.0/24 scram-sha-256")
		expectFrom(t, away, client, "")
		open := "host all all 127.8.0.0/24 scram-sha-256"
		all.admit(t, open, "host all all nowhere scram-sha-265")
		expectFrom(t, away, client, "")
		expectFrom(t, "127.8.0.7", client, "no pg_hba.conf entry")

		all.admit(t, "host all all 127.9.0.0/24 scram-sha-256")
		time.Sleep(20 * time.Millisecond) // files get their times from a coarse clock
		all.write(t, "pg_hba.conf", append([]string{open}, sidecarsLines...)...)
		expectFrom(t, "127.8.0.7", client, "no pg_hba.conf entry")
		all.reload(t)
		expectFrom(t, "127.8.0.7", client, "")
		expectFrom(t, away, client, "no pg_hba.conf entry")
	})

	t.Run("quotes", func(t *testing.T) {
		all.write(t, "names", `"all" # and "replication"`)
		all.admit(t, `host app \`, " @names 127.9.0.0/24 scram-sha-256")
		expectFrom(t, away, client, "pg_hba.conf line 1 cannot be evaluated")
	})

	t.Run("the next leader's line", func(t *testing.T) {
		all.admit(t, "host all all 127.9.0.0/24 scram-sha-256")
		conn := mustConnectAway(t, client)
		all.admit(t)
		all.transfer(t, "r1", "r2", false)
		if err := conn.Ping(t.Context()); err == nil {
			t.Error("a session has moved to a region that does not admit its client")
		}
		all.elect("r1")
	})

	t.Run("passwords that the server checks", func(t *testing.T) { testCheckedPasswords(t, all) })
	t.Run("certificates", func(t *testing.T) { testCertificates(t, all) })

	t.Run("a reload that locks the sidecar out", func(t *testing.T) {
		all.elect("r1")
		all.admit(t, "host postgres postgres all reject", "host all all 127.9.0.0/24 scram-sha-256")
		expectFrom(t, away, client, "")
	})
}

func testCheckedPasswords(t *testing.T, all *regions) {
	const line = "host app old 127.9.0.0/24 password" // the password of that role is stored as MD5
	dsn := all.dsn("r1", "old:secret", "")
	all.admit(t, line, "local app old trust")
	expectFrom(t, away, strings.Replace(dsn, "secret", "wrong", 1), "no line by which the sidecar can log in")
	all.admit(t, line, "local app old password")
	expectFrom(t, away, strings.Replace(dsn, "verify-full", "disable", 1), "only over TLS")
	expectFrom(t, away, dsn, "")
	expectFrom(t, away, strings.Replace(dsn, "secret", "wrong", 1), "password authentication failed")

	var sessions []*pgx.Conn
	for range 4 {
		sessions = append(sessions, mustConnectAway(t, dsn))
	}
	all.transfer(t, "r1", "r2", false)
	for _, conn := range sessions {
		if err := conn.Ping(t.Context()); err != nil {
			t.Errorf("a session has not moved: %v", err)
		}
	}

	failures := func() int {
		text, err := os.ReadFile(all.servers["r1"].LogFile())
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(string(text), `password authentication failed for user "old"`)
	}
	before := failures()
	all.exec(t, "ALTER ROLE old PASSWORD 'changed'")
	all.transfer(t, "r2", "r1", false)
	for _, conn := range sessions {
		if conn.Ping(t.Context()) == nil {
			t.Error("a session has moved with a former password")
		}
	}
	if tried := failures() - before; tried != 1 {
		t.Errorf("the former password was tried %d times", tried)
	}
}

// issuer is a CA of clients.
type issuer struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// issue returns a certificate with its key. Without a CA it is that of a new CA.
func issue(t *testing.T, ca *issuer, name string, serial int64) *issuer {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	if ca == nil {
		template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
		ca = &issuer{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, key.Public(), ca.key)
	if err == nil {
		template, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return &issuer{template, key}
}

func inPEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// pair returns the certificate and its key, as one file can have them.
func (i *issuer) pair(t *testing.T) string {
	t.Helper()
	key, err := x509.MarshalECPrivateKey(i.key)
	if err != nil {
		t.Fatal(err)
	}
	return inPEM("EC PRIVATE KEY", key) + inPEM("CERTIFICATE", i.certificate.Raw)
}

// testFailedReloadOfTLS replaces the CA, and then only its list, while the servers' key has a mode that they refuse.
func testFailedReloadOfTLS(t *testing.T, all *regions, ca *issuer, good string, with func(string, *issuer) string) {
	setMode := func(mode os.FileMode) {
		for _, server := range all.servers {
			if err := os.Chmod(filepath.Join(server.DataDir(), "server.pem"), mode); err != nil {
				t.Fatal(err)
			}
		}
	}
	next := issue(t, nil, "other clients", 1)
	setMode(0o644)
	for _, now := range []*issuer{next, ca} {
		all.write(t, "clients.crt", inPEM("CERTIFICATE", now.certificate.Raw))
		all.write(t, "clients.crl", now.revoking(t, 14))
		all.reload(t)
		expectFrom(t, away, good, "")
		expectFrom(t, away, with("bare", issue(t, next, "bare@shop", 3)), "requires a valid client certificate")
		expectFrom(t, away, with("bare", issue(t, ca, "bare@shop", 13)), "requires a valid client certificate")
	}
	setMode(0o600)
	all.reload(t)
	expectFrom(t, away, with("bare", issue(t, ca, "bare@shop", 13)), "")
}

// revoking returns a list of revocations with one entry.
func (i *issuer) revoking(t *testing.T, serial int64) string {
	list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-time.Hour), NextUpdate: time.Now().Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: big.NewInt(serial), RevocationTime: time.Now()}}}, i.certificate, i.key)
	if err != nil {
		t.Fatal(err)
	}
	return inPEM("X509 CRL", list)
}

// useTLS has the servers offer TLS from their next reload on, and returns the CA whose clients they accept.
func (r *regions) useTLS(t *testing.T) *issuer {
	t.Helper()
	ca := issue(t, nil, "clients", 1)
	r.write(t, "clients.crt", inPEM("CERTIFICATE", ca.certificate.Raw))
	r.write(t, "clients.crl", ca.revoking(t, 13))
	r.write(t, "server.pem", issue(t, ca, "server", 2).pair(t))
	for _, server := range r.servers {
		dir, err := os.Stat(server.DataDir())
		if err != nil {
			t.Fatal(err)
		}
		owner, key := dir.Sys().(*syscall.Stat_t), filepath.Join(server.DataDir(), "server.pem")
		if os.Chown(key, int(owner.Uid), int(owner.Gid)) != nil || os.Chmod(key, 0o600) != nil {
			t.Fatal("cannot give the server its key")
		}
		postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "ALTER SYSTEM SET ssl = on", "ALTER SYSTEM SET ssl_cert_file = 'server.pem'",
			"ALTER SYSTEM SET ssl_key_file = 'server.pem'", "ALTER SYSTEM SET ssl_ca_file = 'clients.crt'", "ALTER SYSTEM SET ssl_crl_file = 'clients.crl'")
	}
	return ca
}

// A line for the sidecar's address may demand a certificate beside the password. Clients' sessions then need the one in postgres.dsn.
func TestSessionsPresentTheSidecarsCertificate(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "sidecar.pem")
	present := func(holder *issuer) {
		if err := os.WriteFile(file, []byte(holder.pair(t)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	present(issue(t, nil, "a stranger", 1))
	all := start(t, func(c *Config) {
		if c.Region.Region != "r1" {
			return
		}
		c.Region.Postgres.DSN += fmt.Sprintf("?sslmode=prefer&sslcert=%s&sslkey=%[1]s", file)
		db, err := pgserver.New(pgserver.Config{Postgres: c.Region.Postgres, Shard: "main", Logger: c.Logger})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		c.Database = db
	})
	present(issue(t, all.useTLS(t), "sidecar", 3)) // The file is renewed while the sidecar runs.
	all.admit(t, "hostssl app client 127.0.0.1/32 scram-sha-256 clientcert=verify-ca", "host app client all reject")
	expectLogin(t, all.dsn("r2", "client:secret", ""), "")
	expectLogin(t, all.readDSN("r1", "client:secret"), "")
}

func testCertificates(t *testing.T, all *regions) {
	ca := all.useTLS(t)
	with := func(role string, holder *issuer) string {
		file := filepath.Join(t.TempDir(), "client.pem")
		if err := os.WriteFile(file, []byte(holder.pair(t)), 0o600); err != nil {
			t.Fatal(err)
		}
		return all.dsn("r2", role, fmt.Sprintf("sslcert=%s&sslkey=%[1]s", file))
	}
	all.write(t, "pg_ident.conf", `people /^(.*)@shop$ \1`, `people /^whole \1`, "sidecar /. bare")
	lines := []string{"hostssl app client 127.9.0.0/24 scram-sha-256 clientcert=verify-full", "hostssl app all 127.9.0.0/24 cert map=people"}
	good := with("bare", issue(t, ca, "bare@shop", 3))
	all.admit(t, append(lines, "local app bare trust")...)
	expectFrom(t, away, good, "no line by which the sidecar can log in")

	all.admit(t, append(lines, "local app bare,whole peer map=sidecar")...)
	for dsn, refusal := range map[string]string{
		good:                      "",
		all.dsn("r2", "bare", ""): "requires a valid client certificate",
		with("bare", issue(t, ca, "bare@shop", 13)):                         "requires a valid client certificate",
		with("bare", issue(t, issue(t, nil, "clients", 1), "bare@shop", 3)): "requires a valid client certificate",
		with("bare", issue(t, ca, "client@shop", 4)):                        "certificate authentication failed",
		with("whole", issue(t, ca, "whole", 5)):                             "certificate authentication failed",
		with("client:secret", issue(t, ca, "client", 6)):                    "",
		with("client:wrong", issue(t, ca, "client", 6)):                     "password authentication failed",
		with("client:secret", issue(t, ca, "bare", 7)):                      "certificate authentication failed",
	} {
		expectFrom(t, away, dsn, refusal)
	}
	testFailedReloadOfTLS(t, all, ca, good, with)
	conn := mustConnectAway(t, good)
	all.transfer(t, "r1", "r2", false)
	var role, at string
	if err := conn.QueryRow(t.Context(), "SELECT session_user, current_setting('port')").Scan(&role, &at); err != nil || role != "bare" || at != fmt.Sprint(all.servers["r2"].Port) {
		t.Errorf("after the transfer the session is %q at port %s: %v", role, at, err)
	}
}
