package snapshot

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

func TestConnectionSettings(t *testing.T) {
	home := t.TempDir()
	services := filepath.Join(home, "services")
	if err := os.WriteFile(services, []byte("[app]\nsslcert=/from/service\nsslmode=require\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name, connString string
		want             map[string]string
	}{
		{"words", ` sslmode = verify-ca sslkey='/a b/it\'s' sslcert=/x\ y`, map[string]string{"sslmode": "verify-ca", "sslkey": "/a b/it's", "sslcert": "/x y"}},
		{"empty value at the end", `user=a sslcert=`, map[string]string{"user": "a", "sslcert": ""}},
		{"address", `postgres://u:p%3F@h1:1,h2:2/db?sslrootcert=%2Fa%20b&sslmode=require`, map[string]string{"sslrootcert": "/a b", "sslmode": "require"}},
		{"address as of JDBC", `postgresql://h/db?ssl=true`, map[string]string{"ssl": "true", "sslmode": "require"}},
		{"service gives what is not written", `service=app sslmode=disable servicefile=` + services, map[string]string{"service": "app", "servicefile": services, "sslmode": "disable", "sslcert": "/from/service"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := connectionSettings(tc.connString)
			if err != nil || !maps.Equal(got, tc.want) {
				t.Errorf("%q, %v; want %q", got, err, tc.want)
			}
		})
	}
	for _, broken := range []string{"sslmode", "sslkey='/a", "service=none servicefile=" + services} {
		if got, err := connectionSettings(broken); err == nil {
			t.Errorf("%s: %q, want an error", broken, got)
		}
	}
}

// TestServerThatAsksForCertificates copies an image between databases of a server that
// accepts the role only with a certificate.
func TestServerThatAsksForCertificates(t *testing.T) {
	s := postgrestest.Start(t, nil)
	certificate, key := certify(t, s, "secured")
	hba := "hostssl all secured 127.0.0.1/32 cert\nhost all postgres 127.0.0.1/32 trust\n"
	if err := os.WriteFile(filepath.Join(s.DataDir(), "pg_hba.conf"), []byte(hba), 0o600); err != nil {
		t.Fatal(err)
	}
	admin := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, admin, "CREATE ROLE secured SUPERUSER LOGIN", "CREATE DATABASE a", "CREATE DATABASE b TEMPLATE template0",
		"ALTER SYSTEM SET ssl_cert_file = '"+certificate+"'", "ALTER SYSTEM SET ssl_key_file = '"+key+"'", "ALTER SYSTEM SET ssl_ca_file = '"+certificate+"'", "ALTER SYSTEM SET ssl = on",
		"SELECT pg_reload_conf()")
	postgrestest.Exec(t, postgrestest.Connect(t, s, "a"), "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	dsn := func(db string) string {
		return fmt.Sprintf("host=127.0.0.1 port=%d user=secured dbname=%s sslmode=verify-ca sslrootcert=%s sslcert=%s sslkey=%s", s.Port, db, certificate, certificate, key)
	}
	eventually.True(t, time.Minute, "the server offers TLS", func() bool { return one[string](t, admin, "SHOW ssl") == "on" })
	m, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: dsn("a")}, 1<<20), dsn("b")))
	if err != nil || m.Rows != 1 {
		t.Fatalf("%d rows, %v", m.Rows, err)
	}
}

// certify creates a self-signed certificate for both ends, in a place where the server
// can read it.
func certify(t *testing.T, s *postgres.Server, name string) (certificate, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	public, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(s.DataDir())
	if err != nil {
		t.Fatal(err)
	}
	owner := info.Sys().(*syscall.Stat_t)
	write := func(file, kind string, content []byte) string {
		path := filepath.Join(s.Dir, file)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(path, int(owner.Uid), int(owner.Gid)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	return write("tls.crt", "CERTIFICATE", public), write("tls.key", "PRIVATE KEY", secret)
}
