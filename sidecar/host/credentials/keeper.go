package credentials

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"sync/atomic"
	"time"
)

const (
	reloadInterval = 10 * time.Second
	// ExpiryNotice is how long before its end a certificate is reported.
	ExpiryNotice = 30 * 24 * time.Hour
)

// Files are the PEM files that one holder of a certificate has.
type Files struct {
	CA   string // certificates of the CAs that both sides must have been issued by
	Cert string // the holder's certificate, and the intermediate ones up to the CA's
	Key  string
}

// Keeper has a holder's certificate and the CAs as its files last had them. It is safe
// for concurrent use.
type Keeper struct {
	files    Files
	identity Identity
	now      atomic.Pointer[material]
	problem  atomic.Pointer[string] // why the files as they are now cannot be used
	told     time.Time              // the end of the certificate that the log last said has expired
}

// material is what a set of files holds.
type material struct {
	texts [3][]byte
	pair  tls.Certificate
	cas   *x509.CertPool
}

// Open reads the files.
func Open(files Files) (*Keeper, error) {
	texts, err := files.read()
	if err != nil {
		return nil, err
	}
	m, identity, err := files.parse(texts)
	if err != nil {
		return nil, err
	}
	k := &Keeper{files: files, identity: identity}
	k.now.Store(m)
	return k, nil
}

// read returns the texts of the files: CA, certificate, key.
func (f Files) read() (texts [3][]byte, err error) {
	for i, path := range []string{f.CA, f.Cert, f.Key} {
		if texts[i], err = os.ReadFile(path); err != nil {
			return texts, fmt.Errorf("tls: %w", err)
		}
	}
	return texts, nil
}

func (f Files) parse(texts [3][]byte) (*material, Identity, error) {
	m := &material{texts: texts, cas: x509.NewCertPool()}
	if !m.cas.AppendCertsFromPEM(texts[0]) {
		return nil, Identity{}, fmt.Errorf("tls: %s holds no certificate in PEM format", f.CA)
	}
	var err error
	if m.pair, err = tls.X509KeyPair(texts[1], texts[2]); err != nil {
		return nil, Identity{}, fmt.Errorf("tls: certificate %s with key %s: %w", f.Cert, f.Key, err)
	}
	identity, err := IdentityOf(m.pair.Leaf)
	if err != nil {
		return nil, Identity{}, fmt.Errorf("tls: %s: %w", f.Cert, err)
	}
	if ends := m.pair.Leaf.NotAfter; time.Now().After(ends) {
		return nil, Identity{}, fmt.Errorf("tls: the certificate %s expired on %s: replace the file (paxosctl cert renew)", f.Cert, day(ends))
	}
	uses := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if identity.Region != "" {
		uses = append(uses, x509.ExtKeyUsageServerAuth)
	}
	for _, use := range uses {
		if err := m.verify(m.chain(), use); err != nil {
			return nil, Identity{}, fmt.Errorf("tls: the CAs in %s do not vouch for %s: %w", f.CA, f.Cert, err)
		}
	}
	return m, identity, nil
}

// chain is the holder's own certificate and those it sends along.
func (m *material) chain() []*x509.Certificate {
	certs := make([]*x509.Certificate, 0, len(m.pair.Certificate))
	for _, der := range m.pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			certs = append(certs, cert)
		}
	}
	return certs
}

// verify checks that the first of certs was issued by one of the CAs, for such a use.
func (m *material) verify(certs []*x509.Certificate, usage ...x509.ExtKeyUsage) error {
	if len(certs) == 0 {
		return errors.New("no certificate")
	}
	options := x509.VerifyOptions{Roots: m.cas, Intermediates: x509.NewCertPool(), KeyUsages: usage}
	for _, cert := range certs[1:] {
		options.Intermediates.AddCert(cert)
	}
	_, err := certs[0].Verify(options)
	return err
}

// Identity is whom the certificate belongs to.
func (k *Keeper) Identity() Identity { return k.identity }

// Authorities returns the certificates of the CAs, as PEM.
func (k *Keeper) Authorities() []byte { return k.now.Load().texts[0] }

// Expires is when the certificate in use ends.
func (k *Keeper) Expires() time.Time { return k.now.Load().pair.Leaf.NotAfter }

// Problem says what an operator should do about the files; empty: nothing.
func (k *Keeper) Problem(now time.Time) string {
	if p := k.problem.Load(); p != nil {
		return *p
	}
	ends := k.Expires()
	switch left := ends.Sub(now); {
	case left <= 0:
		return fmt.Sprintf("the certificate %s expired on %s, and no new connection succeeds: replace the file (paxosctl cert renew); no restart is needed", k.files.Cert, day(ends))
	case left < ExpiryNotice:
		return fmt.Sprintf("the certificate %s expires on %s: replace the file (paxosctl cert renew); no restart is needed", k.files.Cert, day(ends))
	}
	return ""
}

// Run reloads the files when they change, until ctx ends.
func (k *Keeper) Run(ctx context.Context, log *slog.Logger) error {
	tick := time.NewTicker(reloadInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			k.reload(log)
			k.tellExpired(time.Now(), log)
		}
	}
}

// tellExpired logs once that the certificate in use has expired: then paxosctl cannot ask
// this region for its HEALTH.
func (k *Keeper) tellExpired(now time.Time, log *slog.Logger) {
	if ends := k.Expires(); now.After(ends) && !ends.Equal(k.told) {
		k.told = ends
		log.Error("the certificate has expired, and no new connection succeeds: replace the file (paxosctl cert renew); no restart is needed", "certificate", k.files.Cert, "expired", ends)
	}
}

// reload reads the files again. While they are being replaced one by one they may not
// fit together: then what was read before stays in use.
func (k *Keeper) reload(log *slog.Logger) {
	var m *material
	texts, err := k.files.read()
	if err == nil {
		if reflect.DeepEqual(texts, k.now.Load().texts) {
			k.problem.Store(nil)
			return
		}
		var identity Identity
		if m, identity, err = k.files.parse(texts); err == nil && identity != k.identity {
			err = fmt.Errorf("tls: %s now belongs to %s, and before to %s", k.files.Cert, identity, k.identity)
		}
	}
	if err != nil {
		text := fmt.Sprintf("the TLS files were changed and cannot be used; the certificate read before them expires on %s: %v", day(k.Expires()), err)
		if before := k.problem.Swap(&text); before == nil || *before != text {
			log.Warn("TLS files cannot be used, keeping the previous ones", "err", err)
		}
		return
	}
	k.now.Store(m)
	k.problem.Store(nil)
	log.Info("TLS files reloaded", "certificate", k.files.Cert, "expires", m.pair.Leaf.NotAfter)
}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }
