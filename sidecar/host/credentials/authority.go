package credentials

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"
)

// Authority issues certificates for a cluster without a CA of its own: paxosctl cert
// and the sandbox use it. Its files are ca.crt and ca.key in one directory.
type Authority struct {
	Dir     string
	Cluster string
	cert    *x509.Certificate
	key     crypto.Signer
}

const (
	authorityCert = "ca.crt"
	authorityKey  = "ca.key"
	// authorityLife is that of a CA; certificates live as long as their issuer is asked.
	authorityLife = 10 * 365 * 24 * time.Hour
	clockSkew     = 5 * time.Minute // by which a certificate is valid before it was made
)

// CA is the path of the certificate that all regions get.
func (a *Authority) CA() string { return filepath.Join(a.Dir, authorityCert) }

// Certificate returns the CA's own, as DER.
func (a *Authority) Certificate() []byte { return a.cert.Raw }

// NewAuthority makes the CA of a cluster, and refuses to replace one.
func NewAuthority(dir, cluster string) (*Authority, error) {
	identity := Identity{Cluster: cluster}
	if _, err := ParseIdentity(identity.URI()); err != nil {
		return nil, fmt.Errorf("cluster %q: use a-z, 0-9, _ and -, at most 32", cluster)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Quorate CA of cluster " + cluster}, URIs: []*url.URL{identity.URI()},
		NotBefore: time.Now().Add(-clockSkew), NotAfter: time.Now().Add(authorityLife),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := writeKey(filepath.Join(dir, authorityKey), key); err != nil {
		return nil, err
	}
	if err := writeCert(filepath.Join(dir, authorityCert), der); err != nil {
		return nil, err
	}
	return OpenAuthority(dir)
}

// OpenAuthority reads a CA that NewAuthority made.
func OpenAuthority(dir string) (*Authority, error) {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, authorityCert), filepath.Join(dir, authorityKey))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: make the cluster's CA with `paxosctl cert init`, or name its directory", err)
	}
	if err != nil {
		return nil, fmt.Errorf("CA in %s: %w", dir, err)
	}
	identity, err := IdentityOf(pair.Leaf)
	if err != nil || !pair.Leaf.IsCA {
		return nil, fmt.Errorf("%s is not a CA made by `paxosctl cert init`", filepath.Join(dir, authorityCert))
	}
	signer, ok := pair.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("CA in %s: its key cannot sign", dir)
	}
	return &Authority{Dir: dir, Cluster: identity.Cluster, cert: pair.Leaf, key: signer}, nil
}

// Issue makes a key and a certificate for a holder, NAME.crt and NAME.key in dir. Hosts are
// names and addresses under which clients that check host names reach it.
func (a *Authority) Issue(dir, name string, holder Identity, hosts []string, life time.Duration) (Files, error) {
	files := Files{CA: a.CA(), Cert: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key")}
	holder.Cluster = a.Cluster
	if _, err := ParseIdentity(holder.URI()); err != nil || holder.Region == "" && holder.Role == "" {
		return Files{}, fmt.Errorf("%s is neither a region nor a role", holder)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Files{}, err
	}
	der, err := a.sign(leafTemplate(name, holder, hosts), key.Public(), life)
	if err != nil {
		return Files{}, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Files{}, err
	}
	if err := writeKey(files.Key, key); err != nil {
		return Files{}, err
	}
	return files, writeCert(files.Cert, der)
}

func leafTemplate(name string, holder Identity, hosts []string) *x509.Certificate {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, URIs: []*url.URL{holder.URI()}}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return template
}

// Renew replaces a certificate file by one for the same holder, hosts and key, so that
// at no moment the files do not fit together. It returns the new certificate.
func (a *Authority) Renew(file string, life time.Duration) (*x509.Certificate, error) {
	old, err := ReadCertificate(file)
	if err != nil {
		return nil, err
	}
	if identity, err := IdentityOf(old); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	} else if identity.Cluster != a.Cluster || old.IsCA {
		return nil, fmt.Errorf("%s belongs to %s, and this CA issues for regions and roles of cluster %s", file, identity, a.Cluster)
	}
	der, err := a.sign(&x509.Certificate{Subject: old.Subject, URIs: old.URIs, DNSNames: old.DNSNames, IPAddresses: old.IPAddresses}, old.PublicKey, life)
	if err != nil {
		return nil, err
	}
	if err := writeCert(file, der); err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

func (a *Authority) sign(template *x509.Certificate, key crypto.PublicKey, life time.Duration) ([]byte, error) {
	template.NotBefore, template.NotAfter = time.Now().Add(-clockSkew), time.Now().Add(life)
	if life <= 0 || template.NotAfter.After(a.cert.NotAfter) {
		return nil, fmt.Errorf("a certificate of this CA can last until %s", a.cert.NotAfter.UTC().Format(time.DateOnly))
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	template.BasicConstraintsValid = true
	return x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
}

// ReadCertificate reads the first certificate of a PEM file.
func ReadCertificate(file string) (*x509.Certificate, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for {
		block, rest := pem.Decode(text)
		if block == nil {
			return nil, fmt.Errorf("%s holds no certificate in PEM format", file)
		}
		if block.Type == "CERTIFICATE" {
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
			return cert, nil
		}
		text = rest
	}
}

// writeKey refuses to replace a key, because its certificate may still be in use.
func writeKey(path string, key crypto.Signer) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(pem.Encode(f, &pem.Block{Type: "PRIVATE KEY", Bytes: der}), f.Close())
}

// writeCert replaces a file at once.
func writeCert(path string, der []byte) error {
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	if err := os.WriteFile(path+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
