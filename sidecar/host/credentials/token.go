package credentials

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net/url"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// Token lets one new machine ask for the certificate of one region. It is a secret until it is
// used. Its text is tokenPrefix and, in base64url, the fields in DER and their CRC-32.
type Token struct {
	Peers       []string // addresses of the cluster's regions
	CA          []byte   // the certificates of ca.crt, one after the other
	Certificate []byte   // of quorate://CLUSTER/join/REGION
	Key         []byte   // PKCS #8
}

const tokenPrefix = "qj1-"

// Invite returns a token for a region, without Peers.
func (a *Authority) Invite(region string, life time.Duration) (Token, error) {
	holder := Identity{Cluster: a.Cluster, Invited: region}
	if _, err := ParseIdentity(holder.URI()); err != nil || region == "" {
		return Token{}, fmt.Errorf("region %q: use a-z, 0-9, _ and -, at most 32", region)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Token{}, err
	}
	var t Token
	if t.Certificate, err = a.sign(&x509.Certificate{Subject: pkix.Name{CommonName: "join"}, URIs: []*url.URL{holder.URI()}}, key.Public(), life); err != nil {
		return Token{}, err
	}
	if t.Key, err = x509.MarshalPKCS8PrivateKey(key); err != nil {
		return Token{}, err
	}
	text, err := os.ReadFile(a.CA())
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			t.CA = append(t.CA, block.Bytes...)
		}
	}
	return t, err
}

// Certify returns a region's certificate for a public key in PKIX form, whose private key stays on
// the region's machine.
func (a *Authority) Certify(region string, publicKey []byte, hosts []string, life time.Duration) ([]byte, error) {
	key, err := x509.ParsePKIXPublicKey(publicKey)
	if err != nil {
		return nil, err
	}
	return a.sign(leafTemplate(region, Identity{Cluster: a.Cluster, Region: region}, hosts), key, life)
}

// Text returns the token as operators pass it on.
func (t Token) Text() (string, error) {
	der, err := asn1.Marshal(t)
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(binary.BigEndian.AppendUint32(der, crc32.ChecksumIEEE(der))), err
}

// ParseToken reads what Text returns, also if a terminal has broken it into lines.
func ParseToken(text string) (t Token, err error) {
	encoded, ok := strings.CutPrefix(strings.Join(strings.Fields(text), ""), tokenPrefix)
	if !ok {
		return t, errors.New("this is no token: one begins with " + tokenPrefix)
	}
	b, err := base64.RawURLEncoding.DecodeString(encoded)
	end := len(b) - crc32.Size
	if err != nil || end < 0 || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return t, errors.New("the token is incomplete or damaged: copy all of it")
	}
	if _, err := asn1.Unmarshal(b[:end], &t); err != nil {
		return t, fmt.Errorf("the token cannot be read: %w", err)
	}
	return t, nil
}

// Leaf returns the token's certificate, which says how long it is valid.
func (t Token) Leaf() (*x509.Certificate, error) { return x509.ParseCertificate(t.Certificate) }

// Keeper returns the credentials with which the holder calls the cluster's regions.
func (t Token) Keeper() (*Keeper, error) {
	leaf, err := t.Leaf()
	if err != nil {
		return nil, err
	}
	if time.Now().After(leaf.NotAfter) {
		return nil, fmt.Errorf("the token expired at %s: run paxosctl member add again", leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	ca, err := t.authorities()
	if err != nil {
		return nil, err
	}
	m, identity, err := Files{CA: "the token", Cert: "of the token", Key: "of the token"}.parse([3][]byte{ca, asPEM("CERTIFICATE", t.Certificate), asPEM("PRIVATE KEY", t.Key)})
	if err != nil {
		return nil, err
	}
	k := &Keeper{identity: identity}
	k.now.Store(m)
	return k, nil
}

func (t Token) authorities() (text []byte, err error) {
	certs, err := x509.ParseCertificates(t.CA)
	for _, cert := range certs {
		text = append(text, asPEM("CERTIFICATE", cert.Raw)...)
	}
	return text, err
}

// Install writes the token's CA and a certificate that was issued for the key in files, and
// checks that they fit together.
func (t Token) Install(files Files, certificate []byte) error {
	ca, err := t.authorities()
	if err != nil {
		return err
	}
	if there, err := os.ReadFile(files.CA); err == nil && len(there) > 0 && !bytes.Equal(there, ca) {
		return fmt.Errorf("%s is another CA than the token's: move it away", files.CA)
	}
	if err := errors.Join(os.WriteFile(files.CA, ca, 0o644), writeCert(files.Cert, certificate)); err != nil {
		return err
	}
	_, err = Open(files)
	return err
}

func asPEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// EnsureKey returns the public key, in PKIX form, of the private key in a file. It makes that if
// it is missing, so that a machine which tries again shows the same key.
func EnsureKey(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return nil, err
		}
		if err := writeKey(path, key); err != nil {
			return nil, err
		}
		return x509.MarshalPKIXPublicKey(key.Public())
	}
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		key, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if signer, ok := key.(crypto.Signer); ok {
			return x509.MarshalPKIXPublicKey(signer.Public())
		}
	}
	return nil, fmt.Errorf("%s holds no private key: move it away", path)
}

// Fingerprint returns the SHA-256 of a certificate or a public key, in hex.
func Fingerprint(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// CertificateOf returns the certificate behind Of; nil if the connection is not encrypted.
func CertificateOf(ctx context.Context) *x509.Certificate {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.PeerCertificates) > 0 {
			return info.State.PeerCertificates[0]
		}
	}
	return nil
}

// RegionOrInvited accepts the sidecars of the cluster's regions, and the holders of tokens.
func RegionOrInvited(other Identity) error {
	if other.Invited != "" {
		return nil
	}
	return AnyRegion(other)
}
