package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// encrypt has the standbys connect with TLS, as Quorate's regions do. The clients of both go without.
func (q *quorumCommit) encrypt(ctx context.Context) error {
	if err := writeServerCertificate(q.primary.DataDir()); err != nil {
		return fmt.Errorf("give the peer a certificate: %w", err)
	}
	if err := execAll(ctx, q.dsn(), "ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"); err != nil {
		return err
	}
	// A standby connects again, and prefers TLS.
	err := await(ctx, time.Minute, "the standbys to use TLS", func() error {
		return exec1(ctx, q.dsn(), fmt.Sprintf(`DO $$ BEGIN
			PERFORM pg_terminate_backend(pid) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE NOT ssl;
			ASSERT (SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl) = %d; END $$`, len(q.standbys)))
	})
	if err != nil {
		return err
	}
	return q.awaitQuorum(ctx, len(q.standbys))
}

// writeServerCertificate writes one that signs itself, where PostgreSQL looks by default.
func writeServerCertificate(dataDir string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"localhost"}, NotAfter: time.Now().AddDate(0, 0, 7)}
	certificate, errCertificate := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	private, errKey := x509.MarshalPKCS8PrivateKey(key)
	dir, errDir := os.Stat(dataDir)
	if err := errors.Join(errCertificate, errKey, errDir); err != nil {
		return err
	}
	owner := dir.Sys().(*syscall.Stat_t)
	for name, block := range map[string]*pem.Block{"server.crt": {Type: "CERTIFICATE", Bytes: certificate}, "server.key": {Type: "PRIVATE KEY", Bytes: private}} {
		path := filepath.Join(dataDir, name)
		if err := errors.Join(os.WriteFile(path, pem.EncodeToMemory(block), 0o600), os.Chown(path, int(owner.Uid), int(owner.Gid))); err != nil {
			return err
		}
	}
	return nil
}
