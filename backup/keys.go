package backup

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"

	"quorate/replication/durable"
)

// Keys encrypt and sign what is written, and decrypt and check what is read.
type Keys struct {
	Recipients []age.Recipient // none: bodies are written in the clear
	Identities []age.Identity  // needed to read encrypted bodies

	Certificate func() *tls.Certificate // of the region that writes; nil: headers are not signed
	Roots       func() *x509.CertPool   // the cluster's CAs; nil: no signer is known
	Former      func() *x509.CertPool   // CAs that the cluster has had; may be nil
	Unsigned    bool                    // accept objects without a signature and, without Roots, of any signer
}

// ErrNoRoots says that signatures can be neither checked nor ignored.
var ErrNoRoots = errors.New("give --ca, the CA of the cluster's certificates, to check who wrote the archive; or --unsigned if the cluster has no TLS")

// ReadIdentities reads private keys from a file, as age-keygen writes it.
func ReadIdentities(file string) ([]age.Identity, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	identities, err := age.ParseIdentities(f)
	if err != nil {
		return nil, fmt.Errorf("%s holds no private key of age: %w", file, err)
	}
	return identities, nil
}

// NewKey writes a private key to a file that does not exist yet, and returns its public key.
func NewKey(file string) (recipient string, err error) {
	//lint:ignore SA1019 age cannot encrypt for a post-quantum key together with the X25519 keys that clusters have.
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(f, "# public key: %s\n%s\n", identity.Recipient(), identity)
	if err = errors.Join(err, f.Sync(), f.Close(), durable.SyncDir(filepath.Dir(file))); err != nil {
		return "", errors.Join(err, os.Remove(file))
	}
	return identity.Recipient().String(), nil
}

// ParseRecipients reads public keys.
func ParseRecipients(keys []string) ([]age.Recipient, error) {
	var recipients []age.Recipient
	for i, key := range keys {
		//lint:ignore SA1019 Existing configurations have X25519 keys, and this accepts post-quantum ones too.
		parsed, err := age.ParseRecipients(strings.NewReader(key))
		if err != nil { // which may quote a private key that was given by mistake
			return nil, fmt.Errorf("key %d is not a public key of age, which begins with age1", i+1)
		}
		recipients = append(recipients, parsed...)
	}
	if len(recipients) > 0 {
		if _, err := age.Encrypt(io.Discard, recipients...); err != nil {
			return nil, fmt.Errorf("age cannot encrypt for these keys: %w", err)
		}
	}
	return recipients, nil
}

// fingerprint stands for the set of recipients, which may be empty.
func (k Keys) fingerprint() string {
	var keys []string
	for _, r := range k.Recipients {
		keys = append(keys, fmt.Sprint(r))
	}
	slices.Sort(keys)
	return nameHash([]byte(strings.Join(slices.Compact(keys), " ")))
}

// signature proves which region wrote a header.
type signature struct {
	Certificates [][]byte `json:"certificates"` // DER: the region's, then intermediate ones
	Value        []byte   `json:"value"`        // ECDSA or RSA-PSS with SHA-256, or Ed25519
}

// sign returns the encoded signature of a message; nil if there is no certificate. The message
// begins with the magic bytes, so it cannot be taken for a TLS handshake of the same key.
func (k Keys) sign(message []byte) ([]byte, error) {
	if k.Certificate == nil {
		return nil, nil
	}
	pair := k.Certificate()
	key, ok := pair.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, errors.New("the key of the region's certificate cannot sign")
	}
	digest := sha256.Sum256(message)
	signed, options := digest[:], crypto.SignerOpts(crypto.SHA256)
	switch key.Public().(type) {
	case ed25519.PublicKey:
		signed, options = message, crypto.Hash(0)
	case *rsa.PublicKey:
		options = &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash, Hash: crypto.SHA256}
	}
	value, err := key.Sign(rand.Reader, signed, options)
	if err != nil {
		return nil, fmt.Errorf("sign with the region's certificate: %w", err)
	}
	return json.Marshal(signature{Certificates: pair.Certificate, Value: value})
}

// check verifies that the region which a header names has signed it.
func (k Keys) check(h *header, message, encoded []byte) error {
	switch {
	case k.Unsigned && (k.Roots == nil || len(encoded) == 0):
		return nil
	case k.Roots == nil:
		return ErrNoRoots
	case len(encoded) == 0:
		return fmt.Errorf("%w, or without TLS: it is not signed (--unsigned accepts that)", ErrForeign)
	}
	if err := k.verify(h, message, encoded); err != nil {
		if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
			return errUnknownCA{}
		}
		return fmt.Errorf("%w: %w", ErrForeign, err)
	}
	return nil
}

// errUnknownCA is an ErrForeign that is most likely the cluster's own object.
type errUnknownCA struct{}

func (errUnknownCA) Unwrap() error { return ErrForeign }

func (errUnknownCA) Error() string {
	return "signed under a CA that is not known here: if the cluster's CA was replaced, add the former one to the file of --ca, or to " + FormerCAsFile + " in a region's data_dir"
}

func (k Keys) verify(h *header, message, encoded []byte) error {
	err := verifySignature(k.Roots(), h, message, encoded)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown && k.Former != nil {
		return verifySignature(k.Former(), h, message, encoded)
	}
	return err
}

func verifySignature(roots *x509.CertPool, h *header, message, encoded []byte) error {
	var s signature
	if err := json.Unmarshal(encoded, &s); err != nil || len(s.Certificates) == 0 {
		return errors.New("its signature cannot be read")
	}
	// Backups outlive certificates: what counts is that it was valid then.
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: h.Written, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	var leaf *x509.Certificate
	for _, der := range s.Certificates {
		cert, err := x509.ParseCertificate(der)
		switch {
		case err != nil:
			return fmt.Errorf("certificate of its signature: %w", err)
		case leaf == nil:
			leaf = cert
		default:
			options.Intermediates.AddCert(cert)
		}
	}
	chains, err := leaf.Verify(options)
	if err != nil {
		return fmt.Errorf("the CA does not vouch for its signer: %w", err)
	}
	// Operators and clients of the feed have certificates of the same CA.
	region := "quorate://" + h.Cluster + "/" + h.Region
	if h.Region == "" || strings.Contains(h.Region, "/") || !slices.ContainsFunc(leaf.URIs, func(u *url.URL) bool { return u.String() == region }) {
		return fmt.Errorf("it is signed by %v, not by %q", leaf.URIs, region)
	}
	root := chains[0][len(chains[0])-1]
	if slices.ContainsFunc(root.URIs, func(u *url.URL) bool { return u.Scheme == "quorate" && u.Host != h.Cluster }) {
		return fmt.Errorf("it is signed by %q, and the CA is that of %v", region, root.URIs)
	}
	algorithm := x509.PureEd25519
	switch leaf.PublicKey.(type) {
	case *ecdsa.PublicKey:
		algorithm = x509.ECDSAWithSHA256
	case *rsa.PublicKey:
		algorithm = x509.SHA256WithRSAPSS
	}
	if err := leaf.CheckSignature(algorithm, message, s.Value); err != nil {
		return fmt.Errorf("its signature does not match: %w", err)
	}
	return nil
}
